//! Tests of HTTP/2 connections, with a real client.

use std::sync::atomic::{AtomicUsize, Ordering};

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::Path;
use axum::http::{HeaderMap, Request, Response, StatusCode};
use axum::routing::{any, post, put};
use futures_util::future::{join_all, pending};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::TokioExecutor;

use super::*;
use crate::limits::{HTTP2_GOODBYE_MAX, HTTP2_STREAMS_MAX};

pub(super) type H2Sender = h2::client::SendRequest<Bytes>;

/// Connects a client, whose connection is driven by a task. The token is cancelled when the
/// connection has ended.
async fn connected(stream: impl ClientStream) -> (SendRequest<Body>, CancellationToken) {
    let stream = TokioIo::new(stream);
    let (sender, connection) = handshake(TokioExecutor::new(), stream).await.unwrap();
    let ended = CancellationToken::new();
    let ends = ended.clone().drop_guard();
    Env::tokio().tasks.spawn("a client under test", async move {
        drop(connection.await);
        drop(ends);
    });
    (sender, ended)
}

/// Connects a client that reads at most `window` bytes of each response.
pub(super) async fn connected_with_window(stream: impl ClientStream, window: u32) -> H2Sender {
    let mut builder = h2::client::Builder::new();
    let (sender, connection) = builder.initial_window_size(window).handshake(stream).await.unwrap();
    Env::tokio().tasks.spawn("a client under test", async move { drop(connection.await) });
    sender.ready().await.unwrap()
}

pub(super) fn request(method: &str, path: &str) -> axum::http::request::Builder {
    Request::builder().method(method).uri(format!("http://node.example:7101{path}"))
}

async fn send(sender: &SendRequest<Body>, request: Request<Body>) -> (StatusCode, String) {
    let response = sender.clone().send_request(request).await.unwrap();
    text_of(response).await
}

