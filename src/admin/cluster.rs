//! The state of the whole cluster as one node sees it: its own replicas, and the reports of the
//! other nodes.
//!
//! Promises: takes at most `STATUS_TIMEOUT` and a round trip; a node that does not respond is shown as
//! unreachable, not left out. Relies on every node responding on the channel `STATUS` with a
//! [`NodeReport`].

mod drain;
pub(crate) mod homes;
mod join;
mod lag;
mod name;
pub(crate) mod tolerance;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::{PlacementInfo, UpgradeInfo};
use crate::Admin;
use crate::rpc_server::STATUS;
use tetrarch_consensus::fitness::{Lag, LagCause, Lags};
use tetrarch_consensus::{GroupStatus, Role, VoterSets};
use tetrarch_model::codec::{self, CodecError};
use tetrarch_model::{ClusterId, GroupId, Incarnation, NodeId, SlotRange};
use tetrarch_peer::Encoded;
use tetrarch_placement::{Catalog, FaultTolerance, GroupEntry, NodeState, weakest_voters};
use tetrarch_runtime::{CollectBTree, boxed};

pub use drain::Drain;
pub use homes::HomeInfo;

/// The report of a node about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The milliseconds since it started.
    pub uptime_ms: u64,
    /// The release that it runs.
    pub version: String,
    /// Its replicas.
    pub groups: Vec<GroupStatus>,
    /// Those that lag, also if they are not open. They follow the sets of voters; release 0.6.0 sends none.
    #[serde(skip)]
    pub lags: Lags,
}

const WHAT: &str = "node report";

/// The sets of voters of the replicas that are in a joint membership change: at most one entry for each
/// replica of the report.
type JointChanges = BTreeMap<GroupId, Vec<BTreeSet<NodeId>>>;

impl NodeReport {
    /// Encodes the report with the sets of voters.
    pub(crate) fn encode(&self) -> Bytes {
        let joint = self.groups.iter().filter_map(|status| match &status.voter_sets {
            VoterSets::Joint(sets) => Some((status.group, sets.clone())),
            VoterSets::Uniform => None,
        });
        let joint = codec::encode(&joint.collect_btree::<JointChanges>(), &[]);
        codec::encode(self, &[&joint, &codec::encode(&self.lags, &[])])
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let (mut report, appended): (Self, _) = codec::decode(WHAT, bytes)?;
        let (mut joint, rest): (JointChanges, _) = codec::decode(WHAT, &appended)?;
        if !rest.is_empty() {
            // A later release may append more.
            report.lags = codec::decode(WHAT, &rest)?.0;
        }
        for status in &mut report.groups {
            status.voter_sets =
                joint.remove(&status.group).map_or(VoterSets::Uniform, VoterSets::Joint);
        }
        Ok(report)
    }

    /// Decodes the report of another node; logs why this is not possible.
    pub(super) fn read(node: NodeId, reply: &Encoded<Self>) -> Option<Self> {
        let decoded = reply.decode().inspect_err(|error| {
            tracing::warn!(%node, %error, "cannot decode the status report of a node");
        });
        decoded.ok()
    }
}

/// A node, from the catalog and from its own report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeInfo {
    /// The node.
    pub id: NodeId,
    /// `host:port`.
    pub address: String,
    /// Its state in the cluster.
    pub state: NodeState,
    /// Its zone; empty if it has none.
    pub zone: String,
    /// Whether it holds learners only.
    pub is_reader: bool,
    /// Whether an operator keeps leadership off it.
    pub is_drained: bool,
    /// The id of its data directory.
    pub incarnation: Incarnation,
    /// The number of groups that it leads.
    pub leads: u64,
    /// The number of groups that the catalog places on it.
    pub replicas: u64,
    /// Its uptime and release; `None` when it did not respond.
    pub answered: Option<(u64, String)>,
    /// The process that last connected as this node.
    pub process_id: Option<u64>,
    /// When it started, by this node's wall clock; `None` when it did not respond.
    pub started_ms: Option<u64>,
}

