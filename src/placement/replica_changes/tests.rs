//! Tests of the commands that move replicas: what they refuse, and what a change leaves behind.

use super::*;
use crate::{CATALOG_FORMAT, CatalogCommand, CatalogReply};
use tetrarch_model::{ClusterId, Incarnation, NamespaceId};

fn founded(nodes: u64) -> Catalog {
    let mut catalog = Catalog::unfounded();
    let nodes = (1..=nodes).map(|n| (NodeId(n), format!("h:{n}"), Incarnation(n))).collect();
    catalog.apply(&CatalogCommand::Found { cluster: ClusterId(1), nodes, groups: 4, replicas: 3 });
    catalog
}

fn finalized(nodes: u64) -> Catalog {
    let mut catalog = founded(nodes);
    drop(catalog.apply(&CatalogCommand::Finalize { format: CATALOG_FORMAT }));
    catalog
}

#[track_caller]
fn apply(catalog: &mut Catalog, command: PlacementCommand) {
    let reply = catalog.apply(&CatalogCommand::Placement(command));
    assert!(reply.epoch().is_some(), "{reply:?}");
    assert_eq!(catalog.check(), Ok(()));
}

/// Asserts that a command is refused with a reason that contains `part`, and changes nothing.
#[track_caller]
fn refused(catalog: &mut Catalog, command: &PlacementCommand, part: &str) {
    let before = catalog.clone();
    let reply = catalog.apply(&CatalogCommand::Placement(command.clone()));
    let CatalogReply::Refused { reason, .. } = reply else { panic!("{command:?} was not refused") };
    assert!(reason.contains(part), "{command:?}: {reason}");
    assert_eq!(*catalog, before, "{command:?}");
}

#[test]
fn only_namespaces_after_format_4_have_members_of_their_own() {
    let mut catalog = founded(3);
    drop(catalog.apply(&CatalogCommand::Finalize { format: 3 }));
    let (older, newer) = (NamespaceId(6), NamespaceId(7));
    catalog.next_namespace = newer;
    assert!(!catalog.has_own_members(newer));
    drop(catalog.apply(&CatalogCommand::Finalize { format: 4 }));
    let catalog = Catalog::decode(&catalog.encode()).unwrap();
    assert!(!catalog.has_own_members(older) && catalog.has_own_members(newer));
}

const GROUP: GroupId = GroupId(1);

fn plan(add: Option<u64>, remove: Option<u64>) -> PlacementCommand {
    let change = ReplicaChange::new(add.map(NodeId), remove.map(NodeId));
    PlacementCommand::PlanChange { group: GROUP, change }
}

#[test]
fn catalog_keeps_format_1_until_finalized() {
    let mut catalog = founded(3);
    refused(&mut catalog, &PlacementCommand::RemoveNode { node: NodeId(1) }, "release 0.1.0");
    assert_eq!((catalog.encode().first(), catalog.format()), (Some(&1), 1));
    let finalize = CatalogCommand::Finalize { format: CATALOG_FORMAT };
    let epoch = catalog.apply(&finalize).epoch();
    assert_eq!((catalog.encode().first(), catalog.format()), (Some(&7), CATALOG_FORMAT));
    assert_eq!(catalog.apply(&finalize).epoch(), epoch, "the second time changes nothing");
}

#[test]
fn catalog_keeps_format_2_until_finalized() {
    let mut catalog = founded(3);
    drop(catalog.apply(&CatalogCommand::Finalize { format: 2 }));
    apply(&mut catalog, PlacementCommand::Prefer { leaders: Vec::new() });
    let mut catalog = Catalog::decode(&catalog.encode()).unwrap();
    assert_eq!(
        (catalog.encode().first(), catalog.had(LegacyFeature::Departures)),
        (Some(&2), false)
    );
    drop(catalog.apply(&CatalogCommand::Finalize { format: CATALOG_FORMAT }));
    drop(catalog.apply(&CatalogCommand::Finalize { format: 2 }));
    assert_eq!(Catalog::decode(&catalog.encode()).unwrap(), catalog);
    assert_eq!(
        (catalog.encode().first(), catalog.had(LegacyFeature::Departures)),
        (Some(&7), true)
    );
}

