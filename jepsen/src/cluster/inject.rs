//! Injects faults into processes and links.
//!
//! Promises: a call returns whether the fault took effect; a fault without effect is an
//! [`InjectError`]. Only one task at a time changes a node.

use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::Signal;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{sleep, timeout};

use super::node::TestNode;
use super::{
    ClockFault, Cluster, DiskFault, LinkBlock, LinkCounts, LinkShape, ShimCounts, StallFault,
};

/// The time limit for a node to stop by itself; it aborts before that.
const STOPPED_WITHIN: Duration = Duration::from_secs(60);
/// How often the counters are read.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The last message of a node that has stopped because of a failure.
const FAILED_TEXT: &str = "error: the node had to stop";

/// Why a fault was not injected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InjectError {
    /// The fault does not apply to this node or at this moment.
    #[error("{0}")]
    Skipped(String),
    /// The fault was tried and had no effect.
    #[error("{0}")]
    Failed(String),
}

impl InjectError {
    pub(super) fn skipped<T>(why: impl Into<String>) -> Result<T, Self> {
        Err(Self::Skipped(why.into()))
    }

    pub(super) fn failed<T>(why: impl Into<String>) -> Result<T, Self> {
        Err(Self::Failed(why.into()))
    }
}

impl Cluster {
    /// Returns the state of a node, locked; fails if it has left, and on an attached cluster.
    pub(super) async fn test_node(
        &self,
        node: u32,
    ) -> Result<OwnedMutexGuard<TestNode>, InjectError> {
        match self.known_node(node) {
            Some(test_node) => Ok(test_node.lock_owned().await),
            None if self.growth.is_some() => {
                InjectError::skipped(format!("node {node} has left the cluster"))
            }
            None => InjectError::skipped(format!(
                "faults cannot be injected into an attached cluster (node {node})"
            )),
        }
    }

    /// Returns whether a node's process exists, paused or not.
    pub async fn runs(&self, node: u32) -> bool {
        match self.test_node(node).await {
            Ok(mut test_node) => test_node.runs(),
            Err(_) => false,
        }
    }

    /// Returns whether a node's process exists and is not paused.
    pub async fn is_awake(&self, node: u32) -> bool {
        match self.test_node(node).await {
            Ok(mut test_node) => {
                test_node.runs() && test_node.process.as_ref().is_some_and(|p| !p.is_paused())
            }
            Err(_) => false,
        }
    }

    /// Fails while the state of a damaged node is not decided. The other nodes detect that it has
    /// lost entries from what it has sent them before, most of which they keep in memory: none of
    /// them may be stopped before. The store guarantees no more
    /// (`src/consensus/membership/rollback_detector.rs`), so that the history would contain a loss
    /// that is not a bug.
    async fn check_may_disturb(&self, node: u32) -> Result<(), InjectError> {
        for (number, test_node) in
            self.test_nodes().into_iter().filter(|(number, _)| *number != node)
        {
            let mut test_node = test_node.lock().await;
            if self.has_unchecked_damage(&mut test_node).await {
                return InjectError::skipped(format!(
                    "node {node} must keep running until the damage of node {number} is detected"
                ));
            }
        }
        Ok(())
    }

    /// Returns whether it is not known yet if a damaged node can continue. A node that is ready has
    /// been accepted.
    pub(super) async fn has_unchecked_damage(&self, test_node: &mut TestNode) -> bool {
        if test_node.damage.is_some()
            && test_node.runs()
            && self.status_client.ready(&test_node.url()).await.is_ok()
        {
            test_node.damage = None;
        }
        test_node.damage.is_some()
    }

    /// Sends SIGKILL and waits until the process has ended.
    ///
    /// # Errors
    ///
    /// When the process does not run, or does not end.
    pub async fn kill(&self, node: u32) -> Result<(), InjectError> {
        self.check_may_disturb(node).await?;
        let mut test_node = self.test_node(node).await?;
        if !test_node.runs() {
            return InjectError::skipped(format!("node {node} does not run"));
        }
        if test_node.kill().await {
            Ok(())
        } else {
            InjectError::failed(format!("node {node} does not end after SIGKILL"))
        }
    }

