//! Handles requests of other nodes to the eventual module.
//!
//! Promises: a query about a namespace that is not open here is refused, and a stream for it ends
//! at once: this node has not received the catalog that names it, or already has a newer one.
//! Relies on `peer` for streams and answers.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::convergence_check::{buckets, here, oldest, state};
use super::rpc_channels::{
    self, BUCKET_DIGESTS, CONVERGE_STREAM, LOCAL_ROWS, OLDEST_MISSING, REPLICA_STATE, WALL_CLOCK,
};
use super::source::{SourceEnd, StreamSource};
use super::supervisor::Streams;
use tetrarch_model::NodeId;
use tetrarch_peer::{Channel, PeerRequestHandler, PeerStream, Rejected, serve_calls};
use tetrarch_runtime::boxed;

/// Handles the eventual module's requests from other nodes.
#[derive(Clone, Debug)]
pub struct EventualRpcServer {
    streams: Arc<Streams>,
}

impl EventualRpcServer {
    /// Creates the handler for these streams.
    pub const fn new(streams: Arc<Streams>) -> Self {
        Self { streams }
    }

    async fn serve(
        &self,
        from: NodeId,
        header: &Bytes,
        stream: PeerStream,
    ) -> Result<(), SourceEnd> {
        let subscribe = CONVERGE_STREAM.decode_header(header)?;
        let sync = self.streams.namespace_sync(subscribe.namespace).ok_or(SourceEnd::Gone)?;
        let reservation = self.streams.budget_of(from).reservation();
        StreamSource::serve(sync, from, subscribe, stream, reservation).await
    }
}

#[boxed]
impl PeerRequestHandler for EventualRpcServer {
    fn takes(&self, channel: Channel) -> bool {
        rpc_channels::is_own(channel)
    }

    async fn call(&self, from: NodeId, channel: Channel, body: Bytes) -> Result<Bytes, Rejected> {
        let replica = |namespace| here(&self.streams, namespace);
        serve_calls!(from, channel, &body, {
            WALL_CLOCK(()) => self.streams.env().clock.wall_ms(),
            REPLICA_STATE(namespace) => state(&*replica(namespace)?).await,
            LOCAL_ROWS((namespace, vector)) => replica(namespace)?.rows_for(&vector),
            BUCKET_DIGESTS(namespace) => buckets(&*replica(namespace)?),
            OLDEST_MISSING((namespace, vectors)) => oldest(&*replica(namespace)?, &vectors).await,
        })
    }

    async fn stream(&self, from: NodeId, channel: Channel, header: Bytes, stream: PeerStream) {
        if channel != CONVERGE_STREAM.number() {
            tracing::warn!(%from, channel = channel.0, "a stream on an unknown channel");
            return;
        }
        match self.serve(from, &header, stream).await {
            Ok(()) | Err(SourceEnd::Gone) => {}
            Err(error) => tracing::warn!(%from, %error, "a replication stream failed"),
        }
    }

    async fn bulk(
        &self,
        from: NodeId,
        channel: Channel,
        _header: Bytes,
        _body: mpsc::Receiver<io::Result<Bytes>>,
    ) -> Result<Bytes, Rejected> {
        Err(Rejected::unknown_channel(from, channel))
    }
}
