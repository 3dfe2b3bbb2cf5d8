//! A simulated network within one process, with the semantics of the real transport.
//!
//! The simulation, and tests of the modules above, need nodes that communicate over links that can
//! be cut in one direction and delayed at random, all reproducible from a seed.
//!
//! Promises: calls have the outcomes that `Transport` has on a real network. A message sent into a
//! cut link waits, as TCP retransmits unacknowledged data, and arrives if the link is healed before
//! the nodes notice. They notice after `PEER_SILENCE_MAX`. Then the connections of the pair break
//! in both directions, and waiting messages are lost. Order within a stream is kept. A lost message
//! breaks its connection, as when TCP gives up: no message is missing on a connection that is up.
//! A link may have a limited bandwidth, or lose packets. The number of streams is limited, but not the queues.
//!
//! Relies on tokio's clock, which tests may pause. All delays come from one seeded source, in the
//! order in which tasks run.

mod bandwidth;
mod link;
mod packets;
mod stream_shares;
mod suspects;
mod transport;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant as TokioInstant;
use tokio_util::sync::CancellationToken;

use super::handshake::hello::{Admission, HandshakePolicy, HandshakeRejection, Hello, PROTOCOL};
use super::{PeerError, PeerRequestHandler};
use crate::limits::PEER_SILENCE_MAX;
use tetrarch_model::{Incarnation, NodeId};
use tetrarch_runtime::{Env, Instant, Rng};

pub use transport::MemoryTransport;

/// A handshake policy that admits every node and knows every address.
#[derive(Debug)]
pub struct AcceptAllPeers {
    /// The node that uses this policy.
    pub node: NodeId,
}

impl HandshakePolicy for AcceptAllPeers {
    fn hello(&self) -> Hello {
        Hello {
            protocol: PROTOCOL,
            cluster: None,
            node: self.node,
            incarnation: Incarnation(self.node.0),
            address: format!("memory:{}", self.node),
            recovered_lsn: 0,
            flushed_lsn: 0,
            process_id: 0,
            wanted: None,
            lineage: Default::default(),
        }
    }

    fn admit(&self, _theirs: &Hello) -> Result<Admission, HandshakeRejection> {
        Ok(Admission::default())
    }

    fn refused(&self, _by: NodeId, _refusal: &HandshakeRejection) {}

    fn address(&self, node: NodeId) -> Option<String> {
        Some(format!("memory:{node}"))
    }
}

/// A node on the network.
#[derive(Clone, Debug)]
struct MemoryNode {
    handler: Arc<dyn PeerRequestHandler>,
    policy: Arc<dyn HandshakePolicy>,
    env: Env,
}

/// An established connection, from the node that makes requests to the node that replies.
#[derive(Clone, Debug)]
struct MemoryConnection {
    since: Instant,
    broken: CancellationToken,
    streams: stream_shares::StreamShares,
}

/// A connection while it is up.
#[derive(Debug)]
struct OpenConnection {
    connection: MemoryConnection,
    theirs: MemoryNode,
    /// Whether that node is on the neighbouring network.
    is_foreign: bool,
    _admissions: [Admission; 2],
}

#[derive(Debug, Default)]
struct Inner {
    /// A network with copies of these nodes, or with their originals.
    neighbour: Weak<Mutex<Self>>,
    members: BTreeMap<NodeId, MemoryNode>,
    connections: BTreeMap<(NodeId, NodeId), OpenConnection>,
    cut: BTreeSet<(NodeId, NodeId)>,
    closed_channels: Vec<crate::Channel>,
    /// Since when the first node cannot connect to the second.
    blocked: BTreeMap<(NodeId, NodeId), TokioInstant>,
    delay: (Duration, Duration),
    slow: BTreeMap<(NodeId, NodeId), (Duration, Duration)>,
    lost_per_million: u64,
    links: bandwidth::Links,
    packets: packets::PacketFaults,
    stream_limit: stream_shares::StreamLimit,
    suspicions: suspects::Suspicions,
}

impl Inner {
    fn break_where(&mut self, which: impl Fn((NodeId, NodeId), bool) -> bool) {
        self.connections.retain(|pair, open| {
            let is_broken = which(*pair, open.is_foreign);
            if is_broken {
                open.connection.broken.cancel();
            }
            !is_broken
        });
    }
}

