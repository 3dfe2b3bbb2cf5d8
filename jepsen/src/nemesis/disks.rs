//! Faults of disks and their contents: failing, slow and full disks, power failures and damaged
//! files.
//!
//! Promises: `installed` means that a sync or write was seen to fail or to be late, that the disk
//! is really full, that unsynced bytes were really lost, or that bytes of a file were changed.

use std::time::Duration;

use fastrand::Rng;
use tetrarch_boxed::boxed;
use tokio::time::{sleep, timeout};

use super::{Fault, FaultEffect, keyword, map, nodes, targets};
use crate::cluster::{Cluster, DAMAGES, DiskFault, InjectError, ShimCounts};
use crate::history::Value;

/// The disk faults. The first needs a separate file system for each node, the others need the shim.
pub(super) const DISKS: &[&str] = &["full", "sync-error", "sync-flaky", "slow-sync", "no-space"];
/// The nodes whose power fails.
pub(super) const POWERS: &[&str] = &["one", "minority", "majority", "all", "leaders"];

/// How long to wait until a fault takes effect. A cluster under load syncs far more often.
const EFFECT_WITHIN: Duration = Duration::from_secs(5);
/// How often the counters are read.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The fault of a disk that fails, is slow or is full.
#[derive(Debug)]
pub(super) struct Disk {
    fixed: Option<&'static str>,
    node: Option<u32>,
    value: Value,
}

impl Disk {
    pub(super) fn new(fixed: Option<&'static str>) -> Self {
        Self { fixed, node: None, value: Value::Nil }
    }
}

#[boxed]
impl Fault for Disk {
    fn name(&self) -> &'static str {
        "disk"
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        let kind = targets::variant(self.fixed, DISKS, rng);
        let variant = if rng.bool() { "leaders" } else { "one" };
        let node = targets::targets(cluster, variant, rng).await.first().copied().unwrap_or(0);
        self.value = map([("kind", keyword(kind)), ("node", i64::from(node).into())]);
        let value = self.value.clone();
        if !cluster.is_awake(node).await {
            return FaultEffect::skipped(value, format!("node {node} does not run"));
        }
        let before = cluster.shim_counts(node).await;
        let done = match kind {
            "full" => cluster.set_full(node, true).await,
            kind => cluster.set_disk(node, fault(kind, rng)).await,
        };
        self.node = Some(node);
        match done {
            Err(InjectError::Skipped(why)) => return FaultEffect::skipped(value, why),
            Err(InjectError::Failed(why)) => {
                drop(self.end(cluster).await);
                return FaultEffect::failed(value, why);
            }
            Ok(()) if kind == "full" => return FaultEffect::installed(value),
            Ok(()) => {}
        }
        let has_effect = |now: ShimCounts| match kind {
            "slow-sync" => now.syncs_delayed > before.syncs_delayed,
            "no-space" => now.writes_failed > before.writes_failed,
            _ => now.syncs_failed > before.syncs_failed,
        };
        let seen = async {
            while !has_effect(cluster.shim_counts(node).await) {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(EFFECT_WITHIN, seen).await.is_ok() {
            return FaultEffect::installed(value);
        }
        drop(self.end(cluster).await);
        FaultEffect::failed(value, "the node did not use its disk")
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        let Some(node) = self.node.take() else {
            return FaultEffect::skipped(self.value.clone(), "it was not there");
        };
        // One of the two does not apply; a failure to undo the other shows when the cluster heals.
        drop(cluster.set_disk(node, DiskFault::default()).await);
        drop(cluster.set_full(node, false).await);
        // A node stops when its disk fails, and an operator starts it again.
        if !cluster.runs(node).await {
            drop(cluster.start_node(node).await);
        }
        FaultEffect::installed(self.value.clone())
    }
}

/// Returns a random fault. It draws all numbers for every kind.
fn fault(kind: &str, rng: &mut Rng) -> DiskFault {
    let (slow, rare, seed) = (rng.u64(5..400), rng.i64(1_000..100_000), rng.u64(..));
    let plain = DiskFault { seed, ..DiskFault::default() };
    match kind {
        "sync-error" => DiskFault { sync_fails_ppm: 1_000_000, sync_fails_left: 1, ..plain },
        "sync-flaky" => DiskFault { sync_fails_ppm: rare, sync_fails_left: -1, ..plain },
        "slow-sync" => DiskFault { sync_delay: Duration::from_millis(slow), ..plain },
        _ => DiskFault { write_full_ppm: 1_000_000, ..plain },
    }
}

/// The fault of a power failure.
#[derive(Debug)]
pub(super) struct Power {
    fixed: Option<&'static str>,
}

impl Power {
    pub(super) fn new(fixed: Option<&'static str>) -> Self {
        Self { fixed }
    }
}

#[boxed]
impl Fault for Power {
    fn name(&self) -> &'static str {
        "power"
    }

    fn is_one_shot(&self) -> bool {
        true
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        let variant = targets::variant(self.fixed, POWERS, rng);
        let targets = targets::targets(cluster, variant, rng).await;
        FaultEffect::of_nodes(cluster.cut_power(&targets).await)
    }

    async fn end(&mut self, _cluster: &Cluster) -> FaultEffect {
        FaultEffect::skipped(Value::Nil, "the power is back")
    }
}

/// The fault of a damaged file: it is changed while its node is down.
#[derive(Debug)]
pub(super) struct Files {
    fixed: Option<&'static str>,
    node: Option<u32>,
}

impl Files {
    pub(super) fn new(fixed: Option<&'static str>) -> Self {
        Self { fixed, node: None }
    }
}

#[boxed]
impl Fault for Files {
    fn name(&self) -> &'static str {
        "files"
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        let kind = targets::variant(self.fixed, DAMAGES, rng);
        let node = targets::targets(cluster, "one", rng).await.first().copied().unwrap_or(0);
        match cluster.damage(node, kind, rng).await {
            Ok(damage) => {
                self.node = Some(node);
                FaultEffect::installed(map([
                    ("node", i64::from(node).into()),
                    ("kind", keyword(damage.kind)),
                    ("file", damage.file.into()),
                    ("offset", i64::try_from(damage.offset).unwrap_or(i64::MAX).into()),
                ]))
            }
            Err(InjectError::Skipped(why)) => FaultEffect::skipped(nodes(&[node]), why),
            Err(InjectError::Failed(why)) => {
                drop(cluster.start_node(node).await);
                FaultEffect::failed(nodes(&[node]), why)
            }
        }
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        let Some(node) = self.node.take() else {
            return FaultEffect::skipped(nodes(&[]), "it was not there");
        };
        match cluster.wait_for_damaged_node(node).await {
            Ok(outcome) => FaultEffect::installed(map([
                ("node", i64::from(node).into()),
                ("then", outcome.into()),
            ])),
            Err(miss) => FaultEffect::failed(nodes(&[node]), miss.to_string()),
        }
    }
}
