//! Copies one revision of a running etcd into a namespace, as a restore whose source is that etcd.
//!
//! ```text
//!   close the namespace --> write pages of keys --> compare --> give the leases their times --> open it
//! ```
//!
//! Promises: clients see all keys or none. Keys keep their revisions, and leases their ids. New revisions are above
//! those that the source reaches meanwhile. The source is only read. A copy that fails is deleted. It fails if
//! a client writes to the source meanwhile (`versions`).

pub(super) mod back;
pub(super) mod check;
mod read;
mod versions;

use std::collections::BTreeMap;
use std::pin::pin;

use futures_util::TryStreamExt;

use tetrarch_client::{Client, ClientError, Item, ScanRequest};
use tetrarch_etcd_client::{EtcdClient, Status};
use tetrarch_model::etcd::KeyValue;
use tetrarch_model::floor::SHORT_REVISION_MAX;
use tetrarch_runtime::CollectBTree;
use tetrarch_wire::{
    NamespaceCreate, Outcome, RestoreAdvance, RestoreBegin, RestoreFinish, RestoreKeys,
    RestoreProgress, RestoreRun, RestoreSource, RestoreTarget,
};

use crate::limits::ETCD_PAGE_KEYS;
use crate::restore::etcd::{Load, long_revisions_warning};
use crate::restore::leases::Lifetime;
use crate::retry::RetryBudget;
use read::Contents;
use versions::Versions;

/// Why a copy has failed.
#[derive(Debug, thiserror::Error)]
pub enum EtcdCopyError {
    /// The source has refused a request, or has not answered.
    #[error("cannot read etcd: {0}; for TLS and users see the flags --from-*")]
    Source(Status),
    /// The source has compacted the revision that was being copied.
    #[error(
        "etcd has compacted the revision that was being copied; stop its clients, and try again"
    )]
    Compacted,
    /// A client has written to the source after the revision that was copied.
    #[error(
        "a client has written to etcd during the copy, so the copy is deleted; stop all of etcd's clients, and try \
         again. `etcdctl watch --prefix '' --rev {}` shows the writes", .0 + 1
    )]
    Written(u64),
    /// A key has left a lease that was revoked before it could be read.
    #[error(
        "the key {0:?} has moved to another lease during the copy; stop etcd's clients, and try again"
    )]
    Moved(String),
    /// The cluster has refused a request, or has not answered.
    #[error("cannot write the namespace: {0}")]
    Cluster(#[from] ClientError),
    /// Another process has taken the namespace over, or has deleted it.
    #[error("another process has taken the copy over, or has aborted it")]
    Superseded,
    /// The caller has stopped the copy.
    #[error("stopped; the unfinished copy is deleted")]
    Stopped,
    /// The copy has failed or was stopped, and what it has written may be left.
    #[error(
        "{0}; the copy may be left unfinished: look with `tetrarch ns list`, and delete it with `tetrarch ns abort-restore`"
    )]
    NotDeleted(String),
    /// The check before the copy has failed.
    #[error("nothing was copied: {}", .0.join("; also, "))]
    Unfit(Vec<String>),
    /// The request that opens the namespace has failed.
    #[error("the copy is complete, but may not be open: {0}; look with `tetrarch ns get`")]
    NotOpened(ClientError),
    /// The namespace does not have what was read.
    #[error("the copy differs from etcd: {written} keys were written, and {found} are found")]
    Differs {
        /// The number of keys that were written.
        written: u64,
        /// The number of keys in the namespace.
        found: u64,
    },
}

impl From<Status> for EtcdCopyError {
    fn from(status: Status) -> Self {
        if status.message.ends_with("has been compacted") {
            Self::Compacted
        } else {
            Self::Source(status)
        }
    }
}

/// What was copied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct EtcdCopied {
    /// The number of keys.
    pub keys: u64,
    /// The bytes of keys and values.
    pub bytes: u64,
    /// The number of leases.
    pub leases: u64,
    /// The revision of the source that was copied.
    pub source_revision: u64,
    /// The revision at which the namespace begins.
    pub revision: u64,
    /// The number of revisions that the source has made meanwhile, all of them for leases that have ended.
    pub later_revisions: u64,
}

