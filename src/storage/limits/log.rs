//! Limits of the write-ahead log, which all groups of a node share. Its files are called segments.

use std::time::Duration;

/// Size of one log segment: large enough that a new segment (three more syncs) is rare, small enough
/// that purging frees space in useful steps.
pub const LOG_SEGMENT_BYTES: u64 = 64 * 1024 * 1024;

/// An entry takes at most this part of a segment, since its batch may also have a rewritten one.
pub const LOG_ENTRY_PART: u64 = 3;

/// The same for the entries of eventual namespaces.
pub const LOG_EVENTUAL_ENTRY_PART: u64 = 8;

/// Most bytes of one batch, unless a single entry is larger: bounds the latency that one batch
/// adds.
pub const LOG_BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Most bytes of recent entries cached in memory per node, for followers that are nearly up to date.
pub const LOG_CACHE_BYTES: usize = 64 * 1024 * 1024;

/// Entries up to which the cache may take all these bytes: two for each of 256 concurrent writers.
pub const LOG_CACHE_FEW_ENTRIES: usize = 512;

/// A cache with more entries takes only this part of them.
pub const LOG_CACHE_MANY_ENTRIES_PART: usize = 8;

/// One eviction takes this part of a group's cached entries. The allocator would return the memory of a larger
/// part to the system before new entries use it.
pub const LOG_EVICTED_PART: u64 = 32;

/// Bytes in the queue of the log writer above which callers refuse new work.
pub const LOG_QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Emptied segments that are kept for reuse; more than these are removed.
pub const LOG_SPARES_MAX: usize = 8;

/// Segments above which the few live records of the oldest one are rewritten, so that a rarely
/// written group does not keep all later segments on disk.
pub const LOG_SEGMENTS_SOFT_MAX: usize = 8;

/// A shrinking log rewrites its oldest segment if less than this part of it is live, however full the others are.
/// On a full disk, shrinking leaves this part of the last segment free.
pub const LOG_SPARSE_PART: u64 = 64;

/// Bytes rewritten per batch, so that freeing segments does not delay appends.
pub const LOG_REWRITE_BYTES_PER_BATCH: usize = 1024 * 1024;

/// How often a log checks for free space when the disk had none for its next segment.
pub const LOG_SPACE_RETRY: Duration = Duration::from_secs(1);

/// Time without a finished write to the log, while requests wait, after which the disk counts as
/// stalled: far longer than a sync of a busy disk, and short beside the timeouts of clients.
pub const LOG_STALL_MAX: Duration = Duration::from_secs(1);

/// How long committed log ids and notes wait at most until they are written; only the newest of each
/// is.
pub const LOG_DEFERRED_WRITE: Duration = Duration::from_millis(200);

/// Most bytes that one read of consecutive entries takes from a segment.
pub const LOG_READ_SPAN_BYTES: u64 = 1024 * 1024;

/// Bytes between two entries of a group above which a separate read costs less.
pub const LOG_READ_GAP_BYTES: u32 = 32 * 1024;

/// Zeros after which a segment that is being preallocated is synced: appends wait for the disk no
/// longer than one such sync takes.
pub const LOG_FILL_SYNC_BYTES: u64 = 256 * 1024;

/// Average bytes of batches from which on a new segment is not filled with zeros: writing them would take
/// longer than the slower syncs do.
pub const LOG_LARGE_BATCH_BYTES: u64 = 64 * 1024;
