//! Decides which files the next checkpoint of a group writes, and how much disk space that takes.
//!
//! A checkpoint is usually an *increment*: a file with the rows that have changed. It has a tombstone for each removed
//! row, which is as large as the row's key. On a full disk, the tombstones of a large deletion would use up the reserve
//! before any group is compacted. So a checkpoint that would take the reserve for its tombstones is a compaction itself:
//! it merges the changes in memory with all files into a new *base*, which has neither the tombstones nor their rows.
//!
//! Promises: the tombstones of memtables take the reserve only if they are negligible, or the group's remaining rows do
//! not fit into it.

use super::Inner;
use super::group::Group;
use super::space::file_bytes;
use crate::budget::DiskPressure;
use crate::limits::{GARBAGE_ERROR_PART, TOMBSTONES_NEGLIGIBLE_PART};

/// The form of a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckpointForm {
    /// One file with all rows and the history.
    Whole,
    /// A further file with the changed rows.
    Increment,
    /// An increment with many tombstones on a full disk. It must leave space for the log.
    CheckedIncrement,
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
            CheckpointForm::Increment | CheckpointForm::CheckedIncrement => self.bytes + base_bytes,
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
        let stored = layers.base.clone();
        drop(layers);

        let increment =
            CheckpointPlan { form: CheckpointForm::Increment, bytes: file_bytes(changed) };
        let Some(stored) = stored else { return increment };
        let files = stored.rows_files_bytes();
        let negligible = self.negligible_bytes().min(files / TOMBSTONES_NEGLIGIBLE_PART);
        if tombstones <= negligible || self.pressure() < DiskPressure::Full {
            return increment;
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
        CheckpointPlan { form: CheckpointForm::CheckedIncrement, ..increment }
    }

    /// Returns about how many bytes a new checkpoint of a group writes.
    pub(super) fn checkpoint_bytes(&self, group: &Group) -> u64 {
        self.plan_checkpoint(group).bytes
    }
}
