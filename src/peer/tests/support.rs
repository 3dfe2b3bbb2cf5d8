//! Test support: two nodes that communicate over loopback or in memory, and a request handler that
//! records messages.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{Notify, mpsc};
use tokio_rustls::TlsAcceptor;

use crate::frame::Kind;
use crate::handshake::UpgradedConnection;
use crate::handshake::hello::PROTOCOL;
use crate::{
    Channel, Dialer, HandshakePolicy, HandshakeRejection, Hello, MemoryNetwork, PEER_PATH,
    PeerMetrics, PeerOptions, PeerRequestHandler, PeerStream, Rejected, TcpPeerPool, Transport,
};
use tetrarch_model::{ClusterId, Incarnation, NodeId};
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{Env, boxed};
use tetrarch_tls::{CertificateEnd, CertificateOwner, NodeTls};

pub(super) const A: NodeId = NodeId(1);
pub(super) const B: NodeId = NodeId(2);

/// Replies with the request; streams and bulk transfers likewise.
pub(super) const ECHO: Channel = Channel(1);
/// Waits for `released`, with a bulk transfer once it is complete; streams are kept unread.
pub(super) const HOLD: Channel = Channel(2);
/// Rejects every message.
pub(super) const REFUSE: Channel = Channel(3);

pub(super) const TIME: Duration = Duration::from_secs(20);

/// The size of the socket buffers on the way from A to B. Without a fixed size they grow as far as
/// the settings of the host allow, to many megabytes.
const SOCKET_BUFFER_BYTES: u32 = 128 * 1024;

/// Waits until a condition holds.
pub(super) async fn eventually(what: &str, holds: impl Fn() -> bool) {
    let waited = tokio::time::timeout(TIME, async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    assert!(waited.await.is_ok(), "never came true: {what}");
}

/// Returns whether a connection ends without another frame than the first, which says that parts are joined.
pub(super) async fn ends(connection: &mut UpgradedConnection) -> bool {
    match connection.reader.next().await {
        Ok(Some(first)) if first.kind == Kind::StreamCredit => {
            !matches!(connection.reader.next().await, Ok(Some(_)))
        }
        first => !matches!(first, Ok(Some(_))),
    }
}

/// A request handler that records what it received.
#[derive(Debug, Default)]
pub(super) struct TestHandler {
    pub(super) started: AtomicUsize,
    pub(super) released: Notify,
    pub(super) held: Mutex<Vec<PeerStream>>,
    pub(super) bulk_bytes: AtomicUsize,
    pub(super) bulk_errors: AtomicUsize,
}

#[boxed]
impl PeerRequestHandler for TestHandler {
    async fn call(&self, _: NodeId, channel: Channel, body: Bytes) -> Result<Bytes, Rejected> {
        self.started.fetch_add(1, Ordering::SeqCst);
        match channel {
            REFUSE => Err(Rejected::new("not today")),
            HOLD => {
                self.released.notified().await;
                Ok(body)
            }
            _ => Ok(body),
        }
    }

    async fn stream(&self, _: NodeId, channel: Channel, header: Bytes, mut stream: PeerStream) {
        if channel == HOLD {
            self.held.lock().push(stream);
            return;
        }
        if stream.send.send(header).await.is_err() {
            return;
        }
        while let Some(message) = stream.recv.recv().await {
            if stream.send.send(message).await.is_err() {
                return;
            }
        }
    }

    async fn bulk(
        &self,
        _: NodeId,
        channel: Channel,
        header: Bytes,
        mut body: mpsc::Receiver<io::Result<Bytes>>,
    ) -> Result<Bytes, Rejected> {
        if channel == REFUSE {
            return Err(Rejected::new("no room"));
        }
        let mut hash = xxhash_rust::xxh3::Xxh3::new();
        while let Some(chunk) = body.recv().await {
            match chunk {
                Ok(chunk) => {
                    hash.update(&chunk);
                    self.bulk_bytes.fetch_add(chunk.len(), Ordering::SeqCst);
                }
                Err(error) => {
                    self.bulk_errors.fetch_add(1, Ordering::SeqCst);
                    return Err(Rejected::new(error.to_string()));
                }
            }
        }
        if channel == HOLD {
            self.released.notified().await;
        }
        Ok(Bytes::from(format!("{}:{:016x}", String::from_utf8_lossy(&header), hash.digest())))
    }
}

/// A handshake policy whose decision the test can change.
#[derive(Debug)]
pub(super) struct TestPolicy {
    pub(super) node: NodeId,
    pub(super) cluster: Mutex<Option<ClusterId>>,
    pub(super) own_address: Mutex<String>,
    pub(super) addresses: Mutex<BTreeMap<NodeId, String>>,
    pub(super) result: Mutex<Result<(), HandshakeRejection>>,
    pub(super) rejections: Mutex<Vec<(NodeId, HandshakeRejection)>>,
    /// How often the policy was asked to admit a peer.
    pub(super) admissions: AtomicUsize,
}

impl TestPolicy {
    pub(super) fn new(node: NodeId) -> Arc<Self> {
        Arc::new(Self {
            node,
            cluster: Mutex::new(Some(ClusterId(5))),
            own_address: Mutex::default(),
            addresses: Mutex::default(),
            result: Mutex::new(Ok(())),
            rejections: Mutex::default(),
            admissions: AtomicUsize::new(0),
        })
    }
}

impl HandshakePolicy for TestPolicy {
    fn hello(&self) -> Hello {
        Hello {
            protocol: PROTOCOL,
            cluster: *self.cluster.lock(),
            node: self.node,
            incarnation: Incarnation(self.node.0),
            address: self.own_address.lock().clone(),
            recovered_lsn: 0,
            flushed_lsn: 0,
            process_id: 1,
            wanted: None,
            lineage: Default::default(),
        }
    }

    fn admit(&self, _: &Hello) -> Result<crate::Admission, HandshakeRejection> {
        self.admissions.fetch_add(1, Ordering::SeqCst);
        self.result.lock().clone().map(Arc::new)
    }

    fn refused(&self, by: NodeId, rejection: &HandshakeRejection) {
        self.rejections.lock().push((by, rejection.clone()));
    }

    fn address(&self, node: NodeId) -> Option<String> {
        self.addresses.lock().get(&node).cloned()
    }
}

/// A node with a TCP port of its own.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) peers: TcpPeerPool,
    pub(super) policy: Arc<TestPolicy>,
    pub(super) handler: Arc<TestHandler>,
    pub(super) address: String,
    pub(super) env: Env,
}

