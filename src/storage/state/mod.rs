//! The applied state of all groups: memtables over a working index over the newest checkpoints.
//!
//! Why it exists: applying an effect must take about a microsecond and write nothing to a disk, a
//! read must return the exact applied index that it reflects, and the memtables and the working
//! index may never hold the only copy. A lookup waits for the disk if the page cache lacks its block
//! (`prefetch`, `blocking`).
//!
//! A lookup searches the group's active memtable, its frozen memtables, the working index (changes
//! since the checkpoint that were flushed from memory) and the newest checkpoint, which is read in
//! place. A new checkpoint has the rows of all layers, after which the layers above it start
//! empty. Its files are merged in the background (`compaction`).
//!
//! Promises: `get` and `scan` reflect exactly the index that they return. Memory is bounded: above
//! `memtable_bytes_max`, `apply` waits. After an unclean stop `applied` is that of the newest
//! checkpoint, and the caller applies the log again from there. Recorded changes can be followed,
//! and rows read at an earlier index, for a while (`history`, `changes`, `page`). They can be searched
//! by key and by time (`key_changes`, `times`).
//! Relies on: callers that purge the log only up to a durable checkpoint.

mod applying;
mod changes;
mod checkpoint_files;
mod checkpoint_plan;
mod checkpoint_policy;
mod chunk;
mod compaction;
mod digest;
mod empty_ranges;
mod flush;
mod formats;
mod garbage;
mod group;
mod history;
mod history_flush;
mod history_format;
mod history_index;
mod history_merge;
mod holds;
mod idle;
mod key_changes;
mod logged_values;
mod memtable;
mod merge;
mod merge_choice;
mod metrics;
mod open;
mod options;
mod packed_rows;
mod page;
mod prefetch;
mod retention;
mod served_history;
mod snapshot;
mod space;
mod stored_chunks;
mod stored_history;
mod times;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, RwLock};

use self::checkpoint_policy::GroupSize;
use self::group::{Group, Layers};
use self::history_index::HistoryIndex;
use self::idle::Activity;
use self::space::Space;
use self::stored_chunks::StoredChunks;
use super::checkpoint::{Applied, Checkpoint, CheckpointReceiver, CheckpointStore};
use super::engine::{Engine, Failure};
use super::{Disk, GroupId, StorageError};
use crate::window::{Window, successor};
use tetrarch_runtime::Env;

pub use self::applying::Applying;
pub use self::changes::Changes;
pub use self::digest::{Digest, DigestRange, RunningDigest};
pub use self::history::{Change, ReplacedBytes};
pub use self::history_index::HISTORY_INDEX_DIR;
pub use self::holds::{HistoryHold, HoldOutcome};
pub use self::key_changes::{KeyChanges, KeyChangesQuery, KeyVersion};
pub use self::metrics::StateMetrics;
pub use self::options::{IndexRebuild, Read, RebuildProgress, StateOptions, StateStats};
pub use self::page::{HistoryTrimmed, Page, PageRows};
pub use self::retention::Retention;
pub use self::served_history::ServedHistory;
pub use self::times::{TimeIndex, TimeOf};
pub use crate::checkpoint::CheckpointRows;

/// A handle to the applied state of a node; cheap to clone. Dropping the last one ends the
/// background threads. Without `close` before that, the next open is like one after a crash.
#[derive(Clone, Debug)]
pub struct State(Arc<Handle>);

#[derive(Debug)]
struct Handle {
    inner: Arc<Inner>,
    threads: Mutex<Vec<std::thread::JoinHandle<()>>>,
}

