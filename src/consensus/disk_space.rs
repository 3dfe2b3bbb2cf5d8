//! Keeps Raft from filling the disks of followers, and reports what uses this node's disk.
//!
//! The *pressure* of a disk says how full it is, and so which writes it still takes. Its last space is reserved for
//! deletions. A leader with space would fill the reserves of its followers, and then no deletion could be committed. So
//! a leader also respects the pressure of its quorum, and a follower refuses entries for which it has no space.
//!
//! Promises: a follower without space falls behind, and does not stop. Relies on: `tetrarch_storage::budget`.

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;
use parking_lot::{Mutex, RwLock};

use crate::limits::{APPEND_SPACE_RETRY, DISK_REPORT_MAX, LEADER_BALANCE_TICK};
use crate::membership::node_report;
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use crate::raft::types::AppendRequest;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::{Rejected, Transport};
use tetrarch_runtime::{CollectBTree, Instant};
use tetrarch_storage::budget::{DiskPressure, DiskUsage};

/// What a node knows of full disks, beside its own budget.
#[derive(Debug, Default)]
pub(crate) struct FullDisks {
    /// The pressure of each other node whose disk is in trouble.
    others: RwLock<BTreeMap<NodeId, DiskPressure>>,
    /// When this node last refused the entries of a leader.
    refused_at: Mutex<Option<Instant>>,
}

/// Asks the nodes whose disk is in trouble for its pressure, for ever.
pub(crate) async fn follow_others(groups: &Groups) {
    loop {
        tokio::time::sleep(LEADER_BALANCE_TICK).await;
        let unfit = groups.fitness().disks.troubled_nodes(groups.env().clock.now());
        let reports = node_report::ask_all(groups, unfit).await.into_iter();
        *groups.full_disks.others.write() = reports
            .filter_map(|(node, report)| Some((node, report.ok()?.later.pressure)))
            .collect_btree();
    }
}

/// Refuses entries for which this node has no space, after a pause: the leader sends them again at once.
pub(crate) async fn check_append(
    groups: &Groups,
    id: GroupId,
    bytes: usize,
) -> Result<(), Rejected> {
    // A change of the catalog may drop a group or an eventual namespace.
    let is_taken = || id == GroupId::SYSTEM || groups.disk_pressure() < DiskPressure::Exhausted;
    if bytes == 0 || (groups.log().has_space(bytes) && is_taken()) {
        return Ok(());
    }
    *groups.full_disks.refused_at.lock() = Some(groups.env().clock.now());
    tokio::time::sleep(APPEND_SPACE_RETRY).await;
    Err(Rejected::new("the disk of this node is full"))
}

/// Returns the bytes of the commands in a request.
pub(crate) fn command_bytes(request: &AppendRequest) -> usize {
    let bytes = request.entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Normal(command) => command.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    });
    bytes.sum()
}

impl Groups {
    /// Returns the pressure of this node's disk.
    pub fn disk_pressure(&self) -> DiskPressure {
        self.state().disk_pressure(self.log())
    }

    /// Returns the pressure as leaders meet it: small entries wait behind one that does not fit.
    pub fn follower_pressure(&self) -> DiskPressure {
        let is_recent = |at| self.env().clock.now().since(at) < DISK_REPORT_MAX;
        let has_refused = self.full_disks.refused_at.lock().is_some_and(is_recent);
        match self.disk_pressure() {
            DiskPressure::Full if has_refused => DiskPressure::Exhausted,
            pressure => pressure,
        }
    }

    /// Returns the least pressure of other nodes with which a group that is led here has a majority.
    pub(crate) fn quorum_pressure(&self, group: &Group) -> DiskPressure {
        let others = self.full_disks.others.read();
        if others.is_empty() {
            return DiskPressure::None;
        }
        let sets = group.voter_sets().map(|(_, sets)| sets).unwrap_or_default();
        let pressures = sets.iter().filter_map(|voters| self.majority_pressure(voters, &others));
        pressures.max().unwrap_or_default()
    }

    /// Returns the least pressure that a majority of these voters does not exceed; `None` if no majority is connected.
    fn majority_pressure(
        &self,
        voters: &BTreeSet<u64>,
        others: &BTreeMap<NodeId, DiskPressure>,
    ) -> Option<DiskPressure> {
        let mut pressures = Vec::new();
        for node in voters.iter().copied().map(NodeId) {
            if node == self.node() || self.detours().is_connected(node) {
                pressures.push(others.get(&node).copied().unwrap_or_default());
            }
        }
        pressures.sort_unstable();
        pressures.get(voters.len() / 2).copied()
    }

    /// Returns whether the disks of a group that is led here have space for renewals.
    pub(crate) fn takes_renewals(&self, group: &Group) -> bool {
        self.disk_pressure().max(self.quorum_pressure(group)) < DiskPressure::Exhausted
    }

    /// Returns the live bytes of the groups that this node serves, and of its eventual namespaces.
    pub fn live_bytes(&self) -> u64 {
        let state = self.state();
        let mut sizes = BTreeMap::new();
        for id in state.groups() {
            sizes.insert(GroupId(id), state.live_bytes(id));
        }
        let catalog = self.catalog().borrow().clone();
        if let Some(catalog) = catalog {
            // A resharding has the same rows a second time, and gives them up when space is short.
            let operation = catalog.resharding.operation.as_ref();
            sizes.retain(|id, _| {
                let is_child = operation.is_some_and(|running| running.children.contains_key(id));
                !is_child && catalog.retired(*id).is_none() && !catalog.is_dropped(*id)
            });
        }
        sizes.values().sum()
    }

    /// Returns what uses the disk of this node.
    pub fn disk_usage(&self) -> DiskUsage {
        let state = self.state();
        let catalog = self.catalog().borrow().clone();
        let sizes = state.stats();
        let budget = state.disk_budget();
        let mut usage = DiskUsage {
            keys: sizes.index_disk_bytes,
            history: sizes.history_disk_bytes + sizes.history_index_bytes,
            log: self.log().disk_bytes(),
            reserved: budget.reserved(),
            // A file system without inodes, or with a quota, refuses writes although it has free bytes.
            available: if self.disk_pressure() < DiskPressure::Full {
                budget.available()
            } else {
                0
            },
            ..DiskUsage::default()
        };
        let operation = catalog.as_ref().and_then(|catalog| catalog.resharding.operation.as_ref());
        for id in state.groups().into_iter().map(GroupId) {
            let (rows, history) = state.disk_bytes(id.0);
            let is_retired = catalog
                .as_ref()
                .is_some_and(|catalog| catalog.retired(id).is_some() || catalog.is_dropped(id));
            if is_retired {
                // Values that are still in the log count there.
                let history = history.min(usage.history);
                usage.history -= history;
                usage.retired += rows + history;
            } else if operation.is_some_and(|operation| operation.children.contains_key(&id)) {
                usage.resharding += rows;
            } else {
                usage.keys += rows;
            }
        }
        usage
    }
}
