//! Tests of conditions on routes that cannot evaluate them, and of changes of a TTL alone.

use super::*;
use crate::connection::routes::TABLE;

const KEY: &str = "/v1/ns/default/keys/session";

#[tokio::test(start_paused = true)]
async fn every_other_change_refuses_a_condition() {
    let api = TestApi::new(8);
    let mut refused = 0;
    for entry in TABLE.iter().filter(|entry| !entry.has_conditional_writes()) {
        let path = entry.path.replace("{ns}", "default").replace(['{', '}', '*'], "");
        for method in entry.methods().filter(|method| !["get", "head"].contains(method)) {
            for header in ["if-match", "if-none-match", "if-unmodified-since"] {
                let answer = api.with(&method.to_uppercase(), &path, &[(header, "*")], "").await;
                assert_eq!(answer.status, 400, "{method} {path}");
                assert!(answer.problem().detail.contains(header), "{method} {path}");
                refused += 1;
            }
        }
    }
    assert!(refused > 100, "{refused}");
}

#[tokio::test(start_paused = true)]
async fn ttl_is_set_and_removed_without_the_value() {
    let api = TestApi::new(8);
    let change = async |ttl: &str, headers: &[(&str, &str)]| {
        api.with("PATCH", &format!("{KEY}?ttl={ttl}"), headers, "").await
    };
    assert_eq!(change("60s", &[]).await.problem().code, "key_not_found");
    assert_eq!(change("60s", &[("if-match", "*")]).await.status, 412);
    assert_eq!(change("60s", &[("if-none-match", "*")]).await.status, 400);
    assert_eq!(api.request("GET", KEY, "").await.status, 404);

    let put = api.with("PUT", KEY, &[("content-type", "image/png")], vec![0xff, 0]).await;
    let set = change("60s", &[("if-match", put.header("etag"))]).await;
    assert_eq!(set.status, 204);
    let read = api.request("GET", KEY, "").await;
    assert_eq!((&read.body[..], read.header("content-type")), (&[0xff, 0][..], "image/png"));
    assert_eq!(read.header("etag"), set.header("etag"));
    assert!(read.headers.contains_key("kv-lease"));

    assert_eq!(change("none", &[("if-match", put.header("etag"))]).await.status, 412);
    assert_eq!(change("none", &[]).await.status, 204);
    assert!(!api.request("GET", KEY, "").await.headers.contains_key("kv-lease"));
    assert_eq!(api.request("PATCH", KEY, "").await.status, 415);
    assert_eq!(api.request("PATCH", &format!("{KEY}?ttl=5s"), "value").await.status, 415);
    assert_eq!(change("5s", &[("kv-lease", "0000000000000001")]).await.status, 400);
}

#[tokio::test(start_paused = true)]
async fn ttl_change_keeps_no_key_of_a_revoked_lease() {
    let api = TestApi::new(8);
    let granted = api.request("POST", "/v1/leases", r#"{"ttl":"60s"}"#).await;
    let lease: serde_json::Value = serde_json::from_slice(&granted.body).unwrap();
    let lease = lease["id"].as_str().unwrap();
    for number in 0..8 {
        let put = api.with("PUT", &format!("{KEY}{number}"), &[("kv-lease", lease)], "v").await;
        assert_eq!(put.status, 201);
    }
    assert_eq!(api.request("PATCH", &format!("{KEY}0?ttl=none"), "").await.status, 204);
    assert_eq!(api.request("DELETE", &format!("/v1/leases/{lease}"), "").await.status, 200);
    let mut still_readable = 0;
    for number in 1..8 {
        let path = format!("{KEY}{number}");
        still_readable += u32::from(api.request("GET", &path, "").await.status == 200);
        assert_eq!(api.request("PATCH", &format!("{path}?ttl=none"), "").await.status, 404);
    }
    assert!(still_readable > 0, "no key was in another group than the lease");
    assert_eq!(api.request("GET", &format!("{KEY}0"), "").await.status, 200);
}
