//! No request reveals a value that has left the history of its namespace, whatever other namespaces keep.

use std::time::Duration;

use axum::http::Method;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure};
use super::resharding::{order, wait_for_groups};
use super::run;

const HISTORY: &str = "/v1/ns/default/history?key=k";

async fn set_history(cluster: &Cluster, history: &str) {
    let body = json!({"history": history}).to_string();
    cluster.expect(200, &Call::new(Method::PATCH, "/v1/namespaces/default", &body)).await;
}

/// Writes a secret and overwrites it, beside a long history. Returns the id of its version.
async fn leak(cluster: &Cluster) -> Value {
    cluster
        .expect(201, &Call::post("/v1/namespaces", &json!({"name": "audit", "history": "90d"})))
        .await;
    for value in ["secret", "harmless"] {
        cluster.decide(&Call::put(&key_path("k"), value)).await;
        for key in 0..8 {
            cluster.decide(&Call::put(&format!("/v1/ns/audit/keys/{key}"), "v")).await;
        }
    }
    let page = cluster.expect(200, &Call::get(HISTORY)).await.json();
    assert_eq!(page["versions"][1]["row"]["value"], "secret");
    page["versions"][1]["id"].clone()
}

async fn assert_erased(cluster: &Cluster, id: &Value) {
    for node in cluster.nodes() {
        let get = async |path: &str| {
            cluster.decide_at(node, &Call::get(path).header("prefer", "wait=1")).await
        };
        let watch = "/v1/ns/default/watch?prefix=k&since=start&prev=1";
        for path in [HISTORY, watch, &format!("{watch}&units=1")] {
            let response = get(path).await;
            assert!(
                response.status < 300 && !response.text().contains("secret"),
                "{path}: {}",
                response.text()
            );
        }
        assert_eq!(get(&format!("{}?version={id}", key_path("k"))).await.code(), "history_trimmed");
    }
}

async fn restart_all(cluster: &Cluster) {
    for node in cluster.nodes() {
        cluster.recover(cluster.fail(node, Failure::Crash)).await;
    }
}

#[test]
fn value_leaves_a_short_history_beside_a_long_one() {
    run(async |cluster| {
        set_history(cluster, "5s").await;
        let id = leak(cluster).await;
        sleep(Duration::from_secs(8)).await;
        assert_erased(cluster, &id).await;
        restart_all(cluster).await;
        assert_erased(cluster, &id).await;
    });
}

#[test]
fn history_of_zero_erases_values_for_good() {
    run(async |cluster| {
        let id = leak(cluster).await;
        set_history(cluster, "0s").await;
        set_history(cluster, "7d").await;
        assert_erased(cluster, &id).await;
        cluster.expect(204, &Call::put(&key_path("k"), "new")).await;
        restart_all(cluster).await;
        assert_erased(cluster, &id).await;
        let page = cluster.expect(200, &Call::get(HISTORY)).await.json();
        assert_eq!(page["versions"][1]["row"]["value"], "harmless", "{page}");
    });
}

#[test]
fn erased_value_is_not_reached_through_retired_groups() {
    run(async |cluster| {
        order(cluster, 1).await;
        wait_for_groups(cluster, 1).await;
        let id = leak(cluster).await;
        set_history(cluster, "0s").await;
        set_history(cluster, "7d").await;
        assert_erased(cluster, &id).await;
    });
}

#[test]
fn expired_value_is_not_reached_through_retired_groups() {
    run(async |cluster| {
        set_history(cluster, "5s").await;
        order(cluster, 1).await;
        wait_for_groups(cluster, 1).await;
        let id = leak(cluster).await;
        sleep(Duration::from_secs(8)).await;
        assert_erased(cluster, &id).await;
    });
}

#[test]
fn watch_finds_the_start_of_many_groups_beside_a_dead_node() {
    run(async |cluster| {
        order(cluster, 6).await;
        wait_for_groups(cluster, 6).await;
        leak(cluster).await;
        set_history(cluster, "0s").await;
        set_history(cluster, "7d").await;
        let _down = cluster.fail(3, Failure::Crash);
        for units in [0, 1] {
            let watch = Call::get(&format!("/v1/ns/default/watch?since=start&units={units}"));
            // The default of a node, which is less than a second for each group.
            let watch = watch.header("prefer", "wait=1").timeout(Duration::from_secs(5));
            assert_eq!(cluster.decide_at(1, &watch).await.status, 204);
        }
    });
}

#[test]
fn history_does_not_reach_back_before_its_namespace() {
    run(async |cluster| {
        cluster.expect(201, &Call::put(&key_path("k"), "v")).await;
        sleep(Duration::from_secs(5)).await;
        cluster.expect(201, &Call::post("/v1/namespaces", &json!({"name": "new"}))).await;
        cluster.expect(201, &Call::put("/v1/ns/new/keys/k", "v")).await;
        let rollback = Call::post("/v1/ns/new/rollback?prefix=k", &json!({"at": "3s"}));
        for call in [rollback, Call::get("/v1/ns/new/keys/k?version=1")] {
            assert_eq!(cluster.decide(&call).await.code(), "history_trimmed", "{call}");
        }
    });
}
