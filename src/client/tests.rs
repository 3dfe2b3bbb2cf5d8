//! The server with scripted responses and the clients that the tests of this package share.
#![allow(clippy::disallowed_methods, reason = "the scripted server is a task of its own")]

use std::collections::VecDeque;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;

use bytes::Bytes;

use super::*;
use tetrarch_runtime::clock::ManualClock;
use tetrarch_wire::{
    CLUSTER_PATH, ClusterView, GroupView, IDEMPOTENCY_KEY, KV_CLUSTER, KV_GROUP, KV_LEADER,
    KV_REPLAYED, NodeView, Outcome, TokenRequest,
};

mod administration;
mod expected_cluster;
mod homes;
mod http2;
mod leases;
mod members;
mod mirror;
mod origin;
mod overload;
mod patches;
mod proxies;
mod retries;
mod routes;
mod steps;
mod streams;
mod tls;
mod tokens;
mod transact;

/// The server's reaction to the next request.
enum Step {
    Answer(u16, &'static str),
    /// The stored result of an earlier request.
    Replayed(&'static str),
    Problem(u16, &'static str, &'static str),
    Hint(String),
    /// A success that names the leader, and says that leaders follow the writers.
    FollowsWriters(String),
    /// A success of group 1 that names its leader.
    LedBy(String, &'static str),
    /// A response with one header.
    WithHeader(u16, (&'static str, &'static str), &'static str),
    /// A proxy's own 200.
    MaintenancePage,
    /// A response without a node's headers: a proxy has sent it, or has removed them.
    Bare(u16, &'static str, &'static str),
    Hang,
    /// A stream that stays open and sends nothing.
    IdleStream,
    /// Executes the request and closes the connection before the response.
    Lose,
    /// Sends `Retry-After` with this many seconds.
    Later(u32),
    /// Lines of a stream, which then ends properly or is cut off.
    Lines(Vec<String>, bool),
}

#[derive(Clone, Default)]
struct Script {
    steps: Arc<Mutex<VecDeque<Step>>>,
    seen: Arc<Mutex<Vec<String>>>,
    queries: Arc<Mutex<Vec<String>>>,
    bodies: Arc<Mutex<Vec<String>>>,
    /// The idempotency key of each request.
    keys: Arc<Mutex<Vec<Option<String>>>>,
    /// Whether each request had `KV-Tried-Elsewhere`.
    tried_elsewhere: Arc<Mutex<Vec<bool>>>,
    /// Whether each request had `Prefer: return=minimal`.
    minimal: Arc<Mutex<Vec<bool>>>,
    /// Whether each request had `KV-Session`.
    in_session: Arc<Mutex<Vec<bool>>>,
    view: Arc<Mutex<Option<ClusterView>>>,
    /// The number of requests for the cluster view.
    view_requests: Arc<Mutex<u64>>,
    /// The number of requests with a token.
    with_token: Arc<Mutex<u64>>,
}

fn members_of(script: &Script) -> Response {
    let ClusterView { cluster, epoch, nodes, .. } = script.view.lock().clone().unwrap_or_default();
    let addresses = nodes.into_iter().map(|node| node.address).collect();
    axum::Json(wire::MembersView { cluster, epoch, addresses }).into_response()
}

fn problem_text(status: u16, code: &str, outcome: &str) -> String {
    serde_json::json!({"type": "t", "title": "t", "status": status, "detail": "as scripted",
        "code": code, "outcome": outcome, "request_id": "r"})
    .to_string()
}

async fn answer(State(script): State<Script>, request: Request) -> Response {
    let path = request.uri().path().to_owned();
    *script.with_token.lock() += u64::from(request.headers().contains_key("authorization"));
    if path == wire::MEMBERS_PATH {
        return members_of(&script);
    }
    if path == "/livez" || path == "/readyz" {
        let cluster = script.view.lock().clone().and_then(|view| view.cluster).unwrap();
        return [(KV_CLUSTER, cluster)].into_response();
    }
    if path == CLUSTER_PATH {
        *script.view_requests.lock() += 1;
        let view = script.view.lock().clone();
        return view.map_or(axum::http::StatusCode::SERVICE_UNAVAILABLE.into_response(), |v| {
            axum::Json(v).into_response()
        });
    }
    if path == "/v1/namespaces/routed" {
        return r#"{"id":9,"layout":"ordered"}"#.into_response();
    }
    if path == "/v1/namespaces/home" {
        return r#"{"id":9,"layout":"home","home":"eu","read_zones":[],"group":1}"#.into_response();
    }
    script.seen.lock().push(format!("{} {path}", request.method()));
    script.queries.lock().push(request.uri().query().unwrap_or_default().to_owned());
    let key = request.headers().get(IDEMPOTENCY_KEY).map(|key| key.to_str().unwrap().to_owned());
    script.keys.lock().push(key);
    let is_minimal = request.headers().get("prefer").is_some_and(|it| it == "return=minimal");
    script.minimal.lock().push(is_minimal);
    script.in_session.lock().push(request.headers().contains_key(wire::KV_SESSION));
    script.tried_elsewhere.lock().push(request.headers().contains_key(wire::KV_TRIED_ELSEWHERE));
    let body = axum::body::to_bytes(request.into_body(), usize::MAX).await.unwrap();
    script.bodies.lock().push(String::from_utf8_lossy(&body).into_owned());
    let step = script.steps.lock().pop_front();
    respond(step.expect("the script has a step for every request")).await
}

async fn respond(step: Step) -> Response {
    let response = Response::builder().header(wire::REQUEST_ID, "r");
    match step {
        Step::MaintenancePage => "<html>maintenance".into_response(),
        Step::Bare(status, content_type, body) => {
            let bare = Response::builder().status(status).header("content-type", content_type);
            bare.body(body.into()).unwrap()
        }
        Step::Answer(status, body) => response.status(status).body(body.into()).unwrap(),
        Step::Replayed(body) => response.header(KV_REPLAYED, "?1").body(body.into()).unwrap(),
        Step::Problem(status, code, outcome) => {
            response.status(status).body(problem_text(status, code, outcome).into()).unwrap()
        }
        Step::Hint(leader) => response
            .status(503)
            .header(KV_LEADER, leader)
            .header(KV_GROUP, "3")
            .body(problem_text(503, "not_leader", "not_applied").into())
            .unwrap(),
        Step::FollowsWriters(leader) => response
            .header(KV_LEADER, leader)
            .header("kv-leader-zone", "writers")
            .header(KV_GROUP, "1")
            .body("v".into())
            .unwrap(),
        Step::LedBy(leader, body) => {
            response.header(KV_LEADER, leader).header(KV_GROUP, "1").body(body.into()).unwrap()
        }
        Step::WithHeader(status, (name, value), body) => {
            response.status(status).header(name, value).body(body.into()).unwrap()
        }
        Step::Hang => std::future::pending().await,
        Step::IdleStream => {
            let nothing = futures_util::stream::pending::<std::io::Result<Bytes>>();
            response.body(axum::body::Body::from_stream(nothing)).unwrap()
        }
        // Ends the connection's task without a response.
        Step::Lose => std::panic::resume_unwind(Box::new(())),
        Step::Later(seconds) => response
            .status(503)
            .header("retry-after", seconds)
            .body(problem_text(503, "overloaded", "not_applied").into())
            .unwrap(),
        Step::Lines(lines, cut) => {
            let lines = lines.into_iter().map(|line| Ok(Bytes::from(line + "\n")));
            // A pause without data, in which the lines are sent before the connection is cut.
            let end = futures_util::stream::once(async {
                tokio::task::yield_now().await;
                Err(std::io::Error::other("cut"))
            });
            let end = futures_util::StreamExt::take(end, usize::from(cut));
            let lines = futures_util::stream::iter(lines);
            let body = futures_util::StreamExt::chain(lines, end);
            response.body(axum::body::Body::from_stream(body)).unwrap()
        }
    }
}

async fn serve(steps: Vec<Step>) -> (String, Script) {
    let script = Script { steps: Arc::new(Mutex::new(steps.into())), ..Script::default() };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let router = axum::Router::new().fallback(answer).with_state(script.clone());
    tokio::spawn(async move { axum::serve(listener, router).await });
    (url, script)
}

/// Starts a server that hangs, or else is the proxy of a dead node. Returns its URL and the methods that it gets.
async fn serve_failure(hangs: bool) -> (String, Arc<Mutex<Vec<String>>>) {
    let methods = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&methods);
    let router = axum::Router::new().fallback(move |method: axum::http::Method| async move {
        seen.lock().push(method.to_string());
        if hangs {
            std::future::pending::<()>().await;
        }
        axum::http::StatusCode::BAD_GATEWAY
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, router).await });
    (url, methods)
}

/// Starts a server that answers every request with this text, and without a node's headers. Returns its URL.
async fn serve_text(text: &'static str) -> String {
    let router = axum::Router::new().fallback(move || async move { text });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, router).await });
    url
}

