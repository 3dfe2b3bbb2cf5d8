//! Tests of the operations in the catalog, and of their plans.

mod retired;

use super::policy::{NextOperation, groups_per_node, next_operation};
use super::*;
use crate::limits::{GROUP_BYTES_MAX, GROUP_LOAD_MAX, RESHARD_PARENTS_MAX};
use crate::{
    CATALOG_FORMAT, CatalogCommand, CatalogReply, ClusterFacts, GroupFacts, NodeFacts,
    PlacementCommand, ReplicaChange, SlotTable, ranges,
};
use tetrarch_model::{ClusterId, Incarnation};

fn founded(nodes: u64, groups: u64) -> (Catalog, ClusterFacts) {
    let members =
        (1..=nodes).map(|id| (NodeId(id), format!("node-{id}:7001"), Incarnation(id))).collect();
    let mut catalog = Catalog::default();
    let (format, cluster) = (CATALOG_FORMAT, ClusterId(1));
    catalog.apply(&CatalogCommand::FoundInFormat {
        format,
        cluster,
        nodes: members,
        groups,
        replicas: 3,
    });
    let well = NodeFacts { stable_ms: 60_000, free_bytes: 1 << 50, ..NodeFacts::default() };
    (
        catalog,
        ClusterFacts {
            nodes: (1..=nodes).map(|id| (NodeId(id), well)).collect(),
            ..ClusterFacts::default()
        },
    )
}

fn change(catalog: &mut Catalog, command: ReshardCommand) -> bool {
    let command = CatalogCommand::decode(&CatalogCommand::Reshard(command).encode()).unwrap();
    let reply = catalog.apply(&command);
    catalog.check().unwrap();
    assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(&*catalog));
    !matches!(reply, CatalogReply::Refused { .. })
}

fn begin(catalog: &mut Catalog, facts: &ClusterFacts) -> Option<Operation> {
    let NextOperation::Begin(plan) = next_operation(catalog, facts) else { return None };
    assert!(change(catalog, ReshardCommand::Begin { epoch: catalog.epoch, base: 9, plan }));
    catalog.resharding.operation.clone()
}

fn commit(catalog: &mut Catalog, operation: &Operation) -> bool {
    let indexes =
        operation.parents.keys().chain(operation.children.keys()).map(|id| (*id, 1)).collect();
    change(catalog, ReshardCommand::Commit { operation: operation.id, indexes })
}

#[test]
fn operations_end_at_equal_groups_from_any_number() {
    for (from, to) in [
        (1, 9),
        (3, 4),
        (4, 3),
        (12, 3),
        (3, 12),
        (7, 1),
        (100, 101),
        (200, 2),
        (1, 1024),
        (3, 1000),
    ] {
        let (mut catalog, facts) = founded(3, from);
        change(&mut catalog, ReshardCommand::SetGroups(Some(to)));
        let mut progress = Vec::new();
        while let Some(operation) = begin(&mut catalog, &facts) {
            progress.extend([0, 5, 12].map(|copied| catalog.resharded_percent(copied, 10)));
            assert!(operation.parents.len() <= RESHARD_PARENTS_MAX);
            assert!(operation.children.len() <= crate::limits::RESHARD_CHILDREN_MAX);
            let newest = catalog.newest_group();
            assert!(
                commit(&mut catalog, &operation)
                    && operation.children.keys().all(|child| *child > newest)
            );
        }
        assert!(progress.is_sorted() && progress.ends_with(&[100]), "{from} to {to}: {progress:?}");
        assert!(progress[0] < 5, "{from} to {to}: {progress:?}");
        let present: Vec<SlotRange> =
            SlotTable::of(&catalog).iter().map(|(range, _)| range).collect();
        assert!(present.iter().eq(ranges(to).iter().map(|(_, range)| range)), "{from} to {to}");
        for (group, range) in ranges(from) {
            let founding = catalog.resharding.founding_groups;
            assert_eq!(
                [range.first, range.last].map(|slot| founding_group(founding, slot)),
                [group; 2]
            );
        }
    }
}

#[test]
fn each_node_leads_one_automatic_group() {
    let (mut catalog, mut facts) = founded(3, 12);
    change(&mut catalog, ReshardCommand::SetGroups(None));
    while let Some(operation) = begin(&mut catalog, &facts) {
        commit(&mut catalog, &operation);
    }
    let mut leaders: Vec<u64> =
        catalog.groups.values().skip(1).map(|entry| entry.preferred.0).collect();
    leaders.sort_unstable();
    assert_eq!(leaders, [1, 2, 3]);
    facts.nodes.insert(NodeId(3), NodeFacts { silent_ms: u64::MAX, ..NodeFacts::default() });
    assert_eq!(next_operation(&catalog, &facts), NextOperation::None, "a node is only down");
}

