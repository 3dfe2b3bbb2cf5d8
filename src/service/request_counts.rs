//! Counts the requests of clients at this node, by namespace: how many, how many failed, how long
//! they took.
//!
//! Why it exists: an operator must see which namespace causes load, and which one is slow. The
//! counts are on the way of every request, so finding those of a namespace must cost hardly anything.
//!
//! Promises: a request takes no lock and allocates nothing, as long as its thread has lately served
//! the same namespace. At most [`COUNTED_NAMESPACES_MAX`] namespaces have counts of their own, and
//! all others share some. The counts of a deleted namespace are removed when they are next read.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use tetrarch_model::NamespaceId;
use tetrarch_placement::Catalog;

use crate::limits::{COUNTED_NAMESPACES_MAX, RECENT_NAMESPACES};

/// The upper ends of the buckets in microseconds: fine in the range of a healthy node.
const BUCKET_ENDS_US: [u64; 14] = [
    250, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 64_000, 128_000, 500_000, 1_000_000,
    5_000_000, 15_000_000,
];

/// The slot that all namespaces share for which there is no slot of their own.
const SHARED: usize = COUNTED_NAMESPACES_MAX;

/// Whether a request reads or writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// It reads.
    Read,
    /// It writes, or may write.
    Write,
}

/// The requests of one kind to a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestTimes {
    /// The number of requests in each bucket, and at the end of those slower than all buckets.
    pub buckets: Vec<u64>,
    /// The sum of their times, in microseconds.
    pub sum_us: u64,
    /// How many of them failed.
    pub failures: u64,
}

impl RequestTimes {
    /// Returns the number of requests.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    fn add(&mut self, other: &Self) {
        self.buckets.resize(self.buckets.len().max(other.buckets.len()), 0);
        for (sum, count) in self.buckets.iter_mut().zip(&other.buckets) {
            *sum += count;
        }
        self.sum_us += other.sum_us;
        self.failures += other.failures;
    }
}

/// The requests to a namespace since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceRequests {
    /// The namespace.
    pub namespace: NamespaceId,
    /// Requests that read.
    pub reads: RequestTimes,
    /// Requests that write.
    pub writes: RequestTimes,
}

impl NamespaceRequests {
    /// Returns the number of requests.
    pub fn count(&self) -> u64 {
        self.reads.count() + self.writes.count()
    }

    /// Adds other counts to these.
    pub fn add(&mut self, other: &Self) {
        self.reads.add(&other.reads);
        self.writes.add(&other.writes);
    }
}

/// Returns the upper ends of the buckets, in seconds.
pub fn bucket_ends() -> impl Iterator<Item = f64> {
    BUCKET_ENDS_US.iter().map(|us| Duration::from_micros(*us).as_secs_f64())
}

/// The namespace of a request, as [`RequestCounts`] has found it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CountedNamespace {
    slot: usize,
    /// How often the slot had been given to a namespace.
    generation: u64,
}

#[derive(Debug, Default)]
struct Times {
    buckets: [AtomicU64; BUCKET_ENDS_US.len() + 1],
    sum_us: AtomicU64,
    failures: AtomicU64,
}

impl Times {
    fn record(&self, time: Duration, has_failed: bool) {
        let us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let at = BUCKET_ENDS_US.iter().position(|end| us <= *end);
        if let Some(bucket) = self.buckets.get(at.unwrap_or(BUCKET_ENDS_US.len())) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
        self.sum_us.fetch_add(us, Ordering::Relaxed);
        if has_failed {
            self.failures.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn read(&self) -> RequestTimes {
        RequestTimes {
            buckets: self.buckets.iter().map(|count| count.load(Ordering::Relaxed)).collect(),
            sum_us: self.sum_us.load(Ordering::Relaxed),
            failures: self.failures.load(Ordering::Relaxed),
        }
    }

    fn clear(&self) {
        let counts = self.buckets.iter().chain([&self.sum_us, &self.failures]);
        counts.for_each(|count| count.store(0, Ordering::Relaxed));
    }
}

#[derive(Debug, Default)]
struct Slot {
    generation: AtomicU64,
    reads: Times,
    writes: Times,
}

/// The namespaces that have slots.
#[derive(Debug, Default)]
struct Names {
    slots: BTreeMap<String, (NamespaceId, CountedNamespace)>,
    free: Vec<usize>,
    /// The number of slots that were ever given to a namespace.
    used: usize,
}

/// A namespace that a thread has found lately.
struct Recent {
    /// Tests have several nodes in one process.
    counts: u64,
    name: String,
    found: CountedNamespace,
}

thread_local! {
    static RECENT: RefCell<(Vec<Recent>, usize)> = const { RefCell::new((Vec::new(), 0)) };
}

/// The counts of all namespaces.
#[derive(Debug)]
pub struct RequestCounts {
    id: u64,
    slots: Vec<OnceLock<Box<Slot>>>,
    names: RwLock<Names>,
}

impl Default for RequestCounts {
    fn default() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self {
            id: NEXT.fetch_add(1, Ordering::Relaxed),
            slots: std::iter::repeat_with(OnceLock::new).take(SHARED + 1).collect(),
            names: RwLock::default(),
        }
    }
}

impl RequestCounts {
    /// Returns where the requests of a namespace are counted; `None` if it does not exist.
    /// `id_of` looks it up in the catalog.
    pub(crate) fn find(
        &self,
        name: &str,
        id_of: impl FnOnce(&str) -> Option<NamespaceId>,
    ) -> Option<CountedNamespace> {
        let is_it = |recent: &&Recent| {
            recent.counts == self.id && recent.name == name && self.slot(recent.found).is_some()
        };
        let known = RECENT.with_borrow(|(all, _)| all.iter().find(is_it).map(|known| known.found));
        known.or_else(|| {
            let found = self.find_or_add(name, id_of(name)?);
            self.remember(name, found);
            Some(found)
        })
    }

