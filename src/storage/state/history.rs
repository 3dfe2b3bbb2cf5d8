//! The history of a group in memory: the recorded changes that no history file has (`stored_history`).
//!
//! Why it exists: a watch follows changes, and a read at an earlier index needs the previous values
//! of rows. Both are separate from the rows: they expire, each node drops them on its own, and
//! digests exclude them.
//!
//! A history is a sequence of sealed chunks, which never change and are shared by reference, and
//! one open chunk. So a reader of many changes, such as a checkpoint, clones references under the
//! group's lock and reads them after it is released. A chunk ends at the end of an entry. The first
//! read at an earlier index that uses a sealed chunk sorts the numbers of its changes by key, so
//! that later pages can search by key.
//!
//! Promises: every recorded change with an index in (floor, applied] is there, in order, unless it
//! was released to a file. An entry is dropped completely or not at all. An operation that would leave a
//! gap raises the floor instead.
//! Relies on: long values that own their memory, because they are not copied. They share the buffers
//! of memtables, or are copies that a lookup made. `model` encodes each row into its own buffer. A
//! history that was read from a file shares blocks of 2 KiB between neighbouring changes, which are
//! dropped together.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::chunk::{Block, ChangeRef, Chunk};
use crate::limits::{
    HISTORY_CHANGE_OVERHEAD, HISTORY_CHUNK_BYTES, HISTORY_CHUNK_CHANGES, HISTORY_GROUP_CHANGES_MAX,
    HISTORY_PARTITION_BYTES, PAGE_CHANGES_BYTES_MAX,
};
use crate::window::Window;
use tetrarch_runtime::CONTROL_KIND_MIN;

/// A recorded change of one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The index of the entry that made the change.
    pub index: u64,
    /// The number of the change among the recorded changes of its entry, from 0.
    pub seq: u32,
    /// The row's key.
    pub key: Bytes,
    /// The previous value; `None` when there was no row.
    pub before: Option<Bytes>,
    /// The new value; `None` when the row was removed.
    pub after: Option<Bytes>,
    /// The kind of change, defined by the caller.
    pub change_kind: u8,
}

impl Change {
    /// Returns whether this is a control record, and no change of a row; see [`CONTROL_KIND_MIN`].
    pub const fn is_control_record(&self) -> bool {
        self.change_kind >= CONTROL_KIND_MIN
    }

    /// Returns the bytes of key and values.
    pub(super) fn row_bytes(&self) -> usize {
        let len = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        self.key.len() + len(&self.before) + len(&self.after)
    }
}

/// Returns the beginning of a key that names its partition.
pub(super) fn partition_of(key: &[u8]) -> &[u8] {
    key.get(..HISTORY_PARTITION_BYTES).unwrap_or(key)
}

/// Bytes of replaced rows by partition.
pub type ReplacedBytes = BTreeMap<Bytes, u64>;

/// Adds bytes to those of a partition.
pub(super) fn add_replaced(totals: &mut ReplacedBytes, partition: &[u8], bytes: u64) {
    match totals.get_mut(partition) {
        Some(total) => *total += bytes,
        None if bytes > 0 => drop(totals.insert(Bytes::copy_from_slice(partition), bytes)),
        None => {}
    }
}

/// The recorded changes of one group.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The sealed chunks, oldest first.
    sealed: VecDeque<Arc<Chunk>>,
    open: Chunk,
    floor: u64,
    /// A time that no change up to the floor exceeds, if one is known.
    floor_ms: Option<u64>,
    changes: usize,
    row_bytes: usize,
    shared_bytes: usize,
    /// Index and number of the newest change that was ever recorded.
    newest: (u64, u32),
}

impl History {
    /// Creates an empty history that is complete after `floor`.
    pub(super) fn starting_at(floor: u64, floor_ms: Option<u64>) -> Self {
        Self { floor, floor_ms, ..Self::default() }
    }

    /// Returns the floor: the history is complete after this index.
    pub(super) const fn floor(&self) -> u64 {
        self.floor
    }

