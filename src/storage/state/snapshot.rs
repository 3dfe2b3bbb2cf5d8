//! Operations that replace a group's layers as a whole: checkpoint, install, drop.
//!
//! Promises: a checkpoint holds exactly the state at its applied index, although writes continue.
//! No lock that a read or an apply needs is held while its bytes are written. Every checkpoint
//! includes the history, also a received one. An install is atomic: a crash leaves the old state or
//! the new one, because at open another checkpoint invalidates the working index. Relies on:
//! `Group::moving`, which excludes the flusher and these operations from each other.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::checkpoint_plan::CheckpointForm;
use super::compaction::MergeOutput;
use super::group::{Group, Layers};
use super::history::History;
use super::history_format::{self, FrozenHistory};
use super::memtable::Memtable;
use super::merge::{Merge, Source};
use super::space::file_bytes;
use super::{Inner, State};
use crate::checkpoint::{
    Applied, Checkpoint, CheckpointRows, HistoryFloors, Parts, RowTotals, RowsFile, write_base,
};
use crate::limits::{INCREMENTS_LONG_MAX, INCREMENTS_MAX, MERGE_SHORT_BYTES};
use crate::window::Window;
use crate::{GroupId, StorageError};
use tetrarch_runtime::planted::{self, Bug};

/// The layers of a group at one applied index. They do not change while `moving` is held.
struct FrozenView {
    applied: Applied,
    frozen: Vec<Arc<Memtable>>,
    delta: RowTotals,
    base: Option<Checkpoint>,
    history: FrozenHistory,
}

impl FrozenView {
    /// Freezes the layers of a group. The caller holds `moving`.
    fn of(group: &Group, has_times: bool) -> Result<Self, StorageError> {
        let mut layers = group.layers.write();
        layers.freeze();
        Ok(Self {
            applied: layers.applied.clone().ok_or(StorageError::NoGroup)?,
            frozen: layers.frozen.iter().cloned().collect(),
            delta: layers.delta,
            base: layers.base.clone(),
            history: FrozenHistory::of(&mut layers.history, has_times),
        })
    }

    /// Returns the sources of the rows that have changed since the checkpoint.
    fn changes<'a>(&'a self, inner: &'a Inner, group: GroupId) -> Vec<Source<'a>> {
        let all = Window::all();
        let mut sources: Vec<_> =
            self.frozen.iter().rev().map(|table| Source::memtable(table, &all)).collect();
        if self.delta.rows > 0 {
            sources.push(Source::index(&*inner.engine, group, &all));
        }
        sources
    }

    /// Returns at most how many rows have changed since the checkpoint.
    fn changed_rows(&self) -> u64 {
        self.delta.rows + self.frozen.iter().map(|table| table.len() as u64).sum::<u64>()
    }

    fn stored_files(&self) -> &[RowsFile] {
        self.base.as_ref().map_or(&[], |base| &base.parts().rows)
    }

    /// Starts a pass over the rows of all layers.
    fn all_rows<'a>(&'a self, inner: &'a Inner, group: GroupId) -> Result<Merge<'a>, StorageError> {
        let mut sources = self.changes(inner, group);
        if let Some(base) = &self.base {
            sources.push(Source::checkpoint(base, &Window::all())?);
        }
        Merge::new(sources, Window::all())
    }
}

impl State {
    /// Lets new checkpoints be incremental, which releases 0.1.0 and 0.2.0 cannot read. A directory
    /// that has one allows more of them.
    pub fn allow_increments(&self) {
        self.0.inner.checkpoints.allow_increments();
    }

    /// Returns whether new checkpoints are incremental, and so cost no more than the changes.
    pub fn has_increments(&self) -> bool {
        self.0.inner.checkpoints.has_increments()
    }

    /// Writes a checkpoint as [`State::checkpoint`] does, if the disk has space for it.
    ///
    /// # Errors
    ///
    /// [`StorageError::NoSpace`], and those of [`State::checkpoint`].
    pub fn checkpoint_if_space(&self, group: GroupId) -> Result<Checkpoint, StorageError> {
        self.check_space(group)?;
        self.checkpoint(group)
    }

    /// Returns the present rows of a group. It writes a checkpoint if the disk has space, and else keeps the
    /// changes since the last one in memory. Blocks.
    ///
    /// # Errors
    ///
    /// Those of [`State::checkpoint`]; `NoSpace` only if the changes fit into neither.
    pub fn rows_of_now(&self, group: GroupId) -> Result<CheckpointRows, StorageError> {
        let no_space = match self.checkpoint_if_space(group) {
            Err(error @ StorageError::NoSpace { .. }) => error,
            written => return written.map(CheckpointRows::from),
        };
        let inner = &*self.0.inner;
        let found = inner.find(group).ok_or(StorageError::NoGroup)?;
        let _moving = found.moving.lock();
        inner.check()?;
        let view = FrozenView::of(&found, inner.has_times())?;
        if view.delta.bytes > inner.options.memtable_bytes_max as u64 {
            return Err(no_space);
        }
        let mut merge = Merge::new(view.changes(inner, group), Window::all())?;
        let changes = std::iter::from_fn(|| merge.visit().transpose()).collect::<Result<_, _>>()?;
        let checkpoint = view.base.as_ref().map(Checkpoint::without_history);
        Ok(CheckpointRows { group, applied: view.applied.index, checkpoint, changes })
    }

