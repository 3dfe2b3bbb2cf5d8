//! Reads the keys and leases of an etcd.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use xxhash_rust::xxh3::Xxh3;

use tetrarch_etcd_client::messages::{
    self, LeaseLeasesRequest, LeaseTimeToLiveRequest, NO_END, RangeRequest,
};
use tetrarch_etcd_client::{Code, EtcdClient, Status};
use tetrarch_model::etcd::KeyValue;
use tetrarch_runtime::CollectBTree;

use crate::limits::{ETCD_CALL_TIMEOUT, ETCD_CALLS_PARALLEL_MAX, ETCD_PAGE_BYTES, ETCD_PAGE_KEYS};

/// The count, size and hash of keys with their values, in their order.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) keys: u64,
    pub(super) bytes: u64,
    hash: Xxh3,
}

impl Contents {
    /// Adds a key, with a number that a copy must keep too.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8], number: u64) {
        self.keys += 1;
        self.hash.update(&number.to_be_bytes());
        for part in [key, value] {
            self.bytes += part.len() as u64;
            self.hash.update(&(part.len() as u64).to_be_bytes());
            self.hash.update(part);
        }
    }
}

impl PartialEq for Contents {
    fn eq(&self, other: &Self) -> bool {
        self.hash.digest128() == other.hash.digest128()
    }
}

pub(super) async fn call<Q: messages::Request>(
    etcd: &EtcdClient,
    request: &Q,
) -> Result<Q::Response, Status> {
    let late = |_elapsed| {
        Status::new(Code::UNAVAILABLE, format!("no response within {ETCD_CALL_TIMEOUT:?}"))
    };
    tokio::time::timeout(ETCD_CALL_TIMEOUT, etcd.call(request)).await.map_err(late)?
}

fn all_keys() -> RangeRequest {
    RangeRequest { key: NO_END, range_end: NO_END, ..RangeRequest::default() }
}

/// Returns the revision and the number of keys.
pub(super) async fn state(etcd: &EtcdClient) -> Result<(u64, u64), Status> {
    let found = call(etcd, &RangeRequest { count_only: true, ..all_keys() }).await?;
    Ok((messages::revision_of(found.header.as_ref()).unsigned_abs(), found.count.unsigned_abs()))
}

/// Returns the granted time of each lease, in milliseconds.
pub(super) async fn leases(etcd: &EtcdClient) -> Result<BTreeMap<i64, u64>, Status> {
    let listed = call(etcd, &LeaseLeasesRequest {}).await?.leases;
    let times = stream::iter(listed).map(async |lease| {
        let life = call(etcd, &LeaseTimeToLiveRequest { id: lease.id, keys: false }).await?;
        let ttl_ms = life.granted_ttl.unsigned_abs().saturating_mul(1_000);
        Ok::<_, Status>((ttl_ms > 0).then_some((lease.id, ttl_ms)))
    });
    let times: Vec<_> = times.buffer_unordered(ETCD_CALLS_PARALLEL_MAX).try_collect().await?;
    Ok(times.into_iter().flatten().collect_btree())
}

/// Returns the lease that a key has now, or 0; `None` if the key does not exist.
pub(super) async fn lease_of(etcd: &EtcdClient, key: &Bytes) -> Result<Option<i64>, Status> {
    let found = call(etcd, &RangeRequest { key: key.clone(), ..RangeRequest::default() }).await?;
    Ok(found.kvs.first().map(|found| found.lease))
}

/// Returns all keys of a revision. With 0, each page is of the newest one.
pub(super) fn pages(
    etcd: &EtcdClient,
    revision: u64,
) -> impl Stream<Item = Result<Vec<KeyValue>, Status>> {
    let first = RangeRequest {
        limit: *ETCD_PAGE_KEYS.start(),
        revision: revision.cast_signed(),
        ..all_keys()
    };
    stream::try_unfold(Some(first), move |request| async move {
        let Some(request) = request else { return Ok(None) };
        let page = call(etcd, &request).await?;
        let keys: Vec<KeyValue> = page.kvs.into_iter().map(version).collect();
        // etcd counts all further keys for each page, so that short pages are slow.
        let is_short = keys.iter().map(KeyValue::bytes).sum::<usize>() < ETCD_PAGE_BYTES;
        let limit = if is_short { request.limit * 2 } else { request.limit / 2 };
        let next = keys.last().filter(|_| page.more).map(|last| RangeRequest {
            key: Bytes::from([&last.key, &[0][..]].concat()),
            limit: limit.clamp(*ETCD_PAGE_KEYS.start(), *ETCD_PAGE_KEYS.end()),
            ..request
        });
        Ok(Some((keys, next)))
    })
}

fn version(found: messages::KeyValue) -> KeyValue {
    let [created, revision, version] =
        [found.create_revision, found.mod_revision, found.version].map(i64::unsigned_abs);
    KeyValue { key: found.key, value: found.value, created, revision, version, lease: found.lease }
}
