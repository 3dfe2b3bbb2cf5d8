//! Tests of watches of eventual namespaces at one node, and of scans of siblings.

use futures_util::StreamExt;
use serde_json::{Value, json};

use super::{Answer, TestApi};
use tetrarch_service::WatchShare;

async fn node(data_type: &str) -> TestApi {
    let api = TestApi::of_both();
    let made = json!({"name": "e", "mode": "eventual", "type": data_type}).to_string();
    assert_eq!(api.request("POST", "/v1/namespaces", made).await.status, 201);
    api
}

async fn put(api: &TestApi, key: &str, value: &str) {
    let answer = api.request("PUT", &format!("/v1/ns/e/keys/{key}"), value.to_owned()).await;
    assert!(answer.status <= 300, "{}", answer.status);
}

async fn poll(api: &TestApi, query: &str) -> Answer {
    api.with("GET", &format!("/v1/ns/e/watch?{query}"), &[("prefer", "wait=0")], "").await
}

fn body(answer: &Answer) -> Value {
    assert_eq!(answer.status, 200, "{:?}", answer.body);
    serde_json::from_slice(&answer.body).unwrap()
}

/// Returns one field of each object of a list.
fn each(list: &Value, field: &str) -> Value {
    list.as_array().unwrap().iter().map(|it| it[field].clone()).collect()
}

#[tokio::test(start_paused = true)]
async fn poll_resumes_after_each_event_with_the_present_state() {
    let api = node("mv").await;
    for key in ["a/1", "a/2", "b"] {
        put(&api, key, "first").await;
    }
    let events = body(&poll(&api, "prefix=a/&initial=1").await)["events"].take();
    assert_eq!(each(&events, "type"), json!(["put", "put", "synced"]));
    let since = format!("since={}", events[0]["cursor"].as_str().unwrap());
    assert_eq!(poll(&api, &format!("prefix=b&{since}")).await.problem().code, "invalid_cursor");
    for key in ["a/1", "b", "a/1"] {
        put(&api, key, "later").await;
    }
    let rest = poll(&api, &format!("prefix=a/&{since}")).await;
    let events = body(&rest)["events"].take();
    assert_eq!(each(&events, "key"), json!(["a/2", null, "a/1"]));
    assert_eq!(each(&events, "index"), json!([2, null, 3]));
    assert_eq!(each(&events[2]["siblings"], "value"), json!(["later", "later", "first"]));
    let context = [("kv-context", events[2]["context"].as_str().unwrap())];
    assert_eq!(api.with("DELETE", "/v1/ns/e/keys/a/1", &context, "").await.status, 204);
    let query = format!("prefix=a/&since={}", rest.header("kv-cursor"));
    assert_eq!(each(&body(&poll(&api, &query).await)["events"], "type"), json!(["delete"]));
    assert_eq!(poll(&api, &format!("{query}&kinds=put")).await.status, 204);
}

#[tokio::test(start_paused = true)]
async fn watch_refuses_what_the_mode_lacks() {
    let api = node("lww").await;
    for query in ["prev=1", "units=1", "since=start", "kinds=expire"] {
        assert_eq!(poll(&api, query).await.problem().code, "mode_unsupported", "{query}");
    }
    assert_eq!(poll(&api, "since=nonsense").await.problem().code, "invalid_cursor");
    assert_eq!(api.request("GET", "/v1/ns/e/keys?siblings=1", "").await.status, 422);
    assert_eq!(api.request("GET", "/v1/ns/default/keys?siblings=1", "").await.status, 400);
}

#[tokio::test(start_paused = true)]
async fn stream_names_a_large_set_and_ends_with_its_namespace() {
    let api = node("set").await;
    let mut frames = api.begin("GET", "/v1/ns/e/watch").await.into_body().into_data_stream();
    let elements: Vec<String> = (0..100).map(|number| format!("{number:01000}")).collect();
    put(&api, "large", &json!(elements).to_string()).await;
    let mut text = String::new();
    while !text.contains(r#"data: {"type":"put","key":"large","value_omitted":true,"#) {
        text += &String::from_utf8_lossy(&frames.next().await.unwrap().unwrap());
        assert!(text.len() < 2_000, "{text}");
    }
    let initial = body(&poll(&api, "initial=1").await);
    assert_eq!(each(&initial["events"], "value_omitted"), json!([true, null]));
    assert!(api.request("DELETE", "/v1/namespaces/e", "").await.status < 300);
    while let Some(frame) = frames.next().await {
        text += &String::from_utf8_lossy(&frame.unwrap());
        assert!(text.len() < 20_000, "{text}");
    }
    assert!(text.contains("namespace_deleted") && !text.contains("event: delete"), "{text}");
    // The dispatcher was aborted, and drops its pages when it is next scheduled.
    tokio::task::yield_now().await;
    let used =
        [WatchShare::Reads, WatchShare::Events].map(|it| api.service.watch_memory().used(it));
    assert_eq!(used, [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn scan_lists_only_keys_with_siblings() {
    let api = node("mv").await;
    for key in ["a/1", "b/1", "b/2", "b/2", "c/1", "d/1", "d/1", "e/1"] {
        put(&api, key, "value").await;
    }
    let scan = async |query: &str| {
        body(&api.request("GET", &format!("/v1/ns/e/keys?siblings=1&{query}"), "").await)
    };
    assert_eq!(each(&scan("reverse=1").await["items"], "key"), json!(["d/1", "b/2"]));
    assert_eq!(each(&scan("delimiter=/").await["items"], "prefix"), json!(["b/", "d/"]));
    assert_eq!(scan("fields=count").await["count"], 2);
    let first = scan("limit=1").await;
    assert_eq!(each(&first["items"], "key"), json!(["b/2"]));
    let cursor = format!("cursor={}", first["next"].as_str().unwrap());
    assert_eq!(each(&scan(&cursor).await["items"], "key"), json!(["d/1"]));
    let other = api.request("GET", &format!("/v1/ns/e/keys?{cursor}"), "").await;
    assert_eq!(other.problem().code, "invalid_cursor");
}
