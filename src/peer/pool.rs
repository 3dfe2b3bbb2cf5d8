//! All connections of a node: the `Transport` over TCP.
//!
//! Promises: there is one connection per pair of nodes and direction. A newer connection from a
//! node replaces its older one, so that a peer never holds more than one here besides its bulk
//! transfers and the one that a renewal has replaced. Relies on an HTTP server that passes `GET /internal/peer` to `accept`, and on a
//! `HandshakePolicy`.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::http::{HeaderValue, Method, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream::BoxStream;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::connection::Connection;
use super::failure_detector::FailureDetector;
use super::handshake::{
    self, ConnectError, ConnectionKind, LAST_KNOWN, PURPOSE, RENEWS, UPGRADE, UpgradedConnection,
};
use super::link::{PeerLink, Shared};
use super::security::{PeerIdentity, PeerRecognizer};
use super::serve::RequestServer;
use super::{
    Channel, HandshakePolicy, HandshakeRejection, LinkStatus, PeerError, PeerMetrics, PeerOptions,
    PeerPool, PeerRequestHandler, PeerStream, Priority, StreamUsage, Suspects, Suspicion,
    Transport, bulk, renewal,
};
use crate::limits::{PEER_BULK_RECEIVES_MAX, PEER_CONNECT_TIMEOUT, PEER_HANDSHAKES_MAX};
use tetrarch_model::NodeId;
use tetrarch_runtime::{Env, Instant, boxed};
use tetrarch_tls::{CertificateEnd, NodeTls};

/// All connections of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct TcpPeerPool {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    shared: Arc<Shared>,
    handler: OnceLock<Arc<dyn PeerRequestHandler>>,
    links: RwLock<HashMap<NodeId, Arc<PeerLink>>>,
    /// The connections that other nodes made to this one.
    served: Mutex<HashMap<NodeId, Served>>,
    recognizer: PeerRecognizer,
    handshakes: Arc<Semaphore>,
    bulk_receives: Arc<Semaphore>,
    /// The requests and handshakes that were meant for another node.
    misdirected_calls: AtomicU64,
}

/// The connection that another node made to this one.
#[derive(Debug)]
struct Served {
    connection: Arc<Connection>,
    /// Whether this node believes the other one.
    is_trusted: bool,
    /// The connection that this one renews. The other node closes it when its calls are answered.
    replaced: Weak<Connection>,
}

impl Served {
    fn close_replaced(&self) {
        if let Some(replaced) = self.replaced.upgrade() {
            replaced.close();
        }
    }

    fn close(&self) {
        self.close_replaced();
        self.connection.close();
    }
}

/// A connection that another node made, after its handshake.
struct AcceptedPeer {
    upgraded: UpgradedConnection,
    node: NodeId,
    kind: ConnectionKind,
    /// Whether this node believes what the other one says of the cluster.
    is_trusted: bool,
    /// Whether it replaces a connection whose certificates end earlier.
    is_renewal: bool,
}

impl TcpPeerPool {
    /// Creates the pool with the default limits.
    pub fn new(env: Env, policy: Arc<dyn HandshakePolicy>, metrics: PeerMetrics) -> Self {
        Self::with_options(env, policy, metrics, PeerOptions::default())
    }

    /// Creates the pool with other limits.
    pub fn with_options(
        env: Env,
        policy: Arc<dyn HandshakePolicy>,
        metrics: PeerMetrics,
        options: PeerOptions,
    ) -> Self {
        let detector = FailureDetector::new(options.suspicion_silence, metrics.clone());
        Self {
            inner: Arc::new(Inner {
                shared: Arc::new(Shared { env, policy, metrics, options, detector }),
                handler: OnceLock::new(),
                links: RwLock::default(),
                served: Mutex::default(),
                misdirected_calls: AtomicU64::new(0),
                recognizer: PeerRecognizer::default(),
                handshakes: Arc::new(Semaphore::new(PEER_HANDSHAKES_MAX)),
                bulk_receives: Arc::new(Semaphore::new(PEER_BULK_RECEIVES_MAX)),
            }),
        }
    }

    /// Sets the handler for messages from other nodes. Until then their connections are rejected
    /// with 503.
    ///
    /// # Panics
    ///
    /// When it was called before.
    pub fn set_inbox(&self, handler: Arc<dyn PeerRequestHandler>) {
        assert!(self.inner.handler.set(handler).is_ok(), "set_inbox must be called only once");
    }

    /// Starts connecting to a node, unless a connection exists or is being made.
    pub fn ensure(&self, node: NodeId) {
        self.link(node).ensure();
    }

