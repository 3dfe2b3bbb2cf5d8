//! The index of the durable log, equal to what a replay of the segments would build.
//!
//! Why it exists: the writer uses it to decide which segments are still needed, and recovery
//! rebuilds it. Both go through `apply_record`, so the running node's index equals the one after a
//! restart. It does not include requests that are still queued.
//!
//! Promises: a segment without live items may be removed once all older ones are removed. Segments
//! are removed only from the old end, because a truncation must outlive the entries that it
//! removes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::format::Record;
use super::segment::{Segment, segment_bytes_for};
use super::types::EncodedLogId;
use crate::GroupId;
use crate::limits::LOG_SPARSE_PART;

/// The position of an entry's bytes. `len` does not count the length and checksum before them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryLocation {
    pub(super) seq: u64,
    pub(super) offset: u32,
    pub(super) len: u32,
}

/// The location of an entry that no record has filled yet: the entry was rewritten to a later
/// segment.
const HOLE: EntryLocation = EntryLocation { seq: 0, offset: 0, len: 0 };

/// Most bytes that a rewritten entry takes beside its content.
const ENTRY_COST: u64 = (Record::ENTRY_OVERHEAD + Record::ENTRIES_HEAD) as u64;

/// Bytes counted for a rewritten vote, log id or note, which have a few dozen.
const SMALL_COST: u64 = 128;

/// Widest gap between a group's entries; this program never writes a wider one.
const GAP_MAX: u64 = 1 << 26;

/// A small value, and the segment that it is in.
type Stored<T> = Option<(T, u64)>;

#[derive(Debug, Default)]
pub(super) struct GroupIndex {
    pub(super) vote: Stored<Bytes>,
    pub(super) committed: Stored<Bytes>,
    pub(super) purged: Stored<EncodedLogId>,
    pub(super) first: u64,
    pub(super) locations: VecDeque<EntryLocation>,
    pub(super) live_bytes: u64,
}

/// Live items of a segment, and the bytes that they would take when rewritten.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LiveBytes {
    pub(super) items: u64,
    pub(super) bytes: u64,
}

/// One live item of a segment.
#[derive(Clone, Copy, Debug)]
pub(super) enum LiveItem {
    Entry(GroupId, u64),
    Vote(GroupId),
    Committed(GroupId),
    Purged(GroupId),
    Note(u64),
}

#[derive(Debug, Default)]
pub(super) struct LogIndex {
    pub(super) groups: BTreeMap<GroupId, GroupIndex>,
    pub(super) notes: BTreeMap<u64, (Bytes, u64)>,
    pub(super) live: BTreeMap<u64, LiveBytes>,
    pub(super) segments: BTreeMap<u64, Arc<Segment>>,
}

impl GroupIndex {
    pub(super) fn location(&self, index: u64) -> Option<EntryLocation> {
        let at = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.locations.get(at).copied().filter(|location| *location != HOLE)
    }

    /// Returns the first index that no segment holds although later entries are there.
    pub(super) fn missing_index(&self) -> Option<u64> {
        let start = match &self.purged {
            Some((log_id, _)) if !self.locations.is_empty() && self.first > log_id.index + 1 => {
                return Some(log_id.index + 1);
            }
            _ => self.first,
        };
        self.locations.iter().position(|location| *location == HOLE).map(|at| start + at as u64)
    }

    pub(super) fn last(&self) -> Option<u64> {
        if self.locations.is_empty() {
            None
        } else {
            Some(self.first + self.locations.len() as u64 - 1)
        }
    }
}

impl LogIndex {
    /// Returns whether there are several segments, and their live records would fill a quarter of one, or the
    /// oldest has hardly any.
    pub(super) fn is_sparse(&self) -> bool {
        let live: u64 = self.live.values().map(|live| live.bytes).sum();
        let is_oldest_unused = self
            .segments
            .first_key_value()
            .is_some_and(|(seq, oldest)| self.live_of(*seq).bytes < oldest.len / LOG_SPARSE_PART);
        self.segments.len() > 1
            && (is_oldest_unused || self.segments.values().all(|segment| live < segment.len / 4))
    }

    /// Returns the smallest size of a segment into which the longest live entry can be rewritten.
    pub(super) fn segment_bytes_needed(&self) -> u64 {
        let locations = self.groups.values().flat_map(|group| &group.locations);
        let longest = locations.map(|location| u64::from(location.len)).max().unwrap_or(0);
        segment_bytes_for(longest)
    }

