//! Takes messages around a broken link, through a third node that reaches both of its ends.
//!
//! ```text
//!   node 3 --x--> node 1          node 3 ---> node 2, the relay ---> node 1
//! ```
//!
//! [`Detours`] is a transport like the direct one. It carries forwarded requests, Raft's entries, heartbeats and
//! checkpoints, and the calls of background work, so no leader needs to move. The target takes the relay for the
//! sender. Votes, and messages that measure a link or depend on their sender, therefore use the direct transport.
//!
//! Promises: a result means the same as that of a direct call: it is `NotSent` or `Refused` only if the target did
//! nothing. A relay sends directly, and keeps the order of a stream. Relies on `fitness` to name the relay, which is
//! never a node of a release without these channels.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};

use crate::fitness::Assessment;
use crate::raft::groups::Groups;
use crate::rpc_channels::DETOUR;
use tetrarch_model::{NodeId, codec};
use tetrarch_peer::{
    Channel, PeerError, PeerStream, Priority, Rejected, Suspects, Suspicion, Transport,
};
use tetrarch_runtime::Moment;

const WHAT: &str = "relayed message";

/// What precedes the request of a relayed call, or the header of a relayed stream or bulk transfer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Envelope {
    to: NodeId,
    channel: u8,
    priority: Priority,
    /// Zero unless this is a call.
    timeout: Duration,
}

fn seal(to: NodeId, channel: Channel, priority: Priority, timeout: Duration, body: &[u8]) -> Bytes {
    codec::seal(&Envelope { to, channel: channel.0, priority, timeout }, &[body])
}

/// Returns the relay's reply: the reason why the outcome is unknown, or else the target's reply.
fn seal_result(relay: NodeId, result: Result<Bytes, PeerError>) -> Result<Bytes, Rejected> {
    match result {
        Ok(reply) => Ok(codec::seal(&None::<String>, &[&reply])),
        Err(PeerError::Unknown { reason }) => Ok(codec::seal(&Some(reason), &[])),
        // Callers recognize an older release or a corrupt checkpoint by this text.
        Err(PeerError::Refused { reason }) => Err(Rejected { reason }),
        Err(error) => Err(Rejected::new(format!("node {relay} as a relay: {error}"))),
    }
}

fn open_result(reply: &Bytes) -> Result<Bytes, PeerError> {
    match codec::open(WHAT, reply) {
        Ok((None, reply)) => Ok(reply),
        Ok((Some(reason), _)) => Err(PeerError::Unknown { reason }),
        Err(error) => Err(PeerError::Unknown { reason: error.to_string() }),
    }
}

/// A transport that uses a relay for each node to which the direct link is broken.
#[derive(Clone, Debug)]
pub struct Detours {
    direct: Arc<dyn Transport>,
    assessment: watch::Receiver<Assessment>,
}

impl Detours {
    /// Creates the transport, with the relays that an assessment names.
    pub fn new(direct: Arc<dyn Transport>, assessment: watch::Receiver<Assessment>) -> Self {
        Self { direct, assessment }
    }

    /// Returns the node through which messages to another one go now.
    pub fn relay_to(&self, node: NodeId) -> Option<NodeId> {
        let relay = self.assessment.borrow().relays.get(&node).copied()?;
        let is_suspected = |node| self.direct.suspicion(node).is_some();
        (is_suspected(node) && !is_suspected(relay)).then_some(relay)
    }

    /// Returns the transport without relays.
    pub(crate) fn direct(&self) -> &dyn Transport {
        &*self.direct
    }
}

#[async_trait]
impl Transport for Detours {
    async fn call(
        &self,
        to: NodeId,
        channel: Channel,
        priority: Priority,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        let Some(relay) = self.relay_to(to) else {
            return self.direct.call(to, channel, priority, body, timeout).await;
        };
        let body = seal(to, channel, priority, timeout, &body);
        open_result(&self.direct.call(relay, DETOUR, priority, body, timeout).await?)
    }

    async fn open_stream(
        &self,
        to: NodeId,
        channel: Channel,
        priority: Priority,
        header: Bytes,
    ) -> Result<PeerStream, PeerError> {
        let Some(relay) = self.relay_to(to) else {
            return self.direct.open_stream(to, channel, priority, header).await;
        };
        let header = seal(to, channel, priority, Duration::ZERO, &header);
        self.direct.open_stream(relay, DETOUR, priority, header).await
    }