impl EtcdCopied {
    /// Returns what the operator must know about this copy.
    pub fn warnings(&self, namespace: &NamespaceCreate) -> Vec<String> {
        let is_longer = matches!(namespace.layout.as_deref(), Some("etcd" | "home-etcd"))
            && (self.source_revision..self.revision).contains(&SHORT_REVISION_MAX);
        Vec::from_iter(is_longer.then(|| long_revisions_warning(&namespace.name)))
    }
}

struct EtcdCopy<'a> {
    source: &'a EtcdClient,
    client: &'a Client,
    name: &'a str,
    begin: RestoreBegin,
    run: RestoreRun,
    progress: &'a dyn Fn(u64, &str),
    copied: EtcdCopied,
}

/// Copies all keys and leases of an etcd into a namespace that has no keys, or does not exist. When `stop` ends, it
/// gives up.
///
/// # Errors
///
/// When either side fails, or the namespace cannot take a key.
pub async fn copy_etcd(
    source: &EtcdClient,
    client: &Client,
    namespace: &NamespaceCreate,
    progress: &dyn Fn(u64, &str),
    stop: impl Future<Output = ()>,
) -> Result<EtcdCopied, EtcdCopyError> {
    let (name, (source_revision, keys)) = (&namespace.name, read::state(source).await?);
    let origin = RestoreSource {
        backup: format!("etcd-{source_revision}"),
        namespace: name.clone(),
        steps: 1,
        ..RestoreSource::default()
    };
    let target = RestoreTarget::new(namespace.clone(), origin);
    let mut begin = RestoreBegin::new(vec![target], source_revision);
    begin.etcd_revisions_above.insert(name.clone(), source_revision);
    // Polled first, so that it notices a signal while the run begins.
    let mut stop = pin!(stop);
    if futures_util::poll!(&mut stop).is_ready() {
        return Err(EtcdCopyError::Stopped);
    }
    let run = client.begin_restore(&begin).await.map_err(|error| match error.outcome() {
        Outcome::NotApplied => EtcdCopyError::Cluster(error),
        Outcome::Applied | Outcome::Unknown => EtcdCopyError::NotDeleted(error.to_string()),
    })?;
    let copied = EtcdCopied { keys, source_revision, revision: run.floor, ..EtcdCopied::default() };
    let mut copy = EtcdCopy { source, client, name, begin, run, progress, copied };
    let filled = tokio::select! {
        biased;
        () = stop => Err(EtcdCopyError::Stopped),
        filled = copy.fill() => filled,
    };
    if let Err(error) = filled {
        return Err(copy.give_up(error).await);
    }
    let opened = client.finish_restore(copy.run.run, RestoreFinish { namespaces: 1 }).await;
    opened.map_err(EtcdCopyError::NotOpened)?;
    Ok(copy.copied)
}

