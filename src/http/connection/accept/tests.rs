//! Tests of `http::server::accept`.

use axum::Router;
use axum::routing::get;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::*;
use crate::limits::HTTP_FIRST_REQUEST_MIN;
use crate::tests::sockets;
use tetrarch_runtime::clock::ManualClock;

mod grpc;
mod http2;
mod http2_load;
mod tls;
mod uploads;

async fn exchange(stream: &mut impl ClientStream, request: &str) -> String {
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"done") {
        let mut bytes = [0; 1024];
        let count = stream.read(&mut bytes).await.unwrap();
        assert!(count > 0, "closed after {:?}", String::from_utf8_lossy(&answer));
        answer.extend_from_slice(&bytes[..count]);
    }
    String::from_utf8(answer).unwrap()
}

#[tokio::test]
async fn a_stop_completes_the_requests_in_progress() {
    let env = Env::tokio();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let closing = CancellationToken::new();
    let closes = closing.clone();
    let slow = move || async move {
        // The stop begins while this request is being served.
        closes.cancel();
        tokio::task::yield_now().await;
        "done"
    };
    let router = Router::new().route("/", get(|| async { "done" })).route("/slow", get(slow));
    let client = async {
        let mut stream = TcpStream::connect(address).await.unwrap();
        for path in ["/", "/slow"] {
            let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n");
            assert!(exchange(&mut stream, &request).await.starts_with("HTTP/1.1 200"), "{path}");
        }
        assert_eq!(stream.read(&mut [0; 1]).await.unwrap(), 0, "the server closes");
    };
    let serving = serve(listener, router, &env, closing);
    let both = async { tokio::join!(serving, client) };
    tokio::time::timeout(HTTP_DRAIN_MAX, both).await.expect("the server ends by itself");
}

#[tokio::test]
async fn an_accepted_socket_has_tcp_keepalive() {
    let (listener, all) = (sockets::listen(), ClientConnections::default());
    let _client = sockets::connect(listener.local_addr().unwrap()).await;
    let clock = Arc::new(ManualClock::default());
    let mut listener = PacedListener::new(listener, || true, Arc::clone(&all.permits), clock);
    let (stream, ..) = accept(&mut listener, &all.permits, &all.tracker).await.unwrap();
    assert!(SockRef::from(&stream).keepalive().unwrap());
    assert_eq!(SockRef::from(&stream).tcp_keepalive_time().unwrap(), TCP_KEEPALIVE_AFTER);
    #[cfg(target_os = "linux")]
    assert_eq!(
        SockRef::from(&stream).tcp_user_timeout().unwrap(),
        Some(crate::limits::TCP_USER_TIMEOUT)
    );
}

#[tokio::test(start_paused = true)]
async fn failed_accept_closes_idle_connections_only_for_lack_of_resources() {
    for (errno, closes) in
        [(Errno::CONNABORTED, false), (Errno::PROTO, false), (Errno::MFILE, true)]
    {
        let clock = Arc::new(ManualClock::default());
        let tracker = ConnectionTracker::default();
        let idle = tracker.track(clock.clone());
        idle.activity().set_looked(true);
        clock.advance(HTTP_FIRST_REQUEST_MIN * 2);
        recover_from_failed_accept(&errno.into(), &tracker).await;
        let closed = tokio::time::timeout(Duration::ZERO, idle.must_close()).await;
        assert_eq!(closed.is_ok(), closes, "{errno}");
    }
}

#[tokio::test]
async fn compressed_transfer_encoding_is_refused() {
    let router = Router::new().route("/", axum::routing::put(|| async { "done" }));
    let server = TestServer::start(router, ConnectionLimits::default()).await;
    let request = "PUT / HTTP/1.1\r\nhost: x\r\nconnection: close\r\ntransfer-encoding: gzip, chunked\r\n\r\n0\r\n\r\n";
    let response = server.send_until_closed(request.as_bytes()).await;
    assert!(response.starts_with("HTTP/1.1 501"), "{response}");
}

