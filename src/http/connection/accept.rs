//! Accepts connections, limits their number, and closes them in order.
//!
//! ```text
//!   accept ---> a permit is free? ---> `tls`, if the node has a certificate
//!                 |                      '---> serve_client: hyper, observed by `connection_activity`
//!                 '-- no: the connections idle for longest are closed, and it is tried again.
//!                     If none is idle, the connection gets a spare permit: for other nodes,
//!                     probes, and a refusal (`limited`). When these are taken too, only
//!                     other nodes and health checks get one (`reserve`)
//! ```
//!
//! Promises: the number of connections is limited, and idle clients cannot keep other clients out.
//! A connection is closed when its client is too slow with a request's head or does not read its
//! response. Under backpressure, new connections wait unread (`paced_listener`).
//! When the node stops, requests in progress are answered and no new ones are accepted.
//! Upgraded connections are outside these limits: the peer transport has its own. A connection of an
//! HTTP/2 client begins here too; `http2` continues it.

mod authority;
mod connection_limits;
mod frame_filter;
mod http2;
mod http2_socket;
mod linger;
mod paced_listener;
mod pings;
mod reserve;
mod stream_set;
mod tls;
mod waiting_connections;

use std::future::{Future, poll_fn};
use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::io::Errno;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::client_stream::ClientStream;
use super::connection_activity::http2::Http2Requests;
use super::connection_activity::{
    ActivityService, ActivityStream, ConnectionActivity, ConnectionTracker, Http2Start,
    TrackedConnection,
};
use super::dispatch::HttpService;
use crate::connection::limited::without_permit;
use crate::limits::{
    HTTP_ACCEPT_PAUSE, HTTP_BACKLOG_MAX, HTTP_DRAIN_MAX, HTTP_EVICT_AGAIN, HTTP_EVICT_AT_ONCE,
    HTTP_HEAD_BYTES_MAX, HTTP_HEADERS_MAX, HTTP_PROBE_RESERVE, HTTP_SPARE_TIMEOUT,
    TCP_KEEPALIVE_AFTER, TCP_KEEPALIVE_EVERY,
};
use crate::request::client_certificate::ClientIdentity;
use connection_limits::ConnectionLimits;
use linger::linger;
use paced_listener::PacedListener;
use reserve::Reserve;
use tetrarch_admin::Admin;
use tetrarch_runtime::limits::HTTP_SPARE_CONNECTIONS_MAX;
use tetrarch_runtime::{Env, Tasks, WhenWoken, boxed};
use tetrarch_service::{Handshake, LimitUsage};
use tls::TlsListener;

pub use tls::ServerTls;

// This is hyper's own limit. Setting one, even the same, costs an allocation for each request.
const _: () = assert!(HTTP_HEADERS_MAX == 100);

/// Listens at an address. The queue of connections that are not accepted yet is long, so that
/// clients that connect at the same moment need not retry.
///
/// # Errors
///
/// Fails when the address cannot be bound.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // A restarted node gets its address even while old connections are still closing.
    socket.set_reuseaddr(true)?;
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        // `[::]` serves IPv4 too, whatever `net.ipv6.bindv6only` says.
        SockRef::from(&socket).set_only_v6(false)?;
    }
    socket.bind(address)?;
    socket.listen(HTTP_BACKLOG_MAX)
}

/// Serves until `closing` is cancelled, then waits at most [`HTTP_DRAIN_MAX`] for requests in
/// progress. Cancel `closing` before the node's tasks stop: requests in progress still need them.
pub async fn serve(
    listener: TcpListener,
    service: impl Into<HttpService>,
    env: &Env,
    closing: CancellationToken,
) {
    serve_with_tls(listener, service, env, closing, None).await;
}

/// Serves as [`serve`] does, and also clients that use TLS, if the node has a certificate.
pub async fn serve_with_tls(
    listener: TcpListener,
    service: impl Into<HttpService>,
    env: &Env,
    closing: CancellationToken,
    tls: Option<ServerTls>,
) {
    let limits = ConnectionLimits::default();
    serve_within(listener, service.into(), env, closing, limits, tls).await;
}

async fn serve_within(
    listener: TcpListener,
    service: HttpService,
    env: &Env,
    closing: CancellationToken,
    limits: ConnectionLimits,
    tls: Option<ServerTls>,
) {
    serve_sharing(listener, service, env, closing, ClientConnections::within(limits), tls).await;
}

/// The connections of clients, whose limit all listeners of a node share. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ClientConnections {
    limits: ConnectionLimits,
    permits: Arc<Semaphore>,
    spare_permits: Arc<Semaphore>,
    reserve: Arc<Reserve>,
    tracker: ConnectionTracker,
}

impl ClientConnections {
    /// Lets the administration warn before the limit is reached.
    pub fn report_to(&self, admin: &Admin) {
        let (permits, max) = (Arc::clone(&self.permits), self.limits.connections);
        admin.report_limit("connections", move || {
            LimitUsage::of(max - permits.available_permits(), max)
        });
    }