pub(super) async fn node(id: NodeId, options: PeerOptions) -> Node {
    node_in(Env::tokio(), id, options).await
}

pub(super) async fn node_in(env: Env, id: NodeId, options: PeerOptions) -> Node {
    let policy = TestPolicy::new(id);
    let handler = Arc::new(TestHandler::default());
    let metrics = PeerMetrics::new(&Metrics::default());
    let tls = options.security.tls.clone();
    let peers = TcpPeerPool::with_options(env.clone(), policy.clone(), metrics, options);
    peers.set_inbox(handler.clone());
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(128).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    if let Some(tls) = tls {
        let serving = serve_tls(listener, tls, peers.clone(), env.clone());
        env.tasks.spawn("test-https", serving);
        return Node { peers, policy, handler, address, env };
    }
    let accepting = peers.clone();
    let accept = axum::routing::get(move |request| async move { accepting.accept(request).await });
    let router = axum::Router::new().route(PEER_PATH, accept);
    let service = router.into_make_service_with_connect_info::<std::net::SocketAddr>();
    env.tasks.spawn("test-http", async move { axum::serve(listener, service).await.unwrap() });
    Node { peers, policy, handler, address, env }
}

/// Serves plain and TLS connections, and adds the owner of the certificate, as a node does.
async fn serve_tls(listener: TcpListener, tls: NodeTls, peers: TcpPeerPool, env: Env) {
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let (acceptor, peers) = (TlsAcceptor::from(tls.server()), peers.clone());
        let (tls, clock) = (tls.clone(), Arc::clone(&env.clock));
        env.tasks.spawn("test-connection", async move {
            let mut first = [0];
            if !matches!(stream.peek(&mut first).await, Ok(1)) {
                return;
            }
            if first != [0x16] {
                serve_upgrade(stream, None, peers).await;
            } else if let Ok(stream) = acceptor.accept(stream).await {
                let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
                let owner = chain.first().and_then(CertificateOwner::of);
                let owner = owner.map(|owner| (owner, tls.end_of(chain, &*clock)));
                serve_upgrade(stream, owner, peers).await;
            }
        });
    }
}