/// The timeout of calls that must not reach it on the real clock.
const TIMEOUT: Duration = Duration::from_secs(60);

fn options(endpoints: &[&str], timeout: Duration) -> ClientOptions {
    let endpoints = endpoints.iter().map(|url| (*url).to_owned()).collect();
    ClientOptions { endpoints, timeout, pinned: false }
}

fn client(endpoints: &[&str], timeout_ms: u64) -> Client {
    Client::new(options(endpoints, Duration::from_millis(timeout_ms)), &Env::tokio()).unwrap()
}

/// Returns an address at which no process listens.
async fn free_address() -> String {
    // A socket that is bound and does not listen refuses connections, and no other test gets its port.
    let socket = Box::leak(Box::new(tokio::net::TcpSocket::new_v4().unwrap()));
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    format!("http://{}", socket.local_addr().unwrap())
}

/// Returns a client whose deadlines and leases follow a clock that the test advances.
fn client_with_clock(endpoints: &[&str]) -> (Client, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::default());
    let env = Env { clock: Arc::clone(&clock) as Arc<_>, ..Env::tokio() };
    (Client::new(options(endpoints, TIMEOUT), &env).unwrap(), clock)
}

/// Runs a call of [`client_with_clock`], and lets its deadline pass once the condition holds. A try
/// that is under way ends with its own result.
async fn with_deadline_when<T>(
    clock: &ManualClock,
    condition: impl Fn() -> bool,
    call: impl Future<Output = T>,
) -> T {
    let deadline = async {
        while !condition() {
            tokio::task::yield_now().await;
        }
        clock.advance(TIMEOUT);
        std::future::pending().await
    };
    tokio::select! {
        biased;
        result = call => result,
        never = deadline => never,
    }
}

/// Returns whether a try of the client has got no response from this endpoint.
fn has_failed(client: &Client, endpoint: &str) -> bool {
    !client.inner.selector.is_available(endpoint, client.inner.env.clock.now())
}

#[tokio::test]
async fn body_that_arrives_in_two_halves_is_read_whole() {
    let half = || async {
        // A pause without data, in which the previous bytes are sent.
        tokio::task::yield_now().await;
        Ok::<_, std::io::Error>("ab")
    };
    let router = axum::Router::new().fallback(move || async move {
        let halves =
            futures_util::StreamExt::then(futures_util::stream::iter(0..2), move |_| half());
        ([("content-length", "4"), (wire::REQUEST_ID, "r")], axum::body::Body::from_stream(halves))
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, router).await });
    assert_eq!(client(&[&url], 60_000).metrics(&url).await.unwrap(), "abab");
}
