//! Takes messages around a broken or degraded link, through a third node that reaches both of its ends.
//!
//! ```text
//!   node 3 --x--> node 1          node 3 ---> node 2, the relay ---> node 1
//! ```
//!
//! [`Detours`] is a transport like the direct one. It carries forwarded requests, Raft's messages and the calls of
//! background work, so no leader needs to move. The target takes the relay for the sender. Messages that measure a
//! link or depend on their sender therefore use the direct transport.
//!
//! No handshake crosses a broken link, but the target may restart, even from an old copy of its disk. So the sender
//! checks the claim that the target has made to the relay, and names that process in each message. The relay passes it
//! on to no other.
//!
//! Promises: a result means the same as that of a direct call: it is `NotSent` or `Refused` only if the target did
//! nothing. A relay sends directly, and keeps the order of a stream. Relies on `fitness` to name the relay.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};

use crate::fitness::Assessment;
use crate::limits::RELAYED_SHORT_BYTES;
use crate::membership::rollback_detector::RollbackDetector;
use crate::raft::groups::Groups;
use crate::rpc_channels::{ACCEPTED_CLAIM, DETOUR};
use tetrarch_model::{NodeId, codec};
use tetrarch_peer::{
    Channel, PeerError, PeerStream, Priority, Rejected, Suspects, Suspicion, Transport,
};
use tetrarch_runtime::{Instant, boxed};

const WHAT: &str = "relayed message";
const NO_MEMORY: &str = "the relay holds too many messages";

/// What precedes the request of a relayed call, or the header of a relayed stream or bulk transfer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Envelope {
    to: NodeId,
    /// The process of that node which the sender has verified, if it relies on its log.
    process: Option<u64>,
    channel: u8,
    priority: Priority,
    /// Zero unless this is a call.
    timeout: Duration,
}

impl Envelope {
    /// Returns whether this node is connected to the process that the sender means.
    fn is_right_process(&self, groups: &Groups) -> bool {
        self.process.is_none()
            || self.process == groups.rollback_detector().accepted_process(self.to)
    }
}

/// A message that counts for the memory of the relay until it is dropped.
struct Held {
    message: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}

fn hold(groups: &Groups, message: Bytes) -> Option<Bytes> {
    if message.len() <= RELAYED_SHORT_BYTES {
        return Some(message);
    }
    let permit =
        Arc::clone(&groups.relayed_bytes).try_acquire_many_owned(message.len().try_into().ok()?);
    Some(Bytes::from_owner(Held { message, _permit: permit.ok()? }))
}

/// Returns the relay's reply: the reason why the outcome is unknown, or else the target's reply.
fn seal_result(
    groups: &Groups,
    envelope: Envelope,
    result: Result<Bytes, PeerError>,
) -> Result<Bytes, Rejected> {
    let (relay, unknown) = (groups.node(), |reason: &str| codec::encode(&Some(reason), &[]));
    match result {
        Ok(_) if !envelope.is_right_process(groups) => Ok(unknown("the target has restarted")),
        Ok(reply) => Ok(hold(groups, codec::encode(&None::<&str>, &[&reply]))
            .unwrap_or_else(|| unknown(NO_MEMORY))),
        Err(PeerError::Unknown { reason }) => Ok(unknown(&reason)),
        // Callers recognize a corrupt checkpoint by this text.
        Err(PeerError::Refused { reason }) => Err(Rejected { reason }),
        Err(error) => Err(Rejected::new(format!("node {relay} as a relay: {error}"))),
    }
}

fn open_result(reply: &Bytes) -> Result<Bytes, PeerError> {
    match codec::decode(WHAT, reply) {
        Ok((None, reply)) => Ok(reply),
        Ok((Some(reason), _)) => Err(PeerError::Unknown { reason }),
        Err(error) => Err(PeerError::Unknown { reason: error.to_string() }),
    }
}

/// The way to a node through a third one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Detour {
    pub(crate) relay: NodeId,
    pub(crate) to: NodeId,
}

/// A transport that uses a relay for each node to which the direct link is broken or avoided.
#[derive(Clone, Debug)]
pub struct Detours {
    direct: Arc<dyn Transport>,
    assessment: watch::Receiver<Assessment>,
    detector: Option<Arc<RollbackDetector>>,
}

impl Detours {
    /// Creates the transport, with the relays that an assessment names.
    pub fn new(direct: Arc<dyn Transport>, assessment: watch::Receiver<Assessment>) -> Self {
        Self { direct, assessment, detector: None }
    }

    /// Returns the transport that reaches only the processes which a detector has accepted.
    pub(crate) fn verified_by(self, detector: &Arc<RollbackDetector>) -> Self {
        Self { detector: Some(Arc::clone(detector)), ..self }
    }