    /// Checks whether the disk has space for a new checkpoint of a group.
    ///
    /// # Errors
    ///
    /// [`StorageError::NoSpace`].
    pub(super) fn check_space(&self, group: GroupId) -> Result<(), StorageError> {
        let current = self.current_checkpoint(group);
        if current.is_some_and(|current| self.applied(group).as_ref() == Some(current.applied())) {
            return Ok(());
        }
        let inner = &*self.0.inner;
        inner.find(group).map_or(Ok(()), |found| inner.check_space(inner.checkpoint_bytes(&found)))
    }

    /// Writes a checkpoint at the current applied index, while writes continue. It is durable and
    /// current when this returns. Blocks for as long as it takes to write the changes, or all rows if
    /// the checkpoint is whole or a new base.
    ///
    /// # Errors
    ///
    /// [`StorageError::NoGroup`] if no entry was ever applied to the group, or it was deleted;
    /// [`StorageError::NoSpace`] if the disk has filled meanwhile. Others stop the node.
    pub fn checkpoint(&self, group: GroupId) -> Result<Checkpoint, StorageError> {
        let inner = &*self.0.inner;
        inner.check()?;
        let found = inner.find(group).ok_or(StorageError::NoGroup)?;
        inner.limit_increments(&found)?;
        let _moving = found.moving.lock();
        // Checked again: the state may have failed or been closed while this waited.
        inner.check()?;
        let current = inner.checkpoints.current(group);
        match current
            .filter(|current| found.layers.read().applied.as_ref() == Some(current.applied()))
        {
            Some(current) => Ok(current),
            None => inner.checkpoint(&found),
        }
    }

    /// Replaces a group's whole state by a received checkpoint, which becomes the current one.
    /// Blocks; if a checkpoint of the group is being written, that finishes first. Tasks that wait for an
    /// applied index learn of it by [`State::announce`].
    pub fn install(&self, group: GroupId, received: Checkpoint) -> Result<(), StorageError> {
        let inner = &*self.0.inner;
        inner.check()?;
        assert_eq!(received.group(), group, "a checkpoint is installed into its own group");
        let found = inner.find_or_create(group);
        let _moving = found.moving.lock();
        inner.check()?;
        let installed = inner.checkpoints.adopt(&received).and_then(|checkpoint| {
            drop(received);
            // Such a sender knows that the upgrade is finalized.
            if checkpoint.parts().floors.times.is_some() {
                self.allow_history_times();
            }
            // The sender's history is taken even if it starts earlier than the local one: it has no gap.
            let layers = from_checkpoint(checkpoint, inner.options.history_bytes)?;
            inner.replace_layers(&found, |_old| layers)?;
            inner.damaged.lock().remove(&group);
            inner.make_history_space();
            Ok(())
        });
        if let Err(error) = &installed {
            inner.fail(error);
        }
        installed
    }

    /// Wakes the tasks that wait for the applied index of a group.
    pub fn announce(&self, group: GroupId) {
        if let Some(found) = self.0.inner.find(group) {
            let index = found.layers.read().index();
            found.announce(index);
        }
    }

    /// Removes all state of a group, durably. A crash in the middle may leave its checkpoint, so
    /// after a start the caller drops the groups that should not exist. The caller must not apply
    /// to the group meanwhile.
    pub fn drop_group(&self, group: GroupId) -> Result<(), StorageError> {
        let inner = &*self.0.inner;
        inner.check()?;
        let found = inner.find_or_create(group);
        let _moving = found.moving.lock();
        inner.check()?;
        let old = std::mem::take(&mut *found.layers.write());
        inner.memtable_bytes.fetch_sub(old.memtable_bytes(), Ordering::Relaxed);
        // The old layers hold the checkpoint's file, so they are dropped first.
        drop(old);
        let history = found.history_bytes.swap(0, Ordering::Relaxed);
        inner.history_bytes.fetch_sub(history, Ordering::Relaxed);
        inner.wake_all();
        // The index is cleared before the group leaves the map: otherwise this could remove rows of
        // a new group with the same id.
        let dropped = inner.engine.clear(group).and_then(|()| inner.checkpoints.forget(group));
        inner.groups.write().remove(&group);
        inner.damaged.lock().remove(&group);
        if let Err(error) = &dropped {
            inner.fail(error);
        }
        dropped
    }
}

