//! Checks the table of round trips in the guide to sizing.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tetrarch::model::{GroupId, NodeId};
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure};
use super::homes::{HOME, ORDERS, create_home, nodes_in, regions};
use super::round_trips::{ROUND_TRIP, count, distant, warm_up};
use super::run_with;
use crate::simulation::plan::Plan;
use crate::simulation::request::ETCD_NAMESPACE;

const GUIDE: &str = include_str!("../../../docs/reference/operations.md");

/// Returns a request for each row of the table.
async fn requests(cluster: &Cluster) -> Vec<(&'static str, Call)> {
    let namespace = json!({"name": ETCD_NAMESPACE, "layout": "etcd"});
    cluster.expect(201, &Call::post("/v1/namespaces", &namespace)).await;
    requests_to(cluster, "default").await
}

/// Does the same for a namespace, when that of etcd's API exists.
async fn requests_to(cluster: &Cluster, namespace: &str) -> Vec<(&'static str, Call)> {
    let key_path = |key: &str| format!("/v1/ns/{namespace}/keys/{key}");
    let etcd = |path: &str, body| Call::post(&format!("/v3/{path}"), &body);
    let granted = cluster.expect(200, &etcd("lease/grant", json!({"TTL": 3_000}))).await.json();
    let (key, put) = (json!({"key": "aw=="}), json!({"key": "aw==", "value": "dg=="}));
    let update = json!({
        "compare": [{"key": "aw==", "target": "VERSION", "result": "GREATER", "version": 0}],
        "success": [{"request_put": put}],
        "failure": [{"request_range": key}],
    });
    let transaction = json!({"then": [{"get": "k"}, {"put": "l", "value": "v"}]});
    vec![
        ("write", Call::put(&key_path("k"), "v")),
        ("write", Call::put(&key_path("large"), &"v".repeat(100_000))),
        ("linearizable read", Call::get(&key_path("k"))),
        ("transaction in one group", Call::post(&format!("/v1/ns/{namespace}/txn"), &transaction)),
        ("etcd: put, or compare and update", etcd("kv/put", put)),
        ("etcd: put, or compare and update", etcd("kv/txn", update)),
        ("etcd: get", etcd("kv/range", key)),
        ("etcd: short list", etcd("kv/range", json!({"key": "YQ==", "range_end": "eg=="}))),
        ("etcd: keepalive", etcd("lease/keepalive", json!({"ID": granted["ID"]}))),
    ]
}

/// Checks a column of the table, at the nodes for which `is_voter` is as given.
fn check_column(column: usize, plan: Plan, is_voter: bool) {
    run_with(plan, async |cluster| {
        let requests = requests(cluster).await;
        let voters = cluster.world.catalog().unwrap().groups[&GroupId(1)].replicas.clone();
        let site = cluster.world.leader(1).unwrap() % 3;
        let is_chosen =
            |node: &u64| node % 3 != site && voters.contains(&NodeId(*node)) == is_voter;
        let nodes: Vec<u64> = cluster.nodes().filter(is_chosen).collect();
        check_requests(cluster, column, &requests, &nodes).await;
    });
}

/// Checks that requests take at most the round trips of a column, at each of some nodes.
async fn check_requests(
    cluster: &Cluster,
    column: usize,
    requests: &[(&str, Call)],
    nodes: &[u64],
) {
    assert!(!nodes.is_empty());
    let mut wrong = Vec::new();
    for (name, call) in requests {
        let call = warm_up(cluster, call.clone()).await;
        let row = GUIDE.lines().find(|row| row.starts_with(&format!("| {name} |"))).expect(name);
        let stated: f64 = row.split('|').nth(column + 1).unwrap().trim().parse().unwrap();
        for node in nodes {
            sleep(ROUND_TRIP).await;
            let taken = count(cluster, *node, &call).await;
            println!("node {node}: {taken:.2} round trips: {name}");
            if taken > stated + 0.25 {
                wrong.push(format!("{name} takes {taken:.2} round trips at node {node}"));
            }
        }
    }
    assert_eq!(wrong, [""; 0]);
}

#[test]
fn table_holds_at_a_replica() {
    check_column(1, distant(), true);
}

#[test]
fn table_holds_beside_a_replica() {
    check_column(2, Plan { nodes: 6, ..distant() }, false);
}

#[test]
fn table_holds_with_five_replicas() {
    check_column(3, Plan { nodes: 5, replicas: 5, ..distant() }, true);
}

#[test]
fn table_holds_for_a_home() {
    run_with(regions(7), async |cluster| {
        let namespace = json!({"name": ETCD_NAMESPACE, "layout": "etcd", "home": HOME});
        cluster.expect(201, &Call::post("/v1/namespaces", &namespace)).await;
        create_home(cluster, ORDERS, HOME).await;
        let requests = requests_to(cluster, ORDERS).await;
        check_requests(cluster, 4, &requests, &nodes_in(cluster, HOME)).await;
        check_requests(cluster, 5, &requests, &[2, 3]).await;
    });
}