    /// Sends SIGTERM, as an operator stops a node: it transfers its leaders and ends.
    ///
    /// # Errors
    ///
    /// When the process does not run, or does not end by itself.
    pub async fn terminate(&self, node: u32) -> Result<(), InjectError> {
        self.check_may_disturb(node).await?;
        let mut test_node = self.test_node(node).await?;
        if !test_node.runs() {
            return InjectError::skipped(format!("node {node} does not run"));
        }
        let Some(process) = &mut test_node.process else { return Ok(()) };
        if process.is_paused() {
            return InjectError::skipped(format!("node {node} is paused"));
        }
        process.signal(Signal::TERM);
        match process.gone(STOPPED_WITHIN).await {
            Some(_status) => {
                test_node.process = None;
                Ok(())
            }
            None => InjectError::failed(format!("node {node} does not stop")),
        }
    }

    /// Starts a stopped node. Does not wait until it is ready.
    ///
    /// # Errors
    ///
    /// When the process already runs or cannot be started.
    pub async fn start_node(&self, node: u32) -> Result<(), InjectError> {
        let mut test_node = self.test_node(node).await?;
        if test_node.runs() {
            return InjectError::skipped(format!("node {node} runs already"));
        }
        if let Some(why) = test_node.refuses_to_start() {
            return InjectError::skipped(format!("node {node} waits to be replaced: {why}"));
        }
        let started = test_node.start().await;
        started
            .or_else(|error| InjectError::failed(format!("node {node} cannot be started: {error}")))
    }

    /// Starts the nodes that had to stop, as their service manager would. A node whose disk has failed
    /// may end only after the fault, because it first answers its requests.
    pub async fn restart_failed_nodes(&self) {
        for (number, test_node) in self.test_nodes() {
            let has_failed = {
                let mut test_node = test_node.lock().await;
                !test_node.runs() && !test_node.leaves && test_node.tail().contains(FAILED_TEXT)
            };
            if has_failed {
                // A node that does not start is tried again when the cluster heals.
                drop(self.start_node(number).await);
            }
        }
    }

    /// Sends SIGSTOP and waits until the process is stopped.
    ///
    /// # Errors
    ///
    /// When the process does not run, is already paused, or does not stop.
    pub async fn pause(&self, node: u32) -> Result<(), InjectError> {
        let mut test_node = self.test_node(node).await?;
        if !test_node.runs() {
            return InjectError::skipped(format!("node {node} does not run"));
        }
        let Some(process) = &mut test_node.process else {
            return InjectError::skipped(format!("node {node} does not run"));
        };
        if process.is_paused() {
            return InjectError::skipped(format!("node {node} is paused already"));
        }
        if process.pause().await {
            Ok(())
        } else {
            InjectError::failed(format!("node {node} does not stop"))
        }
    }

    /// Sends SIGCONT, which has no effect on a process that is not paused.
    ///
    /// # Errors
    ///
    /// When the process does not run.
    pub async fn resume(&self, node: u32) -> Result<(), InjectError> {
        let mut test_node = self.test_node(node).await?;
        if !test_node.runs() {
            return InjectError::skipped(format!("node {node} does not run"));
        }
        if let Some(process) = &mut test_node.process {
            process.resume();
        }
        Ok(())
    }

    /// Sets the disk faults of a node.
    ///
    /// # Errors
    ///
    /// When the node has no shim.
    pub async fn set_disk(&self, node: u32, fault: DiskFault) -> Result<(), InjectError> {
        if fault != DiskFault::default() {
            self.check_may_disturb(node).await?;
        }
        match &self.test_node(node).await?.shim {
            Some(shim) => {
                shim.set_disk(fault).or_else(|error| InjectError::failed(error.to_string()))
            }
            None => InjectError::skipped("the nodes run without the fault shim"),
        }
    }

    /// Sets the clock faults of a node.
    ///
    /// # Errors
    ///
    /// When the node has no shim.
    pub async fn set_clock(&self, node: u32, fault: ClockFault) -> Result<(), InjectError> {
        match &self.test_node(node).await?.shim {
            Some(shim) => {
                shim.set_clock(fault).or_else(|error| InjectError::failed(error.to_string()))
            }
            None => InjectError::skipped("the nodes run without the fault shim"),
        }
    }

    /// Sets the thread stalls of a node.
    ///
    /// # Errors
    ///
    /// When the node has no shim.
    pub async fn set_stalls(&self, node: u32, fault: StallFault) -> Result<(), InjectError> {
        match &self.test_node(node).await?.shim {
            Some(shim) => {
                shim.set_stalls(fault).or_else(|error| InjectError::failed(error.to_string()))
            }
            None => InjectError::skipped("the nodes run without the fault shim"),
        }
    }

