//! Increments with an idempotency key are counted exactly, whatever happens to responses and leaders.

use std::cell::Cell;
use std::time::Duration;

use axum::http::Method;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure, RETRY};
use super::run;
use crate::simulation::request::Response;

const KEY: &str = "counter";

/// So short that requests are given up while a silent leader is not replaced.
const TIMEOUT: Duration = Duration::from_millis(200);

/// The pause of a client between two increments.
const INCREMENT_EVERY: Duration = Duration::from_millis(100);

/// What all clients have done.
#[derive(Debug, Default)]
struct Counts {
    acknowledged: Cell<u64>,
    repeated: Cell<u64>,
    /// Whether a node has failed, and has not recovered.
    is_failing: Cell<bool>,
    is_stopping: Cell<bool>,
}

fn new_increment(cluster: &Cluster) -> Call {
    Call::new(Method::PATCH, &key_path(KEY), r#"{"add":1}"#)
        .header("content-type", "application/kv-op+json")
        .header("idempotency-key", &cluster.idempotency_key())
        .timeout(TIMEOUT)
}

fn is_replayed(response: &Response) -> bool {
    response.header("kv-replayed") == Some("?1")
}

/// Repeats an increment at random nodes until it is acknowledged.
async fn increment(cluster: &Cluster, call: &Call, counts: &Counts) -> Response {
    let mut is_first = true;
    loop {
        let was_failing = counts.is_failing.get();
        if let Some(response) = cluster.send(cluster.any_node(), call).await {
            assert_eq!(response.status, 200, "{}", response.text());
            // A node that loses the answer of the leader repeats the request itself.
            let is_sent_once = is_first && !was_failing && !counts.is_failing.get();
            assert!(!(is_sent_once && is_replayed(&response)), "a first request got a replay");
            counts.acknowledged.set(counts.acknowledged.get() + 1);
            return response;
        }
        is_first = false;
        counts.repeated.set(counts.repeated.get() + 1);
        sleep(RETRY).await;
    }
}

#[test]
fn increments_are_exact_across_leader_failures() {
    run(async |cluster| {
        let group = cluster.group_of(KEY).await;
        let counts = Counts::default();
        let client = async |()| {
            while !counts.is_stopping.get() {
                increment(cluster, &new_increment(cluster), &counts).await;
                sleep(INCREMENT_EVERY).await;
            }
        };
        let script = async {
            for failure in Failure::ALL {
                // This client has lost the response of the old leader, and asks the new one.
                let call = new_increment(cluster);
                let first = increment(cluster, &call, &counts).await;
                counts.is_failing.set(true);
                let outage = cluster.fail_leader(group, failure).await;
                let second = cluster.expect(200, &call).await;
                let is_same = is_replayed(&second) && second.text() == first.text();
                assert!(is_same, "an increment was applied twice: {first:?}, then {second:?}");
                cluster.recover(outage).await;
                counts.is_failing.set(false);
            }
            counts.is_stopping.set(true);
        };
        tokio::join!(join_all([(); 3].map(&client)), script);
        assert!(counts.repeated.get() > 0, "no increment was repeated");
        for node in cluster.nodes() {
            let sum = cluster.decide_at(node, &Call::get(&key_path(KEY))).await.text();
            assert_eq!(sum, counts.acknowledged.get().to_string(), "the sum at node {node}");
        }
    });
}
