//! Compares what a node tells the operator with what is true.
//!
//! Promises: a cluster that cannot proceed must name the cause, and one that has nothing left to do must
//! not claim to wait.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tetrarch::model::{GroupId, NodeId};
use tetrarch::wire::{CLUSTER_PATH, ClusterOverview, ClusterStatus, OVERVIEW_PATH, ProblemView};

use super::census::Census;
use super::expected::{Obstacle, Obstacles};
use crate::simulation::request::{RequestOutcome, get, send};
use crate::simulation::rest::count_by_zone;
use crate::simulation::world::World;

async fn ask<T: DeserializeOwned>(world: &World, node: NodeId, path: &str) -> Result<T, String> {
    match send(world, node.0, get(path)).await {
        RequestOutcome::Applied(response) => {
            world.trace.log(&format!("node {node} answers {path}: {}", response.text()));
            serde_json::from_slice(&response.body).map_err(|error| format!("{path}: {error}"))
        }
        failed => Err(format!("node {node} does not answer {path}: {failed:?}")),
    }
}

/// Checks that the overview of a node names exactly the dead members, and reports a lost majority.
///
/// # Errors
///
/// The difference.
pub async fn check_problems(world: &World, census: &Census, node: NodeId) -> Result<(), String> {
    let overview: ClusterOverview = ask(world, node, OVERVIEW_PATH).await?;
    let problems = &overview.problems;
    let unreachable = problems.iter().filter(|problem| problem.code == "node_unreachable");
    let named: BTreeSet<NodeId> = unreachable.filter_map(|p| p.node.map(NodeId)).collect();
    if named != census.dead {
        return Err(format!("node {node} misses {named:?}, but {:?} are dead", census.dead));
    }
    let is_reported = problems.iter().any(|problem| problem.code == "no_majority");
    if is_reported == census.without_majority.is_empty() {
        let groups = &census.without_majority;
        return Err(format!("{groups:?} have no majority, and node {node} reports {problems:?}"));
    }
    check_regions(census, problems)
        .map_err(|error| format!("{error}: node {node} has {problems:?}"))
}

/// Checks that several dead members that are a whole zone follow from one problem, and that none of them is given up.
fn check_regions(census: &Census, problems: &[ProblemView]) -> Result<(), String> {
    let catalog = &census.catalog;
    for problem in problems.iter().filter(|problem| problem.code == "node_unreachable") {
        let Some(dead) = problem.node.map(NodeId) else { continue };
        let zone = catalog.zone(dead);
        let members = catalog.present_nodes().map(|(node, _)| node);
        let members: Vec<NodeId> = members.filter(|node| catalog.zone(*node) == zone).collect();
        let is_missed = |node: &NodeId| census.dead.contains(node) && !catalog.is_leaving(*node);
        if zone.is_empty() || members.len() < 2 || !members.iter().all(is_missed) {
            continue;
        }
        let is_cause = |other: &ProblemView| {
            other.code == "region_unreachable" && other.region == problem.region
        };
        if !problems.iter().any(is_cause) || problem.command.is_some() {
            return Err(format!("the loss of zone {zone} is not one problem"));
        }
    }
    Ok(())
}

/// Checks that a node without a catalog reports this as a critical problem. It knows no members to miss.
///
/// # Errors
///
/// What it reports instead.
pub async fn check_no_cluster_known(world: &World, node: NodeId) -> Result<(), String> {
    let ClusterOverview { problems, .. } = ask(world, node, OVERVIEW_PATH).await?;
    if !problems.iter().any(|one| one.code == "node_starting" && one.severity == "critical") {
        return Err(format!("node {node} has no catalog, and reports {problems:?}"));
    }
    Ok(())
}

/// Checks what the status of a node says that the cluster can lose.
///
/// # Errors
///
/// The difference.
pub async fn check_tolerance(world: &World, census: &Census, node: NodeId) -> Result<(), String> {
    let status: Value = ask(world, node, CLUSTER_PATH).await?;
    let said = &status["fault_tolerance"];
    let groups = || census.catalog.groups.keys().copied();
    let spare = |without: &dyn Fn(NodeId) -> bool| {
        groups().map(|group| census.spare_voters(group, without)).min().unwrap_or(0)
    };
    let voters: BTreeSet<NodeId> =
        census.catalog.groups.values().flat_map(|entry| entry.replicas.clone()).collect();
    let critical = voters.iter().filter(|voter| spare(&|node| node == **voter) < 0);
    let zones = count_by_zone(world, &voters).into_keys().filter(|zone| !zone.is_empty());
    let (zones, critical_zones): (Vec<String>, Vec<String>) =
        zones.partition(|zone| spare(&|node| world.plan.zone(node.0) == *zone) >= 0);
    let expected = if census.without_majority.is_empty() {
        json!({
            "nodes": spare(&|_| false),
            "critical_nodes": critical.map(|node| node.0).collect::<Vec<_>>(),
            "zones": zones,
            "critical_zones": critical_zones,
        })
    } else {
        json!({ "nodes": null, "zones": [] })
    };
    let groups = status["groups"].as_array().into_iter().flatten();
    let led =
        groups.filter(|group| !group["leader"].is_null()).filter_map(|group| group["id"].as_u64());
    let listed = said["groups_without_majority"].as_array().into_iter().flatten();
    let listed: BTreeSet<GroupId> = listed.filter_map(Value::as_u64).map(GroupId).collect();
    let led: BTreeSet<GroupId> = led.map(GroupId).collect();
    let stopped = &census.without_majority;
    // While the system group has no majority, a node that starts opens no group.
    let is_exact = listed == *stopped || stopped.contains(&GroupId::SYSTEM);
    if !is_exact || !listed.is_superset(stopped) || !led.is_disjoint(stopped) {
        return Err(format!(
            "{stopped:?} have no majority; node {node} lists {listed:?}, and leaders of {led:?}"
        ));
    }
    let mut fields = expected.as_object().into_iter().flatten();
    if fields.any(|(name, value)| said.get(name) != Some(value)) {
        return Err(format!("the cluster can lose {expected}, and node {node} says {said}"));
    }
    Ok(())
}

