//! Sends HTTP requests to nodes, over TLS and with a token if the cluster is secure.
//!
//! Promises: a request is sent at most once, and its time limit includes the body of the response. Relies on: hyper
//! for all connections. reqwest only builds requests and reads responses: its TLS, once compiled in, panics in every
//! binary of the workspace that has not chosen a library for cryptography.

use std::error::Error;
use std::fmt;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::body::{Body as HttpBody, Bytes, Frame, Incoming, SizeHint};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{Client, Error as ClientError};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use reqwest::{Body, Method, RequestBuilder, Response};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio::time::Sleep;

/// The maximum number of idle connections to a node.
const IDLE_MAX: usize = 1024;
/// The silence after which the client sends a ping on an HTTP/2 connection, and the time limit for
/// the response. A connection to a node that lost its power would otherwise remain in use.
const PING: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(5));

/// A token that proves a user. Its text is not in its `Debug` form.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(String);

impl Token {
    /// Returns a new token, which is different in each run.
    pub fn random() -> Self {
        let mut rng = fastrand::Rng::new();
        Self(format!("{:032x}{:032x}", rng.u128(..), rng.u128(..)))
    }

    /// Returns the text, for a file or a request.
    pub fn text(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

/// What a client needs to use a secure cluster.
#[derive(Clone, Debug)]
pub struct Credentials {
    roots: Arc<RootCertStore>,
    token: Option<Token>,
}

impl Credentials {
    /// Creates credentials that trust the authorities of a file in PEM format.
    ///
    /// # Errors
    ///
    /// When the file has no certificates that can be used; the error is the reason.
    pub fn new(authority: &Path, token: Token) -> Result<Self, String> {
        let failed = |why: String| format!("{}: {why}", authority.display());
        let mut roots = RootCertStore::empty();
        let certificates = CertificateDer::pem_file_iter(authority);
        for certificate in certificates.map_err(|error| failed(error.to_string()))? {
            let certificate = certificate.map_err(|error| failed(error.to_string()))?;
            roots.add(certificate).map_err(|error| failed(error.to_string()))?;
        }
        Ok(Self { roots: Arc::new(roots), token: Some(token) })
    }

    /// Returns the same credentials with the token of another user, or without a token.
    #[must_use]
    pub fn with_token(&self, token: Option<Token>) -> Self {
        Self { roots: Arc::clone(&self.roots), token }
    }
}

/// Sends requests with one version of HTTP.
#[derive(Clone, Debug)]
pub struct HttpClient {
    builder: reqwest::Client,
    pool: Pool,
    connect_within: Duration,
    http2: bool,
    credentials: Option<Credentials>,
}

type Pool = Client<HttpsConnector<HttpConnector>, Body>;

/// Creates the connections of a client. Without credentials it trusts no CA.
fn pool(connect_within: Duration, http2: bool, credentials: Option<&Credentials>) -> Pool {
    let roots = credentials.map(|credentials| Arc::clone(&credentials.roots));
    #[allow(deprecated, reason = "the other provider does not build with cargo and gcc alone")]
    let provider = rustls::crypto::ring::default_provider();
    let mut tls = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions of TLS")
        .with_root_certificates(roots.unwrap_or_else(|| Arc::new(RootCertStore::empty())))
        .with_no_client_auth();
    let protocol: &[u8] = if http2 { b"h2" } else { b"http/1.1" };
    tls.alpn_protocols = vec![protocol.to_owned()];
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(connect_within));
    let (silence, within) = PING;
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .timer(TokioTimer::new())
        .pool_max_idle_per_host(IDLE_MAX)
        .http2_only(http2)
        .http2_keep_alive_interval(http2.then_some(silence))
        .http2_keep_alive_timeout(within)
        .build(HttpsConnector::from((tcp, Arc::new(tls))))
}

impl HttpClient {
    /// Creates a client for plain connections; with `http2`, it speaks only HTTP/2.
    ///
    /// # Errors
    ///
    /// When reqwest cannot create its builder of requests.
    pub fn new(connect_within: Duration, http2: bool) -> Result<Self, reqwest::Error> {
        Ok(Self {
            builder: reqwest::Client::builder().no_proxy().build()?,
            pool: pool(connect_within, http2, None),
            connect_within,
            http2,
            credentials: None,
        })
    }

    /// Returns a client that trusts the CA of the credentials, and sends their token.
    #[must_use]
    pub fn with_credentials(self, credentials: Option<&Credentials>) -> Self {
        let pool = pool(self.connect_within, self.http2, credentials);
        Self { pool, credentials: credentials.cloned(), ..self }
    }

