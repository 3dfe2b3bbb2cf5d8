//! Caches the numbers of keys that the replicas of this node have counted, in runs of consecutive keys.
//!
//! Promises: a run is used only under the catalog with which it was made, so none outlives a restore. The memory is
//! bounded, and the runs that were added first are dropped first.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

use tetrarch_model::etcd::{CountCache, Counted, PartitionId, Span};

use crate::limits::{ETCD_COUNT_CACHE_BYTES, ETCD_COUNT_OVERLAPS_MAX};

/// The epoch of the catalog and the partition.
pub(super) type Scope = (u64, PartitionId);

/// The scope, the start and the revision of a run.
type Key = (Scope, Bytes, u64);

/// A cached run.
#[derive(Debug)]
struct Entry {
    /// The number of runs that were added before it.
    number: u64,
    run: Counted,
}

impl Entry {
    const fn bytes(&self) -> usize {
        size_of::<(Key, Self, u64, Key)>() + self.run.from.len() + self.run.to.len()
    }
}

/// The changes of the cache that a query has offered.
#[derive(Debug, Default)]
pub(super) struct Offer {
    outdated: Vec<Counted>,
    new: Vec<Counted>,
}

/// The cached runs of a node.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    by_start: BTreeMap<Key, Entry>,
    by_number: BTreeMap<u64, Key>,
    added: u64,
    bytes: usize,
}

impl Counts {
    /// Takes the offer of a query that has succeeded.
    pub(super) fn accept(&mut self, scope: Scope, offer: Offer) {
        for run in offer.outdated {
            self.remove(&(scope, run.from, run.revision));
        }
        for run in offer.new {
            self.limit_overlaps(scope, &run);
            self.add(scope, run);
        }
        while self.bytes > ETCD_COUNT_CACHE_BYTES
            && let Some((_, oldest)) = self.by_number.pop_first()
        {
            self.remove(&oldest);
        }
    }

    fn add(&mut self, scope: Scope, run: Counted) {
        let key = (scope, run.from.clone(), run.revision);
        self.remove(&key);
        let entry = Entry { number: self.added, run };
        self.added += 1;
        self.bytes += entry.bytes();
        self.by_number.insert(entry.number, key.clone());
        self.by_start.insert(key, entry);
    }

    fn remove(&mut self, key: &Key) {
        if let Some(entry) = self.by_start.remove(key) {
            self.by_number.remove(&entry.number);
            self.bytes -= entry.bytes();
        }
    }

    /// Drops all but the latest of the runs that start within a new one. Each query would have to pass them.
    fn limit_overlaps(&mut self, scope: Scope, new: &Counted) {
        let inside = (scope, new.from.clone(), 0)..(scope, new.to.clone(), 0);
        let inside = self.by_start.range(inside);
        let mut latest_first: Vec<_> =
            inside.map(|(key, entry)| (Reverse(entry.number), key.clone())).collect();
        latest_first.sort_unstable_by_key(|(number, _)| *number);
        for (_, key) in latest_first.iter().skip(ETCD_COUNT_OVERLAPS_MAX) {
            self.remove(key);
        }
    }

    fn within(&self, scope: Scope, span: &Span) -> Vec<Counted> {
        let later = self.by_start.range((scope, span.from.clone(), 0)..);
        later
            .take_while(|((of_run, from, _), _)| *of_run == scope && span.contains(from))
            .map(|(_, entry)| &entry.run)
            .filter(|run| span.to.as_ref().is_none_or(|to| run.to <= *to))
            .cloned()
            .collect()
    }
}

/// The cache as one query sees it.
pub(super) struct QueryCounts<'a> {
    pub(super) cached: &'a Mutex<Counts>,
    pub(super) scope: Scope,
    pub(super) offer: Option<Offer>,
}

impl CountCache for QueryCounts<'_> {
    fn within(&self, span: &Span) -> Vec<Counted> {
        self.cached.lock().within(self.scope, span)
    }

    fn offer(&mut self, outdated: Vec<Counted>, new: Vec<Counted>) {
        self.offer = Some(Offer { outdated, new });
    }
}

#[cfg(test)]
mod tests {
    use tetrarch_model::{NamespaceId, Slot};

    use super::*;

    fn scope(epoch: u64) -> Scope {
        (epoch, PartitionId { namespace: NamespaceId(1), slot: Slot::of_hash(1) })
    }

    fn run(number: usize, revision: u64) -> Counted {
        let key = |number: usize| Bytes::from(format!("{number:01000}"));
        Counted { from: key(number), to: key(number + 1), revision, keys: 64 }
    }

    fn offer_of(new: Vec<Counted>) -> Offer {
        Offer { outdated: Vec::new(), new }
    }

    #[test]
    fn full_cache_keeps_the_latest_runs() {
        let mut counts = Counts::default();
        let runs: Vec<_> =
            (0..ETCD_COUNT_CACHE_BYTES / 2_000).map(|number| run(number, 1)).collect();
        counts.accept(scope(1), offer_of(runs.clone()));
        let kept = counts.within(scope(1), &Span::default());
        assert!((runs.len() / 2..runs.len()).contains(&kept.len()) && runs.ends_with(&kept));
        assert!(counts.within(scope(0), &Span::default()).is_empty());

        counts.accept(scope(1), Offer { outdated: runs, new: Vec::new() });
        assert_eq!((counts.bytes, counts.by_start.len(), counts.by_number.len()), (0, 0, 0));
    }

    #[test]
    fn counts_at_many_revisions_leave_few_runs() {
        let mut counts = Counts::default();
        for revision in (1..100).rev() {
            counts.accept(scope(1), offer_of(vec![run(0, revision)]));
        }
        let latest = (1..).take(ETCD_COUNT_OVERLAPS_MAX + 1).map(|revision| run(0, revision));
        assert!(counts.within(scope(1), &Span::default()).into_iter().eq(latest));
    }
}