#[test]
fn concurrent_reads_at_a_follower_take_one_round_trip() {
    run_with(distant(), async |cluster| {
        warm_up(cluster, Call::put(&key_path("k"), "v")).await;
        let get = warm_up(cluster, Call::get(&key_path("k"))).await;
        let follower = cluster.next_node(cluster.world.leader(1).unwrap());
        let longest = RefCell::new(0.0_f64);
        // A burst, and then a read every 3 ms.
        let starts = (0..40).map(|n| n * 100).chain((2..100).map(|n| n * 3_000));
        join_all(starts.map(async |start| {
            sleep(Duration::from_micros(start)).await;
            let taken = count(cluster, follower, &get).await;
            longest.replace_with(|longest| longest.max(taken));
        }))
        .await;
        let longest = longest.take();
        assert!(longest <= 1.15, "{longest:.2} round trips");
    });
}

#[test]
fn neighbour_knows_the_leader_and_goes_past_a_lagging_follower() {
    run_with(Plan { nodes: 6, ..distant() }, async |cluster| {
        let calls = requests(cluster).await;
        let call = |at: usize| &calls[at].1;
        let (put, get) = (call(4), call(6));
        let voters = cluster.world.catalog().unwrap().groups[&GroupId(1)].replicas.clone();
        let leader = cluster.world.leader(1).unwrap();
        let follower = voters.iter().map(|node| node.0).find(|node| *node != leader).unwrap();
        let neighbour = (follower + 2) % 6 + 1;
        cluster.recover(cluster.fail(neighbour, Failure::Crash)).await;
        cluster.decide_at(neighbour, get).await;
        let status = Call::post("/v3/maintenance/status", &json!({}));
        let status = async |node| cluster.decide_at(node, &status).await.json()["leader"].clone();
        let named = status(leader).await;
        assert!(named.is_string());
        assert_eq!(status(neighbour).await, named);

        cluster.cut_without_relay(leader, follower);
        cluster.decide_at(leader, put).await;
        let first = count(cluster, neighbour, get).await;
        assert!(first > 2.25, "the follower has not delayed the read: {first:.2} round trips");
        for _ in 0..3 {
            let taken = count(cluster, neighbour, get).await;
            assert!(taken < 2.25, "{taken:.2} round trips");
        }
    });
}

#[test]
fn neighbour_names_no_leader_that_it_cannot_confirm() {
    run_with(Plan { nodes: 6, ..distant() }, async |cluster| {
        let get = warm_up(cluster, requests(cluster).await.swap_remove(6).1).await;
        let voters = cluster.world.catalog().unwrap().groups[&GroupId(1)].replicas.clone();
        let leader = cluster.world.leader(1).unwrap();
        let follower = voters.iter().map(|node| node.0).find(|node| *node != leader).unwrap();
        let neighbour = (follower + 2) % 6 + 1;
        cluster.cut_without_relay(neighbour, leader);
        assert_eq!(cluster.send(neighbour, &get).await.unwrap().status, 200);
        let status =
            Call::post("/v3/maintenance/status", &json!({})).timeout(Duration::from_secs(10));
        assert_eq!(cluster.decide_at(neighbour, &status).await.json().get("leader"), None);
    });
}

#[test]
fn each_operation_takes_one_round_trip_at_the_leader() {
    for plan in [distant(), Plan { nodes: 5, replicas: 5, ..distant() }] {
        run_with(plan, async |cluster| {
            for (name, call) in requests(cluster).await {
                let call = warm_up(cluster, call).await;
                let taken = count(cluster, cluster.world.leader(1).unwrap(), &call).await;
                assert!(taken <= 1.25, "{name} takes {taken:.2} round trips");
            }
        });
    }
}

#[test]
fn locks_stale_reads_and_eventual_writes_take_the_stated_round_trips() {
    run_with(distant(), async |cluster| {
        let namespace = json!({"name": "notes", "mode": "eventual", "type": "lww"});
        cluster.expect(201, &Call::post("/v1/namespaces", &namespace)).await;
        warm_up(cluster, Call::put(&key_path("k"), "v")).await;
        let stale = warm_up(cluster, Call::get(&format!("{}?read=stale", key_path("k")))).await;
        let eventual = warm_up(cluster, Call::put("/v1/ns/notes/keys/k", "v")).await;
        for node in cluster.nodes() {
            let lock = Call::post(&format!("/v1/ns/default/locks/l{node}"), &json!({"ttl": "1m"}));
            for (call, stated) in [(&stale, 0.0), (&eventual, 0.0), (&lock, 2.0)] {
                let taken = count(cluster, node, call).await;
                assert!(
                    taken <= stated + 0.25,
                    "{call} takes {taken:.2} round trips at node {node}"
                );
            }
        }
    });
}
