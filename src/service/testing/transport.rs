//! The connections between the nodes of a test.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use tokio::sync::watch;

use super::{LinkState, World};
use crate::routing::forward::Forwarded;
use crate::rpc_channels::{FORWARD, FORWARD_BATCH, REPLICA_READ};
use tetrarch_model::NodeId;
use tetrarch_peer::{
    CallChannel, Channel, PeerError, PeerRequestHandler, PeerStream, Priority, Suspects, Suspicion,
    Transport,
};
use tetrarch_runtime::{Instant, boxed};

#[derive(Debug)]
pub(super) struct FakeTransport {
    pub(super) world: Arc<World>,
    pub(super) node: NodeId,
    /// The kills of the node before it was made.
    pub(super) life: u64,
}

impl World {
    /// Delays each call to another node by this time.
    pub fn set_round_trip(&self, time: Duration) {
        self.state.lock().round_trip = time;
    }

    /// Sets how far away a node seems to all others.
    pub fn set_ping(&self, to: u64, time: Duration) {
        self.state.lock().pings.insert(NodeId(to), time);
    }

    /// Delivers each forwarded proposal only after this time, as a link with a long queue does.
    pub fn delay_proposals(&self, time: Duration) {
        self.state.lock().proposal_delay = Some(time);
    }

    /// Sets the suspicion that all other nodes have of a node.
    pub fn suspect(&self, node: u64, suspicion: Option<Suspicion>) {
        self.suspects.send_modify(|suspects| {
            suspects.remove(&NodeId(node));
            suspects.extend(suspicion.map(|suspicion| (NodeId(node), suspicion)));
        });
    }
}

#[boxed]
impl Transport for FakeTransport {
    async fn call(
        &self,
        to: NodeId,
        channel: Channel,
        _: Priority,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        if self.world.life(self.node) != self.life {
            return Err(PeerError::NotSent { reason: "the node is dead".into() });
        }
        let round_trip = self.world.state.lock().round_trip;
        if !round_trip.is_zero() {
            tokio::time::sleep(round_trip.min(timeout)).await;
        }
        if round_trip > timeout {
            return Err(PeerError::Unknown { reason: "no answer".into() });
        }
        let (service, link) = {
            let mut state = self.world.state.lock();
            if channel == FORWARD.number() || channel == FORWARD_BATCH.number() {
                state.forwards.push(to);
            }
            state.replica_reads += u64::from(channel == REPLICA_READ.number());
            let link = state.links.get(&to).copied().unwrap_or(LinkState::Open);
            (state.services.get(&to).cloned(), link)
        };
        if link == LinkState::Hangs {
            tokio::time::sleep(timeout).await;
            return Err(PeerError::Unknown { reason: "no answer".into() });
        }
        let closed = || PeerError::NotSent { reason: "no connection".into() };
        let (service, handler) =
            service.filter(|_| link != LinkState::Closed).ok_or_else(closed)?;
        let is_proposal = || Forwarded::decode(&body).is_ok_and(|it| it.request.is_write());
        let delay = self.world.state.lock().proposal_delay;
        if let Some(delay) = delay.filter(|_| channel == FORWARD.number() && is_proposal()) {
            let (from, tasks) = (self.node, service.env().tasks.clone());
            tasks.spawn("late call", async move {
                tokio::time::sleep(delay).await;
                drop(handler.call(from, channel, body).await);
            });
            tokio::time::sleep(timeout).await;
            return Err(PeerError::Unknown { reason: "no answer".into() });
        }
        let answer = handler.call(self.node, channel, body).await.unwrap();
        match link {
            LinkState::NoResponse => {
                Err(PeerError::Unknown { reason: "the connection broke".into() })
            }
            LinkState::Open | LinkState::Closed | LinkState::Hangs => Ok(answer),
        }
    }

    async fn open_stream(
        &self,
        _: NodeId,
        _: Channel,
        _: Priority,
        _: Bytes,
    ) -> Result<PeerStream, PeerError> {
        Err(PeerError::NotSent { reason: "the service opens no streams".into() })
    }

    async fn send_bulk(
        &self,
        _: NodeId,
        _: Channel,
        _: Bytes,
        _: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Bytes, PeerError> {
        Err(PeerError::NotSent { reason: "the service sends no bulk transfers".into() })
    }

    fn is_connected(&self, to: NodeId) -> bool {
        self.world.state.lock().links.get(&to) != Some(&LinkState::Closed)
    }

    fn connected_since(&self, _: NodeId) -> Option<Instant> {
        None
    }

    fn shortest_round_trip(&self, to: NodeId) -> Option<Duration> {
        self.world.state.lock().pings.get(&to).copied()
    }

    fn suspects(&self) -> watch::Receiver<Suspects> {
        self.world.suspects.subscribe()
    }
}

/// Returns the channel and the bytes of a request.
pub fn encoded_request<Q, R>(call: &CallChannel<Q, R>, request: &Q) -> (u8, Vec<u8>) {
    let bytes = call.encode_request(request).into_bytes();
    assert!(call.accepts(call.number(), &bytes));
    call.decode_request(&bytes).unwrap();
    (call.number().0, bytes.to_vec())
}