/// The outcome of sending a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Delivery {
    Takes(Duration),
    /// The link is cut: the message waits.
    Waits,
    /// The connection is broken: the message is lost.
    Lost,
}

/// The simulated network. Cheap to clone.
#[derive(Clone, Debug)]
pub struct MemoryNetwork {
    inner: Arc<Mutex<Inner>>,
    /// Notifies messages that wait at a cut link.
    healed: Arc<Notify>,
    rng: Arc<Rng>,
}

impl MemoryNetwork {
    /// Creates a network without delay; the seed determines the delays that are set later.
    pub fn new(seed: u64) -> Self {
        let rng = Arc::new(Rng::seeded(seed));
        Self { inner: Arc::default(), healed: Arc::default(), rng }
    }

    /// Adds a node and returns its transport. A previous node with the same id is removed, as if it
    /// had been killed.
    pub fn attach(
        &self,
        env: Env,
        policy: Arc<dyn HandshakePolicy>,
        handler: Arc<dyn PeerRequestHandler>,
    ) -> MemoryTransport {
        let node = policy.hello().node;
        self.detach(node);
        let member = MemoryNode { handler, policy: Arc::clone(&policy), env: env.clone() };
        self.inner.lock().members.insert(node, member);
        self.inner.lock().suspicions.gone.remove(&node);
        let transport = MemoryTransport::new(self.clone(), env, policy);
        self.update_suspects();
        transport
    }

    /// Removes a node: its connections break at once.
    pub fn detach(&self, node: NodeId) {
        let left = self.inner.lock().members.remove(&node);
        self.inner
            .lock()
            .break_where(|(from, to), is_foreign| from == node || (to == node && !is_foreign));
        let neighbour = self.inner.lock().neighbour.upgrade();
        if let Some(neighbour) = neighbour {
            neighbour.lock().break_where(|(_, to), is_foreign| to == node && is_foreign);
        }
        if left.is_some() {
            self.inner.lock().suspicions.gone.insert(node);
            self.update_suspects();
        }
    }

    /// Lets the nodes of two networks reach each other. From now on the address decides which of two nodes with one id
    /// answers.
    pub fn bridge(&self, other: &Self) {
        self.inner.lock().neighbour = Arc::downgrade(&other.inner);
        other.inner.lock().neighbour = Arc::downgrade(&self.inner);
    }

    /// Returns whether one node has a connection to another. Unlike a transport, it does not connect.
    pub fn has_connection(&self, from: NodeId, to: NodeId) -> bool {
        self.inner.lock().connections.contains_key(&(from, to))
    }

    /// Returns whether a node has made a connection to the neighbouring network.
    pub fn has_foreign_connection(&self) -> bool {
        self.inner.lock().connections.values().any(|open| open.is_foreign)
    }