impl NodeInfo {
    /// Returns the number of replicas that still have to move away from it.
    pub fn moves_left(&self) -> u64 {
        let is_leaving = matches!(self.state, NodeState::Replaced { .. } | NodeState::Leaving);
        if is_leaving { self.replicas } else { 0 }
    }
}

/// A replica of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaInfo {
    /// The node.
    pub node: NodeId,
    /// Its own report, if there is one.
    pub status: Option<GroupStatus>,
    /// The number of entries of the leader that the replica is not known to have.
    pub lag: Option<u64>,
    /// Why it lags, by the report of its node. [`GroupInfo::lag_of`] adds what the leader knows.
    pub reported: Option<Lag>,
}

/// A group, merged from all reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupInfo {
    /// The group.
    pub id: GroupId,
    /// The leader: the node that reports in the newest term that it leads, otherwise the node that
    /// the replicas of the newest term name. Operators are shown none without a majority.
    pub leader: Option<NodeId>,
    /// The preferred leader.
    pub preferred: NodeId,
    /// The newest term in a report.
    pub term: u64,
    /// The newest index known to be committed.
    pub committed: u64,
    /// The newest index that a replica has applied.
    pub applied: u64,
    /// The index of the leader's last entry; without a leader, of the last entry of the longest
    /// log.
    pub last: u64,
    /// The voters; during a joint membership change those of both sets.
    pub voters: Vec<NodeId>,
    /// The sets of voters of which it needs a majority each.
    pub voter_sets: Vec<BTreeSet<NodeId>>,
    /// The learners: nodes that receive entries without a vote.
    pub learners: Vec<NodeId>,
    /// The slots that it owns.
    pub slots: Vec<SlotRange>,
    /// Its replicas: those that the catalog places and those that reports name.
    pub replicas: Vec<ReplicaInfo>,
}

/// The cluster as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterView {
    /// The cluster; `None` while this node knows no catalog.
    pub cluster: Option<ClusterId>,
    /// The catalog's epoch.
    pub epoch: u64,
    /// The node that responds.
    pub answered_by: NodeId,
    /// Every node of the catalog.
    pub nodes: Vec<NodeInfo>,
    /// Every group of the catalog.
    pub groups: Vec<GroupInfo>,
    /// Every home, also the deleted ones that still have their group.
    pub homes: Vec<HomeInfo>,
    /// What moves; `None` if the leader of the system group does not answer.
    pub placement: Option<PlacementInfo>,
    /// The upgrade that is not finalized, if there is one.
    pub upgrade: Option<UpgradeInfo>,
    /// What the cluster can lose at this moment; `None` while this node knows no catalog.
    pub fault_tolerance: Option<FaultTolerance>,
}

impl ClusterView {
    /// Returns the view of a node that knows no catalog yet.
    pub(super) fn unknown(answered_by: NodeId) -> Self {
        Self {
            cluster: None,
            epoch: 0,
            answered_by,
            nodes: Vec::new(),
            groups: Vec::new(),
            homes: Vec::new(),
            placement: None,
            upgrade: None,
            fault_tolerance: None,
        }
    }

    /// Removes the leaders of the groups of which no majority runs. Their replicas go on naming the last one.
    pub(crate) fn forget_leaders_without_majority(&mut self, running: &BTreeSet<NodeId>) {
        for group in &mut self.groups {
            let (voters, count) = weakest_voters(&group.voter_sets, |node| running.contains(&node));
            let lacks_majority = count * 2 <= voters.len();
            let Some(leader) = group.leader.take_if(|_| lacks_majority) else { continue };
            for node in self.nodes.iter_mut().filter(|node| node.id == leader) {
                node.leads = node.leads.saturating_sub(1);
            }
        }
    }
}

