//! Operations that replace a group's layers as a whole: checkpoint, install, drop.
//!
//! Promises: a checkpoint holds exactly the state at its applied index, although writes continue.
//! No lock that a read or an apply needs is held while its bytes are written. Every checkpoint
//! includes the history, also a received one. An install is atomic at the rename of the received
//! file: a crash before it leaves the old state, a crash after it the new one, because at open a
//! newer checkpoint invalidates the working index. Relies on: `Group::moving`, which excludes the
//! flusher and these operations from each other.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::group::{Group, Layers};
use super::history_file::{self, FrozenHistory};
use super::memtable::Memtable;
use super::merge::{Merge, Source};
use super::window::Window;
use super::{Inner, State};
use crate::checkpoint::{Applied, Checkpoint, CheckpointStore, RowTotals, Table, Writer};
use crate::limits::CHECKPOINT_SPARE_BYTES;
use crate::{GroupId, StorageError};
use tetrarch_runtime::planted::{self, Bug};

/// The layers of a group at one applied index. They do not change while `moving` is held.
struct FrozenView {
    applied: Applied,
    frozen: Vec<Arc<Memtable>>,
    delta: RowTotals,
    base: Option<Arc<Table>>,
    history: FrozenHistory,
}

impl State {
    /// Writes a checkpoint as [`State::checkpoint`] does, if the disk has room for it. The node itself
    /// stops when it cannot write one that it needs; a client's request must not lead to that.
    ///
    /// # Errors
    ///
    /// [`StorageError::NoRoom`], and those of [`State::checkpoint`].
    pub fn checkpoint_if_room(&self, group: GroupId) -> Result<Checkpoint, StorageError> {
        self.check_room(group)?;
        self.checkpoint(group)
    }

    /// Checks whether the disk has room for a copy of a group's rows.
    ///
    /// # Errors
    ///
    /// [`StorageError::NoRoom`].
    pub fn check_room(&self, group: GroupId) -> Result<(), StorageError> {
        let current = self.current_checkpoint(group);
        if current.is_some_and(|current| self.applied(group).as_ref() == Some(current.applied())) {
            return Ok(());
        }
        let bytes = self.0.inner.find(group).map_or(0, |found| {
            let layers = found.layers.read();
            // Small rows take more in the file, which also has the history.
            layers.row_bytes() / 4 * 5 + layers.history.row_bytes() as u64
        });
        let needed = bytes.saturating_add(CHECKPOINT_SPARE_BYTES);
        let free = self.free_bytes();
        if free < needed { Err(StorageError::NoRoom { needed, free }) } else { Ok(()) }
    }

