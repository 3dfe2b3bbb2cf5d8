//! Decides when a group needs a new checkpoint while checkpoints are whole.
//!
//! Such a checkpoint copies all rows of its group, so it should cover many changes. Until then the
//! changes take memory. Those that were flushed take several times their bytes in the working
//! index, whose files never shrink. So there are two thresholds: the normal one, and a lower one
//! that applies while the working index is too large.

use std::cmp::Reverse;

use crate::GroupId;
use crate::limits::{
    CHECKPOINT_DUE_BYTES_MIN, CHECKPOINT_DUE_EARLY_PERCENT, CHECKPOINT_DUE_PERCENT,
    INDEX_BYTES_PER_BYTE, INDEX_DISK_BYTES_MIN, INDEX_DISK_PERCENT,
};

/// Bytes of a group's rows, without the overhead of memtables and index.
#[derive(Clone, Copy, Debug)]
pub(super) struct GroupSize {
    pub(super) group: GroupId,
    /// Bytes changed since the checkpoint, in memory or in the index.
    pub(super) changed: u64,
    /// Bytes in the checkpoint.
    pub(super) base: u64,
    /// Bytes changed and flushed to the index.
    pub(super) indexed: u64,
}

/// Returns the groups that need a checkpoint, most urgent first. `checkpoint_bytes` is the size of
/// all checkpoints on disk.
pub(super) fn due(mut sizes: Vec<GroupSize>, checkpoint_bytes: u64) -> Vec<GroupId> {
    let share = |bytes: u64, percent: u64| bytes / 100 * percent;
    sizes.retain(|size| size.changed > CHECKPOINT_DUE_BYTES_MIN);
    sizes.sort_by_key(|size| {
        let bound = share(size.base, CHECKPOINT_DUE_PERCENT);
        (Reverse(i128::from(size.changed) - i128::from(bound)), size.group)
    });
    let index: u64 = sizes.iter().map(|size| size.indexed * INDEX_BYTES_PER_BYTE).sum();
    let index_max = share(checkpoint_bytes, INDEX_DISK_PERCENT).max(INDEX_DISK_BYTES_MIN);
    let mut excess = index.saturating_sub(index_max);
    let mut due = Vec::new();
    for size in sizes {
        let early = excess > 0 && size.indexed > 0;
        let percent = if early { CHECKPOINT_DUE_EARLY_PERCENT } else { CHECKPOINT_DUE_PERCENT };
        if size.changed > share(size.base, percent) {
            excess = excess.saturating_sub(size.indexed * INDEX_BYTES_PER_BYTE);
            due.push(size.group);
        }
    }
    due
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn size(group: GroupId, changed: u64, indexed: u64) -> GroupSize {
        GroupSize { group, changed: changed * MIB, base: 100 * MIB, indexed: indexed * MIB }
    }

    #[test]
    fn groups_are_due_at_a_half_most_changed_first() {
        let sizes = vec![size(1, 45, 0), size(2, 55, 0), size(3, 60, 0)];
        assert_eq!(due(sizes, 300 * MIB), [3, 2]);
        let small = GroupSize { group: 1, changed: MIB, base: 0, indexed: 0 };
        assert!(due(vec![small], 0).is_empty(), "too little to be worth a file");
    }

    #[test]
    fn large_index_makes_enough_groups_due() {
        // 60 % of 300 MiB are allowed, 5 * 45 MiB are taken: one group is enough.
        let sizes = vec![size(1, 20, 15), size(2, 25, 15), size(3, 12, 15)];
        assert_eq!(due(sizes.clone(), 300 * MIB), [2]);
        // If nothing is allowed, all groups are due except those with too few changes.
        let mut sizes = sizes;
        sizes.push(size(4, 9, 9));
        assert_eq!(due(sizes, 0), [2, 1, 3]);
    }
}