impl Admin {
    /// Returns the state of all nodes and groups, with what moves. Takes at most [`STATUS_TIMEOUT`]
    /// and a little.
    ///
    /// [`STATUS_TIMEOUT`]: crate::limits::STATUS_TIMEOUT
    #[boxed]
    pub async fn cluster(&self) -> ClusterView {
        let (mut view, (placement, upgrade)) =
            tokio::join!(self.nodes_and_groups(), self.placement());
        let answering = view.nodes.iter().filter(|node| node.answered.is_some());
        view.forget_leaders_without_majority(&answering.map(|node| node.id).collect_btree());
        ClusterView { placement, upgrade, ..view }
    }

    /// Requests the reports of all nodes and merges them.
    pub(super) async fn nodes_and_groups(&self) -> ClusterView {
        let here = self.coordinator.node;
        let Some(routes) = self.coordinator.routing_table() else {
            return ClusterView::unknown(here);
        };
        let others = routes
            .catalog
            .nodes
            .iter()
            .filter(|(id, entry)| **id != here && entry.state != NodeState::Removed)
            .map(|(id, _)| self.fetch_report(*id));
        let asked_ms = self.service.env().clock.wall_ms();
        let process_of = |node: &NodeId| self.coordinator.groups.process_of(*node);
        let asked: Vec<_> = routes.catalog.nodes.keys().map(process_of).collect();
        let (replies, ()) =
            tokio::join!(join_all(others), self.coordinator.groups.confirm_new_replicas());
        let mut reports: BTreeMap<NodeId, NodeReport> =
            replies.into_iter().flatten().collect_btree();
        reports.insert(here, self.report());
        let mut view = merge(&routes.catalog, here, &reports);
        for (node, asked) in view.nodes.iter_mut().zip(asked) {
            node.process_id = process_of(&node.id);
            // After a restart meanwhile, the report may be that of another process.
            let report = reports.get(&node.id).filter(|_| asked == node.process_id);
            node.started_ms = report.map(|it| asked_ms.saturating_sub(it.uptime_ms));
        }
        view
    }

    pub(super) async fn fetch_report(&self, node: NodeId) -> Option<(NodeId, NodeReport)> {
        let response = self.call_node(node, &STATUS).await?;
        Some((node, NodeReport::read(node, &response)?))
    }

    pub(super) fn report(&self) -> NodeReport {
        let uptime = self.coordinator.env.clock.now().since(self.coordinator.started);
        NodeReport {
            uptime_ms: u64::try_from(uptime.as_millis()).unwrap_or(u64::MAX),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            groups: self.coordinator.groups.statuses(),
            lags: self.coordinator.groups.lags(self.coordinator.node),
        }
    }
}

/// Merges the reports into one view.
pub(super) fn merge(
    catalog: &Catalog,
    here: NodeId,
    reports: &BTreeMap<NodeId, NodeReport>,
) -> ClusterView {
    let mut statuses: BTreeMap<GroupId, BTreeMap<NodeId, &GroupStatus>> = BTreeMap::new();
    for (node, report) in reports {
        for status in &report.groups {
            statuses.entry(status.group).or_default().insert(*node, status);
        }
    }
    let nothing = BTreeMap::new();
    let groups: Vec<GroupInfo> = catalog
        .groups
        .iter()
        .map(|(id, entry)| {
            group_overview(*id, entry, statuses.get(id).unwrap_or(&nothing), reports)
        })
        .collect();
    let count = |matches: &dyn Fn(&GroupInfo) -> bool| {
        groups.iter().map(|group| u64::from(matches(group))).sum::<u64>()
    };
    let nodes = catalog
        .nodes
        .iter()
        .map(|(id, entry)| NodeInfo {
            id: *id,
            address: entry.address.clone(),
            state: entry.state,
            zone: catalog.zone(*id).to_owned(),
            is_reader: catalog.is_reader(*id),
            is_drained: catalog.is_drained(*id),
            incarnation: entry.incarnation,
            leads: count(&|group| group.leader == Some(*id)),
            replicas: catalog.groups_on(*id).map(|_| 1).sum(),
            answered: reports.get(id).map(|r| (r.uptime_ms, r.version.clone())),
            process_id: None,
            started_ms: None,
        })
        .collect();
    ClusterView {
        cluster: catalog.is_founded().then_some(catalog.cluster),
        epoch: catalog.epoch,
        answered_by: here,
        fault_tolerance: Some(tolerance::of_reports(catalog, &groups)),
        homes: homes::of_reports(catalog, &groups),
        nodes,
        groups,
        placement: None,
        upgrade: None,
    }
}