    fn within(limits: ConnectionLimits) -> Self {
        Self {
            limits,
            permits: Arc::new(Semaphore::new(limits.connections)),
            spare_permits: Arc::new(Semaphore::new(
                HTTP_SPARE_CONNECTIONS_MAX - HTTP_PROBE_RESERVE,
            )),
            reserve: Arc::default(),
            tracker: ConnectionTracker::default(),
        }
    }
}

impl Default for ClientConnections {
    fn default() -> Self {
        Self::within(ConnectionLimits::default())
    }
}

/// Serves as [`serve_with_tls`] does, as one of several listeners. It ends when the connections of all have ended.
#[boxed]
pub async fn serve_sharing(
    listener: TcpListener,
    service: HttpService,
    env: &Env,
    closing: CancellationToken,
    connections: ClientConnections,
    tls: Option<ServerTls>,
) {
    let ClientConnections { limits, permits, spare_permits, reserve, tracker } = connections;
    let tls = tls.map(|tls| TlsListener::new(tls, env));
    let handshake = if tls.is_some() { Handshake::Tls } else { Handshake::Tcp };
    let paced_service = service.clone();
    let admits = move || paced_service.admits_connection(handshake);
    let mut listener =
        PacedListener::new(listener, admits, Arc::clone(&permits), Arc::clone(&env.clock));
    loop {
        let accepted = tokio::select! {
            biased;
            () = closing.cancelled() => break,
            accepted = accept(&mut listener, &permits, &tracker) => accepted,
        };
        match accepted {
            Ok((stream, from, permit)) => {
                let (tracker, service, limits) = if permit.is_some() {
                    (tracker.clone(), service.clone(), limits)
                } else {
                    let idle = HTTP_SPARE_TIMEOUT;
                    let limits = ConnectionLimits { idle, has_one_request: true, ..limits };
                    (ConnectionTracker::default(), without_permit(&service, env), limits)
                };
                let client = Client {
                    service,
                    from,
                    identity: None,
                    tasks: env.tasks.clone(),
                    closing: closing.clone(),
                    tracked: tracker.track(Arc::clone(&env.clock)),
                    limits,
                };
                let permit = permit.or_else(|| Arc::clone(&spare_permits).try_acquire_owned().ok());
                let has_permit = permit.is_some();
                let (tls, reserve) = (tls.clone(), Arc::clone(&reserve));
                let connection = async move {
                    let permit = match permit {
                        Some(permit) => permit,
                        // The boxes keep the memory of ordinary connections small.
                        None => match Box::pin(reserve.admit(&stream)).await {
                            Some(permit) => permit,
                            None => return client.service.refused_connection(),
                        },
                    };
                    match tls {
                        None => serve_client(stream, client).await,
                        Some(tls) => Box::pin(tls.serve(stream, client)).await,
                    }
                    drop(permit);
                };
                drop(env.tasks.spawn_to_end("http connection", connection));
                if !has_permit {
                    // Its task closes this connection or an older one before a further descriptor is taken.
                    tokio::task::yield_now().await;
                }
            }
            Err(error) => recover_from_failed_accept(&error, &tracker).await,
        }
    }
    drop(listener);
    let all = u32::try_from(limits.connections).unwrap_or(u32::MAX);
    if tokio::time::timeout(HTTP_DRAIN_MAX, permits.acquire_many(all)).await.is_err() {
        tracing::warn!("stopped with requests still in progress");
    }
}

/// Makes room for the next connection if the process lacks file descriptors or memory: idle connections hold both.
async fn recover_from_failed_accept(error: &io::Error, tracker: &ConnectionTracker) {
    match Errno::from_io_error(error) {
        // The client has given up before its connection was accepted.
        Some(Errno::CONNABORTED | Errno::CONNRESET) => return,
        Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM) => {
            tracker.close_idlest(HTTP_EVICT_AT_ONCE);
        }
        _ => {}
    }
    tracing::warn!(%error, "cannot accept a connection");
    tokio::time::sleep(HTTP_ACCEPT_PAUSE).await;
}

/// Returns the next connection, with a permit unless all are in use by busy connections.
async fn accept(
    listener: &mut PacedListener,
    permits: &Arc<Semaphore>,
    tracker: &ConnectionTracker,
) -> io::Result<(TcpStream, SocketAddr, Option<OwnedSemaphorePermit>)> {
    // Accept first, then get a permit: no idle connection is closed before a client needs its
    // permit.
    let (stream, mut from) = listener.accept().await?;
    // A listener on `[::]` reports a client of IPv4 as `::ffff:10.0.0.1`.
    from.set_ip(from.ip().to_canonical());
    // On macOS the options fail for a connection that was reset already. Its first read ends it.
    stream.set_nodelay(true).ok();
    let keepalive =
        TcpKeepalive::new().with_time(TCP_KEEPALIVE_AFTER).with_interval(TCP_KEEPALIVE_EVERY);
    SockRef::from(&stream).set_tcp_keepalive(&keepalive).ok();
    // TCP sends no keepalive while data is unacknowledged, as the bookmarks of a watch are.
    #[cfg(target_os = "linux")]
    SockRef::from(&stream).set_tcp_user_timeout(Some(crate::limits::TCP_USER_TIMEOUT)).ok();
    loop {
        let permit = Arc::clone(permits).acquire_owned();
        match tokio::time::timeout(Duration::ZERO, permit).await {
            Ok(permit) => return Ok((stream, from, Some(open(permit)))),
            Err(_) if !tracker.close_idlest(HTTP_EVICT_AT_ONCE) => return Ok((stream, from, None)),
            Err(_) => {}
        }
        let permit = Arc::clone(permits).acquire_owned();
        if let Ok(permit) = tokio::time::timeout(HTTP_EVICT_AGAIN, permit).await {
            return Ok((stream, from, Some(open(permit))));
        }
    }
}

