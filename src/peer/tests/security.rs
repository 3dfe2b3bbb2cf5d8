//! Tests of nodes that prove which node they are, with certificates or with the cluster secret.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::support::{A, B, ECHO, Node, TIME, ends, eventually, node, nodes_with, settled};
use crate::frame::{Frame, Kind};
use crate::handshake::{ConnectionKind, connect};
use crate::secret::{End, ProofSubject};
use crate::security::{from_hex, hex_value};
use crate::{
    ClusterSecret, HandshakePolicy, HandshakeRejection, PeerError, PeerOptions, PeerSecurity,
    Priority, Transport,
};
use tetrarch_model::NodeId;
use tetrarch_runtime::Env;
use tetrarch_tls::{CertificateDirectory, NodeTls};

/// An authority and its nodes.
struct Authority(TempDir);

impl Authority {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let clock = Env::tokio().clock;
        CertificateDirectory::new(root.path(), &*clock).create_authority().unwrap();
        Self(root)
    }

    fn options(&self, node: NodeId, accepts_plain: bool) -> PeerOptions {
        let clock = Env::tokio().clock;
        let directory = CertificateDirectory::new(self.0.path(), &*clock);
        let files = directory.create_node(node, &[], Duration::from_secs(86_400)).unwrap();
        let tls = Some(NodeTls::load(files, node, &*clock).unwrap());
        with(PeerSecurity { tls, accepts_plain, ..PeerSecurity::default() })
    }
}

fn with(security: PeerSecurity) -> PeerOptions {
    PeerOptions { security, ..PeerOptions::default() }
}

fn plain() -> PeerOptions {
    PeerOptions::default()
}

fn secret(text: &str, accepts_unproven: bool) -> PeerOptions {
    secret_file(text.repeat(32).as_bytes(), accepts_unproven)
}

fn secret_file(bytes: &[u8], accepts_unproven: bool) -> PeerOptions {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("secret");
    std::fs::write(&path, bytes).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
    let secret = Some(ClusterSecret::load(Path::new(&path)).unwrap());
    with(PeerSecurity { secret, accepts_unproven, ..PeerSecurity::default() })
}

async fn call(from: &Node, to: NodeId) -> Result<Bytes, PeerError> {
    settled(&from.peers, to).await;
    from.peers.call(to, ECHO, Priority::Data, Bytes::from_static(b"x"), TIME).await
}

async fn refused(from: &Node, to: NodeId) -> String {
    // A first call may end while the connection is still being made.
    let mut status = from.peers.watch(to);
    from.peers.ensure(to);
    let failed = status.wait_for(|status| status.last_error.is_some());
    let error = tokio::time::timeout(TIME, failed).await.unwrap().unwrap().last_error.clone();
    assert!(call(from, to).await.is_err());
    error.unwrap()
}

#[tokio::test]
async fn tls_nodes_exchange_calls_and_bulk_transfers() {
    let all = Authority::new();
    let (a, b) = nodes_with(all.options(A, false), all.options(B, false)).await;
    assert_eq!(call(&a, B).await.unwrap(), "x");
    assert_eq!(call(&b, A).await.unwrap(), "x");
    let body = futures_util::stream::iter((0..40).map(|_| Ok(Bytes::from(vec![7; 300_000]))));
    a.peers.send_bulk(B, ECHO, Bytes::new(), body.boxed()).await.unwrap();
    assert_eq!(b.handler.bulk_bytes.load(Ordering::SeqCst), 40 * 300_000);
}