/// A server on a socket, for tests of accepting and of TLS. It needs the real clock, so a limit of
/// time must not be short unless the test waits for it.
struct TestServer {
    address: SocketAddr,
    closing: CancellationToken,
}

impl TestServer {
    async fn start(router: Router, limits: ConnectionLimits) -> Self {
        Self::start_with_tls(router, limits, None).await
    }

    async fn start_with_tls(
        router: Router,
        limits: ConnectionLimits,
        tls: Option<ServerTls>,
    ) -> Self {
        let env = Env::tokio();
        let listener = sockets::listen();
        let address = listener.local_addr().unwrap();
        let closing = CancellationToken::new();
        let (stops, tasks) = (closing.clone(), env.tasks.clone());
        let serving =
            async move { serve_within(listener, router.into(), &env, stops, limits, tls).await };
        tasks.spawn("a server under test", serving);
        Self { address, closing }
    }

    async fn connect(&self) -> TcpStream {
        sockets::connect(self.address).await
    }

    /// Sends bytes and reads until the server closes.
    async fn send_until_closed(&self, bytes: &[u8]) -> String {
        send_until_closed(self.connect().await, bytes).await
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.closing.cancel();
    }
}

/// A server whose connections are pipes in memory, for tests with paused time.
struct MemoryServer {
    env: Env,
    service: HttpService,
    limits: ConnectionLimits,
    closing: CancellationToken,
}

impl ClientStream for DuplexStream {
    const RECORDS_WRITES: bool = false;
}

impl MemoryServer {
    fn new(router: Router, limits: ConnectionLimits) -> Self {
        let closing = CancellationToken::new();
        Self { env: Env::tokio(), service: router.into(), limits, closing }
    }

    fn connect(&self) -> DuplexStream {
        let (client_end, server_end) = tokio::io::duplex(64 * 1024);
        let client = Client {
            service: self.service.clone(),
            from: SocketAddr::from(([127, 0, 0, 1], 1)),
            identity: None,
            tasks: self.env.tasks.clone(),
            closing: self.closing.clone(),
            tracked: ConnectionTracker::default().track(Arc::clone(&self.env.clock)),
            limits: self.limits,
        };
        self.env.tasks.spawn("a connection under test", serve_client(server_end, client));
        client_end
    }

    /// Sends bytes and reads until the server closes.
    async fn send_until_closed(&self, bytes: &[u8]) -> String {
        send_until_closed(self.connect(), bytes).await
    }
}

async fn send_until_closed(mut stream: impl ClientStream, bytes: &[u8]) -> String {
    // The server may close before it has read everything.
    drop(stream.write_all(bytes).await);
    until_closed(&mut stream).await
}

async fn until_closed(stream: &mut impl ClientStream) -> String {
    let mut answer = Vec::new();
    let mut bytes = [0; 4096];
    while let Ok(count) = stream.read(&mut bytes).await {
        if count == 0 {
            break;
        }
        answer.extend_from_slice(&bytes[..count]);
    }
    String::from_utf8_lossy_owned(answer)
}

fn low_limits() -> ConnectionLimits {
    let short = Duration::from_millis(50);
    let idle = Duration::from_secs(60);
    ConnectionLimits { connections: 2, head: short, idle, stall: short, has_one_request: false }
}

fn high_limits() -> ConnectionLimits {
    let long = Duration::from_secs(60);
    ConnectionLimits {
        connections: 64,
        head: long,
        idle: long,
        stall: long,
        has_one_request: false,
    }
}

fn done() -> Router {
    Router::new().route("/", get(|| async { "done" }))
}