impl Inner {
    /// Makes a merge if a group has too many increments. A long one holds up the writes of all groups, and
    /// is the last resort. The caller does not hold `moving`.
    pub(super) fn limit_increments(&self, group: &Group) -> Result<(), StorageError> {
        let files = group.layers.read().base.as_ref().map_or(0, |base| base.parts().rows.len());
        let bytes_max = if files > INCREMENTS_LONG_MAX { u64::MAX } else { MERGE_SHORT_BYTES };
        if files > INCREMENTS_MAX { self.merge(group, bytes_max).map(drop) } else { Ok(()) }
    }

    /// Writes a checkpoint, also if the last one has the same index. The caller holds `moving`.
    pub(super) fn checkpoint(&self, group: &Group) -> Result<Checkpoint, StorageError> {
        let started = self.env.clock.now();
        let mut view = FrozenView::of(group, self.has_times())?;
        if planted::active(Bug::SnapshotMissesLast) {
            std::thread::park_timeout(std::time::Duration::from_millis(200));
            let later = group.layers.read().applied.clone();
            view.applied = later.expect("an entry was applied to the group");
        }
        let written = match self.plan_checkpoint(group).form {
            CheckpointForm::Whole => self.write_whole(group.id, &view),
            CheckpointForm::Increment => self.write_increment(group, &view),
            CheckpointForm::CheckedIncrement => self.write_increment_if_space(group, &view),
            CheckpointForm::Base => self.write_new_base(group, &view),
        };
        if let Err(error @ StorageError::NoSpace { .. }) = written {
            return Err(error);
        }
        if written.as_ref().is_err_and(StorageError::is_refused_write) {
            let (needed, free) = (self.checkpoint_bytes(group), self.free_bytes());
            return Err(StorageError::NoSpace { needed, free });
        }
        // Only the blocks of chunks that are not shared can be reused.
        view.history.chunks.clear();
        let replaced = written
            .and_then(|new| self.continue_from(group, &new, view.frozen.len()).map(|()| new));
        let checkpoint = replaced.inspect_err(|error| self.fail(error))?;
        if view.base.as_ref().is_some_and(|old| !old.base().is(checkpoint.base())) {
            group.compaction.lock().forget_garbage();
        }
        self.metrics.checkpoint_seconds.observe(self.env.clock.now().since(started).as_secs_f64());
        self.wake_mergers();
        Ok(checkpoint)
    }

    fn write_whole(&self, group: GroupId, view: &FrozenView) -> Result<Checkpoint, StorageError> {
        let mut rows = view.all_rows(self, group)?;
        // The copy of an incremental checkpoint does without its history files.
        let stored = view.base.as_ref().map_or(0, Checkpoint::history_stored_up_to);
        let history = FrozenHistory {
            floor: view.history.floor.max(stored),
            floor_ms: view.history.floor_ms.filter(|_| view.history.floor >= stored),
            chunks: view.history.chunks.clone(),
        };
        let checkpoint = self.checkpoints.write_whole(group, view.applied.clone(), |writer| {
            write_base(writer, &mut || rows.visit())?;
            history.write(writer, &[], 0, view.applied.index)
        })?;
        self.metrics.checkpoint_written_bytes.inc_by(checkpoint.bytes());
        Ok(checkpoint)
    }

    /// Adds a file with the changed rows to those of the last checkpoint.
    fn write_increment(
        &self,
        group: &Group,
        view: &FrozenView,
    ) -> Result<Checkpoint, StorageError> {
        let mut rows = view.stored_files().to_vec();
        if view.changed_rows() > 0 || rows.is_empty() {
            let mut changes = Merge::new(view.changes(self, group.id), Window::all())?;
            let file = self.checkpoints.write_rows(
                (group.id, &view.applied),
                view.changed_rows(),
                rows.is_empty(),
                &mut || changes.visit(),
            )?;
            self.metrics.checkpoint_written_bytes.inc_by(file.table.bytes());
            rows.push(file);
        }
        self.commit_rows(group, view, rows)
    }

    fn write_increment_if_space(
        &self,
        group: &Group,
        view: &FrozenView,
    ) -> Result<Checkpoint, StorageError> {
        let changed = group.layers.read().increment_bytes();
        self.check_space(file_bytes(changed))?;
        self.write_increment(group, view)
    }

