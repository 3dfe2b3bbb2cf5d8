//! Tests of the memory budget through the whole router.

mod large_keys;

use std::pin::pin;

use futures_util::{FutureExt, StreamExt};
use serde_json::{Value, json};

use super::access::secure;
use super::*;
use crate::limits::{BATCHES_MAX, BODY_MEMORY_WAIT_MAX};
use tetrarch_service::memory::{MemoryBudget, Purpose, Reservation};

const MIB: usize = 1024 * 1024;
/// A length that is not small, and fits into the small log segments of a test.
const LARGE: usize = 300 * 1024;
const KEYS: &str = "/v1/ns/default/keys";
const MERGE: [(&str, &str); 1] = [("content-type", "application/merge-patch+json")];

/// Returns an API with a budget of 16 MiB, and the eventual namespace `e` of this type.
async fn small_node(data_type: &str) -> (TestApi, MemoryBudget) {
    let api = TestApi::of_both();
    let made = json!({"name": "e", "mode": "eventual", "type": data_type}).to_string();
    assert_eq!(api.request("POST", "/v1/namespaces", made).await.status, 201);
    let budget = api.service.memory().clone();
    budget.set_limit(16 * MIB);
    (api, budget)
}

/// Takes all memory that these purposes can get.
fn exhaust(budget: &MemoryBudget, purposes: &[Purpose]) -> Vec<Reservation> {
    purposes.iter().map(|purpose| budget.charge_for(*purpose, budget.limit())).collect()
}

fn lines(answer: &Answer) -> Vec<Value> {
    let lines = answer.body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    lines.map(|line| serde_json::from_slice(line).unwrap()).collect()
}

fn assert_overloaded(answer: &Answer) {
    let problem = answer.problem();
    assert_eq!((answer.status, problem.code.as_str()), (503, "overloaded"));
    assert_eq!(problem.outcome, tetrarch_wire::Outcome::NotApplied);
}

