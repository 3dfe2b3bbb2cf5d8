//! The metrics of the service: forwarded requests, fast paths, waits, and transactions across groups.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use tetrarch_runtime::metrics::{AddMetric, Metrics};

use crate::memory::MemoryMetrics;

/// The outcome of a forwarded request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ForwardOutcome {
    Answered,
    NotSent,
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ForwardLabel {
    result: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FastPathLabels {
    path: &'static str,
    event: &'static str,
}

/// The rare cases of the fast paths. `tetrarch-jepsen` reads them to prove that a run has met these cases.
#[derive(Clone, Debug)]
pub(crate) struct FastPathMetrics {
    pub(crate) forward_batch_lost: Counter,
    pub(crate) forward_batch_locked: Counter,
    pub(crate) relay_lost: Counter,
    pub(crate) detour_lost: Counter,
    pub(crate) txn_batch_lost: Counter,
    pub(crate) txn_batch_locked: Counter,
    pub(crate) first_pages_lost: Counter,
    pub(crate) first_pages_locked: Counter,
    pub(crate) near_reads: Counter,
    pub(crate) relayed_writes: Counter,
}

impl FastPathMetrics {
    fn new(metrics: &Metrics) -> Self {
        let help = "Times that a fast path had a `lost_reply` or met an `open_transaction`";
        let events: Family<FastPathLabels, Counter> =
            metrics.register(|r| r.add("fast_path_events", help, Family::default()));
        let counter = |path, event| events.get_or_create_owned(&FastPathLabels { path, event });
        let plain = |name, help| metrics.register(|r| r.add(name, help, Counter::default()));
        Self {
            near_reads: plain("etcd_near_reads", "Reads of etcd's API served for a near node"),
            relayed_writes: plain("relayed_writes", "Writes relayed for a node without a replica"),
            forward_batch_lost: counter("forward_batch", "lost_reply"),
            forward_batch_locked: counter("forward_batch", "open_transaction"),
            relay_lost: counter("relay", "lost_reply"),
            detour_lost: counter("detour", "lost_reply"),
            txn_batch_lost: counter("txn_batch", "lost_reply"),
            txn_batch_locked: counter("txn_batch", "open_transaction"),
            first_pages_lost: counter("first_pages", "lost_reply"),
            first_pages_locked: counter("first_pages", "open_transaction"),
        }
    }
}

/// The metrics of transactions across groups.
#[derive(Clone, Debug)]
pub struct TransactionMetrics {
    /// The committed transactions.
    pub committed: Counter,
    /// The commands that have met a lock.
    pub conflicts: Counter,
    pub(crate) batched: Counter,
    pub(crate) refused: Counter,
    pub(crate) resolved: Counter,
    pub(crate) intents: Gauge,
    pub(crate) oldest_seconds: Gauge<f64, AtomicU64>,
}

impl TransactionMetrics {
    fn new(metrics: &Metrics) -> Self {
        metrics.register(|r| Self {
            committed: r.add(
                "txn_across_groups",
                "Transactions across groups that this node has committed and finished",
                Counter::default(),
            ),
            batched: r.add(
                "txn_batched",
                "Transactions across groups that this node has committed in batches, since they contended for keys",
                Counter::default(),
            ),
            refused: r.add(
                "txn_refused",
                "Transactions across groups that this node has refused, since they could not get their keys in time",
                Counter::default(),
            ),
            conflicts: r.add(
                "txn_conflicts",
                "Commands that met the lock of a transaction at a group led here",
                Counter::default(),
            ),
            resolved: r.add(
                "txn_resolved",
                "Intents that this node has ended because their coordinator had left them",
                Counter::default(),
            ),
            intents: r.add("txn_intents", "Intents in the replicas here", Gauge::default()),
            oldest_seconds: r.add(
                "txn_oldest_seconds",
                "Age of the oldest intent in the replicas here",
                Gauge::default(),
            ),
        })
    }
}

/// The metrics of the service.
#[derive(Clone, Debug)]
pub struct ServiceMetrics {
    answered: Counter,
    not_sent: Counter,
    unknown: Counter,
    waits: Counter,
    overviews: Counter,
    pub(crate) fast_paths: FastPathMetrics,
    pub(crate) memory: MemoryMetrics,
    /// The metrics of transactions across groups.
    pub transactions: TransactionMetrics,
}

impl ServiceMetrics {
    /// Registers the metrics.
    pub fn new(metrics: &Metrics) -> Self {
        let (forwards, waits, overviews) = metrics.register(|r| {
            let forwards: Family<ForwardLabel, Counter> = r.add(
                "forwards",
                "Requests forwarded to another node, by outcome",
                Family::default(),
            );
            let help = "Times that a request waited for a leader or a newer catalog";
            let waits = r.add("waits", help, Counter::default());
            let help = "Overviews of the cluster that were computed for viewers";
            (forwards, waits, r.add("overviews", help, Counter::default()))
        });
        let counter = |result| forwards.get_or_create(&ForwardLabel { result }).clone();
        Self {
            answered: counter("answered"),
            not_sent: counter("not_sent"),
            unknown: counter("unknown"),
            waits,
            overviews,
            fast_paths: FastPathMetrics::new(metrics),
            memory: metrics.register(MemoryMetrics::new),
            transactions: TransactionMetrics::new(metrics),
        }
    }

    pub(super) fn count_forwards(&self, outcome: ForwardOutcome, requests: usize) {
        let counter = match outcome {
            ForwardOutcome::Answered => &self.answered,
            ForwardOutcome::NotSent => &self.not_sent,
            ForwardOutcome::Unknown => &self.unknown,
        };
        counter.inc_by(requests as u64);
    }

    /// Counts a computation of the overview.
    pub fn computed_overview(&self) {
        self.overviews.inc();
    }

    pub(super) fn waited(&self) {
        self.waits.inc();
    }
}
