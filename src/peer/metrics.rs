//! Metrics of the peer transport at `/metrics`.
//!
//! Labels are node ids, of which a cluster has few. Relies on `runtime::metrics`.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use super::{Priority, Suspicion};
use tetrarch_model::NodeId;
use tetrarch_runtime::metrics::{AddMetric, Metrics};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PeerLabel {
    peer: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct QueueLabels {
    peer: u64,
    lane: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SuspicionLabels {
    peer: u64,
    reason: &'static str,
}

/// Metrics of all connections of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct PeerMetrics {
    connected: Family<PeerLabel, Gauge>,
    queue_bytes: Family<QueueLabels, Gauge>,
    reconnects: Family<PeerLabel, Counter>,
    suspected: Family<PeerLabel, Gauge>,
    suspicions: Family<SuspicionLabels, Counter>,
    /// Frames written to all peers.
    pub(super) frames_sent: Counter,
    /// Frames read from all peers.
    pub(super) frames_received: Counter,
    /// Bytes written to all peers.
    pub(super) bytes_sent: Counter,
    /// Bytes read from all peers.
    pub(super) bytes_received: Counter,
    /// Calls and bulk transfers rejected here because of overload.
    pub(super) overloaded: Counter,
    /// Time from a call to its reply.
    pub(super) round_trip: Histogram,
}

impl PeerMetrics {
    /// Registers the metrics.
    pub fn new(metrics: &Metrics) -> Self {
        metrics.register(|registry| {
            let r = registry.sub_registry_with_prefix("peer");
            Self {
                connected: r.add(
                    "connected",
                    "1 while this node's connection to the peer is up",
                    Family::default(),
                ),
                queue_bytes: r.add(
                    "queue_bytes",
                    "Bytes that wait to be written",
                    Family::default(),
                ),
                reconnects: r.add("reconnects", "Connections made to the peer", Family::default()),
                suspected: r.add(
                    "suspected",
                    "1 while the peer seems to be down",
                    Family::default(),
                ),
                suspicions: r.add(
                    "suspicions",
                    "Times that the peer was found dead or silent",
                    Family::default(),
                ),
                frames_sent: r.add("frames_sent", "Frames written", Counter::default()),
                frames_received: r.add("frames_received", "Frames read", Counter::default()),
                bytes_sent: r.add("bytes_sent", "Bytes written", Counter::default()),
                bytes_received: r.add("bytes_received", "Bytes read", Counter::default()),
                overloaded: r.add(
                    "overloaded",
                    "Calls refused here for overload",
                    Counter::default(),
                ),
                // 20 us to 10 s, in factors of 2.
                round_trip: r.add(
                    "round_trip_seconds",
                    "Time from a call to its response",
                    Histogram::new(exponential_buckets(0.000_02, 2.0, 20)),
                ),
            }
        })
    }

    pub(super) fn set_connected(&self, peer: NodeId, connected: bool) {
        self.connected.get_or_create(&PeerLabel { peer: peer.0 }).set(i64::from(connected));
    }

    pub(super) fn count_connection(&self, peer: NodeId) {
        self.reconnects.get_or_create(&PeerLabel { peer: peer.0 }).inc();
    }

    pub(super) fn set_suspected(&self, peer: NodeId, suspected: bool) {
        self.suspected.get_or_create(&PeerLabel { peer: peer.0 }).set(i64::from(suspected));
    }

    pub(super) fn count_suspicion(&self, peer: NodeId, suspicion: Suspicion) {
        let labels = SuspicionLabels { peer: peer.0, reason: suspicion.name() };
        self.suspicions.get_or_create(&labels).inc();
    }

    /// Returns the gauges of one peer's queues, both directions together.
    pub(super) fn queue_gauges(&self, peer: NodeId) -> QueueGauges {
        let gauge = |priority: Priority| {
            let labels = QueueLabels { peer: peer.0, lane: priority.name() };
            self.queue_bytes.get_or_create(&labels).clone()
        };
        QueueGauges { control: gauge(Priority::Control), data: gauge(Priority::Data) }
    }
}

/// Queued bytes of one peer, by priority.
#[derive(Clone, Debug, Default)]
pub(super) struct QueueGauges {
    control: Gauge,
    data: Gauge,
}

impl QueueGauges {
    fn gauge(&self, priority: Priority) -> &Gauge {
        match priority {
            Priority::Control => &self.control,
            Priority::Data => &self.data,
        }
    }

    pub(super) fn add(&self, priority: Priority, bytes: usize) {
        self.gauge(priority).inc_by(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    pub(super) fn remove(&self, priority: Priority, bytes: usize) {
        self.gauge(priority).dec_by(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
}