/// Returns the voter with the longest log of the newest term. A replica that is still being copied does not count: it
/// may know no voters or outdated ones, and the real ones would then seem to hold nothing.
fn longest_log<'a>(
    entry: &GroupEntry,
    statuses: &BTreeMap<NodeId, &'a GroupStatus>,
) -> Option<&'a GroupStatus> {
    let voting = statuses
        .iter()
        .filter(|(node, status)| status.voters.contains(node) || entry.replicas.contains(node));
    voting.map(|(_, status)| *status).max_by_key(|status| (status.term, status.last))
}

fn group_overview(
    id: GroupId,
    entry: &GroupEntry,
    statuses: &BTreeMap<NodeId, &GroupStatus>,
    reports: &BTreeMap<NodeId, NodeReport>,
) -> GroupInfo {
    let newest = |read: fn(&GroupStatus) -> Option<u64>| {
        statuses.values().filter_map(|status| read(status)).max().unwrap_or(0)
    };
    let term = statuses.values().map(|status| status.term).max().unwrap_or(0);
    let leading = statuses
        .iter()
        .filter(|(_, status)| status.role == Role::Leader)
        .max_by_key(|(_, status)| status.term);
    let named =
        || statuses.values().filter(|status| status.term == term).find_map(|status| status.leader);
    let last = leading.and_then(|(_, status)| status.last).unwrap_or_else(|| newest(|s| s.last));
    // The membership as the leader reports it; without a leader, as the longest log of the newest term has it.
    let members = leading.map(|(_, status)| *status).or_else(|| longest_log(entry, statuses));
    let reported = |node: &NodeId| reports.get(node)?.lags.get(&id).copied();
    // A replica that waits for a copy may not be open.
    let has_replica = |node: &&NodeId| {
        statuses.contains_key(*node)
            || reported(node).is_some_and(|lag| matches!(lag.cause, LagCause::Copy(_)))
    };
    let mut holders = entry.replicas.clone();
    holders
        .extend(reports.keys().filter(has_replica).filter(|node| !entry.replicas.contains(node)));
    let replicas = holders
        .into_iter()
        .map(|node| {
            let status = statuses.get(&node).copied();
            let matched = leading.and_then(|(_, leader)| leader.replication.get(&node).copied());
            let held = matched.or_else(|| status.and_then(|status| status.last));
            let lag = held.map(|held| last.saturating_sub(held));
            ReplicaInfo { node, status: status.cloned(), lag, reported: reported(&node) }
        })
        .collect();
    GroupInfo {
        id,
        leader: leading.map(|(node, _)| *node).or_else(named),
        preferred: entry.preferred,
        term,
        committed: newest(|status| status.committed),
        applied: newest(|status| status.applied),
        last,
        voters: members.map_or_else(|| entry.replicas.clone(), |status| status.voters.clone()),
        voter_sets: members.map_or_else(
            || vec![entry.replicas.iter().copied().collect_btree()],
            GroupStatus::voter_sets,
        ),
        learners: members
            .map_or_else(|| statuses.keys().copied().collect(), |status| status.learners.clone()),
        slots: entry.ranges.clone(),
        replicas,
    }
}

#[cfg(test)]
mod tests;