    async fn send_bulk(
        &self,
        to: NodeId,
        channel: Channel,
        header: Bytes,
        body: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<Bytes, PeerError> {
        let Some(relay) = self.relay_to(to) else {
            return self.direct.send_bulk(to, channel, header, body).await;
        };
        let header = seal(to, channel, Priority::Data, Duration::ZERO, &header);
        open_result(&self.direct.send_bulk(relay, DETOUR, header, body).await?)
    }

    fn is_connected(&self, to: NodeId) -> bool {
        self.direct.is_connected(self.relay_to(to).unwrap_or(to))
    }

    fn connected_since(&self, to: NodeId) -> Option<Moment> {
        self.direct.connected_since(self.relay_to(to).unwrap_or(to))
    }

    /// Includes the nodes that a relay reaches.
    fn suspects(&self) -> watch::Receiver<Suspects> {
        self.direct.suspects()
    }

    fn suspicion(&self, node: NodeId) -> Option<Suspicion> {
        self.direct.suspicion(node).filter(|_| self.relay_to(node).is_none())
    }

    fn round_trip(&self, to: NodeId) -> Option<Duration> {
        let direct = self.direct.round_trip(to);
        let Some(relay) = self.relay_to(to) else { return direct };
        // The second hop is at most as long as the way back and the broken link together.
        Some(self.direct.round_trip(relay)? * 2 + direct.unwrap_or_default())
    }

    fn shortest_round_trip(&self, to: NodeId) -> Option<Duration> {
        self.direct.shortest_round_trip(to)
    }
}

/// Opens the envelope of a message that this node is to relay.
fn accept(groups: &Groups, message: &Bytes) -> Result<(Envelope, Bytes), Rejected> {
    let refused = |why: &str| Rejected::new(format!("node {} as a relay: {why}", groups.node()));
    let (envelope, body): (Envelope, _) =
        codec::open(WHAT, message).map_err(|error| refused(&error.to_string()))?;
    if envelope.channel == DETOUR.0 {
        return Err(refused("a message is relayed only once"));
    } else if groups.transport().suspicion(envelope.to).is_some() {
        return Err(refused("the target does not answer"));
    }
    groups.metrics().detours.inc();
    Ok((envelope, body))
}

/// Makes a call for another node. Cancel-safe.
pub(crate) async fn relay_call(groups: &Groups, request: &Bytes) -> Result<Bytes, Rejected> {
    let (Envelope { to, channel, priority, timeout }, body) = accept(groups, request)?;
    let result = groups.transport().call(to, Channel(channel), priority, body, timeout).await;
    seal_result(groups.node(), result)
}

/// Connects the stream of another node with one to its target, until the target ends it or the sender is gone.
pub(crate) async fn relay_stream(groups: &Groups, header: &Bytes, near: PeerStream) -> Option<()> {
    async fn copy(mut from: mpsc::Receiver<Bytes>, to: mpsc::Sender<Bytes>) {
        while let Some(message) = from.recv().await
            && to.send(message).await.is_ok()
        {}
    }
    let (Envelope { to, channel, priority, .. }, header) = accept(groups, header).ok()?;
    let far = groups.transport().open_stream(to, Channel(channel), priority, header).await.ok()?;
    let replies = near.send.clone();
    let requests = async {
        copy(near.recv, far.send).await;
        replies.closed().await;
    };
    tokio::select! {
        biased;
        () = copy(far.recv, near.send) => Some(()),
        () = requests => Some(()),
    }
}

/// Passes on the bulk transfer of another node.
pub(crate) async fn relay_bulk(
    groups: &Groups,
    header: &Bytes,
    mut body: mpsc::Receiver<io::Result<Bytes>>,
) -> Result<Bytes, Rejected> {
    let (Envelope { to, channel, .. }, header) = accept(groups, header)?;
    // It would check whether its replica differs from the relay's, instead of the leader's.
    if !groups.fitness().has_report(to) {
        return Err(Rejected::new(format!("node {to} takes no relayed checkpoint: upgrade it")));
    }
    let body = stream::poll_fn(move |context| body.poll_recv(context)).boxed();
    let result = groups.transport().send_bulk(to, Channel(channel), header, body).await;
    seal_result(groups.node(), result)
}
