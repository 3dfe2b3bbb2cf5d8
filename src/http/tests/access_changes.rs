//! Tests of requests during which changes what their client may do.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use serde_json::json;

use super::access::{ask, secure};
use super::*;
use tetrarch_service::token_hash;
use tetrarch_tls::CertificateOwner;

/// Longer than any of these requests waits.
const HANGS: Duration = Duration::from_secs(30);

fn get(uri: &str, token: Option<&str>) -> Request<Body> {
    let mut request = Request::builder().uri(uri);
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    request.body(Body::empty()).unwrap()
}

fn revoke(world: &World, token: &str) {
    world.edit_catalog(|catalog| {
        catalog.access.tokens.remove(&token_hash(token.as_bytes())).unwrap();
        catalog.epoch += 1;
    });
}

/// Reads a body until it ends.
async fn end_of(response: Response) {
    let mut body = response.into_body().into_data_stream();
    let ended = async { while body.next().await.is_some() {} };
    tokio::time::timeout(HANGS, ended).await.expect("the response ends");
}

#[tokio::test(start_paused = true)]
async fn node_with_admin_token_waits_for_auth() {
    let world = World::new();
    let catalog = world.catalog.send_replace(None);
    let options = HttpOptions { must_require_auth: true, ..HttpOptions::default() };
    let api = TestApi::of(world.service(1, true), world, options);
    let put = api.request("PUT", "/v1/ns/default/keys/k", "v");
    let founding = async {
        tokio::task::yield_now().await;
        api.world.catalog.send_replace(catalog);
    };
    let (early, ()) = tokio::join!(put, founding);
    assert_eq!((early.status, early.problem().code.as_str()), (503, "unavailable"));
    assert_eq!(api.request("PUT", "/v1/ns/default/keys/k", "v").await.status, 503);
    assert_eq!(api.request("GET", "/livez", "").await.status, 200);
    for path in ["/readyz", "/readyz?serves=linearizable", "/readyz?serves=eventual"] {
        let probed = api.request("GET", path, "").await;
        assert_eq!(probed.status, 503, "{path}");
        assert!(probed.problem().detail.contains("does not require tokens yet"), "{path}");
    }
    let finalized = api.request("POST", "/v1/cluster/finalize", "{}").await;
    assert_eq!(finalized.status, 200, "the cluster could not require tokens without it");
    secure(&api.world);
    let read = ask(&api, "admin", ("GET", "/v1/ns/default/keys/k"), "").await;
    assert_eq!(read.status, 404, "no refused write took effect");
}

