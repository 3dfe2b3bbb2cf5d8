//! The layers of one group: memtables over the working index over the newest checkpoint.
//!
//! Why it exists: an applied effect must be visible at once and at low cost, so it goes into a
//! memtable. Full memtables are frozen and later flushed to the working index. Rows older than the
//! newest checkpoint are read from the checkpoint itself.
//!
//! Promises: under the group's read lock, a lookup through all layers returns the state at
//! `applied`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::compaction::Compaction;
use super::digest::RunningDigests;
use super::empty_ranges::EmptyRanges;
use super::history::History;
use super::memtable::Memtable;
use super::merge::{Merge, Source};
use super::served_history::EntryAges;
use crate::changed_row::untag;
use crate::checkpoint::{Applied, Checkpoint, Cursor, RowTotals};
use crate::engine::Engine;
use crate::window::Window;
use crate::{DiskRwLock, GroupId, StorageError};
use tetrarch_runtime::planted::{self, Bug};

/// One group's state.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) id: GroupId,
    pub(super) layers: DiskRwLock<Layers>,
    /// Held while rows move between layers: by flush, checkpoint, install and drop, and to replace
    /// files of the checkpoint. Lock order: before `layers`, never while holding it.
    pub(super) moving: Mutex<()>,
    /// Bytes of the history, readable without a lock to find the group with the largest one.
    pub(super) history_bytes: AtomicUsize,
    pub(super) compaction: Mutex<Compaction>,
    pub(super) ages: Mutex<EntryAges>,
    /// The number of further batches whose rows are prefetched.
    pub(super) prefetched_batches: AtomicU32,
    /// Publishes the applied index to waiting tasks; closed when the group is dropped.
    pub(super) announced: watch::Sender<u64>,
}

impl Group {
    pub(super) fn new(id: GroupId, layers: Layers) -> Self {
        let announced = watch::Sender::new(layers.index());
        let history_bytes = AtomicUsize::new(layers.history.bytes());
        let (layers, moving) = (DiskRwLock::new(layers), Mutex::new(()));
        let (compaction, ages) = (Mutex::default(), Mutex::default());
        let prefetched_batches = AtomicU32::new(0);
        Self { id, layers, moving, history_bytes, compaction, ages, prefetched_batches, announced }
    }

    /// Publishes the applied index. It ignores a lower one: callers publish after they release the
    /// lock, so in any order.
    pub(super) fn announce(&self, index: u64) {
        self.announced.send_if_modified(|published| {
            let grows = index > *published;
            *published = index.max(*published);
            grows
        });
    }
}

/// The layers that a lookup searches, newest first.
#[derive(Debug, Default)]
pub(super) struct Layers {
    pub(super) applied: Option<Applied>,
    pub(super) active: Memtable,
    /// Oldest first.
    pub(super) frozen: VecDeque<Arc<Memtable>>,
    /// Totals of the group's rows in the working index, which are all newer than `base`.
    pub(super) delta: RowTotals,
    /// Bytes of values in `frozen` and the working index that were deleted since, as far as they have been counted.
    pub(super) deleted_bytes: u64,
    /// The current checkpoint, with the history files that were written since (`history_flush`).
    pub(super) base: Option<Checkpoint>,
    /// The recorded changes up to `applied` that the history files of `base` do not have.
    pub(super) history: History,
    /// The removed rows that scans have met since all rows were last written anew.
    pub(super) skipped_rows: AtomicU64,
    pub(super) empty_ranges: Mutex<EmptyRanges>,
    /// The digests that follow these rows.
    pub(super) digests: RunningDigests,
}

impl Layers {
    pub(super) fn index(&self) -> u64 {
        self.applied.as_ref().map_or(0, |applied| applied.index)
    }

    pub(super) fn memtable_bytes(&self) -> usize {
        self.active.bytes() + self.frozen.iter().map(|table| table.bytes()).sum::<usize>()
    }

    /// Returns the bytes of keys and values in the memtables, without the overhead of each row.
    pub(super) fn memtable_row_bytes(&self) -> usize {
        self.active.row_bytes() + self.frozen.iter().map(|table| table.row_bytes()).sum::<usize>()
    }

    /// Returns the bytes of the keys that the memtables remove.
    pub(super) fn tombstone_bytes(&self) -> u64 {
        let frozen: usize = self.frozen.iter().map(|table| table.tombstone_bytes()).sum();
        (self.active.tombstone_bytes() + frozen) as u64
    }

    /// Returns the bytes of the memtables' long keys, which a file has twice.
    pub(super) fn long_key_bytes(&self) -> u64 {
        let frozen: usize = self.frozen.iter().map(|table| table.long_key_bytes()).sum();
        (self.active.long_key_bytes() + frozen) as u64
    }

