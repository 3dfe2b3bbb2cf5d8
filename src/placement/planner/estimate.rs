//! Computes how much is left to move until the cluster is at rest.

use serde::{Deserialize, Serialize};

use super::facts::ClusterFacts;
use super::progress::awaited_nodes;
use super::{Action, plan, plan_replicas};
use crate::catalog::Catalog;
use crate::command::{CatalogCommand, CatalogReply, PlacementCommand};
use crate::limits::NODE_STABLE_MS;
use crate::placement_state::ReplicaChange;
use tetrarch_model::{GroupId, NodeId};

/// Most rounds of planning that an estimate simulates.
const ROUNDS_MAX: usize = 4_096;

/// What is left to move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkLeft {
    /// The number of changes of replicas.
    pub changes: u64,
    /// The bytes of the replicas that are still to be made.
    pub bytes: u64,
    /// The number of groups that get another preferred leader.
    pub leaders: u64,
}

/// Returns the facts of the moment at which all nodes that answer have done so for long enough.
pub(super) fn when_stable(facts: &ClusterFacts) -> ClusterFacts {
    let mut facts = facts.clone();
    for node in facts.nodes.values_mut().filter(|node| node.stable_ms > 0) {
        node.stable_ms = node.stable_ms.max(NODE_STABLE_MS);
    }
    facts
}

/// Returns whether a node has answered for long enough to get a replica of a serving group, and the
/// planner has none for it: the groups have their replicas elsewhere, or none can move now.
pub fn is_spare(catalog: &Catalog, facts: &ClusterFacts, node: NodeId) -> bool {
    may_be_spare(catalog, node)
        && facts.nodes.get(&node).is_some_and(|node| node.stable_ms >= NODE_STABLE_MS)
        && plan_replicas(catalog, &when_stable(facts)).is_empty()
}

/// Returns whether the conditions of [`is_spare`] hold that need no facts.
pub fn may_be_spare(catalog: &Catalog, node: NodeId) -> bool {
    // The change of a home waits for as long as its zone is down.
    let is_elsewhere = |(group, change): (&GroupId, &ReplicaChange)| {
        catalog.home_of_group(*group).is_some() && change.add != Some(node)
    };
    let mut changes = catalog.placement.iter().flat_map(|placement| &placement.changes);
    // As in `finish_replacement`, the replicas of retired parents do not count.
    catalog.groups_on(node).next().is_none()
        && !catalog.replacement_chain().contains(&node)
        && catalog.placement.is_some()
        && changes.all(is_elsewhere)
        && catalog.running_operation().is_none()
}

/// Returns what is left to move if nothing else happens: executes all plans on a copy of the catalog.
/// A planned change that waits for a silent node counts, but what would follow it does not.
pub fn work_left(catalog: &Catalog, facts: &ClusterFacts) -> WorkLeft {
    let (mut catalog, mut left) = (catalog.clone(), WorkLeft::default());
    let facts = when_stable(facts);
    for _ in 0..ROUNDS_MAX {
        let actions = plan(&catalog, &facts);
        let is_at_rest = actions.is_empty();
        for action in actions {
            if let Action::Prefer { leaders } = &action {
                left.leaders += leaders.len() as u64;
            }
            catalog.apply(&CatalogCommand::Placement(action.command()));
        }
        let planned = catalog.placement.iter().flat_map(|p| p.changes.clone());
        let (ready, stalled): (Vec<_>, Vec<_>) = planned.partition(|(group, change)| {
            let is_silent = |node| facts.silent_ms(node) > 0;
            let entry = catalog.placed_group(*group);
            entry.is_some_and(|entry| awaited_nodes(entry, *change, is_silent).is_none())
        });
        let is_last = ready.is_empty() && is_at_rest;
        for (group, change) in if is_last { &stalled } else { &ready } {
            left.changes += 1;
            if change.add.is_some() && !change.is_cancelled {
                left.bytes += facts.replica_bytes(*group);
            }
        }
        if is_last {
            break;
        }
        for (group, change) in ready {
            let finish = PlacementCommand::FinishChange { group, change };
            let reply = catalog.apply(&CatalogCommand::Placement(finish));
            debug_assert!(!matches!(reply, CatalogReply::Refused { .. }), "{reply:?}");
        }
    }
    left
}
