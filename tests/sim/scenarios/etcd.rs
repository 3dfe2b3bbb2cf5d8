//! Clients of etcd's API see a large deletion at one revision, also when its leader fails and its group is split.

use std::ops::Range;
use std::time::Duration;

use axum::http::Method;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use tetrarch::model::GroupId;
use tetrarch::model::etcd::{Partition, PartitionId};
use tetrarch::model::limits::ETCD_CHANGED_BYTES_MAX;
use tetrarch::placement::slot_of;
use tokio::time::{sleep, timeout};

use super::call::Call;
use super::cluster::{Cluster, Failure, RETRY};
use super::{plan, run_with};
use crate::simulation::plan::Plan;
use crate::simulation::request::{ETCD_NAMESPACE, exchange_while};

const VALUE_BYTES: usize = 512 * 1024;
/// More keys than one log entry may delete.
const KEYS: usize = ETCD_CHANGED_BYTES_MAX / VALUE_BYTES + 8;
/// The keys that are read with their values: so many that a node reads them a second time while it sends them.
const READ: Range<usize> = 0..20;
/// How long a client stays at a node that does not answer.
const ATTEMPT_MAX: Duration = Duration::from_secs(5);

fn name(number: usize) -> String {
    format!("/registry/pods/{number:03}")
}

fn key(number: usize) -> String {
    BASE64_STANDARD.encode(name(number))
}

/// Returns a value in base64.
fn value(number: usize) -> String {
    format!("{number:04}").repeat(VALUE_BYTES / 3)
}

fn over(keys: Range<usize>, mut request: Value) -> Value {
    (request["key"], request["range_end"]) = (key(keys.start).into(), key(keys.end).into());
    request
}

fn call(method: &str, body: &Value) -> Call {
    Call::post(&format!("/v3/{method}"), body).timeout(ATTEMPT_MAX)
}

fn number(field: &Value) -> u64 {
    field.as_str().map_or(0, |text| text.parse().unwrap())
}

