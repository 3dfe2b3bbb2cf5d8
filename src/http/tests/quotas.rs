//! Tests of ceilings, and of the quotas, limits and permissions that apply to eventual namespaces and their imports.

use serde_json::{Value, json};

use super::access::{ask, secure};
use super::*;
use tetrarch_placement::{Right, Rule};

const COPY_TYPE: &str = "application/vnd.tetrarch.copy";

async fn create_eventual(api: &TestApi, name: &str, mut settings: Value) {
    settings["name"] = name.into();
    settings["mode"] = "eventual".into();
    settings["type"] = "lww".into();
    assert_eq!(api.request("POST", "/v1/namespaces", settings.to_string()).await.status, 201);
}

async fn put(api: &TestApi, namespace: &str, key: usize, bytes: usize) -> Answer {
    api.request("PUT", &format!("/v1/ns/{namespace}/keys/{key}"), vec![7; bytes]).await
}

/// Writes values of 1,000 bytes until one is refused; returns their number and the refusal.
async fn fill(api: &TestApi, namespace: &str) -> (usize, Problem) {
    for key in 0..100 {
        let answer = put(api, namespace, key, 1_000).await;
        if answer.status >= 400 {
            return (key, answer.problem());
        }
    }
    panic!("{namespace} took 100 values");
}

async fn export(api: &TestApi, namespace: &str) -> Bytes {
    api.request("POST", &format!("/v1/ns/{namespace}/export"), "").await.body
}

async fn import(api: &TestApi, namespace: &str, token: Option<&str>, copy: &Bytes) -> Answer {
    let authorization = token.map(|token| format!("bearer {token}"));
    let mut headers = vec![("content-type", COPY_TYPE)];
    headers.extend(authorization.as_deref().map(|value| ("authorization", value)));
    // All test nodes have the same cluster id.
    api.with("POST", &format!("/v1/ns/{namespace}/import?new=1"), &headers, copy.clone()).await
}

#[tokio::test(start_paused = true)]
async fn eventual_namespace_at_its_quota_takes_only_deletions() {
    let api = TestApi::of_both();
    create_eventual(&api, "e", json!({ "quota": 10_000 })).await;
    let (written, refusal) = fill(&api, "e").await;
    assert!((9..=10).contains(&written), "{written}");
    assert_eq!(refusal.code, "quota_exceeded");
    for key in 0..3 {
        let deleted = api.request("DELETE", &format!("/v1/ns/e/keys/{key}"), "").await;
        assert_eq!(deleted.status, 204);
    }
    assert!(put(&api, "e", 99, 1_000).await.status < 300);
}

#[tokio::test(start_paused = true)]
async fn ceiling_is_listed_and_needs_a_cluster_administrator() {
    let api = TestApi::new(8);
    secure(&api.world);
    let change = ("POST", "/v1/cluster/ceilings");
    let wanted = r#"{"pattern":"def*","bytes":5000}"#;
    assert_eq!(ask(&api, "other", change, wanted).await.status, 403);
    assert_eq!(ask(&api, "admin", change, r#"{"pattern":"def*"}"#).await.status, 400);
    assert_eq!(ask(&api, "admin", change, wanted).await.status, 200);
    let listed = async || {
        let answer = ask(&api, "admin", ("GET", change.1), "").await;
        serde_json::from_slice::<Value>(&answer.body).unwrap()["ceilings"].clone()
    };
    assert_eq!(listed().await[0]["bytes"], 5_000);
    assert_eq!(ask(&api, "admin", change, r#"{"pattern":"def*","bytes":null}"#).await.status, 200);
    assert_eq!(listed().await, json!([]));
}

#[tokio::test(start_paused = true)]
async fn import_obeys_the_limits_and_the_quota() {
    let (source, target) = (TestApi::of_both(), TestApi::of_both());
    create_eventual(&source, "e", json!({})).await;
    put(&source, "e", 1, 1_000).await;
    let copy = export(&source, "e").await;

    create_eventual(&target, "short", json!({ "limits": { "value_bytes": 999 } })).await;
    assert_eq!(import(&target, "short", None, &copy).await.problem().code, "too_large");
    create_eventual(&target, "full", json!({ "quota": 0 })).await;
    assert_eq!(import(&target, "full", None, &copy).await.problem().code, "quota_exceeded");
    create_eventual(&target, "free", json!({ "quota": 500 })).await;
    for _repetition in 0..2 {
        assert_eq!(import(&target, "free", None, &copy).await.status, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn import_deletes_only_with_the_permission_to_delete() {
    let (source, target) = (TestApi::of_both(), TestApi::of_both());
    create_eventual(&source, "e", json!({})).await;
    create_eventual(&target, "e", json!({})).await;
    put(&source, "e", 1, 10).await;
    let with_key = export(&source, "e").await;
    source.request("DELETE", "/v1/ns/e/keys/1", "").await;
    let with_deletion = export(&source, "e").await;
    secure(&target.world);
    target.world.edit_catalog(|catalog| {
        let rights = [Right::Read, Right::Write].into_iter().collect();
        let rule = Rule { namespace: "e".to_owned(), prefix: Bytes::new(), rights };
        catalog.access.roles.insert("other".to_owned(), vec![rule]);
        catalog.epoch += 1;
    });
    let key_status = async || ask(&target, "admin", ("GET", "/v1/ns/e/keys/1"), "").await.status;

    assert_eq!(import(&target, "e", Some("other"), &with_key).await.status, 200);
    assert_eq!(import(&target, "e", Some("other"), &with_deletion).await.status, 403);
    assert_eq!(key_status().await, 200);
    assert_eq!(import(&target, "e", Some("admin"), &with_deletion).await.status, 200);
    assert_eq!(key_status().await, 404);
}
