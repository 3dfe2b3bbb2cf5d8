//! The nodes that a cluster had at a backup or restore point, by which it is told from its copies without a lineage.
//!
//! A lineage is stored in the Raft log, and the backups of clusters up to release 0.4.0 have none. But a node
//! has one process at a time. If two backups show different processes of node 1 that ran at the same time, one of them
//! is of a copy, even if the copy has the original's addresses in a network of its own. If they show the same
//! process, they are of one cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tetrarch_runtime::CollectBTree;
use tetrarch_wire::{NodeView, StatusDocument};

use crate::limits::NODE_CLOCKS_DIFFER_MS;

/// The nodes of a cluster at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    pub(crate) addresses: BTreeSet<String>,
    /// By node id. Empty for a cluster of release 0.4.0.
    pub(crate) processes: BTreeMap<u64, Process>,
    /// When the cluster had last recorded a backup.
    pub(crate) last_backup_ms: Option<u64>,
}

/// The process of a node. Times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    pub id: String,
    pub started_ms: u64,
    /// A time at which it was still running.
    pub seen_ms: u64,
}

impl Process {
    fn ran_beside(&self, other: &Self) -> bool {
        let outlived_start = |one: &Self, other: &Self| {
            one.seen_ms.saturating_sub(other.started_ms) > NODE_CLOCKS_DIFFER_MS
        };
        self.id != other.id && outlived_start(self, other) && outlived_start(other, self)
    }
}

impl Members {
    pub(crate) fn of(cluster: &StatusDocument) -> Self {
        let nodes = cluster.status.view.nodes.iter().filter(|node| node.state != "removed");
        let process = |node: &NodeView| {
            let found = cluster.processes.iter().find(|it| it.node == node.id)?;
            let (id, started_ms) = (found.process_id.clone(), found.started_ms?);
            let seen_ms = started_ms.saturating_add(node.uptime_ms?);
            Some((node.id, Process { id, started_ms, seen_ms }))
        };
        Self {
            addresses: nodes.clone().map(|node| node.address.clone()).collect_btree(),
            processes: nodes.filter_map(process).collect_btree(),
            last_backup_ms: cluster.last_backup_ms,
        }
    }

    /// Returns whether the cluster has no record of a backup from before all these processes, though it has one of an
    /// earlier backup. Its disks were copied between the two, or went back.
    pub(crate) fn lacks_record(&self, recorded_ms: u64) -> bool {
        let started_ms = self.processes.values().map(|process| process.started_ms).min();
        self.last_backup_ms.is_some_and(|last| last < recorded_ms) && Some(recorded_ms) < started_ms
    }

    /// Returns whether these and the other members are proven to be one cluster.
    pub(crate) fn share_a_process(&self, other: &Self) -> bool {
        let mut processes = self.processes.iter();
        processes.any(|(node, own)| other.processes.get(node).is_some_and(|it| own.id == it.id))
    }

    /// Returns whether these and the other members are proven to be two clusters.
    pub(crate) fn ran_beside(&self, other: &Self) -> bool {
        let mut processes = self.processes.iter();
        processes.any(|(node, own)| other.processes.get(node).is_some_and(|it| own.ran_beside(it)))
    }
}
