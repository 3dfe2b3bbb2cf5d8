//! A wrong row at one replica is reported, and nothing else is.

use bytes::Bytes;
use serde_json::{Value, json};
use tetrarch::model::rows::data_key;
use tetrarch::storage::Effect;
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure, RETRY};
use super::{plan, run_checking, with_clients};

/// Changes the row of a key at one node, as a memory error would; returns what it was.
fn replace_row(
    cluster: &Cluster,
    node: u64,
    group: u64,
    key: &str,
    row: Option<Bytes>,
) -> Option<Bytes> {
    let key = data_key(cluster.world.catalog().unwrap().namespaces["default"].id, key.as_bytes());
    let state = cluster.world.node_run(node).unwrap().up().unwrap().groups().state().clone();
    let before = state.get(group, &key).unwrap();
    let changed = state.apply(group, |applying| {
        applying.put_effects(before.index + 1, vec![Effect::plain(key, row)]);
        Ok(())
    });
    changed.unwrap();
    before.value
}

/// Compares a group, with each page at the next of these nodes.
async fn verify(cluster: &Cluster, group: u64, nodes: &[u64]) -> Value {
    let mut request = json!({"group": group});
    for node in nodes.iter().cycle() {
        let call = Call::post("/v1/cluster/verify", &request);
        let page = cluster.send(*node, &call).await.unwrap().json();
        if page["cursor"].is_null() {
            return page["groups"][0].clone();
        }
        request["cursor"] = page["cursor"].clone();
    }
    unreachable!("there is a node")
}

async fn overview_until(cluster: &Cluster, holds: impl Fn(&Value) -> bool) -> Value {
    loop {
        let overview = cluster.decide_at(1, &Call::get("/v1/cluster/overview")).await.json();
        if holds(&overview) {
            return overview;
        }
        sleep(RETRY * 5).await;
    }
}

#[test]
fn wrong_row_is_reported_until_it_is_repaired() {
    run_checking(plan(), None, async |cluster| {
        for key in 0..40 {
            cluster.expect(201, &Call::put(&key_path(&format!("k{key}")), "v")).await;
        }
        let group = cluster.group_of("k25").await;
        assert_eq!(verify(cluster, group, &[1]).await["state"], "equal");
        let row = replace_row(cluster, 2, group, "k25", None);

        let overview = overview_until(cluster, |found| found["health"] == "critical").await;
        let problem = &overview["problems"][0];
        assert_eq!(
            (&problem["code"], &problem["group"]),
            (&json!("replicas_differ"), &json!(group))
        );
        let found = verify(cluster, group, &[1, 2, 3]).await;
        assert_eq!(found["state"], "diverged");
        assert_eq!(found["difference"]["sets"], json!([[1, 3], [2]]));
        assert_eq!(found["difference"]["key"], "k25");
        let metric = format!("tetrarch_group_diverged{{group=\"{group}\"}}");
        for node in cluster.nodes() {
            assert_eq!(cluster.metric(node, &metric).await, Some(1));
            assert_eq!(cluster.send(node, &Call::get("/readyz")).await.unwrap().status, 200);
        }

        // Neither a restart nor a comparison without the wrong replica ends the alarm.
        cluster.recover(cluster.fail(3, Failure::Crash)).await;
        let outage = cluster.fail(2, Failure::Partition);
        let found = verify(cluster, group, &[1, 3]).await;
        assert_eq!((&found["state"], &found["nodes"]), (&json!("incomplete"), &json!([1, 3])));
        assert_eq!(cluster.metric(3, &metric).await, Some(1));
        cluster.recover(outage).await;

        let order = Call::put("/v1/cluster/resharding", r#"{"groups":2}"#);
        cluster.expect(200, &order).await;
        let waits = |found: &Value| found["resharding"].to_string().contains("have diverged");
        overview_until(cluster, waits).await;

        assert_eq!(replace_row(cluster, 2, group, "k25", row), None, "nothing was overwritten");
        overview_until(cluster, |found| found["health"] != "critical").await;
        cluster
            .wait_until("the groups are merged", || {
                cluster.world.catalog().unwrap().groups.len() == 3
            })
            .await;
    });
}

#[test]
fn replicas_are_compared_beside_writes() {
    run_checking(plan(), None, async |cluster| {
        let group = cluster.group_of("%7Ba%7D").await;
        // More than one step reads.
        for key in 0..6 {
            let value = "v".repeat(900_000);
            cluster.expect(201, &Call::put(&key_path(&format!("%7Ba%7D{key}")), &value)).await;
        }
        let writer = async |number: u64| {
            for round in 0..=u64::MAX {
                let path = key_path(&format!("%7Ba%7D{number}/{}", round % 7));
                let call = if round % 3 == 0 { Call::delete(&path) } else { Call::put(&path, "v") };
                cluster.decide(&call).await;
            }
        };
        let script = async {
            for _ in 0..10 {
                let found = verify(cluster, group, &[1, 2, 3]).await;
                assert_eq!(found["state"], "equal", "{found}");
            }
            replace_row(cluster, 3, group, "{a}5", None).unwrap();
            let found = verify(cluster, group, &[1, 2, 3]).await;
            assert_eq!(found["difference"]["key"], "{a}5", "{found}");
        };
        with_clients((0..6).map(writer), script).await;
    });
}
