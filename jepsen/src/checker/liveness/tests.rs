//! Tests the check against a node with fixed responses.

use super::*;
use crate::api::test_node::{Route, serve};
use crate::checker::verdict::Validity;

const LOCKS: &str = "GET /v1/ns/a-run/locks";
const SECOND_PAGE: &str = "GET /v1/ns/a-run/keys?fields=meta&limit=1000&cursor=c";

/// A cluster in which only a long lease holds a lock and a key.
const FREE: &[Route] = &[
    ("GET /metrics", 200, "tetrarch_txn_intents 0\n"),
    ("GET /v1/leases?", 200, r#"{"leases":[{"id":"long","ttl_ms":3600000}]}"#),
    ("GET /v1/leases/long", 200, r#"{"ttl_ms":3600000}"#),
    ("GET /v1/leases/short", 200, r#"{"ttl_ms":2000}"#),
    ("GET /v1/leases/ended", 404, r#"{"code":"lease_not_found"}"#),
    ("GET /v1/namespaces", 200, r#"{"namespaces":[{"name":"a-run"}]}"#),
    (LOCKS, 200, r#"{"locks":[{"holder":{"lease":"long"}}]}"#),
    (SECOND_PAGE, 200, r#"{"items":[{"key64":"_w"}]}"#),
    ("GET /v1/ns/a-run/keys", 200, r#"{"items":[{"key":"k","lease":"long"}],"next":"c"}"#),
    ("PATCH /v1/ns/a-run/key?", 200, ""),
];

async fn verdict(scope: Scope, changed: &[Route]) -> Verdict {
    check(&serve([changed, FREE].concat()).await, scope, Duration::ZERO).await
}

#[tokio::test]
async fn long_leases_may_keep_locks_and_keys() {
    let verdict = verdict(Scope::Cluster, &[]).await;
    assert_eq!(verdict.validity, Validity::Valid, "{verdict:?}");
    assert!(verdict.reason.ends_with("all 2 keys took a write"), "{verdict:?}");
}

#[tokio::test]
async fn each_stuck_item_is_invalid() {
    for (kind, route) in [
        ("stuck-transaction", ("GET /metrics", 200, "tetrarch_txn_intents 1\n")),
        ("stuck-lease", ("GET /v1/leases?", 200, r#"{"leases":[{"ttl_ms":2000}]}"#)),
        ("stuck-lock", (LOCKS, 200, r#"{"locks":[{"holder":{"lease":"short"}}]}"#)),
        ("stuck-lock", (LOCKS, 200, r#"{"locks":[{"holder":{"lease":"ended"}}]}"#)),
        ("stuck-lock", (LOCKS, 200, r#"{"locks":[{"holder":null,"waiting":1}]}"#)),
        ("unexpired-key", (SECOND_PAGE, 200, r#"{"items":[{"key":"t","lease":"short"}]}"#)),
        ("unexpired-key", (SECOND_PAGE, 200, r#"{"items":[{"key":"t","lease":"ended"}]}"#)),
        ("unwritable-key", ("PATCH /v1/ns/a-run/key?key64=_w ", 503, "")),
        ("unreadable", (SECOND_PAGE, 503, "")),
        ("unreadable", (LOCKS, 503, "")),
        ("unreadable", (LOCKS, 404, "")),
        ("unreadable", ("GET /metrics", 503, "")),
        ("unreadable", ("GET /metrics", 200, "")),
    ] {
        let verdict = verdict(Scope::Cluster, &[route]).await;
        assert_eq!((verdict.validity, verdict.reason), (Validity::Invalid, format!("1 × {kind}")));
    }
}

#[tokio::test]
async fn attached_run_uses_only_its_own_namespaces() {
    let names = r#"{"namespaces":[{"name":"a-run"},{"name":"a-run2"},{"name":"default"}]}"#;
    let shared = [("GET /v1/namespaces", 200, names), ("GET /metrics", 503, "")];
    assert_eq!(verdict(Scope::Run, &shared).await.validity, Validity::Valid);
}
