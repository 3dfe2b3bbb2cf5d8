//! "Can lose now" is true: while the status says that any node can fail, writes go on without each one, and a replica
//! that cannot take writes does not count.

use std::time::Duration;

use serde_json::{Value, json};
use tetrarch::wire::{CLUSTER_PATH, OVERVIEW_PATH};
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure};
use super::{plan, run_with};
use crate::simulation::plan::Plan;

const POLL: Duration = Duration::from_secs(1);

/// Longer than a replica may be behind.
const STEADY: Duration = Duration::from_secs(12);

fn one_group() -> Plan {
    Plan { groups: 1, has_fixed_groups: true, segment_bytes: 128 << 10, ..plan() }
}

async fn write(cluster: &Cluster, node: u64) {
    let response = cluster.decide_at(node, &Call::put(&key_path("k"), "v")).await;
    assert!(response.status < 300, "{}", response.text());
}

async fn tolerance(cluster: &Cluster, node: u64) -> Value {
    cluster.decide_at(node, &Call::get(CLUSTER_PATH)).await.json()["fault_tolerance"].clone()
}

/// Waits until the status and the metric of a node say that so many nodes can fail.
async fn wait_for_tolerance(cluster: &Cluster, node: u64, nodes: u64) {
    while tolerance(cluster, node).await["nodes"] != nodes
        || cluster.metric(node, "tetrarch_node_failures_tolerated").await != Some(nodes)
    {
        sleep(POLL).await;
    }
}

/// Waits until the status says that any node can fail, and checks that with this one.
async fn lose_when_allowed(cluster: &Cluster, node: u64) {
    let other = cluster.next_node(node);
    wait_for_tolerance(cluster, other, 1).await;
    let outage = cluster.fail(node, Failure::Crash);
    write(cluster, other).await;
    cluster.end(outage);
}

/// Waits until a follower no longer counts, and checks that health names it.
async fn assert_not_counted(cluster: &Cluster, follower: u64, code: &str) {
    let others: Vec<u64> = cluster.nodes().filter(|node| *node != follower).collect();
    for node in &others {
        wait_for_tolerance(cluster, *node, 0).await;
        assert_eq!(tolerance(cluster, *node).await["critical_nodes"], json!(others));
    }
    let overview = cluster.decide_at(others[0], &Call::get(OVERVIEW_PATH)).await.json();
    let problems = overview["problems"].as_array().unwrap();
    let names_it = |problem: &Value| problem["code"] == code && problem["node"] == follower;
    assert!(problems.iter().any(names_it), "{problems:?}");
}

#[test]
fn idle_cluster_can_lose_each_node_in_turn() {
    run_with(one_group(), async |cluster| {
        write(cluster, 1).await;
        sleep(STEADY).await;
        assert_eq!(tolerance(cluster, 1).await["nodes"], 1, "an idle group does not lag");
        for node in cluster.nodes() {
            lose_when_allowed(cluster, node).await;
        }
    });
}

#[test]
fn follower_with_a_full_or_stalled_disk_does_not_count() {
    run_with(one_group(), async |cluster| {
        let leader = cluster.world.leader(1).unwrap();
        let follower = cluster.next_node(leader);
        wait_for_tolerance(cluster, leader, 1).await;

        cluster.world.set_slow(follower, Some(STEADY * 2));
        write(cluster, leader).await;
        assert_not_counted(cluster, follower, "disk_in_trouble").await;
        cluster.world.set_slow(follower, None);
        wait_for_tolerance(cluster, leader, 1).await;

        cluster.world.disk(follower).set_budget(Some(0));
        write(cluster, leader).await;
        assert_not_counted(cluster, follower, "disk_in_trouble").await;
        cluster.world.disk(follower).set_budget(None);
        lose_when_allowed(cluster, leader).await;
    });
}

#[test]
fn follower_that_gets_no_entries_does_not_count() {
    run_with(one_group(), async |cluster| {
        let leader = cluster.world.leader(1).unwrap();
        let follower = cluster.next_node(leader);
        let third = cluster.next_node(follower);
        wait_for_tolerance(cluster, third, 1).await;

        // The third node reaches both others, and so only the follower's report can tell it.
        cluster.cut_without_relay(leader, follower);
        cluster.cut_without_relay(follower, leader);
        write(cluster, leader).await;
        wait_for_tolerance(cluster, third, 0).await;
        assert!(cluster.world.node_run(follower).is_some());
        let overview = cluster.decide_at(third, &Call::get(OVERVIEW_PATH)).await;
        assert!(overview.text().contains("replicas_lag"), "{}", overview.text());
    });
}
