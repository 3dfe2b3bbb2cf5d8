//! Tests of how events are divided into frames, each of which costs a write to a socket.

use tokio::time::{Instant, sleep};

use super::*;

const STEP: Duration = Duration::from_millis(1);

/// Reads so many changes, and returns when each of their frames arrived.
async fn arrivals(response: axum::response::Response, mut changes: usize) -> Vec<Instant> {
    let (mut frames, mut times) = (response.into_body().into_data_stream(), Vec::new());
    while changes > 0 {
        let frame = frames.next().await.unwrap().unwrap();
        let found = std::str::from_utf8(&frame).unwrap().matches("event: put").count();
        times.extend((found > 0).then(Instant::now));
        changes -= found;
    }
    times
}

#[tokio::test(start_paused = true)]
async fn ready_events_of_all_groups_share_a_frame() {
    let api = TestApi::new(8);
    for key in 0..20 {
        api.request("PUT", &format!("/v1/ns/default/keys/{key}"), "v").await;
    }
    let watch = api.begin("GET", &format!("{WATCH}?since=start")).await;
    assert_eq!(arrivals(watch, 20).await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn only_a_prefix_with_many_watches_is_paced() {
    let api = TestApi::new(8);
    let mut many = Vec::new();
    for _ in 0..200 {
        many.push(api.begin("GET", &format!("{WATCH}?prefix=k")).await);
    }
    let alone = api.begin("GET", &format!("{WATCH}?prefix=ke")).await;
    sleep(100 * STEP).await;
    let write = async {
        for _ in 0..20 {
            api.request("PUT", "/v1/ns/default/keys/key", "v").await;
            sleep(STEP).await;
        }
    };
    let ((), paced, alone) = tokio::join!(write, arrivals(many.remove(0), 20), arrivals(alone, 20));
    assert_eq!((paced.len(), alone.len()), (3, 20));
    assert_eq!(paced[0], alone[0], "the first change does not wait");
}

#[tokio::test(start_paused = true)]
async fn dropped_body_ends_its_watch() {
    let node = memory::Node::new();
    drop(memory::open(&node, "key=k", FORMS[0]).await);
    sleep(STEP).await;
    assert_eq!(node.service.open_watches(), 0);
}

#[tokio::test(start_paused = true)]
async fn idle_watch_ends_when_the_tasks_stop() {
    let node = memory::Node::new();
    let mut frames = memory::open(&node, "key=k", FORMS[1]).await;
    sleep(STEP).await;
    node.service.env().tasks.stop();
    let end = tokio::time::timeout(STEP, memory::next_change(&mut frames)).await.unwrap();
    assert_eq!(end["reason"], "node_stopping");
    assert!(frames.next().await.is_none());
}
