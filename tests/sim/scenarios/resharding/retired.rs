//! The history of retired parents outlasts the nodes that had it, and ends when its time is over.

use std::sync::Arc;
use std::time::Duration;

use axum::http::Method;
use serde_json::json;
use tetrarch::model::{GroupId, NodeId};
use tetrarch::placement::NodeState;
use tetrarch::placement::limits::NODE_GONE_MS;
use tokio::time::{Instant, sleep};

use super::{Call, Cluster, Failure, PAUSE, key_path, order, plan, run_with, wait_for_groups};
use crate::scenarios::CHECK_EVERY;
use crate::simulation::node_run::NodeRun;
use crate::simulation::observer::DIGEST_EVERY;
use crate::simulation::plan::Plan;

/// The group with which the clusters of these scenarios are founded.
const FIRST: GroupId = GroupId(1);

/// Writes a key in each generation of groups, and returns the nodes of the first group.
async fn write_and_reshard(cluster: &Cluster, numbers: &[u64]) -> Vec<NodeId> {
    cluster.expect(201, &Call::put(&key_path("key"), "0")).await;
    for (done, groups) in (1..).zip(numbers) {
        order(cluster, *groups).await;
        wait_for_groups(cluster, *groups).await;
        cluster.expect(204, &Call::put(&key_path("key"), &format!("{done}"))).await;
    }
    cluster.world.catalog().unwrap().retired(FIRST).unwrap().0.replicas.clone()
}

async fn remove(cluster: &Cluster, node: NodeId) {
    cluster.expect(200, &Call::post("/v1/cluster/remove", &json!({"node": node.0}))).await;
}

