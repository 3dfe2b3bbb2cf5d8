//! The log as callers see it: the state of each group, including queued changes, and the queue
//! itself.
//!
//! Why it exists: an entry is readable when `append` returns, long before it is durable. Groups and
//! queue are under one lock, so that the queue has the order in which callers made their changes.
//!
//! Promises: entries that are not durable stay in memory; durable ones stay up to `cache_bytes`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::cache_size::CacheSize;
use super::format::Record;
use super::index::LogIndex;
use super::types::{EncodedLogId, Entry, FlushCallback, GroupState};
use crate::limits::{LOG_DEFERRED_WRITE, LOG_EVICTED_PART};
use crate::{GroupId, StorageError};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{CollectBTree, Instant};

/// Bytes that a request costs in the queue beside its record.
const REQUEST_OVERHEAD: usize = 64;

/// Entries for which a read has space from the start. Only a replica that lags reads more.
const READ_ENTRIES_USUAL: usize = 256;

/// A record to write, or (without a record) only a completion to run in order.
pub(super) struct QueuedWrite {
    pub(super) record: Option<Record>,
    pub(super) done: Option<FlushCallback>,
    pub(super) bytes: usize,
    /// The group, its generation, and an index: entries before it are durable with this request.
    pub(super) flushes: Option<(GroupId, u64, u64)>,
}

impl std::fmt::Debug for QueuedWrite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("QueuedWrite").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
pub(super) struct QueuedGroup {
    vote: Option<Bytes>,
    committed: Option<Bytes>,
    purged: Option<EncodedLogId>,
    /// Whether `next` is known. A group without entries and purged log id may start at any index.
    has_position: bool,
    first: u64,
    next: u64,
    /// The newest entries; the last of them has the index `next - 1`.
    cached_entries: VecDeque<Bytes>,
    /// Entries before this index are durable.
    flushed: u64,
    /// Number of the request that last removed entries from the end, or created the group. It keeps
    /// the flush of a removed entry from counting for its successor.
    generation: u64,
}

impl QueuedGroup {
    fn new(generation: u64) -> Self {
        Self { generation, ..Self::default() }
    }

    fn first_cached(&self) -> u64 {
        self.next - self.cached_entries.len() as u64
    }

    pub(super) fn state(&self) -> GroupState {
        let some = self.first < self.next;
        GroupState {
            vote: self.vote.clone(),
            committed: self.committed.clone(),
            purged: self.purged.clone(),
            first_index: some.then_some(self.first),
            last_index: some.then(|| self.next - 1),
        }
    }
}

type PoisonHook = Box<dyn FnOnce(&StorageError) + Send>;

#[derive(Default)]
pub(super) struct WriteQueue {
    pub(super) groups: BTreeMap<GroupId, QueuedGroup>,
    pub(super) notes: BTreeMap<u64, Bytes>,
    queue: VecDeque<QueuedWrite>,
    pub(super) queue_bytes: usize,
    /// Number of requests ever queued and ever taken: a committed log id is written no earlier than
    /// its entries.
    queued: u64,
    taken: u64,
    deferred_commits: BTreeMap<GroupId, u64>,
    deferred_notes: BTreeSet<u64>,
    pub(super) deferred_since: Option<Instant>,
    pub(super) cache_size: CacheSize,
    evict_after: GroupId,
    pub(super) closing: bool,
    pub(super) closed: bool,
    pub(super) full: bool,
    /// Since when requests have been waiting without any becoming durable.
    pub(super) waits_since: Option<Instant>,
    /// The longest such wait that has ended since it was last asked for.
    pub(super) longest_write: Option<std::time::Duration>,
    pub(super) is_writer_waiting: bool,
    /// When the waiting writer wakes by itself.
    pub(super) writer_wakes_at: Option<Instant>,
    pub(super) poisoned: Option<String>,
    pub(super) on_poison: Vec<PoisonHook>,
}

impl std::fmt::Debug for WriteQueue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WriteQueue").field("queue_bytes", &self.queue_bytes).finish_non_exhaustive()
    }
}

