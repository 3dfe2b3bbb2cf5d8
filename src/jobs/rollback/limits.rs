//! The limits of rollbacks.

use std::time::Duration;

const MIB: usize = 1024 * 1024;

/// By how much a change that a rollback undoes may be older than its time, unless it ignores clocks.
pub const ROLLBACK_CLOCK_MARGIN: Duration = Duration::from_secs(60);

/// The longest cursor. It may have as many keys as a transaction.
pub const ROLLBACK_CURSOR_BYTES_MAX: usize = MIB;

/// The bytes of keys and values after which a step ends.
pub(super) const ROLLBACK_STEP_BYTES: usize = 4 * MIB;

/// The memory of each of the two scans.
pub(super) const ROLLBACK_SCAN_BYTES: usize = 6 * MIB;

/// The bytes that are taken at a time from a scan, or from the history.
pub(super) const ROLLBACK_READ_BYTES: usize = 256 * 1024;

/// By how many milliseconds two deadlines of one value may differ and count as the same: both are estimates.
pub(super) const ROLLBACK_SAME_DEADLINE_MS: u64 = 2_000;

/// The most bytes of the keys of transactions that were committed and not finished in the earlier state.
pub(super) const ROLLBACK_LATE_BYTES_MAX: usize = 2 * MIB;

/// The memory of a step for one key: its two values, and a read of its history.
pub(super) const ROLLBACK_KEY_MEMORY_BYTES: usize = 2 * MIB + tetrarch_service::HISTORY_READ_BYTES;

/// The memory of a step for a prefix.
pub(super) const ROLLBACK_MEMORY_BYTES: usize = 2 * ROLLBACK_SCAN_BYTES
    + ROLLBACK_STEP_BYTES
    + ROLLBACK_LATE_BYTES_MAX
    + ROLLBACK_KEY_MEMORY_BYTES;

/// The keys with a failed condition that are read at a time, in the memory of the finished scans.
pub(super) const ROLLBACK_READS_PARALLEL_MAX: usize = 12;

/// The concurrent reads of the history, in the memory of the finished scans.
pub(super) const ROLLBACK_HISTORY_READS_MAX: usize = 8;
