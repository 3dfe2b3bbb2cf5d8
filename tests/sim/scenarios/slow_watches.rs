//! A watch whose initial state takes longer than the history delivers that state, and every change after it.

use std::time::Duration;

use axum::body::BodyDataStream;
use axum::http::Method;
use futures_util::StreamExt;
use serde_json::{Value, json};
use tetrarch::wire::NDJSON;
use tokio::time::sleep;
use tower::ServiceExt;

use super::call::{Call, key_path};
use super::cluster::Cluster;
use super::{plan, run_with};
use crate::simulation::plan::Plan;

/// A pause of the client, of which five are longer than the history with its minute of grace.
const PAUSE: Duration = Duration::from_secs(15);

/// The keys fill more frames than the client reads between its pauses.
const KEYS: usize = 16;
const VALUE_BYTES: usize = 16_000;

/// A client that reads a watch frame by frame.
struct Reader {
    frames: BodyDataStream,
    bytes: Vec<u8>,
}

impl Reader {
    async fn open(cluster: &Cluster, query: &str) -> Self {
        let path = format!("/v1/ns/default/watch?prefix=k&initial=1{query}");
        let request = Call::get(&path).header("accept", NDJSON).request();
        let node = cluster.world.node_run(1).unwrap().up().unwrap();
        let Ok(response) = node.router().clone().oneshot(request).await;
        assert_eq!(response.status(), 200);
        Self { frames: response.into_body().into_data_stream(), bytes: Vec::new() }
    }

    /// Reads a frame. Returns false at the end of the watch.
    async fn read(&mut self) -> bool {
        let Some(frame) = self.frames.next().await else { return false };
        self.bytes.extend_from_slice(&frame.unwrap());
        true
    }

    /// Reads up to the change of the last key, or the end of the watch. Returns the events that matter.
    async fn events(mut self) -> Vec<Value> {
        let mut events: Vec<Value> = Vec::new();
        while events.iter().all(|event| event["key"] != "k-last") && self.read().await {
            while let Some(end) = self.bytes.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.bytes.drain(..=end).collect();
                events.push(serde_json::from_slice(&line).unwrap());
            }
        }
        events.retain(|event| event["type"] != "bookmark" && event["type"] != "commit");
        events
    }
}

#[test]
fn initial_state_and_the_changes_after_it_outlast_the_history() {
    let plan = Plan { groups: 1, heartbeat: Duration::from_millis(300), ..plan() };
    run_with(plan, async |cluster| {
        let history = json!({"history": "5s"}).to_string();
        cluster.expect(200, &Call::new(Method::PATCH, "/v1/namespaces/default", &history)).await;
        let old = "o".repeat(VALUE_BYTES);
        for number in 0..KEYS {
            cluster.expect(201, &Call::put(&key_path(&format!("k{number}")), &old)).await;
        }
        let mut readers =
            [Reader::open(cluster, "").await, Reader::open(cluster, "&units=1").await];
        // This key is the last of the initial state.
        cluster.expect(204, &Call::delete(&key_path("k9"))).await;
        for _ in 0..5 {
            sleep(PAUSE).await;
            for reader in &mut readers {
                assert!(reader.read().await);
            }
        }
        cluster.expect(201, &Call::put(&key_path("k-last"), "v")).await;
        for reader in readers {
            let events = reader.events().await;
            let types: Vec<&str> =
                events.iter().map(|event| event["type"].as_str().unwrap()).collect();
            let mut expected = vec!["put"; KEYS];
            expected.extend(["synced", "delete", "put"]);
            assert_eq!(types, expected);
        }
    });
}
