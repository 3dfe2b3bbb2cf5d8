//! The report of a node about its health: what other nodes cannot see of it.
//!
//! Promises: it has a bounded size. Times are ages, so that the clocks of two nodes may differ.
//! Relies on the layers above for what only they know of the machine ([`MachineReport`]).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use crate::Admin;
use crate::limits::{
    HEALTH_CONFIRMED_RECENTLY, HEALTH_EVENTUAL_MAX, HEALTH_NAMESPACES_MAX, HEALTH_WRITES_STALLED,
    WAIT_NAMESPACES_MAX,
};
use tetrarch_consensus::divergence::Finding;
use tetrarch_model::codec::{self, CodecError};
use tetrarch_model::{GroupId, NamespaceId, NodeId};
use tetrarch_runtime::clock::ms;
use tetrarch_runtime::{CollectBTree, Instant};
use tetrarch_service::eventual::EventualHealth;
use tetrarch_service::overload::SustainedRefusals;
use tetrarch_service::request_counts::NamespaceRequests;
use tetrarch_storage::budget::DiskUsage;

const WHAT: &str = "health report";

/// The report of a node about its health.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// Its wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
    /// Its machine and its settings.
    pub machine: MachineReport,
    /// The nodes to which it has no connection, and for how many milliseconds; `None` if it has had
    /// none since its start.
    pub lost_nodes: Vec<(NodeId, Option<u64>)>,
    /// The groups with a replica here that have not heard lately of a leader with a majority, and for
    /// how many milliseconds; `None` if not since the node's start.
    pub unconfirmed: Vec<(GroupId, Option<u64>)>,
    /// The requests that clients sent to it, by namespace: those with the most requests.
    pub requests: Vec<NamespaceRequests>,
    /// The requests of all other namespaces together.
    pub other_requests: NamespaceRequests,
    /// Eventual namespaces: those that lag most.
    pub eventual: Vec<EventualHealth>,
    /// Whether it runs with `--admin-token-file`. It is a byte after the other fields.
    #[serde(skip)]
    pub has_token_file: bool,
    /// If it leaves: the first eventual namespaces that it has not handed over, each with the nodes
    /// that lack its writes, or with itself until it has closed it for writes. The list follows that byte.
    #[serde(skip)]
    pub not_handed_over: Vec<(NamespaceId, BTreeSet<NodeId>)>,
    /// Its transactions across groups, which follow that list; `None` without a catalog.
    #[serde(skip)]
    pub transactions: Option<TransactionHealth>,
    /// The members by its catalog, which may be old. They follow the transactions; `None` without a catalog.
    #[serde(skip)]
    pub members: Option<BTreeSet<NodeId>>,
    /// The divergences of its replicas. They follow the members after a version byte.
    #[serde(skip)]
    pub findings: BTreeMap<GroupId, Finding>,
    /// The usage of shared limits by their names, which follows the divergences.
    #[serde(skip)]
    pub limits: BTreeMap<String, tetrarch_service::LimitUsage>,
    /// The end and the id of the first token that is in use here and about to expire. It follows the limits.
    #[serde(skip)]
    pub expiring_token: Option<(u64, String)>,
    /// The namespaces whose requests it keeps refusing. They come after a version byte.
    #[serde(skip)]
    pub refusals: Vec<SustainedRefusals>,
    /// The groups that it leads and that complete no writes, and for how many milliseconds. They come after a
    /// version byte.
    #[serde(skip)]
    pub stalled_groups: Vec<(GroupId, u64)>,
    /// The nodes to which its link is degraded, and for how many milliseconds. They follow the stalled groups.
    #[serde(skip)]
    pub degraded_links: Vec<(NodeId, u64)>,
    /// The first eventual namespaces whose state sync waits for disk space, with the bytes that each lacks. They follow
    /// the live bytes of the machine.
    #[serde(skip)]
    pub refused_syncs: BTreeMap<NamespaceId, u64>,
}

/// The transactions across groups at a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionHealth {
    /// Those that it has coordinated to their commit since its start.
    pub committed: u64,
    /// The commands that have met a lock in a group that it led, since its start.
    pub conflicts: u64,
    /// The age in milliseconds of the oldest intent in its replicas.
    pub oldest_ms: Option<u64>,
}