/// State shared by the handles and the background threads.
#[derive(Debug)]
struct Inner {
    disk: Arc<dyn Disk>,
    env: Env,
    options: StateOptions,
    metrics: StateMetrics,
    engine: Arc<dyn Engine>,
    /// Identifies the working index in the clean marker, so that the marker is not valid for
    /// another one.
    generation: u64,
    checkpoints: CheckpointStore,
    groups: RwLock<BTreeMap<GroupId, Arc<Group>>>,
    memtable_bytes: AtomicUsize,
    /// Bytes of the histories of all groups.
    history_bytes: AtomicUsize,
    /// The number of these bytes above which a history is flushed.
    history_flush_bytes: AtomicUsize,
    activity: Activity,
    stored_chunks: StoredChunks,
    history_index: HistoryIndex,
    /// See [`State::allow_current_formats`].
    has_current_formats: AtomicBool,
    /// Whether that switch is on, or a manifest has the times of histories.
    has_times: AtomicBool,
    /// Whether the disk had no space for a flush in the last second.
    lacks_space: AtomicBool,
    /// Held while history is given up, so that two threads do not both make the missing space.
    making_space: Mutex<()>,
    /// Whether the disk had no space for the last flush of the largest memtables.
    is_flush_refused: AtomicBool,
    space: Space,
    retention: Mutex<Option<Arc<dyn Retention>>>,
    /// The groups whose checkpoint could not be opened, with the reason.
    damaged: Mutex<BTreeMap<GroupId, String>>,
    rebuild: Option<IndexRebuild>,
    /// The first failure; nothing is applied or written after it.
    failure: Failure,
    stopping: AtomicBool,
    /// Whether a thread flushes; without one `apply` flushes itself.
    background: bool,
    signals: FlushSignals,
}

/// Wakes the flusher and the merging threads when there is work, and waiting appliers when there is space.
#[derive(Debug, Default)]
struct FlushSignals {
    lock: Mutex<()>,
    work: Condvar,
    merge: Condvar,
    stall_ended: Condvar,
}

impl State {
    /// Returns the groups that have state here.
    pub fn groups(&self) -> Vec<GroupId> {
        self.0.inner.groups.read().keys().copied().collect()
    }

    /// Returns the index up to which a group's log is applied, with its `mark`; `None` if no entry
    /// is.
    pub fn applied(&self, group: GroupId) -> Option<Applied> {
        self.0.inner.find(group)?.layers.read().applied.clone()
    }

    /// Returns the index up to which a group's log is applied; 0 if no entry is.
    pub fn applied_index(&self, group: GroupId) -> u64 {
        self.0.inner.find(group).map_or(0, |found| found.layers.read().index())
    }

