//! Tests of retired parents whose nodes leave or are lost.

use std::collections::BTreeSet;

use super::*;
use crate::departures::tests::{Cluster, drop_node, remove};
use crate::limits::{NODE_GONE_MS, REPLACE_AFTER_MS_DEFAULT, RETIRED_CHANGES_MAX};
use crate::waits::{refusal, waits};
use crate::{Action, NodeState, plan};

/// Returns a cluster that has merged its groups into one, a parent that shares at most one node with
/// that group, and the nodes of the parent.
fn merged() -> (Cluster, GroupId, Vec<NodeId>) {
    let mut cluster = Cluster::new(9);
    cluster.settle();
    change(&mut cluster.catalog, ReshardCommand::SetGroups(Some(1)));
    while let Some(operation) = begin(&mut cluster.catalog, &cluster.facts) {
        assert!(commit(&mut cluster.catalog, &operation));
    }
    let catalog = &cluster.catalog;
    let serving = &catalog.groups[&catalog.newest_group()].replicas;
    let is_apart = |entry: &GroupEntry| {
        entry.replicas.iter().filter(|node| serving.contains(node)).count() < 2
    };
    let (parent, entry) = catalog.placed().filter(|(_, entry)| is_apart(entry)).last().unwrap();
    let holders = entry.replicas.clone();
    assert!(catalog.retired(parent).is_some());
    (cluster, parent, holders)
}

fn drop_parents(cluster: &mut Cluster) {
    assert!(change(&mut cluster.catalog, ReshardCommand::DropParents(u64::MAX)));
}

fn state(cluster: &Cluster, node: NodeId) -> NodeState {
    cluster.catalog.nodes[&node].state
}

#[test]
fn parents_move_before_their_nodes_are_removed() {
    let (mut cluster, parent, holders) = merged();
    for node in &holders {
        cluster.order(remove(node.0));
        let finish = CatalogCommand::Placement(PlacementCommand::FinishRemoval { node: *node });
        assert_eq!(cluster.catalog.apply(&finish).epoch(), None);
        assert_eq!(waits(&cluster.catalog, &cluster.facts), []);
        cluster.settle();
        assert_eq!(state(&cluster, *node), NodeState::Removed);
    }
    let replicas = &cluster.catalog.placed_group(parent).unwrap().replicas;
    assert!(replicas.len() == 3 && holders.iter().all(|node| !replicas.contains(node)));
}

#[test]
fn parents_get_new_copies_for_those_of_a_lost_node() {
    let (mut cluster, _, holders) = merged();
    cluster.silence(holders[0].0, REPLACE_AFTER_MS_DEFAULT);
    cluster.settle();
    for (group, GroupEntry { replicas, .. }) in cluster.catalog.placed() {
        assert!(replicas.len() >= 3 && !replicas.contains(&holders[0]), "group {group}");
    }
}

#[test]
fn parents_do_not_move_for_balance() {
    let (mut cluster, _, _) = merged();
    cluster.join(10);
    let before = cluster.catalog.resharding.lineage.clone();
    cluster.settle();
    assert_eq!(cluster.catalog.resharding.lineage, before);
}

/// Returns the groups that the next plan copies, each with its new node.
fn copies(cluster: &Cluster) -> BTreeMap<GroupId, NodeId> {
    let copy = |action| match action {
        Action::Change { group, change } => Some((group, change.add?)),
        _ => None,
    };
    plan(&cluster.catalog, &cluster.facts).into_iter().filter_map(copy).collect()
}

#[test]
fn parents_leave_places_to_serving_groups_and_go_to_several_nodes() {
    let (mut cluster, _, _) = merged();
    let serving = cluster.catalog.newest_group();
    cluster.order(remove(cluster.catalog.groups[&serving].preferred.0));
    let mut copies = copies(&cluster);
    assert!(copies.contains_key(&serving), "{copies:?}");
    copies.retain(|group, _| cluster.catalog.retired(*group).is_some());
    let targets: BTreeSet<_> = copies.values().collect();
    assert_eq!([copies.len(), targets.len()], [RETIRED_CHANGES_MAX; 2], "{copies:?}");
}

