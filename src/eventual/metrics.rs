//! Metrics of the shards, read from them at each scrape of `/metrics`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use super::shard::Shard;
use super::shards::Shards;
use tetrarch_runtime::metrics::{Metrics, NamesShown};

/// Reads the shards' statistics at each scrape.
#[derive(Debug)]
pub struct ShardCollector {
    shards: Weak<Shards>,
    names: NamesShown,
}

type ShardGauge = (&'static str, &'static str, fn(&Shard) -> u64);

const GAUGES: [ShardGauge; 20] = [
    ("eventual_ops", "Operations applied since the start", |s| {
        s.inner.counts.ops.load(Ordering::Relaxed)
    }),
    ("eventual_batches", "Batches flushed since the start", |s| {
        s.inner.counts.batches.load(Ordering::Relaxed)
    }),
    ("eventual_refused", "Writes refused because of overload", |s| {
        s.inner.counts.refused.load(Ordering::Relaxed)
    }),
    ("eventual_skewed_ops", "Operations with timestamps far ahead of this node's clock", |s| {
        s.inner.counts.skewed.load(Ordering::Relaxed)
    }),
    ("eventual_forks", "New actors because other nodes knew more of the old one", |s| {
        s.inner.counts.forks.load(Ordering::Relaxed)
    }),
    ("eventual_log_bytes", "Bytes of the namespace's log", |s| {
        s.inner.counts.log_bytes.load(Ordering::Relaxed)
    }),
    ("eventual_distrusted", "Digests that did not match their rows at the last audit", |s| {
        s.inner.counts.bad_buckets.load(Ordering::Relaxed)
    }),
    ("eventual_cells", "Stored entries; a set or map has one for each element", |s| {
        s.stats().cells
    }),
    ("eventual_bytes", "Bytes of the stored entries", |s| s.stats().bytes),
    ("eventual_siblings", "Registers with concurrent versions", |s| s.stats().siblings),
    ("eventual_open_losses", "Writes removed unseen, not yet final", |s| s.stats().marks),
    ("eventual_open_removals", "Removals whose outcome is not final", |s| s.stats().open_removals),
    ("eventual_untracked_removals", "Removals since the start whose loss is not reported", |s| {
        s.inner.counts.untracked.load(Ordering::Relaxed)
    }),
    ("eventual_ttl_keys", "Stored keys with a TTL, including expired ones", |s| s.stats().expiring),
    ("eventual_expired", "Expiries that this node has written since the start", |s| {
        s.inner.counts.expired.load(Ordering::Relaxed)
    }),
    ("eventual_lost", "Lost writes that are recorded", |s| s.stats().lost),
    ("eventual_duplicates", "Second executions of keyed requests found since the start", |s| {
        s.inner.counts.duplicates.load(Ordering::Relaxed)
    }),
    ("eventual_without_effect", "Writes that the visible values do not build on", |s| {
        s.stats().without_effect
    }),
    ("eventual_lag_ops", "Operations that other nodes have and this node lacks", Shard::lag_ops),
    ("eventual_actors", "Actors in the namespace's vector", |s| s.vector().0.len() as u64),
];

impl ShardCollector {
    /// Registers the metrics of these shards.
    pub fn register(metrics: &Metrics, shards: &Arc<Shards>) {
        let collector = Self { shards: Arc::downgrade(shards), names: metrics.names() };
        metrics.register(|r| r.register_collector(Box::new(collector)));
    }
}

impl Collector for ShardCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let Some(shards) = self.shards.upgrade() else { return Ok(()) };
        let value = |value: u64| ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
        let all = shards.all();
        let names = if self.names.get() { shards.names() } else { BTreeMap::new() };
        for (name, help, read) in GAUGES {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for shard in &all {
                let id = shard.namespace();
                let name = names.get(&id).cloned().unwrap_or_default();
                let labels = [("namespace", id.to_string()), ("name", name)];
                value(read(shard)).encode(family.encode_family(&labels)?)?;
            }
        }
        let name = "eventual_clock_lead_ms";
        let help = "Milliseconds by which this node's clock is ahead of the others";
        let encoder = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        value(shards.clock_lead_ms()).encode(encoder)
    }
}
