//! The fault tolerance of the cluster at this moment: how many nodes, and which zones, can fail while every Raft group
//! keeps a majority. It is computed from the reports of all nodes, or from what this node knows itself.
//!
//! A *home* is a namespace with a Raft group of its own, whose voters are in one zone.
//!
//! Promises: a replica that lags cannot stand in for another one. A home limits the number of nodes that can fail only
//! while it has a majority. It never makes a zone count as one that cannot be lost, since it is meant to depend on its
//! zone. Relies on `placement` for the computation.

use std::collections::{BTreeMap, BTreeSet};

use crate::Admin;
use crate::cluster::{GroupInfo, ReplicaInfo};
use tetrarch_consensus::Role;
use tetrarch_consensus::fitness::{Lag, Lags};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::{Catalog, FaultTolerance, GroupVoters, ZoneTolerance};
use tetrarch_runtime::CollectBTree;

/// Returns what the cluster can lose by the reports of the replicas.
pub(crate) fn of_reports(catalog: &Catalog, groups: &[GroupInfo]) -> FaultTolerance {
    of_voters(catalog, groups.iter().map(voters_of).collect())
}

/// Returns the voters of a group by the reports of its replicas.
pub(super) fn voters_of(group: &GroupInfo) -> GroupVoters {
    let runs = |replica: &&ReplicaInfo| {
        replica.status.as_ref().is_some_and(|status| status.role != Role::Stopped)
    };
    let running = group.replicas.iter().filter(runs);
    let lags = running.map(|replica| (replica.node, group.lag_of(replica.node)));
    voters(group.id, group.voter_sets.clone(), lags)
}

/// Returns the voters of a group by the replicas that run, each with its lag.
fn voters(
    group: GroupId,
    sets: Vec<BTreeSet<NodeId>>,
    running: impl Iterator<Item = (NodeId, Option<Lag>)>,
) -> GroupVoters {
    let (mut answering, mut lagging) = (BTreeSet::new(), BTreeSet::new());
    for (node, lag) in running {
        if !lag.is_some_and(|lag| lag.cause.lacks_rows()) {
            answering.insert(node);
        }
        if lag.is_some() {
            lagging.insert(node);
        }
    }
    GroupVoters { group, sets, answering, lagging }
}

fn of_voters(catalog: &Catalog, mut groups: Vec<GroupVoters>) -> FaultTolerance {
    let is_deleted =
        |group| catalog.home_of_group(group).is_some_and(|home| catalog.is_deleted_home(home));
    groups.retain(|voters| !is_deleted(voters.group));
    let mut tolerance = catalog.fault_tolerance(&groups);
    if catalog.homes.is_empty() {
        return tolerance;
    }
    // Count the nodes again without the homes that are down, and then the zones without any home.
    let is_home = |group| catalog.home_of_group(group).is_some();
    let stopped = &tolerance.without_majority;
    groups.retain(|voters| !(is_home(voters.group) && stopped.contains(&voters.group)));
    tolerance.nodes = catalog.fault_tolerance(&groups).nodes;
    groups.retain(|voters| !is_home(voters.group));
    let mut shared = catalog.fault_tolerance(&groups);
    // The result for a zone in which only homes have voters.
    let only_homes = ZoneTolerance { can_be_lost: shared.nodes.is_some(), ..Default::default() };
    for (name, zone) in &mut tolerance.zones {
        let of_shared = shared.zones.remove(name).unwrap_or_else(|| only_homes.clone());
        *zone = ZoneTolerance { has_all_voters: zone.has_all_voters, ..of_shared };
    }
    tolerance
}

impl Admin {
    /// Returns what the cluster can lose by the connections of this node and the lags that it has heard of;
    /// `None` without a catalog. The voters of a group are those of the replica here, or else of the catalog.
    pub fn local_fault_tolerance(&self) -> Option<FaultTolerance> {
        let (coordinator, catalog) = (&self.coordinator, self.service.catalog()?);
        let answers =
            |node: &NodeId| *node == coordinator.node || coordinator.transport.is_connected(*node);
        let present = catalog.present_nodes().map(|(node, _)| node);
        let with_lags = |node| (node, coordinator.groups.lags(node));
        let answering: BTreeMap<NodeId, Lags> =
            present.filter(answers).map(with_lags).collect_btree();
        let of_group = |group: &GroupId| {
            let sets = coordinator.known_voter_sets(&catalog, *group)?;
            let lags = answering.iter().map(|(node, lags)| (*node, lags.get(group).copied()));
            Some(voters(*group, sets, lags))
        };
        Some(of_voters(&catalog, catalog.groups.keys().filter_map(of_group).collect()))
    }
}
