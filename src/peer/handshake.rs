//! Makes connections: TCP, TLS, HTTP upgrade, and a handshake in which both nodes verify each other.
//!
//! Nodes use HTTP/1.1 `Upgrade` so that they need only one port. A proxy between them either passes
//! the connection on or answers with an HTTP status.
//!
//! Promises: no frame is served before both ends have admitted each other. If nodes can prove which
//! one they are (`security`), what a node says has an effect only after its proof. After the name lookup,
//! each step of a connecting node ends within `PEER_CONNECT_TIMEOUT`.
//! Relies on `upgrade` for the steps before the handshake, and on a
//! `HandshakePolicy` to admit or reject a node.

pub mod candidate;
pub mod hello;
mod upgrade;

use std::io;
use std::sync::{Arc, OnceLock};

use axum::http::StatusCode;
use bytes::{Bytes, BytesMut};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_rustls::rustls::{self, CertificateError};

use super::addresses::{LookupError, Resolved};
use super::frame::{Frame, FrameError, FrameReader, Kind, ReadHalf, WriteHalf};
use super::security::PeerIdentity;
use super::{HandshakePolicy, NetworkFaults, PeerOptions, Priority};
use crate::limits::PEER_CONNECT_TIMEOUT;
use hello::{Admission, FlushedBatch, HandshakeRejection, Hello, HelloError, PROTOCOL};
use tetrarch_model::NodeId;
use tetrarch_runtime::{Env, Tasks};
use tetrarch_tls::CertificateEnd;

/// The HTTP path at which a node accepts connections from other nodes.
pub const PEER_PATH: &str = "/internal/peer";

/// The protocol's name in the `Upgrade` header.
pub(super) const UPGRADE: &str = "tetrarch-peer";

/// The header that names the purpose of the connection.
pub(super) const PURPOSE: &str = "tetrarch-purpose";

/// The header of a connection that replaces one whose certificates end earlier.
pub(super) const RENEWS: &str = "tetrarch-renews";

/// The header of a connection to a last known IP address, which DNS has not confirmed.
pub(super) const LAST_KNOWN: &str = "tetrarch-last-known-address";

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionKind {
    /// Calls and streams, as long as both nodes run.
    Frames,
    /// One bulk transfer.
    Bulk,
}

impl ConnectionKind {
    const fn name(self) -> &'static str {
        match self {
            Self::Frames => "frames",
            Self::Bulk => "bulk",
        }
    }

    pub(super) fn from_name(name: &[u8]) -> Option<Self> {
        [Self::Frames, Self::Bulk].into_iter().find(|p| p.name().as_bytes() == name)
    }
}

