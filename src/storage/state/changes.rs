//! Follows a group: its recorded changes in order, and its applied index.
//!
//! Promises: `changes` never skips a change silently. It returns the index up to which it searched,
//! and an error if the history no longer has the requested changes. Each call does a bounded amount
//! of work, also under the group's lock, so the caller calls repeatedly. Memory for histories is
//! bounded per node: where they cannot be written to files, the group with the longest history drops its
//! oldest chunk at the limit.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::watch;

use super::chunk::{ChangeRef, Chunk};
use super::group::{Group, Layers};
use super::history::Change;
use super::holds::Reach;
use super::page::HistoryTrimmed;
use super::stored_history::StoredChanges;
use super::{Inner, State};
use crate::limits::{CHANGES_CHUNKS_MAX, CHANGES_READ_BYTES};
use crate::window::Window;
use crate::{Checkpoint, GroupId, StorageError};

/// Recorded changes, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// The changes; an entry is included completely or not at all.
    pub changes: Vec<Change>,
    /// The history is complete after this index.
    pub floor: u64,
    /// All requested changes up to this index are in `changes`.
    pub upto: u64,
    /// The group's applied index; changes between `upto` and this need another call.
    pub applied: u64,
}

impl State {
    /// Returns the recorded changes after the entry `after` whose keys begin with `prefix`. It
    /// returns about `bytes_max` bytes of them, but complete entries and at least one. Reads
    /// about a mebibyte of files at most.
    ///
    /// # Errors
    ///
    /// [`HistoryTrimmed`] when the history no longer has all changes after `after`.
    pub fn changes(
        &self,
        group: GroupId,
        after: u64,
        prefix: &[u8],
        bytes_max: usize,
    ) -> Result<Result<Changes, HistoryTrimmed>, StorageError> {
        self.changes_within(group, after, (prefix, end_of(prefix).as_deref()), bytes_max)
    }

    /// Returns the recorded changes of the keys from the first bound on and below the second, like
    /// [`State::changes`]. For the key of control records alone, it may leave out those that only have a time.
    ///
    /// # Errors
    ///
    /// [`HistoryTrimmed`] when the history no longer has all changes after `after`.
    pub fn changes_within(
        &self,
        group: GroupId,
        after: u64,
        bounds: (&[u8], Option<&[u8]>),
        bytes_max: usize,
    ) -> Result<Result<Changes, HistoryTrimmed>, StorageError> {
        self.changes_in_reach(group, after, bounds, bytes_max, Reach::Served)
    }

    /// Does the same with the expired changes that a hold keeps, for the work of a reader that has the hold.
    ///
    /// # Errors
    ///
    /// Those of [`State::changes_within`].
    pub fn held_changes(
        &self,
        group: GroupId,
        after: u64,
        bounds: (&[u8], Option<&[u8]>),
        bytes_max: usize,
    ) -> Result<Result<Changes, HistoryTrimmed>, StorageError> {
        self.changes_in_reach(group, after, bounds, bytes_max, Reach::Held)
    }

