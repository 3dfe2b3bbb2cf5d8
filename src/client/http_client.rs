//! Sends HTTP requests, with TLS to endpoints that begin with `https://`.
//!
//! Why it exists: the default TLS of reqwest needs cmake to build, and its feature
//! `rustls-no-provider` applies to the whole program: the program's own reqwest clients would then
//! panic unless it installs a provider of cryptography. So requests over TLS go through hyper, with
//! reqwest's types.
//!
//! Promises: the same limits of time hold on both paths. A client with files for TLS sends and receives
//! tokens only with TLS, also at an endpoint that begins with `http://`.

use std::error::Error;
use std::fmt;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::Uri;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::Error as HyperError;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use reqwest::{Body, Method, RequestBuilder, Response};
use rustls::AlertDescription;
use tokio::net::TcpStream;
use tower::Service;

use super::http2::HttpVersion;
use super::pool::Pools;
use super::resolver::Resolver;
use crate::limits;
use tetrarch_tls::{ClientTls, refusal_reason};
use tetrarch_wire::AUTH_PATH;

type BoxError = Box<dyn Error + Send + Sync>;

/// How a client connects to nodes. Create it with `default()` and set its fields.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ConnectionOptions {
    /// The local address of the connections; `None` leaves the choice to the system.
    pub source: Option<IpAddr>,
    /// Whom the client trusts, and its certificate; `None` for the CAs of the system and no
    /// certificate. If it has files, an endpoint without a scheme uses TLS, and so does every request with a
    /// token.
    pub tls: Option<ClientTls>,
    /// What carries all requests instead of sockets, in a simulation.
    #[doc(hidden)]
    pub transport: Option<Arc<dyn Transport>>,
}

/// Carries requests to simulated nodes.
#[doc(hidden)]
pub trait Transport: fmt::Debug + Send + Sync {
    /// Sends a request, and returns the head of its response within the request's timeout.
    fn send(&self, request: reqwest::Request) -> BoxFuture<'_, io::Result<Response>>;
}

/// Sends requests with one version of HTTP.
#[derive(Clone, Debug)]
pub(super) struct HttpClient {
    /// Only builds requests.
    builder: reqwest::Client,
    pub(super) pools: Arc<Pools>,
    /// Whether requests with a token use TLS at every endpoint.
    protects_tokens: bool,
    transport: Option<Arc<dyn Transport>>,
}

impl HttpClient {
    pub(super) fn new(
        connections: &ConnectionOptions,
        version: HttpVersion,
    ) -> Result<Self, reqwest::Error> {
        let pools = Arc::new(Pools::new(connections.clone(), version));
        Ok(Self {
            builder: pools.create()?.plain,
            pools,
            protects_tokens: connections.tls.as_ref().is_some_and(ClientTls::has_files),
            transport: connections.transport.clone(),
        })
    }

    pub(super) fn request(&self, method: Method, url: String) -> RequestBuilder {
        self.builder.request(method, url)
    }

    /// Sends a request of [`Self::request`], and returns the head of its response.
    pub(super) async fn send(&self, request: RequestBuilder) -> Result<Response, SendError> {
        let request = request.build().map_err(SendError::Plain)?;
        let url = request.url().clone();
        let sent = self.execute(request).await;
        if sent.as_ref().is_err_and(SendError::is_timeout) {
            self.pools.note_silence(url.as_str());
        }
        sent
    }

    async fn execute(&self, mut request: reqwest::Request) -> Result<Response, SendError> {
        if let Some(transport) = &self.transport {
            return transport.send(request).await.map_err(SendError::Transport);
        }
        let pool = self.pools.get(request.url().as_str()).map_err(SendError::Plain)?;
        if self.protects_tokens && request.url().scheme() == "http" && carries_token(&request) {
            request.url_mut().set_scheme("https").expect("each URL with http can have https");
        }
        if request.url().scheme() != "https" {
            return pool.plain.execute(request).await.map_err(SendError::Plain);
        }
        let tls = pool.tls.as_ref().ok_or(SendError::NoAuthority)?;
        let timeout = request.timeout().copied();
        let mut sleep = timeout.map(|timeout| Box::pin(tokio::time::sleep(timeout)));
        let request = hyper::Request::try_from(request).map_err(SendError::Plain)?;
        let sent = tls.request(request);
        let response = match &mut sleep {
            None => sent.await,
            Some(sleep) => tokio::select! {
                response = sent => response,
                () = sleep => return Err(SendError::TimedOut),
            },
        };
        let response = response.map_err(SendError::Tls)?;
        Ok(response.map(|body| Body::wrap(TimedBody { body, sleep })).into())
    }
}

/// Returns whether a request or its response has a token.
fn carries_token(request: &reqwest::Request) -> bool {
    request.headers().contains_key(reqwest::header::AUTHORIZATION)
        || (request.method() == Method::POST && request.url().path().contains(AUTH_PATH))
}

/// Why a request got no response.
#[derive(Debug)]
pub(super) enum SendError {
    Plain(reqwest::Error),
    Tls(HyperError),
    Transport(io::Error),
    /// The time of the request is over.
    TimedOut,
    /// The URL needs TLS, and the client trusts no CA.
    NoAuthority,
}

impl SendError {
    /// Returns whether no connection was established. With TLS 1.3 a client learns only after its
    /// first request that the node refuses its certificate; the node has not read that request.
    pub(super) fn is_connect(&self) -> bool {
        match self {
            Self::Plain(error) => error.is_connect(),
            Self::Tls(error) => {
                error.is_connect() || has_cause(error, |cause| refused_certificate(cause).is_some())
            }
            Self::Transport(error) => error.kind() == io::ErrorKind::ConnectionRefused,
            Self::TimedOut => false,
            Self::NoAuthority => true,
        }
    }