async fn shorten_history(cluster: &Cluster) {
    let call = Call::new(Method::PATCH, "/v1/namespaces/default", r#"{"history":"1m"}"#);
    cluster.expect(200, &call.header("content-type", "application/json")).await;
}

fn is_removed(cluster: &Cluster, node: NodeId) -> bool {
    cluster.world.catalog().unwrap().nodes[&node].state == NodeState::Removed
}

fn watch(since: &str) -> Call {
    let call = Call::get(&format!("/v1/ns/default/watch?prefix=key&since={since}"));
    // The default time of a request, which suffices to notice and bypass a lagging replica.
    let time = Duration::from_secs(5);
    call.header("prefer", "wait=5").timeout(time).wait(time)
}

/// Checks that a node shows all values of the key, from the first one on.
async fn check_history(cluster: &Cluster, node: u64, values: usize) {
    let (mut since, mut seen) = ("start".to_owned(), 0);
    while seen < values {
        let polled = cluster.send(node, &watch(&since)).await.expect("the watch is served");
        assert_eq!(polled.status, 200, "{}", polled.text());
        let polled = polled.json();
        for event in polled["events"].as_array().unwrap() {
            assert_eq!(event["value"], seen.to_string(), "at node {node}");
            seen += 1;
        }
        polled["cursor"].as_str().unwrap().clone_into(&mut since);
    }
}

/// Waits until the status says that a change waits for this, and returns all that it says.
async fn wait_for_cause(cluster: &Cluster, cause: &str) -> String {
    loop {
        let status = cluster.decide(&Call::get("/v1/cluster")).await.json();
        let text = status["placement"]["waits_for"].as_str().unwrap_or_default();
        if text.contains(cause) {
            return text.to_owned();
        }
        sleep(PAUSE).await;
    }
}

#[test]
fn history_moves_off_nodes_that_leave() {
    run_with(Plan { nodes: 6, groups: 1, ..plan() }, async |cluster| {
        // The second generation of parents has no log from its beginning, and moves as checkpoints.
        let holders = write_and_reshard(cluster, &[2, 3]).await;
        for node in holders {
            remove(cluster, node).await;
            cluster.wait_until("the node is removed", || is_removed(cluster, node)).await;
            for (member, _) in cluster.world.catalog().unwrap().present_nodes() {
                check_history(cluster, member.0, 3).await;
            }
        }
    });
}

#[test]
fn last_copy_of_a_history_stays_until_the_history_is_shortened() {
    run_with(Plan { nodes: 7, groups: 1, ..plan() }, async |cluster| {
        let holders = write_and_reshard(cluster, &[2]).await;
        // The serving groups and the catalog must outlast two nodes of the parent.
        let catalog = cluster.world.catalog().unwrap();
        let mut free = cluster.nodes().filter(|node| !holders.contains(&NodeId(*node))).rev();
        for (group, entry) in catalog.groups.iter().filter(|(id, _)| **id != GroupId::SYSTEM) {
            if holders[..2].iter().all(|node| entry.replicas.contains(node)) {
                let body = json!({"group": group.0, "from": holders[0].0, "to": free.next()});
                cluster.expect(200, &Call::post("/v1/cluster/move", &body)).await;
                let has_moved = || cluster.world.catalog().unwrap().change_of(*group).is_none();
                cluster.wait_until("the replica has moved", has_moved).await;
            }
        }
        let _outages = [0, 1].map(|at| cluster.fail(holders[at].0, Failure::Crash));
        remove(cluster, holders[2]).await;
        let text = wait_for_cause(cluster, "`tetrarch ns set default --history TIME`").await;
        assert!(!text.contains("--drop-writes"), "a copy is left: {text}");
        check_history(cluster, cluster.world.leader(0).unwrap(), 2).await;
        assert!(!is_removed(cluster, holders[2]));
        shorten_history(cluster).await;
        sleep(cluster.world.catalog().unwrap().longest_history()).await;
        cluster.wait_until("the node is removed", || is_removed(cluster, holders[2])).await;
    });
}

#[test]
fn history_without_a_copy_ends_only_when_it_is_given_up() {
    run_with(Plan { replicas: 1, has_eventual_namespace: false, ..plan() }, async |cluster| {
        cluster.expect(201, &Call::put(&key_path("key"), "0")).await;
        let old = cluster.expect(200, &watch("start")).await.json();
        order(cluster, 1).await;
        wait_for_groups(cluster, 1).await;
        cluster.expect(204, &Call::put(&key_path("key"), "1")).await;
        let catalog = cluster.world.catalog().unwrap();
        let holder = |parent| (parent, catalog.retired(parent).unwrap().0.replicas[0]);
        let (_, serving) = catalog.groups.last_key_value().unwrap();
        let mut parents = (1..=3).map(GroupId).map(holder);
        let (parent, dead) = parents.find(|(_, node)| !serving.replicas.contains(node)).unwrap();
        // The observer must read that the parent has given up its slots, while the only replica lives.
        sleep(CHECK_EVERY * u32::try_from(DIGEST_EVERY + 1).unwrap()).await;
        let _outage = cluster.fail(dead.0, Failure::Crash);
        remove(cluster, dead).await;
        wait_for_cause(cluster, &format!("--drop-writes` for node {dead} deletes")).await;
        sleep(Duration::from_millis(2 * NODE_GONE_MS)).await;
        assert!(!is_removed(cluster, dead) && !cluster.world.catalog().unwrap().is_dropped(parent));

        let give_up = json!({"node": dead.0, "drop_writes": true});
        cluster.expect(200, &Call::post("/v1/cluster/remove", &give_up)).await;
        cluster.wait_until("the node is removed", || is_removed(cluster, dead)).await;
        let gone = cluster.expect(410, &watch(old["cursor"].as_str().unwrap())).await;
        assert!(gone.text().contains("was given up"), "{}", gone.text());
        let kept = cluster.expect(200, &watch(gone.json()["restart"].as_str().unwrap())).await;
        assert_eq!(kept.json()["events"][0]["value"], "1");
    });
}

#[test]
fn age_of_a_parent_outlasts_the_leader_of_the_system_group() {
    run_with(Plan { groups: 1, ..plan() }, async |cluster| {
        shorten_history(cluster).await;
        write_and_reshard(cluster, &[2]).await;
        let retired_at = Instant::now();
        let kept = cluster.world.catalog().unwrap().longest_history();
        sleep(kept * 3 / 4).await;
        let _outage = cluster.fail_leader(0, Failure::Crash).await;
        let is_dropped = || cluster.world.catalog().unwrap().is_dropped(FIRST);
        cluster.wait_until("the parent is dropped", is_dropped).await;
        let age = retired_at.elapsed();
        assert!((kept * 9 / 10..kept * 5 / 4).contains(&age), "it was kept for {age:?}");
    });
}

/// Watches at a node while it slowly receives a parent.
fn watch_at_the_receiver_of(parent: GroupId) {
    run_with(Plan { nodes: 4, groups: 1, ..plan() }, async |cluster| {
        let large = "v".repeat(256 << 10);
        for groups in [2, 1] {
            // Writes after its retirement do not make the parent larger.
            let is_retired = cluster.world.catalog().unwrap().retired(parent).is_some();
            let count = if is_retired { 0 } else { 48 };
            for at in 0..count {
                cluster.decide(&Call::put(&key_path(&format!("large/{at}")), &large)).await;
            }
            cluster.decide(&Call::put(&key_path("key"), &format!("{}", 2 - groups))).await;
            order(cluster, groups).await;
            wait_for_groups(cluster, groups).await;
        }
        let slow =
            Call::new(Method::PATCH, "/v1/cluster/settings", r#"{"copy_bytes_per_s":1048576}"#);
        cluster.expect(200, &slow.header("content-type", "application/json")).await;
        let catalog = cluster.world.catalog().unwrap();
        let holders = &catalog.retired(parent).unwrap().0.replicas;
        let to = cluster.nodes().find(|node| !holders.contains(&NodeId(*node))).unwrap();
        let body = json!({"group": parent.0, "from": holders[1].0, "to": to});
        cluster.expect(200, &Call::post("/v1/cluster/move", &body)).await;
        let receiver = cluster.world.node_run(to).unwrap().up().unwrap();
        cluster.wait_until("the copy begins", || receiver.groups().group(parent).is_some()).await;
        check_history(cluster, to, 2).await;
        let is_moving = || cluster.world.catalog().unwrap().change_of(parent).is_some();
        assert!(is_moving(), "the watch has waited for the copy of group {parent}");
        cluster.wait_until("the replica has moved", || !is_moving()).await;
        check_history(cluster, to, 2).await;
    });
}

#[test]
fn node_serves_a_history_whose_log_it_is_receiving() {
    watch_at_the_receiver_of(FIRST);
}

#[test]
fn node_serves_a_history_whose_checkpoint_it_is_receiving() {
    watch_at_the_receiver_of(GroupId(2));
}

#[test]
fn cursor_of_a_dropped_parent_restarts_at_the_oldest_change() {
    run_with(Plan { groups: 1, ..plan() }, async |cluster| {
        shorten_history(cluster).await;
        cluster.expect(201, &Call::put(&key_path("key"), "0")).await;
        let old = cluster.expect(200, &watch("start")).await.json();
        order(cluster, 2).await;
        wait_for_groups(cluster, 2).await;
        sleep(cluster.world.catalog().unwrap().longest_history() / 2).await;
        cluster.expect(204, &Call::put(&key_path("key"), "1")).await;
        order(cluster, 3).await;
        wait_for_groups(cluster, 3).await;
        let is_dropped = |run: Arc<NodeRun>| run.up().unwrap().groups().group(FIRST).is_none();
        let are_dropped = || cluster.world.node_runs().into_iter().all(is_dropped);
        cluster.wait_until("the first parent is dropped", are_dropped).await;
        let gone = cluster.expect(410, &watch(old["cursor"].as_str().unwrap())).await.json();
        let kept = cluster.expect(200, &watch(gone["restart"].as_str().unwrap())).await.json();
        assert_eq!(kept["events"][0]["value"], "1");
    });
}

#[test]
fn new_scan_begins_again_if_its_group_was_dropped() {
    run_with(Plan { groups: 1, ..plan() }, async |cluster| {
        shorten_history(cluster).await;
        let outage = cluster.fail(3, Failure::Pause);
        write_and_reshard(cluster, &[2]).await;
        sleep(cluster.world.catalog().unwrap().longest_history()).await;
        let is_dropped = || cluster.world.catalog().unwrap().is_dropped(FIRST);
        cluster.wait_until("the parent is dropped", is_dropped).await;
        cluster.end(outage);
        let scan = Call::get("/v1/ns/default/keys?snapshot=1").timeout(Duration::from_secs(20));
        let page = cluster.decide_at(3, &scan).await;
        assert_eq!(page.json()["items"][0]["value"], "1", "{}", page.text());
    });
}
