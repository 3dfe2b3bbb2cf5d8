//! Tests of watches over HTTP.

mod frames;
mod memory;
mod units;

use std::time::Duration;

use futures_util::StreamExt;
use serde_json::Value;

use crate::tests::TestApi;
use tetrarch_service::testing::LinkState;

const WATCH: &str = "/v1/ns/default/watch";

#[tokio::test(start_paused = true)]
async fn events_of_sse_have_a_type_an_id_and_the_change() {
    let api = TestApi::new(8);
    api.request("PUT", "/v1/ns/default/keys/k", "v").await;
    let response = api.begin("GET", &format!("{WATCH}?since=start&prefix=k")).await;
    assert_eq!(response.headers()["content-type"], "text/event-stream");
    let mut frames = response.into_body().into_data_stream();
    let mut text = String::new();
    while !text.contains("data: ") {
        text.push_str(std::str::from_utf8(&frames.next().await.unwrap().unwrap()).unwrap());
    }
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!((lines[0], lines[1], lines[2]), ("retry: 1000", "", "event: put"));
    let event: Value = serde_json::from_str(lines[4].strip_prefix("data: ").unwrap()).unwrap();
    assert_eq!(lines[3].strip_prefix("id: "), event["cursor"].as_str());
    assert_eq!((&event["type"], &event["key"]), (&"put".into(), &"k".into()));
    assert_eq!((&event["value"], &event["version"]), (&"v".into(), &1.into()));
    assert!(text.ends_with("\n\n"));
}

#[tokio::test(start_paused = true)]
async fn long_poll_returns_events_or_a_cursor() {
    let api = TestApi::new(8);
    let nothing = api.with("GET", WATCH, &[("prefer", "wait=0")], "").await;
    assert_eq!(nothing.status, 204);
    let cursor = nothing.header("kv-cursor").to_owned();
    api.request("PUT", "/v1/ns/default/keys/k", "v").await;
    api.request("DELETE", "/v1/ns/default/keys/k", "").await;
    let uri = format!("{WATCH}?prev=1&since={cursor}");
    let mut types = Vec::new();
    let mut uri_next = uri.clone();
    while types.len() < 2 {
        let some = api.with("GET", &uri_next, &[("prefer", "wait=30")], "").await;
        assert_eq!(some.status, 200);
        let body: Value = serde_json::from_slice(&some.body).unwrap();
        let events = body["events"].as_array().unwrap().clone();
        types.extend(events.iter().map(|event| event["type"].as_str().unwrap().to_owned()));
        if types.len() == 2 {
            assert_eq!(events.last().unwrap()["previous"]["value"], "v");
        }
        uri_next = format!("{WATCH}?prev=1&since={}", body["cursor"].as_str().unwrap());
    }
    assert_eq!(types, ["put", "delete"]);
    let only = api.with("GET", &format!("{uri}&kinds=delete"), &[("prefer", "wait=30")], "").await;
    let body: Value = serde_json::from_slice(&only.body).unwrap();
    assert_eq!(body["events"][0]["type"], "delete");
}

#[tokio::test(start_paused = true)]
async fn invalid_and_outdated_watches_are_refused() {
    let api = TestApi::new(8);
    api.request("PUT", "/v1/ns/default/keys/k", "v").await;
    let nothing = api.with("GET", WATCH, &[("prefer", "wait=0")], "").await;
    let cursor = nothing.header("kv-cursor").to_owned();
    for (query, status, code) in [
        ("since=later".to_owned(), 400, "invalid_cursor"),
        ("kinds=update".into(), 400, "invalid"),
        (format!("initial=1&since={cursor}"), 400, "invalid"),
        ("initial=1&since=start".into(), 400, "invalid"),
    ] {
        let answer = api.request("GET", &format!("{WATCH}?{query}"), "").await;
        assert_eq!((answer.status, answer.problem().code.as_str()), (status, code), "{query}");
    }
    api.request("PUT", "/v1/ns/default/keys/k", "w").await;
    api.world.trim(api.world.index());
    let gone = api.request("GET", &format!("{WATCH}?since={cursor}"), "").await;
    let problem = gone.problem();
    assert_eq!((gone.status, problem.code.as_str()), (410, "history_trimmed"));
    assert!(problem.restart.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_single_key_is_watched_and_no_other() {
    let api = TestApi::new(8);
    for key in ["k", "k2", "k", "k%00"] {
        api.request("PUT", &format!("/v1/ns/default/keys/{key}"), "v").await;
    }
    for query in ["key=k", "key64=aw"] {
        let (mut uri, mut keys) = (format!("{WATCH}?{query}&since=start"), Vec::new());
        while keys.len() < 2 {
            let some = api.with("GET", &uri, &[("prefer", "wait=30")], "").await;
            assert_eq!(some.status, 200, "{query}");
            let body: Value = serde_json::from_slice(&some.body).unwrap();
            let events = body["events"].as_array().unwrap();
            keys.extend(events.iter().map(|event| event["key"].as_str().unwrap().to_owned()));
            uri = format!("{WATCH}?{query}&since={}", body["cursor"].as_str().unwrap());
        }
        assert_eq!(keys, ["k", "k"], "{query}");
        let rest = api.with("GET", &uri, &[("prefer", "wait=0")], "").await;
        assert_eq!(rest.status, 204, "{query}");
    }
    for query in ["key=", "key=k&prefix=k", "key=k&key64=aw", "key64=aw&end64=aw"] {
        assert_eq!(
            api.request("GET", &format!("{WATCH}?{query}"), "").await.status,
            400,
            "{query}"
        );
    }
}

/// The headers that select SSE, NDJSON and a long poll.
const FORMS: [(&str, &str); 3] =
    [("accept", "text/event-stream"), ("accept", "application/x-ndjson"), ("prefer", "wait=60")];

#[tokio::test(start_paused = true)]
async fn each_form_ends_at_a_cut_off_node_and_is_then_refused() {
    for form in FORMS {
        let api = TestApi::new(8);
        let cut = async {
            tokio::time::sleep(Duration::from_secs(20)).await;
            api.world.set_link(1, LinkState::Closed);
        };
        let headers = [form];
        let watch = api.with("GET", WATCH, &headers, "");
        let both =
            tokio::time::timeout(Duration::from_secs(30), async { tokio::join!(watch, cut) });
        let text = String::from_utf8(both.await.expect("the watch ends").0.body.into()).unwrap();
        let last = text.trim_end().lines().last().unwrap();
        assert!(last.contains(r#"{"type":"end","reason":"unavailable","cursor":"I"#), "{last}");
        let refused = api.with("GET", WATCH, &headers, "").await;
        assert_eq!((refused.status, refused.problem().code.as_str()), (503, "unavailable"));
    }
}