    /// Starts connecting to all of these nodes.
    pub fn set_peers(&self, nodes: &[NodeId]) {
        nodes.iter().for_each(|node| self.ensure(*node));
    }

    /// Closes the connections with a node in both directions, so that the next handshake checks it
    /// again.
    pub fn disconnect(&self, node: NodeId) {
        if let Some(served) = self.inner.served.lock().get(&node) {
            served.close();
        }
        if let Some(connection) = self.current(node) {
            connection.close();
        }
    }

    /// Returns a receiver for changes of the connection to a node.
    pub fn watch(&self, node: NodeId) -> watch::Receiver<LinkStatus> {
        self.link(node).watch()
    }

    /// Returns the state of the connections to all nodes that were ever used.
    #[cfg(test)]
    pub(crate) fn statuses(&self) -> Vec<(NodeId, LinkStatus)> {
        let links = self.inner.links.read();
        let mut all: Vec<_> = links.iter().map(|(node, link)| (*node, link.status())).collect();
        all.sort_unstable_by_key(|(node, _)| *node);
        all
    }

    fn link(&self, node: NodeId) -> Arc<PeerLink> {
        if let Some(link) = self.inner.links.read().get(&node) {
            return Arc::clone(link);
        }
        let mut links = self.inner.links.write();
        let new = || PeerLink::new(node, Arc::clone(&self.inner.shared));
        Arc::clone(links.entry(node).or_insert_with(new))
    }

    fn current(&self, node: NodeId) -> Option<Arc<Connection>> {
        self.inner.links.read().get(&node)?.current()
    }

