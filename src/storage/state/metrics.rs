//! Metrics of the state.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use super::holds::HoldMetrics;
use tetrarch_runtime::metrics::{AddMetric, Metrics};

/// Metrics of the state; cheap to clone.
#[derive(Clone, Debug)]
pub struct StateMetrics {
    pub(super) memtable_bytes: Gauge,
    pub(super) index_rows: Gauge,
    pub(super) index_disk_bytes: Gauge,
    pub(super) checkpoint_bytes: Gauge,
    pub(super) rows: Gauge,
    pub(super) lookup_memory: LookupMemoryMetrics,
    pub(super) history_bytes: Gauge,
    pub(super) history_changes: Gauge,
    pub(super) history_forgotten: Counter,
    pub(super) history_flushes: Counter,
    pub(super) flush_seconds: Histogram,
    pub(super) checkpoint_seconds: Histogram,
    pub(super) checkpoint_written_bytes: Counter,
    pub(super) merge_seconds: Histogram,
    pub(super) merge_written_bytes: Counter,
    pub(super) rows_files: Gauge,
    pub(super) history_disk_bytes: Gauge,
    pub(super) history_files: HistoryFileMetrics,
    pub(super) holds: HoldMetrics,
    pub(super) apply_waits: Counter,
    pub(super) prefetches: Counter,
    pub(super) rebuilds: Counter,
}

/// The memory of what finds a key in the files of checkpoints.
#[derive(Clone, Debug)]
pub(super) struct LookupMemoryMetrics {
    pub(super) block_index_bytes: Gauge,
    pub(super) filter_bytes: Gauge,
}

impl LookupMemoryMetrics {
    fn new(metrics: &Metrics) -> Self {
        metrics.register(|r| {
            let mut gauge = |name, help| r.add(name, help, Gauge::default());
            Self {
                block_index_bytes: gauge(
                    "state_block_index_bytes",
                    "Bytes of the block indexes of checkpoints in memory",
                ),
                filter_bytes: gauge(
                    "state_filter_bytes",
                    "Bytes of the Bloom filters of checkpoints in memory",
                ),
            }
        })
    }
}

/// Metrics of the history files and of their index.
#[derive(Clone, Debug)]
pub(super) struct HistoryFileMetrics {
    pub(super) all: Gauge,
    pub(super) unindexed: Gauge,
    pub(super) index_bytes: Gauge,
    pub(super) searched: Counter,
    pub(super) skipped: Counter,
}

impl HistoryFileMetrics {
    fn new(metrics: &Metrics) -> Self {
        metrics.register(|r| {
            let mut gauge = |name, help| r.add(name, help, Gauge::default());
            let all = gauge("state_history_files", "History files of all checkpoints");
            let unindexed = gauge(
                "state_history_unindexed_files",
                "Files of long histories that the history index lacks",
            );
            let index_bytes =
                gauge("state_history_index_bytes", "Bytes of the history index on disk");
            let searched = r.add(
                "state_history_searched_files",
                "History files that were searched for a key or a time",
                Counter::default(),
            );
            let skipped = r.add(
                "state_history_skipped_files",
                "History files that the history index ruled out for a key",
                Counter::default(),
            );
            Self { all, unindexed, index_bytes, searched, skipped }
        })
    }
}

impl StateMetrics {
    /// Registers the metrics.
    pub fn new(metrics: &Metrics) -> Self {
        // From 1 ms to about 16 s.
        let histogram = || Histogram::new(exponential_buckets(0.001, 2.0, 15));
        let (history_files, holds) = (HistoryFileMetrics::new(metrics), HoldMetrics::new(metrics));
        let lookup_memory = LookupMemoryMetrics::new(metrics);
        metrics.register(|r| {
            let mut gauge = |name, help| r.add(name, help, Gauge::default());
            let memtable_bytes = gauge("state_memtable_bytes", "Bytes of all memtables");
            let index_rows = gauge("state_index_rows", "Rows of the working index");
            let index_disk_bytes =
                gauge("state_index_disk_bytes", "Bytes of the working index on disk");
            let checkpoint_bytes = gauge("state_checkpoint_bytes", "Bytes of checkpoints on disk");
            let rows_files = gauge("state_rows_files", "Bases and increments of all checkpoints");
            let rows = gauge("state_rows", "Upper bound of the number of rows");
            let history_bytes = gauge("state_history_bytes", "Bytes of recorded changes in memory");
            let history_changes = gauge("state_history_changes", "Recorded changes in memory");
            let history_disk_bytes = gauge("state_history_disk_bytes", "Bytes of history files, and of the log segments that only they keep");
            let mut seconds = |name, help| r.add(name, help, histogram());
            let flush_seconds = seconds(
                "state_flush_seconds",
                "Duration of flushing one memtable to the working index",
            );
            let checkpoint_seconds =
                seconds("state_checkpoint_seconds", "Duration of writing one checkpoint");
            let merge_seconds =
                seconds("state_merge_seconds", "Duration of merging files of a checkpoint");
            let mut counter = |name, help| r.add(name, help, Counter::default());
            Self {
                memtable_bytes,
                index_rows,
                index_disk_bytes,
                checkpoint_bytes,
                rows_files,
                rows,
                lookup_memory,
                history_bytes,
                history_changes,
                history_disk_bytes,
                history_files,
                holds,
                flush_seconds,
                checkpoint_seconds,
                merge_seconds,
                history_forgotten: counter(
                    "state_history_forgotten",
                    "Times that recorded changes were dropped for lack of memory or disk space",
                ),
                history_flushes: counter(
                    "state_history_flushes",
                    "Times that the history of a group was written to files without a checkpoint",
                ),
                checkpoint_written_bytes: counter(
                    "state_checkpoint_written_bytes",
                    "Bytes that checkpoints and flushes of histories have written",
                ),
                merge_written_bytes: counter(
                    "state_merge_written_bytes",
                    "Bytes that merges have written",
                ),
                apply_waits: counter(
                    "state_apply_waits",
                    "Applies that waited because the memtables were full",
                ),
                prefetches: counter(
                    "state_prefetches",
                    "Batches of writes whose rows were prefetched, since the page cache lacked some",
                ),
                rebuilds: counter("state_rebuilds", "Starts that removed the working index"),
            }
        })
    }
}

/// Converts a value for a gauge.
pub(super) fn gauge_value(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