    /// Returns a time that no change up to the floor exceeds, if one is known.
    pub(super) const fn floor_ms(&self) -> Option<u64> {
        if self.floor == 0 { Some(0) } else { self.floor_ms }
    }

    /// Gives the floor the present time, unless it has one.
    pub(super) fn date_floor(&mut self, now_ms: u64) {
        self.floor_ms = self.floor_ms.or(Some(now_ms));
    }

    /// Raises the floor. The time must hold for all changes up to it, those in files too.
    fn raise_floor(&mut self, floor: u64, floor_ms: Option<u64>) {
        if floor > self.floor {
            (self.floor, self.floor_ms) = (floor, floor_ms);
        }
        if floor == self.floor {
            self.floor_ms = self.floor_ms.into_iter().chain(floor_ms).min();
        }
    }

    /// Returns about the memory that the history takes. A shared value whose first change was dropped is
    /// missing; such values are at most those of one memtable.
    pub(super) const fn bytes(&self) -> usize {
        self.file_bytes() + self.changes * HISTORY_CHANGE_OVERHEAD
    }

    /// Returns the bytes of keys and values, which is about the size in a whole checkpoint.
    pub(super) const fn row_bytes(&self) -> usize {
        self.row_bytes
    }

    /// Returns about the most bytes of a history file, which has shared values once.
    pub(super) const fn file_bytes(&self) -> usize {
        self.row_bytes - self.shared_bytes
    }

    /// Returns the number of changes.
    pub(super) const fn len(&self) -> usize {
        self.changes
    }

    /// Returns the number of the next change of an entry.
    pub(super) const fn next_seq(&self, index: u64) -> u32 {
        let (last, seq) = self.newest;
        if index == last && last > 0 { seq + 1 } else { 0 }
    }

    /// Records a change that was read from a file.
    pub(super) fn push(&mut self, change: &Change) {
        self.record(change, false, &|| None);
    }

    /// Records a change, which must be newer than all others. A shared old value takes no memory of its own.
    pub(super) fn record(
        &mut self,
        change: &Change,
        is_shared: bool,
        spare: &dyn Fn() -> Option<Block>,
    ) {
        let position = (change.index, change.seq);
        assert!(
            self.newest == (0, 0) || position > self.newest,
            "history is recorded in order: {position:?} after {:?}",
            self.newest
        );
        let full =
            self.open.bytes() >= HISTORY_CHUNK_BYTES || self.open.len() >= HISTORY_CHUNK_CHANGES;
        if full && change.index > self.newest.0 {
            self.seal();
        }
        self.newest = position;
        let shared = change.before.as_ref().filter(|_| is_shared).map_or(0, Bytes::len);
        self.open.shared_bytes += shared;
        self.shared_bytes += shared;
        self.row_bytes += change.row_bytes();
        self.changes += 1;
        self.open.push(change, spare);
    }

    /// Seals the open chunk, so that it can be shared. The caller must be between two entries.
    pub(super) fn seal(&mut self) {
        if self.open.len() > 0 {
            // With space for as many changes as this chunk has: a vector that grows copies them.
            let next = Chunk::for_changes(self.open.len());
            self.sealed.push_back(Arc::new(std::mem::replace(&mut self.open, next)));
        }
    }

    /// Seals the open chunk and returns references to all chunks, without a copy. The caller must
    /// be between two entries.
    pub(super) fn freeze(&mut self) -> Vec<Arc<Chunk>> {
        self.seal();
        self.sealed.iter().cloned().collect()
    }

    /// Drops the oldest chunk from the history and returns it. Freeing it takes a while, so the
    /// caller does that after it releases the lock.
    pub(super) fn forget_oldest(&mut self) -> Option<Arc<Chunk>> {
        if self.sealed.is_empty() {
            self.seal();
        }
        let chunk = self.take_oldest()?;
        self.raise_floor(chunk.last(), None);
        Some(chunk)
    }

    /// Drops the sealed chunks up to an index, which history files have now, and returns them.
    pub(super) fn release(&mut self, up_to: u64) -> Vec<Arc<Chunk>> {
        let stored = self.sealed.partition_point(|chunk| chunk.last() <= up_to);
        (0..stored).filter_map(|_| self.take_oldest()).collect()
    }

