//! The part of the catalog that moves replicas: settings, the nodes' zones and roles, and the planned
//! changes of groups.
//!
//! A catalog of format 1 lacks it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, GroupEntry, NodeState};
use crate::limits::{COPY_BYTES_PER_S_DEFAULT, REPLACE_AFTER_MS_DEFAULT};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::CollectBTree;

/// Settings, zones, roles and planned changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementState {
    /// The settings of the whole cluster.
    pub settings: PlacementSettings,
    /// The attributes of nodes that have others than the default.
    pub nodes: BTreeMap<NodeId, NodeAttributes>,
    /// The planned change of each group that has one.
    pub changes: BTreeMap<GroupId, ReplicaChange>,
    /// For each replica that was added after the group had begun: the log index from which on it
    /// counts. See [`Catalog::counts_from`].
    pub counts_from: BTreeMap<GroupId, BTreeMap<NodeId, u64>>,
}

/// The settings of the whole cluster. The number of replicas is [`Catalog::replicas`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementSettings {
    /// How long a node may be silent before its replicas are made anew on other nodes, in
    /// milliseconds; `None` for ever.
    pub replace_after_ms: Option<u64>,
    /// The zone in which groups should be led; `None` for any.
    /// [`WRITERS`](tetrarch_model::zone::WRITERS) stands for the one from which most writes of the
    /// group come.
    pub leader_zone: Option<String>,
    /// The bytes of replicas that each node sends in a second; `None` for no limit.
    pub copy_bytes_per_s: Option<u64>,
}

impl Default for PlacementSettings {
    fn default() -> Self {
        Self {
            replace_after_ms: Some(REPLACE_AFTER_MS_DEFAULT),
            leader_zone: None,
            copy_bytes_per_s: Some(COPY_BYTES_PER_S_DEFAULT),
        }
    }
}

/// What a node says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAttributes {
    /// Its zone, from the widest part to the narrowest: `region/rack`. Empty if it has none.
    pub zone: String,
    /// Whether it holds only learners, and never votes.
    pub is_reader: bool,
}

/// The planned change of a group's replicas. It is in the catalog before it begins, so that any
/// later driver finishes it, and the new node knows that it needs a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaChange {
    /// The node that gets a replica.
    pub add: Option<NodeId>,
    /// The node whose replica is removed.
    pub remove: Option<NodeId>,
    /// Whether the change is being undone: the members become the replicas of the catalog again.
    pub is_cancelled: bool,
}

impl ReplicaChange {
    /// Returns a change that has not begun.
    pub const fn new(add: Option<NodeId>, remove: Option<NodeId>) -> Self {
        Self { add, remove, is_cancelled: false }
    }

    /// Returns the voters that the group has after the change.
    pub fn voters_after(&self, replicas: &[NodeId]) -> BTreeSet<NodeId> {
        let mut voters: BTreeSet<NodeId> = replicas.iter().copied().collect_btree();
        if !self.is_cancelled {
            voters.extend(self.add);
            if let Some(remove) = &self.remove {
                voters.remove(remove);
            }
        }
        voters
    }
}

impl Catalog {
    /// Returns the planned change of a group.
    pub fn change_of(&self, group: GroupId) -> Option<ReplicaChange> {
        self.placement.as_ref()?.changes.get(&group).copied()
    }

    /// Returns the log index that a replica must have before it may vote or campaign; `None` if it
    /// may do neither.
    ///
    /// A node that held the group before, and has deleted that replica, receives the log from its
    /// beginning. Until it has the entry that has added it again, it would vote and campaign by
    /// memberships that are long replaced, without the entries that it had acknowledged then: it
    /// could elect itself, or a voter of those days.
    pub fn counts_from(&self, group: GroupId, node: NodeId) -> Option<u64> {
        let Some(placement) = self.placement.as_ref().filter(|_| group != GroupId::SYSTEM) else {
            return Some(0);
        };
        let added = placement.counts_from.get(&group).and_then(|nodes| nodes.get(&node)).copied();
        let is_original = || self.hosted_group(group).is_some_and(|e| e.replicas.contains(&node));
        added.or_else(|| is_original().then_some(0))
    }

    /// Returns whether a node holds learners only.
    pub fn is_reader(&self, node: NodeId) -> bool {
        self.attributes(node).is_some_and(|attributes| attributes.is_reader)
    }

    /// Returns whether a node holds a learner of a group. That of a home has learners only in the zones that it names.
    pub fn is_reader_of(&self, group: GroupId, node: NodeId) -> bool {
        self.is_reader(node)
            && self.home_of_group(group).is_none_or(|home| home.is_read_in(self.zone(node)))
    }

    /// Returns the zone of a node; empty if it has none.
    pub fn zone(&self, node: NodeId) -> &str {
        self.attributes(node).map_or("", |attributes| &attributes.zone)
    }

    fn attributes(&self, node: NodeId) -> Option<&NodeAttributes> {
        self.placement.as_ref()?.nodes.get(&node)
    }

    /// Returns whether a node must run a replica of a group, also one that is only being made.
    pub fn assigns_replica(&self, group: GroupId, node: NodeId) -> bool {
        let Some(state) = self.nodes.get(&node).map(|entry| entry.state) else { return false };
        if state == NodeState::Removed {
            return false;
        }
        // Every node needs the catalog.
        if group == GroupId::SYSTEM {
            return true;
        }
        let Some(entry) = self.hosted_group(group) else { return false };
        entry.replicas.contains(&node)
            || match &self.placement {
                Some(placement) => {
                    placement.changes.get(&group).is_some_and(|change| change.add == Some(node))
                        || self.is_reader_of(group, node)
                }
                None => self.replaces_replica(entry, node),
            }
    }

    /// Returns whether a node replaces one of those that hold a group.
    fn replaces_replica(&self, entry: &GroupEntry, node: NodeId) -> bool {
        entry.replicas.iter().any(|old| {
            let state = self.nodes.get(old).map(|entry| entry.state);
            state == Some(NodeState::Replaced { by: node })
        })
    }

    /// Returns the nodes that a group should have as learners when no change of it is planned: all
    /// other nodes for the system group, its readers for the others.
    pub fn learners(&self, group: GroupId) -> BTreeSet<NodeId> {
        let Some(entry) = self.hosted_group(group) else { return BTreeSet::new() };
        self.present_nodes()
            .map(|(node, _)| node)
            .filter(|node| !entry.replicas.contains(node))
            .filter(|node| group == GroupId::SYSTEM || self.is_reader_of(group, *node))
            .collect_btree()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cancelled_change_leaves_the_replicas_as_they_are() {
        let replicas = [NodeId(1), NodeId(2)];
        let mut change = ReplicaChange::new(Some(NodeId(3)), Some(NodeId(1)));
        assert_eq!(change.voters_after(&replicas), BTreeSet::from([NodeId(2), NodeId(3)]));
        change.is_cancelled = true;
        assert_eq!(change.voters_after(&replicas), BTreeSet::from(replicas));
    }
}
