//! A deleted namespace stays deleted and its rows are removed; a new namespace with an old name is
//! new at every node at once; a full namespace refuses writes until there is room.

use std::ops::Bound;
use std::time::Duration;

use axum::http::Method;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure, RETRY};
use super::run;

/// The length of the values that fill a namespace; their keys and metadata are much shorter.
const VALUE_BYTES: usize = 1_000;

/// The number of such values that fit into the quota.
const QUOTA_VALUES: usize = 20;

/// The pause between two writes that fill a namespace.
const WRITE_EVERY: Duration = Duration::from_millis(100);

/// The time within which all nodes know the size of a namespace.
const USAGE_DELAY_MAX: Duration = Duration::from_millis(2_500);

async fn create(cluster: &Cluster, settings: &Value) {
    cluster.expect(201, &Call::post("/v1/namespaces", settings)).await;
}

async fn delete(cluster: &Cluster, name: &str) {
    cluster.expect(202, &Call::delete(&format!("/v1/namespaces/{name}"))).await;
}

/// Creates a namespace and writes keys, whose values are `value of NAME`.
async fn create_with_keys(cluster: &Cluster, name: &str, keys: u64) {
    create(cluster, &json!({ "name": name })).await;
    let line = |n| format!("{}\n", json!({ "put": format!("k{n}"), "value": value_of(name) }));
    let lines: String = (0..keys).map(line).collect();
    let batch = Call::new(Method::POST, &format!("/v1/ns/{name}/batch"), &lines);
    cluster.expect(200, &batch.header("content-type", "application/x-ndjson")).await;
    assert_eq!(count(cluster, name).await, keys);
}

fn value_of(name: &str) -> String {
    format!("value of {name}")
}

async fn count(cluster: &Cluster, name: &str) -> u64 {
    let call = Call::get(&format!("/v1/ns/{name}/keys?fields=count"));
    cluster.expect(200, &call).await.json()["count"].as_u64().unwrap()
}

/// Returns the number of rows with a value of this namespace, in the replicas of all nodes.
fn stored_rows(cluster: &Cluster, name: &str) -> usize {
    let value = value_of(name);
    let mut found = 0;
    for node in cluster.world.node_runs().into_iter().filter_map(|node_run| node_run.up()) {
        for group in 1..=cluster.world.plan.groups {
            let state = node.groups().state();
            let rows = state.scan(group, Bound::Unbounded, Bound::Unbounded, usize::MAX).unwrap().0;
            found += rows
                .iter()
                .filter(|(_, row)| String::from_utf8_lossy(row).contains(&value))
                .count();
        }
    }
    found
}

#[test]
fn deletion_survives_a_crash_of_all_nodes() {
    run(async |cluster| {
        create_with_keys(cluster, "deleted", 150).await;
        create_with_keys(cluster, "spared", 30).await;
        delete(cluster, "deleted").await;
        let is_pending = !cluster.world.catalog().unwrap().deleted_namespaces.is_empty();
        assert!(is_pending, "the deletion was complete before the crash");
        let outages: Vec<_> = cluster.nodes().map(|n| cluster.fail(n, Failure::Crash)).collect();
        outages.into_iter().for_each(|outage| cluster.end(outage));
        let missing = cluster.expect(404, &Call::get("/v1/ns/deleted/keys/k1")).await;
        assert_eq!(missing.code(), "namespace_not_found");
        create(cluster, &json!({ "name": "deleted" })).await;
        assert_eq!(count(cluster, "deleted").await, 0, "the new namespace has old keys");
        assert_eq!(count(cluster, "spared").await, 30);
        for node in cluster.nodes() {
            while cluster.metric(node, "tetrarch_namespaces_doomed").await != Some(0) {
                sleep(RETRY * 10).await;
            }
        }
        let only_spared = || [0, 3 * 30] == ["deleted", "spared"].map(|n| stored_rows(cluster, n));
        cluster.wait_until("all replicas have the spared rows only", only_spared).await;
        assert_eq!(count(cluster, "spared").await, 30);
    });
}

