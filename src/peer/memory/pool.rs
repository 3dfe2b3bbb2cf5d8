//! The transport of one node on the simulated network, for nodes that are assembled from their
//! modules.
//!
//! A node has its transport before it has a request handler. Promises: the node is on the network
//! from `set_inbox` on. Connections are made when they are needed, so `set_peers` has nothing to
//! do.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use tokio::sync::watch;

use super::{MemoryNetwork, MemoryTransport};
use crate::{
    Channel, HandshakePolicy, PeerError, PeerPool, PeerRequestHandler, PeerStream, Priority,
    Suspects, Transport,
};
use tetrarch_model::NodeId;
use tetrarch_runtime::{Env, Moment};

/// One node's transport on a [`MemoryNetwork`].
#[derive(Clone, Debug)]
pub struct MemoryPeerPool {
    network: MemoryNetwork,
    transport: MemoryTransport,
    node: NodeId,
    env: Env,
    policy: Arc<dyn HandshakePolicy>,
}

impl MemoryPeerPool {
    /// Creates the transport of the node that this handshake policy belongs to.
    pub fn new(network: MemoryNetwork, env: Env, policy: Arc<dyn HandshakePolicy>) -> Self {
        let node = policy.hello().node;
        let transport = MemoryTransport::new(network.clone(), node, env.clone());
        Self { network, transport, node, env, policy }
    }
}

impl PeerPool for MemoryPeerPool {
    fn set_inbox(&self, handler: Arc<dyn PeerRequestHandler>) {
        // The transport that the network returns is equivalent to this one.
        drop(self.network.attach(self.env.clone(), Arc::clone(&self.policy), handler));
    }

    fn set_peers(&self, _nodes: &[NodeId]) {}

    fn disconnect(&self, node: NodeId) {
        self.network.reset(self.node, node);
    }
}

#[async_trait]
impl Transport for MemoryPeerPool {
    async fn call(
        &self,
        to: NodeId,
        channel: Channel,
        priority: Priority,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        self.transport.call(to, channel, priority, body, timeout).await
    }

    async fn open_stream(
        &self,
        to: NodeId,
        channel: Channel,
        priority: Priority,
        header: Bytes,
    ) -> Result<PeerStream, PeerError> {
        self.transport.open_stream(to, channel, priority, header).await
    }

    async fn send_bulk(
        &self,
        to: NodeId,
        channel: Channel,
        header: Bytes,
        body: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<Bytes, PeerError> {
        self.transport.send_bulk(to, channel, header, body).await
    }

    fn is_connected(&self, to: NodeId) -> bool {
        self.transport.is_connected(to)
    }

    fn connected_since(&self, to: NodeId) -> Option<Moment> {
        self.transport.connected_since(to)
    }

    fn suspects(&self) -> watch::Receiver<Suspects> {
        self.transport.suspects()
    }

    fn round_trip(&self, to: NodeId) -> Option<Duration> {
        self.transport.round_trip(to)
    }
}