    /// Adds a durable record; returns `None` if this program cannot have written it.
    pub(super) fn apply_record(
        &mut self,
        record: &Record,
        seq: u64,
        locations: &[(u32, u32)],
    ) -> Option<()> {
        let live = &mut self.live;
        match record {
            Record::Entries { group, first, .. } => {
                let group_index = self.groups.entry(*group).or_default();
                for (step, (offset, len)) in locations.iter().enumerate() {
                    let location = EntryLocation { seq, offset: *offset, len: *len };
                    group_index.insert(live, first + step as u64, location)?;
                }
            }
            Record::Vote { group, vote } => {
                let stored = &mut self.groups.entry(*group).or_default().vote;
                store_value(live, stored, vote.clone(), seq);
            }
            Record::Committed { group, committed } => {
                let stored = &mut self.groups.entry(*group).or_default().committed;
                store_value(live, stored, committed.clone(), seq);
            }
            Record::TruncateAfter { group, index } => {
                self.groups.entry(*group).or_default().truncate_after(live, *index);
            }
            Record::Purge { group, index, log_id } => {
                let group_index = self.groups.entry(*group).or_default();
                group_index.purge(live, *index);
                store_value(
                    live,
                    &mut group_index.purged,
                    EncodedLogId { index: *index, bytes: log_id.clone() },
                    seq,
                );
            }
            Record::Drop { group } => {
                let group_index = self.groups.entry(*group).or_default();
                group_index.truncate_after(live, None);
                release(live, &mut group_index.committed);
                release(live, &mut group_index.purged);
                if group_index.vote.is_none() {
                    self.groups.remove(group);
                }
            }
            Record::Note { key, value } => {
                let mut stored = self.notes.remove(key);
                release(live, &mut stored);
                store_value(live, &mut stored, value.clone(), seq);
                self.notes.extend(stored.map(|stored| (*key, stored)));
            }
        }
        Some(())
    }

    /// Returns all live items of a segment.
    pub(super) fn items_of(&self, seq: u64) -> Vec<LiveItem> {
        let mut items = Vec::new();
        for (group, group_index) in &self.groups {
            let index = |at: usize| group_index.first + at as u64;
            let locations = group_index.locations.iter().enumerate();
            let locations = locations.filter(|(_, location)| location.seq == seq);
            items.extend(locations.map(|(at, _)| LiveItem::Entry(*group, index(at))));
            if group_index.vote.as_ref().is_some_and(|stored| stored.1 == seq) {
                items.push(LiveItem::Vote(*group));
            }
            if group_index.committed.as_ref().is_some_and(|stored| stored.1 == seq) {
                items.push(LiveItem::Committed(*group));
            }
            if group_index.purged.as_ref().is_some_and(|stored| stored.1 == seq) {
                items.push(LiveItem::Purged(*group));
            }
        }
        let notes = self.notes.iter().filter(|(_, stored)| stored.1 == seq);
        items.extend(notes.map(|(key, _)| LiveItem::Note(*key)));
        items
    }

    pub(super) fn live_of(&self, seq: u64) -> LiveBytes {
        self.live.get(&seq).copied().unwrap_or_default()
    }
}

impl GroupIndex {
    fn insert(
        &mut self,
        live: &mut BTreeMap<u64, LiveBytes>,
        index: u64,
        location: EntryLocation,
    ) -> Option<()> {
        if self.locations.is_empty() {
            self.first = index;
        }
        let ahead = self.first.saturating_sub(index);
        let behind = index.saturating_sub(self.first + self.locations.len() as u64);
        if ahead.max(behind) > GAP_MAX {
            return None;
        }
        for _ in 0..ahead {
            self.locations.push_front(HOLE);
        }
        self.first -= ahead;
        let at = usize::try_from(index - self.first).ok()?;
        if at >= self.locations.len() {
            self.locations.resize(at + 1, HOLE);
        }
        let slot = self.locations.get_mut(at)?;
        let old = std::mem::replace(slot, location);
        self.forget(live, old);
        count(live, location.seq, u64::from(location.len) + ENTRY_COST);
        self.live_bytes += u64::from(location.len);
        Some(())
    }

    fn truncate_after(&mut self, live: &mut BTreeMap<u64, LiveBytes>, index: Option<u64>) {
        while self.last().is_some_and(|last| index.is_none_or(|index| last > index)) {
            if let Some(location) = self.locations.pop_back() {
                self.forget(live, location);
            }
        }
    }

    fn purge(&mut self, live: &mut BTreeMap<u64, LiveBytes>, index: u64) {
        while !self.locations.is_empty() && self.first <= index {
            if let Some(location) = self.locations.pop_front() {
                self.forget(live, location);
            }
            self.first += 1;
        }
    }

    fn forget(&mut self, live: &mut BTreeMap<u64, LiveBytes>, location: EntryLocation) {
        if location != HOLE {
            uncount(live, location.seq, u64::from(location.len) + ENTRY_COST);
            self.live_bytes -= u64::from(location.len);
        }
    }
}

fn store_value<T>(live: &mut BTreeMap<u64, LiveBytes>, stored: &mut Stored<T>, value: T, seq: u64) {
    if let Some((_, old)) = stored.replace((value, seq)) {
        uncount(live, old, SMALL_COST);
    }
    count(live, seq, SMALL_COST);
}

fn release<T>(live: &mut BTreeMap<u64, LiveBytes>, stored: &mut Stored<T>) {
    if let Some((_, seq)) = stored.take() {
        uncount(live, seq, SMALL_COST);
    }
}

fn count(live: &mut BTreeMap<u64, LiveBytes>, seq: u64, bytes: u64) {
    let live = live.entry(seq).or_default();
    live.items += 1;
    live.bytes += bytes;
}

fn uncount(live: &mut BTreeMap<u64, LiveBytes>, seq: u64, bytes: u64) {
    let live = live.entry(seq).or_default();
    assert!(live.items > 0 && live.bytes >= bytes, "an item is counted as live until it is gone");
    live.items -= 1;
    live.bytes -= bytes;
}
