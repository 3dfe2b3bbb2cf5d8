//! The versions of a key outlast groups and nodes, and a read by time does not cross a gap in the history.

use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::http::Method;
use serde_json::{Value, json};
use tetrarch::model::GroupId;
use tetrarch::placement::{Mode, NodeState};
use tokio::time::sleep;

use super::{Call, Cluster, Failure, Plan, key_path, order, plan, run_with, wait_for_groups};

/// The group with which the clusters of these scenarios are founded.
const FIRST: GroupId = GroupId(1);

const SECOND: Duration = Duration::from_secs(1);

fn one_group(nodes: u64) -> Plan {
    Plan { nodes, groups: 1, has_eventual_namespace: false, ..plan() }
}

async fn set_history(cluster: &Cluster, time: &str) {
    let call =
        Call::new(Method::PATCH, "/v1/namespaces/default", &json!({"history": time}).to_string());
    cluster.expect(200, &call.header("content-type", "application/json")).await;
}

async fn reshard(cluster: &Cluster, groups: u64) {
    order(cluster, groups).await;
    wait_for_groups(cluster, groups).await;
}

async fn versions(cluster: &Cluster, node: u64) -> Vec<Value> {
    let page = cluster
        .decide_at(node, &Call::get("/v1/ns/default/history?key=key").timeout(5 * SECOND))
        .await;
    assert_eq!(page.status, 200, "{}", page.text());
    page.json()["versions"].as_array().unwrap().clone()
}

#[test]
fn versions_outlast_reshardings_restarts_and_their_nodes() {
    run_with(one_group(6), async |cluster| {
        let path = key_path("key");
        set_history(cluster, "90d").await;
        cluster.expect(201, &Call::put(&path, "0")).await;
        // Without an idempotency key, which would select the newer form of the request by itself.
        cluster.send(1, &Call::delete(&path).timeout(5 * SECOND)).await.expect("it is deleted");
        let first = versions(cluster, 1).await;
        reshard(cluster, 2).await;
        cluster.expect(201, &Call::put(&format!("{path}?ttl=1s"), "1")).await;
        while cluster.decide(&Call::get(&path)).await.status != 404 {
            sleep(SECOND / 2).await;
        }
        reshard(cluster, 1).await;
        cluster.expect(201, &Call::put(&path, "2")).await;
        let all = versions(cluster, 2).await;
        let kinds: Vec<_> = all.iter().map(|it| it["type"].as_str().unwrap()).collect();
        assert_eq!(kinds, ["put", "expire", "put", "delete", "put"]);
        assert!(all.ends_with(&first) && all.iter().all(|it| it["time"].is_string()), "{all:?}");

        let outages: Vec<_> = cluster.nodes().map(|n| cluster.fail(n, Failure::Crash)).collect();
        outages.into_iter().for_each(|outage| cluster.end(outage));
        cluster.wait_for_preferred_leaders().await;
        assert_eq!(versions(cluster, 3).await, all);

        let catalog = || cluster.world.catalog().unwrap();
        let holders = catalog().retired(FIRST).unwrap().0.replicas.clone();
        let stays = cluster.nodes().find(|node| holders.iter().all(|it| it.0 != *node)).unwrap();
        for node in holders {
            // A removal is refused while the planner has not yet heard from the restarted nodes.
            let remove = Call::post("/v1/cluster/remove", &json!({"node": node.0}));
            while cluster.decide_at(stays, &remove).await.status == 409 {
                sleep(SECOND).await;
            }
            let is_removed = || catalog().nodes[&node].state == NodeState::Removed;
            cluster.wait_until("the node is removed", is_removed).await;
            assert_eq!(versions(cluster, stays).await, all);
        }
    });
}

/// Checks that the history of a key with the value `old` has just begun, at the time that a refusal names.
async fn check_gap(cluster: &Cluster, path: &str) {
    let refused = cluster.expect(410, &Call::get(&format!("{path}?at=2m"))).await;
    assert_eq!(refused.code(), "history_trimmed");
    sleep(SECOND).await;
    cluster.expect(204, &Call::put(path, "new")).await;
    let earliest = format!("{path}?at={}", refused.json()["earliest"].as_str().unwrap());
    assert_eq!(cluster.expect(200, &Call::get(&earliest)).await.text(), "old");
}

#[test]
fn read_by_time_does_not_cross_a_gap() {
    run_with(one_group(3), async |cluster| {
        let path = key_path("key");
        cluster.expect(404, &Call::get(&format!("{path}?at=2m"))).await;
        set_history(cluster, "0s").await;
        cluster.expect(201, &Call::put(&path, "old")).await;
        set_history(cluster, "1h").await;
        check_gap(cluster, &path).await;

        let settings = json!({"name": "other", "mode": "eventual", "type": "lww"});
        cluster.expect(201, &Call::post("/v1/namespaces", &settings)).await;
        let (path, to) = ("/v1/ns/other/keys/key", json!({"to": "linearizable"}));
        for call in [Call::put(path, "old"), Call::post("/v1/namespaces/other/switch", &to)] {
            let response = cluster.decide(&call).await;
            assert!(response.status < 300, "{call}: {}", response.text());
        }
        let is_done =
            || cluster.world.catalog().unwrap().namespaces["other"].mode == Mode::Linearizable;
        cluster.wait_until("the switch is done", is_done).await;
        // All nodes learn of it.
        sleep(SECOND).await;
        check_gap(cluster, path).await;
    });
}

#[test]
fn parents_of_a_long_history_expire_by_a_majority_of_the_clocks() {
    run_with(one_group(3), async |cluster| {
        let catalog = || cluster.world.catalog().unwrap();
        let skip_days =
            |node: u64| cluster.world.wall_offset(node).store(3 * 86_400_000, Ordering::Relaxed);
        set_history(cluster, "2d").await;
        reshard(cluster, 2).await;
        cluster.wait_until("the commit has its time", || !catalog().has_undated()).await;
        let committed_ms = catalog().committed_ms(catalog().resharding.lineage[0].id).unwrap();
        skip_days(cluster.world.leader(0).unwrap());
        sleep(3 * SECOND).await;
        assert!(!catalog().is_dropped(FIRST), "one wrong clock has deleted a history");
        cluster.nodes().for_each(skip_days);
        cluster.wait_until("the parent is dropped", || catalog().is_dropped(FIRST)).await;
        let namespace = catalog().namespaces["default"].id;
        assert_eq!(catalog().history_start_ms(namespace), Some(committed_ms));
    });
}
