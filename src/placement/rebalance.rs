//! Decides which leadership or replica should move next, from observed facts.
//!
//! Promises: [`transfers`] transfers leadership only to a node that has the whole log, can be
//! reached, and has met both conditions for a while. It transfers only a few groups at a time, so
//! that writes never stall just for an even distribution. [`next_move`] and [`move_step`] move
//! every replica of a replaced node to its replacement, group 0 first and one at a time. Both may
//! be called again after any crash.
//!
//! Relies on the driver for true facts, and to do one step before it asks for the next.

use std::collections::BTreeSet;

use super::catalog::{Catalog, NodeState};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::CollectBTree;

/// A group that this node leads although another node is preferred, with the state of that node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MisplacedLeader {
    /// The group.
    pub group: GroupId,
    /// The replica that should lead it.
    pub preferred: NodeId,
    /// Whether that replica has the whole log.
    pub target_matched: bool,
    /// Whether that replica can be reached.
    pub target_connected: bool,
    /// How long it has met both conditions without interruption. The driver resets this after a
    /// failed transfer, so that one group cannot delay the others.
    pub target_stable_ms: u64,
}

/// Limits on transfers of leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferLimits {
    /// How long a target must have met the conditions: an unstable node is not given leadership.
    pub stable_ms: u64,
    /// How many transfers may run at once: each stalls its group for a moment.
    pub in_flight_max: usize,
}

/// Returns the groups whose leadership this node should transfer now, with their targets. `led`
/// excludes the groups that prefer this node; `in_flight` is the number of transfers in progress.
pub fn transfers(
    led: &[MisplacedLeader],
    in_flight: usize,
    limits: &TransferLimits,
) -> Vec<(GroupId, NodeId)> {
    let mut fit: Vec<_> = led
        .iter()
        .filter(|led| led.target_matched && led.target_connected)
        .filter(|led| led.target_stable_ms >= limits.stable_ms)
        .map(|led| (led.group, led.preferred))
        .collect();
    fit.sort_unstable();
    fit.dedup_by_key(|(group, _)| *group);
    fit.truncate(limits.in_flight_max.saturating_sub(in_flight));
    fit
}

/// The move of one replica from a replaced node to its replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaMove {
    /// The group.
    pub group: GroupId,
    /// The replaced node.
    pub from: NodeId,
    /// Its replacement.
    pub to: NodeId,
}

/// Returns the next replica move that a `Replace` requires: group 0 first, then in the order of
/// groups.
pub fn next_move(catalog: &Catalog) -> Option<ReplicaMove> {
    catalog.groups.iter().find_map(|(&group, entry)| {
        entry.replicas.iter().find_map(|&from| match catalog.nodes.get(&from)?.state {
            NodeState::Replaced { by: to } => Some(ReplicaMove { group, from, to }),
            _ => None,
        })
    })
}

impl ReplicaMove {
    /// Returns the voters that the group should have after the move; `None` if the catalog does not
    /// plan the move (any more). They are computed from the catalog, never from the present
    /// members. So the result also removes what an abandoned move to another replacement left
    /// behind.
    pub fn voters_after(&self, catalog: &Catalog) -> Option<BTreeSet<NodeId>> {
        let entry = catalog.groups.get(&self.group)?;
        let is_planned =
            catalog.nodes.get(&self.from)?.state == NodeState::Replaced { by: self.to };
        if !is_planned || !entry.replicas.contains(&self.from) {
            return None;
        }
        Some(
            entry
                .replicas
                .iter()
                .map(|&node| if node == self.from { self.to } else { node })
                .collect_btree(),
        )
    }
}

/// The members of the moving group as its leader sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MoveFacts {
    /// The voters; during a joint membership change those of both configurations.
    pub voters: BTreeSet<NodeId>,
    /// The learners.
    pub learners: BTreeSet<NodeId>,
    /// Whether a joint membership change is in progress.
    pub joint: bool,
    /// Whether the target's replica has nearly the whole log.
    pub target_caught_up: bool,
}

/// The next step of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveStep {
    /// Make the target a learner of the group.
    AddLearner,
    /// Wait until the learner has caught up.
    WaitCaughtUp,
    /// Make the planned nodes the voters, or complete that change.
    ChangeMembership,
    /// Propose `Moved` to the catalog.
    RecordMoved,
    /// Nothing: the catalog does not plan this move, or no longer does.
    Done,
}

/// Returns the next step of a move. Each step is safe to repeat.
pub fn move_step(catalog: &Catalog, replica_move: &ReplicaMove, facts: &MoveFacts) -> MoveStep {
    let Some(wanted) = replica_move.voters_after(catalog) else { return MoveStep::Done };
    if facts.voters == wanted && !facts.joint {
        return MoveStep::RecordMoved;
    }
    // This applies to a joint configuration too. One that a lost target left behind does not
    // contain the new target, and cannot be left for voters that it does not contain.
    if facts.voters.contains(&replica_move.to) {
        return MoveStep::ChangeMembership;
    }
    match (facts.learners.contains(&replica_move.to), facts.target_caught_up) {
        (false, _) => MoveStep::AddLearner,
        (true, false) => MoveStep::WaitCaughtUp,
        (true, true) => MoveStep::ChangeMembership,
    }
}

#[cfg(test)]
mod tests;
