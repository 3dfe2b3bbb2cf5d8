//! Permits for the connections of other nodes, while clients hold all other permits.
//!
//! Why it exists: nodes and clients share a port, and Raft needs a broken connection back even during a flood of clients.
//!
//! A node is recognized by its first bytes: a request for [`PEER_PATH`], or a TLS handshake for the internal name of a
//! node. That proves nothing, so the connection is then authenticated like any other.
//!
//! Promises: clients that are silent or slow hold none of these permits. Few connections wait for their first bytes: a
//! new one ends the wait of the oldest. Their descriptors are among those that are kept for other nodes.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::net::{RecvFlags, recv};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::rustls::server::Acceptor;
use tokio_util::sync::CancellationToken;

use crate::limits::{
    HTTP_PEER_PEEK_BYTES, HTTP_PEER_RESERVE, HTTP_SPARE_TIMEOUT, HTTP_UNKNOWN_CONNECTIONS_MAX,
};
use tetrarch_peer::PEER_PATH;
use tetrarch_tls::is_node_name;

/// The permits, and the connections that may need one.
#[derive(Debug)]
pub(super) struct PeerReserve {
    permits: Arc<Semaphore>,
    /// Ends the wait of each of the newest connections, the oldest first.
    waits: Mutex<VecDeque<CancellationToken>>,
}

impl Default for PeerReserve {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(HTTP_PEER_RESERVE)), waits: Mutex::default() }
    }
}

impl PeerReserve {
    /// Returns a permit if the connection comes from a node. Its bytes stay in the socket.
    pub(super) async fn admit(&self, stream: &TcpStream) -> Option<OwnedSemaphorePermit> {
        let mut bytes = peek(stream);
        if bytes.is_empty() {
            let displaced = self.begin_wait();
            // However the wait ends, the socket may have bytes that the runtime has not noticed yet.
            let readable = tokio::time::timeout(HTTP_SPARE_TIMEOUT, stream.readable());
            displaced.run_until_cancelled(readable).await;
            bytes = peek(stream);
        }
        if !is_peer_request(&bytes) && !is_tls_to_node(&bytes) {
            return None;
        }
        Arc::clone(&self.permits).try_acquire_owned().ok()
    }

    /// Returns the token by which newer connections end the wait of this one.
    fn begin_wait(&self) -> CancellationToken {
        let mut waits = self.waits.lock();
        if waits.len() >= HTTP_UNKNOWN_CONNECTIONS_MAX
            && let Some(oldest) = waits.pop_front()
        {
            oldest.cancel();
        }
        let displaced = CancellationToken::new();
        waits.push_back(displaced.clone());
        displaced
    }
}

/// Returns the bytes that have arrived; none if the socket has failed.
fn peek(stream: &TcpStream) -> Vec<u8> {
    let mut bytes = vec![0; HTTP_PEER_PEEK_BYTES];
    let peeked = recv(stream, &mut bytes[..], RecvFlags::PEEK | RecvFlags::DONTWAIT);
    bytes.truncate(peeked.map_or(0, |(length, _)| length));
    bytes
}

fn is_peer_request(bytes: &[u8]) -> bool {
    bytes.strip_prefix(b"GET ").is_some_and(|target| target.starts_with(PEER_PATH.as_bytes()))
}

fn is_tls_to_node(mut bytes: &[u8]) -> bool {
    let mut acceptor = Acceptor::default();
    if acceptor.read_tls(&mut bytes).is_err() {
        return false;
    }
    match acceptor.accept() {
        Ok(Some(accepted)) => accepted.client_hello().server_name().is_some_and(is_node_name),
        Ok(None) | Err(_) => false,
    }
}