    fn remember(&self, name: &str, found: CountedNamespace) {
        RECENT.with_borrow_mut(|(all, next)| {
            if all.len() < RECENT_NAMESPACES {
                return all.push(Recent { counts: self.id, name: name.to_owned(), found });
            }
            *next = (*next + 1) % RECENT_NAMESPACES;
            if let Some(oldest) = all.get_mut(*next) {
                (oldest.counts, oldest.found) = (self.id, found);
                oldest.name.clear();
                oldest.name.push_str(name);
            }
        });
    }

    fn find_or_add(&self, name: &str, id: NamespaceId) -> CountedNamespace {
        if let Some((known, found)) = self.names.read().slots.get(name)
            && *known == id
        {
            return *found;
        }
        let mut names = self.names.write();
        if let Some((known, found)) = names.slots.get(name).copied() {
            if known == id {
                return found;
            }
            // An earlier namespace had this name.
            names.slots.remove(name);
            self.release(&mut names, found);
        }
        let Some(slot) = names.free.pop().or_else(|| {
            let next = names.used;
            names.used = (next + 1).min(SHARED);
            (next < SHARED).then_some(next)
        }) else {
            return CountedNamespace { slot: SHARED, generation: 0 };
        };
        let generation = self
            .slots
            .get(slot)
            .map_or(0, |slot| slot.get_or_init(Box::default).generation.load(Ordering::Relaxed));
        let found = CountedNamespace { slot, generation };
        names.slots.insert(name.to_owned(), (id, found));
        found
    }

    /// Frees a slot. Requests in progress no longer count there.
    fn release(&self, names: &mut Names, CountedNamespace { slot, .. }: CountedNamespace) {
        if let Some(freed) = self.slots.get(slot).and_then(|slot| slot.get()) {
            freed.generation.fetch_add(1, Ordering::Relaxed);
            freed.reads.clear();
            freed.writes.clear();
            names.free.push(slot);
        }
    }

    fn slot(&self, found: CountedNamespace) -> Option<&Slot> {
        let slot = self.slots.get(found.slot)?.get_or_init(Box::default);
        (slot.generation.load(Ordering::Relaxed) == found.generation).then_some(&**slot)
    }

    /// Counts a request that was answered.
    pub fn count(
        &self,
        namespace: CountedNamespace,
        kind: RequestKind,
        time: Duration,
        has_failed: bool,
    ) {
        let Some(slot) = self.slot(namespace) else { return };
        let times = match kind {
            RequestKind::Read => &slot.reads,
            RequestKind::Write => &slot.writes,
        };
        times.record(time, has_failed);
    }