impl EtcdCopy<'_> {
    /// Returns the name under which this run, and no other, reaches the namespace.
    fn alias(&self) -> String {
        format!("{}{}", self.run.prefix, self.name)
    }

    /// Deletes what this run has written, and returns the error to report.
    async fn give_up(&self, error: EtcdCopyError) -> EtcdCopyError {
        if let EtcdCopyError::Cluster(cause) = &error
            && matches!(cause.code(), Some("namespace_not_found" | "restore_superseded"))
        {
            return EtcdCopyError::Superseded;
        }
        match (self.client.abort_restore(&self.alias()).await, error) {
            (Ok(()), error) => error,
            (Err(_), EtcdCopyError::Stopped) => EtcdCopyError::NotDeleted("stopped".to_owned()),
            (Err(_), error) => EtcdCopyError::NotDeleted(error.to_string()),
        }
    }

    async fn fill(&mut self) -> Result<(), EtcdCopyError> {
        // Their holders cannot renew them until they are pointed at the cluster, so each gets its full TTL.
        let ttls = read::leases(self.source).await?.into_iter();
        let leases = ttls.map(|(id, ttl_ms)| (id, Lifetime::whole(ttl_ms))).collect_btree();
        let leases = Load { leases, keys: Vec::new() };
        // This creates also those that have no key.
        self.write(&leases.keys_request(self.name)).await?;
        let (written, versions) = self.copy_keys(&leases.leases).await?;
        (self.progress)(self.copied.bytes, "comparing");
        let found = self.contents().await?;
        if found != written {
            return Err(EtcdCopyError::Differs { written: written.keys, found: found.keys });
        }
        self.check_not_written(&versions).await?;
        (self.copied.keys, self.copied.leases) = (written.keys, leases.leases.len() as u64);
        self.write(&leases.leases_request(self.name)).await?;
        let done = RestoreProgress {
            name: self.name.to_owned(),
            steps: 1,
            keys: written.keys,
            ..RestoreProgress::default()
        };
        Ok(self
            .client
            .advance_restore(self.run.run, &RestoreAdvance { namespaces: vec![done] })
            .await?)
    }

    /// Fails if the source has other keys by now than these, except for leases that have ended.
    async fn check_not_written(&mut self, copied: &Versions<i64>) -> Result<(), EtcdCopyError> {
        let (revision, _) = read::state(self.source).await?;
        self.copied.later_revisions = revision.saturating_sub(self.copied.source_revision);
        if self.copied.later_revisions == 0 {
            return Ok(());
        }
        // With the values: a server may answer `keys_only` from an index that lacks the leases.
        let (mut now, mut pages) = (Versions::new(), pin!(read::pages(self.source, revision)));
        while let Some(keys) = pages.try_next().await? {
            add_versions(&mut now, &keys);
        }
        let alive = read::leases(self.source).await?;
        if copied.differ_from(&now, |lease| alive.contains_key(lease)) {
            return Err(EtcdCopyError::Written(self.copied.source_revision));
        }
        Ok(())
    }

    /// Copies the keys, except those that have ended with their leases since the revision.
    async fn copy_keys(
        &mut self,
        leases: &BTreeMap<i64, Lifetime>,
    ) -> Result<(Contents, Versions<i64>), EtcdCopyError> {
        let (mut contents, mut versions) = (Contents::default(), Versions::new());
        let mut pages = pin!(read::pages(self.source, self.copied.source_revision));
        while let Some(mut keys) = pages.try_next().await? {
            let is_copied = |key: &KeyValue| key.lease == 0 || leases.contains_key(&key.lease);
            for key in keys.iter().filter(|key| !is_copied(key)) {
                if read::lease_of(self.source, &key.key).await?.is_some_and(|now| now != key.lease)
                {
                    return Err(EtcdCopyError::Moved(
                        String::from_utf8_lossy(&key.key).into_owned(),
                    ));
                }
            }
            keys.retain(is_copied);
            add_versions(&mut versions, &keys);
            for it in &keys {
                contents.add(&it.key, &it.value, it.revision);
            }
            let leases = keys
                .iter()
                .filter_map(|it| Some((it.lease, *leases.get(&it.lease)?)))
                .collect_btree();
            self.write(&Load { keys, leases }.keys_request(self.name)).await?;
            self.copied.bytes = contents.bytes;
            (self.progress)(
                contents.bytes,
                &format!("{} of {} keys", contents.keys, self.copied.keys),
            );
        }
        Ok((contents, versions))
    }

    async fn write(&mut self, keys: &RestoreKeys) -> Result<(), EtcdCopyError> {
        let mut budget = RetryBudget::for_write();
        while let Err(error) = self.client.restore_keys(self.run.run, keys).await {
            if !budget.pause_after(&error).await {
                return Err(error.into());
            }
            // A new run makes the groups refuse the failed try, which may still arrive.
            self.run = self.client.begin_restore(&self.begin).await?;
        }
        Ok(())
    }

    /// Reads the closed namespace.
    async fn contents(&self) -> Result<Contents, EtcdCopyError> {
        let (alias, mut contents, mut cursor) = (self.alias(), Contents::default(), None);
        let all = ScanRequest {
            limit: Some(ETCD_PAGE_KEYS.end().unsigned_abs()),
            ..ScanRequest::default()
        };
        loop {
            let page = self.client.scan_page(&alias, &all, cursor.as_deref()).await?;
            for item in &page.items {
                if let Item::Row(row) = item {
                    contents.add(
                        &row.key,
                        row.value.as_deref().unwrap_or_default(),
                        row.revision.unwrap_or(0),
                    );
                }
            }
            cursor = page.next;
            if cursor.is_none() {
                return Ok(contents);
            }
        }
    }
}

fn add_versions(versions: &mut Versions<i64>, keys: &[KeyValue]) {
    for KeyValue { key, revision, lease, .. } in keys {
        versions.add(key, *revision, Some(*lease).filter(|lease| *lease != 0));
    }
}
