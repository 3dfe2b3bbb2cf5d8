//! Tests that a change of rights reaches requests that wait, and nodes whose catalog is behind.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::access::{ask, secure};
use super::*;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_service::token_hash;
use tetrarch_wire::{KV_WARNING, Outcome};

const KEY: &str = "/v1/ns/default/keys/other/k";
const MOMENT: Duration = Duration::from_millis(50);

/// Returns node 1, which leads all groups, and node 3 of a cluster that requires tokens.
async fn two_nodes(third_has_replicas: bool) -> (TestApi, TestApi) {
    let first = TestApi::of_both();
    secure(&first.world);
    let world = Arc::clone(&first.world);
    let third = TestApi::of(world.service(3, third_has_replicas), world, HttpOptions::default());
    assert_eq!(ask(&third, "other", ("GET", KEY), "").await.status, 404);
    (first, third)
}

async fn administer(api: &TestApi, request: (&str, &str), body: Value) -> Answer {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let answer = ask(api, "admin", request, &body).await;
    assert!(answer.status < 300, "{request:?}: {:?}", answer.body);
    answer
}

async fn revoke(api: &TestApi, token: &str) -> Answer {
    let path = format!("/v1/auth/tokens/{}", token_hash(token.as_bytes()).id());
    ask(api, "admin", ("DELETE", &path), "").await
}

fn request_of(token: &str, (method, uri): (&str, &str), body: Body) -> Request<Body> {
    let request = Request::builder().method(method).uri(uri);
    request.header("authorization", format!("Bearer {token}")).body(body).unwrap()
}

/// Makes a request whose body arrives after `meanwhile`.
async fn with_late_body(
    api: &TestApi,
    token: &str,
    request: (&str, &str),
    body: &'static str,
    meanwhile: impl Future<Output = ()>,
) -> Answer {
    let ((asks, is_asked), (sends, is_sent)) = (oneshot::channel(), oneshot::channel::<()>());
    let late = stream::once(async move {
        asks.send(()).unwrap();
        is_sent.await.map(|()| body)
    });
    let meanwhile = async {
        is_asked.await.unwrap();
        meanwhile.await;
        sends.send(()).unwrap();
    };
    tokio::join!(api.send(request_of(token, request, Body::from_stream(late))), meanwhile).0
}

#[track_caller]
fn assert_refused(answer: &Answer, status: u16) {
    assert_eq!(answer.status, status, "{:?}", answer.body);
    assert_eq!(answer.problem().outcome, Outcome::NotApplied);
}

