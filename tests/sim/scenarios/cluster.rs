//! The cluster of a scenario: sends its requests and injects its failures.
//!
//! Promises: a failure of a leader that does not lead to the election of another node fails the
//! scenario. Relies on: `World`, and on all clients of a scenario running in one task.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tetrarch::model::{GroupId, NodeId};
use tetrarch::peer::Channel;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::call::{Call, key_path};
use crate::simulation::availability::have_preferred_leaders;
use crate::simulation::node_run::NodeRun;
use crate::simulation::plan::CrashKind;
use crate::simulation::request::{Response, exchange};
use crate::simulation::run::{eventually, have_leaders};
use crate::simulation::world::World;

/// The pause of a client before it repeats a request.
pub const RETRY: Duration = Duration::from_millis(50);

/// The time within which a request that is repeated must be decided.
const DECISION_MAX: Duration = Duration::from_secs(60);

/// How a node fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The power fails; the node starts again from its disk.
    Crash,
    /// The node exchanges nothing with nodes or clients. At the end it gets the waiting requests
    /// of clients before the news of the other nodes. Unlike in a stopped process, its timers run.
    Pause,
    /// The node exchanges nothing with other nodes, but answers clients.
    Partition,
}

impl Failure {
    /// All kinds of failures.
    pub const ALL: [Self; 3] = [Self::Crash, Self::Pause, Self::Partition];
}

/// A failure that is in force.
#[derive(Debug)]
#[must_use = "pass it to `Cluster::recover`"]
pub struct Outage {
    /// The node that has failed.
    pub node: u64,
}

/// A running cluster.
pub struct Cluster {
    /// The nodes, their disks and the network.
    pub world: Arc<World>,
    paused: watch::Sender<BTreeSet<u64>>,
    idempotency_keys: Cell<u64>,
}

impl Cluster {
    /// Starts all nodes.
    pub fn start_nodes(world: Arc<World>) -> Self {
        world.reset_links();
        let cluster =
            Self { world, paused: watch::Sender::default(), idempotency_keys: Cell::new(0) };
        for node in cluster.nodes() {
            cluster.world.start_node(node);
        }
        cluster
    }

    /// Starts all nodes, and waits until the cluster is founded.
    pub async fn start(world: Arc<World>) -> Self {
        let cluster = Self::start_nodes(world);
        cluster.wait_for_preferred_leaders().await;
        // Each node writes a checkpoint of the catalog once after the bootstrap.
        let has_catalog = |node_run: Arc<NodeRun>| {
            node_run.up()?.groups().group(GroupId::SYSTEM)?.status().snapshot
        };
        let all = || cluster.world.node_runs().into_iter().all(|run| has_catalog(run).is_some());
        cluster.wait_until("all nodes have stored the catalog", all).await;
        cluster
    }

    /// Returns the ids of the nodes.
    pub fn nodes(&self) -> RangeInclusive<u64> {
        1..=self.world.plan.nodes
    }

    /// Returns a random node, which may have failed.
    pub fn any_node(&self) -> u64 {
        self.world.random_below(self.world.plan.nodes) + 1
    }

    /// Returns the node after this one, in a ring.
    pub fn next_node(&self, node: u64) -> u64 {
        node % self.world.plan.nodes + 1
    }

    /// Waits until a condition holds; fails if that takes a virtual minute.
    pub async fn wait_until(&self, what: &str, condition: impl Fn() -> bool) {
        assert!(eventually(condition).await, "never: {what}");
    }

    /// Sends a request once. Returns `None` if there is no response in time, or one that says that
    /// the cluster is unavailable or the outcome unknown.
    pub async fn send(&self, node: u64, call: &Call) -> Option<Response> {
        let response = self.send_once(node, call).await;
        response.filter(|response| ![503, 504].contains(&response.status))
    }

    /// Sends a request once, and returns any response that arrives in time.
    pub async fn send_once(&self, node: u64, call: &Call) -> Option<Response> {
        let response = timeout(call.client_timeout(), async {
            self.unpaused(node).await;
            let response = exchange(&self.world, node, call.request()).await.ok();
            self.unpaused(node).await;
            response
        });
        let response = response.await.ok().flatten();
        let result = response.as_ref().map(|r| format!("{} {:.300}", r.status, r.text()));
        self.world.trace.log(&format!("node {node}: {call}: {result:?}"));
        response
    }

    /// Repeats a request at one node until it is decided. A write gets an idempotency key.
    pub async fn decide_at(&self, node: u64, call: &Call) -> Response {
        self.repeat(call, || node).await
    }

    /// Does the same at a random node, and then at one after the other.
    pub async fn decide(&self, call: &Call) -> Response {
        self.decide_from(self.any_node(), call).await
    }

