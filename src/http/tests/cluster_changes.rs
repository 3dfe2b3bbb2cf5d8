//! Tests of changes of members, settings and access that are retried with an `Idempotency-Key`.

use super::*;
use tetrarch_wire::Outcome;

const KEY: &[(&str, &str)] = &[("idempotency-key", "k")];

#[tokio::test(start_paused = true)]
async fn retry_gets_the_first_result() {
    let own_token = format!(r#"{{"user":"ann","token":"{}"}}"#, "t".repeat(32));
    let api = TestApi::new(8);
    for (number, (method, path, body)) in [
        ("PUT", "/v1/cluster/name", r#"{"name":"north"}"#),
        ("PUT", "/v1/cluster/resharding", r#"{"groups":7}"#),
        ("PATCH", "/v1/cluster/settings", r#"{"replace_after_s":600}"#),
        ("PUT", "/v1/auth/roles/r", r#"{"rules":[]}"#),
        ("PUT", "/v1/auth/users/ann", r#"{"roles":[]}"#),
        ("POST", "/v1/auth/tokens", own_token.as_str()),
        ("DELETE", "/v1/auth/users/ann", ""),
        ("DELETE", "/v1/auth/roles/r", ""),
        ("POST", "/v1/auth/open", ""),
    ]
    .into_iter()
    .enumerate()
    {
        let key = number.to_string();
        let headers = [("idempotency-key", key.as_str())];
        let first = api.with(method, path, &headers, body.to_owned()).await;
        assert_eq!(first.status, 200, "{path}");
        let retry = api.with(method, path, &headers, body.to_owned()).await;
        assert_eq!((retry.status, &retry.body), (first.status, &first.body), "{path}");
        assert_eq!(retry.header("kv-replayed"), "?1", "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn key_of_another_change_is_refused() {
    let api = TestApi::new(8);
    api.with("PUT", "/v1/cluster/name", KEY, r#"{"name":"north"}"#).await;
    let other = api.with("PUT", "/v1/cluster/name", KEY, r#"{"name":"south"}"#).await;
    assert_eq!(other.problem().code, "idempotency_mismatch");
}

#[tokio::test(start_paused = true)]
async fn retry_returns_no_generated_token_that_the_cluster_lacks() {
    let api = TestApi::new(8);
    api.request("PUT", "/v1/auth/users/ann", r#"{"roles":[]}"#).await;
    assert_eq!(api.with("POST", "/v1/auth/tokens", KEY, r#"{"user":"ann"}"#).await.status, 200);
    let problem = api.with("POST", "/v1/auth/tokens", KEY, r#"{"user":"ann"}"#).await.problem();
    assert_eq!((problem.code.as_str(), problem.outcome), ("result_not_kept", Outcome::Applied));
    assert_eq!(api.world.catalog.borrow().as_ref().unwrap().access.tokens.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn generated_token_is_returned_when_the_node_itself_has_retried() {
    for headers in [KEY, &[]] {
        let api = TestApi::new(8);
        api.request("PUT", "/v1/auth/users/ann", r#"{"roles":[]}"#).await;
        api.world.lose_next(1);
        let answer = api.with("POST", "/v1/auth/tokens", headers, r#"{"user":"ann"}"#).await;
        assert_eq!(answer.status, 200);
        assert_eq!(answer.header("kv-replayed"), "?1");
        let created: tetrarch_wire::TokenCreated = serde_json::from_slice(&answer.body).unwrap();
        let hash = tetrarch_service::token_hash(created.token.as_bytes());
        assert!(api.service.catalog().unwrap().access.tokens.keys().eq([&hash]));
    }
}

#[tokio::test(start_paused = true)]
async fn members_announce_safe_retries() {
    let answer = TestApi::new(8).request("GET", tetrarch_wire::MEMBERS_PATH, "").await;
    assert_eq!(answer.header(tetrarch_wire::KV_SAFE_RETRIES), "?1");
}
