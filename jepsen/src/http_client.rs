//! Sends HTTP requests to nodes, over TLS and with a token if the cluster is secure.
//!
//! Why it exists: the TLS of reqwest, once compiled in, panics in every program of the workspace that
//! has not chosen a library for cryptography. So requests over TLS go through hyper. Promises: time
//! limits and errors mean the same on both paths; without credentials, only reqwest sends requests.

use std::borrow::Borrow;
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
use hyper_util::client::legacy::{Client, Error as TlsClientError};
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
    tls: Arc<ClientConfig>,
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
        #[allow(deprecated, reason = "the other provider does not build with cargo and gcc alone")]
        let provider = rustls::crypto::ring::default_provider();
        let tls = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| failed(error.to_string()))?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self { tls: Arc::new(tls), token: Some(token) })
    }

    /// Returns the same credentials with the token of another user, or without a token.
    #[must_use]
    pub fn with_token(&self, token: Option<Token>) -> Self {
        Self { tls: Arc::clone(&self.tls), token }
    }
}

/// A shared value behind a trait object. The compiler checks for each method of an async trait that all it
/// uses is `Send`, which takes long for the fields of an HTTP client; here it does so once.
#[derive(Clone)]
struct Opaque<T>(Arc<dyn Borrow<T> + Send + Sync>);

impl<T> Opaque<T> {
    fn get(&self) -> &T {
        (*self.0).borrow()
    }
}

impl<T: fmt::Debug> fmt::Debug for Opaque<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

/// Sends requests with one version of HTTP.
#[derive(Clone, Debug)]
pub struct HttpClient {
    plain: Opaque<reqwest::Client>,
    connect_within: Duration,
    http2: bool,
    secure: Option<Opaque<SecureClient>>,
}

/// The part of a client that is only for secure clusters.
#[derive(Clone, Debug)]
struct SecureClient {
    credentials: Credentials,
    http: Client<HttpsConnector<HttpConnector>, Body>,
}

impl HttpClient {
    /// Creates a client for plain connections; with `http2`, it speaks only HTTP/2.
    ///
    /// # Errors
    ///
    /// When reqwest cannot create it.
    pub fn new(connect_within: Duration, http2: bool) -> Result<Self, reqwest::Error> {
        let mut builder = reqwest::Client::builder()
            .connect_timeout(connect_within)
            .pool_max_idle_per_host(IDLE_MAX)
            .tcp_nodelay(true)
            .no_proxy();
        if http2 {
            let (silence, within) = PING;
            builder = builder.http2_prior_knowledge();
            builder = builder.http2_keep_alive_interval(silence).http2_keep_alive_timeout(within);
        }
        Ok(Self { plain: Opaque(Arc::new(builder.build()?)), connect_within, http2, secure: None })
    }

    /// Returns a client that uses TLS for `https://` URLs, and sends the token of the credentials.
    #[must_use]
    pub fn with_credentials(self, credentials: Option<&Credentials>) -> Self {
        let secure = credentials.map(|credentials| {
            let mut tls = ClientConfig::clone(&credentials.tls);
            let protocol: &[u8] = if self.http2 { b"h2" } else { b"http/1.1" };
            tls.alpn_protocols = vec![protocol.to_owned()];
            let mut tcp = HttpConnector::new();
            tcp.enforce_http(false);
            tcp.set_nodelay(true);
            tcp.set_connect_timeout(Some(self.connect_within));
            let (silence, within) = PING;
            let http = Client::builder(TokioExecutor::new())
                .pool_timer(TokioTimer::new())
                .timer(TokioTimer::new())
                .pool_max_idle_per_host(IDLE_MAX)
                .http2_only(self.http2)
                .http2_keep_alive_interval(self.http2.then_some(silence))
                .http2_keep_alive_timeout(within)
                .build(HttpsConnector::from((tcp, Arc::new(tls))));
            Opaque::<SecureClient>(Arc::new(SecureClient {
                credentials: credentials.clone(),
                http,
            }))
        });
        Self { secure, ..self }
    }

    /// Returns the credentials for a secure cluster.
    pub fn credentials(&self) -> Option<&Credentials> {
        self.secure.as_ref().map(|secure| &secure.get().credentials)
    }

    /// Creates a request, which [`Self::send`] sends.
    pub fn request(&self, method: Method, url: impl AsRef<str>) -> RequestBuilder {
        let request = self.plain.get().request(method, url.as_ref());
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
        let Some(secure) = self.secure.as_ref().filter(|_| request.url().scheme() == "https")
        else {
            return Ok(self.plain.get().execute(request).await?);
        };
        let mut sleep = request.timeout().map(|timeout| Box::pin(tokio::time::sleep(*timeout)));
        let sent = secure.get().http.request(hyper::Request::try_from(request)?);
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
    /// The request could not be built, or a plain connection failed.
    #[error(transparent)]
    Plain(#[from] reqwest::Error),
    /// A connection with TLS failed.
    #[error(transparent)]
    Tls(#[from] TlsClientError),
    /// The time limit of the request is over.
    #[error("timed out")]
    TimedOut,
}

impl HttpError {
    /// Returns whether no connection was established, so that nothing of the request was sent.
    pub fn is_connect(&self) -> bool {
        match self {
            Self::Plain(error) => error.is_connect(),
            Self::Tls(error) => error.is_connect(),
            Self::TimedOut => false,
        }
    }

    /// Returns whether a time limit is over.
    pub fn is_timeout(&self) -> bool {
        match self {
            Self::Plain(error) => error.is_timeout(),
            Self::Tls(_) => false,
            Self::TimedOut => true,
        }
    }
}

/// The body of a response over TLS, which must end within the time limit of its request.
struct TimedBody {
    body: Incoming,
    sleep: Option<Pin<Box<Sleep>>>,
}

impl HttpBody for TimedBody {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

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
    use super::*;

    #[test]
    fn a_token_is_not_in_debug_output() {
        let token = Token::random();
        assert!(token.text().len() >= 32 && token != Token::random());
        assert!(!format!("{token:?}").contains(token.text()));
    }
}