    fn take_oldest(&mut self) -> Option<Arc<Chunk>> {
        let chunk = self.sealed.pop_front()?;
        self.changes -= chunk.len();
        self.shared_bytes -= chunk.shared_bytes;
        self.row_bytes -= chunk.row_bytes;
        Some(chunk)
    }

    /// Raises the floor, and drops the chunks that are completely below it.
    pub(super) fn trim(&mut self, floor: u64, floor_ms: Option<u64>) -> Vec<Arc<Chunk>> {
        self.raise_floor(floor, floor_ms);
        let mut forgotten = Vec::new();
        if self.open.last() <= self.floor {
            self.seal();
        }
        while self.sealed.front().is_some_and(|chunk| chunk.last() <= self.floor) {
            forgotten.extend(self.forget_oldest());
        }
        forgotten
    }

    /// Returns whether the group has more changes than allowed for one group.
    pub(super) const fn is_above_its_bound(&self) -> bool {
        self.changes > HISTORY_GROUP_CHANGES_MAX
    }

    /// Returns the sealed chunks with changes after `after`, oldest first.
    pub(super) fn sealed_since(&self, after: u64) -> impl Iterator<Item = &Arc<Chunk>> {
        let from = self.sealed.partition_point(|chunk| chunk.last() <= after);
        self.sealed.range(from..)
    }

    /// Returns the changes after `after` that are in the open chunk.
    pub(super) fn open_since(&self, after: u64) -> impl Iterator<Item = ChangeRef<'_>> {
        self.open.since(after)
    }
}

/// The previous values of changed rows: for each key that changed after an index, the value before
/// its first change.
#[derive(Debug)]
pub(super) struct Overlay {
    at: u64,
    max: usize,
    window: Window,
    before: BTreeMap<Bytes, Option<Bytes>>,
    bytes: usize,
}

impl Overlay {
    /// Creates an overlay of at most `max` rows; if more rows changed, or they are large, the
    /// window is shortened.
    pub(super) const fn new(at: u64, max: usize, window: Window) -> Self {
        Self { at, max, window, before: BTreeMap::new(), bytes: 0 }
    }

    /// Returns the index whose rows this restores.
    pub(super) const fn at(&self) -> u64 {
        self.at
    }

    /// Returns the window, as far as it was not shortened.
    pub(super) const fn window(&self) -> &Window {
        &self.window
    }

    /// Returns whether the value of a key is known.
    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.before.contains_key(key)
    }

    /// Returns whether later changes can add nothing: the window has one key, whose value is known.
    pub(super) fn is_complete(&self) -> bool {
        self.window.has_one_key() && self.has(&self.window.from)
    }

    /// Adds a sealed chunk. Chunks must be added oldest first.
    pub(super) fn add_chunk(&mut self, chunk: &Chunk) {
        if self.is_complete() {
            return;
        }
        for change in chunk.first_of_each_key(self.at, &self.window) {
            if !self.window.contains(change.key()) {
                // The window was shortened, and all further keys are beyond it.
                break;
            }
            self.add(change.key(), || change.owned_before());
        }
    }

    /// Adds the old value of a change after the index. Changes must be added oldest first.
    pub(super) fn add(&mut self, key: &[u8], before: impl FnOnce() -> Option<Bytes>) {
        if !self.window.contains(key) || self.has(key) {
            return;
        }
        let (before, len) =
            (before(), |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len));
        self.bytes += len(&before);
        self.before.insert(Bytes::copy_from_slice(key), before);
        while self.before.len() > self.max
            || (self.bytes > PAGE_CHANGES_BYTES_MAX && self.before.len() > 1)
        {
            let last =
                if self.window.reverse { self.before.pop_first() } else { self.before.pop_last() };
            if let Some((last, value)) = last {
                self.bytes -= len(&value);
                self.window.stop_before(last);
            }
        }
    }

    /// Returns the previous values, and the window for which they are complete.
    pub(super) fn done(self) -> (BTreeMap<Bytes, Option<Bytes>>, Window) {
        (self.before, self.window)
    }
}
