//! Checks that a cluster without faults has come to rest: every planned change is done, every group
//! has the replicas that it should have, no node keeps anything of another group, and nothing more is
//! planned.
//!
//! Promises: the rules are written down here a second time, except the one that nothing more is
//! planned, for which the planner itself is asked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use tetrarch::app::Node;
use tetrarch::model::{GroupId, NodeId};
use tetrarch::placement::limits::{REPLACE_NODES_MIN, SYSTEM_REPLICAS_MAX};
use tetrarch::placement::{
    Action, Catalog, CatalogCommand, ClusterFacts, NodeFacts, NodeState, plan,
};
use tetrarch::storage::Disk;

use super::world::World;

/// Longer than any time after which a node counts as gone.
const LONG_MS: u64 = 24 * 60 * 60 * 1000;

/// Returns what the cluster still has to do; `None` when it is at rest. Nodes that are stopped count
/// as silent for ever.
pub fn work_left(world: &World) -> Option<String> {
    let Some(catalog) = world.catalog() else { return Some("no node has a catalog".to_owned()) };
    let running = running_nodes(world);
    let Some(placement) = &catalog.placement else {
        return Some("the catalog has format 1".to_owned());
    };
    if !placement.changes.is_empty() {
        return Some(format!("changes are planned: {:?}", placement.changes));
    }
    let actions = plan(&catalog, &facts(&catalog, &running));
    if !actions.is_empty() {
        let reply = |action: &Action| {
            Catalog::clone(&catalog).apply(&CatalogCommand::Placement(action.clone().command()))
        };
        let replies: Vec<_> = actions.iter().map(reply).collect();
        return Some(format!("the planner wants {actions:?}; the catalog says {replies:?}"));
    }
    let voter_nodes = voter_nodes(&catalog, &running);
    let of_group = |(group, _)| {
        copies_left(world, &catalog, group, &voter_nodes)
            .or_else(|| group_work_left(world, &catalog, &running, group))
    };
    node_work_left(&catalog, &running)
        .or_else(|| home_work_left(world, &catalog))
        .or_else(|| replica_work_left(world, &catalog, &running))
        .or_else(|| catalog.placed().find_map(of_group))
}

/// Returns the replicas of a group that serves or is retired.
pub fn replicas_of(catalog: &Catalog, group: GroupId) -> &[NodeId] {
    &catalog.placed_group(group).unwrap().replicas
}

/// Returns the nodes that run.
pub fn running_nodes(world: &World) -> BTreeMap<NodeId, Arc<Node>> {
    let runs = world.node_runs().into_iter();
    runs.filter_map(|node_run| Some((NodeId(node_run.id), node_run.up()?))).collect()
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
    None
}

/// Returns a home that is deleted and still has its group, or that has a voter outside its zone.
fn home_work_left(world: &World, catalog: &Catalog) -> Option<String> {
    catalog.homes.values().find_map(|home| {
        let voters = replicas_of(catalog, home.group);
        let has_arrived = voters.iter().all(|node| world.plan.region(node.0) == home.zone);
        let is_deleted = catalog.is_deleted_home(home);
        (is_deleted || !has_arrived)
            .then(|| format!("{home:?} has the voters {voters:?}; deleted: {is_deleted}"))
    })
}

/// Returns a running node that has other replicas than the catalog gives it, or a part of one.
pub fn replica_work_left(
    world: &World,
    catalog: &Catalog,
    running: &BTreeMap<NodeId, Arc<Node>>,
) -> Option<String> {
    for (node, run) in running {
        if !catalog.nodes.contains_key(node) {
            return Some(format!("node {node} is not in the catalog"));
        }
        let epoch = run.groups().catalog().borrow().as_ref().map(|catalog| catalog.epoch);
        if epoch != Some(catalog.epoch) {
            return Some(format!("node {node} has the catalog {epoch:?}, not {}", catalog.epoch));
        }
        let held: Vec<GroupId> = run.groups().all().iter().map(|group| group.id()).collect();
        // Retired parents stay for as long as their history.
        let hosted = catalog.hosted().map(|(group, _)| group);
        let mut placed: Vec<GroupId> =
            hosted.filter(|group| catalog.assigns_replica(*group, *node)).collect();
        placed.sort_unstable();
        if held != placed {
            return Some(format!("node {node} runs the groups {held:?} instead of {placed:?}"));
        }
        for (group, _) in catalog.placed().filter(|(group, _)| !placed.contains(group)) {
            if let Some(part) = remains(world, run, group) {
                return Some(format!("node {node} keeps {part} of group {group}"));
            }
        }
    }
    None
}

