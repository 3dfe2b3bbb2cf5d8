//! A node returns after the log was purged, and its disk has no space for a second copy of its group.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tetrarch::consensus::{AwaitedCopy, GroupStatus, Groups};
use tetrarch::model::{GroupId, NodeId};
use tokio::time::{sleep, timeout};

use super::call::Call;
use super::cluster::{Cluster, Failure, Outage, RETRY};
use super::run_with;
use crate::simulation::plan::Plan;

const GROUP: GroupId = GroupId(1);
const VALUE_BYTES: usize = 24_000;
const KEYS: u64 = 100;
/// About half of what these keys take.
const FREE_BYTES: u64 = 1_300_000;
/// With this a copy takes about a second.
const LINK_BYTES_PER_S: u64 = 2_500_000;

fn plan() -> Plan {
    Plan {
        groups: 1,
        has_fixed_groups: true,
        segment_bytes: 256 << 10,
        checkpoint_after_bytes: 64 << 10,
        memtable_bytes: 64 << 10,
        keep_entries: 4,
        ..super::plan()
    }
}

fn groups(cluster: &Cluster, node: u64) -> Option<Arc<Groups>> {
    Some(Arc::clone(cluster.world.node_run(node)?.up()?.groups()))
}

fn status(cluster: &Cluster, node: u64) -> Option<GroupStatus> {
    Some(groups(cluster, node)?.group(GROUP)?.status())
}

fn awaited(cluster: &Cluster, node: u64) -> Option<AwaitedCopy> {
    groups(cluster, node)?.awaited_copies().remove(&GROUP)
}

async fn put(cluster: &Cluster, node: u64, key: u64) {
    let put = Call::put(&format!("/v1/ns/large/keys/{key}"), &"x".repeat(VALUE_BYTES));
    let response = cluster.decide_at(node, &put).await;
    assert!(response.status < 300, "{}", response.text());
}

/// Writes `before` keys, crashes a follower, and writes the other keys and more, until no log reaches back to it.
async fn leave_behind(cluster: &Cluster, before: u64) -> Outage {
    let settings = json!({"name": "large", "history": "0s"});
    cluster.expect(201, &Call::post("/v1/namespaces", &settings)).await;
    let leader = cluster.world.leader(GROUP.0).unwrap();
    let away = cluster.next_node(leader);
    for key in 0..before {
        put(cluster, leader, key).await;
    }
    wait_until_current(cluster, away).await;
    groups(cluster, away).unwrap().state().checkpoint(GROUP.0).unwrap();
    let outage = cluster.fail(away, Failure::Crash);
    let last = status(cluster, leader).unwrap().last;
    for key in before..KEYS {
        put(cluster, leader, key).await;
    }
    let others = [leader, cluster.next_node(away)];
    while others.iter().any(|node| status(cluster, *node).unwrap().purged <= last) {
        put(cluster, leader, 0).await;
        sleep(RETRY).await;
    }
    let disk = cluster.world.disk(away);
    disk.set_capacity(Some(disk.used_bytes() + FREE_BYTES));
    outage
}

async fn wait_until_current(cluster: &Cluster, node: u64) {
    let applied = |node| status(cluster, node)?.applied;
    let newest = cluster.nodes().filter_map(applied).max();
    cluster.wait_until("the node has caught up", || applied(node) >= newest).await;
}

async fn wait_for_copy_in_place(cluster: &Cluster, node: u64) {
    let is_receiving = || matches!(awaited(cluster, node), Some(AwaitedCopy::Receiving { .. }));
    cluster.wait_until("the node receives a copy", is_receiving).await;
    assert_eq!(status(cluster, node), None, "the old copy is still there");
}

async fn assert_has_all_keys(cluster: &Cluster, node: u64) {
    wait_until_current(cluster, node).await;
    cluster.wait_until("no copy is awaited", || awaited(cluster, node).is_none()).await;
    let bytes = groups(cluster, node).unwrap().state().group_bytes(GROUP.0);
    assert!(bytes >= KEYS * VALUE_BYTES as u64, "{bytes} bytes");
    let read = Call::get(&format!("/v1/ns/large/keys/{}?read=stale", KEYS - 1));
    assert_eq!(cluster.decide_at(node, &read).await.text().len(), VALUE_BYTES);
}