    fn changes_in_reach(
        &self,
        group: GroupId,
        after: u64,
        (from, to): (&[u8], Option<&[u8]>),
        bytes_max: usize,
        reach: Reach,
    ) -> Result<Result<Changes, HistoryTrimmed>, StorageError> {
        let inner = &*self.0.inner;
        inner.check_failure()?;
        let Some(found) = inner.find(group) else {
            return Ok(Ok(Changes { changes: Vec::new(), floor: 0, upto: after, applied: 0 }));
        };
        let (from, to) = (Bytes::copy_from_slice(from), to.map(Bytes::copy_from_slice));
        let window = Window { from, to, reverse: false };
        let hidden = inner.hidden_floor(&found, &window, after, reach)?;
        let (floor, applied, stored, chunks, open) = {
            let layers = found.layers.read();
            let (floor, applied) =
                (layers.history_floor(&window).max(hidden.unwrap_or(0)), layers.index());
            if after < floor {
                return Ok(Err(HistoryTrimmed { floor }));
            }
            let chunks: Vec<Arc<Chunk>> =
                layers.history.sealed_since(after).take(CHANGES_CHUNKS_MAX).cloned().collect();
            // The open chunk is read only if this call reads all sealed ones.
            let open: Option<Vec<Change>> = (chunks.len() < CHANGES_CHUNKS_MAX).then(|| {
                let changes = layers.history.open_since(after);
                changes
                    .filter(|change| window.contains(change.key()))
                    .map(ChangeRef::to_change)
                    .collect()
            });
            (floor, applied, layers.stored_after(after), chunks, open)
        };
        let mut taken = Taken { changes: Vec::new(), bytes: 0, bytes_max, full_at: None };
        if let Some(checkpoint) = stored {
            let read = StoredChanges::after(&checkpoint, after, &window)
                .and_then(|stored| stored.map(|it| taken.take_stored(it, &window)).transpose());
            match read {
                Ok(Some(upto)) => {
                    return Ok(Ok(Changes { changes: taken.changes, floor, upto, applied }));
                }
                Ok(None) => {}
                Err(error) => return inner.lose_history(&checkpoint, error).map(Err),
            }
        }
        let sealed = chunks.iter().flat_map(|chunk| chunk.since(after));
        for change in sealed.filter(|change| window.contains(change.key())) {
            if !taken.take(change.to_change()) {
                break;
            }
        }
        let last = chunks.last().map_or(after, |chunk| chunk.last());
        let all = open.is_some();
        for change in open.into_iter().flatten() {
            if taken.full_at.is_some() || !taken.take(change) {
                break;
            }
        }
        let looked = if all { applied.max(after) } else { last };
        let up_to = taken.full_at.unwrap_or(looked);
        Ok(Ok(Changes { changes: taken.changes, floor, upto: up_to, applied }))
    }

    /// Returns a receiver of a group's applied index. It is closed when the group is dropped, and
    /// from the start if the group has no state here.
    pub fn applied_watch(&self, group: GroupId) -> watch::Receiver<u64> {
        let found = self.0.inner.find(group);
        found.map_or_else(|| watch::channel(0).1, |found| found.announced.subscribe())
    }

    /// Drops a group's changes up to `floor`, in whole chunks; no reader can get them any more. It
    /// never drops changes after the applied index.
    pub fn trim_history(&self, group: GroupId, floor: u64) {
        self.0.inner.trim_history(group, floor, None);
    }

    /// Drops changes like [`State::trim_history`]. The caller knows that none of them is later than
    /// `older_than_ms`, so the history still reaches back to that time.
    pub fn trim_history_older(&self, group: GroupId, floor: u64, older_than_ms: u64) {
        self.0.inner.trim_history(group, floor, Some(older_than_ms));
    }

    /// Returns the index after which a group's history is complete; 0 for an unknown group.
    #[cfg(test)]
    pub(crate) fn history_floor(&self, group: GroupId) -> u64 {
        self.0.inner.find(group).map_or(0, |found| found.layers.read().history.floor())
    }
}

/// Collects changes up to a limit, in complete entries.
struct Taken {
    changes: Vec<Change>,
    bytes: usize,
    bytes_max: usize,
    /// The last complete entry, set once the next one does not fit.
    full_at: Option<u64>,
}

impl Taken {
    /// Adds stored changes of a window; returns the index up to which it has searched.
    fn take_stored(
        &mut self,
        mut stored: StoredChanges,
        window: &Window,
    ) -> Result<u64, StorageError> {
        let (mut read, mut last) = (0, 0);
        while let Some(change) = stored.next(window)? {
            let index = change.index;
            if read >= CHANGES_READ_BYTES && index > last {
                return Ok(index - 1);
            }
            (read, last) = (read + change.row_bytes(), index);
            if window.contains(&change.key) && !self.take(change) {
                return Ok(index - 1);
            }
        }
        Ok(stored.last)
    }

