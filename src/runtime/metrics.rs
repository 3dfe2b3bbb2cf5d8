//! The registry of the metrics that a node exposes at `/metrics`.
//!
//! Each module registers its own metrics, all with the prefix `tetrarch_`. Only those of the process
//! have the names that all programs use. This file owns the registry and its text forms.

mod process;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::{Metric, Registry, Unit};

/// The metrics of one node.
#[derive(Clone, Debug)]
pub struct Metrics {
    registry: Arc<Mutex<Registry>>,
    /// The metrics of the process, if the node has one to itself.
    process: Arc<OnceLock<Registry>>,
    /// Whether the text that is being made has names of namespaces. It changes only while the registry is
    /// locked.
    names: NamesShown,
}

/// Tells a collector whether it may give out names of namespaces, or only their ids.
#[derive(Clone, Debug, Default)]
pub struct NamesShown(Arc<AtomicBool>);

impl NamesShown {
    /// Returns whether the reader of the text that is being made may know the names.
    pub fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Default for Metrics {
    fn default() -> Self {
        let registry = Arc::new(Mutex::new(Registry::with_prefix("tetrarch")));
        Self { registry, process: Arc::default(), names: NamesShown::default() }
    }
}

impl Metrics {
    /// Calls the closure with the registry, so that a module can register its metrics.
    pub fn register<T>(&self, register: impl FnOnce(&mut Registry) -> T) -> T {
        register(&mut self.registry.lock())
    }

    /// Adds the metrics of this process, which has just started. A simulated node has none.
    pub fn register_process(&self) {
        self.process.get_or_init(process::registry);
    }

    /// Returns what a collector asks before it gives out names of namespaces.
    pub fn names(&self) -> NamesShown {
        self.names.clone()
    }

    /// Returns the metrics in the OpenMetrics text format, with the names of namespaces if the reader may
    /// know all of them.
    pub fn text(&self, has_names: bool) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail, but an encoder may; the text is incomplete then.
        if let Err(error) = self.encode(&mut text, has_names) {
            tracing::error!(%error, "cannot encode the metrics");
        }
        text
    }

    /// Returns the samples of [`Self::text`] in the classic text format of Prometheus, version 0.0.4.
    pub fn classic_text(&self, has_names: bool) -> String {
        classic(&self.text(has_names))
    }

    fn encode(&self, text: &mut String, has_names: bool) -> fmt::Result {
        {
            let registry = self.registry.lock();
            self.names.0.store(has_names, Ordering::Relaxed);
            encode_registry(text, &registry)?;
        }
        if let Some(process) = self.process.get() {
            encode_registry(text, process)?;
        }
        encode_eof(text)
    }
}

/// Converts OpenMetrics to the classic format. That has no units and no end mark, and describes a counter
/// under the name of its samples, with `_total`.
fn classic(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len());
    let mut help = "";
    for line in open_metrics.lines() {
        let of = |kind| line.strip_prefix(kind).and_then(|rest: &str| rest.split_once(' '));
        if let Some((_, described)) = of("# HELP ") {
            help = described;
        } else if let Some((name, kind)) = of("# TYPE ") {
            let end = if kind == "counter" { "_total" } else { "" };
            text.push_str(&format!("# HELP {name}{end} {help}\n# TYPE {name}{end} {kind}\n"));
        } else if !line.starts_with('#') {
            text.extend([line, "\n"]);
        }
    }
    text
}

/// A metric that is described also while it has no sample, so that the text lists all metrics of a node.
#[derive(Debug)]
struct Described<M>(M);

impl<M: EncodeMetric> EncodeMetric for Described<M> {
    fn encode(&self, encoder: MetricEncoder<'_>) -> fmt::Result {
        self.0.encode(encoder)
    }

    fn metric_type(&self) -> MetricType {
        self.0.metric_type()
    }
}

/// Adds metrics to a registry, so that name, description and kind of a metric stand in one place.
pub trait AddMetric {
    /// Registers a metric and returns it.
    fn add<M: Metric + Clone>(&mut self, name: &str, help: &str, metric: M) -> M;

    /// Registers a metric whose name ends with its unit, and returns it.
    fn add_with_unit<M: Metric + Clone>(
        &mut self,
        name: &str,
        help: &str,
        unit: Unit,
        metric: M,
    ) -> M;
}

impl AddMetric for Registry {
    fn add<M: Metric + Clone>(&mut self, name: &str, help: &str, metric: M) -> M {
        self.register(name, help, Described(metric.clone()));
        metric
    }

    fn add_with_unit<M: Metric + Clone>(
        &mut self,
        name: &str,
        help: &str,
        unit: Unit,
        metric: M,
    ) -> M {
        self.register_with_unit(name, help, unit, Described(metric.clone()));
        metric
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_client::metrics::counter::Counter;

    #[test]
    fn metric_names_have_the_prefix() {
        let metrics = Metrics::default();
        let counter = metrics.register(|r| r.add("tries", "how often", Counter::<u64>::default()));
        counter.inc();
        assert!(metrics.text(true).contains("tetrarch_tries_total 1"));
    }

    #[test]
    fn the_classic_format_describes_counters_by_their_samples() {
        let metrics = Metrics::default();
        metrics.register(|r| {
            r.add_with_unit("sent", "What left", Unit::Bytes, Counter::<u64>::default()).inc();
            r.add("open", "What waits", prometheus_client::metrics::gauge::Gauge::<i64>::default());
        });
        let expected = [
            "# HELP tetrarch_sent_bytes_total What left.",
            "# TYPE tetrarch_sent_bytes_total counter",
            "tetrarch_sent_bytes_total 1",
            "# HELP tetrarch_open What waits.",
            "# TYPE tetrarch_open gauge",
            "tetrarch_open 0\n",
        ];
        assert_eq!(metrics.classic_text(true), expected.join("\n"));
    }
}
