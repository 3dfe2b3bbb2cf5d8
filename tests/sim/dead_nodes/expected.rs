//! Decides whether a cluster with dead nodes has done all that it can do, and what it must wait for.
//!
//! Promises: the rules are written down here a second time; the planner is not asked. A group with a
//! majority has no excuse for a change that does not end.

use std::collections::{BTreeMap, BTreeSet};

use tetrarch::model::{GroupId, NodeId};
use tetrarch::placement::NodeState;

use super::census::Census;
use crate::simulation::rest::{
    copies, count_by_zone, group_work_left, replica_work_left, replicas_of,
};
use crate::simulation::world::World;

/// Why a node that should leave cannot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// It takes part in a group without a majority.
    NoMajority(GroupId),
    /// No living node can take its replica of this group.
    NoFreeNode(GroupId),
    /// The node that should replace it is dead.
    DeadSuccessor(NodeId),
    /// It is dead, and may have eventual writes that no other node has.
    UnsentWrites,
}

/// The obstacles of each node that should leave.
pub type Obstacles = BTreeMap<NodeId, Vec<Obstacle>>;

/// Returns the obstacles of a cluster at rest whose system group has a majority.
///
/// # Errors
///
/// What the cluster could do and has not done.
pub fn obstacles(world: &World, census: &Census) -> Result<Obstacles, String> {
    let catalog = &census.catalog;
    for node in world.living_members().into_iter().map(NodeId) {
        if !census.running.contains_key(&node) {
            return Err(format!("node {node} has not joined or started"));
        }
        let described = (catalog.zone(node).to_owned(), catalog.is_reader(node));
        if described != (world.plan.zone(node.0), world.plan.is_reader(node.0)) {
            return Err(format!("node {node} has the zone and role {described:?}"));
        }
    }
    for (group, _) in catalog.placed().filter(|(group, _)| !census.immovable.contains(group)) {
        if let Some(change) = catalog.change_of(group) {
            return Err(format!("group {group} has a majority, and {change:?} does not end"));
        }
        check_copies(world, census, group)?;
        if catalog.retired(group).is_none() {
            check_zones(world, census, group)?;
        }
        group_work_left(world, catalog, &census.running, group).map_or(Ok(()), Err)?;
    }
    replica_work_left(world, catalog, &census.running).map_or(Ok(()), Err)?;
    let mut obstacles = Obstacles::new();
    for (node, entry) in &catalog.nodes {
        if matches!(entry.state, NodeState::Leaving | NodeState::Replaced { .. }) {
            obstacles.insert(*node, obstacles_of(world, census, *node)?);
        }
    }
    Ok(obstacles)
}

/// Checks that a group has as many copies as it should and can have, on nodes that keep them.
fn check_copies(world: &World, census: &Census, group: GroupId) -> Result<(), String> {
    let replicas = replicas_of(&census.catalog, group);
    let wanted = copies(world, &census.catalog, group, &census.voter_nodes);
    let kept = replicas.iter().filter(|node| census.voter_nodes.contains(node)).count();
    let free = census.free_nodes(group);
    if kept < wanted && !free.is_empty() && dead_successors(census, replicas).is_empty() {
        return Err(format!(
            "group {group} has {replicas:?}, wants {wanted}, and {free:?} are free"
        ));
    }
    // A dead voter too many costs tolerance. A living one may stand in for a dead one.
    let has_dead = replicas.iter().any(|node| census.dead.contains(node));
    let is_standing_in =
        (kept < wanted || replicas.len() <= kept_copies(world, census, group)) && !has_dead;
    if replicas.len() > wanted && !is_standing_in && dead_successors(census, replicas).is_empty() {
        return Err(format!("group {group} has {replicas:?}, and wants only {wanted}"));
    }
    Ok(())
}

/// Returns how many living copies a group keeps. Dead nodes that the cluster replaces by itself count, since
/// their death is no reason to give up a copy.
fn kept_copies(world: &World, census: &Census, group: GroupId) -> usize {
    let mut staying = census.catalog.staying_voters();
    staying.retain(|node| !world.plan.is_reader(node.0));
    let copies = if group == GroupId::SYSTEM { 3 } else { census.catalog.replicas };
    staying.len().min(usize::try_from(copies).unwrap())
}

/// Returns the dead nodes that should replace any of these. The cluster waits for a node that the
/// operator has named, until it would replace that node by itself.
fn dead_successors(census: &Census, nodes: &[NodeId]) -> Vec<NodeId> {
    let successor = |node: &NodeId| match census.catalog.nodes[node].state {
        NodeState::Replaced { by } => Some(by),
        _ => None,
    };
    let is_awaited = |by: &NodeId| census.dead.contains(by) && census.voter_nodes.contains(by);
    nodes.iter().filter_map(successor).filter(is_awaited).collect()
}

/// Checks that no choice of living nodes has fewer voters of a group in one zone.
fn check_zones(world: &World, census: &Census, group: GroupId) -> Result<(), String> {
    let replicas = &census.catalog.groups[&group].replicas;
    let living: BTreeSet<NodeId> = census.voter_nodes.difference(&census.dead).copied().collect();
    if !replicas.iter().all(|node| living.contains(node)) {
        return Ok(());
    }
    let (has, could_have) = (count_by_zone(world, replicas), count_by_zone(world, &living));
    let fewer = has.values().max().map_or(0, |most| most - 1);
    if could_have.values().map(|nodes| fewer.min(*nodes)).sum::<usize>() >= replicas.len() {
        return Err(format!(
            "group {group} has voters in {has:?}, and nodes live in {could_have:?}"
        ));
    }
    Ok(())
}

/// Returns why a node has not left.
fn obstacles_of(world: &World, census: &Census, node: NodeId) -> Result<Vec<Obstacle>, String> {
    let mut obstacles = Vec::new();
    for (group, entry) in census.catalog.placed() {
        let is_added = census.catalog.change_of(group).is_some_and(|c| c.add == Some(node));
        if !entry.replicas.contains(&node) && !is_added {
            continue;
        }
        let before = obstacles.len();
        let successors = dead_successors(census, &entry.replicas);
        obstacles.extend(successors.into_iter().map(Obstacle::DeadSuccessor));
        if census.immovable.contains(&group) {
            obstacles.push(Obstacle::NoMajority(group));
        }
        if census.free_nodes(group).is_empty() && !census.dead.is_empty() {
            obstacles.push(Obstacle::NoFreeNode(group));
        }
        if obstacles.len() == before {
            return Err(format!("node {node} should leave, and could give up group {group}"));
        }
    }
    if world.plan.has_eventual_namespace && census.dead.contains(&node) {
        obstacles.push(Obstacle::UnsentWrites);
    }
    if obstacles.is_empty() {
        return Err(format!("node {node} should leave, and nothing prevents it"));
    }
    Ok(obstacles)
}
