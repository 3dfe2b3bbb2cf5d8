//! Metrics of the requests to each namespace, of the machine, of backups and of fault tolerance. They are
//! read at each scrape.

use std::collections::HashMap;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::exemplar::Exemplar;
use prometheus_client::metrics::gauge::ConstGauge;

use tetrarch_admin::Admin;
use tetrarch_admin::health::MachineReport;
use tetrarch_runtime::metrics::{Metrics, NamesShown};
use tetrarch_service::request_counts::{NamespaceRequests, RequestTimes, bucket_ends};

/// The name of the namespaces together that have no counts of their own. No namespace can have it.
const OTHERS: &str = "(others)";

/// Reads the counts at each scrape.
#[derive(Debug)]
pub(crate) struct NamespaceCollector(Admin, NamesShown);

type MachineGauge = (&'static str, &'static str, fn(&MachineReport) -> Option<u64>);

const MACHINE: [MachineGauge; 8] = [
    (
        "disk_available_bytes",
        "Free bytes of the disk beyond its reserve, which writes may take",
        |m| Some(m.disk_usage?.available),
    ),
    ("disk_free_bytes", "Bytes that can still be written to the disk", |m| m.disk_free_bytes),
    ("disk_free_inodes", "Files that can still be created on the disk", |m| {
        Some(m.inodes.unwrap_or_default().0)
    }),
    (
        "disk_needed_bytes",
        "Disk space that the node needs: 2.5 times its live data, with its history and log",
        MachineReport::disk_needed_bytes,
    ),
    ("disk_total_inodes", "Inodes of the disk; 0 if it has no such limit", |m| {
        Some(m.inodes.unwrap_or_default().1)
    }),
    ("disk_total_bytes", "Size of the disk", |m| m.disk_total_bytes),
    ("data_bytes", "Bytes of the node's files", |m| m.data_bytes),
    ("memory_bytes", "Resident memory of the process", |m| m.memory_bytes),
];

impl NamespaceCollector {
    /// Registers the metrics.
    pub(crate) fn register(metrics: &Metrics, admin: &Admin) {
        let collector = Self(admin.clone(), metrics.names());
        metrics.register(|r| r.register_collector(Box::new(collector)));
    }

    fn counts(&self) -> Vec<(String, NamespaceRequests)> {
        let Some(catalog) = self.0.service().catalog() else { return Vec::new() };
        let (mut all, others) = self.0.service().request_counts().read(&catalog);
        if !self.1.get() {
            all.iter_mut().for_each(|(name, one)| *name = one.namespace.to_string());
        }
        if others.count() > 0 {
            all.push((OTHERS.to_owned(), others));
        }
        all
    }
}

/// Returns both kinds of requests with their names.
fn kinds(requests: &NamespaceRequests) -> [(&'static str, &RequestTimes); 2] {
    [("read", &requests.reads), ("write", &requests.writes)]
}

impl Collector for NamespaceCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        crate::handlers::node_metrics::encode(&self.0, self.1.get(), &mut encoder)?;
        let machine = self.0.machine();
        for (name, help, read) in MACHINE {
            if let Some(value) = read(&machine) {
                let encoder = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
                ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(encoder)?;
            }
        }
        if let Some(times) =
            tetrarch_admin::BackupRecords(self.0.service()).backup_times(machine.backups.as_ref())
        {
            super::last_backup::encode_metrics(times, &mut encoder)?;
        }
        if let Some(tolerance) = self.0.local_fault_tolerance() {
            super::tolerance::encode_metrics(&tolerance, &mut encoder)?;
        }
        let all = self.counts();
        let help = "Requests of clients at this node by namespace, kind and result";
        let mut family =
            encoder.encode_descriptor("namespace_requests", help, None, MetricType::Counter)?;
        for (namespace, requests) in &all {
            for (kind, times) in kinds(requests) {
                let succeeded = times.count().saturating_sub(times.failures);
                for (result, count) in [("ok", succeeded), ("failed", times.failures)] {
                    let labels =
                        [("namespace", namespace.as_str()), ("kind", kind), ("result", result)];
                    ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
                }
            }
        }
        let help =
            "Time from the headers of a request to the headers of its response, by namespace";
        let name = "namespace_request_seconds";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (namespace, requests) in &all {
            for (kind, times) in kinds(requests) {
                let labels = [("namespace", namespace.as_str()), ("kind", kind)];
                let mut metric = family.encode_family(&labels)?;
                let ends = bucket_ends().chain([f64::INFINITY]);
                let buckets: Vec<(f64, u64)> = ends.zip(times.buckets.iter().copied()).collect();
                let sum = std::time::Duration::from_micros(times.sum_us).as_secs_f64();
                let exemplars: Option<&HashMap<usize, Exemplar<NoLabelSet, f64>>> = None;
                metric.encode_histogram(sum, times.count(), &buckets, exemplars)?;
            }
        }
        Ok(())
    }
}