#[tokio::test(start_paused = true)]
async fn a_node_with_an_old_catalog_serves_no_revoked_token() {
    for has_replicas in [true, false] {
        let (first, third) = two_nodes(has_replicas).await;
        first.world.hold_catalog(3);
        assert_eq!(revoke(&first, "other").await.status, 200);
        administer(&first, ("PUT", KEY), json!("after")).await;
        let changes =
            || (1..=8).map(|group| first.world.changes(GroupId(group)).len()).sum::<usize>();
        let before = changes();
        for (method, uri, body) in [
            ("GET", KEY, ""),
            ("GET", "/v1/ns/default/keys/other/k?read=stale", ""),
            ("GET", "/v1/ns/default/keys?prefix=other/", ""),
            ("PUT", KEY, "x"),
            ("DELETE", KEY, ""),
            ("POST", "/v1/ns/default/txn", r#"{"then":[{"get":"other/k"}]}"#),
            ("POST", "/v1/ns/default/locks/other/l", r#"{"ttl":"1h"}"#),
        ] {
            assert_refused(&ask(&third, "other", (method, uri), body).await, 503);
        }
        let back = async {
            tokio::time::sleep(MOMENT).await;
            first.world.release_catalog(3);
        };
        let (get, put) = (("GET", KEY), ("PUT", KEY));
        let (get, put, ()) =
            tokio::join!(ask(&third, "other", get, ""), ask(&third, "other", put, "x"), back);
        assert_refused(&get, 401);
        assert_refused(&put, 401);
        assert_eq!(changes(), before);
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_with_an_old_catalog_gets_no_later_value() {
    for has_replicas in [true, false] {
        let (first, third) = two_nodes(has_replicas).await;
        first.world.hold_catalog(3);
        let watch = ("GET", "/v1/ns/default/watch?prefix=other/");
        let watch = third.answer(request_of("other", watch, Body::empty())).await;
        let (mut events, mut text) = (watch.into_body().into_data_stream(), String::new());
        administer(&first, ("PUT", KEY), json!("earlier")).await;
        while !text.contains("earlier") {
            text += &String::from_utf8_lossy(&events.next().await.unwrap().unwrap());
        }
        assert_eq!(revoke(&first, "other").await.status, 200);
        administer(&first, ("PUT", KEY), json!("later")).await;
        while let Some(Ok(chunk)) = events.next().await {
            assert!(!String::from_utf8_lossy(&chunk).contains("later"), "{chunk:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_ends_after_a_deletion_has_no_effect() {
    for mode in [json!({"name": "n"}), json!({"name": "n", "mode": "eventual", "type": "lww"})] {
        let (api, _) = two_nodes(true).await;
        administer(&api, ("POST", "/v1/namespaces"), mode).await;
        administer(&api, ("PUT", "/v1/auth/users/other"), json!({"roles": ["admin"]})).await;
        let delete = async {
            administer(&api, ("DELETE", "/v1/auth/users/other"), Value::Null).await;
        };
        let key = "/v1/ns/n/keys/k";
        assert_refused(&with_late_body(&api, "other", ("PUT", key), "x", delete).await, 401);
        assert_eq!(ask(&api, "admin", ("GET", key), "").await.status, 404);
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_administrator_makes_no_token_by_an_old_catalog() {
    let (first, third) = two_nodes(true).await;
    administer(&first, ("PUT", "/v1/auth/users/other"), json!({"roles": ["admin"]})).await;
    let tokens = || {
        let tokens = &first.service.catalog().unwrap().access.tokens;
        tokens.values().filter(|token| token.user == "admin").count()
    };
    let before = tokens();
    let delete = async {
        first.world.hold_catalog(3);
        administer(&first, ("DELETE", "/v1/auth/users/other"), Value::Null).await;
    };
    let (create, body) = (("POST", "/v1/auth/tokens"), r#"{"user":"admin"}"#);
    assert_refused(&with_late_body(&third, "other", create, body, delete).await, 403);
    assert_eq!(tokens(), before);
}

#[tokio::test(start_paused = true)]
async fn only_a_loss_of_rights_refuses_a_waiting_request() {
    let (api, _) = two_nodes(true).await;
    for (roles, status) in [(json!(["other", "reader"]), 201), (json!(["reader"]), 503)] {
        let change = async {
            administer(&api, ("PUT", "/v1/auth/users/other"), json!({"roles": roles})).await;
        };
        assert_eq!(with_late_body(&api, "other", ("PUT", KEY), "x", change).await.status, status);
    }
}

#[tokio::test(start_paused = true)]
async fn a_token_that_expires_ends_a_waiting_request() {
    let (api, _) = two_nodes(true).await;
    let (token, clock) = ("t".repeat(32), &api.service.env().clock);
    let body = json!({"user": "other", "ttl": "1s", "token": token});
    administer(&api, ("POST", "/v1/auth/tokens"), body).await;
    let admission = api.service.admit(|| tetrarch_service::Credentials::Token(token.as_bytes()));
    let admission = admission.unwrap().unwrap().until(clock.wall_ms());
    let context = Context::new(clock.now() + MOMENT, "late");
    let context = Context { admission, ..context };
    let read = api.service.get("default", "other/k".into(), Default::default(), context).await;
    assert_eq!(read.unwrap_err().code(), "unauthenticated");
}

#[tokio::test(start_paused = true)]
async fn a_deleted_user_leaves_the_queue_of_a_lock() {
    let (api, _) = two_nodes(true).await;
    let lock = "/v1/ns/default/locks/other/job";
    administer(&api, ("POST", lock), json!({"ttl": "1h"})).await;
    let waiting = async || {
        let view = administer(&api, ("GET", lock), Value::Null).await;
        serde_json::from_slice::<Value>(&view.body).unwrap()["waiting"].clone()
    };
    let delete = async {
        while waiting().await == 0 {
            tokio::time::sleep(MOMENT).await;
        }
        administer(&api, ("DELETE", "/v1/auth/users/other"), Value::Null).await;
    };
    let wait = ask(&api, "other", ("POST", lock), r#"{"ttl":"1h","wait":"30s"}"#);
    assert_refused(&tokio::join!(wait, delete).0, 401);
    assert_eq!(waiting().await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_may_be_applied_is_unknown_after_a_revocation() {
    let (api, _) = two_nodes(true).await;
    let proposals = api.world.proposals();
    api.world.lose_next(1);
    let headers = [("authorization", "Bearer other"), ("idempotency-key", "once")];
    let revoked = async {
        while api.world.proposals() == proposals {
            tokio::task::yield_now().await;
        }
        api.world.edit_catalog(|catalog| {
            catalog.access.tokens.remove(&token_hash(b"other"));
            catalog.epoch += 1;
        });
    };
    let (put, ()) = tokio::join!(api.with("PUT", KEY, &headers, "x"), revoked);
    assert_eq!((put.status, put.problem().outcome), (504, Outcome::Unknown));
    assert_eq!(ask(&api, "admin", ("GET", KEY), "").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn a_revocation_is_acknowledged_only_when_all_groups_enforce_it() {
    let (first, third) = two_nodes(true).await;
    first.world.hold_catalog(3);
    let group: GroupId = first.service.route("default", b"other/k").unwrap().group;
    first.world.silence(Some(group));
    administer(&first, ("PUT", "/v1/auth/users/new"), json!({"roles": []})).await;
    for _repetition in 0..2 {
        assert_eq!(revoke(&first, "other").await.problem().outcome, Outcome::Unknown);
    }
    first.world.silence(None);
    assert_eq!(revoke(&first, "other").await.status, 404);
    assert_refused(&ask(&third, "other", ("PUT", KEY), "x").await, 503);
}

#[tokio::test(start_paused = true)]
async fn data_groups_serve_while_the_system_group_does_not() {
    let (first, third) = two_nodes(true).await;
    assert_eq!(revoke(&first, "reader").await.status, 200);
    first.world.silence(Some(GroupId::SYSTEM));
    let asked = first.world.replica_reads();
    assert_eq!(ask(&third, "other", ("PUT", KEY), "x").await.status, 201);
    assert_eq!(ask(&third, "other", ("GET", KEY), "").await.status, 200);
    assert_eq!(first.world.replica_reads(), asked, "no request asks for the newest catalog");
}

#[tokio::test(start_paused = true)]
async fn a_short_timeout_does_not_skip_the_first_confirmation() {
    let first = TestApi::new(8);
    let world = Arc::clone(&first.world);
    let third = TestApi::of(world.service(3, true), Arc::clone(&world), HttpOptions::default());
    first.request("PUT", KEY, "x").await;
    world.hold(3);
    assert_eq!(first.request("POST", "/v1/auth/require", r#"{"user":"admin"}"#).await.status, 200);
    let (stale, short) = (format!("{KEY}?read=stale"), [("request-timeout", "20ms")]);
    for _ in 0..10 {
        assert_refused(&third.with("GET", &stale, &short, "").await, 503);
    }
    world.release(3);
    assert_refused(&third.with("GET", &stale, &short, "").await, 401);
}

#[tokio::test(start_paused = true)]
async fn no_node_opens_a_cluster_beside_a_token_file() {
    let (first, _third) = two_nodes(true).await;
    let open = async || ask(&first, "admin", ("POST", "/v1/auth/open"), "").await;
    complete_node(&first.world, first.world.service(2, true)).0.insist_on_tokens();
    assert!(open().await.problem().detail.contains("node 2 runs with admin-token-file"));
    first.world.set_link(2, LinkState::Closed);
    let body = json!({"user": "admin", "label": "admin-token-file"});
    administer(&first, ("POST", "/v1/auth/tokens"), body).await;
    assert!(open().await.problem().detail.contains("node 2 does not respond"));
    first.world.set_link(2, LinkState::Open);
    assert_eq!(
        complete_node(&first.world, first.world.service(2, true)).0.service().node(),
        NodeId(2),
        "restarted without the file"
    );
    assert_eq!(open().await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn doubtful_changes_are_made_with_a_warning() {
    let (api, _) = two_nodes(true).await;
    let role = |prefix: &str, right: &str| json!({"rules": [{"namespace": "shop", "prefix": prefix, "rights": [right]}]});
    for (request, body, warning) in [
        (("PUT", "/v1/auth/roles/r"), role("eu/*", "read"), "is not a wildcard"),
        (("PUT", "/v1/auth/roles/r"), role("eu/", "admin"), "allows nothing"),
        (("PUT", "/v1/auth/roles/r"), role("eu/", "read"), ""),
        (("PUT", "/v1/auth/users/%2E%2E"), json!({"roles": []}), "from a path"),
        (("POST", "/v1/auth/tokens"), json!({"user": "other", "ttl": "0s"}), "has expired"),
    ] {
        let answer = administer(&api, request, body).await;
        let seen = answer.header(KV_WARNING);
        assert!(
            seen.contains(warning) && seen.is_empty() == warning.is_empty(),
            "{request:?}: {seen}"
        );
    }
    let last = revoke(&api, "admin").await;
    assert!(last.status == 200 && last.header(KV_WARNING).contains("last token"));
}

#[tokio::test(start_paused = true)]
async fn prev_0_needs_no_right_to_read() {
    let (api, _) = two_nodes(true).await;
    let rules = json!({"rules": [{"namespace": "default", "rights": ["write"]}]});
    administer(&api, ("PUT", "/v1/auth/roles/other"), rules).await;
    for (prev, status) in [(0, 201), (1, 403)] {
        assert_eq!(
            ask(&api, "other", ("PUT", &format!("{KEY}?prev={prev}")), "x").await.status,
            status
        );
    }
}

#[tokio::test(start_paused = true)]
async fn token_names_the_user_of_an_idempotency_key_in_an_open_cluster() {
    let api = TestApi::new(8);
    secure(&api.world);
    let delete = async |token: &str| {
        let token = format!("Bearer {token}");
        let headers = [("authorization", token.as_str()), ("idempotency-key", "a")];
        let answer = api.with("DELETE", KEY, &headers, "").await;
        (answer.status, !answer.header("kv-replayed").is_empty())
    };
    assert_eq!(delete("other").await, (404, false));
    administer(&api, ("POST", "/v1/auth/open"), Value::Null).await;
    assert_eq!(api.request("PUT", KEY, "x").await.status, 201);
    assert_eq!(delete("admin").await, (204, false), "the record is that of another user");
    assert_eq!([delete("other").await, delete("admin").await], [(404, true), (204, true)]);
    assert_eq!(delete("unknown").await, (504, false));
    secure(&api.world);
    api.world.edit_catalog(|catalog| catalog.epoch += 1);
    assert_eq!([delete("other").await, delete("admin").await], [(404, true), (204, true)]);
}

#[tokio::test(start_paused = true)]
async fn error_with_an_unknown_outcome_has_the_generated_token() {
    let token_in = |answer: &Answer| {
        let body: Value = serde_json::from_slice(&answer.body).unwrap();
        body.get("token").map(|token| token.as_str().unwrap().to_owned())
    };
    let api = TestApi::new(8);
    api.world.silence(Some(api.service.route("default", b"k").unwrap().group));
    let required = api.request("POST", "/v1/auth/require", r#"{"user":"admin"}"#).await;
    assert_eq!(required.problem().outcome, Outcome::Unknown);
    let token = token_in(&required).expect("the only token of an administrator");
    assert!(!required.problem().detail.contains(&token), "clients log the detail");
    api.world.silence(None);
    let repeated = json!({"user": "admin", "token": token}).to_string();
    assert_eq!(api.ask(&token, ("POST", "/v1/auth/require"), &repeated).await.status, 200);

    let refused = api.ask(&token, ("POST", "/v1/auth/tokens"), r#"{"user":"nobody"}"#).await;
    assert_eq!((refused.problem().outcome, token_in(&refused)), (Outcome::NotApplied, None));
    api.world.lose_next(u64::MAX);
    let created = api.ask(&token, ("POST", "/v1/auth/tokens"), r#"{"user":"admin"}"#).await;
    assert_eq!(created.problem().outcome, Outcome::Unknown);
    assert_eq!(api.ask(&token_in(&created).unwrap(), ("GET", "/v1/auth"), "").await.status, 200);
}
