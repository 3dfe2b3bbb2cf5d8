//! Dispatches the requests of other nodes by channel: to the service, the consensus module or the
//! eventual module.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::mpsc;

use tetrarch_consensus::rpc_server::ConsensusRpcServer;
use tetrarch_eventual::EventualRpcServer;
use tetrarch_model::NodeId;
use tetrarch_peer::{Channel, PeerRequestHandler, PeerStream, Rejected};
use tetrarch_service::ServiceRpcServer;

/// The handler for all requests from peers.
#[derive(Debug)]
pub(super) struct RpcDispatcher {
    /// The handler of the consensus module.
    pub(super) raft: Arc<ConsensusRpcServer>,
    /// The handler of the service.
    pub(super) service: ServiceRpcServer,
    /// The handler of the eventual module.
    pub(super) eventual: EventualRpcServer,
}

#[async_trait]
impl PeerRequestHandler for RpcDispatcher {
    async fn call(&self, from: NodeId, channel: Channel, body: Bytes) -> Result<Bytes, Rejected> {
        if ServiceRpcServer::takes(channel) {
            self.service.call(from, channel, body).await
        } else if EventualRpcServer::takes(channel) {
            self.eventual.call(from, channel, body).await
        } else {
            self.raft.call(from, channel, body).await
        }
    }

    async fn stream(&self, from: NodeId, channel: Channel, header: Bytes, stream: PeerStream) {
        if EventualRpcServer::takes(channel) {
            self.eventual.stream(from, channel, header, stream).await;
        } else if ServiceRpcServer::takes(channel) {
            self.service.stream(from, channel, &header, stream).await;
        } else {
            self.raft.stream(from, channel, header, stream).await;
        }
    }

    async fn bulk(
        &self,
        from: NodeId,
        channel: Channel,
        header: Bytes,
        body: mpsc::Receiver<io::Result<Bytes>>,
    ) -> Result<Bytes, Rejected> {
        if EventualRpcServer::takes(channel) {
            return self.eventual.bulk(from, channel, header, body).await;
        }
        self.raft.bulk(from, channel, header, body).await
    }
}
