//! The metrics of the service: forwarded requests, and how often a request had to wait.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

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

/// The metrics of the service.
#[derive(Clone, Debug)]
pub struct ServiceMetrics {
    answered: Counter,
    not_sent: Counter,
    unknown: Counter,
    waits: Counter,
    overviews: Counter,
    pub(crate) memory: MemoryMetrics,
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
            memory: metrics.register(MemoryMetrics::new),
        }
    }

    pub(super) fn count_forward(&self, outcome: ForwardOutcome) {
        match outcome {
            ForwardOutcome::Answered => self.answered.inc(),
            ForwardOutcome::NotSent => self.not_sent.inc(),
            ForwardOutcome::Unknown => self.unknown.inc(),
        };
    }

    pub(super) fn computed_overview(&self) {
        self.overviews.inc();
    }

    pub(super) fn waited(&self) {
        self.waits.inc();
    }
}
