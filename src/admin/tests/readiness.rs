//! Tests of the readiness for one namespace, and of what homes change in that of a node.

use super::*;
use crate::health::tests::homes::creation;
use crate::limits::READY_CONNECT_MAX;
use tetrarch_consensus::fitness::{Lag, LagCause, Lags};
use tetrarch_model::Slot;

/// Creates homes with these voters. The other groups are on the nodes 1 to 3.
fn add_homes(world: &World, names: impl IntoIterator<Item = String>, voters: [u64; 3]) {
    world.edit_catalog(|catalog| {
        for node in 1..=3 {
            let attributes = catalog.placement.as_mut().unwrap().nodes.entry(NodeId(node));
            attributes.or_default().zone = "eu".to_owned();
        }
        for name in names {
            assert!(catalog.apply(&creation(&name, "eu")).epoch().is_some(), "{name}");
            let group = catalog.highest_group();
            catalog.groups.get_mut(&group).unwrap().replicas = voters.map(NodeId).to_vec();
        }
    });
}

fn close_links(world: &World, nodes: &[u64]) {
    nodes.iter().for_each(|node| world.set_link(*node, LinkState::Closed));
}

#[tokio::test(start_paused = true)]
async fn homes_that_are_down_elsewhere_leave_a_node_ready() {
    let world = World::inline();
    add_homes(&world, (0..Slot::HOMES).map(|number| format!("far-{number}")), [4, 5, 6]);
    close_links(&world, &[4, 5, 6]);
    let node = admin(&world, world.service(1, true));
    let readiness = node.readiness();
    assert!(readiness.overall && readiness.linearizable && readiness.stale, "{readiness:?}");
    assert!(readiness.obstacles.concat().ends_with("and 248 more"), "{readiness:?}");
    assert!(node.namespace_obstacles("default", true).is_empty());
    assert!(node.namespace_obstacles("far-7", true).concat().contains("too few reachable"));
    assert!(node.served_homes().iter().all(|(_, is_served)| !is_served));
    assert_eq!(node.limit_usage()["homes"].percent(), 100);
}

#[tokio::test(start_paused = true)]
async fn home_is_ready_in_a_cut_off_region() {
    let world = World::inline();
    add_homes(&world, ["near".to_owned()], [1, 4, 5]);
    let node = admin(&world, world.service(1, true));
    assert!(node.readiness().overall);
    close_links(&world, &[2, 3, 5]);
    assert!(!node.readiness().overall, "it serves no shared group, however many homes");
    assert!(node.namespace_obstacles("near", false).is_empty());
    assert!(node.served_homes()[0].1);
    assert!(!node.namespace_obstacles("default", false).is_empty());
    close_links(&world, &[4]);
    let reason = node.namespace_obstacles("near", false).concat();
    assert!(reason.contains("does not reach nodes 4 and 5"), "{reason}");
    assert!(reason.contains("--stale`, then delete"), "{reason}");
    assert!(!reason.contains("recover") && !reason.contains("near"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn home_that_refuses_the_catalog_of_a_node_is_not_ready() {
    use tetrarch_model::{OWNED_KEY, Ownership};

    let world = World::inline();
    add_homes(&world, ["near".to_owned()], [1, 4, 5]);
    let node = admin(&world, world.service(1, true));
    assert!(node.namespace_obstacles("near", false).is_empty());
    let catalog = node.service.catalog().unwrap();
    let fence = Ownership { ranges: Vec::new(), epoch: catalog.epoch + 1 };
    world.put_row(catalog.highest_group(), OWNED_KEY.into(), fence.encode());
    assert!(node.namespace_obstacles("near", false).concat().contains("need a newer catalog"));
    assert!(!node.served_homes()[0].1);
}

#[tokio::test(start_paused = true)]
async fn starting_voter_waits_for_a_home_that_can_be_served() {
    let world = World::inline();
    // Node 4 votes in the home alone.
    add_homes(&world, ["near".to_owned()], [4, 5, 6]);
    world.set_age(None);
    close_links(&world, &[5, 6]);
    let node = admin(&world, world.service(4, true));
    assert!(!node.readiness().overall, "the other voters may still connect");
    tokio::time::advance(READY_CONNECT_MAX).await;
    assert!(node.readiness().overall, "the home is down");

    world.edit_catalog(|catalog| {
        let home = catalog.highest_group();
        catalog.groups.get_mut(&home).unwrap().replicas = [7, 8, 9].map(NodeId).to_vec();
    });
    let node = admin(&world, world.service(7, true));
    tokio::time::advance(READY_CONNECT_MAX).await;
    assert!(node.readiness().linearizable && !node.readiness().overall);
    world.set_age(Some(Duration::ZERO));
    assert!(node.readiness().overall);
}

#[tokio::test(start_paused = true)]
async fn unknown_name_is_told_only_to_clients_that_may_know() {
    let world = World::inline();
    let node = admin(&world, world.service(1, true));
    assert!(node.namespace_obstacles("typo", true).concat().contains("no such namespace"));
    for closed in [&[][..], &[2, 3]] {
        close_links(&world, closed);
        let of_default = node.namespace_obstacles("default", false);
        assert_eq!(of_default.is_empty(), closed.is_empty());
        assert_eq!(node.namespace_obstacles("typo", false), of_default);
    }
}

#[tokio::test(start_paused = true)]
async fn read_replica_that_stays_behind_is_not_ready_for_its_namespaces() {
    let world = World::inline();
    let node = admin(&world, world.service(4, true));
    let lag = Lag { cause: LagCause::Behind { ms: 200_000 }, is_stuck: true };
    world.set_lags(4, Lags::from([(GroupId(1), lag)]));
    assert!(node.namespace_obstacles("default", true).is_empty(), "it is only being added");
    assert_eq!(node.lagging_replicas()["behind"], 1);

    world.edit_catalog(|catalog| {
        let attributes = catalog.placement.as_mut().unwrap().nodes.entry(NodeId(4));
        attributes.or_default().is_reader = true;
    });
    let reason = node.namespace_obstacles("default", true).concat();
    assert!(reason.contains("has not caught up: 1;"), "{reason}");
    world.set_lags(4, Lags::new());
    assert!(node.namespace_obstacles("default", true).is_empty());
}
