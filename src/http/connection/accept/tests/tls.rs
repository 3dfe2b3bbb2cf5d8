//! Tests of connections with TLS, with real clients over sockets.

use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use axum::routing::{any, post};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::TokioExecutor;
use tempfile::TempDir;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;

use tetrarch_model::NodeId;
use tetrarch_runtime::clock::ShiftedClock;
use tetrarch_tls::{
    CertificateDirectory, CertificateOwner, ClientFiles, ClientTls, NodeTls, node_name,
};

use super::*;
use crate::ClientCertificate;
use crate::limits::HTTP_UNKNOWN_CONNECTIONS_MAX;
use tetrarch_peer::PEER_PATH;

const DAY: Duration = Duration::from_secs(86_400);

/// An authority with a node, and a user's certificate.
struct Certificates {
    node: NodeTls,
    ada: ClientTls,
    nobody: ClientTls,
    _root: TempDir,
}

impl Certificates {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let clock = Env::tokio().clock;
        let directory = CertificateDirectory::new(root.path(), &*clock);
        directory.create_authority().unwrap();
        let files = directory.create_node(NodeId(1), &["localhost".into()], DAY).unwrap();
        let user = directory.create_client("ada", DAY).unwrap();
        let trusts = ClientFiles::default().authority(directory.authority());
        Self {
            node: NodeTls::load(files, NodeId(1), &*clock).unwrap(),
            nobody: ClientTls::load(&trusts).unwrap(),
            ada: ClientTls::load(&trusts.certificate(user.certificate, user.key)).unwrap(),
            _root: root,
        }
    }

    async fn server(&self, router: Router, limits: ConnectionLimits, plain: bool) -> TestServer {
        let tls = ServerTls { certificates: self.node.clone(), accepts_plain: plain };
        TestServer::start_with_tls(router, limits, Some(tls)).await
    }
}

async fn connect(server: &TestServer, tls: &ClientTls, protocol: &str) -> TlsStream<TcpStream> {
    let connector = TlsConnector::from(Arc::new(tls.config(&[protocol])));
    let name = ServerName::try_from("localhost").unwrap();
    let stream = connector.connect(name, server.connect().await).await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(protocol.as_bytes()));
    stream
}

/// Answers with the user of the certificate.
fn user() -> Router {
    let name = |user: Option<Extension<ClientCertificate>>| async move {
        user.map_or("nobody".to_owned(), |user| user.0.0.to_string())
    };
    Router::new().route("/", any(name))
}

async fn until_closed(mut stream: TlsStream<TcpStream>) -> Vec<u8> {
    let mut answer = Vec::new();
    // The server may close without the message that TLS has for it.
    drop(stream.read_to_end(&mut answer).await);
    answer
}