    /// Handles `GET /internal/peer`: upgrades the connection and serves it until it ends. The request's
    /// [`ConnectInfo`], if it has one, tells where the other node can be tried while DNS is down.
    #[allow(
        clippy::unused_async,
        reason = "a handler is async, and so the router needs no wrapper"
    )]
    pub async fn accept(&self, mut request: Request<Body>) -> Response {
        let Some(kind) = connection_kind(&request) else {
            let upgrade = [(header::UPGRADE, HeaderValue::from_static(UPGRADE))];
            let text = "this path is for connections between nodes only\n";
            return (StatusCode::UPGRADE_REQUIRED, upgrade, text).into_response();
        };
        let busy = || StatusCode::SERVICE_UNAVAILABLE.into_response();
        let Some(handler) = self.inner.handler.get().cloned() else { return busy() };
        if self.is_for_previous_owner(&request) {
            let text = "this IP address now belongs to a node with another name\n";
            return (StatusCode::MISDIRECTED_REQUEST, text).into_response();
        }
        let identity = match self.identify(&request, kind) {
            Ok(identity) => identity,
            Err(response) => return *response,
        };
        let Ok(permit) = Arc::clone(&self.inner.handshakes).try_acquire_owned() else {
            return busy();
        };
        let end = self.end_of(&request);
        let is_renewal = end.is_some() && request.headers().contains_key(RENEWS);
        let source = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|from| from.0.ip());
        let upgrade = hyper::upgrade::on(&mut request);
        let peers = self.clone();
        self.inner.shared.env.tasks.spawn("peer-accept", async move {
            let handshake = async {
                let Shared { env, policy, options, .. } = &*peers.inner.shared;
                let mut upgraded =
                    UpgradedConnection { end, ..UpgradedConnection::of_upgraded(upgrade.await?) };
                let line = upgraded.apply_delay(options.faults.as_ref(), &env.tasks);
                let is_trusted = options.security.trusts(identity.is_proven());
                let is_proven =
                    |node| peers.inner.served.lock().get(&node).is_some_and(|s| s.is_trusted);
                let accepted = handshake::accept_upgrade(
                    &mut upgraded,
                    kind,
                    &**policy,
                    &identity,
                    is_trusted,
                    is_proven,
                );
                let node = accepted.await?;
                if let Some(source) = source.filter(|_| is_trusted) {
                    options.addresses.record_caller(node, source);
                }
                if let Some(end) = line {
                    end.get_or_init(|| node);
                }
                Ok(AcceptedPeer { upgraded, node, kind, is_trusted, is_renewal })
            };
            match tokio::time::timeout(PEER_CONNECT_TIMEOUT, handshake).await {
                Ok(Ok(peer)) => peers.serve(peer, handler, permit).await,
                Ok(Err(error)) => peers.accept_failed(&error),
                Err(_) => log_failed_handshake(&ConnectError::TimedOut),
            }
        });
        let headers = [
            (header::CONNECTION, HeaderValue::from_static("upgrade")),
            (header::UPGRADE, HeaderValue::from_static(UPGRADE)),
        ];
        (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
    }

    /// Returns whether a caller looks for a node that had this IP address earlier, under another name. A node without a
    /// cluster could not tell that in the handshake, and would take the caller's refusal for that of its own cluster.
    fn is_for_previous_owner(&self, request: &Request<Body>) -> bool {
        if !request.headers().contains_key(LAST_KNOWN) {
            return false;
        }
        let ours = self.inner.shared.policy.hello();
        let is_own_name =
            request.headers().get(header::HOST).is_some_and(|host| *host == *ours.address);
        ours.cluster.is_none() && !is_own_name
    }

    /// Returns the earlier end of the certificates of a connection; `None` if the other node has none.
    fn end_of(&self, request: &Request<Body>) -> Option<CertificateEnd> {
        let own = self.inner.shared.options.security.tls.as_ref()?.end();
        Some(own.min(*request.extensions().get()?))
    }

    /// Returns what the other end of a connection has proven, or the response to it.
    fn identify(
        &self,
        request: &Request<Body>,
        kind: ConnectionKind,
    ) -> Result<PeerIdentity, Box<Response>> {
        let Shared { env, policy, options, .. } = &*self.inner.shared;
        let (security, own) = (&options.security, policy.hello().node);
        let identified = self.inner.recognizer.identify(security, request, kind, own, &*env.clock);
        if identified
            .as_ref()
            .is_err_and(|refusal| refusal.status() == StatusCode::MISDIRECTED_REQUEST)
        {
            self.inner.misdirected_calls.fetch_add(1, Ordering::Relaxed);
        }
        identified
    }

    fn accept_failed(&self, error: &ConnectError) {
        if matches!(error, ConnectError::NotAdmitted(HandshakeRejection::WrongNode { .. })) {
            self.inner.misdirected_calls.fetch_add(1, Ordering::Relaxed);
        }
        log_failed_handshake(error);
    }

    async fn serve(
        &self,
        AcceptedPeer { upgraded, node, kind, is_trusted, is_renewal }: AcceptedPeer,
        handler: Arc<dyn PeerRequestHandler>,
        handshake: OwnedSemaphorePermit,
    ) {
        drop(handshake);
        let Shared { env, policy, metrics, options, detector } = &*self.inner.shared;
        if kind == ConnectionKind::Bulk {
            if is_trusted {
                detector.receives_bulk(node, upgraded.reader.reads());
            }
            let permit = Arc::clone(&self.inner.bulk_receives).try_acquire_owned().ok();
            if permit.is_none() {
                metrics.overloaded.inc();
            }
            let received = tokio::select! {
                () = renewal::ended(upgraded.end, &*env.clock) => Err(renewal::ENDED.to_owned()),
                received = bulk::receive(upgraded, options, node, handler, permit) => received,
            };
            if let Err(reason) = received {
                tracing::warn!(peer = %node, reason, "bulk transfer from a peer failed");
            }
            return;
        }
        let connection = Connection::new(node, env.clone(), options, metrics.clone());
        {
            let mut served = self.inner.served.lock();
            // The node itself may have connected since the handshake began.
            if !is_trusted && served.get(&node).is_some_and(|older| older.is_trusted) {
                drop(served);
                return log_failed_handshake(&ConnectError::Unproven(node));
            }
            let replaced = match served.get(&node) {
                Some(older) if is_renewal => {
                    older.close_replaced();
                    Arc::downgrade(&older.connection)
                }
                Some(older) => {
                    older.close();
                    Weak::new()
                }
                None => Weak::new(),
            };
            served
                .insert(node, Served { connection: Arc::clone(&connection), is_trusted, replaced });
        }
        let server = RequestServer::new(
            handler,
            is_trusted.then(|| Arc::clone(policy)),
            options.calls_running,
        );
        let _accepted = is_trusted.then(|| detector.accepted(&connection, upgraded.reader.reads()));
        let reason = renewal::run_until_end(Arc::clone(&connection), upgraded, Some(server)).await;
        tracing::info!(peer = %node, reason, "connection from a peer ended");
        let mut served = self.inner.served.lock();
        if served.get(&node).is_some_and(|newest| Arc::ptr_eq(&newest.connection, &connection))
            && let Some(ended) = served.remove(&node)
        {
            ended.close_replaced();
        }
    }
}