    /// Returns the credentials for a secure cluster.
    pub fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    /// Creates a request, which [`Self::send`] sends.
    pub fn request(&self, method: Method, url: impl AsRef<str>) -> RequestBuilder {
        let request = self.builder.request(method, url.as_ref());
        match self.credentials().and_then(|credentials| credentials.token.as_ref()) {
            Some(token) => request.bearer_auth(token.text()),
            None => request,
        }
    }

    /// Sends a request once, and returns the head of its response.
    ///
    /// # Errors
    ///
    /// When there is no response.
    pub fn send(&self, request: RequestBuilder) -> BoxFuture<'_, Result<Response, HttpError>> {
        Box::pin(self.execute(request))
    }

    async fn execute(&self, request: RequestBuilder) -> Result<Response, HttpError> {
        let request = request.build()?;
        let mut sleep = request.timeout().map(|timeout| Box::pin(tokio::time::sleep(*timeout)));
        let sent = self.pool.request(hyper::Request::try_from(request)?);
        let response = match &mut sleep {
            None => sent.await,
            Some(sleep) => tokio::select! {
                response = sent => response,
                () = sleep => return Err(HttpError::TimedOut),
            },
        };
        Ok(response?.map(|body| Body::wrap(TimedBody { body, sleep })).into())
    }
}

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The request could not be built.
    #[error(transparent)]
    Invalid(#[from] reqwest::Error),
    /// No connection was established, or it failed.
    #[error(transparent)]
    Connection(#[from] ClientError),
    /// The time limit of the request is over.
    #[error("timed out")]
    TimedOut,
}

impl HttpError {
    /// Returns whether no connection was established, so that nothing of the request was sent.
    pub fn is_connect(&self) -> bool {
        matches!(self, Self::Connection(error) if error.is_connect())
    }

    /// Returns whether the time limit of the request or of its connection is over.
    pub fn is_timeout(&self) -> bool {
        let mut causes = std::iter::successors(self.source(), |&cause| cause.source());
        matches!(self, Self::TimedOut) || causes.any(is_timeout_of_connection)
    }
}

fn is_timeout_of_connection(cause: &(dyn Error + 'static)) -> bool {
    cause.downcast_ref().is_some_and(hyper::Error::is_timeout)
        || cause.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::TimedOut)
}

/// The body of a response, which must end within the time limit of its request.
struct TimedBody {
    body: Incoming,
    sleep: Option<Pin<Box<Sleep>>>,
}

impl HttpBody for TimedBody {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if let Some(sleep) = &mut self.sleep
            && sleep.as_mut().poll(cx).is_ready()
        {
            // reqwest knows an error of this kind as a timeout.
            return Poll::Ready(Some(Err(io::Error::from(io::ErrorKind::TimedOut).into())));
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

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    async fn get(url: String, http2: bool, timeout: Duration) -> Result<Response, HttpError> {
        let client = HttpClient::new(Duration::from_secs(5), http2).unwrap();
        client.send(client.request(Method::GET, url).timeout(timeout)).await
    }

    async fn listen() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        (listener, url)
    }

    #[tokio::test]
    async fn only_a_refused_connection_has_sent_nothing() {
        for http2 in [false, true] {
            let not_listening = TcpSocket::new_v4().unwrap();
            not_listening.bind(([127, 0, 0, 1], 0).into()).unwrap();
            let url = format!("http://{}", not_listening.local_addr().unwrap());
            assert!(get(url, http2, LONG).await.unwrap_err().is_connect());

            let (listener, url) = listen().await;
            let closing = async { listener.accept().await.unwrap().0.read_u8().await.unwrap() };
            let (response, _) = tokio::join!(get(url, http2, LONG), closing);
            let error = response.unwrap_err();
            assert!(!error.is_connect() && !error.is_timeout(), "{error:?}");

            let (_silent, url) = listen().await;
            let error = get(url, http2, Duration::from_millis(1)).await.unwrap_err();
            assert!(!error.is_connect() && error.is_timeout(), "{error:?}");
        }
    }

    #[tokio::test]
    async fn time_limit_includes_the_body() {
        let (listener, url) = listen().await;
        let answering = async {
            let (mut connection, _) = listener.accept().await.unwrap();
            connection.read_u8().await.unwrap();
            connection.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\na").await.unwrap();
            connection
        };
        let (response, _open) = tokio::join!(get(url, false, LONG), answering);
        tokio::time::pause();
        assert!(response.unwrap().bytes().await.unwrap_err().is_timeout());
    }

    #[test]
    fn a_token_is_not_in_debug_output() {
        let token = Token::random();
        assert!(token.text().len() >= 32 && token != Token::random());
        assert!(!format!("{token:?}").contains(token.text()));
    }
}
