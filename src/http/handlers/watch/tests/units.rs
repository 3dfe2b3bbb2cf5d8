//! Tests of watches in units over HTTP.

use serde_json::json;

use super::*;
use crate::limits::WATCH_POLL_BYTES;

#[tokio::test(start_paused = true)]
async fn full_poll_ends_with_a_whole_unit() {
    let api = TestApi::new(8);
    // The limit is reached at the first change of the third transaction.
    let value = "v".repeat(WATCH_POLL_BYTES / 5 + 1);
    let txn = json!({"then": [{"put": "a", "value": value}, {"put": "b", "value": value}]});
    for _ in 0..3 {
        assert_eq!(api.request("POST", "/v1/ns/default/txn", txn.to_string()).await.status, 200);
    }
    let (mut since, mut types) = ("start".to_owned(), Vec::new());
    while types.len() < 9 {
        let uri = format!("{WATCH}?units=1&since={since}");
        let polled = api.with("GET", &uri, &[("prefer", "wait=30")], "").await;
        let body: Value = serde_json::from_slice(&polled.body).unwrap();
        let events = body["events"].as_array().unwrap();
        assert!([3, 6].contains(&events.len()), "{} events", events.len());
        types.extend(events.iter().map(|event| event["type"].as_str().unwrap().to_owned()));
        since = polled.header("kv-cursor").to_owned();
    }
    assert_eq!(types, ["put", "put", "commit"].repeat(3));
}

#[tokio::test(start_paused = true)]
async fn cursors_with_and_without_units_do_not_mix() {
    let api = TestApi::new(8);
    for (first, second) in [("units=1", "prev=1"), ("prev=1", "units=1")] {
        let idle = api.with("GET", &format!("{WATCH}?{first}"), &[("prefer", "wait=0")], "").await;
        let uri = format!("{WATCH}?{second}&since={}", idle.header("kv-cursor"));
        let problem = api.request("GET", &uri, "").await.problem();
        assert_eq!(problem.code, "invalid_cursor");
        assert!(problem.detail.contains("units=1"), "{}", problem.detail);
    }
}