    /// Adds a change; returns false if its entry does not fit.
    fn take(&mut self, change: Change) -> bool {
        if let Some(last) = self.changes.last()
            && self.bytes >= self.bytes_max
            && last.index < change.index
        {
            // All changes between the two entries were searched.
            self.full_at = Some(change.index - 1);
            return false;
        }
        self.bytes += change.row_bytes();
        self.changes.push(change);
        true
    }
}

impl Inner {
    fn trim_history(&self, group: GroupId, floor: u64, floor_ms: Option<u64>) {
        let Some(found) = self.find(group) else { return };
        let forgotten = {
            let mut layers = found.layers.write();
            let floor = floor.min(layers.index());
            let forgotten = layers.history.trim(floor, floor_ms);
            self.count_history(&found, &layers);
            forgotten
        };
        drop(forgotten);
    }

    /// Gives up the history up to a damaged history file of a checkpoint, which has no present row. Returns any
    /// other error.
    pub(super) fn lose_history(
        &self,
        checkpoint: &Checkpoint,
        error: StorageError,
    ) -> Result<HistoryTrimmed, StorageError> {
        let StorageError::Corrupt { path, .. } = &error else { return Err(error) };
        let Some(floor) = checkpoint.history_index_of(path) else { return Err(error) };
        tracing::warn!(
            %error,
            "a history file cannot be read: this replica serves watches and views only after index {floor}; check the disk"
        );
        self.metrics.history_forgotten.inc();
        self.trim_history(checkpoint.group(), floor, None);
        Ok(HistoryTrimmed { floor })
    }

    /// Updates the counters after a change of a group's history. The caller holds the group's write
    /// lock.
    pub(super) fn count_history(&self, group: &Group, layers: &Layers) {
        let now = layers.history.bytes();
        let before = group.history_bytes.swap(now, Ordering::Relaxed);
        if before != now {
            // A negative difference wraps.
            self.history_bytes.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// Enforces the limit of one group's history after an apply, under the group's lock. The caller
    /// drops the returned chunks after it releases the lock.
    pub(super) fn settle_history(&self, group: &Group, layers: &mut Layers) -> Vec<Arc<Chunk>> {
        let mut forgotten = Vec::new();
        while layers.history.is_above_its_bound() && !self.stores_history() {
            forgotten.extend(layers.history.forget_oldest());
            self.metrics.history_forgotten.inc();
        }
        self.count_history(group, layers);
        forgotten
    }

    /// Enforces the node's limit for all histories. The caller holds no lock.
    pub(super) fn make_history_space(&self) {
        let used = self.history_bytes.load(Ordering::Relaxed);
        self.stored_chunks.free_above(self.history_flush_bytes().saturating_sub(used));
        if !self.stores_history() {
            self.forget_history_above(self.options.history_bytes);
        }
    }

    /// Drops the oldest changes of the longest histories in memory until so many bytes are left.
    pub(super) fn forget_history_above(&self, bytes_max: usize) {
        while self.history_bytes.load(Ordering::Relaxed) > bytes_max {
            let largest = {
                let groups = self.groups.read();
                let bytes = |group: &&Arc<Group>| group.history_bytes.load(Ordering::Relaxed);
                groups.values().max_by_key(bytes).cloned()
            };
            let Some(group) = largest else { return };
            let forgotten = {
                let mut layers = group.layers.write();
                let forgotten = layers.history.forget_oldest();
                self.count_history(&group, &layers);
                forgotten
            };
            if forgotten.is_none() {
                return;
            }
            self.metrics.history_forgotten.inc();
        }
    }
}

/// Returns the smallest key above all keys that begin with `prefix`.
pub(super) fn end_of(prefix: &[u8]) -> Option<Vec<u8>> {
    let kept = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix.get(..=kept)?.to_vec();
    *end.last_mut()? += 1;
    Some(end)
}
