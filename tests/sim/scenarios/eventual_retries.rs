//! Retries of writes to eventual namespaces take effect once: batches across a partition, and deletions of a prefix.

use std::time::Duration;

use axum::http::Method;
use serde_json::json;
use tetrarch::service::limits::BATCH_PORTION;

use super::call::Call;
use super::cluster::{Cluster, Failure, RETRY};
use super::{plan, run, run_with};
use crate::simulation::plan::Plan;

async fn create(cluster: &Cluster, data_type: &str) {
    let settings = json!({"name": "e", "mode": "eventual", "type": data_type});
    cluster.expect(201, &Call::post("/v1/namespaces", &settings)).await;
    converge(cluster).await;
}

async fn convergence(cluster: &Cluster, node: u64) -> String {
    let report = cluster.decide_at(node, &Call::get("/v1/ns/e/convergence")).await.json();
    report["state"].as_str().unwrap_or("not open yet").to_owned()
}

async fn converge(cluster: &Cluster) {
    let is_converged = async {
        while convergence(cluster, 1).await != "converged" {
            tokio::time::sleep(RETRY).await;
        }
    };
    let limit = Duration::from_secs(60);
    tokio::time::timeout(limit, is_converged).await.expect("the nodes converge");
}

#[test]
fn batch_that_is_retried_across_a_partition_counts_once() {
    run(async |cluster| {
        create(cluster, "counter").await;
        let lines = [json!({"patch": "k", "add": 1}), json!({"patch": "k", "add": 10})];
        let batch =
            Call::new(Method::POST, "/v1/ns/e/batch", &format!("{}\n{}\n", lines[0], lines[1]))
                .header("idempotency-key", "batch");
        let partition = cluster.fail(1, Failure::Partition);
        assert_eq!(cluster.decide_at(1, &batch).await.status, 200);
        let retry = batch.header("kv-tried-elsewhere", "?1");
        assert_eq!(cluster.decide_at(2, &retry).await.status, 200);
        assert_eq!(convergence(cluster, 1).await, "unknown", "no other node responds");
        cluster.end(partition);
        converge(cluster).await;
        for node in cluster.nodes() {
            let sum = cluster.decide_at(node, &Call::get("/v1/ns/e/keys/k")).await.text();
            assert_eq!(sum, "11", "a retried addition counts twice at node {node}");
        }
    });
}

#[test]
fn retried_deletion_of_a_prefix_keeps_newer_keys() {
    run(async |cluster| {
        create(cluster, "lww").await;
        cluster.decide_at(1, &Call::put("/v1/ns/e/keys/p/old", "v")).await;
        let delete = Call::delete("/v1/ns/e/keys?prefix=p/")
            .header("kv-confirm", "prefix")
            .header("idempotency-key", "purge");
        assert_eq!(cluster.decide_at(1, &delete).await.json()["deleted"], 1);
        cluster.decide_at(1, &Call::put("/v1/ns/e/keys/p/new", "v")).await;
        cluster.end(cluster.fail(1, Failure::Crash));
        converge(cluster).await;
        for node in cluster.nodes() {
            let again = cluster.decide_at(node, &delete).await;
            assert_eq!(
                (&again.json()["deleted"], again.header("kv-replayed")),
                (&json!(1), Some("?1"))
            );
            let newer = cluster.decide_at(node, &Call::get("/v1/ns/e/keys/p/new")).await;
            assert_eq!(newer.status, 200, "the retry at node {node} has deleted a newer key");
        }
    });
}

#[test]
fn interrupted_deletion_of_a_prefix_goes_on_with_older_keys() {
    let sync = Duration::from_millis(100);
    run_with(Plan { sync: (sync, sync), heartbeat: 5 * sync, ..plan() }, async |cluster| {
        create(cluster, "lww").await;
        let put = |number| format!("{}\n", json!({"put": format!("p/{number}"), "value": ""}));
        let puts: String = (0..4 * BATCH_PORTION).map(put).collect();
        cluster.decide_at(1, &Call::new(Method::POST, "/v1/ns/e/batch", &puts)).await;
        let delete = Call::delete("/v1/ns/e/keys?prefix=p/")
            .header("kv-confirm", "prefix")
            .header("idempotency-key", "purge");
        let interrupted = cluster.send_once(1, &delete.clone().timeout(4 * sync)).await.unwrap();
        assert!(interrupted.status > 500, "it was not interrupted: {}", interrupted.text());
        converge(cluster).await;
        cluster.decide_at(2, &Call::put("/v1/ns/e/keys/p/new", "v")).await;
        assert_ne!(cluster.decide_at(2, &delete).await.json()["deleted"], 0);
        let left = cluster.decide_at(2, &Call::get("/v1/ns/e/keys?fields=key")).await.json();
        assert_eq!(left["items"], json!([{"key": "p/new"}]));
    });
}