/// Why no connection was made.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    #[error("the node's address is not known")]
    NoAddress,
    #[error("{0}")]
    Lookup(#[from] LookupError),
    #[error("{lookup} (at its last known IP address: {attempt})")]
    AtLastKnownAddress { lookup: LookupError, attempt: Box<Self> },
    #[error("cannot connect to {address}: {source}")]
    Tcp { address: String, source: io::Error },
    #[error("HTTP upgrade failed: {0}")]
    Http(#[from] hyper::Error),
    #[error("TLS with {address} failed: {source}{advice}", advice = tls_advice(source))]
    Tls { address: String, source: io::Error },
    #[error("HTTP upgrade failed: {0} answered {1}{advice}", advice = advice(*.1))]
    Status(String, StatusCode),
    #[error(
        "{0} does not prove that it has the same cluster secret as this node: give both the same \
         --cluster-secret-file"
    )]
    NoProof(String),
    #[error("the system has no random numbers")]
    NoRandomness,
    #[error("a node claims to be node {0}, but authenticated as another one")]
    OtherIdentity(NodeId),
    #[error(
        "an unauthenticated connection is refused, because {0} has authenticated on another one: if this is that \
         node, give it its certificate (--tls-cert) or the cluster secret (--cluster-secret-file)"
    )]
    Unproven(NodeId),
    #[error("handshake failed: {0}")]
    Frame(#[from] FrameError),
    #[error("handshake failed: {0}")]
    Hello(#[from] HelloError),
    #[error("handshake failed: {0}")]
    Write(io::Error),
    #[error("handshake failed: unexpected frame {0:?}")]
    Unexpected(Option<Kind>),
    #[error("node {found} answers at the address of node {wanted}")]
    WrongNode { wanted: NodeId, found: NodeId },
    #[error("refused by the peer: {0}")]
    Refused(HandshakeRejection),
    #[error("the peer is not admitted: {0}")]
    NotAdmitted(HandshakeRejection),
    #[error("the certificates expire no later than those of the present connection")]
    NotRenewed,
    #[error("no connection within the time limit")]
    TimedOut,
}

impl ConnectError {
    /// Returns whether the attempts fail until an operator changes the settings of a node.
    pub(super) fn needs_operator(&self) -> bool {
        match self {
            Self::Tls { .. } | Self::NoProof(_) => true,
            Self::Status(_, status) => !advice(*status).is_empty(),
            _ => false,
        }
    }

    /// Returns whether DNS has not given the node's addresses.
    pub(super) const fn is_of_lookup(&self) -> bool {
        matches!(self, Self::Lookup(_) | Self::AtLastKnownAddress { .. })
    }

    /// Returns whether the address has answered, and belongs to another node, data directory or cluster.
    fn has_found_a_stranger(&self) -> bool {
        match self {
            Self::WrongNode { .. } | Self::Status(_, StatusCode::MISDIRECTED_REQUEST) => true,
            Self::Refused(rejection) | Self::NotAdmitted(rejection) => {
                matches!(
                    rejection,
                    HandshakeRejection::WrongNode { .. }
                        | HandshakeRejection::WrongCluster { .. }
                        | HandshakeRejection::UnknownDirectory { .. }
                )
            }
            Self::Tls { source, .. } => {
                let cause = source.get_ref().and_then(|cause| cause.downcast_ref());
                matches!(cause, Some(rustls::Error::InvalidCertificate(_)))
            }
            _ => false,
        }
    }

    /// Returns whether the attempt got no answer at all, unlike one that was refused or found no such name.
    pub(super) fn is_timeout(&self) -> bool {
        match self {
            Self::TimedOut | Self::Lookup(LookupError::Late { .. }) => true,
            Self::AtLastKnownAddress { lookup: LookupError::Late { .. }, attempt } => {
                attempt.is_timeout()
            }
            _ => false,
        }
    }
}

/// Returns what to do about a failed handshake of TLS, as the end of a sentence.
fn tls_advice(error: &io::Error) -> &'static str {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    match cause {
        Some(rustls::Error::InvalidMessage(_)) => {
            ": that node does not use TLS; while the cluster changes to TLS, give this one --tls optional"
        }
        Some(rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        )) => {
            ": that node has another cluster secret, or no CA in --tls-ca has signed its certificate"
        }
        _ => "",
    }
}

/// Returns what to do about a status, as the end of a sentence.
fn advice(status: StatusCode) -> &'static str {
    match status {
        StatusCode::BAD_REQUEST => {
            ": if it requires TLS, give this node its cluster secret and `tls`, or --tls-cert"
        }
        StatusCode::FORBIDDEN => {
            ": it accepts only nodes with a certificate (--tls-cert) or its cluster secret \
             (--cluster-secret-file)"
        }
        _ => "",
    }
}

/// A connection after the upgrade.
pub(super) struct UpgradedConnection {
    pub(super) reader: FrameReader<ReadHalf>,
    pub(super) writer: WriteHalf,
    /// The time at which it must close; `None` if it relies on no certificate.
    pub(super) end: Option<CertificateEnd>,
    /// A bulk transfer has none, since it may outlast a dead node by minutes.
    pub(super) admission: Option<Admission>,
}

impl UpgradedConnection {
    fn of_tcp(stream: TcpStream, already_read: &[u8]) -> Self {
        // Without this option replies would wait for the acknowledgement of earlier ones. A socket
        // that does not support it still works.
        if let Err(error) = stream.set_nodelay(true) {
            tracing::warn!(%error, "cannot set TCP_NODELAY");
        }
        crate::limit_unsent_bytes(&stream);
        let (read, write) = stream.into_split();
        let reader = FrameReader::new(Box::new(read) as ReadHalf, already_read);
        Self { reader, writer: Box::new(write), end: None, admission: None }
    }