#[tokio::test(start_paused = true)]
async fn head_timeout_spares_idle_connections() {
    let server = MemoryServer::new(done(), low_limits());
    let mut idle = server.connect();
    assert!(
        exchange(&mut idle, "GET / HTTP/1.1\r\nhost: x\r\n\r\n").await.starts_with("HTTP/1.1 200")
    );
    let mut slow = server.connect();
    slow.write_all(b"GET / HT").await.unwrap();
    // The server closes the connection; half a head gets no response.
    assert_eq!(until_closed(&mut slow).await, "");
    assert!(
        exchange(&mut idle, "GET / HTTP/1.1\r\nhost: x\r\n\r\n").await.starts_with("HTTP/1.1 200")
    );
}

#[tokio::test]
async fn idle_connections_are_evicted_for_new_ones() {
    let server = TestServer::start(
        done(),
        ConnectionLimits { head: Duration::from_secs(60), ..low_limits() },
    )
    .await;
    let mut idle = [server.connect().await, server.connect().await];
    idle[1].write_all(b"GET").await.unwrap();
    let mut asking = server.connect().await;
    assert!(
        exchange(&mut asking, "GET / HTTP/1.1\r\nhost: x\r\n\r\n")
            .await
            .starts_with("HTTP/1.1 200")
    );
    for stream in &mut idle {
        assert_eq!(until_closed(stream).await, "");
    }
}

#[test]
fn new_connection_is_not_evicted() {
    let (tracker, clock) = (ConnectionTracker::default(), Arc::new(ManualClock::default()));
    let new = tracker.track(clock.clone());
    clock.advance(2 * HTTP_FIRST_REQUEST_MIN);
    assert!(tracker.close_idlest(1), "it may be idle");
    assert!(!new.is_closing(), "its request may have arrived");
    new.activity().set_looked(true);
    let newer = tracker.track(clock.clone());
    newer.activity().set_looked(true);
    assert!(tracker.close_idlest(2) && new.is_closing());
    assert!(!newer.is_closing(), "its client may be about to send a request");
}

#[tokio::test]
async fn stalled_reader_is_disconnected() {
    let dropped = CancellationToken::new();
    let guard = dropped.clone();
    let endless = move || async move {
        let guard = guard.drop_guard();
        axum::body::Body::from_stream(futures_util::stream::repeat_with(move || {
            let _held = &guard;
            Ok::<_, std::convert::Infallible>(vec![0u8; 64 * 1024])
        }))
    };
    let server = TestServer::start(Router::new().route("/", get(endless)), low_limits()).await;
    let mut stream = server.connect().await;
    stream.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    dropped.cancelled().await;
    drop(stream);
}

#[tokio::test(start_paused = true)]
async fn malformed_http_closes_the_connection() {
    let server = MemoryServer::new(done(), low_limits());
    let giant = format!("GET / HTTP/1.1\r\nhost: x\r\nx: {}\r\n\r\n", "y".repeat(128 * 1024));
    let many = format!("GET / HTTP/1.1\r\nhost: x\r\n{}\r\n", "x: y\r\n".repeat(200));
    for (bytes, status) in [
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\r\n\r\n".to_vec(), "400"),
        (b"GET /\xff HTTP/1.1\r\nhost: x\r\n\r\n".to_vec(), "400"),
        (b"GET / HTTP/1.1\r\nhost: x\r\nbad header\r\n\r\n".to_vec(), "400"),
        (b"GET / HTTP/1.1\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\n".to_vec(), "400"),
        (b"GET / HTTP/9.9\r\n\r\n".to_vec(), "400"),
        (giant.into_bytes(), "431"),
        (many.into_bytes(), "431"),
    ] {
        let answer = server.send_until_closed(&bytes).await;
        let begin = String::from_utf8_lossy(&bytes[..bytes.len().min(40)]).into_owned();
        assert!(answer.is_empty() || answer.contains(status), "{begin:?}: {answer}");
    }
    // HTTP/1.0 clients and pipelined requests are served too.
    assert!(server.send_until_closed(b"GET / HTTP/1.0\r\n\r\n").await.starts_with("HTTP/1.0 200"));
    let two =
        "GET / HTTP/1.1\r\nhost: x\r\n\r\nGET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    assert_eq!(server.send_until_closed(two.as_bytes()).await.matches("HTTP/1.1 200").count(), 2);
}

