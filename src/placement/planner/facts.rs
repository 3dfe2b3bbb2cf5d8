//! What the planner must know of the running cluster, apart from the catalog.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::limits::NODE_GONE_MS;
use tetrarch_model::{GroupId, NodeId};

/// Facts about nodes and groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterFacts {
    /// The nodes.
    pub nodes: BTreeMap<NodeId, NodeFacts>,
    /// The groups; one without an entry counts as empty and idle.
    pub groups: BTreeMap<GroupId, GroupFacts>,
    /// For each group, the nodes through which its writes come, and how many in 1,000 seconds.
    pub writers: BTreeMap<GroupId, BTreeMap<NodeId, u64>>,
    /// The groups whose replicas have diverged. Only the drivers know them.
    #[serde(skip)]
    pub diverged: BTreeSet<GroupId>,
    /// The retired parents that a node cannot keep. Only the drivers know them.
    #[serde(skip)]
    pub unwanted_parents: BTreeSet<GroupId>,
    /// The nodes whose disk has no space for a copy. Only the drivers know them.
    #[serde(skip)]
    pub scarce_disks: BTreeSet<NodeId>,
    /// The bytes of the history files of the groups that have any. Messages append them to the other fields.
    #[serde(skip)]
    pub history_bytes: BTreeMap<GroupId, u64>,
}

/// Facts about a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// How long it has answered without interruption, in milliseconds; 0 if it does not answer, or
    /// its disk is in trouble.
    pub stable_ms: u64,
    /// How long it has not answered, in milliseconds; 0 if it answers.
    pub silent_ms: u64,
    /// The space on its disk that copies of groups may take.
    pub free_bytes: u64,
    /// Whether every other node has all writes of eventual namespaces that it has accepted.
    pub has_handed_over: bool,
}

/// Facts about a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupFacts {
    /// The bytes of its rows.
    pub bytes: u64,
    /// The processor time that its requests take at the leader, in microseconds a second.
    pub load: u64,
}

impl ClusterFacts {
    /// Describes a divergence. Rebalancing and resharding wait for its end: they could copy a wrong replica, and
    /// delete the right one.
    pub fn divergence(&self) -> Option<String> {
        self.diverged.first().map(|group| format!("the replicas of group {group} have diverged"))
    }

    /// Returns the bytes of a group.
    pub fn bytes(&self, group: GroupId) -> u64 {
        self.groups.get(&group).map_or(0, |group| group.bytes)
    }

    /// Returns the bytes that a new replica of a group receives: its rows and its history. A split copies no history.
    pub fn replica_bytes(&self, group: GroupId) -> u64 {
        self.bytes(group) + self.history_bytes.get(&group).copied().unwrap_or(0)
    }

    /// Returns the load of a group.
    pub fn load(&self, group: GroupId) -> u64 {
        self.groups.get(&group).map_or(0, |group| group.load)
    }

    /// Returns for how long a node has been silent.
    pub fn silent_ms(&self, node: NodeId) -> u64 {
        self.nodes.get(&node).map_or(0, |node| node.silent_ms)
    }

    /// Returns whether a node answers, and reports a full or stalled disk.
    pub fn has_disk_trouble(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.stable_ms == 0 && node.silent_ms == 0)
    }

    /// Returns whether a node has been silent for so long that a change should not wait for it.
    pub fn is_gone(&self, node: NodeId) -> bool {
        self.silent_ms(node) >= NODE_GONE_MS
    }
}
