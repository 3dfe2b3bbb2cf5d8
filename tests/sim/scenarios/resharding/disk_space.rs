//! Reshardings and retired parents stay within the disk budget.

use std::time::Duration;

use serde_json::{Value, json};
use tetrarch::model::GroupId;
use tetrarch::runtime::Env;
use tetrarch::storage::budget::DiskPressure;
use tetrarch::storage::{Disk, OpenMode};
use tetrarch_recovery::{KeySelection, NodeDirectory, RecoveryPlan, RecoveryRequest};
use tokio::time::sleep;

use super::{Call, Cluster, Failure, PAUSE, key_path, order, plan, run_with, wait_for_groups};
use crate::simulation::plan::Plan;
use crate::simulation::swarm::lost_disks::copy_to_directory;

const PARENT: GroupId = GroupId(1);
const KEYS: u64 = 40;
const BYTES: u64 = KEYS * 30_000;

fn small(nodes: u64) -> Plan {
    let (segment_bytes, checkpoint_after_bytes) = (512 << 10, 64 << 10);
    Plan {
        nodes,
        replicas: nodes,
        groups: 1,
        segment_bytes,
        checkpoint_after_bytes,
        memtable_bytes: 64 << 10,
        ..plan()
    }
}

async fn fill(cluster: &Cluster, history: &str) {
    cluster
        .expect(201, &Call::post("/v1/namespaces", &json!({"name": "large", "history": history})))
        .await;
    for key in 0..KEYS {
        cluster
            .expect(201, &Call::put(&format!("/v1/ns/large/keys/{key}"), &"x".repeat(30_000)))
            .await;
    }
}

async fn split(cluster: &Cluster) {
    order(cluster, 2).await;
    wait_for_groups(cluster, 2).await;
}

async fn wait_for_overview(cluster: &Cluster, holds: impl Fn(&Value) -> bool) {
    while !holds(&cluster.expect(200, &Call::get("/v1/cluster/overview")).await.json()) {
        sleep(PAUSE * 5).await;
    }
}

fn retired_bytes(overview: &Value) -> u64 {
    overview["disks"][0]["retired_bytes"].as_u64().unwrap()
}

fn leave_free(cluster: &Cluster, bytes: u64) {
    let disk = cluster.world.disk(1);
    disk.set_capacity(Some(disk.used_bytes() + bytes));
}

#[test]
fn resharding_waits_for_capacity_and_an_abort_frees_its_space() {
    run_with(small(1), async |cluster| {
        let says = |field: &'static str, text: &'static str| {
            move |all: &Value| all["resharding"][field].as_str().is_some_and(|it| it.contains(text))
        };
        fill(cluster, "1h").await;
        // A quiet log has given its space back.
        sleep(Duration::from_secs(45)).await;
        // Twice the keys are free, but not beside the reserve.
        leave_free(cluster, 5 * BYTES / 2);
        order(cluster, 2).await;
        wait_for_overview(cluster, says("waits_for", "beside its reserve")).await;
        cluster.world.disk(1).set_capacity(None);
        while cluster.world.catalog().unwrap().running_operation().is_none() {
            sleep(Duration::from_millis(1)).await;
        }
        let node = cluster.world.node_run(1).unwrap().up().unwrap();
        leave_free(
            cluster,
            node.groups().disk_usage().reserved + cluster.world.plan.segment_bytes * 5 / 2,
        );
        let history = node.groups().disk_usage().history;
        wait_for_overview(cluster, says("last_abort", "no room")).await;
        wait_for_overview(cluster, |all| {
            all["disks"][0]["resharding_bytes"] == 0 && retired_bytes(all) == 0
        })
        .await;
        cluster.expect(201, &Call::put(&key_path("small"), "v")).await;
        assert!(history > BYTES / 2 && node.groups().disk_usage().history >= history);
        cluster.world.disk(1).set_capacity(None);
        wait_for_groups(cluster, 2).await;
    });
}

#[test]
fn retired_parent_keeps_only_the_namespaces_with_a_history() {
    run_with(small(1), async |cluster| {
        fill(cluster, "1m").await;
        let mut next_pages = Vec::new();
        for namespace in ["large", "default"] {
            let path = format!("/v1/ns/{namespace}/keys");
            for key in ["a", "b"] {
                cluster.expect(201, &Call::put(&format!("{path}/{key}"), "old")).await;
            }
            let first =
                cluster.expect(200, &Call::get(&format!("{path}?limit=1&snapshot=1"))).await.json();
            next_pages.push(Call::get(&format!(
                "{path}?limit=1&snapshot=1&cursor={}",
                first["next"].as_str().unwrap()
            )));
        }
        split(cluster).await;
        cluster.expect(204, &Call::put(&key_path("b"), "new")).await;
        wait_for_overview(cluster, |all| retired_bytes(all) > BYTES).await;
        cluster.expect(200, &next_pages[0]).await;
        let node = cluster.world.node_run(1).unwrap().up().unwrap();
        while node.groups().state().disk_bytes(PARENT.0).0 > BYTES / 10 {
            sleep(PAUSE).await;
        }
        cluster.expect(410, &next_pages[0]).await;
        assert_eq!(cluster.expect(200, &next_pages[1]).await.json()["items"][0]["value"], "old");
    });
}

