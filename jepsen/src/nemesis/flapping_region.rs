//! The fault `partition:flapping-region`: the links of the region with the homes flap while the catalog changes. At its
//! end they fail one by one during another change, nodes of the region restart, and its home must serve.
//!
//! Promises: the region stays cut off until each of its nodes has served, or the time for that is over. The event that
//! ends the fault has the result, which the checker `cut-off` judges. Nothing is demanded while another fault has stopped
//! a node of the region, or has cut a link within it.

use std::time::Duration;

use fastrand::Rng;
use futures_util::future::{join, join_all};
use tetrarch_boxed::boxed;
use tokio::time::{Instant, sleep};

use super::partition::Partition;
use super::{Fault, FaultEffect, keyword, nodes};
use crate::cluster::{Cluster, HOME_REGION, LinkBlock};
use crate::history::Value;

/// The variant of `partition`.
pub(super) const VARIANT: &str = "flapping-region";
/// Its name in plans.
pub const FLAPPING_REGION: &str = "partition:flapping-region";
/// The field of the last event with the milliseconds until all nodes of the region had served.
pub const SERVED_MS: &str = "served-ms";
/// The field with the last failure, if they have not.
pub const STALLED: &str = "stalled";
/// The field with the nodes that were restarted.
pub const RESTARTED: &str = "restarted";

/// The time limit for the home to serve before the fault.
const CREATED_WITHIN: Duration = Duration::from_secs(20);
/// The time limit for it to serve while it is cut off. It is long, since several clusters may share a machine.
const SERVED_WITHIN: Duration = Duration::from_secs(60);
/// How long the links stay in one state, in milliseconds.
const FLAP_MS: std::ops::Range<u64> = 50..1200;
/// The time within which all links fail, in milliseconds: about that of a change of the catalog.
const SPREAD_MS: std::ops::Range<u64> = 1..200;

/// The fault of a region whose links flap, and whose nodes restart.
#[derive(Debug)]
pub(super) struct FlappingRegion {
    partition: Partition,
    inside: Vec<u32>,
    outside: Vec<u32>,
    /// The choices of the end, which gets no random numbers.
    rng: Rng,
}

impl FlappingRegion {
    pub(super) fn new() -> Self {
        let partition = Partition::new(Some(VARIANT));
        Self { partition, inside: Vec::new(), outside: Vec::new(), rng: Rng::with_seed(0) }
    }

    /// Opens all links for a while, and then blocks those of one outside node after the other, during a change of the
    /// catalog.
    async fn flap(&self, cluster: &Cluster, rng: &mut Rng) {
        self.partition.block_all(cluster, LinkBlock::Open);
        sleep(Duration::from_millis(rng.u64(FLAP_MS))).await;
        let spread = Duration::from_millis(rng.u64(SPREAD_MS));
        let mut cuts = Vec::new();
        for far in &self.outside {
            let wait = spread.mul_f64(rng.f64());
            cuts.push(async move {
                sleep(wait).await;
                self.partition.block_links_of(cluster, *far);
            });
        }
        let change = async {
            if let Some(node) = rng.choice(&self.outside) {
                // Its outcome is mostly unknown, since the home cannot confirm the fence.
                drop(cluster.fence_probe_home(*node, rng).await);
            }
        };
        join(join_all(cuts), change).await;
    }

    /// Kills and starts some or all nodes of the region; returns these.
    async fn restart(&self, cluster: &Cluster, rng: &mut Rng) -> Vec<u32> {
        let mut chosen = self.inside.clone();
        rng.shuffle(&mut chosen);
        if rng.u8(..3) == 0 {
            chosen.truncate(rng.usize(1..=chosen.len().max(1)));
        }
        let kills =
            chosen.iter().map(async |node| cluster.kill(*node).await.is_ok().then_some(*node));
        let killed: Vec<u32> = join_all(kills).await.into_iter().flatten().collect();
        let mut restarted = Vec::new();
        for node in killed {
            if cluster.start_node(node).await.is_ok() {
                restarted.push(node);
            }
        }
        restarted
    }

    /// Returns whether no other fault has stopped a node of the region, or cut a link within it.
    async fn is_intact(&self, cluster: &Cluster) -> bool {
        for node in &self.inside {
            let is_linked =
                self.inside.iter().all(|other| other == node || cluster.is_open(*node, *other));
            if !is_linked || !cluster.is_awake(*node).await {
                return false;
            }
        }
        true
    }

    /// Cuts the region off, restarts nodes, and waits for the home. Returns the fields that describe the result.
    async fn check(&self, cluster: &Cluster, rng: &mut Rng) -> Vec<(&'static str, Value)> {
        if !self.is_intact(cluster).await {
            return Vec::new();
        }
        self.flap(cluster, rng).await;
        let restarted = self.restart(cluster, rng).await;
        let began = Instant::now();
        let result = match cluster.wait_for_probe_home(&self.inside, SERVED_WITHIN).await {
            Ok(()) => {
                (SERVED_MS, i64::try_from(began.elapsed().as_millis()).unwrap_or(i64::MAX).into())
            }
            Err(why) => (STALLED, Value::Text(why)),
        };
        vec![(RESTARTED, nodes(&restarted)), result]
    }
}

#[boxed]
impl Fault for FlappingRegion {
    fn name(&self) -> &'static str {
        "partition"
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        self.rng = rng.fork();
        self.inside = cluster.regions().remove(HOME_REGION).unwrap_or_default();
        self.outside = cluster.nodes();
        self.outside.retain(|node| !self.inside.contains(node));
        let Some(node) = rng.choice(&self.inside).copied() else {
            return FaultEffect::skipped(keyword(VARIANT), "it needs regions: give --home");
        };
        if !self.is_intact(cluster).await {
            return FaultEffect::skipped(keyword(VARIANT), "another fault affects the region");
        }
        // An earlier period may have created it.
        let created = cluster.create_probe_home(node).await;
        if let Err(why) = cluster.wait_for_probe_home(&self.inside, CREATED_WITHIN).await {
            let why = format!(
                "the home does not serve before the fault: {why}; its creation: {created:?}"
            );
            return FaultEffect::skipped(keyword(VARIANT), why);
        }
        self.partition.begin(cluster, rng).await
    }

    async fn keep(&mut self, cluster: &Cluster, rng: &mut Rng) {
        loop {
            // A change that waits for the home must not make each flap long.
            let lasts = Duration::from_millis(rng.u64(FLAP_MS) + FLAP_MS.end);
            drop(tokio::time::timeout(lasts, self.flap(cluster, rng)).await);
            sleep(Duration::from_millis(rng.u64(FLAP_MS))).await;
        }
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        let mut rng = self.rng.fork();
        let result = self.check(cluster, &mut rng).await;
        let mut effect = self.partition.end(cluster).await;
        if let Value::Map(fields) = &mut effect.value {
            fields.extend(result.into_iter().map(|(name, value)| (keyword(name), value)));
        }
        effect
    }
}
