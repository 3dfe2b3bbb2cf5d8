//! Handles requests of other nodes to the eventual module.
//!
//! Promises: a query about a namespace that is not open here is refused, and a stream for it ends
//! at once: this node has not received the catalog that names it, or already has a newer one.
//! Relies on `peer` for streams and answers.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::mpsc;

use super::clock_exchange;
use super::convergence_check::{self, ConvergenceQuery};
use super::message::Subscribe;
use super::rpc_channels::{CONVERGE_CALL, CONVERGE_STREAM, FIRST, LAST};
use super::source::{SourceEnd, StreamSource};
use super::supervisor::Streams;
use tetrarch_model::{NodeId, codec};
use tetrarch_peer::{Channel, PeerRequestHandler, PeerStream, Rejected};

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

    /// Returns whether a channel belongs to the eventual module.
    pub const fn takes(channel: Channel) -> bool {
        channel.0 >= FIRST && channel.0 <= LAST
    }

    async fn serve(
        &self,
        from: NodeId,
        header: &Bytes,
        stream: PeerStream,
    ) -> Result<(), SourceEnd> {
        let subscribe = Subscribe::decode(header)?;
        let sync = self.streams.namespace_sync(subscribe.namespace).ok_or(SourceEnd::Gone)?;
        StreamSource::serve(sync, from, subscribe, stream).await
    }
}

#[async_trait]
impl PeerRequestHandler for EventualRpcServer {
    async fn call(&self, _: NodeId, channel: Channel, body: Bytes) -> Result<Bytes, Rejected> {
        if channel != CONVERGE_CALL {
            return Err(Rejected::new("unknown channel"));
        }
        let (query, tail) = codec::open::<ConvergenceQuery>("convergence query", &body)
            .map_err(|error| Rejected::new(error.to_string()))?;
        codec::no_tail("convergence query", &tail)
            .map_err(|error| Rejected::new(error.to_string()))?;
        match query {
            ConvergenceQuery::Clock => Ok(clock_exchange::answer(&self.streams)),
            ConvergenceQuery::State { namespace } => {
                convergence_check::answer_state(&self.streams, namespace)
            }
            ConvergenceQuery::Buckets { namespace } => {
                convergence_check::answer_buckets(&self.streams, namespace)
            }
            ConvergenceQuery::Oldest { namespace, vectors } => {
                convergence_check::answer_oldest(&self.streams, namespace, &vectors).await
            }
        }
    }

    async fn stream(&self, from: NodeId, channel: Channel, header: Bytes, stream: PeerStream) {
        if channel != CONVERGE_STREAM {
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
        _from: NodeId,
        _channel: Channel,
        _header: Bytes,
        _body: mpsc::Receiver<io::Result<Bytes>>,
    ) -> Result<Bytes, Rejected> {
        Err(Rejected::new("unknown channel"))
    }
}
