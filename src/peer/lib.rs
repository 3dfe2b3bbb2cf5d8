//! The peer transport: framed connections between nodes. Payloads are opaque to it.
//!
//! An HTTP request per Raft message costs 20 to 50 times more CPU than a frame on a long-lived
//! connection. And the modules above need to know exactly what a failure means: certainly not
//! delivered, or perhaps delivered.
//!
//! ```text
//!   call, open_stream          one connection A -> B          PeerRequestHandler::call, ::stream
//!   --------------------> [ queues | writer ] ====> [ reader ] --> tasks, bounded
//!   <-------------------- [ reader ] <==== [ writer | queues ] <-- replies
//!   send_bulk                  a connection of its own        PeerRequestHandler::bulk
//! ```
//!
//! Promises: a message is delivered at most once, since the transport never retries. Messages of
//! one stream arrive in order. Control messages are sent before data, and calls do not wait behind
//! streams. Raft's streams have a [`Share`] of their own. Every queue is bounded, and a
//! message that does not fit is rejected at once. Separate calls may arrive in another order than
//! they were made.
//!
//! Relies on hyper's HTTP/1.1 upgrade, on tokio, and on `runtime` for time, randomness and tasks.
//! `docs/internals/peer-protocol.md` describes the bytes on the wire.

mod addresses;
mod backlog;
mod bulk;
mod channels;
mod connection;
mod data_queues;
mod dial;
mod dispatcher;
mod failure_detector;
mod fault_injection;
pub mod frame;
pub mod handshake;
pub mod limits;
mod link;
#[cfg(any(test, feature = "testing"))]
pub mod memory;
pub mod metrics;
mod options;
mod pool;
mod renewal;
mod round_trip;
mod secret;
mod security;
mod send_queue;
mod serve;
mod share;
mod streams;
mod suspicion;

#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};

use tetrarch_model::NodeId;
use tetrarch_runtime::{Instant, boxed};

pub use addresses::PeerAddresses;
pub use backlog::{Backlog, limit_unsent_bytes};
pub use channels::{BulkChannel, CallChannel, Encoded, Encoding, StreamChannel, UNKNOWN_CHANNEL};
pub use dial::Dialer;
pub use dispatcher::Dispatcher;
pub use fault_injection::{LAB_PATH, NetworkFaults};
pub use handshake::PEER_PATH;
pub use handshake::hello::{Admission, HandshakePolicy, HandshakeRejection, Hello};
pub use link::LinkStatus;
#[cfg(any(test, feature = "testing"))]
pub use memory::{MemoryNetwork, MemoryTransport};
pub use metrics::PeerMetrics;
pub use options::PeerOptions;
pub use pool::TcpPeerPool;
pub use secret::{ClusterSecret, SecretError};
pub use security::PeerSecurity;
pub use share::{Share, StreamUsage};
pub use suspicion::{Suspects, Suspicion};

/// The part of the receiving node to which a message is addressed. The modules above declare each
/// number with its messages: as [`CallChannel`], [`StreamChannel`] or [`BulkChannel`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Channel(pub u8);

/// The priority of a message: each connection has one queue for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Priority {
    /// Small and urgent messages: heartbeats, votes, barriers. Sent before all queued data.
    Control,
    /// Everything else.
    Data,
}

impl Priority {
    /// Returns the name of the priority in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Data => "data",
        }
    }
}

/// Why a message got no reply, divided by what the sender may conclude.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// Certainly not delivered: there was no connection, the queue was full, or the handshake
    /// failed.
    #[error("not sent: {reason}")]
    NotSent {
        /// The cause.
        reason: String,
    },
    /// Perhaps delivered: the connection broke or the time ran out after the message may have been
    /// sent.
    #[error("outcome unknown: {reason}")]
    Unknown {
        /// The cause.
        reason: String,
    },
    /// Delivered, and rejected by the peer's request handler before it changed anything.
    #[error("refused by the peer: {reason}")]
    Refused {
        /// The peer's reason.
        reason: String,
    },
}

impl PeerError {
    /// Returns the error for a message that never left this node.
    pub fn not_sent(reason: impl Into<String>) -> Self {
        Self::NotSent { reason: reason.into() }
    }

    pub(crate) fn unknown(reason: impl Into<String>) -> Self {
        Self::Unknown { reason: reason.into() }
    }
}

/// The rejection of a message by a request handler that has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Rejected {
    /// The reason, for the sender's log and error.
    pub reason: String,
}

impl Rejected {
    /// Creates a rejection with this reason.
    pub fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into() }
    }
}

/// A bidirectional stream of messages between two nodes.
///
/// # Invariants
///
/// * Messages arrive in the order sent, each at most once, without gaps until the stream ends.
/// * Dropping `send` ends the peer's `recv` once it has received what was sent before.
/// * Dropping `recv` makes the peer's `send` fail. At the node that opened the stream it ends both
///   directions: messages that have not left that node yet are dropped.
/// * When the connection breaks, `recv` ends and `send` fails; messages in flight may be lost.
#[derive(Debug)]
pub struct PeerStream {
    /// Sends to the peer; waits while the peer is slow.
    pub send: mpsc::Sender<Bytes>,
    /// Receives from the peer.
    pub recv: mpsc::Receiver<Bytes>,
    /// Tells a slow connection from a peer that does not answer.
    pub backlog: Backlog,
}

