//! The stream messages that wait for a slow connection.
//!
//! Why it exists: a stream is silent when its other end is stuck, and also while its messages wait behind
//! those of other streams. Only the first is a reason to give up: a message that is sent again waits
//! in the same queue.
//!
//! Promises: the socket of a connection accepts data only a little faster than the link carries it, so
//! that the backlog stays in queues in which urgent messages can overtake it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use tokio::net::TcpStream;

/// The backlog of the connection that carries a stream. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct Backlog(Arc<Counters>);

#[derive(Debug, Default)]
struct Counters {
    bytes: AtomicUsize,
    progress: AtomicU64,
}

impl Backlog {
    /// Returns the bytes of all streams that this node has yet to write to the connection.
    pub fn bytes(&self) -> usize {
        self.0.bytes.load(Ordering::Relaxed)
    }

    /// Returns a number that grows while the connection delivers a backlog, in either direction.
    pub fn progress(&self) -> u64 {
        self.0.progress.load(Ordering::Relaxed)
    }

    pub(super) fn add(&self, bytes: usize) {
        self.0.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn remove(&self, bytes: usize) {
        self.0.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(super) fn record_progress(&self) {
        self.0.progress.fetch_add(1, Ordering::Relaxed);
    }
}

/// Limits the bytes that wait unsent in the socket of a connection between nodes. Without the limit the
/// kernel accepts megabytes, which a slow link needs seconds for. Bytes in flight are not limited.
#[cfg(target_os = "linux")]
pub fn limit_unsent_bytes(stream: &TcpStream) {
    let socket = socket2::SockRef::from(stream);
    if let Err(error) = socket.set_tcp_notsent_lowat(crate::limits::PEER_SOCKET_UNSENT_BYTES) {
        // A socket that does not support it still works.
        tracing::debug!(%error, "cannot set TCP_NOTSENT_LOWAT");
    }
}

/// Does nothing: only on Linux does a node limit the bytes that wait unsent in a socket.
#[cfg(not(target_os = "linux"))]
pub fn limit_unsent_bytes(_stream: &TcpStream) {}