    /// Returns the counters of a node's shim.
    pub async fn shim_counts(&self, node: u32) -> ShimCounts {
        let counts = |test_node: OwnedMutexGuard<TestNode>| Some(test_node.shim.as_ref()?.counts());
        self.test_node(node).await.ok().and_then(counts).unwrap_or_default()
    }

    /// Fills a node's disk, or frees the space again.
    ///
    /// # Errors
    ///
    /// When the node has no separate disk, or the disk is not full afterwards.
    pub async fn set_full(&self, node: u32, full: bool) -> Result<(), InjectError> {
        if full {
            self.check_may_disturb(node).await?;
        }
        let test_node = self.test_node(node).await?;
        let Some(disk) = &test_node.disk else {
            return InjectError::skipped("the nodes have no separate disks");
        };
        let done = if full { disk.fill() } else { disk.free() };
        done.or_else(InjectError::failed)
    }

    /// Cuts the power of several nodes at once, and starts those that ran again when it is back:
    /// only synced data is left.
    pub async fn cut_power(&self, nodes: &[u32]) -> Vec<(u32, Result<(), InjectError>)> {
        let mut spared = Vec::new();
        for node in nodes {
            spared.push((*node, self.check_may_disturb(*node).await));
        }
        let mut cutting = Vec::new();
        for (node, spared) in spared {
            let test_node = match spared {
                Ok(()) => self.test_node(node).await,
                Err(miss) => Err(miss),
            };
            cutting.push(async move {
                match test_node {
                    Ok(mut test_node) => (node, test_node.lose_power().await),
                    Err(miss) => (node, Err(miss)),
                }
            });
        }
        join_all(cutting).await
    }

    /// Blocks or opens a directed link.
    pub fn set_block(&self, from: u32, to: u32, block: LinkBlock) {
        if let Some(link) = self.links.get(from, to) {
            link.set_block(block);
        }
    }

    /// Sets the shape of a directed link.
    pub fn set_shape(&self, from: u32, to: u32, shape: LinkShape) {
        if let Some(link) = self.links.get(from, to) {
            link.set_shape(shape);
        }
    }

    /// Sets whether the connections that one node opens, or has opened, to another deliver nothing.
    pub fn set_drops_dialled(&self, dialler: u32, listener: u32, drops: bool) {
        if let Some(link) = self.links.get(dialler, listener) {
            link.set_drops_dialled(drops);
        }
    }

    /// Sets the bytes per second that a node can send to all others, and those that it can receive.
    pub fn set_bandwidth(&self, node: u32, rate: Option<u64>) {
        self.links.set_bandwidth(node, rate);
    }

    /// Returns whether a directed link is not blocked.
    pub fn is_open(&self, from: u32, to: u32) -> bool {
        self.links.get(from, to).is_some_and(|link| link.settings().block == LinkBlock::Open)
    }

    /// Opens all links.
    pub fn open_links(&self) {
        self.links.iter().for_each(|(_, link)| link.set_block(LinkBlock::Open));
    }

    /// Returns the counters of a directed link.
    pub fn link_counts(&self, from: u32, to: u32) -> LinkCounts {
        self.links.get(from, to).map(super::network::links::Link::counts).unwrap_or_default()
    }

    /// Returns whether single packets can be lost, reordered and duplicated.
    pub fn has_packets(&self) -> bool {
        self.backend == "namespaces"
    }

    /// Waits, within a time limit, until the counters of one of the links fulfil the condition.
    pub async fn wait_for_link_counts(
        &self,
        links: &[(u32, u32)],
        within: Duration,
        shows: impl Fn(LinkCounts, LinkCounts) -> bool,
    ) -> bool {
        let before: Vec<_> = links.iter().map(|(from, to)| self.link_counts(*from, *to)).collect();
        let seen = async {
            loop {
                for ((from, to), before) in links.iter().zip(&before) {
                    if shows(*before, self.link_counts(*from, *to)) {
                        return;
                    }
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(within, seen).await.is_ok()
    }
}

impl TestNode {
    async fn lose_power(&mut self) -> Result<(), InjectError> {
        if self.disk.is_none() {
            return InjectError::skipped("the nodes have no separate disks");
        }
        if !self.runs() {
            return InjectError::skipped(format!("node {} does not run", self.number));
        }
        if !self.kill().await {
            return InjectError::failed(format!("node {} does not end after SIGKILL", self.number));
        }
        let Some(disk) = &mut self.disk else { return Ok(()) };
        let cut = disk.cut_power().await;
        let returned = disk.power_returns().await;
        let started = self.start().await.map_err(|error| error.to_string());
        cut.and(returned).and(started).or_else(InjectError::failed)
    }
}
