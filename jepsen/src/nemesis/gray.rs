//! Gray failures: a minority of the nodes runs and sends heartbeats, but cannot do its work.
//!
//! Promises: `installed` means that a link was seen to hold back or delay data, a process to stop,
//! or a sync to be late. The faults of links leave the settings of `partition` and `packet` alone.

use std::time::Duration;

use fastrand::Rng;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use reqwest::Method;
use tetrarch_boxed::boxed;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::{Fault, FaultEffect, Outcome, keyword, map, nodes, targets};
use crate::api::{Api, Request};
use crate::cluster::{Cluster, DiskFault, InjectError, LinkCounts};
use crate::history::Value;

/// The name of the fault.
pub(crate) const GRAY: &str = "gray";
/// Nobody can connect to the node, but its own connections work.
pub(crate) const NO_INBOUND: &str = "no-inbound";
/// The node cannot connect to the others, but their connections to it work.
pub(crate) const NO_OUTBOUND: &str = "no-outbound";
/// Two nodes do not reach each other.
pub(crate) const LINK: &str = "link";
/// The node has less bandwidth than the clients of the others need.
pub(crate) const BANDWIDTH: &str = "bandwidth";
/// The node runs only for a small part of the time.
pub(crate) const CPU: &str = "cpu";
/// The syncs of the node are slow.
pub(crate) const DISK: &str = "disk";
/// All variants.
pub(crate) const VARIANTS: &[&str] = &[NO_INBOUND, NO_OUTBOUND, LINK, BANDWIDTH, CPU, DISK];

/// The bandwidth of a node in each direction: 1 Mbit/s.
const BYTES_PER_SECOND: u64 = 125_000;
/// The size of a write that saturates it.
const LOAD_BYTES: usize = 16_000;
/// The pause between two such writes, times the number of nodes: with three replicas, each node
/// must receive 2.5 Mbit/s.
const LOAD_PAUSE: Duration = Duration::from_millis(150);
/// The number of keys of these writes, so that every group has some.
const LOAD_KEYS: u32 = 64;
/// The time limit of such a write, which also limits how many are open.
const LOAD_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a throttled node is stopped, and how long it then runs: 5 % of the time.
const STOPPED: Duration = Duration::from_millis(475);
const RUNNING: Duration = Duration::from_millis(25);
/// The additional time of a sync: just below the second after which a node reports its disk.
const SYNC_DELAY: Duration = Duration::from_millis(900);
/// How long to wait until a fault takes effect. Nodes send and sync far more often.
const EFFECT_WITHIN: Duration = Duration::from_secs(4);
/// How often the counters are read.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The fault of nodes that half work.
#[derive(Debug)]
pub(crate) struct Gray {
    fixed: Option<&'static str>,
    variant: &'static str,
    /// The affected nodes; for [`LINK`], its two ends.
    nodes: Vec<u32>,
    /// The connections that deliver nothing, by the node that opens them and the one that accepts them.
    dropped: Vec<(u32, u32)>,
    /// The nodes that this fault, and not another one, may have stopped at the moment.
    stopped: Vec<u32>,
}

impl Gray {
    pub(crate) fn new(fixed: Option<&'static str>) -> Self {
        Self { fixed, variant: "", nodes: Vec::new(), dropped: Vec::new(), stopped: Vec::new() }
    }

    /// Begins a variant at these nodes.
    pub(crate) async fn begin_at(
        &mut self,
        cluster: &Cluster,
        variant: &'static str,
        nodes: Vec<u32>,
    ) -> FaultEffect {
        (self.variant, self.nodes) = (variant, nodes);
        let Err(error) = self.inject(cluster).await else {
            return FaultEffect::installed(self.value());
        };
        let outcome = match error {
            InjectError::Skipped(why) => Outcome::Skipped(why),
            InjectError::Failed(why) => Outcome::Failed(why),
        };
        FaultEffect { outcome, ..self.end(cluster).await }
    }

    fn value(&self) -> Value {
        map([("kind", keyword(self.variant)), ("nodes", nodes(&self.nodes))])
    }

    async fn inject(&mut self, cluster: &Cluster) -> Result<(), InjectError> {
        let all = cluster.nodes();
        if targets::minority(all.len()) == 0 {
            return Err(InjectError::Skipped("fewer than three nodes have no minority".into()));
        }
        for node in &self.nodes {
            if !cluster.is_awake(*node).await {
                return Err(InjectError::Skipped(format!("node {node} does not run")));
            }
        }
        let pairs = connections(self.variant, &self.nodes, &all);
        let shows: fn(LinkCounts, LinkCounts) -> bool = match self.variant {
            CPU => return self.throttle(cluster).await,
            DISK => return self.delay_syncs(cluster).await,
            BANDWIDTH => {
                for node in &self.nodes {
                    cluster.set_bandwidth(*node, Some(BYTES_PER_SECOND));
                }
                |before, now| now.treated > before.treated
            }
            _ => {
                self.dropped.clone_from(&pairs);
                pairs.iter().for_each(|(from, to)| cluster.set_drops_dialled(*from, *to, true));
                |before, now| now.withheld > before.withheld
            }
        };
        let has_effect = cluster.wait_for_link_counts(&pairs, EFFECT_WITHIN, shows).await;
        has_effect.then_some(()).ok_or(InjectError::Failed("the links were not used".into()))
    }

