//! Tests of founding and joining with zones and roles.

use std::collections::BTreeSet;

use super::*;
use crate::{CATALOG_FORMAT, CatalogCommand, CatalogReply, PlacementCommand};
use tetrarch_model::{ClusterId, GroupId};

fn founders(count: u64) -> Vec<(NodeId, String, Incarnation)> {
    (1..=count).map(|id| (NodeId(id), format!("n{id}:1"), Incarnation(id))).collect()
}

fn founded(format: u64, count: u64, replicas: u64) -> Catalog {
    let (cluster, nodes) = (ClusterId(1), founders(count));
    let mut catalog = Catalog::default();
    catalog.apply(&CatalogCommand::FoundInFormat { format, cluster, nodes, groups: 4, replicas });
    catalog
}

fn join(id: u64, zone: &str, is_reader: bool) -> CatalogCommand {
    CatalogCommand::Join {
        node: NodeId(id),
        address: format!("n{id}:1"),
        incarnation: Incarnation(id),
        attributes: NodeAttributes { zone: zone.to_owned(), is_reader },
    }
}

fn make_reader(id: u64) -> CatalogCommand {
    let attributes = NodeAttributes { zone: String::new(), is_reader: true };
    CatalogCommand::Placement(PlacementCommand::DescribeNode { node: NodeId(id), attributes })
}

fn assert_refused(catalog: &mut Catalog, command: &CatalogCommand, wanted: RejectionCode) {
    let before = catalog.clone();
    let reply = catalog.apply(command);
    std::assert_matches!(reply, CatalogReply::Refused { code, .. } if code == wanted);
    assert_eq!(*catalog, before);
}

#[test]
fn new_cluster_keeps_the_given_number_of_replicas() {
    for (count, replicas) in [(1, 1), (2, 2), (1, 2), (3, 1), (3, 5)] {
        assert_eq!(founded(CATALOG_FORMAT, count, replicas).replicas, replicas);
    }
    assert_eq!(founded(2, 1, 1).replicas, 3, "as release 0.2.0 applies the command");
}

#[test]
fn reader_that_joins_a_single_node_is_no_voter() {
    let mut catalog = founded(CATALOG_FORMAT, 1, 3);
    for _repeated in 0..2 {
        assert_eq!(catalog.apply(&join(2, "far", true)).epoch(), Some(2));
    }
    assert_eq!(catalog.staying_voters(), BTreeSet::from([NodeId(1)]));
    assert_eq!(catalog.zone(NodeId(2)), "far");
    assert!(catalog.learners(GroupId(1)).contains(&NodeId(2)));
    assert_eq!(Catalog::decode(&catalog.encode()).unwrap(), catalog);
}

#[test]
fn refused_join_leaves_nothing_in_the_catalog() {
    let mut catalog = founded(CATALOG_FORMAT, 1, 3);
    assert_refused(&mut catalog, &join(2, "a b", true), RejectionCode::Invalid);
    assert_refused(&mut catalog, &join(0, "a", true), RejectionCode::Invalid);
    assert_refused(&mut founded(2, 3, 3), &join(4, "a", true), RejectionCode::NotFinalized);
}

#[test]
fn joining_node_is_activated_unless_it_takes_over_votes() {
    let mut catalog = founded(CATALOG_FORMAT, 1, 3);
    catalog.apply(&join(2, "", true));
    catalog.apply(&join(3, "", false));
    catalog.apply(&join(4, "", false));
    let (old, new) = (NodeId(1), NodeId(4));
    assert!(catalog.apply(&CatalogCommand::Replace { old, new }).epoch().is_some());
    for node in [1, 2, 3, 4].map(NodeId) {
        catalog.apply(&CatalogCommand::Activate { node });
    }
    let states = [1, 2, 3, 4].map(|id| catalog.nodes[&NodeId(id)].state);
    let replaced = NodeState::Replaced { by: new };
    assert_eq!(states, [replaced, NodeState::Active, NodeState::Active, NodeState::Joining]);
}

#[test]
fn voter_becomes_a_reader_unless_it_is_the_last() {
    let mut catalog = founded(CATALOG_FORMAT, 2, 3);
    assert!(catalog.apply(&make_reader(2)).epoch().is_some());
    assert_refused(&mut catalog, &make_reader(1), RejectionCode::TooFewNodes);
    assert_refused(&mut founded(2, 2, 3), &make_reader(2), RejectionCode::TooFewNodes);
}

#[test]
fn zone_is_recorded_also_if_the_role_is_refused() {
    let reader = NodeAttributes { zone: "far".to_owned(), is_reader: true };
    let recorded =
        |count| founded(CATALOG_FORMAT, count, 3).recordable_attributes(NodeId(1), &reader);
    assert_eq!(recorded(2), reader);
    assert_eq!(recorded(1), NodeAttributes { is_reader: false, ..reader.clone() });
}

#[test]
fn older_format_accepts_a_reader_only_beside_enough_voters() {
    let cases =
        [(1, 1, 1, false), (1, 3, 3, true), (2, 2, 3, false), (2, 3, 3, true), (2, 3, 5, false)];
    for (format, count, replicas, accepts) in cases {
        let mut catalog = founded(format, count, replicas);
        let (node, incarnation) = (NodeId(9), Incarnation(9));
        catalog.apply(&CatalogCommand::AddNode { node, address: "n9:1".into(), incarnation });
        catalog.apply(&CatalogCommand::Finalize { format: 2 });
        assert_eq!(catalog.apply(&make_reader(9)).epoch().is_some(), accepts, "{count} nodes");
    }
}

#[test]
fn first_catalog_has_the_copies_in_different_zones() {
    let found = |zones: [&str; 9]| CatalogCommand::FoundInZones {
        format: CATALOG_FORMAT,
        cluster: ClusterId(1),
        nodes: founders(9),
        groups: 18,
        replicas: 3,
        zones: (1..).map(NodeId).zip(zones.map(str::to_owned)).collect(),
    };
    let mut catalog = Catalog::default();
    assert_refused(&mut catalog, &found(["any"; 9]), RejectionCode::Invalid);
    catalog.apply(&found(["a/1", "a/1", "a/2", "b", "b", "b", "c/1", "c/2", "c/3"]));
    assert_eq!((catalog.epoch, catalog.check()), (1, Ok(())));
    let tolerance = catalog.recorded_fault_tolerance(&catalog.nodes.keys().copied().collect());
    assert!(tolerance.zones.len() == 8 && tolerance.zones.values().all(|zone| zone.can_be_lost));
}
