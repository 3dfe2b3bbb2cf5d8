//! Tests of the client's retries, against a server with scripted responses.
#![allow(clippy::disallowed_methods, reason = "the scripted server is a task of its own")]

use std::collections::VecDeque;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;

use bytes::Bytes;

use super::*;
use tetrarch_wire::{
    CLUSTER_PATH, ClusterView, GroupView, IDEMPOTENCY_KEY, KV_CLUSTER, KV_GROUP, KV_LEADER,
    KV_REPLAYED, NodeView, Outcome, TokenRequest,
};

mod http2;
mod leases;
mod released_names;
mod streams;
mod tls;

/// The server's reaction to the next request.
enum Step {
    Answer(u16, &'static str),
    /// The stored result of an earlier request.
    Replayed(&'static str),
    Problem(u16, &'static str, &'static str),
    Hint(String),
    Hang,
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
    view: Arc<Mutex<Option<ClusterView>>>,
    /// The number of requests for the cluster view.
    view_requests: Arc<Mutex<u64>>,
    /// The number of requests with a token.
    with_token: Arc<Mutex<u64>>,
}

async fn answer(State(script): State<Script>, request: Request) -> Response {
    let path = request.uri().path().to_owned();
    *script.with_token.lock() += u64::from(request.headers().contains_key("authorization"));
    if path == "/livez" {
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
    script.seen.lock().push(format!("{} {path}", request.method()));
    script.queries.lock().push(request.uri().query().unwrap_or_default().to_owned());
    let key = request.headers().get(IDEMPOTENCY_KEY).map(|key| key.to_str().unwrap().to_owned());
    script.keys.lock().push(key);
    let body = axum::body::to_bytes(request.into_body(), usize::MAX).await.unwrap();
    script.bodies.lock().push(String::from_utf8_lossy(&body).into_owned());
    let step = script.steps.lock().pop_front();
    let problem = |status: u16, code: &str, outcome: &str| {
        serde_json::json!({"type": "t", "title": "t", "status": status, "detail": "as scripted",
            "code": code, "outcome": outcome, "request_id": "r"})
        .to_string()
    };
    let response = Response::builder();
    match step.expect("the script has a step for every request") {
        Step::Answer(status, body) => response.status(status).body(body.into()).unwrap(),
        Step::Replayed(body) => response.header(KV_REPLAYED, "?1").body(body.into()).unwrap(),
        Step::Problem(status, code, outcome) => {
            response.status(status).body(problem(status, code, outcome).into()).unwrap()
        }
        Step::Hint(leader) => response
            .status(503)
            .header(KV_LEADER, leader)
            .header(KV_GROUP, "3")
            .body(problem(503, "not_leader", "not_applied").into())
            .unwrap(),
        Step::Hang => std::future::pending().await,
        // Ends the connection's task without a response.
        Step::Lose => std::panic::resume_unwind(Box::new(())),
        Step::Later(seconds) => response
            .status(503)
            .header("retry-after", seconds)
            .body(problem(503, "overloaded", "not_applied").into())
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

fn client(endpoints: &[&str], timeout_ms: u64) -> Client {
    let options = ClientOptions {
        endpoints: endpoints.iter().map(|e| (*e).to_owned()).collect(),
        timeout: Duration::from_millis(timeout_ms),
        pinned: false,
    };
    Client::new(options, &Env::tokio()).unwrap()
}

/// Returns an address at which no process listens.
async fn free_address() -> String {
    // A socket that is bound and does not listen refuses connections, and no other test gets its port.
    let socket = Box::leak(Box::new(tokio::net::TcpSocket::new_v4().unwrap()));
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    format!("http://{}", socket.local_addr().unwrap())
}

/// Repeats a call whose time ended within a try, which then decides about its error.
async fn repeated(
    ask: impl AsyncFn() -> ClientError,
    is_cut_off: impl Fn(&ClientError) -> bool,
) -> ClientError {
    for _ in 0..20 {
        let error = ask().await;
        if !is_cut_off(&error) {
            return error;
        }
    }
    panic!("the time always ended within a try")
}

#[tokio::test]
async fn a_write_that_was_certainly_not_applied_is_retried() {
    let steps = vec![
        Step::Problem(503, "overloaded", "not_applied"),
        Step::Problem(503, "no_leader", "not_applied"),
        Step::Answer(201, ""),
    ];
    let (url, script) = serve(steps).await;
    let wrote = client(&[&url], 60_000).put("default", b"a/b", Bytes::from("v")).await.unwrap();
    assert!(!wrote.existed);
    assert_eq!(*script.seen.lock(), vec!["PUT /v1/ns/default/keys/a%2Fb"; 3]);
}

/// Responses after which a write may have taken effect.
fn losses() -> Vec<Step> {
    vec![
        Step::Problem(504, "timeout", "unknown"),
        Step::Answer(502, "a proxy's page"),
        Step::Problem(500, "internal", "unknown"),
        Step::Lose,
    ]
}

#[tokio::test]
async fn retried_write_keeps_its_idempotency_key() {
    let mut steps = losses();
    steps.push(Step::Answer(201, ""));
    let (url, script) = serve(steps).await;
    client(&[&url], 20_000).put("default", b"k", Bytes::new()).await.unwrap();
    let keys = script.keys.lock().clone();
    assert_eq!(keys.len(), 5);
    let one = keys[0].clone().unwrap();
    assert!(one.len() == 32 && one.bytes().all(|b| b.is_ascii_hexdigit()), "{one}");
    assert!(keys.iter().all(|key| key.as_deref() == Some(&one)), "{keys:?}");
}

#[tokio::test]
async fn refused_retry_leaves_outcome_unknown() {
    let refusals = || vec![Step::Lose, Step::Problem(401, "unauthenticated", "not_applied")];
    let (url, _script) = serve(refusals()).await;
    let error = client(&[&url], 20_000).put("default", b"k", Bytes::new()).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
    let (url, _script) = serve(refusals()).await;
    let request = TokenRequest { token: Some("t".repeat(32)), ..TokenRequest::default() };
    let error = client(&[&url], 20_000).require_auth(&request).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "it may have the only token: {error}");
}

#[tokio::test]
async fn unanswered_write_tries_another_endpoint() {
    let (one, at_one) = serve(vec![Step::Lose, Step::Lose]).await;
    let (other, at_other) = serve(vec![Step::Answer(201, "")]).await;
    // The second endpoint serves the routes; then it is the first one's turn.
    client(&[&one, &other], 20_000).put("default", b"k", Bytes::new()).await.unwrap();
    assert_eq!(at_one.keys.lock().len(), 1);
    let keys = at_one.keys.lock().clone();
    assert_eq!(keys, *at_other.keys.lock());
}

#[tokio::test]
async fn unknown_write_without_key_is_not_retried() {
    for step in losses() {
        let (url, script) = serve(vec![step, Step::Answer(201, "")]).await;
        let off = WriteOptions { idempotency: Idempotency::Off, ..WriteOptions::default() };
        let client = client(&[&url], 60_000);
        let error = client.put_with("default", b"k", Bytes::new(), &off).await.unwrap_err();
        assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
        assert_eq!(*script.keys.lock(), [None]);
    }
}

#[tokio::test]
async fn hanging_write_times_out_as_unknown() {
    let (url, _script) = serve(vec![Step::Hang]).await;
    let error = client(&[&url], 300).delete("default", b"k").await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
}

#[tokio::test]
async fn unanswered_write_is_unknown_until_group_decides() {
    // Each of these errors proves only that the second try had no effect.
    for last in [
        Step::Problem(404, "namespace_not_found", "not_applied"),
        Step::Problem(422, "idempotency_mismatch", "not_applied"),
        Step::Problem(409, "read_replica", "not_applied"),
    ] {
        let (url, _) = serve(vec![Step::Lose, last]).await;
        let error = client(&[&url], 60_000).put("default", b"k", Bytes::new()).await.unwrap_err();
        assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
    }
    let unmet = Step::Problem(412, "precondition_failed", "not_applied");
    let (url, _) = serve(vec![Step::Lose, unmet]).await;
    let error = client(&[&url], 60_000).put("default", b"k", Bytes::new()).await.unwrap_err();
    assert!(error.is_precondition_failed() && error.outcome() == Outcome::NotApplied, "{error}");
}

#[tokio::test]
async fn slow_body_is_sent_again() {
    let slow = Step::Problem(408, "request_timeout", "not_applied");
    let (url, _) = serve(vec![slow, Step::Answer(201, "")]).await;
    client(&[&url], 60_000).put("default", b"k", Bytes::new()).await.unwrap();
}

#[tokio::test]
async fn idempotency_mismatch_is_not_retried() {
    let (url, script) =
        serve(vec![Step::Problem(422, "idempotency_mismatch", "not_applied")]).await;
    let given = Idempotency::Key("order-7".to_owned());
    let given = WriteOptions { idempotency: given, ..WriteOptions::default() };
    let client = client(&[&url], 60_000);
    let error = client.put_with("default", b"k", Bytes::new(), &given).await.unwrap_err();
    assert_eq!(error.code(), Some("idempotency_mismatch"));
    assert_eq!(*script.keys.lock(), [Some("order-7".to_owned())]);
}

#[tokio::test]
async fn an_endpoint_gets_no_request_before_its_retry_after() {
    let (one, at_one) = serve(vec![Step::Later(3600)]).await;
    let (other, at_other) = serve((0..4).map(|_| Step::Answer(201, "")).collect()).await;
    let client = client(&[&other, &one], 60_000);
    for _ in 0..4 {
        client.put("default", b"k", Bytes::new()).await.unwrap();
    }
    assert_eq!((at_one.seen.lock().len(), at_other.seen.lock().len()), (1, 4));
}

#[tokio::test]
async fn a_bad_request_is_not_retried() {
    let (url, script) = serve(vec![Step::Problem(413, "too_large", "not_applied")]).await;
    let error = client(&[&url], 60_000).put("default", b"k", Bytes::new()).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotApplied, "{error}");
    assert_eq!(script.seen.lock().len(), 1);
}

#[tokio::test]
async fn a_read_is_retried_after_any_error() {
    let steps = vec![
        Step::Problem(500, "internal", "unknown"),
        Step::Answer(502, "a proxy's page"),
        Step::Answer(200, "value"),
    ];
    let (url, _) = serve(steps).await;
    let got = client(&[&url], 60_000).get("default", b"k", ReadMode::Stale).await.unwrap();
    assert_eq!(got.unwrap().value, "value");
}

#[tokio::test]
async fn an_unreachable_endpoint_is_skipped() {
    let unreachable = free_address().await;
    let steps = (0..10).map(|_| Step::Answer(201, "")).collect();
    let (url, script) = serve(steps).await;
    let client = client(&[&unreachable, &url], 60_000);
    for _ in 0..10 {
        client.put("default", b"k", Bytes::new()).await.unwrap();
    }
    assert_eq!(script.seen.lock().len(), 10);
}

#[tokio::test]
async fn write_to_unreachable_endpoints_is_not_applied() {
    let url = free_address().await;
    let ask = async || client(&[&url], 200).put("default", b"k", Bytes::new()).await.unwrap_err();
    let error = repeated(ask, |error| error.to_string().contains("timed out")).await;
    assert_eq!(error.outcome(), Outcome::NotApplied, "{error}");
    assert!(error.to_string().contains("is the node running?"), "{error}");
}

#[tokio::test]
async fn a_hint_leads_to_the_leader() {
    let (leader, at_leader) = serve(vec![Step::Answer(201, "")]).await;
    let hints = (0..1000).map(|_| Step::Hint(leader.clone())).collect();
    let (other, at_other) = serve(hints).await;
    for script in [&at_leader, &at_other] {
        *script.view.lock() = Some(led_by(&leader, "one"));
    }
    client(&[&other], 60_000).put("default", b"k", Bytes::new()).await.unwrap();
    assert_eq!(at_leader.seen.lock().len(), 1);
}

/// The view of a cluster of one group with this leader.
fn led_by(leader: &str, cluster: &str) -> ClusterView {
    let node = NodeView {
        id: 7,
        address: leader.trim_start_matches("http://").to_owned(),
        state: "active".to_owned(),
        replaced_by: None,
        reachable: true,
        incarnation: "0".to_owned(),
        leads: 1,
        replicas: 1,
        moves_left: 0,
        uptime_ms: None,
        version: None,
    };
    let group = GroupView {
        id: 1,
        leader: Some(7),
        preferred: 7,
        term: 1,
        committed: 1,
        applied: 1,
        last: 1,
        voters: vec![7],
        learners: Vec::new(),
        slots: vec![[0, 16_383]],
        replicas: Vec::new(),
    };
    let cluster = Some(cluster.to_owned());
    ClusterView { cluster, nodes: vec![node], groups: vec![group], ..ClusterView::default() }
}

fn values(count: usize) -> Vec<Step> {
    (0..count).map(|_| Step::Answer(200, "v")).collect()
}

#[tokio::test]
async fn requests_go_straight_to_a_known_leader() {
    for has_token in [false, true] {
        let (leader, at_leader) = serve(values(100_000)).await;
        let (other, at_other) = serve(values(100_000)).await;
        for script in [&at_leader, &at_other] {
            *script.view.lock() = Some(led_by(&leader, "one"));
        }
        let client = with_token_if(has_token, client(&[&other], 60_000));
        while at_leader.seen.lock().is_empty() {
            client.get("default", b"k", ReadMode::Linearizable).await.unwrap().unwrap();
        }
        let before = at_other.seen.lock().len();
        for key in 0..5u8 {
            client.get("default", &[key], ReadMode::Linearizable).await.unwrap().unwrap();
        }
        assert_eq!((at_leader.seen.lock().len(), at_other.seen.lock().len()), (6, before));
        assert_eq!(*at_leader.with_token.lock(), if has_token { 6 } else { 0 });
    }
}

fn with_token_if(has_token: bool, client: Client) -> Client {
    if has_token { client.with_token("secret").unwrap() } else { client }
}

#[tokio::test]
async fn other_cluster_gets_no_request_and_no_token() {
    for has_token in [false, true] {
        // As through a tunnel to one node, whose cluster uses addresses that mean another host here.
        let (foreign, at_foreign) = serve(values(1000)).await;
        let (ours, at_ours) = serve(values(1000)).await;
        *at_ours.view.lock() = Some(led_by(&foreign, "ours"));
        *at_foreign.view.lock() = Some(led_by(&foreign, "another"));
        let client = with_token_if(has_token, client(&[&ours], 60_000));
        for _ in 0..50 {
            client.get("default", b"k", ReadMode::Linearizable).await.unwrap().unwrap();
            tokio::task::yield_now().await;
        }
        assert_eq!((at_foreign.seen.lock().len(), at_ours.seen.lock().len()), (0, 50));
        assert_eq!(*at_foreign.with_token.lock(), 0);
    }
}

#[tokio::test]
async fn a_single_call_needs_a_single_request() {
    let (url, script) = serve(values(1)).await;
    let view_requests = Arc::clone(&script.view_requests);
    client(&[&url], 60_000).get("default", b"k", ReadMode::Linearizable).await.unwrap().unwrap();
    assert_eq!(*view_requests.lock(), 0);
}

#[tokio::test]
async fn call_ends_early_when_all_endpoints_refuse() {
    let (one, other) = (free_address().await, free_address().await);
    let policy = RetryPolicy { refused_for: Some(Duration::ZERO), notify: None };
    let client = client(&[&one, &other], 3_600_000).with_retry_policy(policy);
    let error = client.put("default", b"k", Bytes::new()).await.unwrap_err();
    let text = error.to_string();
    assert!(text.contains(&one) && text.contains(&other), "{text}");
    assert_eq!(error.outcome(), Outcome::NotApplied);
}

#[tokio::test]
async fn error_response_outranks_missing_response() {
    let refusals = (0..1000).map(|_| Step::Problem(503, "no_quorum", "not_applied")).collect();
    let (url, _) = serve(refusals).await;
    for endpoints in [[url.clone(), free_address().await], [free_address().await, url.clone()]] {
        let endpoints: Vec<&str> = endpoints.iter().map(String::as_str).collect();
        let ask = async || {
            let client = client(&endpoints, 300);
            client.get("default", b"k", ReadMode::Linearizable).await.unwrap_err()
        };
        let is_cut_off = |error: &ClientError| matches!(error, ClientError::NoAnswer { endpoint, .. } if *endpoint == url);
        let error = repeated(ask, is_cut_off).await;
        assert_eq!(error.code(), Some("no_quorum"), "{error}");
    }
}

#[tokio::test]
async fn linearizable_read_names_its_mode() {
    let refused = Step::Problem(422, "mode_unsupported", "not_applied");
    let (url, script) = serve(vec![Step::Answer(200, "v"), refused]).await;
    let client = client(&[&url], 60_000);
    client.get("default", b"k", ReadMode::Usual).await.unwrap().unwrap();
    client.get("default", b"k", ReadMode::Linearizable).await.unwrap_err();
    assert_eq!(*script.queries.lock(), ["", "read=linearizable"]);
}

#[tokio::test]
async fn missing_namespace_is_an_error_missing_key_is_not() {
    let (url, _) = serve(vec![
        Step::Problem(404, "key_not_found", "not_applied"),
        Step::Problem(404, "namespace_not_found", "not_applied"),
        Step::Problem(404, "key_not_found", "not_applied"),
        Step::Answer(404, ""),
    ])
    .await;
    let client = client(&[&url], 60_000);
    assert_eq!(client.get("default", b"k", ReadMode::Linearizable).await.unwrap(), None);
    client.get("other", b"k", ReadMode::Linearizable).await.unwrap_err();
    assert!(!client.delete("default", b"k").await.unwrap().existed);
    assert_eq!(client.head("default", b"k", ReadMode::Linearizable).await.unwrap(), None);
}

#[tokio::test]
async fn empty_key_is_refused_and_dots_go_in_the_query() {
    let (url, script) = serve(vec![Step::Answer(201, "")]).await;
    let client = client(&[&url], 60_000);
    let error = client.put("default", b"", Bytes::new()).await.unwrap_err();
    assert!(matches!(error, ClientError::Key), "{error}");
    client.put("default", b"..", Bytes::new()).await.unwrap();
    assert_eq!(*script.seen.lock(), ["PUT /v1/ns/default/key"]);
    assert_eq!(*script.queries.lock(), ["key64=Li4"]);
}