    /// Returns whether a limit of time has passed.
    pub(super) fn is_timeout(&self) -> bool {
        match self {
            Self::Plain(error) => error.is_timeout(),
            Self::Tls(error) => has_cause(error, |cause| cause.is::<ConnectTimeout>()),
            Self::Transport(error) => error.kind() == io::ErrorKind::TimedOut,
            Self::TimedOut => true,
            Self::NoAuthority => false,
        }
    }

    /// Returns whether the request could not be built.
    pub(super) fn is_builder(&self) -> bool {
        matches!(self, Self::Plain(error) if error.is_builder())
    }

    /// Returns whether the endpoint speaks TLS, and refuses the wanted version of HTTP.
    pub(super) fn is_other_protocol(&self) -> bool {
        has_cause(self, |cause| {
            let error = tls_error(cause);
            matches!(
                error,
                Some(rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol))
            )
        })
    }
}

impl fmt::Display for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(error) => error.fmt(f),
            Self::Tls(error) => error.fmt(f),
            Self::Transport(error) => error.fmt(f),
            Self::TimedOut => f.write_str("timed out"),
            Self::NoAuthority => f.write_str(
                "a token needs TLS beyond loopback, and this client trusts no CA: name the cluster's CA file \
                 (--ca-file), or write http://HOST:PORT to send the token unencrypted",
            ),
        }
    }
}

impl Error for SendError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Plain(error) => error.source(),
            Self::Tls(error) => error.source(),
            Self::Transport(error) => error.source(),
            Self::TimedOut | Self::NoAuthority => None,
        }
    }
}

/// Returns whether a condition holds for an error or one of its causes.
fn has_cause(
    error: &(dyn Error + 'static),
    holds: impl Fn(&(dyn Error + 'static)) -> bool,
) -> bool {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if holds(error) {
            return true;
        }
        cause = error.source();
    }
    false
}

/// Returns the TLS error that an error is or contains. The errors of streams do not give theirs as
/// the source.
fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    if let Some(error) = error.downcast_ref() {
        return Some(error);
    }
    tls_error(error.downcast_ref::<io::Error>()?.get_ref()?)
}

/// Returns the alert with which the other end refuses the certificate of this client, if it does.
fn refused_certificate(error: &(dyn Error + 'static)) -> Option<AlertDescription> {
    let Some(rustls::Error::AlertReceived(alert)) = tls_error(error) else { return None };
    let is_about_certificate = matches!(
        alert,
        AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::CertificateRequired
            // The signature of another authority with the same name.
            | AlertDescription::DecryptError
    );
    is_about_certificate.then_some(*alert)
}

/// Returns what to do about an error of TLS, if there is something.
pub(super) fn tls_advice(error: &(dyn Error + 'static)) -> Option<String> {
    use rustls::{CertificateError, Error as TlsError};
    if let Some(alert) = refused_certificate(error) {
        return Some(format!(
            "it refuses the certificate of this client ({alert:?}): use one that the cluster's CA has signed"
        ));
    }
    match tls_error(error)? {
        TlsError::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => Some(
            "no trusted CA has signed its certificate: name the cluster's CA file (--ca-file), or check \
             that the cluster secret is that of this cluster"
                .to_owned(),
        ),
        TlsError::InvalidMessage(_) => {
            Some("it does not speak TLS: use http://HOST:PORT and give no TLS files, which sends a token unencrypted"
                    .to_owned())
        }
        other @ TlsError::InvalidCertificate(
            CertificateError::Other(_)
            | CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => Some(format!("its certificate is refused, because {}", refusal_reason(other))),
        other => Some(other.to_string()),
    }
}

/// The error of a connection that was not established in time.
#[derive(Debug)]
struct ConnectTimeout;

impl fmt::Display for ConnectTimeout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("no connection in time")
    }
}

impl Error for ConnectTimeout {}

/// Establishes TCP and TLS within a limit of time.
#[derive(Clone, Debug)]
pub(super) struct TimedConnector(HttpsConnector<HttpConnector<Resolver>>);

impl TimedConnector {
    pub(super) fn new(
        tls: &ClientTls,
        protocol: &str,
        source: Option<IpAddr>,
        resolver: Resolver,
    ) -> Self {
        let mut tcp = HttpConnector::new_with_resolver(resolver);
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_local_address(source);
        tcp.set_connect_timeout(Some(Duration::from_millis(limits::CLIENT_CONNECT_MS)));
        let config = Arc::new(tls.config(&[protocol]));
        Self(match tls.server_name().cloned().map(FixedServerNameResolver::new) {
            Some(name) => HttpsConnector::new(tcp, config, false, Arc::new(name)),
            None => HttpsConnector::from((tcp, config)),
        })
    }
}

impl Service<Uri> for TimedConnector {
    type Response = MaybeHttpsStream<TokioIo<TcpStream>>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connected = self.0.call(uri);
        Box::pin(async move {
            let connected = tokio::time::timeout(limits::CLIENT_TLS_CONNECT, connected).await;
            connected.map_err(|_elapsed| ConnectTimeout)?
        })
    }
}

/// The body of a response, which must end within the time of its request.
#[derive(Debug)]
struct TimedBody {
    body: Incoming,
    sleep: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl HttpBody for TimedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(sleep) = &mut self.sleep
            && sleep.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Some(Err("timed out".into())));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
