//! Metrics of the log.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Unit;

use tetrarch_runtime::metrics::{AddMetric, Metrics};

/// Metrics of the log; clones share them.
#[derive(Clone, Debug)]
pub struct LogMetrics {
    pub(super) fsync_seconds: Histogram,
    pub(super) batch_records: Histogram,
    pub(super) batch_bytes: Histogram,
    pub(super) rewritten_bytes: Counter,
    pub(super) segments: Gauge,
    pub(super) spares: Gauge,
    pub(super) poisoned: Gauge,
    pub(super) queue_bytes: Gauge,
    pub(super) cache_bytes: Gauge,
}

impl LogMetrics {
    /// Registers the metrics.
    pub fn new(metrics: &Metrics) -> Self {
        metrics.register(|r| Self {
            fsync_seconds: r.add_with_unit(
                "log_fsync",
                "Duration of one sync of the log",
                Unit::Seconds,
                Histogram::new(exponential_buckets(0.000_02, 2.0, 18)),
            ),
            batch_records: r.add(
                "log_batch_records",
                "Records written with one sync",
                Histogram::new(exponential_buckets(1.0, 4.0, 8)),
            ),
            batch_bytes: r.add_with_unit(
                "log_batch",
                "Bytes written with one sync",
                Unit::Bytes,
                Histogram::new(exponential_buckets(512.0, 4.0, 9)),
            ),
            rewritten_bytes: r.add_with_unit(
                "log_rewritten",
                "Bytes of entries rewritten to free old segments",
                Unit::Bytes,
                Counter::default(),
            ),
            segments: r.add("log_segments", "Segment files in use", Gauge::default()),
            spares: r.add("log_spares", "Empty segment files kept for reuse", Gauge::default()),
            poisoned: r.add(
                "log_poisoned",
                "1 after a write or sync failed: the node must be restarted",
                Gauge::default(),
            ),
            queue_bytes: r.add_with_unit(
                "log_queue",
                "Bytes that wait for the writer",
                Unit::Bytes,
                Gauge::default(),
            ),
            cache_bytes: r.add_with_unit(
                "log_cache",
                "Bytes of recent log entries in memory",
                Unit::Bytes,
                Gauge::default(),
            ),
        })
    }
}
