//! Types in the signatures of the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::{GroupId, StorageError, limits};

/// Runs once the record is durable or has failed, strictly in queue order on the writer's thread. A
/// poisoned log runs it at once on the caller's thread, with an error.
pub type FlushCallback = Box<dyn FnOnce(Result<(), Arc<StorageError>>) + Send>;

/// Limits of the log. The defaults are in [`limits`].
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// Size of one segment file. Spare files of another size are removed; segments of another size
    /// stay readable.
    pub segment_bytes: u64,
    /// Most bytes of one batch, unless a single entry is larger.
    pub batch_bytes_max: usize,
    /// Most bytes of recent durable entries that are cached in memory, over all groups.
    pub cache_bytes: usize,
    /// Bytes in the queue above which `is_overloaded` returns true.
    pub queue_bytes_max: usize,
    /// Emptied segments that are kept for reuse.
    pub recycle_max: usize,
    /// Segments above which the live records of the oldest one are rewritten.
    pub segments_soft_max: usize,
    /// Bytes rewritten per batch.
    pub rewrite_bytes_per_batch: usize,
    /// Runs without a thread: nothing is written until `Log::drive` is called. For tests and
    /// simulations.
    pub inline: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes: limits::LOG_SEGMENT_BYTES,
            batch_bytes_max: limits::LOG_BATCH_BYTES_MAX,
            cache_bytes: limits::LOG_CACHE_BYTES,
            queue_bytes_max: limits::LOG_QUEUE_BYTES_MAX,
            recycle_max: limits::LOG_SPARES_MAX,
            segments_soft_max: limits::LOG_SEGMENTS_SOFT_MAX,
            rewrite_bytes_per_batch: limits::LOG_REWRITE_BYTES_PER_BATCH,
            inline: false,
        }
    }
}

/// One entry of a group's log; its content is opaque here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its index in the group's log.
    pub index: u64,
    /// Its content.
    pub bytes: Bytes,
}

/// A log id as the caller encodes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedLogId {
    /// The index of the log id.
    pub index: u64,
    /// The whole log id; opaque here.
    pub bytes: Bytes,
}

/// The state of a group in the log, including changes that are not durable yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// The last vote.
    pub vote: Option<Bytes>,
    /// The last committed log id.
    pub committed: Option<Bytes>,
    /// The last purged log id.
    pub purged: Option<EncodedLogId>,
    /// The first entry, if there is one.
    pub first_index: Option<u64>,
    /// The last entry, if there is one.
    pub last_index: Option<u64>,
}

/// Sizes and counters of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Segment files in use.
    pub segments: usize,
    /// Emptied segment files kept for reuse.
    pub spares: usize,
    /// Bytes of the files in use.
    pub bytes: u64,
    /// Bytes of live entries per group.
    pub live_bytes: BTreeMap<GroupId, u64>,
    /// Syncs of batches since the log was opened.
    pub fsyncs: u64,
    /// Batches since the log was opened.
    pub batches: u64,
    /// Bytes of entries in memory.
    pub cached_bytes: usize,
}
