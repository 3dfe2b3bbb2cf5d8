//! The transport of one node on the simulated network.
//!
//! Promises: errors have the same meaning as those of the real `Transport`: `NotSent` only if the
//! request handler did not and will not get the message. Relies on `MemoryNetwork` for links,
//! delays and nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant as TokioInstant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::bandwidth::Traffic;
use super::link::{Sender, carry};
use super::{MemoryConnection, MemoryNetwork, MemoryNode};
use crate::bulk::answer_max;
use crate::limits::{PEER_BULK_QUEUE, PEER_FRAME_BYTES_MAX, PEER_STREAM_QUEUE};
use crate::{
    Channel, HandshakePolicy, PeerError, PeerPool, PeerRequestHandler, PeerStream, Priority,
    Rejected, Share, Suspects, Transport,
};
use tetrarch_model::NodeId;
use tetrarch_runtime::{Env, Instant, boxed};

/// The transport of one node on a [`MemoryNetwork`]. Cheap to clone.
#[derive(Clone, Debug)]
pub struct MemoryTransport {
    network: MemoryNetwork,
    node: NodeId,
    env: Env,
    policy: Arc<dyn HandshakePolicy>,
    suspects: watch::Receiver<Suspects>,
}

impl MemoryTransport {
    /// Creates the transport of the node that this handshake policy belongs to. The node is on the network from
    /// `set_inbox` on. Connections are made when they are needed, so `set_peers` has nothing to do.
    pub fn new(network: MemoryNetwork, env: Env, policy: Arc<dyn HandshakePolicy>) -> Self {
        let node = policy.hello().node;
        Self { suspects: network.suspects_of(node), network, node, env, policy }
    }

    /// Returns the connection to a node. A node that was stopped sends nothing, even if a later run
    /// of it is on the network.
    fn connect(&self, to: NodeId) -> Result<(MemoryConnection, MemoryNode), PeerError> {
        if self.env.tasks.is_stopping() {
            return Err(PeerError::not_sent("this node has stopped"));
        }
        self.network.connect(self.node, to)
    }

    fn check_request(&self, channel: Channel, body: &Bytes) -> Result<(), PeerError> {
        if body.len() > PEER_FRAME_BYTES_MAX {
            return Err(PeerError::not_sent(format!(
                "a message of {} bytes is too long",
                body.len()
            )));
        } else if self.network.inner.lock().closed_channels.contains(&channel) {
            return Err(PeerError::not_sent("the channel is closed"));
        }
        Ok(())
    }

    /// Sends a request and its reply; never resolves when either is lost.
    async fn exchange(
        &self,
        (to, bytes): (NodeId, usize),
        serve: impl Future<Output = Result<Bytes, Rejected>> + Send + 'static,
        connection: &MemoryConnection,
        theirs: &MemoryNode,
    ) -> Result<Bytes, Rejected> {
        let (answer, answered) = oneshot::channel();
        let (network, node, broken) = (self.network.clone(), self.node, connection.broken.clone());
        // This runs on the other node's tasks: it continues when the caller stops waiting, and ends
        // with that node.
        theirs.env.tasks.spawn("memory-call", async move {
            let request = network.transmit((node, to), Traffic::Call, bytes);
            if broken.run_until_cancelled(request).await.is_none() {
                return;
            }
            let Some(there) = network.depart((node, to), &broken).await else { return };
            sleep(there).await;
            let result = serve.await;
            let reply =
                network.transmit((to, node), Traffic::Call, result.as_ref().map_or(0, Bytes::len));
            if broken.run_until_cancelled(reply).await.is_none() {
                return;
            }
            if let Some(back) = network.depart((to, node), &broken).await {
                sleep(back).await;
                // A caller that stopped waiting does not need the reply.
                drop(answer.send(result));
            }
        });
        match answered.await {
            Ok(result) => result,
            Err(_) => std::future::pending().await,
        }
    }
}

impl PeerPool for MemoryTransport {
    fn set_inbox(&self, handler: Arc<dyn PeerRequestHandler>) {
        // The transport that the network returns is equivalent to this one.
        drop(self.network.attach(self.env.clone(), Arc::clone(&self.policy), handler));
    }

    fn set_peers(&self, _nodes: &[NodeId]) {}

    fn disconnect(&self, node: NodeId) {
        self.network.reset(self.node, node);
    }
}

fn call_result(result: Result<Bytes, Rejected>) -> Result<Bytes, PeerError> {
    result.map_err(|Rejected { reason }| PeerError::Refused { reason })
}

