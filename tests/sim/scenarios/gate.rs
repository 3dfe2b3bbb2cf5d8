//! A cluster whose catalog has the format of an old release serves nothing until all nodes have reported their formats,
//! or an operator has left out the dead ones. The seed draws the old format, and the crashes below the gate.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tetrarch::model::GroupId;
use tetrarch::placement::{CATALOG_FORMAT, SERVING_FORMAT_MIN};
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::{Cluster, RETRY};
use super::{CHECK_EVERY, plan, run, run_with};
use crate::simulation::copies::Snapshots;
use crate::simulation::observer::Observer;
use crate::simulation::old_format::{self, NODE_REPORT};
use crate::simulation::plan::{CrashKind, Plan};

const FINALIZE: &str = "/v1/cluster/finalize";

/// Replaces the cluster of a scenario with one in an old format, in which [`NODE_REPORT`] is closed.
async fn old_cluster(usual: &Cluster) -> Cluster {
    usual.nodes().for_each(|node| usual.world.crash(node, CrashKind::Kill));
    let world = Snapshots::empty().at_same_addresses(&usual.world, Duration::ZERO);
    world.network.close_channel(NODE_REPORT);
    drop(tokio::spawn(Observer::new(Arc::clone(&world)).run(CHECK_EVERY)));
    let cluster = Cluster::start_nodes(Arc::clone(&world));
    old_format::found(&world, 1 + world.random_below(SERVING_FORMAT_MIN - 1)).await;
    let all_know_it = || cluster.nodes().all(|node| format_at(&cluster, node).is_some());
    cluster.wait_until("all nodes have the old catalog", all_know_it).await;
    cluster
}

fn format_at(cluster: &Cluster, node: u64) -> Option<u64> {
    let catalog = cluster.world.node_run(node)?.up()?.groups().catalog().borrow().clone()?;
    Some(catalog.format())
}

async fn wait_for_format(cluster: &Cluster, nodes: &[u64], format: u64) {
    let have_it = || nodes.iter().all(|node| format_at(cluster, *node) == Some(format));
    cluster.wait_until(&format!("nodes {nodes:?} have format {format}"), have_it).await;
}

/// Waits until a node gives this advice, and asserts that it is alive and serves nothing.
async fn assert_below_gate(cluster: &Cluster, node: u64, advice: &str) {
    for call in
        [Call::get("/readyz"), Call::put(&key_path("k"), "refused"), Call::get("/v1/cluster")]
    {
        loop {
            if let Some(response) = cluster.send_once(node, &call).await {
                // A node that has lost power may not know its catalog yet, and shows its status.
                let has_catalog = format_at(cluster, node).is_some();
                if has_catalog && response.text().contains(advice) {
                    assert_eq!(response.status, 503, "{call}: {}", response.text());
                    assert_eq!(response.json()["outcome"], "not_applied");
                    break;
                }
            }
            sleep(RETRY).await;
        }
    }
    assert_eq!(cluster.decide_at(node, &Call::get("/livez")).await.status, 200);
    let running = cluster.world.node_run(node).unwrap().up().unwrap();
    let open: Vec<GroupId> = running.groups().all().iter().map(|group| group.id()).collect();
    assert_eq!(open, [GroupId::SYSTEM]);
}

/// Cuts the power of these nodes a few times, mostly that of the leader of group 0, and starts them again.
async fn crash_at_random(cluster: &Cluster, nodes: &[u64]) {
    let world = &cluster.world;
    for _ in 0..3 {
        let drawn = nodes[usize::try_from(world.random_below(nodes.len() as u64)).unwrap()];
        let node = world.leader(0).filter(|_| world.random_below(3) > 0).unwrap_or(drawn);
        world.crash(node, CrashKind::Power);
        sleep(Duration::from_millis(world.random_below(1_500))).await;
        world.start_node(node);
        sleep(Duration::from_millis(world.random_below(1_500))).await;
    }
}

/// Asserts that no refused write has had an effect, and that the cluster works.
async fn assert_serves(cluster: &Cluster) {
    cluster.expect(404, &Call::get(&key_path("k"))).await;
    cluster.expect(201, &Call::put(&key_path("k"), "served")).await;
    assert_eq!(cluster.world.violation(), None);
}

#[test]
fn old_cluster_serves_once_all_nodes_have_answered() {
    run(async |usual| {
        let cluster = &old_cluster(usual).await;
        cluster.world.crash(3, CrashKind::Power);
        cluster.world.network.open_channel(NODE_REPORT);
        crash_at_random(cluster, &[1, 2]).await;
        for node in [1, 2] {
            assert_below_gate(cluster, node, "node 3 does not answer").await;
        }

        cluster.world.start_node(3);
        crash_at_random(cluster, &[1, 2, 3]).await;
        wait_for_format(cluster, &[1, 2, 3], SERVING_FORMAT_MIN).await;
        assert_serves(cluster).await;
        cluster.expect(200, &Call::post(FINALIZE, &json!({}))).await;
        wait_for_format(cluster, &[1, 2, 3], CATALOG_FORMAT).await;
    });
}

#[test]
fn operator_leaves_out_several_dead_nodes() {
    run_with(Plan { nodes: 5, replicas: 5, ..plan() }, async |usual| {
        let cluster = &old_cluster(usual).await;
        cluster.world.crash(4, CrashKind::Kill);
        cluster.world.crash(5, CrashKind::Kill);
        cluster.world.network.open_channel(NODE_REPORT);
        crash_at_random(cluster, &[1, 2, 3]).await;
        for node in [1, 2, 3] {
            assert_below_gate(cluster, node, "cluster finalize --without 4,5`").await;
        }

        let refused = cluster.expect(409, &Call::post(FINALIZE, &json!({"without": 4}))).await;
        assert!(refused.text().contains("node 5 does not answer"), "{}", refused.text());
        cluster.expect(200, &Call::post(FINALIZE, &json!({"without": [4, 5]}))).await;
        wait_for_format(cluster, &[1, 2, 3], CATALOG_FORMAT).await;
        assert_serves(cluster).await;

        // A node that was only thought to be dead passes the gate by the log.
        cluster.world.start_node(4);
        wait_for_format(cluster, &[4], CATALOG_FORMAT).await;
        assert_eq!(cluster.decide_at(4, &Call::get(&key_path("k"))).await.text(), "served");
    });
}