    /// Does the same at this node, and then at one after the other.
    pub async fn decide_from(&self, first: u64, call: &Call) -> Response {
        let next = Cell::new(first);
        self.repeat(call, || next.replace(self.next_node(next.get()))).await
    }

    /// Repeats a request until it is decided, and checks the status.
    pub async fn expect(&self, status: u16, call: &Call) -> Response {
        let response = self.decide(call).await;
        assert_eq!(response.status, status, "{call}: {}", response.text());
        response
    }

    async fn repeat(&self, call: &Call, node: impl Fn() -> u64) -> Response {
        let mut call = call.clone();
        if call.lacks_idempotency_key() {
            call = call.header("idempotency-key", &self.idempotency_key());
        }
        let decided = timeout(DECISION_MAX, async {
            loop {
                match self.send(node(), &call).await {
                    Some(response) => return response,
                    None => sleep(RETRY).await,
                }
            }
        });
        decided.await.unwrap_or_else(|_elapsed| panic!("never decided: {call}"))
    }

    /// Returns an idempotency key that no request has had.
    pub fn idempotency_key(&self) -> String {
        format!("request-{}", self.idempotency_keys.replace(self.idempotency_keys.get() + 1))
    }

    /// Waits until a node is not paused.
    pub async fn unpaused(&self, node: u64) {
        let mut paused = self.paused.subscribe();
        drop(paused.wait_for(|paused| !paused.contains(&node)).await);
    }

    /// Returns the group of a key or lock in the namespace `default`.
    pub async fn group_of(&self, key: &str) -> u64 {
        let response = self.decide(&Call::get(&key_path(key))).await;
        response.position().expect("a read names its group").0
    }

    /// Returns a key with this prefix that belongs to a group.
    pub async fn key_in(&self, group: u64, prefix: &str) -> String {
        let mut number = 0;
        while self.group_of(&format!("{prefix}{number}")).await != group {
            number += 1;
        }
        format!("{prefix}{number}")
    }

    /// Cuts a link and lets no node relay, so that a follower stays behind its leader.
    pub fn cut_without_relay(&self, from: u64, to: u64) {
        const DETOUR: Channel = Channel(30);
        self.world.network.close_channel(DETOUR);
        self.world.network.cut(NodeId(from), NodeId(to));
    }

    /// Begins a failure of a node.
    pub fn fail(&self, node: u64, failure: Failure) -> Outage {
        assert!(self.world.node_run(node).is_some(), "node {node} has failed before");
        self.world.trace.log(&format!("failure of node {node}: {failure:?}"));
        if failure == Failure::Crash {
            self.world.crash(node, CrashKind::Power);
            return Outage { node };
        }
        for other in self.nodes().filter(|other| *other != node) {
            self.world.network.cut(NodeId(node), NodeId(other));
            self.world.network.cut(NodeId(other), NodeId(node));
        }
        if failure == Failure::Pause {
            self.paused.send_modify(|paused| paused.extend([node]));
        }
        Outage { node }
    }

    /// Begins a failure of the leader of a group, and waits until another node leads the group.
    pub async fn fail_leader(&self, group: u64, failure: Failure) -> Outage {
        self.wait_until("the group has a leader", || self.world.leader(group).is_some()).await;
        let outage = self.fail(self.world.leader(group).unwrap(), failure);
        let is_replaced = || self.world.leader(group).is_some_and(|leader| leader != outage.node);
        self.wait_until("another node leads the group", is_replaced).await;
        outage
    }

    /// Ends a failure. The node has not heard from the others when this returns.
    #[allow(clippy::needless_pass_by_value, reason = "an outage ends once")]
    pub fn end(&self, outage: Outage) {
        let node = outage.node;
        self.world.trace.log(&format!("end of the failure of node {node}"));
        self.world.start_node(node);
        for other in self.nodes() {
            self.world.network.heal(NodeId(node), NodeId(other));
            self.world.network.heal(NodeId(other), NodeId(node));
        }
        self.paused.send_modify(|paused| paused.retain(|other| *other != node));
    }

    /// Ends a failure, and waits until the node leads its groups again.
    pub async fn recover(&self, outage: Outage) {
        self.end(outage);
        self.wait_for_preferred_leaders().await;
    }

    /// Waits until every group is led by its preferred leader.
    pub async fn wait_for_preferred_leaders(&self) {
        let world = &self.world;
        let are_preferred = || have_leaders(world) && have_preferred_leaders(world);
        self.wait_until("the preferred leaders lead", are_preferred).await;
    }

    /// Returns the value of a metric without labels at a node, if the node has it.
    pub async fn metric(&self, node: u64, name: &str) -> Option<u64> {
        self.decide_at(node, &Call::get("/metrics")).await.metric(name)
    }
}
