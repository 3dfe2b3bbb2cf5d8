//! Faults of processes: kills, pauses, planned stops and restart loops.
//!
//! Promises: an event follows only after a killed process was seen dead, or a paused one stopped.
//! Nodes that another fault has stopped are not touched.

use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use tetrarch_boxed::boxed;
use tokio::time::sleep;

use super::{Fault, FaultEffect, nodes, targets};
use crate::cluster::{Cluster, InjectError};

/// The nodes to kill. `elected` kills the node that leads most groups, and then the new leader.
pub(super) const KILLS: &[&str] = &["one", "minority", "majority", "all", "leaders", "elected"];
/// The nodes to pause.
pub(super) const PAUSES: &[&str] = &["one", "minority", "majority", "all", "leaders"];
/// The nodes to stop as planned.
pub(super) const TRANSFERS: &[&str] = &["leaders", "one"];
/// The nodes to restart in a loop.
pub(super) const RESTARTS: &[&str] = &["one", "leaders"];

/// How long a node of a restart loop runs, in milliseconds: from before it listens to after it
/// leads.
const LIVES: std::ops::Range<u64> = 20..3000;

/// The fault of SIGKILL; killed nodes are started again at the end.
#[derive(Debug)]
pub(super) struct Kill {
    fixed: Option<&'static str>,
    dead: Vec<u32>,
}

impl Kill {
    pub(super) fn new(fixed: Option<&'static str>) -> Self {
        Self { fixed, dead: Vec::new() }
    }

    /// Kills all nodes at the same moment, as far as one process can.
    async fn kill(
        &mut self,
        cluster: &Cluster,
        targets: &[u32],
    ) -> Vec<(u32, Result<(), InjectError>)> {
        let killing = targets.iter().map(async |node| (*node, cluster.kill(*node).await));
        let killed = join_all(killing).await;
        self.dead.extend(killed.iter().filter(|(_, result)| result.is_ok()).map(|(node, _)| *node));
        killed
    }
}

#[boxed]
impl Fault for Kill {
    fn name(&self) -> &'static str {
        "kill"
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        let variant = targets::variant(self.fixed, KILLS, rng);
        let before = cluster.leaders().await;
        let first = if variant == "elected" { "leaders" } else { variant };
        let targets = targets::targets(cluster, first, rng).await;
        let mut killed = self.kill(cluster, &targets).await;
        // With three nodes the second kill leaves no majority, which is intended.
        if variant == "elected"
            && let Some(old) = self.dead.first().copied()
            && let Some(new) = targets::elected(cluster, &before, old).await
        {
            killed.extend(self.kill(cluster, &[new]).await);
        }
        FaultEffect::of_nodes(killed)
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        start(cluster, std::mem::take(&mut self.dead)).await
    }
}

async fn start(cluster: &Cluster, dead: Vec<u32>) -> FaultEffect {
    let starting = dead.iter().map(async |node| (*node, cluster.start_node(*node).await));
    FaultEffect::of_nodes(join_all(starting).await)
}

/// The fault of a planned stop: the node transfers its groups to others, and they return to it
/// after its start. The store has no request that transfers a leader; operators do it in this way.
#[derive(Debug)]
pub(super) struct Transfer {
    fixed: Option<&'static str>,
    node: Option<u32>,
}

impl Transfer {
    pub(super) fn new(fixed: Option<&'static str>) -> Self {
        Self { fixed, node: None }
    }
}

#[boxed]
impl Fault for Transfer {
    fn name(&self) -> &'static str {
        "transfer"
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        let variant = targets::variant(self.fixed, TRANSFERS, rng);
        let targets = targets::targets(cluster, variant, rng).await;
        let Some(node) = targets.first().copied() else {
            return FaultEffect::skipped(nodes(&[]), "no node can be stopped");
        };
        let stopped = cluster.terminate(node).await;
        self.node = stopped.is_ok().then_some(node);
        FaultEffect::of_nodes(vec![(node, stopped)])
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        start(cluster, self.node.take().into_iter().collect()).await
    }
}

/// The fault of SIGSTOP; paused nodes continue at the end.
#[derive(Debug)]
pub(super) struct Pause {
    fixed: Option<&'static str>,
    paused: Vec<u32>,
}

impl Pause {
    pub(super) fn new(fixed: Option<&'static str>) -> Self {
        Self { fixed, paused: Vec::new() }
    }
}

#[boxed]
impl Fault for Pause {
    fn name(&self) -> &'static str {
        "pause"
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        let variant = targets::variant(self.fixed, PAUSES, rng);
        let targets = targets::targets(cluster, variant, rng).await;
        let pausing = targets.iter().map(async |node| (*node, cluster.pause(*node).await));
        let paused = join_all(pausing).await;
        self.paused = paused.iter().filter(|(_, r)| r.is_ok()).map(|(node, _)| *node).collect();
        FaultEffect::of_nodes(paused)
    }

    fn paused_node(&self) -> Option<u32> {
        self.paused.first().copied()
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        let paused = std::mem::take(&mut self.paused);
        let resuming = paused.iter().map(async |node| (*node, cluster.resume(*node).await));
        FaultEffect::of_nodes(join_all(resuming).await)
    }
}

/// The fault of a restart loop: it kills and starts a node repeatedly, after random times.
#[derive(Debug)]
pub(super) struct Restarts {
    fixed: Option<&'static str>,
    node: Option<u32>,
    kills: i64,
    /// Whether a kill is not complete: the end of the period cancels the loop at any point.
    is_killing: bool,
}

impl Restarts {
    pub(super) fn new(fixed: Option<&'static str>) -> Self {
        Self { fixed, node: None, kills: 0, is_killing: false }
    }
}

#[boxed]
impl Fault for Restarts {
    fn name(&self) -> &'static str {
        "restarts"
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        let variant = targets::variant(self.fixed, RESTARTS, rng);
        let targets = targets::targets(cluster, variant, rng).await;
        (self.node, self.kills) = (None, 0);
        let Some(node) = targets.first().copied() else {
            return FaultEffect::skipped(nodes(&[]), "no node can be restarted");
        };
        let killed = cluster.kill(node).await;
        if killed.is_ok() {
            (self.node, self.kills) = (Some(node), 1);
        }
        FaultEffect::of_nodes(vec![(node, killed)])
    }

    async fn keep(&mut self, cluster: &Cluster, rng: &mut Rng) {
        let Some(node) = self.node else { return std::future::pending().await };
        loop {
            // Another fault may also start or kill the node; a restart is then still a restart.
            drop(cluster.start_node(node).await);
            sleep(Duration::from_millis(rng.u64(LIVES))).await;
            self.is_killing = true;
            self.kills += i64::from(cluster.kill(node).await.is_ok());
            self.is_killing = false;
        }
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        let Some(node) = self.node.take() else {
            return FaultEffect::skipped(nodes(&[]), "it was not there");
        };
        // A process that was sent SIGKILL still runs for a moment, and would not be started again.
        if std::mem::take(&mut self.is_killing) {
            self.kills += i64::from(cluster.kill(node).await.is_ok());
        }
        if !cluster.runs(node).await {
            drop(cluster.start_node(node).await);
        }
        let value = super::map([("node", i64::from(node).into()), ("kills", self.kills.into())]);
        FaultEffect::installed(value)
    }
}
