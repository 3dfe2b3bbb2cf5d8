//! Options and statistics of the state.

use std::time::Duration;

use bytes::Bytes;

use super::times::TimeOf;
use crate::limits::{
    BLOCK_INDEXES_BYTES, HISTORY_BYTES, HISTORY_FILES_MAX, HISTORY_FLUSH_BYTES, INDEX_CACHE_BYTES,
    LINK_UNUSED_BYTES, MEMTABLE_BYTES, MEMTABLE_BYTES_MAX, VERIFY_AT_START_BYTES,
};
use crate::log::DurableEntries;

/// Limits of the state.
#[derive(Clone, Debug)]
pub struct StateOptions {
    /// Bytes of all memtables above which they are flushed.
    pub memtable_bytes: usize,
    /// Bytes of all memtables above which `apply` waits.
    pub memtable_bytes_max: usize,
    /// Bytes of the working index that are cached.
    pub index_cache_bytes: u64,
    /// Bytes of the block indexes of checkpoints that stay in memory. Their Bloom filters get twice as many.
    pub block_index_bytes: usize,
    /// Most bytes of all histories in memory.
    pub history_bytes: usize,
    /// Bytes of them above which they are written to files, if the node has few groups and files.
    pub history_flush_bytes: usize,
    /// Free bytes beyond the reserve of the disk below which histories are given up.
    pub headroom_bytes: u64,
    /// History files above which histories are given up.
    pub history_files_max: u64,
    /// Bytes of checkpoints whose checksums are checked before serving after an unclean stop. The
    /// rest is checked in the background.
    pub verify_at_start_bytes: u64,
    /// Whether the state opens without the groups whose checkpoint is damaged, instead of failing.
    pub opens_without_damaged: bool,
    /// Whether every new checkpoint is whole, because it goes to another directory than the old ones.
    pub copies_checkpoints: bool,
    /// The log on the same disk, in whose segments history files leave long values.
    pub log: DurableEntries,
    /// Bytes of these segments that a class of histories may leave unused.
    pub unused_segment_bytes: u64,
    /// Reads the time of a recorded change.
    pub time_of: TimeOf,
}

impl Default for StateOptions {
    fn default() -> Self {
        Self {
            memtable_bytes: MEMTABLE_BYTES,
            memtable_bytes_max: MEMTABLE_BYTES_MAX,
            index_cache_bytes: INDEX_CACHE_BYTES,
            block_index_bytes: BLOCK_INDEXES_BYTES,
            history_bytes: HISTORY_BYTES,
            history_flush_bytes: HISTORY_FLUSH_BYTES,
            headroom_bytes: 0,
            history_files_max: HISTORY_FILES_MAX,
            verify_at_start_bytes: VERIFY_AT_START_BYTES,
            opens_without_damaged: false,
            copies_checkpoints: false,
            log: DurableEntries::default(),
            unused_segment_bytes: LINK_UNUSED_BYTES,
            time_of: |_, _, _, _| None,
        }
    }
}

/// A value, and the applied index that it reflects exactly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// `None` if there is no such row.
    pub value: Option<Bytes>,
    /// The group's applied index at the moment of the read; 0 before the first.
    pub index: u64,
}

/// Progress of the checks after an unclean stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RebuildProgress {
    /// Number of checked groups.
    pub groups: usize,
    /// Number of groups to check.
    pub groups_total: usize,
    /// Rows of the checked groups.
    pub rows: u64,
    /// Bytes of the checked groups' files.
    pub bytes: u64,
}

/// Why the working index was removed at open, and what the checks cost.
#[derive(Clone, Debug)]
pub struct IndexRebuild {
    /// The reason as text for the log.
    pub reason: String,
    /// What was checked.
    pub progress: RebuildProgress,
    /// How long opening took; after it the caller applies the log again from the checkpoints.
    pub took: Duration,
}

/// Sizes, for `/metrics` and status pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateStats {
    /// Rows in checkpoints plus changes since then: an upper bound of the number of rows.
    pub rows: u64,
    /// Bytes of all memtables, including overhead.
    pub memtable_bytes: u64,
    /// Rows of the working index, including removals.
    pub index_rows: u64,
    /// Bytes of the working index on disk.
    pub index_disk_bytes: u64,
    /// Bytes of the current checkpoints on disk, with their history files.
    pub checkpoint_bytes: u64,
    /// Bytes of the history files, and of the segments that only they keep.
    pub history_disk_bytes: u64,
    /// Number of the bases and increments.
    pub rows_files: u64,
    /// Bytes of all histories in memory, including overhead.
    pub history_bytes: u64,
    /// Number of changes in them.
    pub history_changes: u64,
    /// Number of history files.
    pub history_files: u64,
    /// Number of those that the history index should have and lacks.
    pub history_unindexed_files: u64,
    /// Bytes of the history index on disk.
    pub history_index_bytes: u64,
}
