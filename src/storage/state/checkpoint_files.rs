//! Writes the files of a group's next checkpoint from its frozen layers, in the form that was planned for it.
//!
//! A *checkpoint* is a group's state on disk at one log index. Newer changes are in *layers* above it, as in an LSM
//! tree: the *working index* on disk, and memtables, which are *frozen* when they take no more writes. A checkpoint is
//! either one *whole* file, or a *base* with all rows and *increments* with later changes. A *deletion vector* is a
//! bitmap of the deleted rows of an older file, and takes less space than tombstones.
//!
//! Promises: the checkpoint has exactly the rows and the history of the frozen layers, and is durable and current when
//! a write returns. A write that finds no space leaves the last checkpoint as it was. Relies on: the caller, who holds
//! `Group::moving`, the lock under which rows move between layers.

use std::sync::Arc;

use super::Inner;
use super::checkpoint_plan::CheckpointForm;
use super::compaction::MergeOutput;
use super::group::{Group, Layers};
use super::history_format::FrozenHistory;
use super::memtable::Memtable;
use super::merge::{Merge, Source};
use crate::checkpoint::{
    Applied, Checkpoint, HistoryFloors, Parts, RowTotals, RowsFile, VectorUpdate, write_base,
};
use crate::window::Window;
use crate::{GroupId, StorageError};

/// The layers of a group at one applied index. They do not change while `moving` is held.
pub(super) struct FrozenView {
    pub(super) applied: Applied,
    pub(super) frozen: Vec<Arc<Memtable>>,
    /// The totals of the rows in the working index.
    pub(super) delta: RowTotals,
    /// The last checkpoint.
    pub(super) base: Option<Checkpoint>,
    pub(super) history: FrozenHistory,
}

impl FrozenView {
    /// Freezes the layers of a group. The caller holds `moving`.
    pub(super) fn of(group: &Group, has_times: bool) -> Result<Self, StorageError> {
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

    /// Returns whether the working index and the oldest frozen tables of these layers are still those of this view.
    pub(super) fn is_bottom_of(&self, layers: &Layers) -> bool {
        let oldest = layers.frozen.iter().take(self.frozen.len());
        layers.delta == self.delta
            && oldest.map(Arc::as_ptr).eq(self.frozen.iter().map(Arc::as_ptr))
    }

    /// Returns the sources of the rows that have changed since the checkpoint.
    pub(super) fn changes<'a>(&'a self, inner: &'a Inner, group: GroupId) -> Vec<Source<'a>> {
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

    /// Returns how many of these changes are deletions in memory.
    fn deleted_rows(&self) -> u64 {
        self.frozen.iter().map(|table| table.removed_keys().count() as u64).sum()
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

impl Inner {
    pub(super) fn write_checkpoint(
        &self,
        group: &Group,
        view: &FrozenView,
    ) -> Result<Checkpoint, StorageError> {
        match self.plan_checkpoint(group).form {
            CheckpointForm::Whole => self.write_whole(group.id, view),
            CheckpointForm::Increment => self.write_increment(group, view),
            CheckpointForm::VectorIncrement => self.write_vector_increment(group, view),
            CheckpointForm::Base => self.write_new_base(group, view),
        }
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

    /// Adds the deletions to the vectors of the stored files, and a file with the other changes, if that fits.
    fn write_vector_increment(
        &self,
        group: &Group,
        view: &FrozenView,
    ) -> Result<Checkpoint, StorageError> {
        assert!(
            self.has_current_formats(),
            "group {}: deletion vectors are not allowed yet",
            group.id
        );
        self.check_space(self.plan_vector_increment(group).bytes)?;
        // A merge is discarded if the vectors of its inputs change, and the one that writes a base frees the disk. The
        // checkpoint cannot wait for it, since that merge needs `moving`.
        if group.compaction.lock().is_writing_base {
            let needed = self.reserved_base();
            return Err(StorageError::NoSpace { needed, free: self.free_bytes() });
        }
        if view.base.is_none() {
            return self.write_increment(group, view);
        }
        let mut update = VectorUpdate::new(view.stored_files(), view.applied.index);
        let mut changes = Merge::new(view.changes(self, group.id), Window::all())?;
        let mut next_written = || {
            while let Some((key, value)) = changes.visit()? {
                if value.is_some() || !update.delete(&key)? {
                    return Ok(Some((key, value)));
                }
            }
            Ok(None)
        };
        let written_rows = view.changed_rows() - view.deleted_rows();
        let header = (group.id, &view.applied);
        let file = self.checkpoints.write_rows(header, written_rows, false, &mut next_written)?;
        self.metrics.checkpoint_written_bytes.inc_by(file.table.bytes());
        let mut rows = update.into_files();
        rows.push(file);
        self.commit_rows(group, view, rows)
    }

    /// Writes all rows into one file. Writes an increment instead if they turn out not to fit, or the state is closed.
    fn write_new_base(&self, group: &Group, view: &FrozenView) -> Result<Checkpoint, StorageError> {
        let Some(_turn) = self.space.base_turn.try_lock() else {
            return self.write_vector_increment(group, view);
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
                self.write_vector_increment(group, view)
            }
            Err(error) if error.is_refused_write() => self.write_vector_increment(group, view),
            Err(error) => Err(error),
        }
    }

    /// Makes a checkpoint of these files, the history files so far, and the history in memory.
    fn commit_rows(
        &self,
        group: &Group,
        view: &FrozenView,
        rows: Vec<RowsFile>,
    ) -> Result<Checkpoint, StorageError> {
        let old = view.base.as_ref().map(Checkpoint::parts);
        let (mut history, floors) =
            old.map_or_else(Default::default, |old| (old.history.clone(), old.floors.clone()));
        history.extend(self.write_history_files(group, &view.history, view.applied.index)?);
        let mut floors = HistoryFloors { all: view.history.floor, is_in_base: false, ..floors };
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
}
