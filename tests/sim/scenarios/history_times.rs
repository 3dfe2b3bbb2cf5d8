//! A start of a history that wrong clocks have dated in the future is repaired by a majority, and by nobody else. No
//! clock that is ahead ends a history.

use std::sync::atomic::Ordering;

use axum::http::Method;
use serde_json::json;
use tetrarch::storage::limits::HISTORY_EXPIRED_BYTES_MAX;
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure};
use super::gray_failures::seconds;
use super::{plan, run, run_with};
use crate::simulation::plan::Plan;
use crate::simulation::swarm::user::User;

const DAY_MS: i64 = 86_400_000;
const VALUE_BYTES: usize = 250_000;

/// Turns the history of `default` off and on.
async fn erase(cluster: &Cluster) {
    for history in ["0s", "7d"] {
        let body = json!({"history": history}).to_string();
        cluster.expect(200, &Call::new(Method::PATCH, "/v1/namespaces/default", &body)).await;
    }
    cluster.wait_until("the history has begun", || start_ms(cluster).is_some()).await;
}

fn start_ms(cluster: &Cluster) -> Option<u64> {
    let catalog = cluster.world.catalog()?;
    catalog.history_start_ms(catalog.namespaces["default"].id)
}

fn set_clocks(cluster: &Cluster, offset_ms: i64) {
    for node in cluster.nodes() {
        cluster.world.wall_offset(node).store(offset_ms, Ordering::Relaxed);
    }
}

#[test]
fn start_in_the_future_is_repaired_when_the_clocks_are() {
    run(async |cluster| {
        let now_ms = || Some(User::new(&cluster.world).env().clock.wall_ms());
        set_clocks(cluster, DAY_MS);
        sleep(seconds(6)).await;
        erase(cluster).await;
        assert!(start_ms(cluster) > now_ms());
        set_clocks(cluster, 0);
        let is_repaired = || start_ms(cluster).is_some() && start_ms(cluster) <= now_ms();
        cluster.wait_until("the start is repaired", is_repaired).await;
    });
}

#[test]
fn slow_clock_of_the_only_node_moves_no_start() {
    run_with(Plan { nodes: 1, replicas: 1, ..plan() }, async |cluster| {
        erase(cluster).await;
        let before = start_ms(cluster);
        set_clocks(cluster, -30 * DAY_MS);
        sleep(seconds(10)).await;
        assert_eq!(start_ms(cluster), before);
    });
}

#[test]
fn nodes_that_start_alone_with_a_clock_ahead_keep_their_history() {
    let plan = Plan { groups: 1, checkpoint_after_bytes: 1 << 20, ..plan() };
    run_with(plan, async |cluster| {
        // A group keeps half of these bytes even when they have expired.
        let large = "v".repeat(VALUE_BYTES);
        for _ in 0..HISTORY_EXPIRED_BYTES_MAX / VALUE_BYTES as u64 {
            let response = cluster.decide(&Call::put(&key_path("k"), &large)).await;
            assert!(response.status < 300, "{}", response.text());
        }
        let watch = Call::get("/v1/ns/default/watch?since=start").header("prefer", "wait=1");
        let first_index = async || {
            cluster.expect(200, &watch).await.json()["events"][0]["index"].as_u64().unwrap()
        };
        let before = first_index().await;
        sleep(seconds(10)).await;
        for node in cluster.nodes() {
            let crash = cluster.fail(node, Failure::Crash);
            cluster.world.wall_offset(node).store(DAY_MS, Ordering::Relaxed);
            cluster.end(crash);
            let partition = cluster.fail(node, Failure::Partition);
            sleep(seconds(10)).await;
            // A real node has a thread for this, which runs before the peers accept the node.
            let started = cluster.world.node_run(node).unwrap().up().unwrap();
            started.groups().state().compact().unwrap();
            cluster.world.wall_offset(node).store(0, Ordering::Relaxed);
            cluster.recover(partition).await;
        }
        assert_eq!(first_index().await, before);
    });
}