    /// Takes the TCP socket back from hyper; any other I/O object is used as it is.
    pub(super) fn of_upgraded(upgraded: Upgraded) -> Self {
        let upgraded = match upgraded.downcast::<TokioIo<TcpStream>>() {
            Ok(parts) => return Self::of_tcp(parts.io.into_inner(), &parts.read_buf),
            Err(upgraded) => upgraded,
        };
        match hyper_util::server::conn::auto::upgrade::downcast::<TokioIo<TcpStream>>(upgraded) {
            Ok(parts) => Self::of_tcp(parts.io.into_inner(), &parts.read_buf),
            Err(upgraded) => {
                let (read, write) = tokio::io::split(TokioIo::new(upgraded));
                let reader = FrameReader::new(Box::new(read) as ReadHalf, &[]);
                Self { reader, writer: Box::new(write), end: None, admission: None }
            }
        }
    }

    /// Sends what is written here through a simulated link, if fault injection is active. Returns
    /// the cell in which to set the node at its other end.
    pub(super) fn apply_delay(
        &mut self,
        faults: Option<&Arc<NetworkFaults>>,
        tasks: &Tasks,
    ) -> Option<Arc<OnceLock<NodeId>>> {
        let faults = faults?;
        let short = std::mem::replace(&mut self.writer, Box::new(tokio::io::sink()));
        let (long, end) = faults.line(tasks, short);
        self.writer = long;
        Some(end)
    }

    pub(super) async fn send(&mut self, frame: &Frame) -> io::Result<()> {
        let mut out = BytesMut::with_capacity(frame.wire_bytes());
        frame.put(&mut out);
        self.writer.write_all(&out).await?;
        self.writer.flush().await
    }

    async fn client_handshake(&mut self, kind: Kind, payload: Bytes) -> Result<(), ConnectError> {
        self.send(&Frame::with(kind, Priority::Control, 0, payload))
            .await
            .map_err(ConnectError::Write)
    }

    /// Tells the other node if it is not admitted.
    async fn conclude(
        &mut self,
        admitted: Result<Admission, HandshakeRejection>,
        kind: ConnectionKind,
    ) -> Result<(), ConnectError> {
        if let Err(rejection) = admitted {
            self.client_handshake(Kind::Refusal, rejection.encode()).await?;
            return Err(ConnectError::NotAdmitted(rejection));
        }
        self.admission = admitted.ok().filter(|_| kind == ConnectionKind::Frames);
        Ok(())
    }

    async fn server_handshake(&mut self) -> Result<Frame, ConnectError> {
        let frame = self.reader.next().await?;
        match frame {
            Some(frame) if matches!(frame.kind, Kind::Hello | Kind::Refusal) => Ok(frame),
            other => Err(ConnectError::Unexpected(other.map(|f| f.kind))),
        }
    }
}

fn check_hello(
    policy: &dyn HandshakePolicy,
    theirs: &Hello,
    is_trusted: bool,
    before: Option<FlushedBatch>,
) -> Result<Admission, HandshakeRejection> {
    if theirs.protocol != PROTOCOL {
        return Err(HandshakeRejection::Version { ours: PROTOCOL, theirs: theirs.protocol });
    }
    match before {
        _ if !is_trusted => policy.admit_unproven(theirs),
        Some(_) => policy.admit_reply(theirs, before),
        None => policy.admit(theirs),
    }
}

/// Connects to a node, upgrades the connection and does the handshake.
/// `renews` is the end of the connection that the new one is to replace: it is made only if it ends later.
pub(super) async fn connect(
    env: &Env,
    policy: &Arc<dyn HandshakePolicy>,
    to: NodeId,
    kind: ConnectionKind,
    options: &PeerOptions,
    renews: Option<CertificateEnd>,
) -> Result<UpgradedConnection, ConnectError> {
    Ok(connect_to_process(env, policy, to, kind, options, renews).await?.0)
}

/// Connects like [`connect`]; also returns the id of the process that has answered.
pub(super) async fn connect_to_process(
    env: &Env,
    policy: &Arc<dyn HandshakePolicy>,
    to: NodeId,
    kind: ConnectionKind,
    options: &PeerOptions,
    renews: Option<CertificateEnd>,
) -> Result<(UpgradedConnection, u64), ConnectError> {
    let address = policy.address(to).ok_or(ConnectError::NoAddress)?;
    let Resolved { addresses, lookup_error } = options.addresses.resolve(to, &address).await?;
    let from = policy.hello().node;
    let wanted = upgrade::Wanted {
        kind,
        from,
        to,
        address: &address,
        resolved: &addresses,
        is_last_known: lookup_error.is_some(),
        renews,
    };
    let connected = connect_resolved(env, policy, wanted, options).await;
    let Some(lookup) = lookup_error else { return connected };
    match connected {
        Ok(connected) => {
            tracing::warn!(peer = %to, error = %lookup, "reached a peer at its last known IP address");
            Ok(connected)
        }
        Err(attempt) => {
            if attempt.has_found_a_stranger()
                && let Some(stranger) = options.dialer.last_connected(to)
            {
                options.addresses.forget(to, stranger);
            }
            Err(ConnectError::AtLastKnownAddress { lookup, attempt: Box::new(attempt) })
        }
    }
}