    /// Returns the counts of all namespaces with their names, and those of the namespaces that share
    /// some. Removes the counts of namespaces that the catalog no longer has.
    pub fn read(&self, catalog: &Catalog) -> (Vec<(String, NamespaceRequests)>, NamespaceRequests) {
        let exists = |name: &str, id| catalog.namespace(name).is_some_and(|entry| entry.id == id);
        if self.names.read().slots.iter().any(|(name, (id, _))| !exists(name, *id)) {
            let mut names = self.names.write();
            let slots = std::mem::take(&mut names.slots);
            for (name, (id, found)) in slots {
                if exists(&name, id) {
                    names.slots.insert(name, (id, found));
                } else {
                    self.release(&mut names, found);
                }
            }
        }
        let read = |namespace, found| {
            let slot = self.slot(found)?;
            let (reads, writes) = (slot.reads.read(), slot.writes.read());
            Some(NamespaceRequests { namespace, reads, writes })
        };
        let names = self.names.read();
        let all = names.slots.iter();
        let own = all.filter_map(|(name, (id, found))| Some((name.clone(), read(*id, *found)?)));
        let shared = CountedNamespace { slot: SHARED, generation: 0 };
        (own.collect(), read(NamespaceId::default(), shared).unwrap_or_default())
    }

    /// Returns the counts of the namespaces with the most requests, and the sum of all others.
    pub fn report(
        &self,
        catalog: &Catalog,
        max: usize,
    ) -> (Vec<NamespaceRequests>, NamespaceRequests) {
        let (all, mut others) = self.read(catalog);
        let mut all: Vec<NamespaceRequests> = all.into_iter().map(|(_, one)| one).collect();
        all.sort_by_cached_key(|one| std::cmp::Reverse(one.count()));
        all.split_off(max.min(all.len())).iter().for_each(|one| others.add(one));
        (all, others)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    const MS: Duration = Duration::from_millis(1);

    fn catalog(names: &[(&str, u64)]) -> Catalog {
        let mut catalog = World::new().catalog.borrow().as_deref().unwrap().clone();
        let entry = catalog.namespaces.pop_first().unwrap().1;
        for (name, id) in names {
            let entry =
                tetrarch_placement::NamespaceEntry { id: NamespaceId(*id), ..entry.clone() };
            catalog.namespaces.insert((*name).to_owned(), entry);
        }
        catalog
    }

    fn find(counts: &RequestCounts, catalog: &Catalog, name: &str) -> Option<CountedNamespace> {
        counts.find(name, |name| catalog.namespace(name).map(|entry| entry.id))
    }

    #[test]
    fn requests_are_counted_by_kind_time_and_result() {
        let (counts, catalog) = (RequestCounts::default(), catalog(&[("a", 1), ("b", 2)]));
        let a = find(&counts, &catalog, "a").unwrap();
        assert_eq!(find(&counts, &catalog, "a"), Some(a));
        assert_eq!(find(&counts, &catalog, "unknown"), None);
        counts.count(a, RequestKind::Read, MS, false);
        counts.count(a, RequestKind::Read, 60_000 * MS, true);
        counts.count(find(&counts, &catalog, "b").unwrap(), RequestKind::Write, MS, false);
        let (all, others) = counts.read(&catalog);
        assert_eq!(others.count(), 0);
        let reads = &all[0].1.reads;
        assert_eq!((reads.count(), reads.failures, reads.sum_us), (2, 1, 60_001_000));
        assert_eq!((reads.buckets[2], reads.buckets.last()), (1, Some(&1)));
        let (most, rest) = counts.report(&catalog, 1);
        assert_eq!((most[0].namespace, rest.writes.count()), (NamespaceId(1), 1));
    }

    #[test]
    fn recreated_namespace_counts_from_zero() {
        let (counts, before) = (RequestCounts::default(), catalog(&[("a", 1)]));
        let old = find(&counts, &before, "a").unwrap();
        counts.count(old, RequestKind::Write, MS, false);
        assert_eq!(counts.read(&catalog(&[])).0, []);
        // A request that began before the deletion.
        counts.count(old, RequestKind::Write, MS, false);
        let again = catalog(&[("a", 2)]);
        let new = find(&counts, &again, "a").unwrap();
        assert_ne!(new, old);
        assert_eq!(counts.read(&again).0[0].1.count(), 0);
    }

    #[test]
    fn namespaces_beyond_the_limit_share_their_counts() {
        let names: Vec<String> = (0..=COUNTED_NAMESPACES_MAX).map(|n| format!("n{n}")).collect();
        let ids: Vec<(&str, u64)> =
            names.iter().zip(1..).map(|(name, id)| (name.as_str(), id)).collect();
        let (counts, catalog) = (RequestCounts::default(), catalog(&ids));
        for (name, _) in &ids {
            counts.count(find(&counts, &catalog, name).unwrap(), RequestKind::Read, MS, false);
        }
        let (all, others) = counts.read(&catalog);
        assert_eq!((all.len(), others.count()), (COUNTED_NAMESPACES_MAX, 1));
    }
}
