//! Sends the HTTP requests of the client, and tells why one got no response.
//!
//! Promises: a client with files for TLS sends and receives tokens only with TLS, also at an endpoint that begins with
//! `http://`.

use std::error::Error;
use std::fmt;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{Either, Full};
use hyper::http::uri::Scheme;
use hyper_util::client::legacy::Error as HyperError;
use rustls::AlertDescription;
use tokio::time::Instant;

use super::connections::{BoxError, RequestBody};
use super::http2::HttpVersion;
use super::messages::{Request, Response, before};
use super::pool::Pools;
use tetrarch_tls::{ClientTls, refusal_reason};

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
    /// Sends a request, and returns its whole response within the timeout.
    fn send(
        &self,
        request: hyper::Request<RequestBody>,
        timeout: Option<Duration>,
    ) -> BoxFuture<'_, io::Result<hyper::Response<Bytes>>>;
}

/// Sends requests with one version of HTTP.
#[derive(Clone, Debug)]
pub(super) struct HttpClient {
    pub(super) pools: Arc<Pools>,
    has_tls: bool,
    /// Whether requests with a token use TLS at every endpoint.
    protects_tokens: bool,
    transport: Option<Arc<dyn Transport>>,
}

impl HttpClient {
    pub(super) fn new(connections: &ConnectionOptions, version: HttpVersion) -> Self {
        Self {
            pools: Arc::new(Pools::new(connections, version)),
            has_tls: connections.tls.is_some(),
            protects_tokens: connections.tls.as_ref().is_some_and(ClientTls::has_files),
            transport: connections.transport.clone(),
        }
    }

    /// Sends a request, and returns the head of its response.
    pub(super) async fn send(&self, request: Request) -> Result<Response, SendError> {
        let timeout = request.timeout;
        let request = request.finish(self.protects_tokens)?;
        let address = request.uri().authority().cloned().expect("an endpoint has a host");
        let sent = match &self.transport {
            None => self.exchange(address.as_str(), request, timeout).await,
            Some(transport) => match transport.send(request, timeout).await {
                Ok(whole) => Ok(Response::new(whole.map(Full::new).map(Either::Right), None)),
                Err(error) => Err(SendError::Transport(error)),
            },
        };
        if sent.as_ref().is_err_and(SendError::is_timeout) {
            self.pools.note_silence(address.as_str());
        }
        sent
    }

    async fn exchange(
        &self,
        address: &str,
        request: hyper::Request<RequestBody>,
        timeout: Option<Duration>,
    ) -> Result<Response, SendError> {
        if !self.has_tls && request.uri().scheme() == Some(&Scheme::HTTPS) {
            return Err(SendError::NoAuthority);
        }
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let sent = self.pools.get(address).send(request);
        let response = before(deadline, sent).await?.map_err(SendError::Http)?;
        Ok(Response::new(response.map(Either::Left), deadline))
    }
}

/// Why a request got no complete response.
#[derive(Debug)]
pub(super) enum SendError {
    /// The URL or a header of the request is invalid.
    Invalid(BoxError),
    /// The head of the response did not arrive.
    Http(HyperError),
    /// The body of the response broke off.
    Body(BoxError),
    Transport(io::Error),
    /// The time of the request is over.
    TimedOut,
    /// The URL needs TLS, and the client trusts no CA.
    NoAuthority,
}

impl SendError {
    pub(super) fn invalid(error: impl Into<BoxError>) -> Self {
        Self::Invalid(error.into())
    }

    /// Returns whether no connection was established. With TLS 1.3 a client learns only after its
    /// first request that the node refuses its certificate; the node has not read that request.
    pub(super) fn is_connect(&self) -> bool {
        match self {
            Self::Http(error) => {
                error.is_connect() || has_cause(error, |cause| refused_certificate(cause).is_some())
            }
            Self::Transport(error) => error.kind() == io::ErrorKind::ConnectionRefused,
            Self::NoAuthority => true,
            Self::Invalid(_) | Self::Body(_) | Self::TimedOut => false,
        }
    }

    /// Returns whether a limit of time has passed.
    pub(super) fn is_timeout(&self) -> bool {
        matches!(self, Self::TimedOut) || has_cause(self, is_timeout)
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
        f.write_str(match self {
            Self::Invalid(_) => "the request is invalid",
            Self::Http(_) | Self::Transport(_) => "the request got no response",
            Self::Body(_) => "the response broke off",
            Self::TimedOut => "timed out",
            Self::NoAuthority => {
                "a token needs TLS beyond loopback, and this client trusts no CA: name the cluster's CA file \
                 (--ca-file), or write http://HOST:PORT to send the token unencrypted"
            }
        })
    }
}

impl Error for SendError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Invalid(error) | Self::Body(error) => Some(&**error),
            Self::Http(error) => Some(error),
            Self::Transport(error) => Some(error),
            Self::TimedOut | Self::NoAuthority => None,
        }
    }
}

/// Returns whether an error is the timeout of a socket, or of a ping of HTTP/2.
fn is_timeout(error: &(dyn Error + 'static)) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::TimedOut)
        || error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_timeout)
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