#[tokio::test(start_paused = true)]
async fn small_requests_are_served_while_large_ones_are_refused() {
    let (api, budget) = small_node("lww").await;
    for keys in [KEYS, "/v1/ns/e/keys"] {
        let (large, small) = (format!("{keys}/large"), format!("{keys}/small"));
        assert_eq!(api.request("PUT", &large, vec![1; LARGE]).await.status, 201);
        let held = exhaust(&budget, &[Purpose::LargeBody, Purpose::LargeResult, Purpose::Scan]);
        assert_overloaded(&api.request("PUT", &large, vec![2; LARGE]).await);
        assert_overloaded(&api.request("GET", &large, "").await);
        assert_overloaded(&api.request("GET", keys, "").await);
        assert_eq!(api.request("PUT", &small, "v").await.status, 201);
        assert_eq!(api.request("GET", &small, "").await.body, "v");
        let txn = r#"{"then":[{"get":"small"}]}"#;
        assert_eq!(api.request("POST", "/v1/ns/default/txn", txn).await.status, 200);
        assert_eq!(api.request("GET", "/readyz", "").await.status, 200);
        let mut waiting = pin!(api.request("GET", &large, ""));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(held);
        assert!(waiting.await.body == vec![1; LARGE], "the refused write had no effect");
    }
    assert_eq!(budget.reserved(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_body_with_the_longest_timeout_waits_only_until_its_limit() {
    let (api, budget) = small_node("lww").await;
    let _held = exhaust(&budget, &[Purpose::LargeBody]);
    let (uri, began) = (format!("{KEYS}/k"), tokio::time::Instant::now());
    assert_overloaded(&api.with("PUT", &uri, &[("request-timeout", "60s")], vec![1; LARGE]).await);
    assert_eq!(began.elapsed().as_secs(), BODY_MEMORY_WAIT_MAX.as_secs());
}

#[tokio::test(start_paused = true)]
async fn a_write_without_memory_for_its_result_is_not_proposed() {
    let (api, budget) = small_node("map").await;
    let proposals = api.world.proposals();
    let _held = exhaust(&budget, &[Purpose::SmallResult]);
    assert_overloaded(&api.with("PATCH", &format!("{KEYS}/k"), &MERGE, "{}").await);
    assert_overloaded(&api.with("PATCH", "/v1/ns/e/keys/k", &MERGE, "{}").await);
    assert_overloaded(&api.request("PUT", &format!("{KEYS}/k?prev=1"), "v").await);
    let txn = r#"{"then":[{"put":"k","value":"v"},{"get":"k"}]}"#;
    assert_overloaded(&api.request("POST", "/v1/ns/default/txn", txn).await);
    let batch = api.request("POST", "/v1/ns/default/batch", r#"{"patch":"k","merge":{}}"#).await;
    assert_eq!(lines(&batch)[0]["code"], "overloaded");
    assert_eq!(api.world.proposals(), proposals);
    assert_eq!(api.request("GET", "/v1/ns/e/keys/k", "").await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn a_result_is_counted_unescaped_until_it_is_sent() {
    let (api, budget) = small_node("lww").await;
    let zeros = "\0".repeat(MIB / 8);
    api.request("PUT", &format!("{KEYS}/k"), zeros.clone()).await;
    let txn = Request::post("/v1/ns/default/txn").body(r#"{"then":[{"get":"k"}]}"#.into());
    for request in [txn, Request::get(KEYS).body(Body::empty())] {
        let response = api.answer(request.unwrap()).await;
        assert!((zeros.len()..2 * zeros.len()).contains(&budget.reserved()));
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        let body: Value = serde_json::from_slice(&body).unwrap();
        let value = body.pointer("/results/0/row/value").or(body.pointer("/items/0/value"));
        assert!(value.unwrap() == &zeros, "another value was sent");
        assert_eq!(budget.reserved(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_of_unexpectedly_long_values_stays_within_the_budget() {
    let (api, budget) = small_node("lww").await;
    budget.set_limit(8 * MIB);
    let value = "x".repeat(MIB / 4);
    for namespace in ["default", "e"] {
        api.request("PUT", &format!("/v1/ns/{namespace}/keys/large"), value.clone()).await;
        let gets = |key, count| format!("{{\"get\":\"{key}\"}}\n").repeat(count);
        let text = gets("missing", 200) + &gets("large", 40);
        let request = Request::post(format!("/v1/ns/{namespace}/batch")).body(text.into());
        let response = api.answer(request.unwrap()).await;
        // The node does all that it can while the client does not read.
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        let (mut body, mut all) = (response.into_body().into_data_stream(), Vec::new());
        while let Some(piece) = body.next().await {
            assert!(budget.reserved() <= budget.limit(), "{}", budget.reserved());
            all.extend_from_slice(&piece.unwrap());
        }
        let all = String::from_utf8(all).unwrap();
        for (line, number) in all.lines().zip(1..=240) {
            assert!(line.starts_with(&format!("{{\"n\":{number},")), "line {number}");
            assert_eq!(line.len() > value.len(), number > 200, "line {number}");
        }
        let end = all.lines().next_back().unwrap();
        assert!(end.starts_with(r#"{"end":true,"ops":240,"failed":200,"session":"#), "{end}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_of_a_batch_does_not_see_a_later_write() {
    let (api, _budget) = small_node("lww").await;
    let value = "x".repeat(LARGE);
    for namespace in ["default", "e"] {
        let mut text = String::new();
        for key in 0..6 {
            api.request("PUT", &format!("/v1/ns/{namespace}/keys/{key}"), value.clone()).await;
            text += &format!(
                "{}\n{}\n",
                json!({"get": key.to_string()}),
                json!({"delete": key.to_string()})
            );
        }
        let answer = api.request("POST", &format!("/v1/ns/{namespace}/batch"), text).await;
        let statuses: Vec<_> =
            lines(&answer).iter().filter_map(|it| it["status"].as_u64()).collect();
        assert_eq!(statuses, [200, 204].repeat(6), "{namespace}");
    }
}

#[tokio::test(start_paused = true)]
async fn counts_are_refused_without_memory_for_parsing() {
    let (api, budget) = small_node("set").await;
    let _held = exhaust(&budget, &[Purpose::Parsing]);
    let list = |item: &str| vec![item; 20_000].join(",");
    let txn = format!(r#"{{"then":[{}]}}"#, list("{}"));
    let refused = api.request("POST", "/v1/ns/default/txn", txn).await;
    assert!(refused.problem().detail.contains("this has 20000"), "{:?}", refused.problem());
    let line = format!(r#"{{"id":"a","patch":"k","json":[{}]}}"#, list("{}"));
    let result = lines(&api.request("POST", "/v1/ns/default/batch", line).await).remove(0);
    assert_eq!((&result["id"], &result["code"]), (&json!("a"), &json!("patch_invalid")));
    let (names, kind) = (list("\"a\""), [("content-type", "application/kv-op+json")]);
    let refused =
        api.with("PATCH", "/v1/ns/e/keys/k", &kind, format!(r#"{{"set_add":[{names}]}}"#));
    assert_eq!(refused.await.problem().code, "patch_invalid");
    let within_limits = format!(r#"{{"then":[{{"patch":"k","merge":[{}]}}]}}"#, list("{}"));
    assert_overloaded(&api.request("POST", "/v1/ns/default/txn", within_limits).await);
}

#[tokio::test(start_paused = true)]
async fn a_document_with_too_many_fields_is_refused() {
    let (api, _budget) = small_node("map").await;
    // Values are counted before the write is made, and objects while it is.
    for value in ["1", "{}"] {
        let fields: Vec<_> = (0..16_500).map(|name| format!("\"{name}\":{value}")).collect();
        let refused = api.request("PUT", "/v1/ns/e/keys/k", format!("{{{}}}", fields.join(",")));
        assert_eq!(refused.await.problem().code, "patch_invalid");
    }
    assert_eq!(api.request("GET", "/v1/ns/e/keys/k", "").await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn a_page_of_grouped_keys_ends_at_its_bytes() {
    let (api, _budget) = small_node("lww").await;
    for key in 0..16 {
        api.request("PUT", &format!("/v1/ns/e/keys/{key}"), vec![7; LARGE]).await;
    }
    let page = api.request("GET", "/v1/ns/e/keys?delimiter=/&fields=key", "").await;
    let page: Value = serde_json::from_slice(&page.body).unwrap();
    assert_eq!((page["items"].as_array().unwrap().len(), page["next"].is_string()), (14, true));
}

#[tokio::test(start_paused = true)]
async fn a_user_without_a_right_is_refused_before_the_body_is_read() {
    let (api, _budget) = small_node("lww").await;
    secure(&api.world);
    for uri in ["/v1/ns/e/txn", "/v1/ns/e/batch"] {
        let refused =
            api.with("POST", uri, &[("authorization", "Bearer reader")], "not JSON").await;
        assert_eq!(refused.status, 403, "{uri}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_user_does_not_get_all_places_for_batches() {
    let api = TestApi::new(8);
    secure(&api.world);
    let mut open = Vec::new();
    for (user, places) in [("other", BATCHES_MAX), ("reader", BATCHES_MAX / 2)] {
        for place in 0..=places {
            let request = Request::post("/v1/ns/default/batch");
            let request = request.header("authorization", format!("Bearer {user}"));
            let response = api.answer(request.body(Body::empty()).unwrap()).await;
            assert_eq!(response.status(), if place < places { 200 } else { 503 }, "{user} {place}");
            open.push(response);
        }
    }
    let admin = [("authorization", "Bearer admin")];
    assert_eq!(api.with("POST", "/v1/ns/default/batch", &admin, "").await.status, 200);
}