async fn text_of(response: Response<Incoming>) -> (StatusCode, String) {
    let status = response.status();
    let body = to_bytes(Body::new(response.into_body()), usize::MAX).await.unwrap();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

/// A body without end, and a token that is cancelled when it is dropped.
fn endless() -> (Router, CancellationToken) {
    let dropped = CancellationToken::new();
    let guard = dropped.clone();
    let answer = move |request: Body| async move {
        let guard = guard.drop_guard();
        // As for a batch, the request is read whether or not the response is.
        let read = async move { drop(to_bytes(request, usize::MAX).await) };
        Env::tokio().tasks.spawn("a request under test", read);
        Body::from_stream(futures_util::stream::repeat_with(move || {
            let _held = &guard;
            Ok::<_, std::convert::Infallible>(vec![0u8; 64 * 1024])
        }))
    };
    (done().route("/endless", get(answer.clone())).route("/v1/ns/a/batch", post(answer)), dropped)
}

#[tokio::test(start_paused = true)]
async fn requests_at_once_get_their_own_responses() {
    let (now, max) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let seen = Arc::clone(&max);
    let answer = move |Path(name): Path<usize>, body: Bytes| async move {
        max.fetch_max(now.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(name as u64 % 7)).await;
        now.fetch_sub(1, Ordering::Relaxed);
        format!("{name} {}", String::from_utf8_lossy(&body)).repeat(name % 20 + 1)
    };
    let server = MemoryServer::new(Router::new().route("/{name}", any(answer)), high_limits());
    let (sender, _) = connected(server.connect()).await;
    // The client delays those beyond the limit.
    let count = HTTP2_STREAMS_MAX as usize + 100;
    let responses = join_all((0..count).map(|name| {
        let body = "x".repeat(name * 10);
        let method = if name % 2 == 0 { "PUT" } else { "POST" };
        let request = request(method, &format!("/{name}")).body(Body::from(body)).unwrap();
        send(&sender, request)
    }));
    for (name, (status, text)) in responses.await.into_iter().enumerate() {
        let expected = format!("{name} {}", "x".repeat(name * 10)).repeat(name % 20 + 1);
        assert_eq!(status, 200);
        assert!(text == expected, "{name}: {} bytes", text.len());
    }
    let most = seen.load(Ordering::Relaxed);
    assert!((20..=HTTP2_STREAMS_MAX as usize).contains(&most), "{most} at the same time");
}

#[tokio::test(start_paused = true)]
async fn http2_begins_however_its_first_bytes_are_split() {
    let server = MemoryServer::new(done(), high_limits());
    // The preface and an empty SETTINGS frame.
    let begin = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let connect = async |split: usize| {
        let mut stream = server.connect();
        stream.write_all(&begin[..split]).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
        stream.write_all(&begin[split..]).await.unwrap();
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.unwrap();
        assert_eq!(
            head[3],
            4,
            "{split}: {:?} is no SETTINGS frame",
            String::from_utf8_lossy(&head)
        );
    };
    join_all((1..24).map(connect)).await;
}

#[tokio::test(start_paused = true)]
async fn a_request_looks_as_with_http1() {
    let answer = |request: Request<Body>| async move {
        format!("{} {:?}", request.uri(), request.headers().get("host").unwrap())
    };
    let server = MemoryServer::new(Router::new().fallback(answer), high_limits());
    let (sender, _) = connected(server.connect()).await;
    for path in ["/a/b?c=d", "/%2F"] {
        let (status, text) = send(&sender, request("GET", path).body(Body::empty()).unwrap()).await;
        assert_eq!((status, text), (StatusCode::OK, format!("{path} \"node.example:7101\"")));
    }
    for (host, status) in [("NODE.example:7101", 200), ("evil.example", 400)] {
        let request = request("GET", "/").header("host", host).body(Body::empty()).unwrap();
        assert_eq!(send(&sender, request).await.0, status, "{host}");
    }
    for (name, count, length, status) in
        [("few", 90, 10, 200), ("many", 101, 10, 431), ("long", 9, 9_000, 431)]
    {
        let mut request = request("GET", "/").body(Body::empty()).unwrap();
        for number in 0..count {
            let header = axum::http::HeaderName::try_from(format!("x-{number}")).unwrap();
            request.headers_mut().insert(header, "y".repeat(length).parse().unwrap());
        }
        assert_eq!(send(&sender, request).await.0, status, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_connect_is_answered_as_with_http1() {
    let server = MemoryServer::new(done(), high_limits());
    let http1 = b"CONNECT node.example:7101 HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    assert!(server.send_until_closed(http1).await.starts_with("HTTP/1.1 404"));
    let mut sender = connected_with_window(server.connect(), 1 << 16).await;
    let connect = Request::builder().method("CONNECT").uri("node.example:7101").body(()).unwrap();
    let (response, _) = sender.send_request(connect, true).unwrap();
    assert_eq!(response.await.unwrap().status(), 404);
}

#[tokio::test]
async fn a_refused_head_has_a_status_and_no_body() {
    for (connections, status) in [(64, 400), (0, 503)] {
        let server =
            TestServer::start(done(), ConnectionLimits { connections, ..high_limits() }).await;
        let (sender, _) = connected(server.connect().await).await;
        let host = if connections == 0 { "node.example:7101" } else { "evil.example" };
        let request = request("HEAD", "/").header("host", host).body(Body::empty()).unwrap();
        let (answered, body) = send(&sender, request).await;
        assert_eq!((answered.as_u16(), body), (status, String::new()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_that_is_not_read_ends_and_others_go_on() {
    let (router, dropped) = endless();
    let server = MemoryServer::new(router, low_limits());
    let mut sender = connected_with_window(server.connect(), 10).await;
    let get = |path| request("GET", path).body(()).unwrap();
    let (response, _) = sender.send_request(get("/endless"), true).unwrap();
    // Its data stays unread.
    let _unread = response.await.unwrap();
    dropped.cancelled().await;
    let (response, _) = sender.send_request(get("/"), true).unwrap();
    assert_eq!(response.await.unwrap().status(), 200);
}

#[tokio::test(start_paused = true)]
async fn a_batch_may_be_sent_before_its_results_are_read() {
    let stall = Duration::from_millis(500);
    let (router, dropped) = endless();
    let server = MemoryServer::new(router, ConnectionLimits { stall, ..high_limits() });
    let mut sender = connected_with_window(server.connect(), 10).await;
    let batch = request("POST", "/v1/ns/a/batch").body(()).unwrap();
    let (response, mut lines) = sender.send_request(batch, false).unwrap();
    let _unread = response.await.unwrap();
    for _ in 0..30 {
        lines.send_data(Bytes::from_static(b"\n"), false).unwrap();
        tokio::time::sleep(stall / 10).await;
    }
    assert!(!dropped.is_cancelled(), "the client is still sending");
    dropped.cancelled().await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_nothing_is_disconnected() {
    let (router, dropped) = endless();
    let server = MemoryServer::new(router, low_limits());
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(1 << 30).initial_connection_window_size(1 << 30);
    let (mut sender, mut connection) =
        builder.handshake::<_, Bytes>(server.connect()).await.unwrap();
    let get = request("GET", "/endless").body(()).unwrap();
    let (response, _) = sender.send_request(get, true).unwrap();
    // The client stops reading as soon as it has the head of the response.
    tokio::select! {
        response = response => assert_eq!(response.unwrap().status(), 200),
        ended = &mut connection => panic!("{ended:?}"),
    }
    dropped.cancelled().await;
    drop(connection);
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_closes_and_a_busy_one_does_not() {
    let idle = Duration::from_millis(50);
    let slow = move || async move {
        tokio::time::sleep(3 * idle).await;
        "done"
    };
    let limits = ConnectionLimits { idle, ..high_limits() };
    let server = MemoryServer::new(Router::new().route("/", get(slow)), limits);
    let (sender, ended) = connected(server.connect()).await;
    let answer = send(&sender, request("GET", "/").body(Body::empty()).unwrap()).await;
    assert_eq!(answer, (StatusCode::OK, "done".to_owned()));
    ended.cancelled().await;
}

#[tokio::test]
async fn idle_connections_make_capacity_for_new_ones() {
    let limits = ConnectionLimits { connections: 1, ..high_limits() };
    let server = TestServer::start(done(), limits).await;
    let get = || request("GET", "/").body(Body::empty()).unwrap();
    let (sender, ended) = connected(server.connect().await).await;
    assert_eq!(send(&sender, get()).await.0, 200);
    let (other, _) = connected(server.connect().await).await;
    assert_eq!(send(&other, get()).await.0, 200);
    ended.cancelled().await;
}

#[tokio::test]
async fn spare_connection_ends_after_one_request() {
    let limits = ConnectionLimits { connections: 0, ..high_limits() };
    let server = TestServer::start(done(), limits).await;
    let (sender, ended) = connected(server.connect().await).await;
    let (status, text) = send(&sender, request("GET", "/").body(Body::empty()).unwrap()).await;
    assert_eq!(status, 503);
    assert!(text.contains("overloaded"), "{text}");
    ended.cancelled().await;
}

#[tokio::test]
async fn a_stop_answers_the_requests_in_progress() {
    let env = Env::tokio();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server =
        TestServer { address: listener.local_addr().unwrap(), closing: CancellationToken::new() };
    let closes = server.closing.clone();
    let slow = move || async move {
        closes.cancel();
        tokio::time::sleep(Duration::from_millis(20)).await;
        "done"
    };
    let client = async {
        let (sender, ended) = connected(server.connect().await).await;
        let get = |path| request("GET", path).body(Body::empty()).unwrap();
        assert_eq!(send(&sender, get("/")).await.1, "done");
        assert_eq!(send(&sender, get("/slow")).await.1, "done");
        ended.cancelled().await;
    };
    let router = done().route("/slow", get(slow));
    let serving = serve(listener, router, &env, server.closing.clone());
    let both = async { tokio::join!(serving, client) };
    tokio::time::timeout(HTTP_DRAIN_MAX, both).await.expect("the server ends by itself");
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_until_the_last_response_is_read() {
    let long = Router::new().route("/", get(|| async { "x".repeat(100) }));
    let server = MemoryServer::new(long, high_limits());
    let mut sender = connected_with_window(server.connect(), 10).await;
    let get = request("GET", "/").body(()).unwrap();
    let (response, _) = sender.send_request(get, true).unwrap();
    let mut body = response.await.unwrap().into_body();
    server.closing.cancel();
    tokio::time::sleep(2 * HTTP2_GOODBYE_MAX).await;
    let mut length = 0;
    while let Some(data) = body.data().await {
        let data = data.unwrap();
        length += data.len();
        body.flow_control().release_capacity(data.len()).unwrap();
    }
    assert_eq!(length, 100);
}

#[tokio::test(start_paused = true)]
async fn cancellation_ends_reads_but_not_writes() {
    let (begun, ended) = (Arc::new(Semaphore::new(0)), CancellationToken::new());
    let (go, done) = (CancellationToken::new(), CancellationToken::new());
    let (begins, ends, goes, does) = (begun.clone(), ended.clone(), go.clone(), done.clone());
    let change = {
        let begun = begun.clone();
        move |_: Bytes| async move {
            begun.add_permits(1);
            goes.cancelled().await;
            does.cancel();
        }
    };
    let read = move || async move {
        let _ends = ends.drop_guard();
        begins.add_permits(1);
        pending::<()>().await;
    };
    let server = MemoryServer::new(Router::new().route("/", put(change).get(read)), high_limits());
    let mut sender = connected_with_window(server.connect(), 1 << 16).await;
    let (reads, mut reading) =
        sender.send_request(request("GET", "/").body(()).unwrap(), true).unwrap();
    let (changes, mut changing) =
        sender.send_request(request("PUT", "/").body(()).unwrap(), true).unwrap();
    begun.acquire_many(2).await.unwrap().forget();
    reading.send_reset(h2::Reason::CANCEL);
    changing.send_reset(h2::Reason::CANCEL);
    ended.cancelled().await;
    go.cancel();
    done.cancelled().await;
    drop((reads, changes));
}

#[tokio::test(start_paused = true)]
async fn a_wait_for_a_lock_ends_with_its_client() {
    let (begun, dropped) = (CancellationToken::new(), CancellationToken::new());
    let (begins, ends) = (begun.clone(), dropped.clone());
    let waits = move |client: axum::Extension<crate::request::context::MayWait>| async move {
        let _ends = ends.drop_guard();
        let _permit = client.waits().unwrap();
        begins.cancel();
        pending::<()>().await;
    };
    let server =
        MemoryServer::new(Router::new().route("/v1/ns/a/locks/a", post(waits)), high_limits());
    let mut sender = connected_with_window(server.connect(), 1 << 16).await;
    let (waiting, _) =
        sender.send_request(request("POST", "/v1/ns/a/locks/a").body(()).unwrap(), true).unwrap();
    begun.cancelled().await;
    // Dropping the response cancels the request.
    drop(waiting);
    dropped.cancelled().await;
}

#[tokio::test(start_paused = true)]
async fn a_body_that_is_cut_off_is_an_error() {
    let (sender, mut results) = tokio::sync::mpsc::channel(8);
    let reads = move |body: Body| async move {
        let whole = to_bytes(body, usize::MAX).await.is_ok();
        sender.send(whole).await.unwrap();
    };
    let server = MemoryServer::new(Router::new().route("/", put(reads)), high_limits());
    let mut client = connected_with_window(server.connect(), 1 << 16).await;
    for reason in [None, Some(h2::Reason::NO_ERROR), Some(h2::Reason::CANCEL)] {
        let (_response, mut body) =
            client.send_request(request("PUT", "/").body(()).unwrap(), false).unwrap();
        body.send_data(Bytes::from_static(b"half"), reason.is_none()).unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
        if let Some(reason) = reason {
            body.send_reset(reason);
        }
        assert_eq!(results.recv().await, Some(reason.is_none()), "{reason:?}");
    }
}

#[tokio::test]
async fn a_panic_in_a_request_stops_the_node() {
    let env = Env::tokio();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server =
        TestServer { address: listener.local_addr().unwrap(), closing: CancellationToken::new() };
    let fails = |headers: HeaderMap| async move {
        assert!(headers.is_empty(), "planted");
    };
    let router = Router::new().route("/", get(fails));
    let client = async {
        let (sender, _) = connected(server.connect().await).await;
        let response =
            sender.clone().send_request(request("GET", "/").body(Body::empty()).unwrap());
        assert!(response.await.is_err());
        env.tasks.stopping().await;
    };
    tokio::select! {
        () = serve(listener, router, &env, server.closing.clone()) => panic!("it was not closed"),
        () = client => {}
    }
    let failure = env.tasks.failure().unwrap();
    assert!(failure.contains("http connection panicked"), "{failure}");
}

#[tokio::test(start_paused = true)]
async fn an_upgraded_connection_is_never_taken_for_http2() {
    let echoes = |request: Request<Body>| async move {
        Env::tokio().tasks.spawn("an upgraded connection", async move {
            let mut upgraded = TokioIo::new(hyper::upgrade::on(request).await.unwrap());
            let mut bytes = [0; 18];
            upgraded.read_exact(&mut bytes).await.unwrap();
            upgraded.write_all(&bytes).await.unwrap();
            upgraded.write_all(b"done").await.unwrap();
        });
        Response::builder()
            .status(StatusCode::SWITCHING_PROTOCOLS)
            .header("connection", "upgrade")
            .header("upgrade", "x")
            .body(Body::empty())
            .unwrap()
    };
    let server = MemoryServer::new(Router::new().route("/", get(echoes)), high_limits());
    let mut stream = server.connect();
    let request = "GET / HTTP/1.1\r\nhost: x\r\nconnection: upgrade\r\nupgrade: x\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        answer.push(stream.read_u8().await.unwrap());
    }
    assert!(answer.starts_with(b"HTTP/1.1 101"));
    assert_eq!(exchange(&mut stream, "PRI * HTTP/2.0\r\n\r\n").await, "PRI * HTTP/2.0\r\n\r\ndone");
}
