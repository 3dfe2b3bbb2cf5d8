//! The state that the handles, the readers and the writer of a log share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use parking_lot::{Condvar, Mutex};

use super::index::LogIndex;
use super::write_queue::WriteQueue;
use super::{LogMetrics, LogOptions};
use tetrarch_runtime::Clock;

/// State shared by the handles, the readers and the writer. Lock order: `queue`, then `log_index`.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) queue: Mutex<WriteQueue>,
    pub(super) wake: Condvar,
    pub(super) closed: tokio::sync::Notify,
    pub(super) log_index: Mutex<LogIndex>,
    pub(super) options: LogOptions,
    pub(super) metrics: LogMetrics,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) recovered: u64,
    pub(super) flushed: AtomicU64,
    /// Whether the end mark and provisional batches may be written.
    pub(super) writes_marks: AtomicBool,
    /// Whether new batches are provisional.
    pub(super) is_provisional: AtomicBool,
    pub(super) fsyncs: AtomicU64,
    pub(super) batches: AtomicU64,
    pub(super) spares: AtomicUsize,
    /// The unused bytes of the present segment.
    pub(super) segment_space: AtomicU64,
    /// Whether the writer gives space back.
    pub(super) is_shrinking: AtomicBool,
}

impl Shared {
    /// Returns the most bytes of one kind in one batch: an eighth of a segment, so that requested
    /// records, deferred records and rewritten records fit into an empty segment together. With two entries
    /// of a third, one requested and one rewritten, they take 1/3 + 1/8 + (1/8 + 1/3) = 11/12.
    pub(super) fn chunk_max(&self) -> usize {
        let eighth = usize::try_from(self.options.segment_bytes / 8).unwrap_or(usize::MAX);
        self.options.batch_bytes_max.min(eighth)
    }
}