/// Checks what the status of a node says is left to do.
///
/// # Errors
///
/// The difference.
pub async fn check_status(
    world: &World,
    census: &Census,
    obstacles: &Obstacles,
    node: NodeId,
) -> Result<(), String> {
    let status: ClusterStatus = ask(world, node, CLUSTER_PATH).await?;
    let placement = status.placement.as_ref().ok_or("the status does not say what moves")?;
    let waits_for = placement.waits_for.as_deref().unwrap_or_default();
    let is_planned = |group: &GroupId| census.catalog.change_of(*group).is_some();
    let is_held_up = !census.without_majority.is_empty() || census.immovable.iter().any(is_planned);
    let is_complete = obstacles.is_empty() && !is_held_up;
    if is_complete && placement.changes_left + placement.leaders_left > 0 {
        return Err(format!("the status says that more will move: {placement:?}"));
    }
    if census.dead.is_empty() && !waits_for.is_empty() {
        return Err(format!("every node lives, and the status waits for: {waits_for}"));
    }
    if placement.changes.is_empty()
        == census.catalog.placement.iter().any(|p| !p.changes.is_empty())
    {
        return Err(format!("the status shows other changes than the catalog: {placement:?}"));
    }
    if !placement.changes.is_empty() && waits_for.is_empty() {
        return Err(format!(
            "changes cannot proceed, and the status names no cause: {placement:?}"
        ));
    }
    check_causes(census, obstacles, waits_for)
        .map_err(|wrong| format!("{wrong}, and the status waits for: {waits_for:?}"))
}

/// Checks that each cause in a text is true, and that each node that cannot leave has one.
fn check_causes(census: &Census, obstacles: &Obstacles, text: &str) -> Result<(), String> {
    let silent = subjects(text, &[" does not answer", " do not answer"]);
    if let Some(node) = silent.iter().find(|node| !census.dead.contains(&NodeId(**node))) {
        return Err(format!("node {node} lives"));
    }
    let stopped = subjects(text, &[" has no majority", " have no majority"]);
    if let Some(group) = stopped.iter().find(|id| !census.immovable.contains(&GroupId(**id))) {
        return Err(format!("group {group} has a majority"));
    }
    let lacking = subjects(text, &[" needs a node", " need a node"]);
    let held_up = subjects(text, &[" cannot leave"]);
    for (node, obstacles) in obstacles {
        let is_held_up = held_up.contains(&node.0);
        let is_named = |obstacle: &Obstacle| match obstacle {
            Obstacle::NoMajority(group) => stopped.contains(&group.0),
            Obstacle::NoFreeNode(group) => is_held_up && lacking.contains(&group.0),
            Obstacle::DeadSuccessor(successor) => is_held_up && silent.contains(&successor.0),
            Obstacle::UnsentWrites => silent.contains(&node.0) && text.contains("eventual writes"),
        };
        if !obstacles.iter().any(is_named) {
            return Err(format!("node {node} cannot leave because of {obstacles:?}"));
        }
    }
    Ok(())
}

/// Returns the numbers of which a text says one of these phrases, as in "nodes 1, 2 and 4 do not answer".
fn subjects(text: &str, phrases: &[&str]) -> BTreeSet<u64> {
    let mut numbers = BTreeSet::new();
    for (at, _) in phrases.iter().flat_map(|phrase| text.match_indices(phrase)) {
        let mut words = text[..at].rsplit([' ', ',']).filter(|word| !["", "and"].contains(word));
        if text[..at].ends_with(" more") {
            // A long list ends with the number of the items that it leaves out.
            words.nth(1);
        }
        numbers.extend(words.map_while(|word| word.parse::<u64>().ok()));
    }
    numbers
}