impl WriteQueue {
    /// Creates the view after a start: the durable state, and no entries in memory.
    pub(super) fn recovered(log_index: &LogIndex) -> Self {
        let mut queue = Self::default();
        for (id, group_index) in &log_index.groups {
            let purged = group_index.purged.as_ref().map(|stored| stored.0.clone());
            let after_purged = purged.as_ref().map_or(0, |log_id| log_id.index + 1);
            let first = group_index.last().map_or(after_purged, |_| group_index.first);
            let next = group_index.last().map_or(after_purged, |last| last + 1);
            let group = QueuedGroup {
                vote: group_index.vote.as_ref().map(|stored| stored.0.clone()),
                committed: group_index.committed.as_ref().map(|stored| stored.0.clone()),
                has_position: purged.is_some() || first < next,
                purged,
                first,
                next,
                cached_entries: VecDeque::new(),
                flushed: next,
                generation: 0,
            };
            queue.groups.insert(*id, group);
        }
        queue.notes =
            log_index.notes.iter().map(|(key, stored)| (*key, stored.0.clone())).collect_btree();
        queue
    }

    fn push(&mut self, record: Option<Record>, done: Option<FlushCallback>) -> &mut QueuedWrite {
        let bytes = REQUEST_OVERHEAD + record.as_ref().map_or(0, Record::encoded_len);
        self.queue_bytes += bytes;
        self.queued += 1;
        self.queue.push_back(QueuedWrite { record, done, bytes, flushes: None });
        self.queue.back_mut().expect("it was pushed just now")
    }

    pub(super) fn append(
        &mut self,
        id: GroupId,
        entries: Vec<Entry>,
        chunk_max: usize,
        done: FlushCallback,
    ) {
        let Some(start) = entries.first().map(|entry| entry.index) else {
            self.push(None, Some(done));
            return;
        };
        let group = self.groups.entry(id).or_insert_with(|| QueuedGroup::new(self.queued));
        if !group.has_position {
            (group.has_position, group.first, group.next, group.flushed) =
                (true, start, start, start);
        }
        let generation = group.generation;
        let mut chunk = Vec::with_capacity(entries.len());
        let (mut chunk_bytes, mut chunk_first) = (0, start);
        let mut chunks = Vec::new();
        for entry in entries {
            assert!(
                entry.index == group.next,
                "group {id}: entry {} is appended, but the next index is {}",
                entry.index,
                group.next
            );
            let bytes = entry.bytes.len() + 8;
            if chunk_bytes + bytes > chunk_max && !chunk.is_empty() {
                chunks.push((chunk_first, std::mem::take(&mut chunk)));
                (chunk_bytes, chunk_first) = (0, entry.index);
            }
            chunk_bytes += bytes;
            self.cache_size.add(&entry.bytes);
            group.cached_entries.push_back(entry.bytes.clone());
            group.next += 1;
            chunk.push(entry.bytes);
        }
        for (first, entries) in chunks {
            let next = first + entries.len() as u64;
            let record = Record::Entries { group: id, first, entries };
            self.push(Some(record), None).flushes = Some((id, generation, next));
        }
        let next = chunk_first + chunk.len() as u64;
        let record = Record::Entries { group: id, first: chunk_first, entries: chunk };
        self.push(Some(record), Some(done)).flushes = Some((id, generation, next));
    }

    pub(super) fn save_vote(&mut self, id: GroupId, vote: Bytes, done: FlushCallback) {
        self.groups.entry(id).or_insert_with(|| QueuedGroup::new(self.queued)).vote =
            Some(vote.clone());
        let record = Record::Vote { group: id, vote };
        self.push((!planted::active(Bug::SkipVoteFsync)).then_some(record), Some(done));
    }

    pub(super) fn save_committed(&mut self, id: GroupId, committed: Bytes, now: Instant) {
        self.groups.entry(id).or_insert_with(|| QueuedGroup::new(self.queued)).committed =
            Some(committed);
        self.deferred_commits.insert(id, self.queued);
        self.deferred_since.get_or_insert(now);
    }

    pub(super) fn note(&mut self, key: u64, value: Bytes, now: Instant) {
        self.notes.insert(key, value);
        self.deferred_notes.insert(key);
        self.deferred_since.get_or_insert(now);
    }

