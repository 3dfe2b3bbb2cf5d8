//! Tests of conditions on routes that cannot evaluate them, and of changes of a TTL alone.

use super::*;
use crate::connection::routes::TABLE;
use crate::request::route::{KEY_ROUTE, KEY64_ROUTE};

const KEY: &str = "/v1/ns/default/keys/session";

const CONDITIONS: [(&str, &str); 3] = [
    ("if-match", "\"9-9\""),
    ("if-none-match", "*"),
    ("if-unmodified-since", "Sun, 06 Nov 1994 08:49:37 GMT"),
];

/// Headers that state no condition.
const NO_CONDITIONS: [(&str, &str); 4] = [
    ("if-match", ""),
    ("if-none-match", " , "),
    ("if-unmodified-since", ""),
    ("if-unmodified-since", "yesterday"),
];

const TXN: &str = "/v1/ns/default/txn";
const BATCH: &str = "/v1/ns/default/batch";
const GET_LINE: &str = "{\"get\":\"session\"}\n";
const PUT_LINE: &str = "{\"put\":\"session\",\"value\":\"new\"}\n";

/// The routes that change nothing, although their method is POST.
const READS: [&str; 4] = [
    "/v1/ns/{ns}/export",
    "/v1/namespaces/{ns}/switch/check",
    "/v1/cluster/verify",
    "/v1/cluster/cut",
];

/// Returns the path and the body of a request to a route. It has an effect if the route can have one.
fn request_to(route: &str) -> (String, &'static str) {
    let path = route.replace("{ns}", "default").replace(['{', '}', '*'], "");
    match path.rsplit('/').next() {
        Some("txn") => (path, r#"{"then":[{"get":"a"}],"else":[{"delete":"a"}]}"#),
        Some("batch") => (path, PUT_LINE),
        Some("rollback") => (format!("{path}?key=a"), r#"{"at":"1m"}"#),
        _ => (path, ""),
    }
}

fn is_refused_for(answer: &Answer, header: &str) -> bool {
    answer.status == 400 && answer.problem().detail.contains(header)
}

#[tokio::test(start_paused = true)]
async fn every_other_change_refuses_a_condition() {
    let api = TestApi::new(8);
    let mut refused = 0;
    for entry in TABLE.iter().filter(|entry| ![KEY_ROUTE, KEY64_ROUTE].contains(&entry.path)) {
        let (path, body) = request_to(entry.path);
        for method in entry.methods().filter(|method| !["get", "head"].contains(method)) {
            for condition in CONDITIONS {
                let answer = api.with(&method.to_uppercase(), &path, &[condition], body).await;
                let is_refused = is_refused_for(&answer, condition.0);
                assert_eq!(is_refused, !READS.contains(&entry.path), "{method} {path}");
                refused += u32::from(is_refused);
            }
        }
    }
    assert!(refused > 100, "{refused}");
}

#[tokio::test(start_paused = true)]
async fn request_that_only_reads_is_served_with_a_condition() {
    let api = TestApi::new(8);
    for (path, body) in [
        (TXN, r#"{"then":[{"get":"a"}],"else":[{"get":"b"}]}"#),
        (BATCH, GET_LINE),
        (BATCH, ""),
        ("/v1/ns/default/rollback?prefix=", r#"{"at":"1m","dry_run":true}"#),
    ] {
        for condition in CONDITIONS {
            let answer = api.with("POST", path, &[condition], body).await;
            assert_eq!(answer.status, 200, "{path} {body}");
            assert!(!String::from_utf8_lossy(&answer.body).contains(condition.0), "{path} {body}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn empty_list_and_invalid_date_are_no_conditions() {
    let api = TestApi::new(8);
    for header in NO_CONDITIONS {
        let granted = api.with("POST", "/v1/leases", &[header], r#"{"ttl":"60s"}"#).await;
        assert_eq!(granted.status, 201, "{header:?}");
        assert_eq!(api.with("POST", BATCH, &[header], PUT_LINE).await.status, 200);
        assert_eq!(api.request("DELETE", KEY, "").await.status, 204, "{header:?}");
    }
    let repeated = [("if-match", ""), ("if-match", "*")];
    assert!(is_refused_for(&api.with("POST", "/v1/leases", &repeated, "").await, "if-match"));
}

#[tokio::test(start_paused = true)]
async fn batch_with_a_condition_writes_nothing() {
    let api = TestApi::new(8);
    let condition = [("if-match", "*")];
    let early_write = format!("{GET_LINE}{PUT_LINE}");
    assert!(is_refused_for(&api.with("POST", BATCH, &condition, early_write).await, "if-match"));

    let late_write = async_stream::stream! {
        yield Ok::<_, std::convert::Infallible>(GET_LINE);
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        yield Ok(PUT_LINE);
    };
    let answer = api.with("POST", BATCH, &condition, Body::from_stream(late_write)).await;
    let lines = serde_json::Deserializer::from_slice(&answer.body).into_iter();
    let lines: Vec<serde_json::Value> = lines.map(Result::unwrap).collect();
    assert_eq!(lines[0]["code"], "key_not_found");
    assert_eq!(lines[1]["code"], "invalid");
    assert_eq!(lines[1]["outcome"], "not_applied");
    assert_eq!(api.request("GET", KEY, "").await.status, 404);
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
