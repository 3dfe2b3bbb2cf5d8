//! Limits of batches.

use std::time::Duration;

use super::REQUEST_TIMEOUT_MAX;

/// The most operations of a batch that the service takes at a time.
pub const BATCH_PORTION: usize = 1024;

/// The most operations of a batch in one log entry: they block their group while they are applied.
pub const BATCH_ENTRY_OPS_MAX: usize = 128;

/// The most bytes of a batch in one log entry, unless one operation alone has more.
pub const BATCH_ENTRY_BYTES_MAX: usize = 256 * 1024;

/// The most keys of a batch that wait for its retry. Then it refuses all further operations.
pub const BATCH_BLOCKED_KEYS_MAX: usize = 1 << 16;

/// The time for which a batch starts no operation on a key whose last write has an unknown outcome:
/// no request that a node has accepted lives longer.
pub const BATCH_UNCERTAIN_KEY_MAX: Duration = REQUEST_TIMEOUT_MAX;

/// How long a batch or a block of a restore waits for room on a full disk, or for a leader that has some.
pub const FULL_DISK_WAIT_MAX: Duration = Duration::from_secs(3);

/// The most log entries of a portion that are in progress at a time in one group.
pub const BATCH_ENTRIES_PARALLEL_MAX: usize = 8;

/// The same for its reads, and for its writes that need an entry of their own.
pub const BATCH_SINGLES_PARALLEL_MAX: usize = 128;