    /// Cuts the link from one node to another. The opposite direction works until the nodes notice
    /// the silence.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.inner.lock().cut.insert((from, to));
        for pair in [(from, to), (to, from)] {
            self.break_after_silence(pair);
        }
        self.update_suspects();
    }

    /// Undoes [`Self::cut`].
    pub fn heal(&self, from: NodeId, to: NodeId) {
        self.inner.lock().cut.remove(&(from, to));
        self.healed.notify_waiters();
        self.update_suspects();
    }

    /// Breaks the connection that one node has made to another and refuses new ones, as a firewall does; or ends that.
    /// The connection in the opposite direction goes on working.
    pub fn set_blocked(&self, from: NodeId, to: NodeId, is_blocked: bool) {
        if is_blocked {
            self.inner.lock().blocked.entry((from, to)).or_insert_with(TokioInstant::now);
            self.break_all(|pair| pair == (from, to));
        } else {
            self.inner.lock().blocked.remove(&(from, to));
        }
        self.update_suspects();
    }

    /// Lets all later requests on a channel fail before they are sent.
    pub fn close_channel(&self, channel: crate::Channel) {
        self.inner.lock().closed_channels.push(channel);
    }

    /// Undoes [`Self::close_channel`].
    pub fn open_channel(&self, channel: crate::Channel) {
        self.inner.lock().closed_channels.retain(|closed| *closed != channel);
    }

    /// Removes all cuts, blocks, slow links, limits of bandwidth and losses.
    pub fn heal_all(&self) {
        let mut inner = self.inner.lock();
        inner.cut.clear();
        inner.blocked.clear();
        inner.slow.clear();
        inner.links.remove_limits();
        inner.lost_per_million = 0;
        inner.packets = packets::PacketFaults::default();
        drop(inner);
        self.healed.notify_waiters();
        self.update_suspects();
    }

    /// Sets the range of delays in one direction; `None` restores the default.
    ///
    /// # Panics
    ///
    /// When the shortest delay is longer than the longest.
    pub fn set_slow(&self, from: NodeId, to: NodeId, delay: Option<(Duration, Duration)>) {
        let mut inner = self.inner.lock();
        match delay {
            Some(delay) => {
                assert!(delay.0 <= delay.1, "the shortest delay is not longer than the longest");
                inner.slow.insert((from, to), delay);
            }
            None => drop(inner.slow.remove(&(from, to))),
        }
    }

    /// Sets how many of a million messages are lost; each loss breaks the connections of its pair
    /// of nodes.
    pub fn set_loss(&self, per_million: u64) {
        self.inner.lock().lost_per_million = per_million;
    }

    /// Breaks the connections between two nodes at once, as a TCP reset does. They connect again.
    pub fn reset(&self, a: NodeId, b: NodeId) {
        self.break_all(|pair| pair == (a, b) || pair == (b, a));
    }

    /// Sets the default range of delays.
    ///
    /// # Panics
    ///
    /// When the shortest delay is longer than the longest.
    pub fn set_delay(&self, shortest: Duration, longest: Duration) {
        assert!(shortest <= longest, "the shortest delay is not longer than the longest");
        self.inner.lock().delay = (shortest, longest);
    }

    fn break_all(&self, which: impl Fn((NodeId, NodeId)) -> bool) {
        self.inner.lock().break_where(|pair, _| which(pair));
    }

    fn break_after_silence(&self, pair: (NodeId, NodeId)) {
        let (tasks, broken) = {
            let inner = self.inner.lock();
            let Some(OpenConnection { connection, .. }) = inner.connections.get(&pair) else {
                return;
            };
            let Some(member) = inner.members.get(&pair.0) else { return };
            (member.env.tasks.clone(), connection.broken.clone())
        };
        let network = self.clone();
        tasks.spawn("memory-silence", async move {
            let silence = tokio::time::sleep(PEER_SILENCE_MAX);
            if broken.run_until_cancelled(silence).await.is_some() {
                network.break_if_silent(pair, &broken);
            }
        });
    }

    fn break_if_silent(&self, (from, to): (NodeId, NodeId), broken: &CancellationToken) {
        let mut inner = self.inner.lock();
        if inner.cut.contains(&(from, to)) || inner.cut.contains(&(to, from)) {
            broken.cancel();
            if inner
                .connections
                .get(&(from, to))
                .is_some_and(|w| w.connection.broken.is_cancelled())
            {
                inner.connections.remove(&(from, to));
            }
        }
    }

    /// Returns the connection from one node to another; connects first if necessary and possible.
    fn connect(
        &self,
        from: NodeId,
        to: NodeId,
    ) -> Result<(MemoryConnection, MemoryNode), PeerError> {
        let gone = |node: NodeId| PeerError::not_sent(format!("node {node} is not on the network"));
        let (ours, theirs, neighbour) = {
            let inner = self.inner.lock();
            if let Some(open) = inner.connections.get(&(from, to)) {
                return Ok((open.connection.clone(), open.theirs.clone()));
            }
            if inner.cut.contains(&(from, to)) || inner.cut.contains(&(to, from)) {
                return Err(PeerError::not_sent("no connection: the link is cut"));
            }
            if inner.blocked.contains_key(&(from, to)) {
                return Err(PeerError::not_sent("no connection: it is blocked"));
            }
            let ours = inner.members.get(&from).cloned().ok_or_else(|| gone(from))?;
            (ours, inner.members.get(&to).cloned(), inner.neighbour.upgrade())
        };
        // Outside the lock: a handshake policy may call the network.
        let address = ours
            .policy
            .address(to)
            .ok_or_else(|| PeerError::not_sent("the node's address is not known"))?;
        let answers = |it: &MemoryNode| neighbour.is_none() || it.policy.hello().address == address;
        let foreign =
            neighbour.as_ref().and_then(|it| it.lock().members.get(&to).cloned()).filter(answers);
        let is_foreign = foreign.is_some();
        let theirs = foreign.or(theirs.filter(answers)).ok_or_else(|| gone(to))?;
        let admissions = handshake(from, to, &ours, &theirs)?;
        let fresh = MemoryConnection {
            since: ours.env.clock.now(),
            broken: CancellationToken::new(),
            streams: self.stream_shares(),
        };
        let mut inner = self.inner.lock();
        if !inner.members.contains_key(&from) || !(is_foreign || inner.members.contains_key(&to)) {
            return Err(PeerError::not_sent("a node left while connecting"));
        }
        let open =
            OpenConnection { connection: fresh, theirs, is_foreign, _admissions: admissions };
        let open = inner.connections.entry((from, to)).or_insert(open);
        Ok((open.connection.clone(), open.theirs.clone()))
    }

    /// Waits until the next message can be sent, and returns its delay; `None` if it never arrives.
    async fn depart(
        &self,
        (from, to): (NodeId, NodeId),
        broken: &CancellationToken,
    ) -> Option<Duration> {
        loop {
            let healed = self.healed.notified();
            tokio::pin!(healed);
            // Register before checking, or a link healed in between would not be noticed.
            healed.as_mut().enable();
            match self.travel(from, to) {
                Delivery::Takes(time) => return Some(time),
                Delivery::Waits => broken.run_until_cancelled(healed).await?,
                Delivery::Lost => return None,
            }
        }
    }

    fn travel(&self, from: NodeId, to: NodeId) -> Delivery {
        let ((shortest, longest), lost_per_million, stall) = {
            let mut inner = self.inner.lock();
            if inner.cut.contains(&(from, to)) {
                return Delivery::Waits;
            }
            let delay = inner.slow.get(&(from, to)).copied().unwrap_or(inner.delay);
            (delay, inner.lost_per_million, inner.packets.stall((from, to), &self.rng))
        };
        if lost_per_million > 0 && self.rng.below(1_000_000) < lost_per_million {
            self.reset(from, to);
            return Delivery::Lost;
        }
        let spread = u64::try_from((longest - shortest).as_nanos()).unwrap_or(u64::MAX);
        let jitter = if spread == 0 { 0 } else { self.rng.below(spread) };
        Delivery::Takes(stall + shortest + Duration::from_nanos(jitter))
    }
}