#[test]
fn founding_in_a_format_equals_found_and_finalize() {
    let mut catalog = Catalog::unfounded();
    let nodes = (1..=3).map(|n| (NodeId(n), format!("h:{n}"), Incarnation(n))).collect();
    let (format, cluster) = (CATALOG_FORMAT, ClusterId(1));
    let found = CatalogCommand::FoundInFormat { format, cluster, nodes, groups: 4, replicas: 3 };
    assert_eq!(catalog.apply(&found).epoch(), Some(1));
    assert_eq!(catalog.apply(&found).epoch(), Some(1), "the second time changes nothing");
    // Only an upgraded cluster has changes without times.
    let history_times = crate::HistoryTimes::default();
    assert_eq!(catalog, Catalog { epoch: 1, history_times, ..finalized(3) });
}

#[test]
fn newer_format_is_refused_with_advice() {
    let newer = CATALOG_FORMAT + 1;
    let bytes = CatalogCommand::Finalize { format: newer }.encode();
    let error = CatalogCommand::decode(&bytes).unwrap_err().to_string();
    assert!(error.contains("start a newer release"), "{error}");
    let mut catalog = finalized(3).encode().to_vec();
    catalog[0] = u8::try_from(newer).unwrap();
    let error = Catalog::decode(&catalog.into()).unwrap_err().to_string();
    assert!(error.contains("start a newer release"), "{error}");
}

#[test]
fn invalid_replica_change_is_refused() {
    let mut catalog = finalized(4);
    let replicas = catalog.groups[&GROUP].replicas.clone();
    let free = catalog.staying_voters().into_iter().find(|node| !replicas.contains(node)).unwrap();
    for (command, part) in [
        (plan(Some(9), None), "node 9 gets no replicas"),
        (plan(Some(replicas[0].0), None), "has a replica of group 1 already"),
        (plan(None, Some(free.0)), "has no replica of group 1"),
        (plan(None, None), "would have no replica"),
    ] {
        refused(&mut catalog, &command, part);
    }
    let move_replica = plan(Some(free.0), Some(replicas[0].0));
    apply(&mut catalog, move_replica.clone());
    apply(&mut catalog, move_replica);
    refused(&mut catalog, &plan(None, Some(replicas[1].0)), "are changing; try again later");
}

#[test]
fn settings_have_bounds() {
    let mut catalog = finalized(3);
    let settings = |replicas, replace_after_ms, leader_zone, copy_bytes_per_s| {
        PlacementCommand::Configure { replicas, replace_after_ms, leader_zone, copy_bytes_per_s }
    };
    for (command, part) in [
        (settings(Some(0), None, None, None), "1 to 7 copies"),
        (settings(Some(8), None, None, None), "1 to 7 copies"),
        (settings(None, Some(Some(9_999)), None, None), "after 10 s or later"),
        (settings(None, None, Some(Some("a b".to_owned())), None), "a zone is made of"),
        (settings(None, None, None, Some(Some(1))), "65536 bytes a second or more"),
    ] {
        refused(&mut catalog, &command, part);
    }
    apply(&mut catalog, settings(Some(5), Some(None), None, Some(None)));
    let placement = catalog.placement.as_ref().unwrap();
    assert_eq!((catalog.replicas, placement.settings.replace_after_ms), (5, None));
}

#[test]
fn returning_replica_counts_from_its_add_entry() {
    let mut catalog = finalized(4);
    let replicas = catalog.groups[&GROUP].replicas.clone();
    let first = replicas[0];
    let free = catalog.staying_voters().into_iter().find(|node| !replicas.contains(node)).unwrap();
    assert_eq!(catalog.counts_from(GROUP, first), Some(0), "it is there from the beginning");
    let exchange = |catalog: &mut Catalog, from: NodeId, to: NodeId, index| {
        let change = ReplicaChange::new(Some(to), Some(from));
        apply(catalog, PlacementCommand::PlanChange { group: GROUP, change });
        assert_eq!(catalog.counts_from(GROUP, to), None, "it has only just begun");
        apply(catalog, PlacementCommand::CountReplica { group: GROUP, node: to, index });
        apply(catalog, PlacementCommand::FinishChange { group: GROUP, change });
        assert_eq!(catalog.counts_from(GROUP, to), Some(index));
        assert_eq!(catalog.counts_from(GROUP, from), None);
    };
    exchange(&mut catalog, first, free, 70);
    assert!(catalog.groups[&GROUP].founders.is_empty(), "nobody initializes the group again");
    exchange(&mut catalog, free, first, 90);
    let count = PlacementCommand::CountReplica { group: GROUP, node: free, index: 1 };
    refused(&mut catalog, &count, "is not being added");
}
