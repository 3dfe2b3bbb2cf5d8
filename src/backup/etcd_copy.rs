//! Copies one revision of a running etcd into a namespace, as a restore whose source is that etcd.
//!
//! ```text
//!   close the namespace --> write pages of keys --> compare --> give the leases their times --> open it
//! ```
//!
//! Promises: clients see all keys or none. The revisions of all keys rise by one amount, so their order stays.
//! Leases keep their ids. The source is only read. A copy that fails is deleted.

use std::collections::BTreeMap;
use std::pin::pin;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use xxhash_rust::xxh3::Xxh3;

use tetrarch_client::{Client, ClientError, Item, ScanRequest};
use tetrarch_etcd_client::messages::{
    self, LeaseLeasesRequest, LeaseTimeToLiveRequest, NO_END, RangeRequest,
};
use tetrarch_etcd_client::{Code, EtcdClient, Status};
use tetrarch_model::etcd::KeyValue;
use tetrarch_model::limits::ETCD_REQUEST_BYTES_MAX;
use tetrarch_runtime::limits::KEY_BYTES_MAX;
use tetrarch_wire::{
    NamespaceCreate, Outcome, RestoreAdvance, RestoreBegin, RestoreFinish, RestoreKeys,
    RestoreProgress, RestoreRun, RestoreSource, RestoreTarget,
};

use crate::limits::{
    ETCD_CALL_TIMEOUT, ETCD_CALLS_PARALLEL_MAX, ETCD_PAGE_BYTES, ETCD_PAGE_KEYS, WRITE_PAUSE,
    WRITE_TRIES,
};
use crate::restore::etcd::Load;
use crate::restore::requests::is_transient;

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
    /// A key or its value is too long.
    #[error(
        "the key {0:?} is longer than {KEY_BYTES_MAX} bytes, or its value longer than 1.5 MiB; remove it from etcd, and try again"
    )]
    TooLong(String),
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
    /// The number of revisions that the source has made meanwhile, and that the copy lacks; `None` if it did not say.
    pub later_revisions: Option<u64>,
}

/// The count and the hash of keys with their values, in their order.
#[derive(Default)]
struct Contents(u64, Xxh3);

impl Contents {
    fn add(&mut self, key: &[u8], value: &[u8]) {
        self.0 += 1;
        for part in [key, value] {
            self.1.update(&(part.len() as u64).to_be_bytes());
            self.1.update(part);
        }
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
    let (name, source_revision) = (&namespace.name, revision(source).await?);
    let origin = RestoreSource {
        backup: format!("etcd-{source_revision}"),
        namespace: name.clone(),
        steps: 1,
        ..RestoreSource::default()
    };
    let namespaces = vec![RestoreTarget { namespace: namespace.clone(), source: origin }];
    let begin = RestoreBegin { namespaces, revisions_above: source_revision };
    // Polled first, so that it notices a signal while the run begins.
    let mut stop = pin!(stop);
    if futures_util::poll!(&mut stop).is_ready() {
        return Err(EtcdCopyError::Stopped);
    }
    let run = client.begin_restore(&begin).await.map_err(|error| match error.outcome() {
        Outcome::NotApplied => EtcdCopyError::Cluster(error),
        Outcome::Applied | Outcome::Unknown => EtcdCopyError::NotDeleted(error.to_string()),
    })?;
    let copied = EtcdCopied { source_revision, revision: run.floor, ..EtcdCopied::default() };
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
    let later_revisions =
        revision(source).await.ok().map(|now| now.saturating_sub(source_revision));
    Ok(EtcdCopied { later_revisions, ..copy.copied })
}

async fn call<Q: messages::Request>(
    source: &EtcdClient,
    request: &Q,
) -> Result<Q::Response, EtcdCopyError> {
    let late = |_elapsed| {
        Status::new(Code::UNAVAILABLE, format!("no response within {ETCD_CALL_TIMEOUT:?}"))
    };
    let response =
        tokio::time::timeout(ETCD_CALL_TIMEOUT, source.call(request)).await.map_err(late);
    response.flatten().map_err(|status| match status.message.ends_with("has been compacted") {
        true => EtcdCopyError::Compacted,
        false => EtcdCopyError::Source(status),
    })
}

async fn revision(source: &EtcdClient) -> Result<u64, EtcdCopyError> {
    let request = RangeRequest {
        key: NO_END,
        range_end: NO_END,
        count_only: true,
        ..RangeRequest::default()
    };
    Ok(messages::revision_of(call(source, &request).await?.header.as_ref()).unsigned_abs())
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
        let leases = Load { leases: self.leases().await?, keys: Vec::new() };
        // This creates also those that have no key.
        self.write(&leases.keys_request(self.name)).await?;
        let written = self.copy_keys(&leases.leases).await?;
        (self.progress)(self.copied.bytes, "comparing");
        let found = self.contents().await?;
        if found.1.digest128() != written.1.digest128() {
            return Err(EtcdCopyError::Differs { written: written.0, found: found.0 });
        }
        (self.copied.keys, self.copied.leases) = (written.0, leases.leases.len() as u64);
        self.write(&leases.leases_request(self.name)).await?;
        let done = RestoreProgress {
            name: self.name.to_owned(),
            steps: 1,
            keys: written.0,
            ..RestoreProgress::default()
        };
        Ok(self
            .client
            .advance_restore(self.run.run, &RestoreAdvance { namespaces: vec![done] })
            .await?)
    }