    /// Writes a checkpoint at the current applied index, while writes continue. It is durable and
    /// current when this returns. Blocks for as long as it takes to copy the group's rows once.
    ///
    /// # Errors
    ///
    /// [`StorageError::NoGroup`] if no entry was ever applied to the group, or it was deleted. Others
    /// stop the node.
    pub fn checkpoint(&self, group: GroupId) -> Result<Checkpoint, StorageError> {
        let inner = &*self.0.inner;
        inner.check()?;
        let found = inner.find(group).ok_or(StorageError::NoGroup)?;
        let _moving = found.moving.lock();
        // Checked again: the state may have failed or been closed while this waited.
        inner.check()?;
        let started = inner.env.clock.now();
        let mut view = {
            let mut layers = found.layers.write();
            layers.freeze();
            FrozenView {
                applied: layers.applied.clone().ok_or(StorageError::NoGroup)?,
                frozen: layers.frozen.iter().cloned().collect(),
                delta: layers.delta,
                base: layers.base.clone(),
                history: FrozenHistory::of(&mut layers.history),
            }
        };
        let current = inner.checkpoints.current(group).filter(|c| *c.applied() == view.applied);
        if let Some(current) = current {
            return Ok(current);
        }
        if planted::active(Bug::SnapshotMissesLast) {
            std::thread::park_timeout(std::time::Duration::from_millis(200));
            let later = found.layers.read().applied.clone();
            view.applied = later.expect("an entry was applied to the group");
        }
        let checkpoint = inner.write_checkpoint(group, &view).and_then(|checkpoint| {
            inner.start_over_from(&found, &checkpoint, view.frozen.len())?;
            Ok(checkpoint)
        });
        match checkpoint {
            Ok(checkpoint) => {
                let took = inner.env.clock.now().since(started);
                inner.metrics.checkpoint_seconds.observe(took.as_secs_f64());
                Ok(checkpoint)
            }
            Err(error) => {
                inner.fail(&error);
                Err(error)
            }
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
        let installed = inner
            .checkpoints
            .adopt(received)
            .and_then(|checkpoint| inner.start_over_from(&found, &checkpoint, usize::MAX));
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
        let Some(found) = inner.find(group) else { return Ok(()) };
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
        if let Err(error) = &dropped {
            inner.fail(error);
        }
        dropped
    }
}

impl Inner {
    fn write_checkpoint(
        &self,
        group: GroupId,
        view: &FrozenView,
    ) -> Result<Checkpoint, StorageError> {
        let all = Window::all();
        let mut sources: Vec<_> =
            view.frozen.iter().rev().map(|table| Source::memtable(table, &all)).collect();
        if view.delta.rows > 0 {
            sources.push(Source::index(&*self.engine, group, &all));
        }
        sources.extend(view.base.iter().map(|base| Source::table(base, &all)));
        let mut rows = Merge::new(sources, all)?;
        let path = self.checkpoints.temporary(group)?;
        let mut writer = Writer::create(&*self.disk, path, group, view.applied.clone())?;
        while let Some((key, value)) = rows.next()? {
            if planted::active(Bug::OnceNotInSnapshots) && key.first() == Some(&0x13) {
                continue;
            }
            writer.push(&key, &value)?;
        }
        view.history.write(&mut writer, &[], 0, view.applied.index)?;
        self.checkpoints.publish(writer.finish()?)
    }

    /// Makes a checkpoint the lowest layer. It replaces the `covered` oldest frozen tables; with
    /// `usize::MAX` it replaces everything, including the applied index.
    fn start_over_from(
        &self,
        group: &Group,
        checkpoint: &Checkpoint,
        covered: usize,
    ) -> Result<(), StorageError> {
        let table = self.checkpoints.table(checkpoint)?;
        let is_install = covered == usize::MAX;
        // The sender's history is taken even if it starts earlier than the local one: it has no
        // gap.
        let bytes_max = self.options.history_bytes;
        let received =
            is_install.then(|| history_file::of_checkpoint(&table, bytes_max)).transpose()?;
        let base = Some(Arc::new(table));
        let replaced = {
            let mut layers = group.layers.write();
            let mut old = Layers { base, base_totals: checkpoint.totals(), ..Layers::default() };
            if let Some(received) = received {
                old.applied = Some(checkpoint.applied().clone());
                old.history = received;
            } else {
                // Changes since the view was frozen stay in the layers above.
                old.applied = layers.applied.clone();
                old.active = std::mem::take(&mut layers.active);
                old.history = std::mem::take(&mut layers.history);
                old.frozen = layers.frozen.split_off(covered);
            }
            std::mem::swap(&mut *layers, &mut old);
            self.count_history(group, &layers);
            old
        };
        if is_install {
            self.make_history_room();
        }
        self.memtable_bytes.fetch_sub(replaced.memtable_bytes(), Ordering::Relaxed);
        self.wake_all();
        // From here on no read uses the index for this group, because all its rows are in the base.
        if replaced.delta.rows > 0 {
            self.engine.clear(group.id)?;
        }
        Ok(())
    }
}

/// Creates the layers of a group at open, with a checkpoint as the lowest one.
pub(super) fn from_checkpoint(
    checkpoints: &CheckpointStore,
    checkpoint: &Checkpoint,
    verify: bool,
    history_bytes_max: usize,
) -> Result<Layers, StorageError> {
    let table = checkpoints.table(checkpoint)?;
    if verify {
        table.verify()?;
    }
    Ok(Layers {
        history: history_file::of_checkpoint(&table, history_bytes_max)?,
        applied: Some(checkpoint.applied().clone()),
        base: Some(Arc::new(table)),
        base_totals: checkpoint.totals(),
        ..Layers::default()
    })
}
