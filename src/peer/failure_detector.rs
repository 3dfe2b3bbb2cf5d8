//! Observes the connections with all other nodes, and publishes which nodes are suspected.
//!
//! Promises: every byte from a node is a sign of life, on whichever connection it arrives, also in the
//! middle of a frame. Only a byte on this node's own connection shows that calls get through. One timer serves all
//! nodes. Relies on `link` and `pool` to report connections, on `suspicion` for the rules, and on the other node only
//! to answer pings.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use super::PeerMetrics;
use super::connection::Connection;
use super::round_trip::SchedulingLag;
use super::suspicion::{self, Observations, Suspects, Suspicion, Traffic};
use crate::limits::SUSPICION_TICK;
use tetrarch_model::NodeId;
use tetrarch_runtime::Tasks;

/// The failure detector of a node.
#[derive(Debug)]
pub(super) struct FailureDetector {
    nodes: Mutex<BTreeMap<NodeId, ObservedNode>>,
    suspects: watch::Sender<Suspects>,
    base_limit: Duration,
    metrics: PeerMetrics,
    started: Once,
}

#[derive(Debug)]
struct ObservedNode {
    observations: Observations,
    /// Whether this node keeps a connection to it. Other nodes are never suspected.
    is_wanted: bool,
    connection: Weak<Connection>,
    reads: Counters,
    /// The reads of this node's own connection.
    replies: Counters,
    writes: Counters,
}

/// The counters of the open connections, each with its value at the last tick.
#[derive(Debug, Default)]
struct Counters(Vec<(Arc<AtomicU64>, u64)>);

impl Counters {
    fn add(&mut self, counter: Arc<AtomicU64>) {
        self.0.retain(|(counter, _)| Arc::strong_count(counter) > 1);
        let value = counter.load(Ordering::Relaxed);
        self.0.push((counter, value));
    }

    fn have_grown(&mut self) -> bool {
        let mut have_grown = false;
        for (counter, seen) in &mut self.0 {
            let value = counter.load(Ordering::Relaxed);
            have_grown |= std::mem::replace(seen, value) != value;
        }
        have_grown
    }
}

/// An open connection from another node.
#[derive(Debug)]
pub(super) struct Accepted<'a>(&'a FailureDetector, NodeId);

impl Drop for Accepted<'_> {
    fn drop(&mut self) {
        self.0.record(self.1, Observations::accepted_ended);
    }
}

impl FailureDetector {
    pub(super) fn new(base_limit: Duration, metrics: PeerMetrics) -> Arc<Self> {
        let (nodes, suspects) = Default::default();
        Arc::new(Self { nodes, suspects, base_limit, metrics, started: Once::new() })
    }

    pub(super) const fn suspects(&self) -> &watch::Sender<Suspects> {
        &self.suspects
    }

    pub(super) fn suspicion(&self, node: NodeId) -> Option<Suspicion> {
        self.suspects.borrow().get(&node).copied()
    }

    pub(super) fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.nodes.lock().get(&node)?.observations.round_trip
    }

    pub(super) fn shortest_round_trip(&self, node: NodeId) -> Option<Duration> {
        self.nodes.lock().get(&node)?.observations.shortest_round_trip
    }

    /// Begins to observe a node.
    pub(super) fn observe(self: &Arc<Self>, node: NodeId, tasks: &Tasks) {
        self.change(node, |observed| observed.is_wanted = true);
        self.started.call_once(|| {
            tasks.spawn("peer-failure-detector", Arc::clone(self).run());
        });
    }

    /// Stops suspecting a node that has no address.
    pub(super) fn ignore(&self, node: NodeId) {
        self.change(node, |observed| observed.is_wanted = false);
    }

    /// Records an observation.
    pub(super) fn record(&self, node: NodeId, observe: impl FnOnce(&mut Observations)) {
        self.change(node, |observed| observe(&mut observed.observations));
    }

    /// Records this node's connection to another one.
    pub(super) fn connected(
        &self,
        connection: &Arc<Connection>,
        reads: Arc<AtomicU64>,
        process: Option<u64>,
    ) {
        self.change(connection.peer, |observed| {
            observed.connection = Arc::downgrade(connection);
            observed.replies.add(Arc::clone(&reads));
            observed.reads.add(reads);
            observed.writes.add(Arc::clone(&connection.writes));
            observed.observations.connected(process);
        });
    }

    /// Records a connection from another node, until the result is dropped.
    pub(super) fn accepted(&self, connection: &Connection, reads: Arc<AtomicU64>) -> Accepted<'_> {
        self.change(connection.peer, |observed| {
            observed.reads.add(reads);
            observed.writes.add(Arc::clone(&connection.writes));
            observed.observations.accepted();
        });
        Accepted(self, connection.peer)
    }

    /// Counts the reads of a bulk transfer as signs of life: it may fill the link.
    pub(super) fn receives_bulk(&self, node: NodeId, reads: Arc<AtomicU64>) {
        self.change(node, |observed| observed.reads.add(reads));
    }

    async fn run(self: Arc<Self>) {
        let mut tick = tokio::time::interval(SUSPICION_TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut lag = SchedulingLag::default();
        loop {
            lag.record(tick.tick().await.elapsed());
            for (node, observed) in self.nodes.lock().iter_mut().filter(|(_, it)| it.is_wanted) {
                let before = observed.observations.suspicion();
                observed.tick(lag);
                if observed.observations.suspicion() != before {
                    self.publish(*node, observed);
                }
            }
        }
    }

    fn change(&self, node: NodeId, change: impl FnOnce(&mut ObservedNode)) {
        let mut nodes = self.nodes.lock();
        let observed = nodes.entry(node).or_insert_with(|| ObservedNode {
            observations: Observations::new(self.base_limit),
            is_wanted: false,
            connection: Weak::new(),
            reads: Counters::default(),
            replies: Counters::default(),
            writes: Counters::default(),
        });
        change(observed);
        self.publish(node, observed);
    }

    fn publish(&self, node: NodeId, observed: &ObservedNode) {
        let now = observed.observations.suspicion().filter(|_| observed.is_wanted);
        let before = self.suspicion(node);
        if !suspicion::publish(&self.suspects, node, now) {
            return;
        }
        self.metrics.set_suspected(node, now.is_some());
        // A node that has not started yet has not failed.
        if !observed.observations.was_connected() {
            return;
        }
        match (before, now) {
            (_, None) => tracing::info!(peer = %node, "peer is not suspected any more"),
            (None, Some(Suspicion::Stopped)) => tracing::info!(peer = %node, "peer has stopped"),
            (None, Some(suspicion)) => {
                self.metrics.count_suspicion(node, suspicion);
                tracing::warn!(peer = %node, reason = suspicion.name(), "peer is suspected");
            }
            (Some(_), Some(_)) => {}
        }
    }
}

impl ObservedNode {
    fn tick(&mut self, lag: SchedulingLag) {
        let connection = self.connection.upgrade();
        if let Some(round_trip) = connection.as_ref().and_then(|it| it.round_trip()) {
            self.observations.round_trip = Some(round_trip);
        }
        if let Some(range) = connection.as_ref().and_then(|it| it.round_trip_range()) {
            let shortest = &mut self.observations.shortest_round_trip;
            *shortest = Some(lag.shortest(*shortest, range));
        }
        let (has_read, has_written) = (self.reads.have_grown(), self.writes.have_grown());
        let has_reply = self.replies.have_grown();
        if self.observations.tick(Traffic { has_read, has_reply, has_written })
            && let Some(connection) = connection
        {
            connection.ping();
        }
    }
}
