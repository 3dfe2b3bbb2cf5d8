//! Accepts connections with TLS, on the same port as plain ones.
//!
//! ```text
//!   the first byte ---> 0x16, a TLS handshake ---> serve_client, with the owner of the certificate
//!     '--> any other: plain HTTP ---> served if that is accepted, else refused with 400
//! ```
//!
//! Promises: the limits of plain connections hold. A client that sends nothing counts as idle, and
//! one that is slow with its handshake is disconnected. A connection closes when its client's
//! certificate ends. Relies on: `NodeTls` for the certificate of
//! the moment.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, rustls};
use tokio_util::sync::CancellationToken;

use super::{Client, serve_client};
use crate::connection::client_stream::{RecordingStream, TlsClientStream};
use crate::connection::connection_activity::ConnectionActivity;
use crate::connection::dispatch::HttpService;
use crate::connection::limited::without_tls;
use crate::limits::{TLS_CLOSING_MAX, TLS_HANDSHAKE_MAX, TLS_UNREAD_BYTES_MAX};
use crate::request::client_certificate::ClientIdentity;
use tetrarch_runtime::{Clock, Env};
use tetrarch_tls::{NodeTls, refusal_reason};

/// The first byte of a TLS connection. No HTTP request begins with it.
const HANDSHAKE: u8 = 0x16;

/// How a node serves clients that use TLS.
#[derive(Clone, Debug)]
pub struct ServerTls {
    /// The certificates of the node.
    pub certificates: NodeTls,
    /// Whether clients without TLS are served too.
    pub accepts_plain: bool,
}

/// Serves the connections of a node with a certificate.
#[derive(Clone, Debug)]
pub(super) struct TlsListener {
    certificates: NodeTls,
    clock: Arc<dyn Clock>,
    /// The service that refuses clients without TLS; `None` if they are served.
    refuses_plain: Option<HttpService>,
}

impl TlsListener {
    pub(super) fn new(tls: ServerTls, env: &Env) -> Self {
        let refuses_plain = (!tls.accepts_plain).then(|| without_tls(env));
        Self { certificates: tls.certificates, clock: Arc::clone(&env.clock), refuses_plain }
    }

    /// Serves a connection until it ends.
    pub(super) async fn serve(self, stream: TcpStream, mut client: Client) {
        let activity = Arc::clone(client.tracked.activity());
        let first = within(client.limits.idle, &client, first_byte(&stream, &activity)).await;
        match first {
            Some(Ok(HANDSHAKE)) => {}
            Some(Ok(_)) => {
                if let Some(refuses) = self.refuses_plain {
                    client.service = refuses;
                    client.limits.has_one_request = true;
                }
                return serve_client(stream, client).await;
            }
            Some(Err(_)) | None => return,
        }
        // A client is idle until its handshake is complete.
        activity.set_looked(true);
        let recording = RecordingStream::new(stream, Arc::clone(&activity));
        let acceptor = TlsAcceptor::from(self.certificates.server());
        let accepted = acceptor
            .accept_with(recording, |session| session.set_buffer_limit(Some(TLS_UNREAD_BYTES_MAX)));
        let longest = TLS_HANDSHAKE_MAX.min(client.limits.head).min(client.limits.idle);
        match within(longest, &client, accepted).await {
            Some(Ok(stream)) => {
                // The connection is idle from now on, not since it was accepted.
                activity.set_busy(false);
                activity.set_looked(false);
                let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
                client.identity = ClientIdentity::of(chain, &self.certificates, &self.clock);
                if !client.closing.is_cancelled() {
                    return serve_until_end(TlsClientStream(stream), client).await;
                }
                // The first request is on its way: a connection that closes at once would lose it.
                let closing = CancellationToken::new();
                client.closing = closing.clone();
                let mut served = pin!(serve_client(TlsClientStream(stream), client));
                if tokio::time::timeout(TLS_CLOSING_MAX, &mut served).await.is_err() {
                    closing.cancel();
                    served.await;
                }
            }
            Some(Err(error)) => {
                let from = client.from;
                tracing::debug!(%from, %error, "TLS handshake with a client failed");
                if let Some(refusal @ rustls::Error::InvalidCertificate(_)) =
                    error.get_ref().and_then(|cause| cause.downcast_ref())
                {
                    client.service.refused_certificate(from, &refusal_reason(refusal));
                }
            }
            None => {}
        }
    }
}

/// Serves a connection, and closes it in order when the client's certificate ends.
async fn serve_until_end(stream: TlsClientStream, mut client: Client) {
    let Some(identity) = client.identity.clone() else { return serve_client(stream, client).await };
    let closing = client.closing.child_token();
    client.closing = closing.clone();
    let mut served = pin!(serve_client(stream, client));
    tokio::select! {
        biased;
        () = &mut served => return,
        () = identity.closing_time() => closing.cancel(),
    }
    served.await;
}

/// Waits for a step of a connection; returns `None` if it takes too long, or the connection has to
/// close. When the node stops, the step may still end: the client may have sent its request already, and
/// could not tell a closed connection from a lost response.
async fn within<T>(longest: Duration, client: &Client, step: impl Future<Output = T>) -> Option<T> {
    let mut step = pin!(tokio::time::timeout(longest, step));
    tokio::select! {
        done = &mut step => done.ok(),
        () = client.tracked.must_close() => None,
        () = client.closing.cancelled() => {
            tokio::time::timeout(TLS_CLOSING_MAX, step).await.ok()?.ok()
        }
    }
}

/// Returns the first byte that a client sends, and leaves it in the stream. While there is none, the
/// client is idle.
async fn first_byte(stream: &TcpStream, activity: &ConnectionActivity) -> io::Result<u8> {
    let mut first = [0];
    let count = {
        let mut peek = pin!(stream.peek(&mut first));
        let peeked = poll_fn(|cx| {
            let poll = peek.as_mut().poll(cx);
            activity.set_looked(poll.is_pending());
            poll
        });
        peeked.await?
    };
    match count {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(first[0]),
    }
}