#[test]
fn copy_in_place_survives_crashes_of_the_receiver_and_the_leader() {
    run_with(plan(), async |cluster| {
        let outage = leave_behind(cluster, KEYS).await;
        let away = outage.node;
        for from in cluster.nodes().filter(|node| *node != away) {
            cluster.world.network.set_bandwidth(NodeId(from), NodeId(away), Some(LINK_BYTES_PER_S));
        }
        cluster.end(outage);
        wait_for_copy_in_place(cluster, away).await;
        cluster.end(cluster.fail(away, Failure::Crash));
        wait_for_copy_in_place(cluster, away).await;

        // The write needs the replica that has no rows.
        let leader = cluster.world.leader(GROUP.0).unwrap();
        let _outage = cluster.fail(leader, Failure::Crash);
        cluster.expect(201, &Call::put("/v1/ns/large/keys/new", "v")).await;
        assert_has_all_keys(cluster, away).await;
    });
}

#[test]
fn copy_that_cannot_fit_is_refused_until_there_is_space() {
    run_with(plan(), async |cluster| {
        let outage = leave_behind(cluster, KEYS / 10).await;
        let (away, disk) = (outage.node, cluster.world.disk(outage.node));
        let used = disk.used_bytes();
        cluster.end(outage);
        let lacks_space = || match awaited(cluster, away) {
            Some(AwaitedCopy::NoSpace { needed, available }) => needed > available,
            _ => false,
        };
        cluster.wait_until("the node refuses the copy", lacks_space).await;
        let leader = NodeId(cluster.world.leader(GROUP.0).unwrap());
        // The first attempt may send some of the files.
        sleep(Duration::from_secs(1)).await;
        let sent = cluster.world.network.bytes_sent(leader, NodeId(away));
        for _ in 0..100 {
            assert!(lacks_space() && disk.used_bytes() < used + FREE_BYTES / 2);
            sleep(RETRY).await;
        }
        let sent = cluster.world.network.bytes_sent(leader, NodeId(away)) - sent;
        assert!(sent < 10 * VALUE_BYTES as u64, "the refusals have cost {sent} bytes");
        assert!(status(cluster, away).unwrap().applied > Some(KEYS / 10), "the old copy is gone");

        disk.set_capacity(None);
        assert_has_all_keys(cluster, away).await;
    });
}

/// Leaves a follower behind, and writes more history than its disk can take.
async fn leave_behind_long_history(cluster: &Cluster) -> Outage {
    let outage = leave_behind(cluster, KEYS).await;
    let leader = cluster.world.leader(GROUP.0).unwrap();
    let settings = json!({"name": "busy", "history": "1h"});
    cluster.decide_at(leader, &Call::post("/v1/namespaces", &settings)).await;
    let overwrite = Call::put("/v1/ns/busy/keys/k", &"y".repeat(VALUE_BYTES));
    let others = || cluster.nodes().filter(|node| *node != outage.node);
    while others().any(|node| history_bytes(cluster, node) < 2 * FREE_BYTES) {
        assert!(cluster.decide_at(leader, &overwrite).await.status < 300);
    }
    outage
}

fn history_bytes(cluster: &Cluster, node: u64) -> u64 {
    groups(cluster, node).unwrap().state().disk_bytes(GROUP.0).1
}

#[test]
fn copy_leaves_out_a_history_that_does_not_fit() {
    run_with(plan(), async |cluster| {
        let outage = leave_behind_long_history(cluster).await;
        let away = outage.node;
        cluster.end(outage);
        assert_has_all_keys(cluster, away).await;
        assert!(history_bytes(cluster, away) < FREE_BYTES);
        assert!(history_bytes(cluster, cluster.next_node(away)) >= 2 * FREE_BYTES);
        // It must not take its history for complete.
        let state = groups(cluster, away).unwrap().state().clone();
        let before_absence = state.changes_within(GROUP.0, KEYS, (&[], None), 1);
        assert!(before_absence.unwrap().is_err());
    });
}

#[test]
fn writes_do_not_wait_for_a_history_that_does_not_fit() {
    run_with(plan(), async |cluster| {
        let outage = leave_behind_long_history(cluster).await;
        cluster.end(outage);
        let _outage = cluster.fail(cluster.world.leader(GROUP.0).unwrap(), Failure::Crash);
        let write = Call::put("/v1/ns/large/keys/new", "v");
        // Ten refusals take longer.
        let written = timeout(Duration::from_secs(20), cluster.expect(201, &write)).await;
        assert!(written.is_ok(), "the write waits for the replica without space");
    });
}