/// Deletes a namespace and creates it again; meanwhile a node may be paused.
async fn recreate(cluster: &Cluster, layout: &str, paused: Option<u64>) {
    let settings = json!({ "name": "again", "layout": layout });
    let path = |key: u64| format!("/v1/ns/again/keys/k{key}");
    create(cluster, &settings).await;
    cluster.expect(201, &Call::put(&path(0), "old")).await;
    let outage = paused.map(|node| cluster.fail(node, Failure::Pause));
    delete(cluster, "again").await;
    create(cluster, &settings).await;
    let first = paused.unwrap_or_else(|| cluster.any_node());
    if let Some(outage) = outage {
        let node = cluster.world.node_run(first).and_then(|node_run| node_run.up()).unwrap();
        let catalog = node.groups().catalog().borrow().clone().unwrap();
        let newest = cluster.world.catalog().unwrap();
        assert!(catalog.epoch < newest.epoch, "the paused node has the new catalog");
        cluster.end(outage);
    }
    for node in std::iter::once(first).chain(cluster.nodes()) {
        let read = cluster.decide_at(node, &Call::get(&path(0))).await;
        assert_eq!(read.code(), "key_not_found", "the new namespace has old keys at node {node}");
    }
    for key in 1..=6 {
        let node = cluster.next_node(key);
        let written = cluster.decide_at(node, &Call::put(&path(key), "new")).await;
        assert_eq!(written.status, 201, "node {node}: {}", written.text());
        let read = cluster.decide_at(cluster.next_node(node), &Call::get(&path(key))).await;
        assert_eq!(read.text(), "new", "after a write at node {node}");
    }
    delete(cluster, "again").await;
    for node in cluster.nodes() {
        let late = cluster.decide_at(node, &Call::put(&path(1), "late")).await;
        assert_eq!(late.code(), "namespace_not_found", "node {node}: {}", late.text());
    }
}

#[test]
fn recreated_namespace_is_new_at_every_node() {
    run(async |cluster| {
        for layout in ["spread", "ordered"] {
            recreate(cluster, layout, None).await;
            recreate(cluster, layout, Some(cluster.any_node())).await;
            cluster.wait_for_preferred_leaders().await;
        }
    });
}

/// Fills a namespace, lets a leader crash, and makes room again.
async fn fill_and_free(cluster: &Cluster, layout: &str) {
    let quota = QUOTA_VALUES * VALUE_BYTES;
    create(cluster, &json!({ "name": "small", "layout": layout, "quota": quota })).await;
    let path = |key: usize| format!("/v1/ns/small/keys/k{key}");
    let put = |key: usize| Call::put(&path(key), &"v".repeat(VALUE_BYTES));
    let excess_max = USAGE_DELAY_MAX.div_duration_f64(WRITE_EVERY);
    let (mut written, mut group) = (0, 0);
    loop {
        let response = cluster.decide(&put(written)).await;
        if response.status != 201 {
            assert_eq!((response.status, response.code().as_str()), (507, "quota_exceeded"));
            break;
        }
        (written, group) = (written + 1, response.position().unwrap().0);
        assert!(written as f64 <= QUOTA_VALUES as f64 + excess_max, "the quota does not hold");
        sleep(WRITE_EVERY).await;
    }
    assert!(written >= QUOTA_VALUES - 1, "the namespace is full after {written} values");

    let outage = cluster.fail_leader(group, Failure::Crash).await;
    cluster.recover(outage).await;
    sleep(USAGE_DELAY_MAX).await;
    for node in cluster.nodes() {
        let refused = cluster.decide_at(node, &put(written)).await;
        assert_eq!(refused.code(), "quota_exceeded", "node {node}: {}", refused.text());
    }
    cluster.expect(201, &Call::put(&key_path("other"), "v")).await;

    for key in QUOTA_VALUES / 2..written {
        cluster.expect(204, &Call::delete(&path(key))).await;
    }
    sleep(USAGE_DELAY_MAX).await;
    cluster.expect(201, &put(written)).await;
}

#[test]
fn quota_holds_in_a_spread_namespace() {
    run(async |cluster| fill_and_free(cluster, "spread").await);
}

#[test]
fn quota_holds_in_an_ordered_namespace() {
    run(async |cluster| fill_and_free(cluster, "ordered").await);
}
