//! Work that grows with the data: a count and a deletion in steps, and the expiry of a burst of keys.

use std::time::Duration;

use axum::http::Method;
use serde_json::{Value, json};
use tetrarch::service::limits::BATCH_PORTION;
use tokio::time::{Instant, sleep};

use super::call::Call;
use super::cluster::{Cluster, Failure, RETRY};
use super::{plan, run, run_with};
use crate::simulation::plan::Plan;

/// More keys than one step deletes, or counts in an eventual namespace.
const KEYS: usize = BATCH_PORTION + 50;

async fn load(cluster: &Cluster, lines: impl Iterator<Item = Value>) {
    let body: String = lines.map(|line| format!("{line}\n")).collect();
    let batch = Call::new(Method::POST, "/v1/ns/large/batch", &body);
    let results = cluster.decide_at(1, &batch.timeout(Duration::from_secs(60))).await.text();
    assert!(results.contains(r#""failed":0"#), "{:?}", results.lines().last());
}

/// Creates the namespace, with keys that node 1 has written.
async fn fill(cluster: &Cluster, settings: &Value) {
    cluster.expect(201, &Call::post("/v1/namespaces", settings)).await;
    cluster.decide_at(1, &Call::put("/v1/ns/large/keys/other", "v")).await;
    put_keys(cluster).await;
}

async fn put_keys(cluster: &Cluster) {
    load(cluster, (0..KEYS).map(|number| json!({"put": format!("p/{number}"), "value": ""}))).await;
}

/// Makes the shortest step at a node, after the step with this response.
async fn step(cluster: &Cluster, node: u64, call: &Call, previous: &Value) -> Value {
    let mut call = call.clone().header("kv-step-ms", "0").timeout(Duration::from_secs(5));
    if let Some(cursor) = previous["next"].as_str() {
        call = call.header("kv-step-cursor", cursor);
    }
    let response = cluster.decide_at(node, &call).await;
    assert_eq!(response.status, 200, "{call}: {}", response.text());
    response.json()
}

/// Makes the first step at node 1, writes a key ahead of it, and makes the others at node 2 while node 3 is down.
async fn run_steps(cluster: &Cluster, call: &Call, new_key: &str) -> Value {
    let mut last = step(cluster, 1, call, &Value::Null).await;
    assert!(last["next"].is_string(), "one step has done all: {last}");
    cluster.decide_at(2, &Call::put(&format!("/v1/ns/large/keys/{new_key}"), "v")).await;
    let outage = cluster.fail(3, Failure::Crash);
    // A step with an unknown outcome would be retried, and then lack keys in its number.
    cluster.decide_at(2, &Call::get("/v1/ns/large/keys?limit=1")).await;
    while last["next"].is_string() {
        last = step(cluster, 2, call, &last).await;
    }
    cluster.recover(outage).await;
    last
}

/// Deletes the prefix in steps, which must spare the key that is written meanwhile.
async fn check_deletion(cluster: &Cluster, keys: usize) {
    let delete = Call::delete("/v1/ns/large/keys?prefix=p/")
        .header("kv-confirm", "prefix")
        .header("idempotency-key", "purge");
    assert_eq!(run_steps(cluster, &delete, "p/spared").await["deleted"], keys);
    assert_eq!(cluster.decide_at(2, &delete).await.json(), json!({"deleted": keys}));
    let left = cluster.decide_at(2, &Call::get("/v1/ns/large/keys?fields=key")).await.json();
    assert_eq!(left["items"], json!([{"key": "other"}, {"key": "p/spared"}]));
}

#[test]
fn steps_keep_the_view_of_a_count_and_the_cutoff_of_a_deletion() {
    run(async |cluster| {
        fill(cluster, &json!({"name": "large"})).await;
        let count = Call::get("/v1/ns/large/keys?prefix=p/&fields=count");
        assert_eq!(run_steps(cluster, &count, "p/uncounted").await["count"], KEYS);
        let of_items = Call::get("/v1/ns/large/keys?delimiter=/&fields=count");
        assert_eq!(run_steps(cluster, &of_items, "p/uncounted").await["count"], 2);
        check_deletion(cluster, KEYS + 1).await;
    });
}

#[test]
fn eventual_count_and_deletion_go_on_at_another_node() {
    run(async |cluster| {
        fill(cluster, &json!({"name": "large", "mode": "eventual", "type": "lww"})).await;
        let count = Call::get("/v1/ns/large/keys?prefix=p/&fields=count");
        assert_eq!(run_steps(cluster, &count, "p/counted").await["count"], KEYS + 1);
        check_deletion(cluster, KEYS + 1).await;
    });
}

#[test]
fn eventual_steps_wait_for_the_writes_that_the_first_node_had() {
    run(async |cluster| {
        let settings = json!({"name": "large", "mode": "eventual", "type": "lww"});
        cluster.expect(201, &Call::post("/v1/namespaces", &settings)).await;
        for node in cluster.nodes() {
            cluster.decide_at(node, &Call::put("/v1/ns/large/keys/other", "v")).await;
        }
        let outage = cluster.fail(2, Failure::Partition);
        put_keys(cluster).await;
        let count = Call::get("/v1/ns/large/keys?prefix=p/&fields=count");
        let delete = Call::delete("/v1/ns/large/keys?prefix=p/")
            .header("kv-confirm", "prefix")
            .header("idempotency-key", "purge");
        let mut last = Value::Null;
        for call in [&count, &delete] {
            last = step(cluster, 1, call, &Value::Null).await;
            let next = call.clone().header("kv-step-cursor", last["next"].as_str().unwrap());
            let refusal = cluster.send_once(2, &next.timeout(Duration::from_secs(1))).await;
            assert_eq!(refusal.unwrap().json()["code"], "session_behind", "{call}");
        }
        cluster.end(outage);
        while last["next"].is_string() {
            last = step(cluster, 2, &delete, &last).await;
        }
        assert_eq!(last["deleted"], KEYS);
    });
}

#[test]
#[ignore = "long: writes and expires 40,000 keys"]
fn later_key_expires_before_a_burst_is_done() {
    let sync = Duration::from_millis(200);
    let slow = Plan { groups: 1, sync: (sync, sync), heartbeat: 5 * sync, ..plan() };
    run_with(Plan { memtable_bytes: 64 << 20, ..slow }, async |cluster| {
        cluster
            .expect(
                201,
                &Call::post("/v1/namespaces", &json!({"name": "large"})).timeout(50 * sync),
            )
            .await;
        let burst_at = Instant::now() + Duration::from_secs(60);
        let ttl = || format!("{}ms", (burst_at - Instant::now()).as_millis());
        for part in 0..10 {
            let put =
                |number| json!({"put": format!("p/{part}/{number}"), "value": "", "ttl": ttl()});
            load(cluster, (0..4_000).map(put)).await;
        }
        tokio::time::sleep_until(burst_at).await;
        let put = Call::put("/v1/ns/large/keys/later?ttl=2s", "v").timeout(50 * sync);
        cluster.expect(201, &put).await;
        let get = Call::get("/v1/ns/large/keys/later").timeout(50 * sync);
        while cluster.decide(&get).await.status == 200 {
            sleep(RETRY).await;
        }
        let count = Call::get("/v1/ns/large/keys?fields=count").timeout(50 * sync);
        let left = cluster.expect(200, &count).await.json()["count"].as_u64().unwrap();
        assert!((1..40_000).contains(&left), "the later key has expired beside {left} keys");
    });
}
