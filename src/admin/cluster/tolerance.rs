//! What the cluster can lose at this moment, by the reports of all nodes or by what this node knows itself.
//!
//! Relies on `placement` for the computation.

use std::collections::BTreeSet;

use crate::Admin;
use crate::cluster::{GroupInfo, ReplicaInfo};
use tetrarch_consensus::Role;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::{Catalog, FaultTolerance, GroupVoters};
use tetrarch_runtime::CollectBTree;

/// Returns what the cluster can lose by the reports of the replicas.
pub(crate) fn of_reports(catalog: &Catalog, groups: &[GroupInfo]) -> FaultTolerance {
    let runs = |replica: &&ReplicaInfo| {
        replica.status.as_ref().is_some_and(|status| status.role != Role::Stopped)
    };
    let voters = groups.iter().map(|group| GroupVoters {
        group: group.id,
        sets: group.voter_sets.clone(),
        answering: group.replicas.iter().filter(runs).map(|replica| replica.node).collect_btree(),
    });
    catalog.fault_tolerance(&voters.collect::<Vec<_>>())
}

impl Admin {
    /// Returns what the cluster can lose by the connections of this node, without a request to another one;
    /// `None` without a catalog. The voters of a group are those of the replica here, or else of the catalog.
    pub fn local_fault_tolerance(&self) -> Option<FaultTolerance> {
        let (coordinator, catalog) = (&self.coordinator, self.service.catalog()?);
        let answers =
            |node: &NodeId| *node == coordinator.node || coordinator.transport.is_connected(*node);
        let present = catalog.present_nodes().map(|(node, _)| node);
        let answering: BTreeSet<NodeId> = present.filter(answers).collect_btree();
        let of_group = |group: &GroupId| {
            let sets = coordinator.known_voter_sets(&catalog, *group)?;
            Some(GroupVoters { group: *group, sets, answering: answering.clone() })
        };
        Some(
            catalog
                .fault_tolerance(&catalog.groups.keys().filter_map(of_group).collect::<Vec<_>>()),
        )
    }
}
