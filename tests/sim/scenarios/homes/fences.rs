//! A region is cut off when its home has a fence, and the system group has not brought it the catalog of that fence.

use std::future::pending;

use serde_json::json;
use tetrarch::model::{GroupId, OWNED_KEY, Ownership};

use super::{
    ABROAD, HOME, ORDERS, change, create_home, nodes_in, order_path, regions, text_of, voters,
};
use crate::scenarios::call::Call;
use crate::scenarios::cluster::{Cluster, Failure};
use crate::scenarios::run_with;
use crate::simulation::faults::cut_off_zone;
use crate::simulation::plan::Plan;
use crate::simulation::swarm::features::access;

const SYSTEM: u64 = 0;

/// Creates the home in a zone that does not lead the system group. Returns the zone and the group.
async fn create_distant_home(cluster: &Cluster) -> (&'static str, u64) {
    cluster.wait_for_preferred_leaders().await;
    let leader = cluster.world.leader(SYSTEM).unwrap();
    let zone = if cluster.world.plan.zone(leader) == HOME { ABROAD } else { HOME };
    (zone, create_home(cluster, ORDERS, zone).await)
}

/// Returns the highest minimum epoch that a replica of a group has applied.
fn min_epoch(cluster: &Cluster, group: u64) -> u64 {
    let nodes = cluster.world.node_runs().into_iter().filter_map(|run| run.up());
    let rows = nodes.filter_map(|node| node.groups().get(GroupId(group), OWNED_KEY).ok()?.value);
    rows.map(|row| Ownership::decode(&row).unwrap().epoch).max().unwrap()
}

/// Cuts a zone off from the leader of the system group, and sends a change through another node. Returns as soon as the
/// home in that zone has its fence.
async fn fence_without_system_group(cluster: &Cluster, zone: &str, group: u64, change: &Call) {
    let (region, leader) = (nodes_in(cluster, zone), cluster.world.leader(SYSTEM).unwrap());
    let sender = cluster.nodes().find(|node| *node != leader && !region.contains(node)).unwrap();
    for node in &region {
        cluster.cut_without_relay(leader, *node);
        cluster.cut_without_relay(*node, leader);
    }
    let before = cluster.world.catalog().unwrap().epoch;
    let send = async {
        cluster.send_once(sender, change).await;
        pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = cluster.wait_until("the home has the fence", || min_epoch(cluster, group) > before) => {}
        () = send => {}
    }
    let fence = min_epoch(cluster, group);
    for node in region.iter().filter_map(|node| cluster.world.node_run(*node)?.up()) {
        assert!(node.groups().applied_epoch() < fence, "the system group has brought the catalog");
    }
}

async fn assert_serves(cluster: &Cluster, node: u64) {
    let key = order_path(&format!("at-{node}"));
    let written = cluster.decide_at(node, &Call::put(&key, "v")).await;
    assert!(written.status < 300, "the home refuses node {node}: {}", written.text());
    assert_eq!(cluster.decide_at(node, &Call::get(&key)).await.text(), "v");
    let readiness = Call::get(&format!("/readyz?ns={ORDERS}"));
    assert_eq!(cluster.decide_at(node, &readiness).await.status, 200);
}

#[test]
fn home_serves_when_its_region_is_cut_off_at_the_fence_of_a_change() {
    run_with(regions(8), async |cluster| {
        let (zone, group) = create_distant_home(cluster).await;
        fence_without_system_group(cluster, zone, group, &change(&json!({"quota": 10_000}))).await;
        let region = nodes_in(cluster, zone);
        let behind = cluster.world.node_run(*region.first().unwrap()).unwrap().up().unwrap();
        let state = behind.groups().state();
        let applied_before = state.applied_index(SYSTEM);
        let inside = async {
            for node in &region {
                assert_serves(cluster, *node).await;
            }
        };
        cut_off_zone(&cluster.world, zone, inside).await;

        let has_new_checkpoint = || {
            let checkpoint = state.current_checkpoint(SYSTEM);
            checkpoint.is_some_and(|checkpoint| checkpoint.applied().index > applied_before)
        };
        cluster.wait_until("a checkpoint has the copied catalog", has_new_checkpoint).await;
    });
}

#[test]
fn revocation_of_a_mistyped_token_claims_no_change_during_a_partition() {
    run_with(Plan { features: vec![access::NAME], ..regions(8) }, async |cluster| {
        let admin = json!({"user": "admin", "token": access::token("admin")});
        assert!(cluster.decide(&Call::post("/v1/auth/require", &admin)).await.status < 300);
        let (zone, _) = create_distant_home(cluster).await;
        let leader = cluster.world.leader(SYSTEM).unwrap();
        let outside = async {
            let other = json!({"user": "admin", "token": access::token("other")});
            assert!(
                cluster.decide_at(leader, &Call::post("/v1/auth/tokens", &other)).await.status
                    < 300
            );
            let revocation = Call::delete("/v1/auth/tokens/000000000000");
            let answer = cluster.send_once(leader, &revocation).await.unwrap();
            assert_eq!(answer.status, 504);
            assert!(answer.text().contains("has changed nothing"), "{}", answer.text());
        };
        cut_off_zone(&cluster.world, zone, outside).await;
    });
}

#[test]
fn restarted_region_knows_a_revocation_also_at_a_node_that_was_down() {
    run_with(Plan { features: vec![access::NAME], ..regions(11) }, async |cluster| {
        let admin = json!({"user": "admin", "token": access::token("admin")});
        assert!(cluster.decide(&Call::post("/v1/auth/require", &admin)).await.status < 300);
        let other = json!({"user": "admin", "token": access::token("other")});
        let created = cluster.decide(&Call::post("/v1/auth/tokens", &other)).await.json();
        let revocation = Call::delete(&format!("/v1/auth/tokens/{}", text_of(&created["id"])));
        let revoked = Call::get(&order_path("k"))
            .header("authorization", &format!("Bearer {}", access::token("other")));
        let (zone, group) = create_distant_home(cluster).await;
        let (region, voters) = (nodes_in(cluster, zone), voters(cluster, group));
        let without_replica = *region.iter().find(|node| !voters.contains(node)).unwrap();

        let mut outages = vec![cluster.fail(without_replica, Failure::Crash)];
        fence_without_system_group(cluster, zone, group, &revocation).await;
        let inside = async {
            outages.extend(voters.iter().map(|node| cluster.fail(*node, Failure::Crash)));
            for outage in &outages {
                // Unlike `Cluster::end`, this heals no link.
                cluster.world.start_node(outage.node);
            }
            for node in &region {
                assert_serves(cluster, *node).await;
                let refusal = cluster.send_once(*node, &revoked).await.unwrap();
                assert_eq!(refusal.status, 401, "node {node}: {}", refusal.text());
            }
        };
        cut_off_zone(&cluster.world, zone, inside).await;
    });
}
