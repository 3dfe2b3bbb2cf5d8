//! Checks an operator's order against the nodes that answer.
//!
//! The catalog cannot do this itself: its replicas must decide alike, and do not know who answers.

use std::collections::BTreeSet;

use super::text::listed;
use super::{Forecast, Obstacle, Wait};
use crate::catalog::Catalog;
use crate::command::{CatalogCommand, PlacementCommand};
use crate::limits::NODE_GONE_MS;
use crate::planner::ClusterFacts;
use tetrarch_model::{GroupId, NodeId};

/// Returns why a removal, a replacement, a move or a new number of replicas could not end. `None` for
/// other commands, for those that the catalog rejects itself, and for those that change nothing. An order that
/// waits only for retired parents is accepted, since they are dropped later.
pub fn refusal(
    catalog: &Catalog,
    facts: &ClusterFacts,
    command: &CatalogCommand,
) -> Option<String> {
    catalog.placement.as_ref()?;
    let mut after = catalog.clone();
    if after.apply(command).epoch()? == catalog.epoch {
        return None;
    }
    let mut facts = facts.clone();
    for node in facts.nodes.values_mut().filter(|node| node.silent_ms > 0) {
        // Earlier changes to this node will be undone, and stand in no order's way.
        node.silent_ms = node.silent_ms.max(NODE_GONE_MS);
    }
    let (before, after) = (Forecast::new(catalog, &facts), Forecast::new(&after, &facts));
    match command {
        CatalogCommand::Replace { old, new } => of_departure(&before, after, *old, Some(*new)),
        CatalogCommand::Placement(command) => match command {
            PlacementCommand::RemoveNode { node } => of_departure(&before, after, *node, None),
            PlacementCommand::DropNode { node, successor } => {
                of_departure(&before, after, *node, *successor)
            }
            PlacementCommand::PlanChange { group, .. } => of_move(&after, *group),
            PlacementCommand::Configure { .. } => of_replicas(before, after),
            _ => None,
        },
        _ => None,
    }
}

fn of_departure(
    before: &Forecast,
    after: Forecast,
    node: NodeId,
    successor: Option<NodeId>,
) -> Option<String> {
    if before.catalog.nodes.get(&node) == after.catalog.nodes.get(&node) {
        // The order only gives up the node's writes.
        return None;
    }
    if let Some(new) = successor.filter(|new| after.facts.silent_ms(*new) > 0) {
        return Some(format!(
            "node {new} cannot replace node {node}, since it does not answer: start it first"
        ));
    }
    if let Some(reason) = costs_copy(before, &after, node) {
        return Some(reason);
    }
    after.into_waits().into_iter().find_map(|wait| match wait {
        Wait::Groups { groups, leaving, obstacle, are_retired: false }
            if leaving.contains(&node) =>
        {
            Some(format!("node {node} could not leave: {}", obstacle.describe(&groups)))
        }
        _ => None,
    })
}

/// Returns a refusal if the answering nodes could hold fewer copies without a node than with it.
fn costs_copy(before: &Forecast, after: &Forecast, node: NodeId) -> Option<String> {
    let staying = after.catalog.staying_voters();
    let silent = after.silent(&staying);
    let left = staying.len() - silent.len();
    let held = before
        .catalog
        .groups
        .iter()
        .filter(|(group, entry)| **group != GroupId::SYSTEM && entry.replicas.contains(&node));
    let live = held.map(|(_, entry)| {
        entry.replicas.iter().filter(|node| before.facts.silent_ms(**node) == 0).count()
    });
    let copies = live.max()?.min(usize::try_from(after.catalog.replicas).unwrap_or(usize::MAX));
    let other_ways =
        if left > 1 { "add a node, or lower the number of copies" } else { "or add a node" };
    (left < copies && !silent.is_empty()).then(|| {
        format!(
            "without node {node}, too few nodes answer for {copies} copies of each key: start {} \
             first, {other_ways}",
            listed("node", &silent)
        )
    })
}

fn of_move(after: &Forecast, group: GroupId) -> Option<String> {
    let change = after.catalog.change_of(group)?;
    let is_full = |node: &NodeId| !after.can_take(*node, group);
    let obstacle = after
        .obstacle_of_change(group, change)
        .or_else(|| Some(Obstacle::NoSpace(BTreeSet::from([change.add.filter(is_full)?]))))?;
    Some(format!("the move could not end: {}", obstacle.describe(&[group])))
}

/// Returns a refusal if groups would wait that do not wait now.
fn of_replicas(before: Forecast, after: Forecast) -> Option<String> {
    let replicas = after.catalog.replicas;
    if before.catalog.replicas == replicas {
        return None;
    }
    let mut waiting = BTreeSet::new();
    for wait in before.into_waits() {
        if let Wait::Groups { groups, .. } = wait {
            waiting.extend(groups);
        }
    }
    after.into_waits().into_iter().find_map(|wait| match wait {
        Wait::Groups { groups, obstacle, are_retired: false, .. }
            if groups.iter().any(|g| !waiting.contains(g)) =>
        {
            let reason = obstacle.describe(&groups);
            Some(format!("the number of copies could not become {replicas}: {reason}"))
        }
        _ => None,
    })
}
