//! Copies a namespace with the layout `etcd` or `kubernetes` into an empty etcd.
//!
//! ```text
//!   check --> take a snapshot --> grant the leases --> write the keys --> compare --> look for later writes
//! ```
//!
//! Promises: etcd gets one state of all partitions. Leases keep their ids, and are renewed until the end. Nothing is
//! deleted on either side, also after a failure. etcd assigns new revisions and versions.

use std::collections::BTreeMap;
use std::pin::pin;

use futures_util::{Stream, StreamExt, TryStreamExt, future, stream};

use super::check::{EtcdChecked, shown};
use super::read::{self, Contents, call};
use super::versions::Versions;
use crate::limits::{
    CLOCK_ERROR_S, ETCD_CALLS_PARALLEL_MAX, ETCD_QUOTA_WARN_BYTES, ETCD_RENEW_EVERY, ETCD_TXN_BYTES,
};
use tetrarch_client::{Client, ClientError, Item, ReadMode, Row, ScanRequest};
use tetrarch_etcd_client::messages::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, PutRequest, Request, TxnRequest,
};
use tetrarch_etcd_client::{Code, EtcdClient, Status};
use tetrarch_model::floor::{FLOOR_MAX, floor_above, short_floor_above};
use tetrarch_model::limits::ETCD_TXN_OPS_DEFAULT;
use tetrarch_runtime::{Clock, boxed};
use tetrarch_wire::{MissingPart, NamespaceView};

/// Why a copy to an etcd has failed.
#[derive(Debug, thiserror::Error)]
pub enum EtcdExportError {
    /// The target has refused a request, or has not answered.
    #[error("cannot use etcd: {0}; for TLS and users see the flags --to-*")]
    Target(Status),
    /// The quota of the target is used up.
    #[error("etcd's database is full: raise its --quota-backend-bytes")]
    NoSpace,
    /// The cluster has refused a request, or has not answered.
    #[error("cannot read the namespace: {0}")]
    Cluster(ClientError),
    /// The snapshot is no longer kept.
    #[error(
        "the snapshot is lost, since the nodes have restarted or lack disk space: stop the clients"
    )]
    Expired,
    /// The target is in use.
    #[error(
        "etcd has {keys} keys and {leases} leases, so nothing was copied: give an etcd with a new data directory"
    )]
    NotEmpty {
        /// Its keys.
        keys: u64,
        /// Its leases.
        leases: usize,
    },
    /// A key exceeds the longest request of the target.
    #[error("etcd rejects the {1} bytes of {0:?}: raise its --max-request-bytes")]
    TooLarge(String, usize),
    /// The cluster does not tell the id that etcd's clients have for a lease.
    #[error("the cluster does not list lease {0} with its etcd id: use the role admin")]
    UnknownLease(String),
    /// A key has left a lease that was revoked before it could be read.
    #[error("the key {0:?} has moved to another lease during the copy: stop the clients")]
    Moved(String),
    /// A client has written to the namespace after the snapshot.
    #[error("a client has written to the namespace during the copy: stop all its clients")]
    Written,
    /// The target does not have what was written.
    #[error(
        "etcd does not have exactly the keys and leases that were written: keep its clients away"
    )]
    Differs,
    /// The caller has stopped the copy.
    #[error("stopped")]
    Stopped,
    /// The copy has failed after its first write.
    #[error(
        "{0}; etcd may have a part of the keys: start it with a new data directory, and copy again"
    )]
    Partial(Box<Self>),
}

impl From<Status> for EtcdExportError {
    fn from(status: Status) -> Self {
        if status.message.ends_with("database space exceeded") {
            Self::NoSpace
        } else {
            Self::Target(status)
        }
    }
}

impl From<ClientError> for EtcdExportError {
    fn from(error: ClientError) -> Self {
        if matches!(error, ClientError::Gone { .. }) { Self::Expired } else { Self::Cluster(error) }
    }
}

/// What was copied to an etcd.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct EtcdExported {
    /// The number of keys.
    pub keys: u64,
    /// The bytes of keys and values.
    pub bytes: u64,
    /// The number of leases.
    pub leases: u64,
    /// The revision of etcd afterwards.
    pub revision: u64,
    /// The amount that takes etcd above all revisions of the namespace, for `etcdutl snapshot restore`.
    pub bump_revision: u64,
}