    /// Checks the log of a node behind a relay, as a handshake would.
    pub(crate) async fn verify(&self, node: NodeId, timeout: Duration) -> Option<()> {
        let (relay, detector) = (self.relay_to(node)?, self.detector.as_ref()?);
        let (claim, is_proven) =
            ACCEPTED_CLAIM.call(&*self.direct, relay, &node, timeout).await.ok()??;
        match is_proven {
            // A handshake of this node's own may be newer.
            _ if self.direct.is_connected(node) => Some(()),
            true => detector.verify_claim(node, claim).ok().map(drop),
            false => detector.verify_unproven_claim(node, claim).ok().map(drop),
        }
    }

    fn seal(
        &self,
        to: NodeId,
        channel: Channel,
        priority: Priority,
        timeout: Duration,
        body: &[u8],
    ) -> Result<Bytes, PeerError> {
        let verified = |it: &RollbackDetector| {
            it.accepted_process(to).ok_or_else(|| PeerError::not_sent("the node is not verified"))
        };
        let process = self.detector.as_deref().map(verified).transpose()?;
        Ok(codec::encode(&Envelope { to, process, channel: channel.0, priority, timeout }, &[body]))
    }

    /// Returns the node through which messages to another one go now.
    pub fn relay_to(&self, node: NodeId) -> Option<NodeId> {
        let relay = self.assessment.borrow().relays.get(&node).copied()?;
        self.direct.suspicion(relay).is_none().then_some(relay)
    }

    /// Makes a call through a certain relay.
    pub(crate) async fn call_through(
        &self,
        Detour { relay, to }: Detour,
        channel: Channel,
        priority: Priority,
        body: &[u8],
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        let body = self.seal(to, channel, priority, timeout, body)?;
        open_result(&self.direct.call(relay, DETOUR, priority, body, timeout).await?)
    }
}

#[boxed]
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
        self.call_through(Detour { relay, to }, channel, priority, &body, timeout).await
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
        let header = self.seal(to, channel, priority, Duration::ZERO, &header)?;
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
        let header = self.seal(to, channel, Priority::Data, Duration::ZERO, &header)?;
        open_result(&self.direct.send_bulk(relay, DETOUR, header, body).await?)
    }

    fn is_connected(&self, to: NodeId) -> bool {
        self.direct.is_connected(self.relay_to(to).unwrap_or(to))
    }

    fn connected_since(&self, to: NodeId) -> Option<Instant> {
        self.direct.connected_since(self.relay_to(to).unwrap_or(to))
    }

    fn obstacle(&self, to: NodeId) -> Option<String> {
        self.direct.obstacle(to)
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
        codec::decode(WHAT, message).map_err(|error| refused(&error.to_string()))?;
    if envelope.channel == DETOUR.0 {
        return Err(refused("a message is relayed only once"));
    } else if groups.transport().suspicion(envelope.to).is_some() {
        return Err(refused("the target does not answer"));
    } else if !envelope.is_right_process(groups) {
        return Err(refused("the target has restarted, and its log is not verified"));
    }
    groups.metrics().detours.inc();
    Ok((envelope, hold(groups, body).ok_or_else(|| refused(NO_MEMORY))?))
}

/// Makes a call for another node. Cancel-safe.
pub(crate) async fn relay_call(groups: &Groups, request: &Bytes) -> Result<Bytes, Rejected> {
    let (envelope @ Envelope { to, channel, priority, timeout, .. }, body) =
        accept(groups, request)?;
    let result = groups.transport().call(to, Channel(channel), priority, body, timeout).await;
    seal_result(groups, envelope, result)
}

/// Connects the stream of another node with one to its target, until the target ends it or the sender is gone.
pub(crate) async fn relay_stream(groups: &Groups, header: &Bytes, near: PeerStream) -> Option<()> {
    async fn copy(mut from: mpsc::Receiver<Bytes>, to: mpsc::Sender<Bytes>) {
        while let Some(message) = from.recv().await
            && to.send(message).await.is_ok()
        {}
    }
    let (envelope @ Envelope { to, channel, priority, .. }, header) =
        accept(groups, header).ok()?;
    let far = groups.transport().open_stream(to, Channel(channel), priority, header).await.ok()?;
    let far = envelope.is_right_process(groups).then_some(far)?;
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
    let (envelope @ Envelope { to, channel, .. }, header) = accept(groups, header)?;
    let body = stream::poll_fn(move |context| body.poll_recv(context)).boxed();
    let result = groups.transport().send_bulk(to, Channel(channel), header, body).await;
    seal_result(groups, envelope, result)
}