fn items(field: &Value) -> &[Value] {
    field.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the revision in a response, and the response.
async fn kv(cluster: &Cluster, method: &str, body: Value) -> (u64, Value) {
    let response = cluster.expect(200, &call(&format!("kv/{method}"), &body)).await.json();
    (number(&response["header"]["revision"]), response)
}

/// Returns the group of the keys, if a deletion runs at its leader.
fn deleting_group(cluster: &Cluster) -> Option<GroupId> {
    let catalog = cluster.world.catalog()?;
    let entry = &catalog.namespaces[ETCD_NAMESPACE];
    let slot = slot_of(entry.id, entry.layout, name(0).as_bytes());
    let (group, id) = (catalog.group_of(slot)?, PartitionId { namespace: entry.id, slot });
    let leader = cluster.world.node_run(cluster.world.leader(group.0)?)?.up()?;
    let row = leader.groups().get(group, &id.state_key()).ok()?.value;
    Partition::of_row(row.as_ref(), 0).unwrap().is_deleting.then_some(group)
}

/// Reads the values at a revision, of which 0 is the present one. They exist until the revision `filled`.
async fn check_values(cluster: &Cluster, at: u64, filled: u64) {
    let (now, found) = kv(cluster, "range", over(READ, json!({"revision": at.to_string()}))).await;
    let (found, exist) = (items(&found["kvs"]), at == filled || now == filled);
    assert_eq!(found.len(), if exist { READ.len() } else { 0 }, "at revision {now}");
    for (found, number) in found.iter().zip(READ) {
        assert!(found["key"] == key(number) && found["value"] == value(number), "key {number}");
    }
}

/// Counts and compares the keys until they are gone.
async fn count_until_gone(cluster: &Cluster, filled: u64) {
    let txn = json!({
        "compare": [{"key": key(0), "target": "VERSION", "result": "GREATER", "version": "0"}],
        "success": [{"request_range": over(0..KEYS, json!({"count_only": true}))}],
        "failure": [{"request_range": over(0..KEYS, json!({"count_only": true}))}],
    });
    loop {
        let (now, found) = kv(cluster, "txn", txn.clone()).await;
        let count = number(&found["responses"][0]["response_range"]["count"]);
        let expected = if now == filled { (true, KEYS as u64) } else { (false, 0) };
        assert_eq!((found["succeeded"] == true, count), expected, "at revision {now}");
        if count == 0 {
            return;
        }
        sleep(RETRY).await;
    }
}

/// Checks that the first events after a revision delete all these keys, in one response. Returns their revision.
async fn watch(cluster: &Cluster, keys: Range<usize>, after: u64) -> u64 {
    let has_previous = keys == READ;
    let create = json!({"start_revision": (after + 1).to_string(), "prev_kv": has_previous});
    let call = call("watch", &json!({"create_request": over(keys.clone(), create)}));
    let mut events = Value::Null;
    while events.is_null() {
        let mut line = Vec::new();
        let stream = exchange_while(&cluster.world, cluster.any_node(), call.request(), |chunk| {
            line.extend_from_slice(chunk);
            if line.ends_with(b"\n") {
                let mut response: Value = serde_json::from_slice(&line).unwrap();
                assert!(response["result"]["canceled"] != true, "{response}");
                events = response["result"]["events"].take();
                line.clear();
            }
            events.is_null()
        });
        drop(timeout(ATTEMPT_MAX, stream).await);
        sleep(RETRY).await;
    }
    let revision = &events[0]["kv"]["mod_revision"];
    assert_eq!(items(&events).len(), keys.len());
    for (event, number) in items(&events).iter().zip(keys) {
        assert_eq!(event["type"], "DELETE");
        assert_eq!(event["kv"], json!({"key": key(number), "mod_revision": revision}));
        assert!(!has_previous || event["prev_kv"]["value"] == value(number), "key {number}");
    }
    number(revision)
}

/// Begins the deletion, and returns its group. The client is gone then, so that the cluster has to complete it.
async fn begin_deletion(cluster: &Cluster) -> GroupId {
    let begun = async {
        loop {
            match deleting_group(cluster) {
                Some(group) => return group,
                None => sleep(Duration::from_millis(1)).await,
            }
        }
    };
    tokio::select! {
        biased;
        group = begun => group,
        done = kv(cluster, "deleterange", over(0..KEYS, json!({}))) => panic!("it took one entry: {done:?}"),
    }
}

#[test]
#[ignore = "long: writes, deletes and moves 68 MiB"]
fn a_large_deletion_is_one_revision_across_a_failover_and_a_split() {
    run_with(Plan { groups: 1, ..plan() }, async |cluster| {
        let choice = usize::try_from(cluster.world.plan.seed % 6).unwrap();
        let (layout, failure) = (["etcd", "kubernetes"][choice % 2], Failure::ALL[choice % 3]);
        let namespace = json!({"name": ETCD_NAMESPACE, "layout": layout});
        cluster.expect(201, &Call::post("/v1/namespaces", &namespace)).await;
        let mut filled = 0;
        for number in 0..KEYS {
            filled =
                kv(cluster, "put", json!({"key": key(number), "value": value(number)})).await.0;
        }
        let order = Call::new(Method::PUT, "/v1/cluster/resharding", r#"{"groups": 2}"#);
        cluster.expect(200, &order.header("content-type", "application/json")).await;
        let splits = || cluster.world.catalog().unwrap().running_operation().is_some();
        cluster.wait_until("the split begins", splits).await;
        let script = async {
            let group = begin_deletion(cluster).await;
            assert!(splits(), "the split has ended before the deletion");
            let outage = cluster.fail_leader(group.0, failure).await;
            cluster.wait_until("the new leader has it", || deleting_group(cluster).is_some()).await;
            cluster.end(outage);
            let put = kv(cluster, "put", json!({"key": key(KEYS)}));
            tokio::join!(put, check_values(cluster, 0, filled)).0.0
        };
        let (written, deleted, ()) = tokio::join!(
            script,
            watch(cluster, 0..KEYS, filled),
            count_until_gone(cluster, filled)
        );
        assert!(filled < deleted && deleted < written, "{filled}, {deleted}, {written}");
        cluster
            .wait_until("the split ends", || cluster.world.catalog().unwrap().data_groups() == 2)
            .await;
        assert_eq!(watch(cluster, READ, filled).await, deleted);
        check_values(cluster, filled, filled).await;
        check_values(cluster, 0, filled).await;
    });
}
