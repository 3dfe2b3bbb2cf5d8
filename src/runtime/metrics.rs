//! The registry of the metrics that a node exposes at `/metrics`.
//!
//! Each module registers its own metrics, all with the prefix `tetrarch_`. This file owns the
//! registry and its text form.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::{Metric, Registry, Unit};

/// The metrics of one node.
#[derive(Clone, Debug)]
pub struct Metrics {
    registry: Arc<Mutex<Registry>>,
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
        Self { registry, names: NamesShown::default() }
    }
}

impl Metrics {
    /// Calls the closure with the registry, so that a module can register its metrics.
    pub fn register<T>(&self, register: impl FnOnce(&mut Registry) -> T) -> T {
        register(&mut self.registry.lock())
    }

    /// Returns what a collector asks before it gives out names of namespaces.
    pub fn names(&self) -> NamesShown {
        self.names.clone()
    }

    /// Returns the metrics in the OpenMetrics text format, with the names of namespaces if the reader may
    /// know all of them.
    pub fn text(&self, has_names: bool) -> String {
        let mut text = String::new();
        let registry = self.registry.lock();
        self.names.0.store(has_names, Ordering::Relaxed);
        // Writing to a string cannot fail, but an encoder may; the text is incomplete then.
        if let Err(error) = encode(&mut text, &registry) {
            tracing::error!(%error, "cannot encode the metrics");
        }
        text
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
        self.register(name, help, metric.clone());
        metric
    }

    fn add_with_unit<M: Metric + Clone>(
        &mut self,
        name: &str,
        help: &str,
        unit: Unit,
        metric: M,
    ) -> M {
        self.register_with_unit(name, help, unit, metric.clone());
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
}