#[tokio::test]
async fn each_request_has_the_user_of_the_certificate() {
    let certificates = Certificates::new();
    let server = certificates.server(user(), high_limits(), false).await;
    let tasks = Env::tokio().tasks;
    for (tls, name) in [(&certificates.ada, "ada"), (&certificates.nobody, "nobody")] {
        let stream = TokioIo::new(connect(&server, tls, "http/1.1").await);
        let (mut http1, connection) = http1::handshake(stream).await.unwrap();
        tasks.spawn("http1", async move { drop(connection.await) });
        let stream = TokioIo::new(connect(&server, tls, "h2").await);
        let (mut http2, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        tasks.spawn("http2", async move { drop(connection.await) });
        for _ in 0..3 {
            let request = |uri| Request::builder().uri(uri).header("host", "x");
            let one = http1.send_request(request("/").body(Body::empty()).unwrap());
            let two = http2.send_request(request("https://x/").body(Body::empty()).unwrap());
            for response in [one.await.unwrap(), two.await.unwrap()] {
                assert_eq!(response.status(), StatusCode::OK);
                let body = axum::body::to_bytes(Body::new(response.into_body()), 100).await;
                assert_eq!(body.unwrap(), name);
            }
        }
    }
}

#[tokio::test]
async fn node_certificate_names_no_user() {
    let certificates = Certificates::new();
    let owner = |owner: Option<Extension<CertificateOwner>>,
                 user: Option<Extension<ClientCertificate>>| async move {
        format!("{} {}", owner.is_some_and(|owner| owner.is_node(NodeId(1))), user.is_some())
    };
    let router = Router::new().route("/", any(owner));
    let server = certificates.server(router, high_limits(), false).await;
    let connector = TlsConnector::from(certificates.node.peer());
    let name = ServerName::try_from(node_name(NodeId(1))).unwrap();
    let mut stream = connector.connect(name, server.connect().await).await.unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.unwrap();
    let answer = until_closed(stream).await;
    assert!(answer.ends_with(b"true false"), "{}", String::from_utf8_lossy(&answer));
}

#[tokio::test]
async fn plain_requests_follow_the_tls_setting() {
    let certificates = Certificates::new();
    let request = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n";
    let strict = certificates.server(user(), high_limits(), false).await;
    // The refusal closes the connection, so this ends.
    let answer = strict.send_until_closed(request).await;
    assert!(answer.starts_with("HTTP/1.1 400"), "{answer}");
    assert!(answer.contains("tls_required") && answer.contains("https://"), "{answer}");
    let stream = TokioIo::new(strict.connect().await);
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    Env::tokio().tasks.spawn("http2", async move { drop(connection.await) });
    let asked = Request::builder().uri("http://x/").body(Body::empty()).unwrap();
    assert_eq!(sender.send_request(asked).await.unwrap().status(), StatusCode::BAD_REQUEST);

    let open = certificates.server(done(), high_limits(), true).await;
    let mut plain = open.connect().await;
    for _ in 0..2 {
        let answer = exchange(&mut plain, "GET / HTTP/1.1\r\nhost: x\r\n\r\n").await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
    let mut secure = connect(&open, &certificates.nobody, "http/1.1").await;
    secure.write_all(b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.unwrap();
    assert!(until_closed(secure).await.ends_with(b"done"));
}

#[tokio::test]
async fn slow_handshake_ends_only_its_connection() {
    let certificates = Certificates::new();
    let limits = ConnectionLimits { connections: 64, ..low_limits() };
    let server = certificates.server(done(), limits, false).await;
    let garbage = [b"\x16\x03\x01\xff\xff".as_slice(), &[7; 70_000]].concat();
    for bytes in [b"\x16".as_slice(), b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc", &garbage] {
        // Ends only if the server closes.
        server.send_until_closed(bytes).await;
    }
    // The server goes on. This request needs no handshake, which the low limit could end too.
    let request = b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    assert!(server.send_until_closed(request).await.starts_with("HTTP/1.1 400"));

    // Neither a failed handshake nor an incomplete one keeps others from theirs.
    let server = certificates.server(done(), high_limits(), false).await;
    server.send_until_closed(&garbage).await;
    let mut slow = server.connect().await;
    slow.write_all(b"\x16").await.unwrap();
    let mut stream = connect(&server, &certificates.nobody, "http/1.1").await;
    stream.write_all(request).await.unwrap();
    assert!(until_closed(stream).await.ends_with(b"done"));
}

#[tokio::test]
async fn silent_clients_are_evicted_for_new_ones() {
    let certificates = Certificates::new();
    // Only the new client can be the reason for the end of a silent one.
    let long = Duration::from_secs(3_600);
    let limits = ConnectionLimits { head: long, idle: long, ..low_limits() };
    let server = certificates.server(done(), limits, false).await;
    let mut silent = [server.connect().await, server.connect().await];
    let new = connect(&server, &certificates.nobody, "http/1.1");
    let mut stream = tokio::time::timeout(Duration::from_secs(60), new)
        .await
        .expect("a silent client is closed");
    stream.write_all(b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.unwrap();
    assert!(until_closed(stream).await.ends_with(b"done"));
    assert_eq!(super::until_closed(&mut silent[0]).await, "");
}

#[tokio::test]
async fn half_closed_client_gets_its_whole_response() {
    let certificates = Certificates::new();
    let late = |body: axum::body::Bytes| async move {
        tokio::time::sleep(Duration::from_millis(20)).await;
        vec![body.first().copied().unwrap_or(b'x'); 1 << 20]
    };
    let server =
        certificates.server(Router::new().route("/", any(late)), high_limits(), false).await;
    for protocol in ["with its message", "without its message"] {
        let mut stream = connect(&server, &certificates.nobody, "http/1.1").await;
        let request = b"PUT / HTTP/1.1\r\nhost: x\r\ncontent-length: 3\r\n\r\nyyy";
        stream.write_all(request).await.unwrap();
        if protocol == "with its message" {
            stream.shutdown().await.unwrap();
        } else {
            stream.flush().await.unwrap();
            stream.get_mut().0.shutdown().await.unwrap();
        }
        let answer = until_closed(stream).await;
        assert!(answer.starts_with(b"HTTP/1.1 200"), "{protocol}");
        assert!(answer.len() > 1 << 20, "{protocol}: {} bytes", answer.len());
    }
}

#[tokio::test]
async fn a_client_that_does_not_read_is_disconnected() {
    let certificates = Certificates::new();
    for protocol in ["http/1.1", "h2"] {
        let dropped = CancellationToken::new();
        let guard = dropped.clone();
        let endless = move || async move {
            let guard = guard.drop_guard();
            Body::from_stream(futures_util::stream::repeat_with(move || {
                let _held = &guard;
                Ok::<_, std::convert::Infallible>(vec![0u8; 64 * 1024])
            }))
        };
        let router = Router::new().route("/", post(endless));
        // The limit of a head is also that of the handshake, which is not to fail here.
        let limits = ConnectionLimits { stall: low_limits().stall, ..high_limits() };
        let server = certificates.server(router, limits, false).await;
        let mut stream = connect(&server, &certificates.nobody, protocol).await;
        if protocol == "h2" {
            let (mut sender, connection) = h2::client::Builder::new()
                .initial_window_size(1 << 30)
                .initial_connection_window_size(1 << 30)
                .handshake::<_, axum::body::Bytes>(stream)
                .await
                .unwrap();
            let request = Request::builder().method("POST").uri("https://x/").body(()).unwrap();
            let (response, _) = sender.send_request(request, true).unwrap();
            // Drives the connection only until the response begins.
            let mut connection = Box::pin(connection);
            tokio::select! {
                _ = &mut connection => panic!("the connection ended"),
                response = response => assert_eq!(response.unwrap().status(), StatusCode::OK),
            }
            dropped.cancelled().await;
        } else {
            stream.write_all(b"POST / HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
            stream.flush().await.unwrap();
            dropped.cancelled().await;
        }
    }
}

#[tokio::test]
async fn a_stop_completes_the_requests_in_progress_with_tls() {
    let certificates = Certificates::new();
    let (begun, goes_on) = (CancellationToken::new(), CancellationToken::new());
    let (begins, waits) = (begun.clone(), goes_on.clone());
    let slow = move || async move {
        begins.cancel();
        waits.cancelled().await;
        "done"
    };
    let server =
        certificates.server(Router::new().route("/", any(slow)), high_limits(), false).await;
    let mut stream = connect(&server, &certificates.nobody, "http/1.1").await;
    stream.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    begun.cancelled().await;
    server.closing.cancel();
    goes_on.cancel();
    assert!(until_closed(stream).await.ends_with(b"done"));
}

#[tokio::test]
async fn handshake_during_a_stop_is_served() {
    let certificates = Certificates::new();
    let server = certificates.server(user(), high_limits(), false).await;
    let request = b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    let early = server.connect().await;
    // Connections are accepted in order, so that the first one is accepted once this one is served.
    let mut later = connect(&server, &certificates.nobody, "http/1.1").await;
    later.write_all(request).await.unwrap();
    assert!(until_closed(later).await.ends_with(b"nobody"));
    server.closing.cancel();
    let connector = TlsConnector::from(Arc::new(certificates.ada.config(&["http/1.1"])));
    let name = ServerName::try_from("localhost").unwrap();
    let mut early = connector.connect(name, early).await.unwrap();
    early.write_all(request).await.unwrap();
    let answer = until_closed(early).await;
    assert!(answer.ends_with(b"ada"), "{}", String::from_utf8_lossy(&answer));
}

#[tokio::test]
async fn an_open_connection_ends_with_the_certificate_of_its_client() {
    let certificates = Certificates::new();
    let clock = Arc::new(ShiftedClock::default());
    let env = Env { clock: clock.clone(), ..Env::tokio() };
    let (listener, closing) = (sockets::listen(), CancellationToken::new());
    let server = TestServer { address: listener.local_addr().unwrap(), closing: closing.clone() };
    let tls = Some(ServerTls { certificates: certificates.node.clone(), accepts_plain: false });
    env.tasks.clone().spawn("a server under test", async move {
        serve_within(listener, user().into(), &env, closing, high_limits(), tls).await;
    });
    let request = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n";
    let mut stream = connect(&server, &certificates.ada, "http/1.1").await;
    stream.write_all(request).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"ada") {
        answer.push(stream.read_u8().await.unwrap());
    }
    clock.shift(2 * i64::try_from(DAY.as_millis()).unwrap());
    // The server may have closed the connection already.
    drop(stream.write_all(request).await);
    let rest = tokio::time::timeout(HTTP_DRAIN_MAX, until_closed(stream)).await.unwrap();
    assert!(rest.is_empty() || rest.ends_with(b"nobody"), "{}", String::from_utf8_lossy(&rest));
}

#[tokio::test]
async fn nodes_and_probes_connect_while_clients_hold_all_spare_connections() {
    let certificates = Certificates::new();
    let router = Router::new().fallback(|| async { "done" });
    let limits = ConnectionLimits { connections: 0, ..high_limits() };
    let server = certificates.server(router, limits, true).await;
    let mut silent = Vec::new();
    for _ in 0..HTTP_SPARE_CONNECTIONS_MAX + 2 * HTTP_UNKNOWN_CONNECTIONS_MAX {
        silent.push(server.connect().await);
    }
    let request = format!("GET {PEER_PATH} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    assert!(server.send_until_closed(request.as_bytes()).await.ends_with("done"));

    let name = ServerName::try_from(node_name(NodeId(1))).unwrap();
    let connector = TlsConnector::from(certificates.node.peer());
    let mut stream = connector.connect(name, server.connect().await).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    assert!(until_closed(stream).await.ends_with(b"done"));

    let probe = b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n";
    assert!(server.send_until_closed(probe).await.ends_with("done"));

    // A client that connects to an IP address sends no server name.
    let mut config = certificates.nobody.config(&["http/1.1"]);
    config.enable_sni = false;
    let name = ServerName::try_from("localhost").unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    let mut stream = connector.connect(name, server.connect().await).await.unwrap();
    stream.write_all(probe).await.unwrap();
    stream.flush().await.unwrap();
    assert!(until_closed(stream).await.ends_with(b"done"));
}
