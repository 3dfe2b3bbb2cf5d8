//! Ends a connection with its certificates, and replaces it before that if they were renewed.
//!
//! ```text
//!   half of the remaining time has passed ---> TLS handshake ---> do its certificates end later?
//!     ^                                                             |-- yes: new calls use the new connection,
//!     '------------------------------------------------------ no ---'        the old one closes when it is idle
//! ```
//!
//! Why it exists: a node cannot see that another one has new files, and a call that is cut off has an
//! unknown outcome.
//!
//! Promises: both nodes close a connection at the end of its certificates. Certificates that are renewed
//! some time before their end are in use when half of that time has passed, and no call fails for it.
//! Streams are opened again by their users. Relies on `pool` to serve the old connection beside the new one.

use std::future::pending;
use std::sync::Arc;

use super::connection::Connection;
use super::handshake::{self, ConnectionKind, UpgradedConnection};
use super::link::Shared;
use super::serve::RequestServer;
use crate::limits::{PEER_RENEW_PAUSE_MIN, PEER_REPLACED_CHECK};
use tetrarch_model::NodeId;
use tetrarch_runtime::Clock;
use tetrarch_tls::CertificateEnd;

/// The reason for closing a connection at its end.
pub(super) const ENDED: &str = "the certificate of one of the two nodes has expired";

/// Waits for the end of a connection's certificates; for ever if it has none.
pub(super) async fn ended(end: Option<CertificateEnd>, clock: &dyn Clock) {
    match end {
        Some(end) => end.wait(std::time::Duration::ZERO, clock).await,
        None => pending().await,
    }
}

/// Transfers frames until the connection or its certificates end; returns the reason.
pub(super) async fn run_until_end(
    connection: Arc<Connection>,
    UpgradedConnection { reader, writer, end, admission: _held }: UpgradedConnection,
    server: Option<RequestServer>,
) -> String {
    let closed = async {
        ended(end, &*connection.env.clock).await;
        connection.queues.close(ENDED);
    };
    tokio::select! {
        biased;
        () = closed => ENDED.to_owned(),
        reason = connection.run(reader, writer, server) => reason,
    }
}

/// Returns a new connection to a node as soon as one is found whose certificates end after `end`.
pub(super) async fn renewed(
    shared: &Shared,
    node: NodeId,
    end: Option<CertificateEnd>,
) -> UpgradedConnection {
    let Some(end) = end else { return pending().await };
    let Shared { env, policy, options, .. } = shared;
    loop {
        let half = end.left(&*env.clock) / 2;
        tokio::join!(end.wait(half, &*env.clock), tokio::time::sleep(PEER_RENEW_PAUSE_MIN));
        let connect =
            handshake::connect(env, policy, node, ConnectionKind::Frames, options, Some(end));
        match connect.await {
            Ok(upgraded) => return upgraded,
            Err(error) => tracing::debug!(peer = %node, %error, "connection to a peer not renewed"),
        }
    }
}

/// Runs a connection that was replaced until its calls have their results.
pub(super) async fn drain(connection: Arc<Connection>, running: impl Future<Output = String>) {
    let idle = async {
        loop {
            // The first pause is for callers that chose this connection a moment ago.
            tokio::time::sleep(PEER_REPLACED_CHECK).await;
            if connection.queues.close_if_idle("the connection was replaced") {
                return;
            }
        }
    };
    tokio::select! {
        () = idle => {}
        _ = running => {}
    }
}
