//! Compares the number of nodes that the cluster "can lose now", as each node knows it, with what is true.
//!
//! Promises: the checks send no message, open no connection and draw no random number, so they change no run.

use std::cell::Cell;
use std::collections::BTreeSet;

use tetrarch::app::Node;
use tetrarch::model::{GroupId, NodeId};
use tetrarch::placement::Catalog;

use super::rest::running_nodes;
use super::run::eventually;
use super::world::World;

/// Returns what a node says; `None` if a group has no majority, or the node has no catalog.
fn reported(node: &Node) -> Option<u64> {
    node.admin().local_fault_tolerance()?.nodes
}

/// Returns how many of the voters of a group that are not down can fail; `None` if they are no majority.
fn spare_voters(world: &World, catalog: &Catalog, group: GroupId) -> Option<u64> {
    let voters = &catalog.groups[&group].replicas;
    let running = voters.iter().filter(|voter| world.node_run(voter.0).is_some()).count();
    running.checked_sub(voters.len() / 2 + 1).map(|spare| spare as u64)
}

/// Returns whether the replica of a node has other voters than the catalog, as during a change of them.
fn has_other_voters(node: &Node, catalog: &Catalog, group: GroupId) -> bool {
    let recorded: BTreeSet<NodeId> = catalog.groups[&group].replicas.iter().copied().collect();
    node.groups().group(group).is_some_and(|replica| replica.status().voter_sets() != [recorded])
}

/// Returns a node that counts a voter which is down.
pub fn counts_dead_voter(world: &World) -> Option<String> {
    let started: Vec<NodeId> = world.node_runs().iter().map(|run| NodeId(run.id)).collect();
    if world.members().into_iter().all(|member| started.contains(&NodeId(member))) {
        return None;
    }
    running_nodes(world).into_iter().find_map(|(id, node)| {
        // The question would make the node connect to the others, earlier than it does by itself.
        let is_connected =
            |other: &NodeId| *other == id || world.network.has_connection(id, *other);
        if !started.iter().all(is_connected) {
            return None;
        }
        let catalog = node.admin().service().catalog()?;
        // A home counts only while it has a majority.
        let is_checked = |group: &GroupId| {
            catalog.home_of_group(*group).is_none() && !has_other_voters(&node, &catalog, *group)
        };
        let groups = catalog.groups.keys().copied().filter(is_checked);
        let most = groups.map(|group| spare_voters(world, &catalog, group)).min()?;
        let said = reported(&node);
        (said > most).then(|| {
            format!(
                "fault tolerance: node {id} can lose {said:?} nodes, not {most:?}, of {started:?}"
            )
        })
    })
}

/// Waits until each node of a cluster at rest can lose as many nodes as the placement allows. Returns one that cannot.
pub async fn check_at_rest(world: &World) -> Option<String> {
    // Runs with dead nodes have a check of their own.
    if world.living_members() != world.members() {
        return None;
    }
    let last = Cell::new(None);
    let agree = || {
        let found = difference(world);
        let is_equal = found.is_none();
        last.set(found);
        is_equal
    };
    if eventually(agree).await { None } else { last.take() }
}

/// Returns a node that says another number than the placement allows.
fn difference(world: &World) -> Option<String> {
    let catalog = world.catalog()?;
    let is_deleted = |group: GroupId| {
        catalog.home_of_group(group).is_some_and(|home| catalog.is_deleted_home(home))
    };
    let groups = catalog.groups.keys().copied().filter(|group| !is_deleted(*group));
    let allowed = groups.map(|group| spare_voters(world, &catalog, group)).min()?;
    running_nodes(world).into_iter().find_map(|(id, node)| {
        let said = reported(&node);
        (said != allowed).then(|| {
            let lags: Vec<_> =
                catalog.nodes.keys().map(|other| (other, node.groups().lags(*other))).collect();
            format!(
                "at rest, node {id} can lose {said:?} nodes instead of {allowed:?}; lags: {lags:?}"
            )
        })
    })
}