#[tokio::test]
async fn half_closed_client_gets_its_response() {
    let served = CancellationToken::new();
    let begun = served.clone();
    // Responds only after the client has closed its sending side.
    let late = move |body: axum::body::Bytes| async move {
        begun.cancel();
        tokio::time::sleep(Duration::from_millis(20)).await;
        vec![body.first().copied().unwrap_or(b'x'); 1 << 20]
    };
    let limits = high_limits();
    let server =
        TestServer::start(Router::new().route("/", axum::routing::any(late)), limits).await;
    for request in [
        "GET / HTTP/1.1\r\nhost: x\r\n\r\n",
        "PUT / HTTP/1.1\r\nhost: x\r\ncontent-length: 3\r\n\r\nyyy",
        "PUT / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n3\r\nyyy\r\n0\r\n\r\n",
    ] {
        let mut stream = server.connect().await;
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        let answer = until_closed(&mut stream).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{request:?}");
        assert!(answer.len() > 1 << 20, "{request:?}: {} bytes", answer.len());
    }
    assert!(served.is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn a_request_that_waits_ends_with_its_client() {
    let (begun, dropped) = (CancellationToken::new(), CancellationToken::new());
    let (begins, ends) = (begun.clone(), dropped.clone());
    let waits = move |client: axum::Extension<crate::request::context::MayWait>, _: String| async move {
        let _ends = ends.drop_guard();
        let _permit = client.waits().unwrap();
        begins.cancel();
        std::future::pending::<()>().await;
    };
    let server = MemoryServer::new(
        Router::new().route("/v1/ns/a/locks/a", axum::routing::post(waits)),
        low_limits(),
    );
    let mut stream = server.connect();
    stream
        .write_all(b"POST /v1/ns/a/locks/a HTTP/1.1\r\nhost: x\r\ncontent-length: 1\r\n\r\n1")
        .await
        .unwrap();
    begun.cancelled().await;
    stream.shutdown().await.unwrap();
    dropped.cancelled().await;
}

#[tokio::test(start_paused = true)]
async fn a_request_names_its_host_exactly_once() {
    let server = MemoryServer::new(done(), low_limits());
    for (hosts, status) in [("", "400"), ("host: x\r\nhost: x\r\n", "400"), ("host: x\r\n", "200")]
    {
        let request = format!("GET / HTTP/1.1\r\n{hosts}connection: close\r\n\r\n");
        let answer = server.send_until_closed(request.as_bytes()).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{hosts:?}: {answer}");
    }
}

#[tokio::test]
async fn connections_queue_up_until_they_are_accepted() {
    let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn");
    let allowed: usize = allowed.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(128);
    let listener = listen("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = listener.local_addr().unwrap();
    // The test accepts no connection: beyond the queue, connecting would block.
    let all = (0..allowed.min(300)).map(|_| TcpStream::connect(address));
    let connected = futures_util::future::try_join_all(all).await.unwrap();
    assert_eq!(connected.len(), allowed.min(300));
    drop(listener);
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_body_ends_its_request_at_once() {
    let failed = CancellationToken::new();
    let fails = failed.clone();
    let reads = move |body: axum::body::Body| async move {
        let read = axum::body::to_bytes(body, usize::MAX).await;
        assert!(read.is_err());
        fails.cancel();
    };
    let server =
        MemoryServer::new(Router::new().route("/", axum::routing::put(reads)), low_limits());
    let mut stream = server.connect();
    stream.write_all(b"PUT / HTTP/1.1\r\nhost: x\r\ncontent-length: 9\r\n\r\n123").await.unwrap();
    stream.shutdown().await.unwrap();
    failed.cancelled().await;
}
