//! Tests of the memory of watches: events are shared, and slow clients hold up nobody.

use axum::body::{Body, BodyDataStream};
use axum::http::Request;
use axum::http::request::Builder;
use axum::response::Response;
use tower::ServiceExt;

use super::*;
use crate::{HttpOptions, HttpService};
use tetrarch_service::testing::World;
use tetrarch_service::{Service, WatchShare};

pub(super) struct Node {
    pub(super) service: Service,
    router: HttpService,
}

impl Node {
    pub(super) fn new() -> Self {
        let world = World::new();
        let (service, options) = (world.service(1, true), HttpOptions::default());
        let router = crate::tests::router_of(&world, service.clone(), options);
        Self { service, router }
    }

    /// Sends a request that must succeed, and returns the response with its body unread.
    async fn send(&self, request: Builder, body: impl Into<Body>) -> Response {
        let response =
            self.router.clone().oneshot(request.body(body.into()).unwrap()).await.unwrap();
        assert!(response.status().is_success(), "{}", response.status());
        response
    }
}

pub(super) async fn open(node: &Node, query: &str, (name, value): (&str, &str)) -> BodyDataStream {
    let request = Request::get(format!("{WATCH}?{query}")).header(name, value);
    let response = node.send(request, "").await;
    response.into_body().into_data_stream()
}

/// Reads an NDJSON stream up to the frame with its next change.
pub(super) async fn next_change(frames: &mut BodyDataStream) -> Value {
    loop {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            line.extend_from_slice(&frames.next().await.unwrap().unwrap());
        }
        let events = serde_json::Deserializer::from_slice(&line).into_iter::<Value>();
        if let Some(event) = events.map(Result::unwrap).find(|event| event["type"] != "bookmark") {
            return event;
        }
    }
}

async fn put(node: &Node, key: &str, bytes: usize) {
    let request = Request::put(format!("/v1/ns/default/keys/{key}"));
    node.send(request, "v".repeat(bytes)).await;
}

#[tokio::test(start_paused = true)]
async fn watchers_of_all_forms_share_one_encoded_event() {
    let node = Node::new();
    put(&node, "k", 500_000).await;
    let mut unread = Vec::new();
    for form in FORMS.repeat(10) {
        unread.push(open(&node, "key=k&since=start", form).await);
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    let memory = node.service.watch_memory();
    let used = memory.used(WatchShare::Events);
    assert!((500_000..520_000).contains(&used), "{used}");
    assert!(node.service.memory().reserved() > used, "frames are charged too");
    assert_eq!(next_change(&mut unread[1]).await["value"].as_str().unwrap().len(), 500_000);
    drop(unread);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(node.service.memory().reserved(), 0);
}

#[tokio::test(start_paused = true)]
async fn shared_event_has_the_options_of_each_watch() {
    let node = Node::new();
    let mut plain = open(&node, "key=k&kinds=delete", FORMS[1]).await;
    let mut with_previous = open(&node, "key=k&kinds=delete&prev=1", FORMS[1]).await;
    put(&node, "k", 1).await;
    node.send(Request::delete("/v1/ns/default/keys/k"), "").await;
    assert_eq!(next_change(&mut plain).await["previous"], Value::Null);
    assert_eq!(next_change(&mut with_previous).await["previous"]["value"], "v");
}

#[tokio::test(start_paused = true)]
async fn slow_watchers_starve_neither_requests_nor_a_fast_watcher() {
    const BUDGET: usize = 4 * 1024 * 1024;
    let node = Node::new();
    node.service.memory().set_limit(BUDGET);
    let mut slow = Vec::new();
    for number in 0..50 {
        slow.push(open(&node, &format!("key=k{number}&prev=1"), FORMS[1]).await);
        put(&node, &format!("k{number}"), 100_000).await;
        assert!(node.service.memory().reserved() < BUDGET / 2);
    }
    tokio::time::sleep(Duration::from_millis(1)).await;
    let mut fast = open(&node, "key=fast", FORMS[1]).await;
    put(&node, "fast", 100_000).await;
    let change = tokio::time::timeout(Duration::from_secs(3), next_change(&mut fast)).await;
    assert_eq!(change.expect("slow watchers make room")["key"], "fast");
    let mut first = slow.swap_remove(0);
    while first.next().await.expect("the body does not end as if it were complete").is_ok() {}
}
