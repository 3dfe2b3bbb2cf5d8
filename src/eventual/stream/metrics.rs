//! Metrics of the replication streams.
//!
//! Labels are node ids and a few fixed words, never namespaces: there may be thousands of those.
//! Relies on `runtime::metrics`.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use tetrarch_model::NodeId;
use tetrarch_runtime::metrics::{AddMetric, Metrics};

/// The label of a peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct PeerLabel {
    /// Its node id.
    pub peer: u64,
}

/// The label of a kind of bytes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct KindLabel {
    /// `ops`, `vectors` or `rows`.
    pub kind: &'static str,
}

/// What the bytes on a stream are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Operations.
    Ops,
    /// Requests, vectors and credit.
    Vectors,
    /// State syncs.
    Rows,
}

/// Metrics of all streams of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct StreamMetrics {
    /// Bytes sent, by kind.
    bytes_sent: Family<KindLabel, Counter>,
    /// Operations that a peer lacks.
    lag_ops: Family<PeerLabel, Gauge>,
    /// For how long a peer has lacked operations.
    lag_seconds: Family<PeerLabel, Gauge>,
    /// Received operations that were already known.
    pub(super) redundant: Counter,
    /// Received operations that were new.
    pub(super) received: Counter,
    /// Operations that came directly from another site, new or not.
    pub(super) cross_site: Counter,
    /// Operations that wait for others, or for the time of their timestamps.
    pub(super) held: Gauge,
    /// Streams that ended because too many operations would have waited.
    pub(super) overflows: Counter,
    /// Streams that ended with an invalid message.
    pub(super) broken: Counter,
    /// State syncs that were completed here.
    pub(super) state_syncs: Counter,
    /// State syncs that were aborted here.
    pub(super) state_syncs_cut: Counter,
    /// State syncs that began here.
    pub(super) state_syncs_begun: Counter,
    /// Namespaces in which replicas have the same operations but different rows.
    pub(super) diverged: Gauge,
    /// Actors whose clocks are ahead.
    pub(super) skewed: Gauge,
}

impl Default for StreamMetrics {
    /// Returns metrics that nothing exposes.
    fn default() -> Self {
        Self::new(&Metrics::default())
    }
}

impl StreamMetrics {
    /// Creates and registers the metrics.
    pub fn new(metrics: &Metrics) -> Self {
        metrics.register(|registry| {
            let r = registry.sub_registry_with_prefix("convergence");
            Self {
                bytes_sent: r.add(
                    "bytes_sent",
                    "Bytes sent on streams, by kind",
                    Family::default(),
                ),
                lag_ops: r.add("lag_ops", "Operations that the peer lacks", Family::default()),
                lag_seconds: r.add(
                    "lag_seconds",
                    "Seconds for which the peer has lacked operations",
                    Family::default(),
                ),
                redundant: r.add(
                    "redundant_ops",
                    "Received operations that were already known",
                    Counter::default(),
                ),
                received: r.add(
                    "received_ops",
                    "Received operations that were new",
                    Counter::default(),
                ),
                cross_site: r.add(
                    "cross_site_ops",
                    "Operations received from another site",
                    Counter::default(),
                ),
                held: r.add("held_ops", "Operations that wait for others", Gauge::default()),
                overflows: r.add(
                    "hold_overflows",
                    "Streams ended because too many operations would have waited",
                    Counter::default(),
                ),
                broken: r.add(
                    "broken_streams",
                    "Streams that broke the protocol",
                    Counter::default(),
                ),
                state_syncs: r.add("state_syncs", "State syncs completed here", Counter::default()),
                state_syncs_cut: r.add(
                    "state_syncs_cut",
                    "State syncs aborted here",
                    Counter::default(),
                ),
                state_syncs_begun: r.add(
                    "state_syncs_begun",
                    "State syncs that began here",
                    Counter::default(),
                ),
                diverged: r.add(
                    "diverged",
                    "Namespaces whose replicas have the same operations but different rows",
                    Gauge::default(),
                ),
                skewed: r.add("skewed_actors", "Actors whose clocks are ahead", Gauge::default()),
            }
        })
    }

    /// Counts sent bytes.
    pub(super) fn sent(&self, kind: Kind, bytes: usize) {
        let kind = match kind {
            Kind::Ops => "ops",
            Kind::Vectors => "vectors",
            Kind::Rows => "rows",
        };
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        self.bytes_sent.get_or_create(&KindLabel { kind }).inc_by(bytes);
    }

    /// Sets what a peer lacks, over all namespaces.
    pub(super) fn lag(&self, peer: NodeId, ops: u64, seconds: u64) {
        let label = PeerLabel { peer: peer.0 };
        self.lag_ops.get_or_create(&label).set(i64::try_from(ops).unwrap_or(i64::MAX));
        self.lag_seconds.get_or_create(&label).set(i64::try_from(seconds).unwrap_or(i64::MAX));
    }

    /// Removes the metrics of a peer that has left or is no longer linked.
    pub(super) fn forget(&self, peer: NodeId) {
        let label = PeerLabel { peer: peer.0 };
        self.lag_ops.remove(&label);
        self.lag_seconds.remove(&label);
    }

    /// Returns whether there is a lag metric for a peer.
    #[cfg(test)]
    pub(super) fn has_lag_of(&self, peer: NodeId) -> bool {
        self.lag_ops.get(&PeerLabel { peer: peer.0 }).is_some()
    }

    /// Returns the bytes sent so far for operations, vectors and rows.
    #[cfg(test)]
    pub(crate) fn bytes_sent(&self) -> [u64; 3] {
        ["ops", "vectors", "rows"]
            .map(|kind| self.bytes_sent.get_or_create(&KindLabel { kind }).get())
    }

    /// Returns how many received operations were already known, and how many were new.
    #[cfg(test)]
    pub(crate) fn redundant_and_new(&self) -> (u64, u64) {
        (self.redundant.get(), self.received.get())
    }
}
