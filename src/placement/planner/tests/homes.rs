//! Tests of the plans for homes: their voters stay in their zone, and follow it when it changes.

use super::*;
use crate::homes::tests::{create_home, home_named, move_home};
use crate::waits::{refusal, waits};

const THREE_REGIONS: &str = "eu/a eu/b eu/c us/a us/b us/c ap/a ap/b ap/c";

fn with_home(zones: &str) -> (Cluster, GroupId) {
    let mut cluster = Cluster::in_zones(zones, 9, 3);
    cluster.settle();
    cluster.apply(&create_home("orders", "eu"));
    let group = home_named(&cluster.catalog, "orders").group;
    (cluster, group)
}

fn nodes<const N: usize>(ids: [u64; N]) -> BTreeSet<NodeId> {
    ids.map(NodeId).into()
}

#[test]
fn neither_balance_nor_separation_moves_a_home_out_of_its_zone() {
    let (mut cluster, _) = with_home(THREE_REGIONS);
    for number in 0..11 {
        cluster.apply(&create_home(&format!("n{number}"), "eu"));
    }
    cluster.settle();
    for home in cluster.catalog.live_homes() {
        assert_eq!(cluster.voters(home.group), nodes([1, 2, 3]));
    }
    // Each node leads one shared group, and those of the region a third of its homes.
    assert_eq!(cluster.led(), [5, 5, 5, 1, 1, 1, 1, 1, 1]);
}

#[test]
fn a_move_replaces_each_voter_once_and_the_leader_last() {
    let (mut cluster, group) = with_home(THREE_REGIONS);
    let leader = cluster.catalog.groups[&group].preferred;
    cluster.apply(&move_home("orders", "us"));
    let mut removed = Vec::new();
    while cluster.voters(group) != nodes([4, 5, 6]) {
        cluster.record_plan();
        let change = cluster.planned()[&group];
        removed.extend(change.remove);
        cluster.finish(group, change);
    }
    assert_eq!((removed.len(), removed.last()), (3, Some(&leader)));
}

#[test]
fn a_repair_goes_before_the_moves_of_older_homes() {
    let (mut cluster, _) = with_home("eu eu eu us us us ap ap ap ap");
    let names: Vec<String> = (0..CHANGES_MAX).map(|number| format!("n{number}")).collect();
    for name in &names {
        cluster.apply(&create_home(name, "eu"));
    }
    cluster.apply(&create_home("newest", "ap"));
    let newest = home_named(&cluster.catalog, "newest").group;
    for name in &names {
        cluster.apply(&move_home(name, "us"));
    }
    let lost = cluster.catalog.groups[&newest].replicas[0];
    cluster.set_silent(lost.0, LOST_MS);
    cluster.record_plan();
    assert_eq!(cluster.planned()[&newest].remove, Some(lost));
}

#[test]
fn a_second_move_cancels_the_step_of_the_first() {
    let (mut cluster, group) = with_home(THREE_REGIONS);
    cluster.apply(&move_home("orders", "us"));
    cluster.record_plan();
    cluster.apply(&move_home("orders", "ap"));
    assert!(plan(&cluster.catalog, &cluster.facts).contains(&Action::Cancel { group }));
    cluster.settle();
    assert_eq!(cluster.voters(group), nodes([7, 8, 9]));
}

#[test]
fn a_lost_voter_is_replaced_only_within_the_zone() {
    let (mut cluster, group) = with_home(THREE_REGIONS);
    cluster.set_silent(1, LOST_MS);
    cluster.settle();
    assert_eq!(cluster.voters(group), nodes([1, 2, 3]));
    assert!(cluster.next(group).contains("node 1 does not answer"), "{}", cluster.next(group));
    let waiting = waits(&cluster.catalog, &cluster.facts)[0].to_string();
    assert!(waiting.ends_with("start it, or add a node in the home zone eu"), "{waiting}");
    cluster.join(10);
    cluster.zone(10, "eu/a");
    cluster.settle();
    assert_eq!(cluster.voters(group), nodes([2, 3, 10]));
}

#[test]
fn a_move_that_is_stuck_keeps_no_other_node_from_joining() {
    let (mut cluster, group) = with_home(THREE_REGIONS);
    cluster.apply(&move_home("orders", "us"));
    cluster.record_plan();
    assert!(cluster.planned().contains_key(&group));
    cluster.join(10);
    cluster.zone(10, "ap/a");
    assert!(estimate::may_be_spare(&cluster.catalog, NodeId(10)));
}

#[test]
fn a_lost_region_leaves_once_its_homes_are_deleted() {
    let (mut cluster, _) = with_home(THREE_REGIONS);
    let home = home_named(&cluster.catalog, "orders");
    for node in 1..=3 {
        cluster.set_silent(node, NODE_GONE_MS);
    }
    cluster.apply(&move_home("orders", "us"));
    let waiting = waits(&cluster.catalog, &cluster.facts);
    assert!(waiting.iter().any(|wait| wait.to_string().contains("lost for good")), "{waiting:?}");
    cluster.apply(&CatalogCommand::DeleteNamespace { name: "orders".to_owned() });
    for (node, is_lost) in [(1, false), (2, true), (3, true)] {
        let drop = PlacementCommand::DropNode { node: NodeId(node), successor: None };
        let drop = CatalogCommand::Placement(drop);
        assert_eq!(refusal(&cluster.catalog, &cluster.facts, &drop), None);
        cluster.apply(&drop);
        let home = cluster.catalog.home_of(home.namespace).unwrap();
        assert_eq!(cluster.catalog.is_deleted_home_lost(home, &cluster.facts), is_lost);
    }
    cluster.apply(&CatalogCommand::Purged { namespace: home.namespace });
    cluster.settle();
    assert_eq!(cluster.catalog.present_nodes().count(), 6);
}