    pub(super) fn truncate_after(&mut self, id: GroupId, index: Option<u64>) {
        let group = self.groups.entry(id).or_insert_with(|| QueuedGroup::new(self.queued));
        let next = index.map_or(group.first, |index| index.saturating_add(1).max(group.first));
        if next >= group.next {
            return;
        }
        for _ in next.max(group.first_cached())..group.next {
            let bytes =
                group.cached_entries.pop_back().expect("the cached entries reach up to next");
            self.cache_size.remove(&bytes);
        }
        group.next = next;
        group.flushed = group.flushed.min(next);
        group.generation = self.queued + 1;
        group.has_position = group.purged.is_some() || group.first < next;
        let flushes = Some((id, group.generation, next));
        let record = Record::TruncateAfter { group: id, index };
        self.push(Some(record), None).flushes = flushes;
    }

    pub(super) fn purge(&mut self, id: GroupId, up_to: EncodedLogId, done: FlushCallback) {
        let group = self.groups.entry(id).or_insert_with(|| QueuedGroup::new(self.queued));
        if group.purged.as_ref().is_some_and(|log_id| log_id.index >= up_to.index) {
            self.push(None, Some(done));
            return;
        }
        let next = up_to.index + 1;
        assert!(
            group.first >= group.next || group.first <= next,
            "group {id}: the log starts at {}, so a purge up to {} would leave a gap",
            group.first,
            up_to.index
        );
        while group.first_cached() < next
            && let Some(bytes) = group.cached_entries.pop_front()
        {
            self.cache_size.remove(&bytes);
        }
        if !group.has_position {
            // A group whose entries were all truncated starts after the purged log id, whatever
            // its position was.
            (group.first, group.next, group.flushed) = (next, next, next);
        }
        group.first = group.first.max(next);
        group.next = group.next.max(next);
        group.flushed = group.flushed.max(next);
        (group.has_position, group.purged) = (true, Some(up_to.clone()));
        let record = Record::Purge { group: id, index: up_to.index, log_id: up_to.bytes };
        self.push(Some(record), Some(done));
    }

    pub(super) fn drop_group(&mut self, id: GroupId, done: FlushCallback) {
        if let Some(group) = self.groups.remove(&id) {
            group.cached_entries.iter().for_each(|entry| self.cache_size.remove(entry));
            if group.vote.is_some() {
                let rest = QueuedGroup { vote: group.vote, ..QueuedGroup::new(self.queued + 1) };
                self.groups.insert(id, rest);
            }
        }
        self.deferred_commits.remove(&id);
        // A group is deleted because of what another group has committed. After a crash, the one must
        // not be known without the other.
        for group in std::mem::take(&mut self.deferred_commits).into_keys() {
            let committed = self.groups.get(&group).and_then(|group| group.committed.clone());
            if let Some(committed) = committed {
                self.push(Some(Record::Committed { group, committed }), None);
            }
        }
        if !self.has_deferred() {
            self.deferred_since = None;
        }
        self.push(Some(Record::Drop { group: id }), Some(done));
    }

    pub(super) fn barrier(&mut self, done: FlushCallback) {
        self.push(None, Some(done));
    }