    /// Returns the granted time of each lease, in milliseconds.
    async fn leases(&self) -> Result<BTreeMap<i64, u64>, EtcdCopyError> {
        let listed = call(self.source, &LeaseLeasesRequest {}).await?.leases;
        let times = stream::iter(listed).map(async |lease| {
            let life =
                call(self.source, &LeaseTimeToLiveRequest { id: lease.id, keys: false }).await?;
            let ttl_ms = life.granted_ttl.unsigned_abs().saturating_mul(1_000);
            Ok::<_, EtcdCopyError>((ttl_ms > 0).then_some((lease.id, ttl_ms)))
        });
        let times: Vec<_> = times.buffer_unordered(ETCD_CALLS_PARALLEL_MAX).try_collect().await?;
        Ok(times.into_iter().flatten().collect())
    }

    /// Copies the keys, except those whose leases have ended since the revision.
    async fn copy_keys(&mut self, leases: &BTreeMap<i64, u64>) -> Result<Contents, EtcdCopyError> {
        let (revision, mut contents) = (self.copied.source_revision, Contents::default());
        let (shift, limit) = (self.copied.revision - revision, *ETCD_PAGE_KEYS.start());
        let mut request = RangeRequest {
            key: NO_END,
            range_end: NO_END,
            limit,
            revision: revision.cast_signed(),
            ..RangeRequest::default()
        };
        loop {
            let page = call(self.source, &request).await?;
            let next = page.kvs.last().map(|last| Bytes::from([&last.key, &[0][..]].concat()));
            let (mut load, mut bytes) = (Load::default(), 0);
            for found in
                page.kvs.into_iter().filter(|it| it.lease == 0 || leases.contains_key(&it.lease))
            {
                let messages::KeyValue { key, value, lease, .. } = found;
                if key.len() > KEY_BYTES_MAX || value.len() > ETCD_REQUEST_BYTES_MAX {
                    return Err(EtcdCopyError::TooLong(String::from_utf8_lossy(&key).into_owned()));
                }
                contents.add(&key, &value);
                bytes += key.len() + value.len();
                load.leases.extend(leases.get(&lease).map(|ttl_ms| (lease, *ttl_ms)));
                let [created, revision] = [found.create_revision, found.mod_revision]
                    .map(|old| old.unsigned_abs() + shift);
                load.keys.push(KeyValue {
                    key,
                    value,
                    created,
                    revision,
                    version: found.version.unsigned_abs(),
                    lease,
                });
            }
            self.write(&load.keys_request(self.name)).await?;
            self.copied.bytes += bytes as u64;
            let all = contents.0 + (page.count - request.limit).max(0).unsigned_abs();
            (self.progress)(self.copied.bytes, &format!("{} of {all} keys", contents.0));
            let Some(next) = next.filter(|_| page.more) else { return Ok(contents) };
            // etcd counts all further keys for each page, so that short pages are slow.
            let limit = if bytes < ETCD_PAGE_BYTES { request.limit * 2 } else { request.limit / 2 };
            (request.key, request.limit) =
                (next, limit.clamp(*ETCD_PAGE_KEYS.start(), *ETCD_PAGE_KEYS.end()));
        }
    }

    async fn write(&mut self, keys: &RestoreKeys) -> Result<(), EtcdCopyError> {
        let mut tries = 1;
        loop {
            match self.client.restore_keys(self.run.run, keys).await {
                Err(error) if is_transient(&error) && tries < WRITE_TRIES => tries += 1,
                done => return Ok(done?),
            }
            tokio::time::sleep(WRITE_PAUSE).await;
            // A new run makes the groups refuse the failed try, which may still arrive.
            self.run = self.client.begin_restore(&self.begin).await?;
        }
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
                    contents.add(&row.key, row.value.as_deref().unwrap_or_default());
                }
            }
            cursor = page.next;
            if cursor.is_none() {
                return Ok(contents);
            }
        }
    }
}
