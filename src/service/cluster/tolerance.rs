//! What the cluster can lose at this moment, by the reports of all nodes or by what this node knows itself.
//!
//! Relies on `placement` for the computation.

use std::collections::{BTreeMap, BTreeSet};

use tetrarch_consensus::Role;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::{Catalog, FaultTolerance, GroupEntry, GroupVoters};

use crate::Service;
use crate::cluster::{GroupInfo, ReplicaInfo};

/// Returns what the cluster can lose by the reports of the replicas.
pub(crate) fn of_reports(catalog: &Catalog, groups: &[GroupInfo]) -> FaultTolerance {
    let runs = |replica: &&ReplicaInfo| {
        replica.status.as_ref().is_some_and(|status| status.role != Role::Stopped)
    };
    let voters = groups.iter().map(|group| GroupVoters {
        group: group.id,
        voters: group.voters.iter().copied().collect(),
        answering: group.replicas.iter().filter(runs).map(|replica| replica.node).collect(),
    });
    catalog.fault_tolerance(&voters.collect::<Vec<_>>())
}

impl Service {
    /// Returns what the cluster can lose by the connections of this node, without a request to another one;
    /// `None` without a catalog. The voters of a group are those of the replica here, or else of the catalog.
    pub fn local_fault_tolerance(&self) -> Option<FaultTolerance> {
        let (coordinator, catalog) = (&self.coordinator, self.catalog()?);
        let answers =
            |node: &NodeId| *node == coordinator.node || coordinator.transport.is_connected(*node);
        let present = catalog.present_nodes().map(|(node, _)| node);
        let answering: BTreeSet<NodeId> = present.filter(answers).collect();
        // A replica that is still being copied knows earlier voters.
        let statuses = coordinator.groups.statuses().into_iter();
        let voting = statuses.filter(|status| status.voters.contains(&coordinator.node));
        let here: BTreeMap<GroupId, Vec<NodeId>> = voting.map(|s| (s.group, s.voters)).collect();
        let of_group = |(group, entry): (&GroupId, &GroupEntry)| GroupVoters {
            group: *group,
            voters: here.get(group).unwrap_or(&entry.replicas).iter().copied().collect(),
            answering: answering.clone(),
        };
        Some(catalog.fault_tolerance(&catalog.groups.iter().map(of_group).collect::<Vec<_>>()))
    }
}
