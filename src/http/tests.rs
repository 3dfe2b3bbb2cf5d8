//! Tests of `http`.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::{Body, Bytes, to_bytes};
use axum::http::Request;
use axum::response::Response;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use super::*;
use tetrarch_model::etcd::{GrantKind, KeyValue, Refusal};
use tetrarch_service::testing::{LinkState, World};
use tetrarch_service::{Context, ServiceError};
use tetrarch_wire::{KV_GROUP, KV_INDEX, KV_LEADER, KV_READ, KV_SERVED_BY, Problem, REQUEST_ID};

mod access;
mod access_changes;
mod clients;
mod cluster_changes;
mod cluster_status;
mod conditions;
mod cors;
mod departures;
mod eventual_watches;
mod history;
mod keys;
mod last_backup;
mod memory;
mod namespaces;
mod parameter_maxima;
mod parameters;
mod proxies;
mod quotas;
mod restore_alias;
mod revocation;
mod rollback;
mod sessions;
mod shared_limits;
pub(crate) mod sockets;

pub(super) struct TestApi {
    pub(super) service: Service,
    pub(super) world: Arc<World>,
    pub(super) router: HttpService,
}

/// Returns the layers above the service of a node, which answer the other nodes.
fn complete_node(world: &World, service: Service) -> (Admin, Jobs) {
    let (node, jobs) = (service.node(), Jobs::new(service.clone()));
    let admin = Admin::new(service, Box::new(|| None), Box::new(Default::default));
    world.register(node, Arc::new(admin.clone()));
    world.register(node, Arc::new(jobs.clone()));
    (admin, jobs)
}

pub(crate) fn router_of(world: &World, service: Service, options: HttpOptions) -> HttpService {
    let (admin, jobs) = complete_node(world, service);
    router(admin, jobs, Arc::new(NoEtcd), &Metrics::default(), Router::new(), options)
}

/// The package with etcd's semantics lies above this one.
#[derive(Debug)]
struct NoEtcd;

#[tetrarch_runtime::boxed]
impl EtcdLoader for NoEtcd {
    async fn load(
        &self,
        _: &Arc<str>,
        _: BTreeMap<i64, (u64, GrantKind)>,
        _: Vec<KeyValue>,
        _: &Context,
    ) -> Result<Result<(), Refusal>, ServiceError> {
        Ok(Err(Refusal::EmptyKey))
    }
}

/// A response that was read to its end.
pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) headers: axum::http::HeaderMap,
    pub(super) body: Bytes,
}

impl Answer {
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    pub(super) fn problem(&self) -> Problem {
        assert_eq!(self.header("content-type"), "application/problem+json");
        let problem: Problem = serde_json::from_slice(&self.body).unwrap();
        assert_eq!(problem.status, self.status);
        assert_eq!(problem.request_id, self.header(REQUEST_ID));
        problem
    }
}

impl TestApi {
    pub(super) fn new(requests_max: usize) -> Self {
        let world = World::new();
        let options = HttpOptions { requests_max, ..HttpOptions::default() };
        Self::of(world.service(1, true), world, options)
    }

    /// Creates an API for a node with linearizable and eventual namespaces.
    pub(super) fn of_both() -> Self {
        let (world, network) = (World::new(), tetrarch_peer::MemoryNetwork::new(1));
        Self::of(world.service_of_both(1, &network), world, HttpOptions::default())
    }

    fn of(service: Service, world: Arc<World>, options: HttpOptions) -> Self {
        let router = router_of(&world, service.clone(), options);
        Self { service, world, router }
    }

    /// Serves on a socket of its own, until the test ends.
    pub(super) async fn listen(&self) -> std::net::SocketAddr {
        let listener = sockets::listen();
        let address = listener.local_addr().unwrap();
        let (router, env) = (self.router.clone(), self.service.env().clone());
        let serving = async move { serve(listener, router, &env, CancellationToken::new()).await };
        self.service.env().tasks.spawn("a server under test", serving);
        address
    }

    /// Returns a response whose body is not read yet.
    pub(super) async fn answer(&self, request: Request<Body>) -> Response {
        self.router.clone().oneshot(request).await.unwrap()
    }

