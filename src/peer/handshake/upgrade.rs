//! The steps before the handshake of a connecting node: TCP, TLS, HTTP upgrade, proofs.
//!
//! Promises: returns whether the other node has proven that it is the wanted one. A node is
//! reached without TLS only if the settings accept that, and if the TLS handshake ends without an answer in TLS.

use std::io;
use std::net::SocketAddr;

use axum::http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use bytes::Bytes;
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls;
use tokio_rustls::rustls::pki_types::ServerName;

use super::{
    ConnectError, ConnectionKind, LAST_KNOWN, PEER_PATH, PURPOSE, RENEWS, UPGRADE,
    UpgradedConnection, in_time,
};
use crate::PeerOptions;
use crate::secret::{ClusterSecret, ProofSubject};
use crate::security::{CHALLENGE, FROM, NUMBER, PROOF, TO, from_hex, hex_value};
use tetrarch_model::NodeId;
use tetrarch_runtime::{Env, Tasks};
use tetrarch_tls::{CertificateEnd, CertificateOwner, NodeTls, node_name};

/// The connection that a node wants.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted<'a> {
    pub(super) kind: ConnectionKind,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    /// Its `HOST:PORT`.
    pub(super) address: &'a str,
    /// The IP addresses of that host.
    pub(super) resolved: &'a [SocketAddr],
    /// Whether those are its last known addresses, since the lookup has failed.
    pub(super) is_last_known: bool,
    /// The end of the connection that this one is to replace.
    pub(super) renews: Option<CertificateEnd>,
}