/// Sends messages to other nodes.
#[boxed]
pub trait Transport: Send + Sync {
    /// Sends a request and waits for its reply, for at most `timeout`.
    ///
    /// The peer stops working on the request after the same time. While the first connection to the
    /// node is being made, the call waits for it, for at most `PEER_CONNECT_WAIT_MAX`, unless
    /// the node is suspected. Otherwise it fails at once if there is no connection.
    async fn call(
        &self,
        to: NodeId,
        channel: Channel,
        priority: Priority,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError>;

    /// Opens a stream; returns before the peer has received the request.
    async fn open_stream(
        &self,
        to: NodeId,
        channel: Channel,
        priority: Priority,
        header: Bytes,
    ) -> Result<PeerStream, PeerError>;

    /// Sends a large body on a connection of its own, with TCP's flow control, and waits for the
    /// reply.
    ///
    /// An error after the first byte is `Unknown`: the receiver has a part of the body, and knows
    /// that it is only a part.
    async fn send_bulk(
        &self,
        to: NodeId,
        channel: Channel,
        header: Bytes,
        body: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<Bytes, PeerError>;

    /// Returns whether this node's connection to the other one is up.
    fn is_connected(&self, to: NodeId) -> bool;

    /// Returns since when this node's connection to the other one is up.
    fn connected_since(&self, to: NodeId) -> Option<Instant>;

    /// Returns when this node lost its connection to the other one; `None` while there is one, and if
    /// there never was one.
    fn lost_since(&self, _to: NodeId) -> Option<Instant> {
        None
    }

    /// Returns why no connection to the node can be made, if the cause is a setting or a DNS lookup.
    fn obstacle(&self, _to: NodeId) -> Option<String> {
        None
    }

    /// Returns a count that changes whenever a caller wants another node at this node's address. Callers prove nothing.
    fn misdirected_calls(&self) -> u64 {
        0
    }

    /// Returns the streams of the share and connection that are nearest to their limit; `None` without a connection.
    fn stream_usage(&self) -> Option<StreamUsage> {
        None
    }

    /// Returns a receiver of the nodes that seem to have failed. A suspicion may be wrong.
    fn suspects(&self) -> watch::Receiver<Suspects> {
        suspicion::nobody()
    }

    /// Returns why a node seems to have failed; `None` if it does not.
    fn suspicion(&self, node: NodeId) -> Option<Suspicion> {
        self.suspects().borrow().get(&node).copied()
    }

    /// Returns the round-trip time to a node, as the median of the latest pings; `None` before the first.
    fn round_trip(&self, _to: NodeId) -> Option<Duration> {
        None
    }

    /// Returns the shortest round-trip time of the latest pings, which depends less on the load of the nodes.
    fn shortest_round_trip(&self, to: NodeId) -> Option<Duration> {
        self.round_trip(to)
    }

    /// Returns that time if the node is distant; `None` if it is near, or was never reached.
    fn distance(&self, to: NodeId) -> Option<Duration> {
        self.shortest_round_trip(to).filter(|time| *time >= limits::PEER_DISTANCE_MIN)
    }

    /// Returns the time limit of work that takes `base` between near nodes, and needs some round trips to
    /// the most distant of these nodes.
    fn time_limit(&self, nodes: &[NodeId], base: Duration, round_trips: u32) -> Duration {
        let longest = nodes.iter().filter_map(|node| self.round_trip(*node)).max();
        base + longest.unwrap_or_default().min(limits::PEER_ROUND_TRIP_COUNTED_MAX) * round_trips
    }
}

tetrarch_runtime::debug_as_name!(Transport);

/// A node's own transport: the node sets which nodes exist, and how to handle their messages.
pub trait PeerPool: Transport {
    /// Sets the handler for messages from other nodes. May be called once. Until then all
    /// connections to this node are rejected.
    fn set_inbox(&self, handler: Arc<dyn PeerRequestHandler>);

    /// Starts connecting to all of these nodes.
    fn set_peers(&self, nodes: &[NodeId]);

    /// Closes the connections with a node in both directions, so that the next handshake checks it
    /// again.
    fn disconnect(&self, node: NodeId);

    /// Tells the connected nodes that this one is about to stop, so that they report no failure.
    fn announce_stop(&self) {}
}

tetrarch_runtime::debug_as_name!(PeerPool);

/// Handles messages from other nodes.
#[boxed]
pub trait PeerRequestHandler: Send + Sync {
    /// Returns whether a [`Dispatcher`] should pass it the requests of a channel.
    fn takes(&self, _channel: Channel) -> bool {
        true
    }

    /// Returns the reply to a request. Runs on a task of its own, and is dropped when the caller's
    /// time is over.
    async fn call(&self, from: NodeId, channel: Channel, body: Bytes) -> Result<Bytes, Rejected>;

    /// Serves a stream until this function returns. Runs on a task of its own.
    async fn stream(&self, from: NodeId, channel: Channel, _header: Bytes, _stream: PeerStream) {
        tracing::warn!(%from, channel = channel.0, "a stream on an unknown channel");
    }

    /// Receives a large body. The body is complete only if `recv` returned `None` without an `Err`
    /// before; an `Err` is its last item.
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

tetrarch_runtime::debug_as_name!(PeerRequestHandler);
