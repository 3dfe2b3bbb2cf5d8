//! Decides whether a change of replicas can proceed, and which planned changes are cancelled.
//!
//! Promises: a change begins only if a majority of the old and of the new voters answers. A planned
//! change that cannot proceed takes none of the places for changes.

use std::collections::BTreeSet;

use super::zones::losses_max;
use super::{Action, Planner};
use crate::catalog::GroupEntry;
use crate::limits::NODE_STABLE_MS;
use crate::placement_state::ReplicaChange;
use tetrarch_model::{GroupId, NodeId};

/// How long a node must be silent before the changes that need it give up their places, in
/// milliseconds. One late report must not begin more changes.
const STALLED_MS: u64 = NODE_STABLE_MS;

/// Returns the absent voters if they leave no majority.
pub(super) fn missing_majority(
    voters: impl IntoIterator<Item = NodeId>,
    is_absent: impl Fn(NodeId) -> bool,
) -> Option<BTreeSet<NodeId>> {
    let (absent, present): (BTreeSet<_>, BTreeSet<_>) =
        voters.into_iter().partition(|node| is_absent(*node));
    (absent.len() > losses_max(absent.len() + present.len())).then_some(absent)
}

/// Returns the absent nodes that keep a change from proceeding.
pub(super) fn awaited_nodes(
    entry: &GroupEntry,
    change: ReplicaChange,
    is_absent: impl Fn(NodeId) -> bool,
) -> Option<BTreeSet<NodeId>> {
    let added = change.add.filter(|node| !change.is_cancelled && is_absent(*node));
    missing_majority(entry.replicas.iter().copied(), &is_absent)
        .or_else(|| added.map(|node| BTreeSet::from([node])))
        .or_else(|| missing_majority(change.voters_after(&entry.replicas), &is_absent))
}

impl Planner<'_> {
    /// Returns whether a node has answered the last request for its report.
    pub(super) fn answers(&self, node: NodeId) -> bool {
        self.facts.nodes.get(&node).is_some_and(|node| node.silent_ms == 0)
    }

    /// Returns whether all nodes answer that a change needs.
    pub(super) fn can_proceed(&self, entry: &GroupEntry, change: ReplicaChange) -> bool {
        awaited_nodes(entry, change, |node| !self.answers(node)).is_none()
    }

    /// Returns the groups whose planned changes take a place. One that is cancelled or stalled copies
    /// nothing.
    pub(super) fn running_changes(&self) -> impl Iterator<Item = GroupId> {
        let is_absent = |node| self.facts.silent_ms(node) >= STALLED_MS;
        let takes_place = move |(group, change): &(&GroupId, &ReplicaChange)| {
            let entry = self.catalog.placed_group(**group);
            !change.is_cancelled
                && entry.is_some_and(|entry| awaited_nodes(entry, **change, is_absent).is_none())
        };
        self.changes.iter().filter(takes_place).map(|(group, _)| *group)
    }

    /// Returns the planned changes that should be undone. This is a request: only the leader of the
    /// group knows whether the new voters are committed, and it then finishes the change.
    pub(super) fn cancellations(&mut self) -> Vec<Action> {
        let running = self.changes.iter().filter(|(_, change)| !change.is_cancelled);
        let unwanted = running.filter(|(group, change)| self.is_unwanted(**group, **change));
        let unwanted: Vec<GroupId> = unwanted.map(|(group, _)| *group).collect();
        for group in &unwanted {
            if let Some(change) = self.changes.get_mut(group) {
                change.is_cancelled = true;
            }
        }
        unwanted.into_iter().map(|group| Action::Cancel { group }).collect()
    }

    /// Returns whether the new node of a change was silent for too long, leaves, is a reader or is outside the zone
    /// of a home, or the removed copy is needed again since others are silent.
    fn is_unwanted(&self, group: GroupId, change: ReplicaChange) -> bool {
        let is_silent = |node| self.facts.silent_ms(node) > 0;
        let Some(added) = change.add else {
            return self.catalog.placed_group(group).is_some_and(|entry| {
                let after = change.voters_after(&entry.replicas);
                let is_needed = !change.remove.is_some_and(is_silent)
                    && missing_majority(after, is_silent).is_some();
                is_needed || self.costs_live_copy(group, entry, change)
            });
        };
        if self.facts.is_gone(added) || self.lost.contains(&added) || self.catalog.is_reader(added)
        {
            return true;
        }
        if !self.catalog.may_vote_in(group, added) {
            return true;
        }
        // A copy on a node that leaves is better than one on a silent node, and moves on later.
        !self.eligible.contains(&added) && !change.remove.is_some_and(is_silent)
    }
}