impl Wanted<'_> {
    /// Connects and upgrades. Also returns whether the other node has proven that it is the wanted
    /// one, and the position of its address.
    pub(super) async fn connect(
        self,
        env: &Env,
        options: &PeerOptions,
    ) -> Result<(UpgradedConnection, bool, usize), ConnectError> {
        let tasks = &env.tasks;
        let (stream, position) = self.dial(options).await?;
        let Some(tls) = &options.security.tls else {
            let (upgraded, is_proven) = self.upgrade(tasks, stream, options).await?;
            return Ok((upgraded, is_proven, position));
        };
        let accepts_plain = options.security.accepts_plain && self.renews.is_none();
        match in_time(self.encrypt(stream, tls, env)).await? {
            Ok((_, end)) if self.renews.is_some_and(|old| end <= old) => {
                Err(ConnectError::NotRenewed)
            }
            Ok((stream, end)) => {
                let mut headers = HeaderMap::new();
                if self.renews.is_some() {
                    headers.insert(RENEWS, HeaderValue::from_static("1"));
                }
                let mut sender = start(tasks, stream).await?;
                let response = in_time(sender.send_request(self.request(&headers))).await??;
                let upgraded = self.upgraded(response).await?;
                Ok((UpgradedConnection { end: Some(end), ..upgraded }, true, position))
            }
            Err(error) if accepts_plain && is_without_tls(&error) => {
                let (stream, position) = self.dial(options).await?;
                let (upgraded, is_proven) = self.upgrade(tasks, stream, options).await?;
                Ok((upgraded, is_proven, position))
            }
            Err(source) => Err(ConnectError::Tls { address: self.address.to_owned(), source }),
        }
    }

    async fn dial(&self, options: &PeerOptions) -> Result<(TcpStream, usize), ConnectError> {
        let dialed = in_time(options.dialer.dial(self.to, self.resolved, options.source)).await?;
        dialed.map_err(|source| ConnectError::Tcp { address: self.address.to_owned(), source })
    }

    /// Does the TLS handshake, in which the other end proves to be the wanted node. Also returns the
    /// earlier end of the two certificates.
    async fn encrypt(
        &self,
        stream: TcpStream,
        tls: &NodeTls,
        env: &Env,
    ) -> io::Result<(TlsStream<TcpStream>, CertificateEnd)> {
        let refused = |text: &str| io::Error::new(io::ErrorKind::PermissionDenied, text);
        let own_end = tls.end();
        if own_end.has_passed(&*env.clock) {
            return Err(refused("the certificate of this node has expired: replace it"));
        }
        stream.set_nodelay(true)?;
        let name = ServerName::try_from(node_name(self.to)).map_err(io::Error::other)?;
        let stream = TlsConnector::from(tls.peer()).connect(name, stream).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let owner = chain.first().and_then(CertificateOwner::of);
        // TLS itself also accepts a name with a wildcard, which proves no node.
        if !owner.is_some_and(|owner| owner.is_node(self.to)) {
            return Err(refused(&format!("its certificate does not name {}", node_name(self.to))));
        }
        let end = tls.end_of(chain, &*env.clock);
        if end.has_passed(&*env.clock) {
            return Err(refused("its certificate or its CA has expired: replace it"));
        }
        Ok((stream, end.min(own_end)))
    }

    /// Upgrades a connection without TLS. If this node has the cluster secret, both nodes prove it
    /// first. Returns whether they did.
    async fn upgrade(
        &self,
        tasks: &Tasks,
        stream: TcpStream,
        options: &PeerOptions,
    ) -> Result<(UpgradedConnection, bool), ConnectError> {
        let mut sender = start(tasks, stream).await?;
        let Some(secret) = &options.security.secret else {
            let response = in_time(sender.send_request(self.request(&HeaderMap::new()))).await??;
            return Ok((self.upgraded(response).await?, false));
        };
        let subject = ProofSubject::new(self.kind, self.from, self.to);
        let subject = subject.ok_or(ConnectError::NoRandomness)?;
        let mut headers = HeaderMap::new();
        headers.insert(FROM, HeaderValue::from(self.from.0));
        headers.insert(TO, HeaderValue::from(self.to.0));
        headers.insert(CHALLENGE, hex_value(&subject.challenge));
        let response = in_time(sender.send_request(self.request(&headers))).await??;
        let answer = (response.status() == StatusCode::UNAUTHORIZED)
            .then(|| answer(&subject, secret, response.headers()));
        let response = match answer {
            None => response,
            Some(answer) => {
                match answer {
                    Some((number, proof)) => {
                        headers.insert(NUMBER, number);
                        headers.insert(PROOF, proof);
                    }
                    // The other node has another secret: it may accept this one without any.
                    None if options.security.accepts_unproven => headers.clear(),
                    None => return Err(ConnectError::NoProof(self.address.to_owned())),
                }
                drop(response);
                in_time(sender.ready()).await??;
                in_time(sender.send_request(self.request(&headers))).await??
            }
        };
        let is_proven = headers.contains_key(PROOF);
        let is_accepted = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        if is_accepted && !is_proven && options.security.requires_proof() {
            return Err(ConnectError::NoProof(self.address.to_owned()));
        }
        Ok((self.upgraded(response).await?, is_proven))
    }

    fn request(&self, headers: &HeaderMap) -> Request<Empty<Bytes>> {
        let host = HeaderValue::from_str(self.address).unwrap_or(HeaderValue::from_static(""));
        let mut request = Request::builder()
            .method(Method::GET)
            .uri(PEER_PATH)
            .header(header::HOST, host)
            .header(header::USER_AGENT, format!("tetrarch-node/{}", self.from))
            .header(header::CONNECTION, "upgrade")
            .header(header::UPGRADE, UPGRADE)
            .header(PURPOSE, self.kind.name())
            .body(Empty::new())
            .expect("every part of the request is a valid constant");
        request.headers_mut().extend(headers.clone());
        if self.is_last_known {
            request.headers_mut().insert(LAST_KNOWN, HeaderValue::from_static("1"));
        }
        request
    }

    async fn upgraded(
        &self,
        response: Response<Incoming>,
    ) -> Result<UpgradedConnection, ConnectError> {
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(ConnectError::Status(self.address.to_owned(), response.status()));
        }
        Ok(UpgradedConnection::of_upgraded(in_time(hyper::upgrade::on(response)).await??))
    }
}

/// Verifies the proof of the accepting node. Returns its number and the proof of this node, as
/// headers; `None` if the other proof is wrong.
fn answer(
    subject: &ProofSubject,
    secret: &ClusterSecret,
    headers: &HeaderMap,
) -> Option<(HeaderValue, HeaderValue)> {
    let number = headers.get(NUMBER)?;
    let bytes = from_hex(number.as_bytes())?;
    let proofs = headers.get_all(PROOF).iter().filter_map(|proof| from_hex(proof.as_bytes()));
    let own = subject.answer(secret, &bytes, &proofs.collect::<Vec<_>>())?;
    Some((number.clone(), hex_value(own.as_ref())))
}

/// Starts HTTP/1.1 on a connection.
async fn start<S>(tasks: &Tasks, stream: S) -> Result<SendRequest<Empty<Bytes>>, ConnectError>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (sender, driver) = handshake(TokioIo::new(stream)).await?;
    tasks.spawn("peer-upgrade", async move {
        if let Err(error) = driver.with_upgrades().await {
            tracing::debug!(%error, "upgrade of a peer connection failed");
        }
    });
    Ok(sender)
}

/// Returns whether a TLS handshake failed because the other end does not speak TLS: it closed the
/// connection, or answered with something else.
fn is_without_tls(error: &io::Error) -> bool {
    let is_closed = matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    );
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    is_closed || matches!(cause, Some(rustls::Error::InvalidMessage(_)))
}
