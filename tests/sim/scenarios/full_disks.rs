//! What clients can still do while all disks are full, or exhausted.

use std::time::Duration;

use axum::http::Method;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::Cluster;
use super::round_trips::{distant, warm_up};
use super::run_with;
use crate::simulation::plan::Plan;
use crate::simulation::request::{ETCD_NAMESPACE, send};

const TIMEOUT: Duration = Duration::from_millis(500);

fn plan() -> Plan {
    Plan { groups: 1, segment_bytes: 128 << 10, ..super::plan() }
}

async fn etcd(cluster: &Cluster, method: &str, body: Value) -> Value {
    cluster.expect(200, &Call::post(&format!("/v3/{method}"), &body)).await.json()
}

fn key(text: &str) -> Value {
    json!({"key": BASE64_STANDARD.encode(text)})
}

async fn create(cluster: &Cluster, settings: Value) {
    cluster.expect(201, &Call::post("/v1/namespaces", &settings)).await;
}

fn set_budgets(cluster: &Cluster, bytes: Option<u64>) {
    cluster.nodes().for_each(|node| cluster.world.disk(node).set_budget(bytes));
}

async fn take_all_space(cluster: &Cluster) {
    set_budgets(cluster, Some(0));
    // The nodes measure their disks meanwhile.
    sleep(Duration::from_secs(2)).await;
}

async fn assert_refused(cluster: &Cluster, write: Call) {
    let write = write.timeout(TIMEOUT);
    for node in cluster.nodes() {
        let outcome = format!("{:?}", send(&cluster.world, node, write.request()).await);
        assert!(outcome.contains("is full, and takes only deletions"), "node {node}: {outcome}");
    }
}

#[test]
fn a_refusal_stays_certain_at_distant_sites() {
    run_with(Plan { segment_bytes: 1 << 20, ..distant() }, async |cluster| {
        let put = warm_up(cluster, Call::put(&key_path("k"), "v")).await;
        take_all_space(cluster).await;
        assert_refused(cluster, put).await;
    });
}

#[test]
fn full_disks_take_the_deletions_and_renewals_of_etcd() {
    run_with(Plan { segment_bytes: 1 << 20, ..plan() }, async |cluster| {
        create(cluster, json!({"name": ETCD_NAMESPACE, "layout": "etcd"})).await;
        create(cluster, json!({"name": "carts", "mode": "eventual", "type": "lww"})).await;
        etcd(cluster, "lease/grant", json!({"ID": "7", "TTL": "4"})).await;
        etcd(cluster, "kv/put", json!({"key": key("leased")["key"], "lease": "7"})).await;
        etcd(cluster, "kv/put", key("plain")).await;
        take_all_space(cluster).await;

        for _ in 0..6 {
            let renewed = etcd(cluster, "lease/keepalive", json!({"ID": "7"})).await;
            assert_eq!(renewed["result"]["TTL"], "4", "{renewed}");
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(etcd(cluster, "kv/range", key("leased")).await["count"], "1");
        etcd(cluster, "lease/revoke", json!({"ID": "7"})).await;
        assert_eq!(etcd(cluster, "kv/range", key("leased")).await["kvs"], Value::Null);
        let deleted = etcd(cluster, "kv/deleterange", key("plain")).await;
        assert_eq!(deleted["deleted"], "1");
        etcd(cluster, "kv/compaction", json!({"revision": deleted["header"]["revision"]})).await;

        assert_refused(cluster, Call::put(&key_path("new"), "v")).await;
        assert_refused(cluster, Call::put("/v1/ns/carts/keys/new", "v")).await;
        set_budgets(cluster, None);
        etcd(cluster, "kv/put", key("plain")).await;
    });
}

#[test]
fn refused_ttl_change_advises_a_renewal_that_works() {
    run_with(Plan { segment_bytes: 1 << 20, ..plan() }, async |cluster| {
        let path = key_path("session");
        cluster.expect(201, &Call::put(&format!("{path}?ttl=60s"), "v")).await;
        take_all_space(cluster).await;

        let change = Call::new(Method::PATCH, &format!("{path}?ttl=90s"), "").timeout(TIMEOUT);
        let refusal = format!("{:?}", send(&cluster.world, 1, change.request()).await);
        assert!(refusal.contains("takes only deletions and lease renewals"), "{refusal}");
        assert!(refusal.contains("renew the lease in its header KV-Lease"), "{refusal}");

        let read = cluster.expect(200, &Call::get(&path)).await;
        let renew = format!("/v1/leases/{}/renew", read.header("kv-lease").unwrap());
        cluster.expect(200, &Call::new(Method::POST, &renew, "")).await;
    });
}

/// Reads in a transaction of each API; returns the revision of the native one.
async fn read_in_transactions(cluster: &Cluster) -> u64 {
    let ranges = json!({"success": [{"request_range": key("plain")}]});
    let found = etcd(cluster, "kv/txn", ranges).await;
    assert_eq!(found["responses"][0]["response_range"]["count"], "1", "{found}");
    let gets = Call::post("/v1/ns/default/txn", &json!({"then": [{"get": "kept"}]}));
    let found = cluster.expect(200, &gets).await;
    assert_eq!(found.json()["results"][0]["row"]["value"], "v", "{}", found.text());
    let revision = found.json()["revision"].as_u64().unwrap();
    assert_eq!(found.json()["index"], revision);
    revision
}

#[test]
fn transactions_read_on_full_and_on_exhausted_disks() {
    run_with(plan(), async |cluster| {
        create(cluster, json!({"name": ETCD_NAMESPACE, "layout": "etcd"})).await;
        etcd(cluster, "kv/put", key("plain")).await;
        cluster.expect(201, &Call::put(&key_path("kept"), "v")).await;
        take_all_space(cluster).await;
        assert_refused(cluster, Call::put(&key_path("new"), "v")).await;
        read_in_transactions(cluster).await;

        let deletion = Call::delete(&key_path(&"x".repeat(1_000))).timeout(TIMEOUT);
        while cluster.send(1, &deletion).await.is_some() {}
        let revision = read_in_transactions(cluster).await;
        assert!(cluster.send(1, &deletion).await.is_none(), "the disks are still exhausted");

        set_budgets(cluster, None);
        let written = cluster.expect(204, &Call::put(&key_path("kept"), "w")).await;
        assert!(written.position().unwrap().1 > revision);
    });
}

#[test]
fn node_whose_log_takes_nothing_is_removed() {
    run_with(Plan { nodes: 4, ..plan() }, async |cluster| {
        cluster.world.disk(2).set_budget(Some(0));
        let epoch = async |node| {
            cluster.decide_at(node, &Call::get("/v1/cluster")).await.json()["epoch"]
                .as_u64()
                .unwrap()
        };
        // Changes of the catalog are the last entries that the node refuses.
        for number in 0.. {
            assert!(number < 2_000, "the log of the node still has room");
            cluster
                .decide_at(1, &Call::post("/v1/namespaces", &json!({"name": format!("n{number}")})))
                .await;
            if number % 50 == 0 && epoch(1).await > epoch(2).await + 20 {
                break;
            }
        }
        let ordered =
            cluster.decide_at(1, &Call::post("/v1/cluster/remove", &json!({"node": 2}))).await;
        assert!(ordered.status < 300, "{}", ordered.text());
        cluster
            .wait_until("the node is removed", || !cluster.world.living_members().contains(&2))
            .await;
    });
}