    /// Runs `f` under the group's write lock. It never waits for a disk write, except when the
    /// memtables are above their limit; then it waits until the flusher has made space.
    ///
    /// If `f` fails half way, a part of its effects is there. The state then fails as a whole, so that
    /// no clean stop keeps them: the next start applies the entries again to the rows before them.
    pub fn apply<R>(
        &self,
        group: GroupId,
        f: impl FnOnce(&mut Applying<'_>) -> Result<R, StorageError>,
    ) -> Result<R, StorageError> {
        let inner = &*self.0.inner;
        inner.wait_out_write_stall()?;
        let found = inner.find_or_create(group);
        let (result, index, forgotten) = {
            let mut layers = found.layers.write();
            // Checked again under the lock: if a stop has frozen this group's rows meanwhile, it
            // must not find an applied index ahead of them.
            inner.check()?;
            let result = f(&mut Applying { inner, group, layers: &mut layers });
            if result.is_ok() {
                layers.record_digests();
            }
            let forgotten = inner.settle_history(&found, &mut layers);
            (result, layers.index(), forgotten)
        };
        if let Err(error) = &result {
            inner.fail(error);
            return result;
        }
        found.announce(index);
        drop(forgotten);
        inner.make_history_space();
        inner.measure_if_due();
        if inner.is_above_budget() {
            inner.request_flush()?;
        }
        result
    }

    /// Returns the value of a key, and the applied index that it reflects.
    pub fn get(&self, group: GroupId, key: &[u8]) -> Result<Read, StorageError> {
        let inner = &*self.0.inner;
        let Some(found) = inner.find(group) else { return Ok(Read { value: None, index: 0 }) };
        let layers = found.layers.read();
        Ok(Read { value: layers.get(&*inner.engine, group, key)?, index: layers.index() })
    }

    /// Returns at most `limit` rows in key order, and the applied index that they reflect. Applies
    /// to the group wait meanwhile, so `limit` should be small.
    pub fn scan(
        &self,
        group: GroupId,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        limit: usize,
    ) -> Result<(Vec<(Bytes, Bytes)>, u64), StorageError> {
        let inner = &*self.0.inner;
        let Some(found) = inner.find(group) else { return Ok((Vec::new(), 0)) };
        let from = match from {
            Bound::Unbounded => Bytes::new(),
            Bound::Included(key) => Bytes::copy_from_slice(key),
            Bound::Excluded(key) => successor(key),
        };
        let to = match to {
            Bound::Unbounded => None,
            Bound::Included(key) => Some(successor(key)),
            Bound::Excluded(key) => Some(Bytes::copy_from_slice(key)),
        };
        let window = Window { from, to, reverse: false };
        let layers = found.layers.read();
        let mut rows = Vec::new();
        let mut scan = layers.scan(&*inner.engine, group, window, false)?;
        while rows.len() < limit {
            let Some(row) = scan.next()? else { break };
            rows.push(row);
        }
        Ok((rows, layers.index()))
    }

    /// Returns the newest durable checkpoint of a group.
    pub fn current_checkpoint(&self, group: GroupId) -> Option<Checkpoint> {
        self.0.inner.checkpoints.current(group)
    }

    /// Returns the groups that need a new checkpoint, most urgent first: those with many changes
    /// since the last one, relative to its size. Until then the changes take memory, and several
    /// times their bytes in the working index. The threshold is lower while the working index is
    /// large. Incremental checkpoints are never due: the state writes them itself.
    pub fn checkpoints_due(&self) -> Vec<GroupId> {
        let inner = &*self.0.inner;
        let groups = inner.all_groups().into_iter();
        let sizes =
            groups.filter(|group| !inner.checkpoints.is_incremental(group.id)).map(|group| {
                let layers = group.layers.read();
                let base = layers.next_checkpoint_bytes();
                let indexed = layers.delta.bytes;
                let changed = indexed + layers.memtable_row_bytes() as u64;
                GroupSize { group: group.id, changed, base, indexed }
            });
        checkpoint_policy::due(sizes.collect(), inner.checkpoints.bytes())
    }

    /// Returns the groups whose checkpoint is damaged, with the reason. They have no state until another
    /// checkpoint is installed; their files stay until then.
    pub fn damaged(&self) -> BTreeMap<GroupId, String> {
        self.0.inner.damaged.lock().clone()
    }

    /// Returns whether the checkpoint of a group is damaged.
    pub fn is_damaged(&self, group: GroupId) -> bool {
        self.0.inner.damaged.lock().contains_key(&group)
    }

    /// Returns whether a group has a state here, or files of one.
    pub fn has_data(&self, group: GroupId) -> bool {
        self.applied(group).is_some() || self.0.inner.checkpoints.has_leftovers(group)
    }

    /// Returns about how many bytes new whole checkpoints of all groups would have.
    pub fn next_checkpoint_bytes(&self) -> u64 {
        let groups: Vec<_> = self.0.inner.groups.read().values().cloned().collect();
        let bytes = groups.iter().map(|group| {
            let layers = group.layers.read();
            layers.next_checkpoint_bytes()
        });
        bytes.sum()
    }

    /// Returns about how many bytes the rows of a group have.
    pub fn group_bytes(&self, group: GroupId) -> u64 {
        self.0.inner.find(group).map_or(0, |group| group.layers.read().row_bytes())
    }

    /// Starts to receive a checkpoint of a group from another node.
    pub fn receive(&self, group: GroupId) -> Result<CheckpointReceiver, StorageError> {
        Ok(self.0.inner.checkpoints.receive(group))
    }

    /// Waits until there is space for more effects. Blocks the calling thread.
    ///
    /// # Errors
    ///
    /// When the state has failed or is closed.
    pub fn wait_out_write_stall(&self) -> Result<(), StorageError> {
        self.0.inner.wait_out_write_stall()
    }

    /// Returns whether the memtables or the histories are so far above their limit that callers should
    /// accept fewer writes.
    pub fn is_overloaded(&self) -> bool {
        self.0.inner.is_overloaded()
    }

    /// Returns why the working index was removed at open, if it was.
    pub fn rebuilt(&self) -> Option<&IndexRebuild> {
        self.0.inner.rebuild.as_ref()
    }

    /// Returns the current sizes and updates the gauges.
    pub fn stats(&self) -> StateStats {
        self.0.inner.stats()
    }
}

impl Inner {
    fn is_overloaded(&self) -> bool {
        self.memtable_bytes.load(Ordering::Relaxed) > 2 * self.options.memtable_bytes
            || self.has_history_above(self.history_stall_bytes() / 8 * 7)
    }