    /// Writes all rows into one file. Writes an increment instead if they turn out not to fit, or the state is closed.
    fn write_new_base(&self, group: &Group, view: &FrozenView) -> Result<Checkpoint, StorageError> {
        // The holder of the turn may be waiting for `moving`.
        let Some(_turn) = self.space.base_turn.try_lock() else {
            let (needed, free) = (self.reserved_base(), self.free_bytes());
            return Err(StorageError::NoSpace { needed, free });
        };
        let mut rows = view.all_rows(self, group.id)?;
        let stored: u64 = view.stored_files().iter().map(|file| file.table.totals().rows).sum();
        let output = MergeOutput {
            group: group.id,
            applied: &view.applied,
            rows_max: stored + view.changed_rows(),
            is_base: true,
        };
        match self.write_merged(output, &mut || rows.visit()) {
            Ok((file, _counted)) => self.commit_rows(group, view, vec![file]),
            Err(StorageError::NoSpace { .. } | StorageError::NoGroup) => {
                self.write_increment_if_space(group, view)
            }
            Err(error) if error.is_refused_write() => self.write_increment_if_space(group, view),
            Err(error) => Err(error),
        }
    }

    /// Makes a checkpoint of these files, the history files of the last one, and the history in memory.
    fn commit_rows(
        &self,
        group: &Group,
        view: &FrozenView,
        rows: Vec<RowsFile>,
    ) -> Result<Checkpoint, StorageError> {
        let old = view.base.as_ref().map(Checkpoint::parts);
        let (mut history, floors) =
            old.map_or_else(Default::default, |old| (old.history.clone(), old.floors.clone()));
        let (floor, now_ms) = (view.history.floor, self.env.cluster_time().ms);
        let changes = view.history.chunks.iter().flat_map(|chunk| chunk.since(floor));
        let expiry = self.expiry(group, floor);
        let added = self.store_history(group.id, changes, &expiry, view.applied.index, now_ms)?;
        let written = added.iter().map(|file| file.written_bytes()).sum::<u64>();
        history.extend(added);
        self.metrics.checkpoint_written_bytes.inc_by(written);
        let mut floors = HistoryFloors { all: floor, is_in_base: false, ..floors };
        self.date_floors(&mut floors, view.history.floor_ms);
        let applied = view.applied.clone();
        self.checkpoints.commit(Parts {
            group: group.id,
            applied,
            rows,
            history,
            floors,
            is_whole: false,
        })
    }

    /// Makes a new checkpoint the lowest layer, in place of the working index and the `covered` oldest
    /// frozen tables. Changes since then stay in the layers above.
    fn continue_from(
        &self,
        group: &Group,
        checkpoint: &Checkpoint,
        covered: usize,
    ) -> Result<(), StorageError> {
        let mut stored = Vec::new();
        self.replace_layers(group, |old| {
            stored = old.history.release(checkpoint.history_stored_up_to());
            let keeps_base = old.base.as_ref().is_some_and(|old| old.base().is(checkpoint.base()));
            let skipped = if keeps_base { *old.skipped_rows.get_mut() } else { 0 };
            Layers {
                applied: old.applied.clone(),
                active: std::mem::take(&mut old.active),
                frozen: old.frozen.split_off(covered),
                delta: RowTotals::default(),
                deleted_bytes: 0,
                base: Some(checkpoint.clone()),
                history: std::mem::take(&mut old.history),
                skipped_rows: skipped.into(),
                empty_ranges: std::mem::take(&mut old.empty_ranges),
                digests: std::mem::take(&mut old.digests),
            }
        })?;
        self.stored_chunks.add(stored);
        Ok(())
    }

    /// Replaces the layers of a group by new ones without rows in the working index, and frees what `new`
    /// leaves of the old ones.
    fn replace_layers(
        &self,
        group: &Group,
        new: impl FnOnce(&mut Layers) -> Layers,
    ) -> Result<(), StorageError> {
        let replaced = {
            let mut layers = group.layers.write();
            let new = new(&mut layers);
            let old = std::mem::replace(&mut *layers, new);
            self.count_history(group, &layers);
            old
        };
        self.memtable_bytes.fetch_sub(replaced.memtable_bytes(), Ordering::Relaxed);
        self.wake_all();
        // From here on no read uses the index for this group, because all its rows are in the base.
        if replaced.delta.rows > 0 {
            self.engine.clear(group.id)?;
        }
        Ok(())
    }
}

/// Creates the layers of a group whose state is a checkpoint.
pub(super) fn from_checkpoint(
    checkpoint: Checkpoint,
    history_bytes_max: usize,
) -> Result<Layers, StorageError> {
    let floors = &checkpoint.parts().floors;
    let history = match floors.is_in_base {
        true => history_format::of_checkpoint(&checkpoint.base().table, history_bytes_max)?,
        false => History::starting_at(floors.all, floors.all_ms()),
    };
    Ok(Layers {
        history,
        applied: Some(checkpoint.applied().clone()),
        base: Some(checkpoint),
        ..Layers::default()
    })
}