    /// Returns the entries of a range that are in memory, and the part of the range before them
    /// that is not.
    pub(super) fn read(
        &self,
        id: GroupId,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> (std::ops::Range<u64>, Vec<Entry>) {
        let Some(group) = self.groups.get(&id) else { return (0..0, Vec::new()) };
        let (from, to) = (from.max(group.first), to.min(group.next));
        if from >= to {
            return (0..0, Vec::new());
        }
        let first_cached = group.first_cached();
        if from < first_cached {
            return (from..to.min(first_cached), Vec::new());
        }
        let skip = usize::try_from(from - first_cached).unwrap_or(usize::MAX);
        let count = usize::try_from(to - from).unwrap_or(usize::MAX);
        let mut bytes = 0;
        let mut entries = Vec::with_capacity(count.min(READ_ENTRIES_USUAL));
        for (index, entry) in (from..to).zip(group.cached_entries.iter().skip(skip)) {
            bytes += entry.len();
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(Entry { index, bytes: entry.clone() });
        }
        (0..0, entries)
    }

    /// Returns whether a batch has to be written now.
    pub(super) fn has_work(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(super) fn has_deferred(&self) -> bool {
        !self.deferred_commits.is_empty() || !self.deferred_notes.is_empty()
    }

    /// Returns until when the deferred log ids and notes have to be written.
    pub(super) fn deferred_due(&self) -> Option<Instant> {
        self.deferred_since.map(|since| since + LOG_DEFERRED_WRITE)
    }

    /// Takes the next batch: the first queued writes, and the deferred log ids and notes that may
    /// go with it.
    pub(super) fn take(&mut self, bytes_max: usize) -> Vec<QueuedWrite> {
        let mut batch = self.take_queued(bytes_max);
        self.take_deferred(bytes_max, &mut batch);
        batch
    }

    /// Takes the first queued writes alone.
    pub(super) fn take_queued(&mut self, bytes_max: usize) -> Vec<QueuedWrite> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(request) = self.queue.front() {
            bytes += request.bytes;
            if bytes > bytes_max && !batch.is_empty() {
                break;
            }
            batch.extend(self.queue.pop_front());
            self.taken += 1;
        }
        batch
    }

    fn take_deferred(&mut self, bytes_max: usize, batch: &mut Vec<QueuedWrite>) {
        let mut bytes = 0;
        let taken = self.taken;
        let ready = self.deferred_commits.iter().filter(|(_, after)| **after <= taken);
        let ready: Vec<GroupId> = ready.map(|(group, _)| *group).collect();
        let mut records = Vec::new();
        for group in ready {
            self.deferred_commits.remove(&group);
            let committed = self.groups.get(&group).and_then(|group| group.committed.clone());
            records.extend(committed.map(|committed| Record::Committed { group, committed }));
            bytes += records.last().map_or(0, Record::encoded_len);
            if bytes > bytes_max {
                break;
            }
        }
        while bytes <= bytes_max
            && let Some(key) = self.deferred_notes.pop_first()
        {
            let value = self.notes.get(&key).cloned();
            records.extend(value.map(|value| Record::Note { key, value }));
            bytes += records.last().map_or(0, Record::encoded_len);
        }
        if !self.has_deferred() {
            self.deferred_since = None;
        }
        let requests = records.into_iter().map(|record| QueuedWrite {
            record: Some(record),
            done: None,
            bytes: 0,
            flushes: None,
        });
        batch.extend(requests);
    }

    /// Returns why the log accepts nothing any more, if it is closed or poisoned.
    pub(super) fn closed_error(&self) -> Option<StorageError> {
        let closed = self.closed.then(|| "the log is closed".to_owned());
        let reason = self.poisoned.clone().or(closed)?;
        Some(StorageError::Poisoned { reason })
    }

    /// Records that requests were written, and evicts old entries from memory. Entries of a failed
    /// write stay: there is no other copy.
    pub(super) fn written(&mut self, requests: &[QueuedWrite], durable: bool, cache_bytes: usize) {
        for request in requests {
            self.queue_bytes -= request.bytes;
            let flushes = request.flushes.filter(|_| durable);
            let Some((id, generation, next)) = flushes else { continue };
            if let Some(group) = self.groups.get_mut(&id).filter(|g| g.generation == generation) {
                group.flushed = group.flushed.max(next);
            }
        }
        self.evict_above(cache_bytes);
    }

    /// Evicts durable entries until the cache is within a limit, or has only others.
    pub(super) fn evict_above(&mut self, cache_bytes: usize) {
        let mut idle = 0;
        while self.cache_size.exceeds(cache_bytes) && idle <= self.groups.len() {
            if self.evict_cached() { idle = 0 } else { idle += 1 }
        }
    }

    /// Evicts the oldest of one group's durable entries; groups take turns.
    fn evict_cached(&mut self) -> bool {
        let after = (std::ops::Bound::Excluded(self.evict_after), std::ops::Bound::Unbounded);
        let next = self.groups.range(after).next().or_else(|| self.groups.iter().next());
        let Some(id) = next.map(|(id, _)| *id) else { return false };
        self.evict_after = id;
        let Some(group) = self.groups.get_mut(&id) else { return false };
        let evictable = group.flushed.saturating_sub(group.first_cached());
        for _ in 0..evictable.div_ceil(LOG_EVICTED_PART) {
            if let Some(bytes) = group.cached_entries.pop_front() {
                self.cache_size.remove(&bytes);
            }
        }
        assert!(
            evictable == 0 || group.first_cached() <= group.flushed,
            "group {id}: entry {} has left the memory before it is durable",
            group.flushed
        );
        evictable > 0
    }
}
