//! The nodes that a cluster had at a backup or restore point, by which it is told from its copies without a lineage.
//!
//! A lineage is stored in the Raft log, so there is none until the upgrade from release 0.4.0 is finalized. But a node
//! has one process at a time. If two backups show different processes of node 1 that ran at the same time, one of them
//! is of a copy, even if the copy has the original's addresses in a network of its own. If they show the same
//! process, they are of one cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tetrarch_wire::{ClusterView, NodeView};

use super::limits::NODE_CLOCKS_DIFFER_MS;

/// The nodes of a cluster at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    pub(super) addresses: BTreeSet<String>,
    /// By node id. Nodes of release 0.4.0 name no processes in the cluster's status.
    pub(super) processes: BTreeMap<u64, Process>,
}

/// The process of a node. Times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Process {
    pub id: String,
    pub started_ms: u64,
    /// A time at which it was still running.
    pub seen_ms: u64,
}

impl Process {
    fn of(node: &NodeView) -> Option<Self> {
        let (id, started_ms) = (node.process_id.clone()?, node.started_ms?);
        Some(Self { id, started_ms, seen_ms: started_ms.saturating_add(node.uptime_ms?) })
    }

    fn ran_beside(&self, other: &Self) -> bool {
        let outlived_start = |one: &Self, other: &Self| {
            one.seen_ms.saturating_sub(other.started_ms) > NODE_CLOCKS_DIFFER_MS
        };
        self.id != other.id && outlived_start(self, other) && outlived_start(other, self)
    }
}

impl Members {
    pub(super) fn of(cluster: &ClusterView) -> Self {
        let nodes = cluster.nodes.iter().filter(|node| node.state != "removed");
        Self {
            addresses: nodes.clone().map(|node| node.address.clone()).collect(),
            processes: nodes.filter_map(|node| Some((node.id, Process::of(node)?))).collect(),
        }
    }

    /// Returns whether these and the other members are proven to be one cluster.
    pub(super) fn share_a_process(&self, other: &Self) -> bool {
        let mut processes = self.processes.iter();
        processes.any(|(node, own)| other.processes.get(node).is_some_and(|it| own.id == it.id))
    }

    /// Returns whether these and the other members are proven to be two clusters.
    pub(super) fn ran_beside(&self, other: &Self) -> bool {
        let mut processes = self.processes.iter();
        processes.any(|(node, own)| other.processes.get(node).is_some_and(|it| own.ran_beside(it)))
    }
}
