//! Caches the numbers of keys that the replicas of this node have counted.
//!
//! Promises: a count is used only under the catalog with which it was made, so none outlives a restore. The oldest
//! counts are dropped first.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;

use tetrarch_model::etcd::{CountCache, Counted, PartitionId};

use crate::limits::ETCD_COUNT_CACHE_BYTES;

/// The epoch of the catalog and the partition.
pub(super) type Scope = (u64, PartitionId);

/// The scope, the revision and the start of a count.
type Key = (Scope, u64, Bytes);

/// The cached counts of a node.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    by_start: BTreeMap<Key, Counted>,
    by_age: VecDeque<(Key, usize)>,
    bytes: usize,
}

impl Counts {
    /// Adds the counts of a query that has succeeded, with their revisions.
    pub(super) fn add(&mut self, scope: Scope, counts: Vec<(u64, Counted)>) {
        for (revision, counted) in counts {
            let key = (scope, revision, counted.from.clone());
            let bytes = size_of::<(Key, Key, Counted)>() + counted.from.len() + counted.to.len();
            self.by_start.insert(key.clone(), counted);
            self.by_age.push_back((key, bytes));
            self.bytes += bytes;
        }
        while self.bytes > ETCD_COUNT_CACHE_BYTES
            && let Some((key, bytes)) = self.by_age.pop_front()
        {
            self.by_start.remove(&key);
            self.bytes -= bytes;
        }
    }
}

/// The cache as one query sees it.
pub(super) struct QueryCounts<'a> {
    pub(super) cached: &'a Mutex<Counts>,
    pub(super) scope: Scope,
    pub(super) offered: Vec<(u64, Counted)>,
}

impl CountCache for QueryCounts<'_> {
    fn first_from(&self, revision: u64, key: &Bytes) -> Option<Counted> {
        let later = (self.scope, revision, key.clone())..(self.scope, revision + 1, Bytes::new());
        self.cached.lock().by_start.range(later).next().map(|(_, counted)| counted.clone())
    }

    fn offer(&mut self, revision: u64, counted: Counted) {
        self.offered.push((revision, counted));
    }
}