    fn find(&self, group: GroupId) -> Option<Arc<Group>> {
        self.groups.read().get(&group).cloned()
    }

    fn find_or_create(&self, group: GroupId) -> Arc<Group> {
        if let Some(found) = self.find(group) {
            return found;
        }
        let mut groups = self.groups.write();
        let new = || Arc::new(Group::new(group, Layers::default()));
        groups.entry(group).or_insert_with(new).clone()
    }

    fn stats(&self) -> StateStats {
        let groups: Vec<_> = self.groups.read().values().cloned().collect();
        let mut stats = StateStats {
            memtable_bytes: self.memtable_bytes.load(Ordering::Relaxed) as u64,
            index_disk_bytes: self.engine.disk_bytes(),
            history_bytes: self.history_bytes.load(Ordering::Relaxed) as u64,
            history_unindexed_files: self.history_index.unindexed_files(),
            history_index_bytes: self.history_index.disk_bytes(),
            ..StateStats::default()
        };
        for group in groups {
            let layers = group.layers.read();
            let in_memory =
                layers.active.len() + layers.frozen.iter().map(|table| table.len()).sum::<usize>();
            stats.rows += layers.delta.rows + in_memory as u64;
            if let Some(base) = &layers.base {
                stats.rows += base.rows();
                stats.checkpoint_bytes += base.bytes();
                stats.rows_files += base.parts().rows.len() as u64;
                stats.history_disk_bytes += base.history_files_bytes();
                stats.history_files += base.parts().history.len() as u64;
            }
            stats.index_rows += layers.delta.rows;
            stats.history_changes += layers.history.len() as u64;
        }
        let (linked, segments) = self.linked_bytes();
        for bytes in [&mut stats.checkpoint_bytes, &mut stats.history_disk_bytes] {
            *bytes = bytes.saturating_sub(linked) + segments;
        }
        let m = &self.metrics;
        for (gauge, value) in [
            (&m.memtable_bytes, stats.memtable_bytes),
            (&m.index_rows, stats.index_rows),
            (&m.index_disk_bytes, stats.index_disk_bytes),
            (&m.checkpoint_bytes, stats.checkpoint_bytes),
            (&m.rows, stats.rows),
            (&m.lookup_memory.block_index_bytes, self.checkpoints.block_index_bytes()),
            (&m.lookup_memory.filter_bytes, self.checkpoints.filter_bytes()),
            (&m.rows_files, stats.rows_files),
            (&m.history_disk_bytes, stats.history_disk_bytes),
            (&m.history_bytes, stats.history_bytes),
            (&m.history_changes, stats.history_changes),
            (&m.history_files.all, stats.history_files),
            (&m.history_files.unindexed, stats.history_unindexed_files),
            (&m.history_files.index_bytes, stats.history_index_bytes),
        ] {
            gauge.set(metrics::gauge_value(value));
        }
        stats
    }
}