/// What only the layers above the service know of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineReport {
    /// The memory that the process uses.
    pub memory_bytes: Option<u64>,
    /// The bytes of its files in the data directory.
    pub data_bytes: Option<u64>,
    /// The bytes that can still be written to its disk.
    pub disk_free_bytes: Option<u64>,
    /// The size of its disk.
    pub disk_total_bytes: Option<u64>,
    /// What uses its disk. It is sent after the backup location.
    #[serde(skip)]
    pub disk_usage: Option<DiskUsage>,
    /// What is wrong with its disk, and for how many milliseconds.
    pub disk_trouble: Option<(String, u64)>,
    /// Why its log accepts nothing any more.
    pub log_failure: Option<String>,
    /// When its TLS certificate ends, in milliseconds since 1970.
    pub certificate_ends_ms: Option<u64>,
    /// The backups that it makes at intervals.
    pub backups: Option<BackupReport>,
    /// The free inodes of its disk, and all of them; `None` if there is no limit. They follow the refused requests.
    #[serde(skip)]
    pub inodes: Option<(u64, u64)>,
    /// The peers that it has refused, which follow the inodes.
    #[serde(skip)]
    pub refused_peers: Vec<super::RefusedPeer>,
    /// Whether a listener beyond loopback accepts connections without TLS. It comes last, after a version byte; release
    /// 0.6.0 sends none.
    #[serde(skip)]
    pub lacks_tls: bool,
    /// Whether such a listener serves clients without a token. It follows that.
    #[serde(skip)]
    pub lacks_tokens: bool,
    /// The bytes of the rows that it holds, without obsolete ones. They follow that.
    #[serde(skip)]
    pub live_bytes: Option<u64>,
}

/// The backups that the nodes make at intervals.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupReport {
    /// The time from one backup to the next, in seconds.
    pub every_s: u64,
    /// Where they are kept.
    pub place: String,
    /// The time of the newest complete one in milliseconds since 1970; 0 if there is none, `None` if
    /// the node has not found out yet.
    pub last_success_ms: Option<u64>,
    /// Why the last attempt failed.
    pub failure: Option<String>,
    /// What the node has found out about the place. It is sent after the expiring token.
    #[serde(skip)]
    pub found: super::BackupLocation,
}

/// Returns what the layers above know of this node. It is called for each report.
pub type DescribeMachine = Box<dyn Fn() -> MachineReport + Send + Sync>;

impl HealthReport {
    /// Returns whether the sender has a connection to a node. It does not miss a node that it has not heard of.
    pub(super) fn is_connected_to(&self, node: NodeId) -> bool {
        self.members.as_ref().is_none_or(|members| members.contains(&node))
            && self.lost_nodes.iter().all(|(lost, _)| *lost != node)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let lists = codec::encode(&(&self.not_handed_over, self.transactions, &self.members), &[]);
        let place = self.machine.backups.as_ref().map(|it| it.found).unwrap_or_default();
        let machine = &self.machine;
        let newest = codec::encode(
            &(machine.lacks_tls, machine.lacks_tokens, machine.live_bytes, &self.refused_syncs),
            &[],
        );
        let stalls = codec::encode(&(&self.stalled_groups, &self.degraded_links), &[&newest]);
        let refusals = codec::encode(
            &(&self.refusals, self.machine.inodes, &self.machine.refused_peers),
            &[&stalls],
        );
        let warnings = codec::encode(
            &(&self.findings, &self.limits, &self.expiring_token, place, self.machine.disk_usage),
            &[&refusals],
        );
        codec::encode(self, &[&[u8::from(self.has_token_file)], &lists, &warnings])
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let (mut report, mut rest): (Self, _) = codec::decode(WHAT, bytes)?;
        let has_token_file = rest.try_get_u8() == Ok(1);
        let ((not_handed_over, transactions, members), rest) = codec::decode(WHAT, &rest)?;
        let ((findings, limits, expiring_token, place, disk_usage), rest) =
            codec::decode(WHAT, &rest)?;
        if let Some(backups) = &mut report.machine.backups {
            backups.found = place;
        }
        let ((refusals, inodes, refused_peers), rest) = codec::decode(WHAT, &rest)?;
        let ((stalled_groups, degraded_links), rest) = codec::decode(WHAT, &rest)?;
        // The report of release 0.6.0 ends here, and a later release may append fields.
        if !rest.is_empty() {
            let machine = &mut report.machine;
            (machine.lacks_tls, machine.lacks_tokens, machine.live_bytes, report.refused_syncs) =
                codec::decode(WHAT, &rest)?.0;
        }
        Ok(Self {
            stalled_groups,
            degraded_links,
            refusals,
            findings,
            limits,
            expiring_token,
            has_token_file,
            not_handed_over,
            transactions,
            members,
            machine: MachineReport { disk_usage, inodes, refused_peers, ..report.machine },
            ..report
        })
    }
}