#[test]
fn planned_copies_count_against_the_free_space_of_their_node() {
    let mut cluster = Cluster::new(3);
    cluster.join(4);
    cluster.order(remove(1));
    cluster.facts.groups =
        (1..=12).map(|id| (GroupId(id), GroupFacts { bytes: 40, load: 0 })).collect();
    for (free_bytes, expected) in [(100, 1), (130, 2)] {
        cluster.facts.nodes.get_mut(&NodeId(4)).unwrap().free_bytes = free_bytes;
        let data = copies(&cluster).into_keys().filter(|group| *group != GroupId::SYSTEM);
        assert_eq!(data.count(), expected, "{free_bytes} bytes are free");
    }
}

#[test]
fn dropped_parent_takes_its_planned_change_along() {
    let (mut cluster, group, holders) = merged();
    let free = cluster.catalog.staying_voters().into_iter().find(|node| !holders.contains(node));
    let change = ReplicaChange::new(free, Some(holders[0]));
    cluster.order(PlacementCommand::PlanChange { group, change });
    drop_parents(&mut cluster);
    assert_eq!(cluster.catalog.change_of(group), None);
}

#[test]
fn removal_waits_for_a_parent_without_a_majority_until_it_is_dropped() {
    let (mut cluster, parent, holders) = merged();
    holders[1..].iter().for_each(|node| cluster.silence(node.0, NODE_GONE_MS));
    for node in &holders {
        let order = CatalogCommand::Placement(remove(node.0));
        assert_eq!(refusal(&cluster.catalog, &cluster.facts, &order), None);
        cluster.apply(&order);
    }
    cluster.settle();
    assert!(holders.iter().all(|node| state(&cluster, *node) == NodeState::Leaving));
    assert!(!cluster.catalog.is_parent_lost(parent, &cluster.facts), "one copy is alive");
    let waits = waits(&cluster.catalog, &cluster.facts);
    let text = waits.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    assert!(text.contains("cannot leave yet") && text.contains("no majority"), "{text}");
    assert!(text.contains("start them") && !text.contains("recover"), "{text}");
    drop_parents(&mut cluster);
    cluster.settle();
    assert!(holders.iter().all(|node| state(&cluster, *node) == NodeState::Removed));
}

#[test]
fn parent_is_lost_only_when_all_its_nodes_are_given_up() {
    let (mut cluster, parent, holders) = merged();
    holders.iter().for_each(|node| cluster.silence(node.0, NODE_GONE_MS));
    let is_lost = |cluster: &Cluster| cluster.catalog.is_parent_lost(parent, &cluster.facts);
    for order in [remove, drop_node] {
        for node in &holders {
            assert!(!is_lost(&cluster));
            cluster.order(order(node.0));
        }
    }
    assert!(is_lost(&cluster));
    cluster.silence(holders[0].0, NODE_GONE_MS - 1);
    assert!(!is_lost(&cluster), "the node may be restarting");
}

#[test]
fn drained_node_is_preferred_for_no_child_and_no_parent() {
    let (mut cluster, parent, _) = merged();
    let node = cluster.catalog.placed_group(parent).unwrap().preferred;
    cluster.order(PlacementCommand::SetDrained { node, is_drained: true });
    change(&mut cluster.catalog, ReshardCommand::SetGroups(Some(9)));
    cluster.settle();
    let operation = begin(&mut cluster.catalog, &cluster.facts).unwrap();
    assert!(operation.children.values().any(|child| child.replicas.contains(&node)));
    assert!(commit(&mut cluster.catalog, &operation));
    assert!(cluster.catalog.placed().all(|(_, entry)| entry.preferred != node));
}