/// Does the handshake of both ends, as after an HTTP upgrade.
fn handshake(
    from: NodeId,
    to: NodeId,
    ours: &MemoryNode,
    theirs: &MemoryNode,
) -> Result<[Admission; 2], PeerError> {
    let there = theirs.policy.admit(&ours.policy.hello()).map_err(|rejection| {
        ours.policy.refused(to, &rejection);
        PeerError::not_sent(format!("refused by the peer: {rejection}"))
    })?;
    let before = ours.policy.last_flushed(to);
    let here = ours.policy.admit_reply(&theirs.policy.hello(), before).map_err(|rejection| {
        theirs.policy.refused(from, &rejection);
        PeerError::not_sent(format!("the peer is not admitted: {rejection}"))
    })?;
    Ok([here, there])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_gives_the_same_delays() {
        let delays = |seed| {
            let network = MemoryNetwork::new(seed);
            network.set_delay(Duration::from_millis(1), Duration::from_millis(100));
            let travel = |_| match network.travel(NodeId(1), NodeId(2)) {
                Delivery::Takes(time) => time,
                other => panic!("{other:?}"),
            };
            (0..50).map(travel).collect::<Vec<_>>()
        };
        assert_eq!(delays(42), delays(42));
        assert_ne!(delays(42), delays(43));
        let bounds = Duration::from_millis(1)..Duration::from_millis(100);
        assert!(delays(42).iter().all(|delay| bounds.contains(delay)));
    }
}