#[tokio::test]
async fn certificate_is_good_for_its_own_node_only() {
    let all = Authority::new();
    // Node 3 says that it is node 1.
    let (liar, b) = nodes_with(all.options(NodeId(3), false), all.options(B, false)).await;
    refused(&liar, B).await;
    assert_eq!(b.policy.admissions.load(Ordering::SeqCst), 0, "what it says has no effect");
    // Node 3 answers at the address of node 1.
    *liar.policy.result.lock() = Err(HandshakeRejection::Removed);
    let error = refused(&b, A).await;
    assert!(error.contains("TLS with") && error.contains("not valid for name"), "{error}");
    assert!(b.policy.rejections.lock().is_empty());
    // A node of another authority.
    let other = node(A, Authority::new().options(A, true)).await;
    other.policy.addresses.lock().insert(B, b.address.clone());
    refused(&other, B).await;
    assert_eq!(b.policy.admissions.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn plain_node_is_accepted_only_if_tls_is_optional() {
    let all = Authority::new();
    let (a, b) = nodes_with(all.options(A, true), plain()).await;
    assert_eq!(call(&a, B).await.unwrap(), "x");
    assert_eq!(call(&b, A).await.unwrap(), "x");
    let strict = node(NodeId(3), all.options(NodeId(3), false)).await;
    strict.policy.addresses.lock().insert(B, b.address.clone());
    b.policy.addresses.lock().insert(NodeId(3), strict.address.clone());
    assert!(refused(&strict, B).await.contains("TLS with"));
    let error = refused(&b, NodeId(3)).await;
    assert!(error.contains("403") && error.contains("--tls-cert"), "{error}");
    assert_eq!(strict.policy.admissions.load(Ordering::SeqCst), 0);
    // Both have certificates: the optional one uses its own.
    a.policy.addresses.lock().insert(NodeId(3), strict.address.clone());
    assert_eq!(call(&a, NodeId(3)).await.unwrap(), "x");
}

#[tokio::test]
async fn only_proven_peer_can_stop_a_node() {
    let all = Authority::new();
    for (of_a, of_b, counts) in [
        (plain(), plain(), true),
        (all.options(A, false), all.options(B, false), true),
        (secret("s", false), secret("s", false), true),
        (secret("s", true), plain(), false),
        (Authority::new().options(A, true), plain(), false),
    ] {
        let options = of_b.clone();
        let (a, b) = nodes_with(of_a, of_b).await;
        *b.policy.result.lock() = Err(HandshakeRejection::Removed);
        let error = refused(&a, B).await;
        assert!(error.contains("refused by the peer"), "{error}");
        assert_eq!(!a.policy.rejections.lock().is_empty(), counts);
        // The same as the first frame of a connection that the other node makes.
        *b.policy.result.lock() = Ok(());
        a.policy.rejections.lock().clear();
        let policy: Arc<dyn HandshakePolicy> = b.policy.clone();
        let connected = connect(&b.env, &policy, A, ConnectionKind::Frames, &options, None);
        let mut upgraded = connected.await.unwrap();
        let rejection = HandshakeRejection::Removed.encode();
        upgraded.send(&Frame::with(Kind::Refusal, Priority::Control, 0, rejection)).await.unwrap();
        // Node A closes the connection once it has handled the refusal.
        assert!(ends(&mut upgraded).await);
        assert_eq!(!a.policy.rejections.lock().is_empty(), counts);
    }
}

#[tokio::test]
async fn unproven_peer_cannot_replace_proven_connection() {
    let (a, b) = nodes_with(secret("s", true), secret("s", true)).await;
    let stranger = node(A, plain()).await;
    stranger.policy.addresses.lock().insert(B, b.address.clone());
    assert_eq!(call(&a, B).await.unwrap(), "x");
    let admitted = b.policy.admissions.load(Ordering::SeqCst);
    refused(&stranger, B).await;
    assert_eq!(b.policy.admissions.load(Ordering::SeqCst), admitted, "what it says has no effect");
    assert_eq!(call(&a, B).await.unwrap(), "x");
    // Its settings may change, as on the way back from an upgrade. It must not connect again first.
    a.policy.addresses.lock().remove(&B);
    a.peers.disconnect(B);
    tokio::time::timeout(TIME, async { while call(&stranger, B).await.is_err() {} }).await.unwrap();
}

#[tokio::test]
async fn nodes_with_the_same_secret_prove_it_to_each_other() {
    let (a, b) = nodes_with(secret("s", false), secret("s", false)).await;
    assert_eq!(call(&a, B).await.unwrap(), "x");
    assert_eq!(call(&b, A).await.unwrap(), "x");
    let body = futures_util::stream::iter([Ok(Bytes::from(vec![7; 10]))]);
    a.peers.send_bulk(B, ECHO, Bytes::new(), body.boxed()).await.unwrap();

    let (a, b) = nodes_with(secret("s", false), secret("t", false)).await;
    assert!(refused(&a, B).await.contains("--cluster-secret-file"));
    assert!(refused(&b, A).await.contains("--cluster-secret-file"));
    assert_eq!(b.policy.admissions.load(Ordering::SeqCst), 0);

    let (a, b) = nodes_with(secret("s", false), plain()).await;
    assert!(refused(&a, B).await.contains("--cluster-secret-file"));
    assert!(refused(&b, A).await.contains("403"));
    assert_eq!(a.policy.admissions.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn the_encoding_of_the_secret_does_not_matter() {
    let marked = format!("\u{feff}{}\r\n", "s".repeat(32));
    let utf_16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for other in [secret("s", false), secret_file(&utf_16, false)] {
        let (a, b) = nodes_with(secret_file(marked.as_bytes(), false), other).await;
        assert_eq!(call(&a, B).await.unwrap(), "x");
        assert_eq!(call(&b, A).await.unwrap(), "x");
    }
}

#[tokio::test]
async fn secret_can_be_introduced_node_by_node() {
    for (of_a, of_b) in [
        (secret("s", true), plain()),
        (secret("s", true), secret("s", true)),
        (secret("s", false), secret("s", true)),
        // The secret is being exchanged.
        (secret("s", true), secret("t", true)),
    ] {
        let (a, b) = nodes_with(of_a, of_b).await;
        assert_eq!(call(&a, B).await.unwrap(), "x");
        assert_eq!(call(&b, A).await.unwrap(), "x");
    }
}

#[tokio::test]
async fn recorded_proof_is_refused() {
    let b = node(B, secret("s", false)).await;
    let subject = ProofSubject::new(ConnectionKind::Frames, A, B).unwrap();
    let known = secret("s", false).security.secret.unwrap();
    let hex = |bytes: &[u8]| hex_value(bytes).to_str().unwrap().to_owned();
    let request = |more: &str| {
        format!(
            "GET /internal/peer HTTP/1.1\r\nhost: b\r\nconnection: upgrade\r\nupgrade: tetrarch-peer\r\n\
             tetrarch-purpose: frames\r\ntetrarch-from: 1\r\ntetrarch-to: 2\r\n\
             tetrarch-challenge: {}\r\n{more}\r\n",
            hex(&subject.challenge)
        )
    };
    let ask = async |text: String| {
        let mut stream = TcpStream::connect(&b.address).await.unwrap();
        stream.write_all(text.as_bytes()).await.unwrap();
        let mut answer = [0; 4096];
        let count = stream.read(&mut answer).await.unwrap();
        (String::from_utf8_lossy(&answer[..count]).into_owned(), stream)
    };
    let (answer, _) = ask(request("")).await;
    assert!(answer.starts_with("HTTP/1.1 401"), "{answer}");
    let number = answer.lines().find_map(|line| line.strip_prefix("tetrarch-number: ")).unwrap();
    let bytes = from_hex(number.as_bytes()).unwrap();
    let proof = subject.prove(&known, End::Connecting, &bytes)[0];
    let proven = request(&format!(
        "tetrarch-number: {number}\r\ntetrarch-proof: {}\r\n",
        hex(proof.as_ref())
    ));
    let (first, _stream) = ask(proven.clone()).await;
    assert!(first.starts_with("HTTP/1.1 101"), "{first}");
    let (again, _) = ask(proven).await;
    assert!(again.starts_with("HTTP/1.1 403"), "{again}");
    // The proof of the accepting node is none of the connecting one.
    let own = answer.lines().find_map(|line| line.strip_prefix("tetrarch-proof: ")).unwrap();
    let reflected = request(&format!("tetrarch-number: {number}\r\ntetrarch-proof: {own}\r\n"));
    assert!(ask(reflected).await.0.starts_with("HTTP/1.1 403"));
}

#[tokio::test]
async fn calls_for_another_node_are_counted_with_each_kind_of_proof() {
    let authority = Authority::new();
    let with_tls = (authority.options(A, false), authority.options(B, false));
    for (of_a, of_b) in [(plain(), plain()), (secret("s", false), secret("s", false)), with_tls] {
        let (a, b) = nodes_with(of_a, of_b).await;
        call(&a, B).await.unwrap();
        assert_eq!(b.peers.misdirected_calls(), 0);
        a.policy.addresses.lock().insert(NodeId(102), b.address.clone());
        a.peers.ensure(NodeId(102));
        eventually("B has counted a call", || b.peers.misdirected_calls() > 0).await;
    }
}
