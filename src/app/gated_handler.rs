//! Keeps the requests of other nodes from a part of this node until the node has passed the gate.
//!
//! The *gate* (`consensus::membership::gate`) holds back a node whose catalog has the format of an old release. Parts that
//! do not run yet would answer as if they had no data.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;

use tetrarch_consensus::Groups;
use tetrarch_consensus::membership::gate;
use tetrarch_model::NodeId;
use tetrarch_peer::{Channel, PeerRequestHandler, PeerStream, Rejected};
use tetrarch_runtime::boxed;

/// A handler that gets no requests below the gate.
#[derive(Debug)]
pub(super) struct GatedHandler<H> {
    pub(super) groups: Arc<Groups>,
    pub(super) handler: H,
}

#[boxed]
impl<H: PeerRequestHandler> PeerRequestHandler for GatedHandler<H> {
    fn takes(&self, channel: Channel) -> bool {
        self.handler.takes(channel)
    }

    async fn call(&self, from: NodeId, channel: Channel, body: Bytes) -> Result<Bytes, Rejected> {
        gate::check_peer_request(&self.groups)?;
        self.handler.call(from, channel, body).await
    }

    async fn stream(&self, from: NodeId, channel: Channel, header: Bytes, stream: PeerStream) {
        if gate::check_peer_request(&self.groups).is_ok() {
            self.handler.stream(from, channel, header, stream).await;
        }
    }

    async fn bulk(
        &self,
        from: NodeId,
        channel: Channel,
        header: Bytes,
        body: mpsc::Receiver<io::Result<Bytes>>,
    ) -> Result<Bytes, Rejected> {
        gate::check_peer_request(&self.groups)?;
        self.handler.bulk(from, channel, header, body).await
    }
}