    pub(super) fn base_row_bytes(&self) -> u64 {
        self.base.as_ref().map_or(0, Checkpoint::row_bytes)
    }

    /// Returns whether changes have left the memory since the checkpoint, so that only a new one can store the history.
    pub(super) fn has_flushed_history(&self) -> bool {
        self.base.as_ref().is_some_and(|base| base.parts().has_later_history())
    }

    /// Returns about how many bytes an incremental checkpoint would add.
    pub(super) fn increment_bytes(&self) -> u64 {
        self.changed_bytes() + self.history.file_bytes() as u64
    }

    /// Returns the bytes of the rows that have changed since the checkpoint.
    pub(super) fn changed_bytes(&self) -> u64 {
        (self.delta.bytes + self.memtable_row_bytes() as u64).saturating_sub(self.deleted_bytes)
    }

    /// Returns the present value for [`Self::deleted_bytes`].
    pub(super) fn count_deleted_bytes(
        &self,
        engine: &dyn Engine,
        group: GroupId,
    ) -> Result<u64, StorageError> {
        let (mut older, mut newer, mut bytes) = (self.frozen.iter().rev(), Some(&self.active), 0);
        while let Some(table) = newer {
            'keys: for key in table.removed_keys() {
                for value in older.clone().filter_map(|table| table.get(key)) {
                    // An earlier deletion counts the values below it.
                    let Some(value) = value else { continue 'keys };
                    bytes += value.len();
                }
                if self.delta.rows > 0 {
                    bytes += engine.get(group, key)?.map_or(0, |value| value.len());
                }
            }
            newer = older.next().map(Arc::as_ref);
        }
        Ok(bytes as u64)
    }

    /// Returns about how many bytes a new whole checkpoint would have: those of the last one and of the
    /// history. For a small group with a long history, that is mostly the history.
    pub(super) fn next_checkpoint_bytes(&self) -> u64 {
        self.base_row_bytes() + self.history.row_bytes() as u64
    }

    /// Returns about how many bytes the rows have. Rows that were written again since the last
    /// checkpoint count twice.
    pub(super) fn row_bytes(&self) -> u64 {
        self.base_row_bytes() + self.changed_bytes()
    }

    pub(super) fn get(
        &self,
        engine: &dyn Engine,
        group: GroupId,
        key: &[u8],
    ) -> Result<Option<Bytes>, StorageError> {
        match (self.get_changed(engine, group, key)?, &self.base) {
            (None, Some(base)) => base.get(key),
            (found, _) => Ok(found.flatten()),
        }
    }

    /// Returns a row that has changed since the checkpoint; `Some(None)` if it was removed.
    pub(super) fn get_changed(
        &self,
        engine: &dyn Engine,
        group: GroupId,
        key: &[u8],
    ) -> Result<Option<Option<Bytes>>, StorageError> {
        let reappears = planted::active(Bug::RemovedRowReappears);
        if let Some(found) = self.active.get(key)
            && (found.is_some() || !reappears)
        {
            return Ok(Some(found));
        }
        for table in self.frozen.iter().rev() {
            if let Some(found) = table.get(key) {
                return Ok(Some(found));
            }
        }
        if self.delta.rows > 0
            && let Some(found) = engine.get(group, key)?
        {
            return untag(&found).map(Some);
        }
        Ok(None)
    }

    /// Freezes the active memtable; takes the same time for any size.
    pub(super) fn freeze(&mut self) {
        if self.active.len() > 0 {
            self.frozen.push_back(Arc::new(std::mem::take(&mut self.active)));
        }
    }

    /// Starts a pass over the rows of the checkpoint.
    pub(super) fn stored_rows(&self, window: &Window) -> Result<Cursor, StorageError> {
        Cursor::new(self.base.as_ref().map_or(&[][..], |base| &base.parts().rows), window)
    }

    /// Merges the layers above the checkpoint with a pass over its files. The window must not be empty.
    pub(super) fn merge_with<'a>(
        &'a self,
        engine: &'a dyn Engine,
        group: GroupId,
        window: Window,
        stored: Cursor,
    ) -> Result<Merge<'a>, StorageError> {
        let mut sources = vec![Source::memtable(&self.active, &window)];
        sources.extend(self.frozen.iter().rev().map(|table| Source::memtable(table, &window)));
        if self.delta.rows > 0 {
            sources.push(Source::index(engine, group, &window));
        }
        sources.push(Source::Checkpoint(stored));
        Merge::new(sources, window)
    }
}