    /// Sends a request, and checks the response against the description.
    pub(super) async fn send(&self, request: Request<Body>) -> Answer {
        let (method, path) = (request.method().to_string(), request.uri().path().to_owned());
        let response = self.router.clone().oneshot(request).await.unwrap();
        let (parts, body) = response.into_parts();
        let body = to_bytes(body, usize::MAX).await.unwrap();
        let answer = Answer { status: parts.status.as_u16(), headers: parts.headers, body };
        connection::openapi::tests::declared(
            &method,
            &path,
            answer.status,
            answer.header("content-type"),
        );
        assert!(!answer.header("cache-control").is_empty(), "{method} {path}: a cache may keep it");
        answer
    }

    /// Returns the head of a response whose body is not read yet.
    pub(super) async fn begin(&self, method: &str, uri: &str) -> Response {
        let request = Request::builder().method(method).uri(uri).body(Body::empty()).unwrap();
        self.router.clone().oneshot(request).await.unwrap()
    }

    /// Sends a request with headers.
    pub(super) async fn with(
        &self,
        method: &str,
        uri: &str,
        headers: &[(&str, &str)],
        body: impl Into<Body>,
    ) -> Answer {
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        self.send(request.body(body.into()).unwrap()).await
    }

    pub(super) async fn request(&self, method: &str, uri: &str, body: impl Into<Body>) -> Answer {
        let request = Request::builder().method(method).uri(uri).body(body.into()).unwrap();
        self.send(request).await
    }

    async fn request_with_header(&self, method: &str, name: &str, value: &str) -> Answer {
        let uri = "/v1/ns/default/keys/k";
        let request = Request::builder().method(method).uri(uri).header(name, value);
        self.send(request.body(Body::from("v")).unwrap()).await
    }
}

