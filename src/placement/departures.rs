//! Nodes that leave the cluster: how a removal is cancelled, and when it may end.
//!
//! Promises: as [`change`](super::change). A node that may have writes of eventual namespaces that no
//! other node has is removed only after it has handed them over, or on an operator's order. The
//! commands here need catalog format 3.

use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, Mode, NodeState};
use super::change::{CatalogRejection, Change, refuse};
use super::command::RejectionCode;
use super::homes::Home;
use super::legacy::LegacyFeature;
use super::placement_state::ReplicaChange;
use super::planner::ClusterFacts;
use tetrarch_model::{GroupId, NodeId};

/// What the catalog knows of a node that is being removed or replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// Whether the node was joining when it began to leave.
    pub was_joining: bool,
    /// Whether an operator has given up the node's writes of eventual namespaces, and its replicas of
    /// retired parents and deleted homes, in case that it does not answer.
    pub drops_writes: bool,
}

impl NodeState {
    /// Returns whether the node is being removed or replaced.
    pub const fn is_leaving(self) -> bool {
        matches!(self, Self::Leaving | Self::Replaced { .. })
    }
}

impl Catalog {
    /// Returns whether a node is being removed or replaced.
    pub fn is_leaving(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|entry| entry.state.is_leaving())
    }

    /// Returns whether the removal of a node must wait while the node does not answer. Such a node
    /// may be cut off and accept writes of eventual namespaces, so no report proves that it has none.
    pub fn waits_for_writes_of(&self, node: NodeId) -> bool {
        !self.drops_writes_of(node) && self.has_eventual_namespace()
    }

    fn has_eventual_namespace(&self) -> bool {
        self.entries().any(|entry| entry.mode == Mode::Eventual)
    }

    fn drops_writes_of(&self, node: NodeId) -> bool {
        self.departures.get(&node).is_some_and(|known| known.drops_writes)
    }

    /// Returns whether a leaving node may be removed once it holds no replica.
    pub fn may_end_removal(&self, node: NodeId, facts: &ClusterFacts) -> bool {
        let has_handed_over = facts.nodes.get(&node).is_some_and(|node| node.has_handed_over);
        has_handed_over || self.needs_no_handover(node, facts)
    }

    /// Returns whether a leaving node may be removed without its confirmation. A node whose disk takes no log
    /// entries never learns that it leaves, so it cannot confirm that it has nothing to hand over.
    pub fn needs_no_handover(&self, node: NodeId, facts: &ClusterFacts) -> bool {
        (facts.is_gone(node) && !self.waits_for_writes_of(node))
            || (facts.has_disk_trouble(node) && !self.has_eventual_namespace())
    }

    /// Returns whether a retired parent is only on dead nodes whose data an operator has given up. Their
    /// removal would wait for a history that no node can serve.
    pub fn is_parent_lost(&self, parent: GroupId, facts: &ClusterFacts) -> bool {
        let added = self.change_of(parent).and_then(|change| change.add);
        let is_given_up = |node: &NodeId| self.drops_writes_of(*node) && facts.is_gone(*node);
        self.retired(parent)
            .is_some_and(|(entry, _)| entry.replicas.iter().chain(&added).all(is_given_up))
    }

    /// Returns whether a deleted home has no majority without dead nodes whose data an operator has given up. It
    /// serves nothing then, and the removal of these nodes would wait for ever for its epoch fence.
    pub fn is_deleted_home_lost(&self, home: &Home, facts: &ClusterFacts) -> bool {
        let Some(entry) = self.groups.get(&home.group) else { return false };
        let is_given_up = |node: NodeId| self.drops_writes_of(node) && facts.is_gone(node);
        let lacks_majority = |change: ReplicaChange| {
            let voters = change.voters_after(&entry.replicas);
            2 * voters.iter().filter(|node| is_given_up(**node)).count() >= voters.len()
        };
        // Also a cancelled change may have committed its voters.
        let planned = self.change_of(home.group);
        let changed = planned.map(|change| ReplicaChange::new(change.add, change.remove));
        self.is_deleted_home(home)
            && lacks_majority(ReplicaChange::new(None, None))
            && changed.is_none_or(lacks_majority)
    }

    /// Gives a node a state in which it leaves.
    pub(super) fn begin_departure(&mut self, node: NodeId, state: NodeState) {
        if self.had(LegacyFeature::Departures) {
            if self.nodes.get(&node).is_some_and(|entry| entry.state == NodeState::Joining) {
                self.departures.entry(node).or_default().was_joining = true;
            }
            if matches!(state, NodeState::Replaced { .. }) {
                self.mark_links_changed();
            }
        }
        self.set_state(node, state);
    }

    /// Marks a leaving node as removed.
    pub(super) fn end_departure(&mut self, node: NodeId) {
        if self.had(LegacyFeature::Departures) {
            self.pass_on_links(node);
            self.departures.remove(&node);
        }
        self.drained.remove(&node);
        self.set_state(node, NodeState::Removed);
    }

    /// Lets a node that is being removed or replaced stay. Planned changes go on; the planner gives
    /// the node its share again.
    pub(super) fn cancel_removal(&mut self, node: NodeId) -> Result<Change, CatalogRejection> {
        match self.state_of(node)? {
            NodeState::Active | NodeState::Joining => return Ok(Change::None),
            NodeState::Removed => {
                return refuse(
                    RejectionCode::NodeRemoved,
                    format!(
                        "node {node} is removed already; let its machine join with an empty \
                         directory and a fresh id"
                    ),
                );
            }
            NodeState::Replaced { .. } => self.mark_links_changed(),
            NodeState::Leaving => {}
        }
        // Only as a joining node does it wait for the content of eventual namespaces.
        let was_joining = self.departures.remove(&node).is_some_and(|known| known.was_joining);
        self.set_state(node, if was_joining { NodeState::Joining } else { NodeState::Active });
        Ok(Change::Made)
    }

    /// Begins to remove or replace a node unless it leaves already, and gives up its unsent writes.
    pub(super) fn drop_node(
        &mut self,
        node: NodeId,
        successor: Option<NodeId>,
    ) -> Result<Change, CatalogRejection> {
        let begun = match successor {
            Some(new) => self.replace(node, new)?,
            None if self.is_leaving(node) => Change::None,
            None => self.remove_node(node)?,
        };
        if !self.is_leaving(node) {
            return Ok(begun);
        }
        let departure = self.departures.entry(node).or_default();
        Ok(if std::mem::replace(&mut departure.drops_writes, true) { begun } else { Change::Made })
    }

    /// Ends a cancelled change as if it had not been cancelled.
    pub(super) fn complete_change(
        &mut self,
        group: GroupId,
        change: ReplicaChange,
    ) -> Result<Change, CatalogRejection> {
        let resumed = ReplicaChange { is_cancelled: false, ..change };
        let planned = self.placement.as_mut().and_then(|p| p.changes.get_mut(&group));
        if let Some(planned) = planned.filter(|planned| **planned == change) {
            *planned = resumed;
        }
        self.finish_change(group, resumed)
    }
}

#[cfg(test)]
pub(crate) mod tests;