/// Returns the eventual namespaces that fit into a report. Those from which a problem follows come first.
fn most_lagging(mut states: Vec<EventualHealth>) -> Vec<EventualHealth> {
    states
        .sort_unstable_by_key(|state| Reverse((state.is_diverged, state.behind_ms, state.lag_ops)));
    states.truncate(HEALTH_EVENTUAL_MAX);
    states
}

impl Admin {
    /// Returns the report of this node.
    pub(crate) fn health_report(&self) -> HealthReport {
        let now = self.coordinator.env.clock.now();
        let age = |since: Instant| ms(now.since(since));
        let Some(routes) = self.coordinator.routing_table() else { return HealthReport::default() };
        let members = || routes.catalog.present_nodes().map(|(node, _)| node);
        let lost = members().filter(|node| {
            *node != self.coordinator.node && !self.coordinator.transport.is_connected(*node)
        });
        let hosted = self.coordinator.groups.statuses().into_iter().map(|status| status.group);
        let hosted = hosted.filter(|group| routes.catalog.groups.contains_key(group));
        let unconfirmed = hosted.filter_map(|group| {
            let age = self.coordinator.groups.confirmation_age(group);
            let is_recent = age.is_some_and(|age| age < HEALTH_CONFIRMED_RECENTLY);
            (!is_recent).then(|| (group, age.map(ms)))
        });
        let (requests, other_requests) =
            self.coordinator.request_counts.report(&routes.catalog, HEALTH_NAMESPACES_MAX);
        let eventual = self.coordinator.shards.health();
        let refused =
            eventual.iter().filter_map(|one| Some((one.namespace, one.missing_sync_bytes?)));
        let refused_syncs = refused.take(HEALTH_EVENTUAL_MAX).collect_btree();
        let is_leaving = routes.catalog.is_leaving(self.coordinator.node);
        let mut not_handed_over =
            if is_leaving { self.coordinator.shards.not_handed_over() } else { Vec::new() };
        not_handed_over.truncate(WAIT_NAMESPACES_MAX);
        let wall_ms = self.coordinator.env.clock.wall_ms();
        let expiring = self.coordinator.token_expiry.expiring(&routes.catalog.access, wall_ms);
        let write_waits = self.coordinator.groups.write_waits().into_iter();
        let stalled = write_waits.filter(|(_, time)| *time >= HEALTH_WRITES_STALLED);
        let degraded = self.coordinator.groups.assessment().borrow().degraded_links.clone();
        HealthReport {
            wall_ms,
            stalled_groups: stalled.map(|(group, time)| (group, ms(time))).collect(),
            degraded_links: degraded.into_iter().map(|(node, since)| (node, age(since))).collect(),
            refusals: self.coordinator.admission_control.sustained_refusals(),
            expiring_token: expiring.into_iter().next(),
            machine: (self.state.machine)(),
            lost_nodes: lost
                .map(|node| (node, self.coordinator.transport.lost_since(node).map(age)))
                .collect(),
            unconfirmed: unconfirmed.collect(),
            requests,
            other_requests,
            eventual: most_lagging(eventual),
            refused_syncs,
            has_token_file: self.state.access_changes.has_token_file(),
            not_handed_over,
            members: Some(members().collect_btree()),
            findings: self.coordinator.groups.findings(),
            limits: self.limit_usage_by(&routes.catalog),
            transactions: Some(TransactionHealth {
                committed: self.coordinator.metrics.transactions.committed.get(),
                conflicts: self.coordinator.metrics.transactions.conflicts.get(),
                oldest_ms: self.coordinator.transactions.oldest.lock().map(age),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_whose_writes_others_lack_is_never_left_out() {
        let busy = EventualHealth { lag_ops: 9, behind_ms: Some(20), ..Default::default() };
        let late = EventualHealth { behind_ms: Some(90_000), ..Default::default() };
        let diverged = EventualHealth { is_diverged: true, ..Default::default() };
        let mut states = vec![busy; HEALTH_EVENTUAL_MAX];
        states.extend([late, diverged]);
        let kept = most_lagging(states);
        assert_eq!((kept.len(), &kept[..2]), (HEALTH_EVENTUAL_MAX, &[diverged, late][..]));
    }
}