    /// Stops the nodes once, and lets them continue.
    async fn throttle(&mut self, cluster: &Cluster) -> Result<(), InjectError> {
        // The end of the fault may cancel this at any point.
        self.stopped.clone_from(&self.nodes);
        let pausing = join_all(self.nodes.iter().map(|node| cluster.pause(*node)));
        let (paused, ()) = tokio::join!(pausing, sleep(STOPPED));
        let mut results = paused.iter();
        self.stopped.retain(|_| results.next().is_some_and(Result::is_ok));
        self.resume(cluster).await;
        paused.into_iter().collect()
    }

    async fn resume(&mut self, cluster: &Cluster) {
        // Another fault may have killed a node.
        drop(join_all(self.stopped.iter().map(|node| cluster.resume(*node))).await);
        self.stopped.clear();
    }

    async fn delay_syncs(&self, cluster: &Cluster) -> Result<(), InjectError> {
        let delayed = async || {
            let counts = join_all(self.nodes.iter().map(|node| cluster.shim_counts(*node))).await;
            counts.iter().map(|counts| counts.syncs_delayed).sum::<i64>()
        };
        let before = delayed().await;
        let fault = DiskFault { sync_delay: SYNC_DELAY, ..DiskFault::default() };
        for node in &self.nodes {
            cluster.set_disk(*node, fault).await?;
        }
        let seen = async {
            while delayed().await <= before {
                sleep(POLL_INTERVAL).await;
            }
        };
        let idle = |_late| InjectError::Failed("the nodes did not use their disks".into());
        timeout(EFFECT_WITHIN, seen).await.map_err(idle)
    }
}

#[boxed]
impl Fault for Gray {
    fn name(&self) -> &'static str {
        GRAY
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        let variant = targets::variant(self.fixed, VARIANTS, rng);
        let nodes = match variant {
            LINK => targets::shuffled(cluster, rng).into_iter().take(2).collect(),
            _ => {
                targets::targets(cluster, if rng.bool() { "leaders" } else { "minority" }, rng)
                    .await
            }
        };
        self.begin_at(cluster, variant, nodes).await
    }

    async fn keep(&mut self, cluster: &Cluster, rng: &mut Rng) {
        match self.variant {
            BANDWIDTH => write_load(cluster, &self.nodes, rng).await,
            CPU => loop {
                sleep(RUNNING).await;
                // Another fault may stop or restart a node meanwhile.
                drop(self.throttle(cluster).await);
            },
            _ => std::future::pending().await,
        }
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        self.resume(cluster).await;
        for (from, to) in std::mem::take(&mut self.dropped) {
            cluster.set_drops_dialled(from, to, false);
        }
        for node in &self.nodes {
            cluster.set_bandwidth(*node, None);
            if self.variant == DISK {
                // A disk that stays slow is repaired when the cluster heals.
                drop(cluster.set_disk(*node, DiskFault::default()).await);
            }
        }
        FaultEffect::installed(self.value())
    }
}

/// Returns the connections that a variant affects, by the node that opens them and the one that
/// accepts them.
fn connections(variant: &str, sick: &[u32], all: &[u32]) -> Vec<(u32, u32)> {
    let pairs = all.iter().flat_map(|from| all.iter().map(move |to| (*from, *to)));
    let affected = pairs.filter(|(from, to)| match variant {
        _ if from == to => false,
        NO_OUTBOUND => sick.contains(from),
        LINK => sick.contains(from) && sick.contains(to),
        _ => sick.contains(to),
    });
    affected.collect()
}

/// Writes more than a limited node can receive, at all nodes but these, until it is dropped. The
/// writes go to the namespace `default`, and do not appear in the history.
pub(crate) async fn write_load(cluster: &Cluster, sick: &[u32], rng: &mut Rng) {
    let api = Api::new(cluster.urls(), LOAD_TIMEOUT).expect("the run has created such a client");
    let api = api.with_credentials(cluster.credentials());
    let mut starts = interval(LOAD_PAUSE / u32::try_from(api.nodes().len()).unwrap_or(1).max(1));
    starts.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut open = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(_) = open.next() => {}
            _ = starts.tick() => {
                let healthy: Vec<u32> = api.nodes().into_iter().filter(|it| !sick.contains(it)).collect();
                let mut value = vec![0; LOAD_BYTES];
                rng.fill(&mut value);
                let path = format!("/v1/ns/default/keys/gray-{}", rng.u32(..LOAD_KEYS));
                let request = Request::new(Method::PUT, path).body(value);
                open.extend(rng.choice(healthy).map(|node| api.send(node, request)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_variant_drops_its_connections() {
        assert_eq!(connections(NO_INBOUND, &[3], &[1, 2, 3]), [(1, 3), (2, 3)]);
        assert_eq!(connections(NO_OUTBOUND, &[3], &[1, 2, 3]), [(3, 1), (3, 2)]);
        assert_eq!(connections(LINK, &[3, 1], &[1, 2, 3]), [(1, 3), (3, 1)]);
        assert_eq!(connections(NO_INBOUND, &[4, 5], &[1, 2, 3, 4, 5]).len(), 8);
    }
}