/// The two sides of a copy to an etcd.
#[derive(Clone, Copy, Debug)]
pub struct EtcdExport<'a> {
    /// A client of the cluster.
    pub client: &'a Client,
    /// The namespace.
    pub namespace: &'a NamespaceView,
    /// A client of the etcd.
    pub target: &'a EtcdClient,
}

/// The leases of a namespace, by their native ids.
type Leases = BTreeMap<String, LeaseGrantRequest>;

fn size(put: &PutRequest) -> usize {
    put.key.len() + put.value.len()
}

fn put_of(row: Row, lease: i64) -> PutRequest {
    PutRequest {
        key: row.key,
        value: row.value.unwrap_or_default(),
        lease,
        ..PutRequest::default()
    }
}

fn add_row(versions: &mut Versions<String>, row: &Row) {
    versions.add(&row.key, row.revision.unwrap_or(0), row.lease.clone());
}

/// Returns whether etcd has refused a request for its size or the number of its operations.
fn is_too_large(status: &Status) -> bool {
    ["request is too large", "too many operations", "larger than max"]
        .iter()
        .any(|it| status.message.contains(it))
}

impl EtcdExport<'_> {
    /// Checks that etcd is empty, and accepts the largest key. Changes nothing.
    ///
    /// # Errors
    ///
    /// When it is not or does not, or either side fails.
    #[boxed(?Send)]
    pub async fn check(
        &self,
        progress: &dyn Fn(u64, &str),
    ) -> Result<EtcdChecked, EtcdExportError> {
        self.check_empty().await?;
        let (mut checked, mut largest, mut rows) =
            (EtcdChecked::default(), PutRequest::default(), pin!(self.rows()));
        while let Some(row) = rows.try_next().await? {
            let put = put_of(row, 0);
            (checked.keys, checked.bytes) = (checked.keys + 1, checked.bytes + size(&put) as u64);
            largest = std::cmp::max_by_key(largest, put, size);
            progress(checked.bytes, "checking");
        }
        // etcd does not tell its limit. It checks the size and the permission, and then misses the key.
        let probe = PutRequest { ignore_lease: true, ..largest };
        match call(self.target, &probe).await {
            Err(status) if is_too_large(&status) => {
                return Err(EtcdExportError::TooLarge(shown(&probe.key), size(&probe)));
            }
            Err(status) if status.code != Code::INVALID_ARGUMENT => return Err(status.into()),
            _ => {}
        }
        checked.leases = self.leases().await?.len() as u64;
        checked.warnings.extend((checked.bytes > ETCD_QUOTA_WARN_BYTES).then(|| {
            format!("the keys may exceed etcd's default quota: give it --quota-backend-bytes {} or more", 2 * checked.bytes)
        }));
        Ok(checked)
    }

    async fn check_empty(&self) -> Result<(), EtcdExportError> {
        let (_, keys) = read::state(self.target).await?;
        let leases = call(self.target, &LeaseLeasesRequest {}).await?.leases.len();
        if keys == 0 && leases == 0 {
            Ok(())
        } else {
            Err(EtcdExportError::NotEmpty { keys, leases })
        }
    }

    /// Copies all keys and leases, and verifies them. When `stop` ends, it gives up.
    ///
    /// # Errors
    ///
    /// When etcd is not empty, or either side fails.
    pub async fn copy(
        &self,
        clock: &dyn Clock,
        progress: &dyn Fn(u64, &str),
        stop: impl Future<Output = ()>,
    ) -> Result<EtcdExported, EtcdExportError> {
        self.check_empty().await?;
        // After the first row, so that a lease of the snapshot can only be missing if it has ended.
        let mut rows = pin!(self.rows());
        let (first, leases) = (rows.try_next().await?, self.leases().await?);
        let rows = stream::iter(first.map(Ok)).chain(rows);
        let filled = tokio::select! {
            biased;
            () = stop => Err(EtcdExportError::Stopped),
            Err(status) = self.keep_alive(&leases) => Err(status.into()),
            filled = self.fill(rows, &leases, clock, progress) => filled,
        };
        filled.map_err(|error| EtcdExportError::Partial(Box::new(error)))
    }

    /// Returns the keys of a new snapshot.
    fn rows(&self) -> impl Stream<Item = Result<Row, ClientError>> {
        let client = self.client.clone().with_snapshot_scans(true);
        let all = ScanRequest { limit: Some(u64::MAX), ..ScanRequest::default() };
        let items = client.scan(&self.namespace.name, all);
        items.try_filter_map(|item| {
            future::ok(if let Item::Row(row) = item { Some(row) } else { None })
        })
    }

    /// Returns all leases of the namespace, also while the homes of other namespaces are down.
    async fn leases(&self) -> Result<Leases, ClientError> {
        let is_other_home =
            |part: &MissingPart| part.ns.as_ref().is_some_and(|name| *name != self.namespace.name);
        if let Ok((leases, missing)) = self.list_leases(true).await
            && missing.iter().all(is_other_home)
        {
            return Ok(leases);
        }
        // The whole list waits longer, and its error names the cause.
        Ok(self.list_leases(false).await?.0)
    }

    async fn list_leases(
        &self,
        is_partial: bool,
    ) -> Result<(Leases, Vec<MissingPart>), ClientError> {
        let (mut leases, mut cursor) = (Leases::new(), None);
        loop {
            let page = if is_partial {
                self.client.partial_leases_page(cursor.as_deref()).await?
            } else {
                self.client.leases_page(cursor.as_deref()).await?
            };
            let own = page
                .leases
                .into_iter()
                .filter(|it| it.etcd_ns.as_ref() == Some(&self.namespace.name));
            leases.extend(own.filter_map(|it| {
                let id = i64::from_str_radix(&it.etcd_id?, 16).ok()?;
                let ttl = it.lease.ttl_ms.div_ceil(1_000).cast_signed();
                Some((it.lease.id, LeaseGrantRequest { ttl, id }))
            }));
            cursor = page.next;
            if cursor.is_none() {
                return Ok((leases, page.missing));
            }
        }
    }

    /// Renews each lease four times within its TTL. etcd ignores one that is not granted yet.
    async fn keep_alive(&self, leases: &Leases) -> Result<!, Status> {
        let (mut ticks, mut tick) = (tokio::time::interval(ETCD_RENEW_EVERY), 0);
        loop {
            ticks.tick().await;
            tick += 1;
            let due = leases.values().filter(|lease| tick % lease.ttl.max(1) == 0);
            self.call_all(due.map(|lease| LeaseKeepAliveRequest { id: lease.id })).await?;
        }
    }

    async fn call_all<Q: Request>(&self, requests: impl Iterator<Item = Q>) -> Result<(), Status> {
        let calls =
            stream::iter(requests).map(async |request| call(self.target, &request).await.map(drop));
        calls.buffer_unordered(ETCD_CALLS_PARALLEL_MAX).try_collect().await
    }

    async fn fill(
        &self,
        mut rows: impl Stream<Item = Result<Row, ClientError>> + Unpin,
        leases: &Leases,
        clock: &dyn Clock,
        progress: &dyn Fn(u64, &str),
    ) -> Result<EtcdExported, EtcdExportError> {
        self.call_all(leases.values().cloned()).await?;
        let (mut snapshot, mut written) = (Versions::new(), Contents::default());
        let (mut batch, mut bytes, mut highest) =
            (Vec::new(), 0, self.namespace.revision_floor.unwrap_or(0));
        while let Some(row) = rows.try_next().await? {
            add_row(&mut snapshot, &row);
            highest = highest.max(row.revision.unwrap_or(0));
            let Some(lease) = self.lease_of(&row, leases).await? else { continue };
            let put = put_of(row, lease);
            if batch.len() == ETCD_TXN_OPS_DEFAULT || bytes + size(&put) > ETCD_TXN_BYTES {
                self.write(&std::mem::take(&mut batch)).await?;
                bytes = 0;
                let all = self.namespace.keys.unwrap_or(0).max(written.keys);
                progress(written.bytes, &format!("{} of {all} keys", written.keys));
            }
            written.add(&put.key, &put.value, lease.cast_unsigned());
            bytes += size(&put);
            batch.push(put);
        }
        self.write(&batch).await?;
        progress(written.bytes, "comparing");
        let revision = self.verify(&written, leases).await?;
        self.check_not_written(&snapshot).await?;
        Ok(EtcdExported {
            keys: written.keys,
            bytes: written.bytes,
            leases: leases.len() as u64,
            revision,
            bump_revision: self.revision_above(highest, clock.wall_ms()),
        })
    }

    /// Fails if the namespace has other keys by now than its snapshot, except for leases that have ended.
    async fn check_not_written(&self, snapshot: &Versions<String>) -> Result<(), EtcdExportError> {
        let (mut now, mut rows) = (Versions::new(), pin!(self.rows()));
        while let Some(row) = rows.try_next().await? {
            add_row(&mut now, &row);
        }
        let alive = self.leases().await?;
        if snapshot.differ_from(&now, |lease| alive.contains_key(lease)) {
            return Err(EtcdExportError::Written);
        }
        Ok(())
    }

    /// Returns the id of a key's lease, or 0; `None` if the key has ended with its lease since the snapshot.
    async fn lease_of(&self, row: &Row, leases: &Leases) -> Result<Option<i64>, EtcdExportError> {
        let Some(native) = &row.lease else { return Ok(Some(0)) };
        if let Some(lease) = leases.get(native) {
            return Ok(Some(lease.id));
        }
        match self.client.lease(native).await {
            Err(error) if error.is_missing_lease() => {}
            Err(error) => return Err(error.into()),
            Ok(_) => return Err(EtcdExportError::UnknownLease(native.clone())),
        }
        match self.client.get(&self.namespace.name, &row.key, ReadMode::Usual).await? {
            Some(now) if now.lease != row.lease => Err(EtcdExportError::Moved(shown(&row.key))),
            _ => Ok(None),
        }
    }

    /// Writes keys in one transaction, or in several if etcd has lower limits than by default.
    async fn write(&self, puts: &[PutRequest]) -> Result<(), EtcdExportError> {
        let mut parts = vec![puts];
        while let Some(part) = parts.pop() {
            let result = match part {
                [] => Ok(()),
                [put] => call(self.target, put).await.map(drop),
                _ => {
                    let success = part.iter().cloned().map(Into::into).collect();
                    call(self.target, &TxnRequest { success, ..TxnRequest::default() })
                        .await
                        .map(drop)
                }
            };
            match (result, part) {
                (Err(status), [put]) if is_too_large(&status) => {
                    return Err(EtcdExportError::TooLarge(shown(&put.key), size(put)));
                }
                (Err(status), _) if is_too_large(&status) => {
                    parts.extend(part.chunks(part.len().div_ceil(2)));
                }
                (result, _) => result?,
            }
        }
        Ok(())
    }

    /// Compares etcd's keys and leases with those that were written, and returns its revision.
    async fn verify(&self, written: &Contents, leases: &Leases) -> Result<u64, EtcdExportError> {
        let (revision, _) = read::state(self.target).await?;
        let (mut found, mut pages) =
            (Contents::default(), pin!(read::pages(self.target, revision)));
        while let Some(keys) = pages.try_next().await? {
            for it in keys {
                found.add(&it.key, &it.value, it.lease.cast_unsigned());
            }
        }
        let granted = read::leases(self.target).await?;
        let has_leases = leases.values().all(|lease| granted.contains_key(&lease.id));
        if found == *written && has_leases { Ok(revision) } else { Err(EtcdExportError::Differs) }
    }

    /// Returns a revision above all that clients have seen, also of deletions: the floor of a restore.
    fn revision_above(&self, known: u64, wall_ms: u64) -> u64 {
        let short = self.namespace.revision_floor.and_then(|_| short_floor_above(known, wall_ms));
        // Other revisions may follow the clock of a node that is ahead.
        let ahead_ms = wall_ms + CLOCK_ERROR_S.unsigned_abs() * 1_000;
        short.or_else(|| floor_above(known, ahead_ms)).unwrap_or(FLOOR_MAX.max(known))
    }
}