#[tokio::test(start_paused = true)]
async fn responses_say_when_leaders_follow_writers() {
    let api = TestApi::new(8);
    for (zone, expected) in [("writers", "writers"), ("north", "")] {
        let settings = format!("{{\"leader_zone\":\"{zone}\"}}");
        assert_eq!(api.request("PATCH", "/v1/cluster/settings", settings).await.status, 200);
        let put = api.request("PUT", "/v1/ns/default/keys/k", "v").await;
        assert_eq!(put.header("kv-leader-zone"), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn key_is_put_read_and_deleted() {
    let api = TestApi::new(8);
    let uri = "/v1/ns/default/keys/a%2Fb/%00%ff";
    let created = api.request("PUT", uri, "one").await;
    assert_eq!((created.status, created.header("location")), (201, uri));
    assert_eq!(api.request("PUT", uri, vec![0, 255]).await.status, 204);
    let got = api.request("GET", uri, "").await;
    assert_eq!((got.status, got.body.as_ref()), (200, &[0, 255][..]));
    let (group, index) = (got.header(KV_GROUP), got.header(KV_INDEX));
    assert_eq!(got.header("etag"), format!("\"{group}-{index}\""));
    assert_eq!(got.header(KV_READ), "linearizable");
    assert_eq!(got.header(KV_LEADER), "http://127.0.0.1:7101");
    assert_eq!(got.header(KV_SERVED_BY), "1");
    let head = api.request("HEAD", uri, "").await;
    assert_eq!((head.status, head.body.len(), head.header("content-length")), (200, 0, "2"));
    assert_eq!(head.header("etag"), got.header("etag"));
    assert_eq!(api.request("DELETE", uri, "").await.status, 204);
    for method in ["GET", "DELETE"] {
        let gone = api.request(method, uri, "").await;
        assert_eq!((gone.status, gone.problem().code.as_str()), (404, "key_not_found"));
        assert!(!gone.header(KV_GROUP).is_empty() && !gone.header(KV_INDEX).is_empty());
    }
    assert_eq!(api.request("HEAD", uri, "").await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn a_stale_read_is_marked_as_stale() {
    let api = TestApi::new(8);
    api.world.set_age(None);
    api.request("PUT", "/v1/ns/default/keys/k", "v").await;
    let got = api.request("GET", "/v1/ns/default/keys/k?read=stale", "").await;
    assert_eq!((got.status, got.header(KV_READ)), (200, "stale; age=unknown"));
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_are_refused_before_the_log() {
    let api = TestApi::new(8);
    let long = format!("/v1/ns/default/keys/{}", "k".repeat(4_097));
    for (method, uri, status, code) in [
        ("GET", "/v1/ns/default/keys/", 400, "invalid"),
        ("PUT", "/v1/ns/default/keys/a%2", 400, "invalid"),
        ("GET", "/v1/ns/default/keys/a?read=lease", 400, "invalid"),
        ("PUT", "/v1/ns/default/keys/a?ttl=1x", 400, "invalid"),
        ("PUT", long.as_str(), 414, "key_too_long"),
        ("PUT", "/v1/ns/nope/keys/a", 404, "namespace_not_found"),
        ("GET", "/v1/nowhere", 404, "not_found"),
        ("POST", "/v1/ns/default/keys/a", 405, "method_not_allowed"),
        ("PATCH", "/v1/ns/default/keys/a", 415, "unsupported_media_type"),
        ("GET", "/v1/route", 400, "invalid"),
        ("POST", "/v1/cluster/nodes", 400, "invalid"),
    ] {
        let answer = api.request(method, uri, "v").await;
        let problem = answer.problem();
        assert_eq!((answer.status, problem.code.as_str()), (status, code), "{method} {uri}");
        assert_eq!(problem.outcome, tetrarch_wire::Outcome::NotApplied);
    }
    for (name, value) in [("request-timeout", "soon"), ("if-match", "1-1"), ("idempotency-key", "")]
    {
        assert_eq!(api.request_with_header("PUT", name, value).await.status, 400, "{name}");
    }
    assert_eq!(api.world.proposals(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_405_lists_the_supported_methods() {
    let api = TestApi::new(8);
    let answer = api.request("POST", "/v1/ns/default/keys/a", "").await;
    let allow = answer.header("allow");
    assert!(["GET", "HEAD", "PUT", "DELETE"].iter().all(|m| allow.contains(m)), "{allow}");
}

#[tokio::test(start_paused = true)]
async fn oversized_value_is_refused() {
    let api = TestApi::new(8);
    let uri = "/v1/ns/default/keys/k";
    let value = vec![7u8; 1024 * 1024];
    assert_eq!(api.request("PUT", uri, value.clone()).await.status, 201);
    assert_eq!(api.request("GET", uri, "").await.body, value);
    assert_eq!(api.request("PUT", uri, vec![7u8; 1024 * 1024 + 1]).await.status, 413);
    assert_eq!(api.request_with_header("PUT", "content-length", "1048577").await.status, 413);
    let chunks = (0..4).map(|_| Ok::<_, std::io::Error>(vec![7u8; 300_000]));
    let body = Body::from_stream(futures_util::stream::iter(chunks));
    let answer = api.request("PUT", uri, body).await;
    assert_eq!((answer.status, answer.problem().code.as_str()), (413, "too_large"));
    assert_eq!(api.world.proposals(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_body_that_does_not_come_ends_at_the_deadline() {
    let api = TestApi::new(8);
    let body = Body::from_stream(futures_util::stream::pending::<std::io::Result<Bytes>>());
    let request = Request::put("/v1/ns/default/keys/k").header("request-timeout", "50ms");
    let answer = api.send(request.body(body).unwrap()).await;
    assert_eq!((answer.status, answer.problem().code.as_str()), (408, "request_timeout"));
}

#[tokio::test(start_paused = true)]
async fn missing_leader_gives_503_within_the_timeout() {
    let api = TestApi::new(8);
    api.world.leader.send_replace(None);
    let answer = tokio::select! {
        biased;
        answer = api.request_with_header("PUT", "request-timeout", "250ms") => answer,
        _ = api.request("PUT", "/v1/ns/default/keys/k", "v") => panic!("the default ended first"),
    };
    assert_eq!((answer.status, answer.header("retry-after")), (503, "1"));
    assert_eq!(answer.problem().retry_after, Some(1));
    let ready = api.request("GET", "/readyz", "").await;
    assert_eq!((ready.status, ready.problem().code.as_str()), (503, "not_ready"));
}

#[tokio::test(start_paused = true)]
async fn lost_majority_names_the_missing_nodes() {
    let api = TestApi::new(8);
    api.world.leader.send_replace(None);
    let detail =
        async || api.request_with_header("PUT", "request-timeout", "50ms").await.problem().detail;
    assert!(!detail().await.contains("majority"));
    api.world.set_link(2, LinkState::Closed);
    api.world.set_link(3, LinkState::Closed);
    let reason = detail().await;
    assert!(reason.contains("1 of its 3 voters answers and 2 are needed"), "{reason}");
    assert!(reason.contains("node 1 does not reach nodes 2 and 3"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn quoted_idempotency_key_is_the_same_key() {
    let api = TestApi::new(8);
    let add = async |key: &str| {
        let headers = [("idempotency-key", key), ("content-type", "application/kv-op+json")];
        let uri = "/v1/ns/default/keys/n";
        api.with("PATCH", uri, &headers, "{\"add\":1}").await.header("kv-replayed").to_owned()
    };
    assert_eq!([add("q-1").await, add("\"q-1\"").await], ["", "?1"]);
    assert_eq!([add("\"q-2\"").await, add("q-2").await], ["", "?1"]);
}

#[tokio::test(start_paused = true)]
async fn request_id_is_echoed_or_generated() {
    let api = TestApi::new(8);
    assert_eq!(
        api.request_with_header("PUT", "request-id", "mine-1").await.header(REQUEST_ID),
        "mine-1"
    );
    let made = api.request("GET", "/v1/ns/default/keys/none", "").await;
    assert_eq!(made.problem().request_id.len(), 16);
}

#[tokio::test(start_paused = true)]
async fn overload_refuses_requests_but_not_probes() {
    let api = TestApi::new(0);
    let answer = api.request("GET", "/v1/cluster", "").await;
    assert_eq!((answer.status, answer.problem().code.as_str()), (503, "overloaded"));
    for probe in ["/livez", "/readyz", "/metrics"] {
        assert_eq!(api.request("GET", probe, "").await.status, 200, "{probe}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_cluster_the_route_and_the_metrics_can_be_read() {
    let api = TestApi::new(8);
    api.request("PUT", "/v1/ns/default/keys/k", "v").await;
    let cluster = api.request("GET", "/v1/cluster", "").await;
    let view: tetrarch_wire::ClusterView = serde_json::from_slice(&cluster.body).unwrap();
    assert_eq!((view.nodes.len(), view.groups.len()), (3, 9));
    let route = api.request("GET", "/v1/route?ns=default&key=k", "").await;
    let route: tetrarch_wire::RouteView = serde_json::from_slice(&route.body).unwrap();
    assert_eq!(route.leader_url.as_deref(), Some("http://127.0.0.1:7101"));
    let metrics = api.request("GET", "/metrics", "").await;
    let text = String::from_utf8(metrics.body.to_vec()).unwrap();
    let put = "route=\"/v1/ns/{ns}/keys/{*key}\",method=\"PUT\",status=\"201\",outcome=\"applied\"";
    assert!(text.contains(put), "{text}");
}

#[tokio::test(start_paused = true)]
async fn nodes_join_and_are_replaced() {
    let api = TestApi::new(8);
    let join = r#"{"id":9,"address":"127.0.0.1:7109","incarnation":"00000000000000aa"}"#;
    let joined = api.request("POST", "/v1/cluster/nodes", join).await;
    let reply: tetrarch_wire::ChangeReply = serde_json::from_slice(&joined.body).unwrap();
    assert!(reply.nodes.iter().any(|node| node.id == 9 && node.incarnation.ends_with("aa")));
    let taken = join.replace("aa\"", "bb\"");
    assert_eq!(api.request("POST", "/v1/cluster/nodes", taken).await.status, 409);
    let replaced = api.request("POST", "/v1/cluster/replace", r#"{"old":3,"new":9}"#).await;
    assert_eq!(replaced.status, 200);
    let cluster = api.request("GET", "/v1/cluster", "").await;
    let view: tetrarch_wire::ClusterView = serde_json::from_slice(&cluster.body).unwrap();
    assert!(view.moves_left > 0);
}

#[tokio::test(start_paused = true)]
async fn the_future_of_a_request_is_small() {
    // Every request copies it to the heap: what few requests need should be boxed.
    let api = TestApi::new(8);
    let request = Request::builder().uri("/v1/ns/default/keys/k").body(Body::empty()).unwrap();
    let bytes = size_of_val(&api.router.handle(request));
    assert!(bytes <= 4 * 1024, "{bytes} bytes");
}
