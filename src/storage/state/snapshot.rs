//! Operations that replace a group's layers as a whole: checkpoint, install, drop.
//!
//! Promises: a checkpoint holds exactly the state at its applied index, although writes continue.
//! No lock that a read or an apply needs is held while its bytes are written. Every checkpoint
//! includes the history, also a received one. An install is atomic: a crash leaves the old state or
//! the new one, because at open another checkpoint invalidates the working index. Relies on:
//! `Group::moving`, which excludes the flusher and these operations from each other.

use std::sync::atomic::Ordering;

use super::checkpoint_files::FrozenView;
use super::group::{Group, Layers};
use super::history::History;
use super::history_format;
use super::merge::Merge;
use super::{Inner, State};
use crate::checkpoint::{Checkpoint, CheckpointRows, RowTotals};
use crate::limits::{INCREMENTS_LONG_MAX, INCREMENTS_MAX, MERGE_SHORT_BYTES};
use crate::window::Window;
use crate::{GroupId, StorageError};
use tetrarch_runtime::planted::{self, Bug};

impl State {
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
            assert_eq!(
                checkpoint.applied(),
                received.applied(),
                "group {group}: an install keeps the applied state"
            );
            drop(received);
            // The sender may have turned on the current formats a moment before this node.
            if checkpoint.parts().floors.times.is_some() {
                inner.has_times.store(true, Ordering::Relaxed);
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
        // The log may be purged up to the last checkpoint, so an older one could not be continued.
        let last_index = view.base.as_ref().map_or(0, |base| base.applied().index);
        assert!(
            view.applied.index >= last_index,
            "group {}: a checkpoint at index {} would replace one at {last_index}",
            group.id,
            view.applied.index
        );
        // An increment of another checkpoint would lack the changes between the two.
        let current_index =
            self.checkpoints.current(group.id).map_or(0, |current| current.applied().index);
        assert_eq!(
            last_index, current_index,
            "group {}: its layers lie on the current checkpoint",
            group.id
        );
        let written = self.write_checkpoint(group, &view);
        if let Err(error @ StorageError::NoSpace { .. }) = written {
            return Err(error);
        }
        if written.as_ref().is_err_and(StorageError::is_refused_write) {
            let (needed, free) = (self.checkpoint_bytes(group), self.free_bytes());
            return Err(StorageError::NoSpace { needed, free });
        }
        // Only the blocks of chunks that are not shared can be reused.
        view.history.chunks.clear();
        let replaced = written.and_then(|new| self.continue_from(group, &new, &view).map(|()| new));
        let checkpoint = replaced.inspect_err(|error| self.fail(error))?;
        if view.base.as_ref().is_some_and(|old| !old.base().is(checkpoint.base())) {
            group.compaction.lock().forget_garbage();
        }
        self.metrics.checkpoint_seconds.observe(self.env.clock.now().since(started).as_secs_f64());
        self.wake_mergers();
        Ok(checkpoint)
    }

    /// Makes a new checkpoint the lowest layer, in place of the working index and the frozen tables
    /// that it was `written_from`. Changes since then stay in the layers above.
    fn continue_from(
        &self,
        group: &Group,
        checkpoint: &Checkpoint,
        written_from: &FrozenView,
    ) -> Result<(), StorageError> {
        // The log is purged up to this index.
        assert_eq!(
            checkpoint.applied().index,
            written_from.applied.index,
            "group {}: a checkpoint has the index of its rows",
            group.id
        );
        let mut stored = Vec::new();
        self.replace_layers(group, |old| {
            assert!(
                written_from.is_bottom_of(old),
                "group {}: rows have moved between layers while a checkpoint was written",
                group.id
            );
            stored = old.history.release(checkpoint.history_stored_up_to());
            let keeps_base = old.base.as_ref().is_some_and(|old| old.base().is(checkpoint.base()));
            let skipped = if keeps_base { *old.skipped_rows.get_mut() } else { 0 };
            Layers {
                applied: old.applied.clone(),
                active: std::mem::take(&mut old.active),
                frozen: old.frozen.split_off(written_from.frozen.len()),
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