/// Limits the time of one step. A limit for all steps together would be too short for a distant node, or too long for
/// one that does not answer.
async fn in_time<T>(step: impl Future<Output = T>) -> Result<T, ConnectError> {
    tokio::time::timeout(PEER_CONNECT_TIMEOUT, step)
        .await
        .map_err(|_elapsed| ConnectError::TimedOut)
}

/// Does the steps after the name lookup.
async fn connect_resolved(
    env: &Env,
    policy: &Arc<dyn HandshakePolicy>,
    wanted: upgrade::Wanted<'_>,
    options: &PeerOptions,
) -> Result<(UpgradedConnection, u64), ConnectError> {
    let upgrade::Wanted { to, kind, .. } = wanted;
    if let Some(faults) = &options.faults {
        in_time(faults.whole(to)).await?;
    }
    let (mut upgraded, is_proven, position) = wanted.connect(env, options).await?;
    let is_trusted = options.security.trusts(is_proven);
    if let Some(end) = upgraded.apply_delay(options.faults.as_ref(), &env.tasks) {
        end.get_or_init(|| to);
    }
    let (hello, before) = (Hello { wanted: Some(to), ..policy.hello() }, policy.last_flushed(to));
    in_time(upgraded.client_handshake(Kind::Hello, hello.encode())).await??;
    let frame = in_time(upgraded.server_handshake()).await??;
    if frame.kind == Kind::Refusal {
        let rejection = HandshakeRejection::decode(&frame.payload)?;
        if is_trusted {
            policy.refused(to, &rejection);
        }
        return Err(ConnectError::Refused(rejection));
    }
    let theirs = Hello::decode(&frame.payload)?;
    if theirs.node != to {
        return Err(ConnectError::WrongNode { wanted: to, found: theirs.node });
    }
    in_time(upgraded.conclude(check_hello(&**policy, &theirs, is_trusted, before), kind)).await??;
    options.dialer.record_handshake(to, position);
    Ok((upgraded, theirs.process_id))
}

/// Does the handshake on a connection that another node made. The caller limits the time.
pub(super) async fn accept_upgrade(
    upgraded: &mut UpgradedConnection,
    kind: ConnectionKind,
    policy: &dyn HandshakePolicy,
    identity: &PeerIdentity,
    is_trusted: bool,
    is_proven_elsewhere: impl FnOnce(NodeId) -> bool,
) -> Result<NodeId, ConnectError> {
    let frame = upgraded.server_handshake().await?;
    if frame.kind != Kind::Hello {
        return Err(ConnectError::Unexpected(Some(frame.kind)));
    }
    let theirs = Hello::decode(&frame.payload)?;
    // While a node is connected that has proven itself, nobody else speaks for it.
    if !is_trusted && is_proven_elsewhere(theirs.node) {
        return Err(ConnectError::Unproven(theirs.node));
    }
    if !identity.allows(theirs.node) {
        return Err(ConnectError::OtherIdentity(theirs.node));
    }
    let Hello { node: ours, cluster, .. } = policy.hello();
    // A node of another cluster is rejected for that reason, whichever node it wants.
    let is_of_other_cluster =
        cluster.zip(theirs.cluster).is_some_and(|(ours, theirs)| ours != theirs);
    let admitted = match theirs.wanted.filter(|wanted| *wanted != ours && !is_of_other_cluster) {
        Some(wanted) => Err(HandshakeRejection::WrongNode { ours, wanted }),
        None => check_hello(policy, &theirs, is_trusted, None),
    };
    upgraded.conclude(admitted, kind).await?;
    upgraded.client_handshake(Kind::Hello, policy.hello().encode()).await?;
    Ok(theirs.node)
}