#[tokio::test(start_paused = true)]
async fn node_certificate_allows_only_joining() {
    let api = TestApi::new(8);
    secure(&api.world);
    let node = CertificateOwner::Nodes([tetrarch_model::NodeId(4)].into());
    let ask = async |method: &str, uri: &str, body: &str| {
        let request = Request::builder().method(method).uri(uri).extension(node.clone());
        api.answer(request.body(Body::from(body.to_owned())).unwrap()).await.status().as_u16()
    };
    let joins = r#"{"id":4,"address":"127.0.0.1:7104","incarnation":"0000000000000004"}"#;
    assert_eq!(ask("POST", "/v1/cluster/nodes", joins).await, 200);
    let another = joins.replace("\"id\":4", "\"id\":5");
    assert_eq!(ask("POST", "/v1/cluster/nodes", &another).await, 403);
    for (method, uri, body) in [
        ("POST", "/v1/auth/tokens", r#"{"user":"admin"}"#),
        ("POST", "/v1/cluster/remove", r#"{"node":2}"#),
        ("GET", "/v1/ns/default/keys/k", ""),
        ("PUT", "/v1/ns/default/keys/k", "v"),
        ("GET", "/v1/namespaces", ""),
    ] {
        assert_eq!(ask(method, uri, body).await, 401, "{method} {uri}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_without_catalog_shows_only_its_state() {
    let world = World::new();
    world.catalog.send_replace(None);
    let api = TestApi::of(world.service(1, true), world, HttpOptions::default());
    assert_eq!(api.request("GET", "/v1/cluster", "").await.status, 200);
    let headers = [("request-timeout", "50ms")];
    assert_eq!(api.with("GET", "/v1/namespaces", &headers, "").await.status, 503);
}

#[tokio::test(start_paused = true)]
async fn watch_ends_when_its_access_ends() {
    let api = TestApi::new(8);
    let watch = "/v1/ns/default/watch?prefix=other/";
    let open = api.answer(get(watch, None)).await;
    assert_eq!(open.status(), 200);
    secure(&api.world);
    end_of(open).await;

    let (other, reader) = (get(watch, Some("other")), get("/v1/ns/default/keys/k", Some("reader")));
    let watched = api.answer(other).await;
    assert_eq!(
        (watched.status(), api.answer(reader).await.status().as_u16()),
        (axum::http::StatusCode::OK, 404)
    );
    revoke(&api.world, "reader");
    let mut body = watched.into_body().into_data_stream();
    let put = ask(&api, "admin", ("PUT", "/v1/ns/default/keys/other/a"), "1").await;
    assert_eq!(put.status, 201);
    let event = tokio::time::timeout(HANGS, body.next()).await.unwrap();
    assert!(event.is_some(), "the token of another user was revoked");
    revoke(&api.world, "other");
    let rest = async { while body.next().await.is_some() {} };
    tokio::time::timeout(HANGS, rest).await.expect("the watch ends");
}

#[tokio::test(start_paused = true)]
async fn eventual_watch_ends_when_its_token_is_revoked() {
    let api = TestApi::of_both();
    let made = json!({"name": "e", "mode": "eventual", "type": "lww"}).to_string();
    assert_eq!(api.request("POST", "/v1/namespaces", made).await.status, 201);
    secure(&api.world);
    assert_eq!(api.answer(get("/v1/ns/e/watch", Some("reader"))).await.status(), 403);
    let watch = api.answer(get("/v1/ns/e/watch", Some("admin"))).await;
    assert_eq!(watch.status(), 200);
    revoke(&api.world, "admin");
    end_of(watch).await;
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_is_refused_when_its_token_is_revoked() {
    let api = TestApi::new(8);
    secure(&api.world);
    let mut poll = get("/v1/ns/default/watch?key=other/a", Some("other"));
    poll.headers_mut().insert("prefer", axum::http::HeaderValue::from_static("wait=30"));
    let revoked = async {
        tokio::task::yield_now().await;
        revoke(&api.world, "other");
    };
    let (answer, ()) = tokio::join!(api.answer(poll), revoked);
    assert_eq!(answer.status(), 503);
}

#[tokio::test(start_paused = true)]
async fn a_batch_ends_when_tokens_are_required() {
    let api = TestApi::new(8);
    let (lines, received) = tokio::sync::mpsc::channel::<Result<String, std::io::Error>>(1);
    let received = stream::unfold(received, async |mut lines| Some((lines.recv().await?, lines)));
    let request = Request::builder().method("POST").uri("/v1/ns/default/batch");
    let batch = api.answer(request.body(Body::from_stream(received)).unwrap());
    let (response, ()) = tokio::join!(batch, async { secure(&api.world) });
    end_of(response).await;
    tokio::time::timeout(HANGS, lines.closed()).await.expect("nobody reads further lines");
}

#[tokio::test(start_paused = true)]
async fn batch_ends_when_its_token_is_revoked() {
    let api = TestApi::new(8);
    secure(&api.world);
    let (lines, received) = tokio::sync::mpsc::channel::<Result<String, std::io::Error>>(1);
    let received = stream::unfold(received, async |mut lines| Some((lines.recv().await?, lines)));
    let line = |key: &str| Ok(json!({"put": key, "value": "1"}).to_string() + "\n");
    let request = Request::builder()
        .method("POST")
        .uri("/v1/ns/default/batch")
        .header("authorization", "Bearer other")
        .body(Body::from_stream(received))
        .unwrap();
    let sending = async {
        lines.send(line("other/a")).await.unwrap();
        lines
    };
    let (response, lines) = tokio::join!(api.answer(request), sending);
    let mut body = response.into_body().into_data_stream();
    let first = tokio::time::timeout(HANGS, body.next()).await.unwrap().unwrap().unwrap();
    assert!(String::from_utf8_lossy(&first).contains("201"), "{first:?}");
    revoke(&api.world, "other");
    let rest = async { while body.next().await.is_some() {} };
    tokio::time::timeout(HANGS, rest).await.expect("the batch ends");
    tokio::time::timeout(HANGS, lines.closed()).await.expect("nobody reads further lines");
}

#[tokio::test(start_paused = true)]
async fn lagging_node_uses_the_newest_tokens() {
    let api = TestApi::new(8);
    secure(&api.world);
    assert_eq!(ask(&api, "admin", ("GET", "/v1/ns/default/keys/k"), "").await.status, 404);
    // The node does not learn of a revocation and of a new token.
    api.world.hold(1);
    revoke(&api.world, "admin");
    api.world.add_entry();
    let space = r#"{"name":"mine"}"#;
    let refused = {
        let headers = [("authorization", "Bearer admin"), ("request-timeout", "100ms")];
        api.with("POST", "/v1/namespaces", &headers, space).await
    };
    assert_eq!(refused.status, 503, "it cannot know whether the token is still valid");
    let back = async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        api.world.release(1);
    };
    let change = ask(&api, "admin", ("POST", "/v1/namespaces"), space);
    let (change, ()) = tokio::join!(change, back);
    assert_eq!(change.status, 401);

    api.world.hold(1);
    api.world.edit_catalog(|catalog| {
        let token = catalog.access.tokens[&token_hash(b"reader")].clone();
        catalog.access.tokens.insert(token_hash(b"newer"), token);
        catalog.epoch += 1;
    });
    api.world.add_entry();
    let back = async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        api.world.release(1);
    };
    let read = ask(&api, "newer", ("GET", "/v1/ns/default/keys/k"), "");
    let (read, ()) = tokio::join!(read, back);
    assert_eq!(read.status, 404, "the token is newer than what the node knew");
}

#[tokio::test(start_paused = true)]
async fn admitted_requests_end_with_the_certificate() {
    let api = TestApi::new(8);
    secure(&api.world);
    let ask = async |uri: &str, token: Option<&str>, end_ms| {
        let mut request = get(uri, token);
        request.extensions_mut().insert(ClientCertificate("other".into()));
        request.extensions_mut().insert(tetrarch_tls::CertificateEnd(end_ms));
        api.answer(request).await.status()
    };
    let key = "/v1/ns/default/keys/other/k";
    assert_eq!(ask(key, None, u64::MAX).await, 404);
    assert_eq!(ask(key, None, 1).await, 401);
    assert_eq!(ask(key, Some("other"), 1).await, 404, "a token has its own end");
    assert_ne!(ask("/v1/ns/default/watch?prefix=other/", None, 1).await, 200);
}

#[tokio::test(start_paused = true)]
async fn a_foreign_page_cannot_use_the_certificate_of_the_browser() {
    let api = TestApi::new(8);
    secure(&api.world);
    for (site, status) in
        [("same-origin", 404), ("none", 404), ("same-site", 401), ("cross-site", 401)]
    {
        let mut request = get("/v1/ns/default/keys/other/k", None);
        request.headers_mut().insert("sec-fetch-site", site.parse().unwrap());
        request.extensions_mut().insert(ClientCertificate("other".into()));
        let response = api.answer(request).await;
        assert_eq!(response.status(), status, "{site}");
        assert_eq!(response.headers()["cross-origin-resource-policy"], "same-origin");
    }
}

#[tokio::test(start_paused = true)]
async fn a_bound_that_is_longer_than_any_key_is_refused() {
    let api = TestApi::new(8);
    let status = async |uri: String| api.answer(get(&uri, None)).await.status();
    for name in ["prefix", "start", "end", "prefix64", "start64", "end64", "key", "key64"] {
        let uri = format!("/v1/ns/default/watch?{name}={}", "A".repeat(6_000));
        assert_eq!(status(uri).await, 400, "{name}");
    }
    let after_longest = format!("/v1/ns/default/keys?start={}%00", "k".repeat(4_096));
    assert_eq!(status(after_longest).await, 200);
    assert_eq!(status(format!("/v1/ns/default/key?key64={}", "A".repeat(6_000))).await, 414);
}

impl TestApi {
    /// Creates the API of a cluster that requires tokens.
    pub(crate) fn secured(options: HttpOptions) -> Self {
        let world = World::new();
        secure(&world);
        Self::of(world.service(1, true), world, options)
    }

    /// Sends a request with a token, and without a media type.
    pub(crate) async fn ask(&self, token: &str, request: (&str, &str), body: &str) -> Answer {
        let token = format!("Bearer {token}");
        self.with(request.0, request.1, &[("authorization", &token)], body.to_owned()).await
    }
}
