//! Opens and keeps HTTP connections, with TLS to URLs that begin with `https://`. The requests of the client and
//! those to object stores use this one type, so that the binary has one copy of its code.
//!
//! Why it uses hyper and not reqwest: reqwest has one timeout for TCP and TLS together, and cannot ask for a node by
//! its internal name. Its TLS also needs cmake, or else makes the application's own reqwest clients panic until the
//! application installs a provider of cryptography.
//!
//! Promises: no proxy is used, and no redirect is followed.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Body;
use hyper::http::uri::Scheme;
use hyper::{Request, Uri};
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{Client, ResponseFuture};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::net::TcpStream;
use tower::Service;

use super::http2::HttpVersion;
pub use super::resolver::Resolver;
use crate::limits;
use tetrarch_tls::ClientTls;

/// An error of any type.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// The body of a request.
pub type RequestBody = UnsyncBoxBody<Bytes, BoxError>;

/// Converts a body to the type that [`Connections`] sends.
pub fn request_body(
    body: impl Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
) -> RequestBody {
    body.map_err(Into::into).boxed_unsync()
}

/// How connections are opened and kept.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The version of HTTP.
    pub version: HttpVersion,
    /// The local address; `None` leaves the choice to the system.
    pub source: Option<IpAddr>,
    /// Whom to trust; `None` makes requests to `https://` fail.
    pub tls: Option<ClientTls>,
    /// Finds the addresses of hosts.
    pub resolver: Resolver,
    /// Timeout for establishing TCP.
    pub connect_max: Duration,
    /// Timeout for establishing TCP and TLS.
    pub connect_tls_max: Duration,
    /// Most idle connections to one address.
    pub idle_max: usize,
}

/// A pool of connections. Clones share it.
#[derive(Clone, Debug)]
pub struct Connections(Client<Connector, RequestBody>);

impl Connections {
    /// Creates a pool, which connects at its first request.
    pub fn new(settings: &Settings) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        builder
            .pool_timer(TokioTimer::new())
            .timer(TokioTimer::new())
            .pool_max_idle_per_host(settings.idle_max);
        if settings.version == HttpVersion::Http2 {
            builder
                .http2_only(true)
                .http2_initial_stream_window_size(limits::CLIENT_HTTP2_STREAM_BYTES)
                .http2_initial_connection_window_size(limits::CLIENT_HTTP2_CONNECTION_BYTES)
                .http2_keep_alive_interval(limits::CLIENT_HTTP2_PING_AFTER)
                .http2_keep_alive_timeout(limits::CLIENT_HTTP2_PING_MAX);
        }
        Self(builder.build(Connector::new(settings)))
    }

    /// Sends a request, and returns the head of its response.
    pub fn send(&self, request: Request<RequestBody>) -> ResponseFuture {
        self.0.request(request)
    }
}

/// Establishes a connection within its timeout.
#[derive(Clone, Debug)]
struct Connector {
    tcp: HttpConnector<Resolver>,
    tls: Option<HttpsConnector<HttpConnector<Resolver>>>,
    connect_max: Duration,
    connect_tls_max: Duration,
}

impl Connector {
    fn new(settings: &Settings) -> Self {
        let mut tcp = HttpConnector::new_with_resolver(settings.resolver.clone());
        tcp.set_nodelay(true);
        tcp.set_local_address(settings.source);
        // The addresses of a host share this time.
        tcp.set_connect_timeout(Some(settings.connect_max));
        tcp.set_keepalive(Some(limits::CLIENT_TCP_KEEPALIVE));
        tcp.set_keepalive_interval(Some(limits::CLIENT_TCP_KEEPALIVE));
        tcp.set_keepalive_retries(Some(limits::CLIENT_TCP_KEEPALIVE_PROBES));
        let tls = settings.tls.as_ref().map(|tls| with_tls(tcp.clone(), tls, settings.version));
        Self {
            tcp,
            tls,
            connect_max: settings.connect_max,
            connect_tls_max: settings.connect_tls_max,
        }
    }
}

fn with_tls(
    mut tcp: HttpConnector<Resolver>,
    tls: &ClientTls,
    version: HttpVersion,
) -> HttpsConnector<HttpConnector<Resolver>> {
    tcp.enforce_http(false);
    let protocol = match version {
        HttpVersion::Http1 => "http/1.1",
        HttpVersion::Http2 => "h2",
    };
    let config = Arc::new(tls.config(&[protocol]));
    match tls.server_name().cloned().map(FixedServerNameResolver::new) {
        Some(name) => HttpsConnector::new(tcp, config, false, Arc::new(name)),
        None => HttpsConnector::from((tcp, config)),
    }
}

impl Service<Uri> for Connector {
    type Response = MaybeHttpsStream<TokioIo<TcpStream>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.tcp.poll_ready(context).map_err(BoxError::from)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (connecting, within) = match &mut self.tls {
            Some(tls) if uri.scheme() == Some(&Scheme::HTTPS) => {
                (tls.call(uri), self.connect_tls_max)
            }
            _ => {
                let plain = self.tcp.call(uri).map_ok(MaybeHttpsStream::Http);
                (plain.map_err(BoxError::from).boxed(), self.connect_max)
            }
        };
        Box::pin(async move {
            match tokio::time::timeout(within, connecting).await {
                Ok(connected) => connected,
                Err(_elapsed) => {
                    Err(io::Error::new(io::ErrorKind::TimedOut, "no connection in time").into())
                }
            }
        })
    }
}