async fn serve_upgrade<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
    stream: S,
    owner: Option<(CertificateOwner, CertificateEnd)>,
    peers: TcpPeerPool,
) {
    let service = service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
        if let Some((owner, end)) = owner.clone() {
            request.extensions_mut().insert(end);
            request.extensions_mut().insert(owner);
        }
        let peers = peers.clone();
        async move { Ok::<_, !>(peers.accept(request.map(axum::body::Body::new)).await) }
    });
    let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
    drop(connection.with_upgrades().await);
}

/// Creates two nodes that know each other's address.
pub(super) async fn nodes(options: PeerOptions) -> (Node, Node) {
    nodes_with(options.clone(), options).await
}

/// Creates two such nodes with different options.
pub(super) async fn nodes_with(of_a: PeerOptions, of_b: PeerOptions) -> (Node, Node) {
    let (a, b) = (node(A, of_a).await, node(B, of_b).await);
    for node in [&a, &b] {
        let mut addresses = node.policy.addresses.lock();
        addresses.insert(A, a.address.clone());
        addresses.insert(B, b.address.clone());
    }
    (a, b)
}

/// The parts for tests of the contract: A's transport, B's request handler, and a way to break the
/// connection.
pub(super) struct Pair {
    pub(super) name: &'static str,
    pub(super) a: Arc<dyn Transport>,
    pub(super) handler: Arc<TestHandler>,
    pub(super) policies: (Arc<TestPolicy>, Arc<TestPolicy>),
    pub(super) break_now: Box<dyn Fn() + Send + Sync>,
}

/// Waits until a connection is made, or an attempt has failed: a call waits only a moment for that.
pub(super) async fn settled(peers: &TcpPeerPool, to: NodeId) {
    let mut status = peers.watch(to);
    peers.ensure(to);
    let done = status.wait_for(|s| s.connected_since.is_some() || s.last_error.is_some());
    drop(tokio::time::timeout(TIME, done).await.expect("an attempt ends").unwrap());
}

async fn real(is_connected: bool) -> Pair {
    let dialer = Arc::new(Dialer::with_send_buffer(SOCKET_BUFFER_BYTES));
    let (a, b) = nodes(PeerOptions { dialer, ..PeerOptions::default() }).await;
    if is_connected {
        settled(&a.peers, B).await;
    }
    let breaker = b.peers.clone();
    Pair {
        name: "loopback",
        a: Arc::new(a.peers),
        handler: b.handler,
        policies: (a.policy, b.policy),
        break_now: Box::new(move || breaker.disconnect(A)),
    }
}

fn memory() -> Pair {
    let network = MemoryNetwork::new(7);
    network.set_delay(Duration::ZERO, Duration::from_micros(300));
    let policies = (TestPolicy::new(A), TestPolicy::new(B));
    policies.0.addresses.lock().insert(B, "memory".to_owned());
    let handler = Arc::new(TestHandler::default());
    let a = network.attach(Env::tokio(), policies.0.clone(), Arc::new(TestHandler::default()));
    network.attach(Env::tokio(), policies.1.clone(), handler.clone());
    let break_now = Box::new(move || network.reset(A, B));
    Pair { name: "memory", a: Arc::new(a), handler, policies, break_now }
}

/// Returns a pair on each of the two networks.
pub(super) async fn pairs() -> [Pair; 2] {
    [real(true).await, memory()]
}

/// Returns such pairs that have not connected yet.
pub(super) async fn new_pairs() -> [Pair; 2] {
    [real(false).await, memory()]
}