#[boxed]
impl Transport for MemoryTransport {
    async fn call(
        &self,
        to: NodeId,
        channel: Channel,
        _priority: Priority,
        body: Bytes,
        time: Duration,
    ) -> Result<Bytes, PeerError> {
        self.check_request(channel, &body)?;
        let (connection, theirs) = self.connect(to)?;
        let (handler, from, bytes) = (Arc::clone(&theirs.handler), self.node, body.len());
        let serve = async move {
            match timeout(time, handler.call(from, channel, body)).await {
                Ok(result) => result,
                // The reply is lost: only the caller's timeout ends the call.
                Err(_) => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            result = self.exchange((to, bytes), serve, &connection, &theirs) => call_result(result),
            () = connection.broken.cancelled() => Err(PeerError::unknown("the connection broke")),
            () = sleep(time) => Err(PeerError::unknown(format!("no answer within {time:?}"))),
        }
    }

    async fn open_stream(
        &self,
        to: NodeId,
        channel: Channel,
        _priority: Priority,
        header: Bytes,
    ) -> Result<PeerStream, PeerError> {
        self.check_request(channel, &header)?;
        let (connection, theirs) = self.connect(to)?;
        let permit = Arc::new(self.network.take_stream(&connection.streams, Share::of(channel))?);
        let (send, outbound) = mpsc::channel(PEER_STREAM_QUEUE);
        let (deliver, recv) = mpsc::channel(PEER_STREAM_QUEUE);
        let (their_send, inbound) = mpsc::channel(PEER_STREAM_QUEUE);
        let (their_deliver, their_recv) = mpsc::channel(PEER_STREAM_QUEUE);
        let (backlog, abandoned) =
            (self.network.backlog((self.node, to)), CancellationToken::new());
        let stream = PeerStream { send: their_send, recv: their_recv, backlog: backlog.clone() };
        let (opener, server) = (Sender::Opener(abandoned.clone()), Sender::Server(abandoned));
        let (network, from, MemoryConnection { broken, .. }) =
            (self.network.clone(), self.node, connection);
        let outward =
            carry(network.clone(), (from, to), broken.clone(), outbound, their_deliver, opener);
        let inward = carry(network.clone(), (to, from), broken.clone(), inbound, deliver, server);
        for (tasks, direction) in [(&self.env.tasks, outward), (&theirs.env.tasks, inward)] {
            let permit = Arc::clone(&permit);
            tasks.spawn("memory-stream", async move {
                direction.await;
                drop(permit);
            });
        }
        theirs.env.tasks.spawn("memory-inbox-stream", async move {
            let Some(time) = network.depart((from, to), &broken).await else { return };
            if broken.run_until_cancelled(sleep(time)).await.is_some() {
                theirs.handler.stream(from, channel, header, stream).await;
            }
        });
        Ok(PeerStream { send, recv, backlog })
    }

    async fn send_bulk(
        &self,
        to: NodeId,
        channel: Channel,
        header: Bytes,
        body: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<Bytes, PeerError> {
        self.check_request(channel, &header)?;
        let (connection, theirs) = self.connect(to)?;
        let (deliver, received) = mpsc::channel(PEER_BULK_QUEUE);
        let (handler, from) = (Arc::clone(&theirs.handler), self.node);
        let serve = async move { handler.bulk(from, channel, header, received).await };
        let answer = self.exchange((to, 0), serve, &connection, &theirs);
        tokio::pin!(answer);
        let began = TokioInstant::now();
        let send = send_body(&self.network, (from, to), body, deliver, &connection);
        tokio::select! {
            biased;
            result = &mut answer => return call_result(result),
            sent = send => sent?,
        }
        let wait_max = answer_max(began);
        tokio::select! {
            biased;
            result = answer => call_result(result),
            () = connection.broken.cancelled() => Err(PeerError::unknown("the connection broke")),
            () = sleep(wait_max) => {
                Err(PeerError::unknown(format!("no answer within {wait_max:?}")))
            }
        }
    }

    fn is_connected(&self, to: NodeId) -> bool {
        self.connected_since(to).is_some()
    }

    /// Connects if that is possible, since no background task does it here.
    fn connected_since(&self, to: NodeId) -> Option<Instant> {
        Some(self.connect(to).ok()?.0.since)
    }

    fn suspects(&self) -> watch::Receiver<Suspects> {
        let mut suspects = self.suspects.clone();
        suspects.mark_unchanged();
        suspects
    }

    fn round_trip(&self, to: NodeId) -> Option<Duration> {
        self.network.round_trip(self.node, to)
    }
}

async fn send_body(
    network: &MemoryNetwork,
    (from, to): (NodeId, NodeId),
    mut body: BoxStream<'static, io::Result<Bytes>>,
    deliver: mpsc::Sender<io::Result<Bytes>>,
    connection: &MemoryConnection,
) -> Result<(), PeerError> {
    let deliver_body = async {
        while let Some(chunk) = body.next().await {
            let chunk = chunk.map_err(|e| format!("cannot read the body to send: {e}"))?;
            network.transmit((from, to), Traffic::Bulk, chunk.len()).await;
            let departed = network.depart((from, to), &connection.broken).await;
            let Some(time) = departed else { return std::future::pending().await };
            sleep(time).await;
            if deliver.send(Ok(chunk)).await.is_err() {
                // The request handler is about to reply without the rest.
                return Ok(());
            }
        }
        Ok(())
    };
    let reason = match connection.broken.run_until_cancelled(deliver_body).await {
        Some(Ok(())) => return Ok(()),
        Some(Err(reason)) => reason,
        None => "the connection broke".to_owned(),
    };
    let cut = io::Error::new(io::ErrorKind::UnexpectedEof, reason.clone());
    // A request handler that is gone needs no notice of the interruption.
    drop(deliver.send(Err(cut)).await);
    Err(PeerError::Unknown { reason })
}
