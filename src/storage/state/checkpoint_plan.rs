//! Decides which files the next checkpoint of a group writes, and how much disk space that takes.
//!
//! A *checkpoint* is the group's state on disk at one log index. It usually adds an *increment*: a file with the rows
//! that have changed. It has a tombstone for each removed row, which is as large as the row's key. On a full disk, the
//! tombstones of a large deletion would use up the *reserve*, the space that is kept free for a compaction, before any
//! group is compacted. So a checkpoint that would take the reserve for its tombstones is a compaction itself: it merges
//! the changes in memory with all files into a new *base*, which has neither the tombstones nor their rows. Until the
//! remaining rows fit into the reserve, it sets bits in the *deletion vectors* of the older files instead: bitmaps of
//! their deleted rows.
//!
//! Promises: tombstones of stored rows use the reserve only if both hold: they are few, and their group's base is being
//! written.

use super::Inner;
use super::group::Group;
use super::space::file_bytes;
use crate::budget::DiskPressure;
use crate::checkpoint::Checkpoint;
use crate::limits::{GARBAGE_ERROR_PART, TOMBSTONES_NEGLIGIBLE_PART};

/// The form of a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckpointForm {
    /// One file with all rows and the history.
    Whole,
    /// A further file with the changed rows.
    Increment,
    /// An increment whose deletions are in the deletion vectors of the older files.
    VectorIncrement,
    /// A file with all rows, in place of the base and the increments.
    Base,
}

/// The next checkpoint of a group.
#[derive(Clone, Copy, Debug)]
pub(super) struct CheckpointPlan {
    pub(super) form: CheckpointForm,
    /// About how many bytes it writes.
    pub(super) bytes: u64,
}

impl CheckpointPlan {
    /// Returns the space that a compaction to a base of this size needs, with the checkpoint before it.
    pub(super) const fn bytes_with_base(self, base_bytes: u64) -> u64 {
        match self.form {
            CheckpointForm::Increment | CheckpointForm::VectorIncrement => self.bytes + base_bytes,
            CheckpointForm::Whole | CheckpointForm::Base => self.bytes,
        }
    }
}

impl Inner {
    /// Plans the next checkpoint of a group. The caller holds no lock of the group but `moving`.
    pub(super) fn plan_checkpoint(&self, group: &Group) -> CheckpointPlan {
        let layers = group.layers.read();
        if !self.checkpoints.is_incremental(group.id) {
            let bytes = file_bytes(layers.base_row_bytes() + layers.increment_bytes());
            return CheckpointPlan { form: CheckpointForm::Whole, bytes };
        }
        let changed = layers.increment_bytes();
        let tombstones = layers.tombstone_bytes();
        // The working index does not count its tombstones.
        let may_delete = tombstones > 0 || layers.delta.rows > 0;
        let stored = layers.base.clone();
        drop(layers);

        let increment =
            CheckpointPlan { form: CheckpointForm::Increment, bytes: file_bytes(changed) };
        let Some(stored) = stored else { return increment };
        if !may_delete || self.pressure() < DiskPressure::Full || !self.has_current_formats() {
            return increment;
        }
        let files = stored.rows_files_bytes();
        let negligible = self.negligible_bytes().min(files / TOMBSTONES_NEGLIGIBLE_PART);
        if tombstones <= negligible {
            // Many small checkpoints would use up the reserve too. But none waits for a base because of few tombstones.
            let is_writing_base = group.compaction.lock().is_writing_base;
            return if is_writing_base { increment } else { self.plan_vector_increment(group) };
        }
        // The periodic estimate lags behind a deletion. It also reports a file that cannot be read.
        let garbage = self.garbage_bytes(group, &stored).unwrap_or(0).min(files);
        let kept = files - garbage + garbage / GARBAGE_ERROR_PART;
        let bytes = kept + file_bytes(changed.saturating_sub(tombstones));
        let reserve = self.reserved_base().max(bytes);
        let takes_reserve = self.check_space(increment.bytes + reserve).is_err();
        if takes_reserve && self.check_space(bytes).is_ok() {
            return CheckpointPlan { form: CheckpointForm::Base, bytes };
        }
        self.plan_vector_increment(group)
    }

    /// Plans the increment that takes the least space on a full disk.
    pub(super) fn plan_vector_increment(&self, group: &Group) -> CheckpointPlan {
        let layers = group.layers.read();
        let changed = layers.increment_bytes();
        let rows = file_bytes(changed.saturating_sub(layers.tombstone_bytes()));
        // The new manifest is written beside the old one.
        let manifest = layers.base.as_ref().map_or(0, Checkpoint::deletion_vector_bytes);
        CheckpointPlan { form: CheckpointForm::VectorIncrement, bytes: rows + manifest }
    }

    /// Returns about how many bytes a new checkpoint of a group writes.
    pub(super) fn checkpoint_bytes(&self, group: &Group) -> u64 {
        self.plan_checkpoint(group).bytes
    }
}
