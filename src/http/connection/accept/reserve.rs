//! Permits for the connections of other nodes and of health checks, while clients hold all other permits.
//!
//! Why it exists: all of them share a port. Even during a flood of clients, Raft needs a broken connection back, and an
//! orchestrator restarts a node that does not answer its probe.
//!
//! A node is recognized by its first bytes: a request for [`PEER_PATH`], or a TLS handshake for the internal name of a
//! node. That proves nothing, so the connection is then authenticated like any other. A health check is recognized by
//! its path. TLS hides that, so a handshake without a server name counts as one: Kubernetes probes the IP address of a
//! pod, while its clients use host names.
//!
//! Promises: clients that are silent or slow hold none of these permits. Few connections wait for their first bytes: a
//! new one ends the wait of the oldest. Their descriptors are among those that are kept for other nodes. Health checks
//! never take the permits of nodes.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::net::{RecvFlags, recv};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::rustls::server::Acceptor;
use tokio_util::sync::CancellationToken;

use crate::connection::limited::is_health_check;
use crate::limits::{
    HTTP_PEER_PEEK_BYTES, HTTP_PEER_RESERVE, HTTP_PROBE_RESERVE, HTTP_SPARE_TIMEOUT,
    HTTP_UNKNOWN_CONNECTIONS_MAX,
};
use tetrarch_peer::PEER_PATH;
use tetrarch_tls::is_node_name;

/// The permits, and the connections that may need one.
#[derive(Debug)]
pub(super) struct Reserve {
    for_nodes: Arc<Semaphore>,
    for_probes: Arc<Semaphore>,
    /// Ends the wait of each of the newest connections, the oldest first.
    waits: Mutex<VecDeque<CancellationToken>>,
}

impl Default for Reserve {
    fn default() -> Self {
        Self {
            for_nodes: Arc::new(Semaphore::new(HTTP_PEER_RESERVE)),
            for_probes: Arc::new(Semaphore::new(HTTP_PROBE_RESERVE)),
            waits: Mutex::default(),
        }
    }
}

/// Who gets a permit of the reserve.
#[derive(Clone, Copy, Debug)]
enum Caller {
    Node,
    Probe,
}

impl Reserve {
    /// Returns a permit if the connection comes from a node or a health check. Its bytes stay in the socket.
    pub(super) async fn admit(&self, stream: &TcpStream) -> Option<OwnedSemaphorePermit> {
        let mut bytes = peek(stream);
        if bytes.is_empty() {
            let displaced = self.begin_wait();
            // However the wait ends, the socket may have bytes that the runtime has not noticed yet.
            let readable = tokio::time::timeout(HTTP_SPARE_TIMEOUT, stream.readable());
            displaced.run_until_cancelled(readable).await;
            bytes = peek(stream);
        }
        let permits = match plain_caller(&bytes).or_else(|| tls_caller(&bytes))? {
            Caller::Node => &self.for_nodes,
            Caller::Probe => &self.for_probes,
        };
        Arc::clone(permits).try_acquire_owned().ok()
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

/// Recognizes a caller by the path of its request.
fn plain_caller(bytes: &[u8]) -> Option<Caller> {
    let path = bytes.split(|byte| matches!(byte, b' ' | b'?')).nth(1)?;
    let path = str::from_utf8(path).ok()?;
    if path.starts_with(PEER_PATH) {
        return Some(Caller::Node);
    }
    is_health_check(path).then_some(Caller::Probe)
}

/// Recognizes a caller by the server name in its TLS handshake.
fn tls_caller(mut bytes: &[u8]) -> Option<Caller> {
    let mut acceptor = Acceptor::default();
    acceptor.read_tls(&mut bytes).ok()?;
    let Ok(Some(accepted)) = acceptor.accept() else { return None };
    let hello = accepted.client_hello();
    let Some(name) = hello.server_name() else { return Some(Caller::Probe) };
    is_node_name(name).then_some(Caller::Node)
}
