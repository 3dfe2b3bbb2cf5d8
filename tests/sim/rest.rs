//! Checks that a cluster without faults has come to rest: every planned change is done, every group
//! has the replicas that it should have, and nothing more is planned.
//!
//! Promises: the rules are written down here a second time, except the one that nothing more is
//! planned, for which the planner itself is asked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tetrarch::app::Node;
use tetrarch::model::{GroupId, NodeId};
use tetrarch::placement::limits::{REPLACE_NODES_MIN, SYSTEM_REPLICAS_MAX};
use tetrarch::placement::{
    Action, Catalog, CatalogCommand, ClusterFacts, NodeFacts, NodeState, plan,
};

use super::world::World;

/// Longer than any time after which a node counts as gone.
const LONG_MS: u64 = 24 * 60 * 60 * 1000;

/// Returns what the cluster still has to do; `None` when it is at rest. Nodes that are stopped count
/// as silent for ever.
pub fn work_left(world: &World) -> Option<String> {
    let Some(catalog) = world.catalog() else { return Some("no node has a catalog".to_owned()) };
    let running: BTreeMap<NodeId, Arc<Node>> = world
        .node_runs()
        .into_iter()
        .filter_map(|node_run| Some((NodeId(node_run.id), node_run.up()?)))
        .collect();
    match &catalog.placement {
        Some(placement) if !placement.changes.is_empty() => {
            return Some(format!("changes are planned: {:?}", placement.changes));
        }
        Some(_) => {
            let actions = plan(&catalog, &facts(&catalog, &running));
            if !actions.is_empty() {
                let reply = |action: &Action| {
                    Catalog::clone(&catalog)
                        .apply(&CatalogCommand::Placement(action.clone().command()))
                };
                let replies: Vec<_> = actions.iter().map(reply).collect();
                return Some(format!(
                    "the planner wants {actions:?}; the catalog says {replies:?}"
                ));
            }
        }
        // Without a reason, moves of replicas stay disabled for a while.
        None => {
            if catalog.nodes.values().any(|entry| entry.state == NodeState::Joining) {
                return Some("a node has joined, and moves of replicas are not enabled".to_owned());
            }
        }
    }
    node_work_left(&catalog, &running).or_else(|| group_work_left(world, &catalog, &running))
}

/// Returns the facts about a cluster whose groups are small and idle.
fn facts(catalog: &Catalog, running: &BTreeMap<NodeId, Arc<Node>>) -> ClusterFacts {
    let of = |node: &NodeId| {
        let is_running = running.contains_key(node);
        NodeFacts {
            stable_ms: if is_running { LONG_MS } else { 0 },
            silent_ms: if is_running { 0 } else { LONG_MS },
            free_bytes: if is_running { u64::MAX } else { 0 },
            has_handed_over: is_running,
        }
    };
    let nodes = catalog.nodes.keys().map(|node| (*node, of(node))).collect();
    ClusterFacts { nodes, ..ClusterFacts::default() }
}

fn node_work_left(catalog: &Catalog, running: &BTreeMap<NodeId, Arc<Node>>) -> Option<String> {
    for (node, entry) in &catalog.nodes {
        let is_running = running.contains_key(node);
        match entry.state {
            NodeState::Leaving | NodeState::Replaced { .. } => {
                return Some(format!("node {node} is still {:?}", entry.state));
            }
            NodeState::Removed if is_running => {
                return Some(format!("node {node} was removed and runs"));
            }
            NodeState::Active | NodeState::Joining | NodeState::Removed => {}
        }
    }
    for (node, run) in running {
        if !catalog.nodes.contains_key(node) {
            return Some(format!("node {node} is not in the catalog"));
        }
        let epoch = run.groups().catalog().borrow().as_ref().map(|catalog| catalog.epoch);
        if epoch != Some(catalog.epoch) {
            return Some(format!("node {node} has the catalog {epoch:?}, not {}", catalog.epoch));
        }
        let held: Vec<GroupId> = run.groups().all().iter().map(|group| group.id()).collect();
        let placed =
            catalog.groups.keys().copied().filter(|group| catalog.assigns_replica(*group, *node));
        let placed: Vec<GroupId> = placed.collect();
        if held != placed {
            return Some(format!("node {node} runs the groups {held:?} instead of {placed:?}"));
        }
    }
    None
}

fn group_work_left(
    world: &World,
    catalog: &Catalog,
    running: &BTreeMap<NodeId, Arc<Node>>,
) -> Option<String> {
    let voter_nodes = voter_nodes(catalog, running);
    for (group, entry) in &catalog.groups {
        let wanted = copies(*group, voter_nodes.len(), catalog.replicas);
        if entry.replicas.len() != wanted || !entry.replicas.iter().all(|n| voter_nodes.contains(n))
        {
            let has = &entry.replicas;
            return Some(format!(
                "group {group} has replicas {has:?}, not {wanted} of {voter_nodes:?}"
            ));
        }
        let Some(leader) = world.leader(group.0).map(NodeId) else {
            return Some(format!("group {group} has no leader"));
        };
        if leader != entry.preferred {
            let preferred = entry.preferred;
            return Some(format!("node {leader} leads group {group} instead of node {preferred}"));
        }
        let status =
            running.get(&leader).and_then(|node| Some(node.groups().group(*group)?.status()));
        let Some(status) = status else { return Some(format!("the leader of {group} stops")) };
        let (voters, learners): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
            (status.voters.into_iter().collect(), status.learners.into_iter().collect());
        if voters != entry.replicas.iter().copied().collect() {
            let placed = &entry.replicas;
            return Some(format!("group {group} has voters {voters:?}, and {placed:?} are placed"));
        }
        if learners != catalog.learners(*group) {
            let placed = catalog.learners(*group);
            return Some(format!("group {group} has learners {learners:?} instead of {placed:?}"));
        }
        for (node, run) in
            running.iter().filter(|(node, _)| catalog.assigns_replica(*group, **node))
        {
            let applied = run.groups().state().applied(group.0).map(|applied| applied.index);
            if applied != status.last {
                let last = status.last;
                return Some(format!("node {node} has {applied:?} of {last:?} in group {group}"));
            }
        }
    }
    None
}

/// Returns the nodes that should have voters.
fn voter_nodes(catalog: &Catalog, running: &BTreeMap<NodeId, Arc<Node>>) -> BTreeSet<NodeId> {
    let staying = catalog.staying_voters();
    let replaces = catalog.placement.as_ref().and_then(|p| p.settings.replace_after_ms).is_some();
    if staying.len() < REPLACE_NODES_MIN || !replaces {
        return staying;
    }
    staying.into_iter().filter(|node| running.contains_key(node)).collect()
}

/// Returns how many replicas a group should have.
fn copies(group: GroupId, voter_nodes: usize, replicas: u64) -> usize {
    if group != GroupId::SYSTEM {
        return voter_nodes.min(usize::try_from(replicas).unwrap_or(usize::MAX));
    }
    // An even number tolerates no more failures than one node less. With two nodes there is no choice.
    let odd = if voter_nodes > 2 && voter_nodes.is_multiple_of(2) {
        voter_nodes - 1
    } else {
        voter_nodes
    };
    odd.min(SYSTEM_REPLICAS_MAX)
}