/// Recovers from copies of these disks; returns the notes, and the numbers of keys in `large` and in `default`.
fn recover(cluster: &Cluster, nodes: &[u64]) -> (String, [u64; 2]) {
    let copies: Vec<_> =
        nodes.iter().map(|id| copy_to_directory(cluster.world.disk(*id))).collect();
    let (new, env) = (tempfile::tempdir().unwrap(), Env::system());
    let from = copies.iter().map(|copy| copy.path().to_owned()).collect();
    let request = RecoveryRequest { from, data_dir: new.path().to_owned(), node: None };
    let plan = RecoveryPlan::new(request, &env).unwrap();
    plan.write().unwrap();
    let directory = NodeDirectory::open(new.path(), &env).unwrap();
    let mut keys = [0, 0];
    directory
        .for_each_key(&KeySelection::default(), &mut |key| {
            keys[usize::from(key.namespace == "default")] += 1;
        })
        .unwrap();
    (plan.report().notes.join("\n"), keys)
}

#[test]
fn recovery_names_the_keys_that_a_purged_parent_lacks() {
    run_with(Plan { replicas: 1, ..small(2) }, async |cluster| {
        fill(cluster, "1m").await;
        for key in 0..KEYS {
            cluster.expect(201, &Call::put(&key_path(&key.to_string()), "v")).await;
        }
        let host = cluster.world.leader(PARENT.0).unwrap();
        split(cluster).await;
        let node = cluster.world.node_run(host).unwrap().up().unwrap();
        while node.groups().state().disk_bytes(PARENT.0).0 > BYTES / 10 {
            sleep(PAUSE).await;
        }
        let (notes, keys) = recover(cluster, &[1, 2]);
        assert!(keys == [KEYS; 2] && !notes.contains("MISSING"), "{keys:?}: {notes}");
        // One child is lost with the other node.
        let (notes, [large, default]) = recover(cluster, &[host]);
        assert!((1..KEYS).contains(&large) && default == KEYS, "{large}, {default}: {notes}");
        assert!(notes.contains("NAMESPACE large ARE MISSING"), "{notes}");
        assert!(!notes.contains("NAMESPACE default"), "{notes}");
    });
}

#[test]
fn retired_parent_makes_capacity_on_a_full_disk() {
    run_with(small(3), async |cluster| {
        fill(cluster, "1h").await;
        split(cluster).await;
        wait_for_overview(cluster, |all| retired_bytes(all) > BYTES).await;
        leave_free(cluster, 0);
        wait_for_overview(cluster, |all| retired_bytes(all) == 0).await;
    });
}

#[test]
fn long_history_outlasts_one_full_disk() {
    run_with(small(3), async |cluster| {
        fill(cluster, "7d").await;
        split(cluster).await;
        wait_for_overview(cluster, |all| retired_bytes(all) > BYTES).await;
        leave_free(cluster, 0);
        let (node, mut scarce_seconds) = (cluster.world.node_run(1).unwrap().up().unwrap(), 0);
        for _ in 0..30 {
            sleep(Duration::from_secs(1)).await;
            scarce_seconds += u32::from(node.groups().disk_pressure() >= DiskPressure::Scarce);
        }
        // After 5 s a node asks to drop the parent.
        assert!(scarce_seconds > 5, "the disk was scarce for only {scarce_seconds} s");
        cluster.world.disk(1).set_capacity(None);
        let all = cluster.expect(200, &Call::get("/v1/cluster/overview")).await.json();
        assert_eq!(all["resharding"]["retired"], json!([PARENT.0]));
    });
}

#[test]
fn single_node_starts_with_a_damaged_retired_parent() {
    run_with(small(1), async |cluster| {
        fill(cluster, "1h").await;
        split(cluster).await;
        sleep(Duration::from_secs(2)).await;
        let (outage, disk) = (cluster.fail(1, Failure::Crash), cluster.world.disk(1));
        let mut files = disk.paths().into_iter().filter(|path| path.starts_with("checkpoints/g1"));
        let rows = files.find(|path| path.extension().is_some_and(|it| it == "rows")).unwrap();
        disk.open(&rows, OpenMode::ReadWrite).unwrap().set_len(10).unwrap();
        cluster.end(outage);
        cluster.expect(200, &Call::get("/v1/ns/large/keys/0")).await;
        cluster.wait_until("the parent is dropped", || !disk.paths().contains(&rows)).await;
    });
}