#[test]
fn size_and_load_change_the_number_only_beyond_a_margin() {
    for (now, bytes, load, expected) in [
        (1, GROUP_BYTES_MAX, 0, (1, 1)),
        (1, GROUP_BYTES_MAX + 1, 0, (2, 2)),
        (2, GROUP_BYTES_MAX * 3 / 4, 0, (1, 2)),
        (2, GROUP_BYTES_MAX / 2, 0, (1, 1)),
        (1, 0, GROUP_LOAD_MAX * 100, (1, 4)),
    ] {
        let (mut catalog, mut facts) = founded(3, 3);
        catalog.resharding.wanted = Some(GroupCount::Auto(now));
        facts.groups = (1..=3).map(|id| (GroupId(id), GroupFacts { bytes, load })).collect();
        assert_eq!(groups_per_node(&catalog, &facts), Some(expected), "{now} {bytes} {load}");
    }
}

#[test]
fn nothing_begins_without_space_or_beside_a_silent_node() {
    let (mut catalog, mut facts) = founded(3, 3);
    change(&mut catalog, ReshardCommand::SetGroups(Some(1)));
    facts.groups.insert(GroupId(1), GroupFacts { bytes: 100 << 20, load: 0 });
    for (node, reason) in [
        (
            NodeFacts { stable_ms: 1, free_bytes: 199 << 20, ..NodeFacts::default() },
            "node 2 needs 200 MiB",
        ),
        (NodeFacts { silent_ms: 1, ..NodeFacts::default() }, "node 2 does not answer"),
    ] {
        facts.nodes.insert(NodeId(2), node);
        let next = next_operation(&catalog, &facts);
        std::assert_matches!(&next, NextOperation::Waits(why) if why.starts_with(reason));
    }
}

#[test]
fn an_aborted_operation_is_never_committed_and_its_ids_are_gone() {
    let (mut catalog, facts) = founded(5, 5);
    change(&mut catalog, ReshardCommand::SetGroups(Some(1)));
    let first = begin(&mut catalog, &facts).unwrap();
    let moved = ReplicaChange::new(Some(NodeId(1)), Some(NodeId(2)));
    catalog.apply(&CatalogCommand::Placement(PlacementCommand::PlanChange {
        group: GroupId(1),
        change: moved,
    }));
    assert_eq!(catalog.resharding.last_abort.as_deref(), Some("replicas had to move"));
    assert!(!commit(&mut catalog, &first) && !catalog.is_dropped(GroupId(6)));
    change(&mut catalog, ReshardCommand::End(first.id));
    assert!(catalog.is_dropped(GroupId(6)) && catalog.data_groups() == 5);
    catalog.placement.as_mut().unwrap().changes.clear();
    let second = begin(&mut catalog, &facts).unwrap();
    assert!(commit(&mut catalog, &second) && catalog.newest_group() == GroupId(7));
    assert!(catalog.assigns_replica(GroupId(1), NodeId(2)));
    change(&mut catalog, ReshardCommand::DropParents(second.id));
    assert!(catalog.is_dropped(GroupId(1)) && !catalog.assigns_replica(GroupId(1), NodeId(2)));
}

#[test]
fn another_order_aborts_the_running_operation() {
    let (mut catalog, facts) = founded(3, 3);
    change(&mut catalog, ReshardCommand::SetGroups(Some(1)));
    let operation = begin(&mut catalog, &facts).unwrap();
    change(&mut catalog, ReshardCommand::SetGroups(Some(1)));
    assert!(catalog.running_operation().is_some());
    change(&mut catalog, ReshardCommand::SetGroups(Some(3)));
    assert!(!commit(&mut catalog, &operation));
}

#[test]
fn children_have_a_replica_in_each_zone() {
    let (mut catalog, facts) = founded(7, 3);
    for (node, zone) in (1..).map(NodeId).zip(["b", "c", "a", "b", "c", "a", "b"]) {
        zone.clone_into(
            &mut catalog.placement.get_or_insert_default().nodes.entry(node).or_default().zone,
        );
    }
    change(&mut catalog, ReshardCommand::SetGroups(Some(7)));
    for entry in policy::assign(&catalog, &facts).values().skip(1) {
        let mut zones: Vec<&str> = entry.replicas.iter().map(|node| catalog.zone(*node)).collect();
        zones.sort_unstable();
        assert_eq!(zones, ["a", "b", "c"]);
    }
}

#[test]
fn node_with_only_retired_parents_may_be_spare() {
    let (mut catalog, facts) = founded(3, 3);
    change(&mut catalog, ReshardCommand::SetGroups(Some(1)));
    let operation = begin(&mut catalog, &facts).unwrap();
    assert!(commit(&mut catalog, &operation));
    // The node has replaced one that held only a parent.
    let node = NodeId(4);
    let mut parents = catalog.resharding.lineage.iter_mut().flat_map(|it| it.parents.values_mut());
    parents.next().unwrap().0.replicas[2] = node;
    assert!(catalog.has_replicas_on(node));
    assert!(crate::planner::estimate::may_be_spare(&catalog, node));
}