fn log_failed_handshake(error: &ConnectError) {
    if matches!(error, ConnectError::NotAdmitted(_) | ConnectError::Unexpected(None)) {
        // The handshake policy has logged the reason already, at a limited rate; or the other node
        // has closed the connection, and logs why.
        tracing::debug!(%error, "connection from a peer rejected");
        return;
    }
    tracing::warn!(%error, "connection from a peer rejected");
}

/// Returns the purpose of the connection, if the request is an upgrade to the peer protocol.
fn connection_kind(request: &Request<Body>) -> Option<ConnectionKind> {
    let headers = request.headers();
    let ours = headers.get(header::UPGRADE)?.as_bytes().eq_ignore_ascii_case(UPGRADE.as_bytes());
    if request.method() != Method::GET || !ours {
        return None;
    }
    ConnectionKind::from_name(headers.get(PURPOSE)?.as_bytes())
}

#[boxed]
impl Transport for TcpPeerPool {
    async fn call(
        &self,
        to: NodeId,
        channel: Channel,
        priority: Priority,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        if let Some(connection) = self.current(to) {
            return connection.call(channel, priority, body, timeout).await;
        }
        let clock = &self.inner.shared.env.clock;
        let started = clock.now();
        let connection = self.link(to).connection(timeout).await?;
        let remaining = timeout.saturating_sub(clock.now().since(started));
        connection.call(channel, priority, body, remaining).await
    }

    async fn open_stream(
        &self,
        to: NodeId,
        channel: Channel,
        priority: Priority,
        header: Bytes,
    ) -> Result<PeerStream, PeerError> {
        let connection = self.link(to).connection(PEER_CONNECT_TIMEOUT).await?;
        connection.open_stream(channel, priority, header)
    }

    async fn send_bulk(
        &self,
        to: NodeId,
        channel: Channel,
        header: Bytes,
        body: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<Bytes, PeerError> {
        let Shared { env, policy, options, .. } = &*self.inner.shared;
        let link = self.link(to);
        let Ok(_permit) = link.bulk_sends.try_acquire() else {
            return Err(PeerError::not_sent("overloaded: too many bulk transfers go to the node"));
        };
        let connect = handshake::connect(env, policy, to, ConnectionKind::Bulk, options, None);
        let upgraded = connect.await.map_err(|error| PeerError::not_sent(error.to_string()))?;
        tokio::select! {
            () = renewal::ended(upgraded.end, &*env.clock) => Err(PeerError::unknown(renewal::ENDED)),
            sent = bulk::send(upgraded, options, channel, header, body) => sent,
        }
    }

    fn is_connected(&self, to: NodeId) -> bool {
        self.current(to).is_some()
    }

    fn connected_since(&self, to: NodeId) -> Option<Instant> {
        Some(self.current(to)?.since)
    }

    fn lost_since(&self, to: NodeId) -> Option<Instant> {
        self.inner.links.read().get(&to)?.status().lost_since
    }

    fn obstacle(&self, to: NodeId) -> Option<String> {
        self.inner.links.read().get(&to)?.obstacle()
    }

    fn misdirected_calls(&self) -> u64 {
        let tls = self.inner.shared.options.security.tls.as_ref();
        self.inner.misdirected_calls.load(Ordering::Relaxed)
            + tls.map_or(0, NodeTls::misdirected_calls)
    }

    fn stream_usage(&self) -> Option<StreamUsage> {
        let links = self.inner.links.read();
        let usages = links.values().filter_map(|link| link.current()?.streams.usage());
        usages.max_by_key(|usage| (usage.percent(), usage.open))
    }

    fn suspects(&self) -> watch::Receiver<Suspects> {
        self.inner.shared.detector.suspects().subscribe()
    }

    fn suspicion(&self, node: NodeId) -> Option<Suspicion> {
        self.inner.shared.detector.suspicion(node)
    }

    fn round_trip(&self, to: NodeId) -> Option<Duration> {
        self.inner.shared.detector.round_trip(to)
    }

    fn shortest_round_trip(&self, to: NodeId) -> Option<Duration> {
        self.inner.shared.detector.shortest_round_trip(to)
    }
}

impl PeerPool for TcpPeerPool {
    fn set_inbox(&self, handler: Arc<dyn PeerRequestHandler>) {
        Self::set_inbox(self, handler);
    }

    fn set_peers(&self, nodes: &[NodeId]) {
        Self::set_peers(self, nodes);
    }

    fn disconnect(&self, node: NodeId) {
        Self::disconnect(self, node);
    }

    fn announce_stop(&self) {
        self.inner.served.lock().values().for_each(|served| served.connection.announce_stop());
    }
}