/// Returns a part of a group that a node has, other than its vote.
fn remains(world: &World, node: &Node, group: GroupId) -> Option<String> {
    let groups = node.groups();
    let directory = PathBuf::from(format!("checkpoints/g{group}"));
    let files = world.disk(groups.node().0).list(&directory).unwrap_or_default();
    let log = groups.log().state(group.0);
    if !files.is_empty() {
        Some(format!("the files {files:?}"))
    } else if groups.state().applied(group.0).is_some() {
        Some("rows".to_owned())
    } else {
        (log.last_index.is_some() || log.purged.is_some()).then(|| "the log".to_owned())
    }
}

fn copies_left(
    world: &World,
    catalog: &Catalog,
    group: GroupId,
    voter_nodes: &BTreeSet<NodeId>,
) -> Option<String> {
    let (has, wanted) = (replicas_of(catalog, group), copies(world, catalog, group, voter_nodes));
    (has.len() != wanted || !has.iter().all(|node| voter_nodes.contains(node)))
        .then(|| format!("group {group} has replicas {has:?}, not {wanted} of {voter_nodes:?}"))
}

/// Returns how the leader, the members or the entries of a group differ from what they should be.
pub fn group_work_left(
    world: &World,
    catalog: &Catalog,
    running: &BTreeMap<NodeId, Arc<Node>>,
    group: GroupId,
) -> Option<String> {
    let entry = catalog.placed_group(group).unwrap();
    let Some(leader) = world.leader(group.0).map(NodeId) else {
        return Some(format!("group {group} has no leader"));
    };
    if leader != entry.preferred && running.contains_key(&entry.preferred) {
        let preferred = entry.preferred;
        return Some(format!("node {leader} leads group {group} instead of node {preferred}"));
    }
    let status = running.get(&leader).and_then(|node| Some(node.groups().group(group)?.status()));
    let Some(status) = status else { return Some(format!("the leader of {group} stops")) };
    let (voters, learners): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
        (status.voters.into_iter().collect(), status.learners.into_iter().collect());
    if voters != entry.replicas.iter().copied().collect() {
        let placed = &entry.replicas;
        return Some(format!("group {group} has voters {voters:?}, and {placed:?} are placed"));
    }
    let mut placed = catalog.learners(group);
    // A node that has died before it became a learner is added when it returns.
    placed.retain(|node| learners.contains(node) || !world.is_dead(node.0));
    if learners != placed {
        return Some(format!("group {group} has learners {learners:?} instead of {placed:?}"));
    }
    for (node, run) in running.iter().filter(|(node, _)| catalog.assigns_replica(group, **node)) {
        let applied = run.groups().state().applied(group.0).map(|applied| applied.index);
        if applied != status.last {
            let last = status.last;
            return Some(format!("node {node} has {applied:?} of {last:?} in group {group}"));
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
pub fn copies(
    world: &World,
    catalog: &Catalog,
    group: GroupId,
    voter_nodes: &BTreeSet<NodeId>,
) -> usize {
    let (nodes, replicas) = (voter_nodes.len(), usize::try_from(catalog.replicas).unwrap());
    if group != GroupId::SYSTEM {
        return nodes.min(replicas);
    }
    // An even number tolerates no more failures than one node less. With two nodes there is no choice.
    let odd = if nodes > 2 && nodes.is_multiple_of(2) { nodes - 1 } else { nodes };
    let voters = &catalog.groups[&group].replicas;
    let usable = voter_nodes.iter().filter(|node| !world.is_dead(node.0) || voters.contains(node));
    let zones = count_by_zone(world, usable);
    // A dead node cannot become a voter, so it cannot be the fifth.
    let are_too_few = zones.values().sum::<usize>() < SYSTEM_REPLICAS_MAX;
    // In three zones of which two have one node, three voters survive the loss of any zone, and five do
    // not. With five copies the data groups do not survive it either.
    let five_survive = zones.values().map(|nodes| 2.min(*nodes)).sum::<usize>() >= 5;
    let are_three_safer = zones.len() >= 3 && !five_survive && replicas < 5;
    odd.min(if are_too_few || are_three_safer { 3 } else { SYSTEM_REPLICAS_MAX })
}

/// Returns how many of these nodes each zone has.
pub fn count_by_zone<'a>(
    world: &World,
    nodes: impl IntoIterator<Item = &'a NodeId>,
) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for node in nodes {
        *counts.entry(world.plan.zone(node.0)).or_default() += 1;
    }
    counts
}