fn open<E: std::fmt::Debug>(permit: Result<OwnedSemaphorePermit, E>) -> OwnedSemaphorePermit {
    permit.expect("the semaphore of connections is never closed")
}

/// What a connection needs besides its stream.
#[derive(Debug)]
struct Client {
    service: HttpService,
    from: SocketAddr,
    /// The owner of the client's certificate, if it has one.
    identity: Option<ClientIdentity>,
    tasks: Tasks,
    closing: CancellationToken,
    tracked: TrackedConnection,
    limits: ConnectionLimits,
}

/// Serves a connection until it ends.
async fn serve_client<S: ClientStream>(stream: S, client: Client) {
    let http2 = Http2Start::default();
    serve_http1(stream, &http2, &client).await;
    if let Some(start) = http2.take() {
        let Client { service, from, identity, tasks, closing, tracked, limits } = client;
        let activity = Arc::clone(tracked.activity());
        let requests = Http2Requests::new(service, from, identity, activity, tasks);
        // Boxed, so that it adds nothing to the memory of HTTP/1.1 connections.
        Box::pin(http2::serve(start, requests, &closing, &tracked, limits)).await;
    }
}

/// Serves HTTP/1.1 until the connection ends, or until `http2` has its stream.
async fn serve_http1<S: ClientStream>(stream: S, http2: &Http2Start<S>, client: &Client) {
    let Client { service, from, identity, closing, tracked, limits, .. } = client;
    let (activity, limits) = (tracked.activity(), *limits);
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.idle)
        .max_buf_size(HTTP_HEAD_BYTES_MAX)
        .serve_connection(
            TokioIo::new(ActivityStream::new(stream, tracked, http2.clone())),
            ActivityService::new(service.clone(), *from, identity.clone(), Arc::clone(activity)),
        )
        .with_upgrades();
    let (must_close, is_closing) = (pin!(tracked.must_close()), pin!(closing.cancelled()));
    let ended = tokio::select! {
        ended = with_timeouts(Pin::new(&mut connection), activity, limits) => ended,
        () = WhenWoken::new(must_close) => None,
        () = WhenWoken::new(is_closing) => {
            Pin::new(&mut connection).graceful_shutdown();
            let timeout: Duration = HTTP_DRAIN_MAX;
            tokio::time::timeout(timeout, &mut connection).await.ok()
        }
    };
    let Some(ended) = ended.filter(|_| !http2.has_begun()) else { return };
    if let Err(error) = &ended {
        // Clients that disconnect or send something other than HTTP are not the node's fault.
        tracing::debug!(%error, "connection ended early");
    }
    // hyper has refused a head that it could not parse, without reading the rest.
    if ended.map_or_else(|error| error.is_parse(), |()| activity.must_linger())
        && let Some(stream) =
            connection.into_parts().and_then(|parts| parts.io.into_inner().into_stream())
    {
        activity.set_busy(false);
        tokio::select! {
            // Boxed, so that it adds nothing to the memory of other connections.
            () = Box::pin(linger(stream, limits.idle, closing)) => {}
            () = tracked.must_close() => {}
        }
    }
}

/// Drives a connection; returns `None` when its client is too slow with a head or a response. A timer
/// exists only while the client is late: a busy or idle connection needs none.
async fn with_timeouts<C: Future<Output = hyper::Result<()>>>(
    connection: Pin<&mut C>,
    activity: &ConnectionActivity,
    limits: ConnectionLimits,
) -> Option<hyper::Result<()>> {
    let mut timeout: Option<Pin<Box<tokio::time::Sleep>>> = None;
    let mut connection = WhenWoken::new(connection);
    poll_fn(|cx| {
        if let Poll::Ready(ended) = Pin::new(&mut connection).poll(cx) {
            return Poll::Ready(Some(ended));
        }
        loop {
            let Some(remaining) = activity.time_left(limits.head, limits.stall) else {
                timeout = None;
                return Poll::Pending;
            };
            if remaining.is_zero() {
                return Poll::Ready(None);
            }
            let sleep = timeout.get_or_insert_with(|| Box::pin(tokio::time::sleep(remaining)));
            if sleep.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            // The timer may have been set for an earlier delay: compute the remaining time again.
            timeout = None;
        }
    })
    .await
}

#[cfg(test)]
mod tests;
