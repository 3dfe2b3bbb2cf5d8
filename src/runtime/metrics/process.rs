//! The metrics of the process, under the names that the client libraries of Prometheus use.
//!
//! Promises: a value that the system does not tell is absent, not 0.

use std::fmt;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

use crate::clock::{Clock, SystemClock};
use crate::machine::memory_bytes;

/// Returns a registry with the metrics of this process, which has just started.
pub(super) fn registry() -> Registry {
    let mut registry = Registry::with_prefix("process");
    let started_s = SystemClock::default().wall_ms() / 1_000;
    registry.register_collector(Box::new(ProcessCollector { started_s }));
    registry
}

/// Asks the system at each scrape.
#[derive(Debug)]
struct ProcessCollector {
    started_s: u64,
}

impl Collector for ProcessCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        if let Ok(time) = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)) {
            let help = "Processor time of the process, in user and system mode";
            let metric =
                encoder.encode_descriptor("cpu_seconds", help, None, MetricType::Counter)?;
            ConstCounter::new(time.as_secs_f64()).encode(metric)?;
        }
        for (name, help, value) in [
            ("resident_memory_bytes", "Resident memory of the process", memory_bytes()),
            ("open_fds", "Open files and connections", open_files()),
            ("max_fds", "The limit of open files", getrlimit(Resource::Nofile).current),
            (
                "start_time_seconds",
                "When the process started, in seconds since 1970",
                Some(self.started_s),
            ),
        ] {
            if let Some(value) = value.and_then(|value| i64::try_from(value).ok()) {
                let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
                ConstGauge::new(value).encode(metric)?;
            }
        }
        Ok(())
    }
}

fn open_files() -> Option<u64> {
    let listed = std::fs::read_dir("/proc/self/fd").ok()?.count();
    // One of them is the directory that is being read.
    u64::try_from(listed.saturating_sub(1)).ok()
}
