//! Passes each request of another node to the part of this node that owns its channel.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;

use crate::{Channel, PeerRequestHandler, PeerStream, Rejected};
use tetrarch_model::NodeId;
use tetrarch_runtime::boxed;

/// The request handlers of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Dispatcher {
    handlers: Vec<Arc<dyn PeerRequestHandler>>,
    fallback: Arc<dyn PeerRequestHandler>,
}

impl Dispatcher {
    /// Creates a dispatcher that passes all requests to one handler.
    pub fn new(fallback: Arc<dyn PeerRequestHandler>) -> Self {
        Self { handlers: Vec::new(), fallback }
    }

    /// Adds a handler for the channels that it [takes](PeerRequestHandler::takes).
    pub fn register(&mut self, handler: Arc<dyn PeerRequestHandler>) {
        self.handlers.push(handler);
    }

    fn handler(&self, channel: Channel) -> &dyn PeerRequestHandler {
        &**self.handlers.iter().find(|it| it.takes(channel)).unwrap_or(&self.fallback)
    }
}

#[boxed]
impl PeerRequestHandler for Dispatcher {
    // Not `async`, which would allocate a second future for each call.
    fn call(
        &self,
        from: NodeId,
        channel: Channel,
        body: Bytes,
    ) -> BoxFuture<'_, Result<Bytes, Rejected>> {
        self.handler(channel).call(from, channel, body)
    }

    async fn stream(&self, from: NodeId, channel: Channel, header: Bytes, stream: PeerStream) {
        self.handler(channel).stream(from, channel, header, stream).await;
    }

    async fn bulk(
        &self,
        from: NodeId,
        channel: Channel,
        header: Bytes,
        body: mpsc::Receiver<io::Result<Bytes>>,
    ) -> Result<Bytes, Rejected> {
        self.handler(channel).bulk(from, channel, header, body).await
    }
}
