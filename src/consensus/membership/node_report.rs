//! What a node reports to the driver of replica changes: its zone and role, its disk, its replicas,
//! and what it knows of newer formats.
//!
//! New fields of a report go to its end, where the driver of the previous release ignores them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::limits::NODE_REPORT_MAX;
use crate::raft::groups::Groups;
use crate::rpc_channels::{NODE_REPORT, REPLICA_READY};
use tetrarch_model::{GroupId, NodeId, codec};
use tetrarch_peer::{Encoding, PeerError};
use tetrarch_placement::limits::FREE_SPACE_PART;
use tetrarch_placement::{CATALOG_FORMAT, NodeAttributes, NodeState};
use tetrarch_runtime::CollectBTree;
use tetrarch_storage::budget::DiskPressure;

/// What only the layers above know of this node.
pub struct SelfDescription {
    /// Its zone and role, from the settings.
    pub attributes: NodeAttributes,
    /// How long every node must have run before an upgrade is finalized without a request; `None`
    /// for ever.
    pub finalize_after: Option<Duration>,
    /// Whether a cluster that it founds has an automatic number of groups.
    pub founds_auto_groups: bool,
    /// Returns whether other nodes have all writes of eventual namespaces that this one accepted.
    pub has_handed_over: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Default for SelfDescription {
    fn default() -> Self {
        Self {
            attributes: NodeAttributes::default(),
            finalize_after: None,
            founds_auto_groups: false,
            has_handed_over: Box::new(|| true),
        }
    }
}

impl fmt::Debug for SelfDescription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SelfDescription")
            .field("attributes", &self.attributes)
            .field("finalize_after", &self.finalize_after)
            .finish_non_exhaustive()
    }
}

/// The report of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// Its zone and role.
    pub attributes: NodeAttributes,
    /// The free space on its disk; less if a replica of half that size would not fit beside the reserve.
    pub free_bytes: u64,
    /// Whether its disk is in trouble.
    pub is_disk_in_trouble: bool,
    /// Whether it knows that it leaves, and others have all writes of eventual namespaces that it
    /// accepted.
    pub has_handed_over: bool,
    /// Its replicas.
    pub replicas: Vec<ReplicaReport>,
    /// The newest format of the catalog that it knows.
    pub format: u64,
    /// How long it has run, in milliseconds.
    pub uptime_ms: u64,
    /// How long every node must have run before an upgrade is finalized without a request, in
    /// milliseconds; `None` for ever.
    pub finalize_after_ms: Option<u64>,
    /// Further fields, which follow the report only if they are not empty.
    #[serde(skip)]
    pub later: LaterFields,
}

/// The part of a report that is encoded after the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaterFields {
    /// The groups of which it knows a divergence.
    pub diverged: Vec<GroupId>,
    /// The pressure of its disk.
    pub pressure: DiskPressure,
    /// A retired parent that it cannot keep.
    pub unwanted_parent: Option<GroupId>,
    /// The bytes of the history files of its replicas that have any.
    pub history_bytes: BTreeMap<GroupId, u64>,
}

impl NodeReport {
    pub(crate) const ENCODING: Encoding<Self> = Encoding::new(
        |report| match report.later == LaterFields::default() {
            true => codec::encode(report, &[]),
            false => codec::encode(report, &[&codec::encode(&report.later, &[])]),
        },
        |bytes| {
            let (mut report, rest): (Self, _) = codec::decode("node report", bytes)?;
            if !rest.is_empty() {
                report.later = codec::decode("node report", &rest)?.0;
            }
            Ok(report)
        },
    );
}

/// The report of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// The group.
    pub group: GroupId,
    /// The bytes of its rows.
    pub bytes: u64,
    /// Only at the leader: its requests.
    pub led: Option<LeaderReport>,
}

/// The requests that the leader of a group has served. Only the differences between two reports of
/// one node have a meaning.
///
/// Batches and large values count as several requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderReport {
    /// The writes that the replica has applied since its start.
    pub writes: u64,
    /// The linearizable reads since then.
    pub reads: u64,
    /// The writes that other nodes have forwarded since then.
    pub forwarded: BTreeMap<NodeId, u64>,
}

/// Returns the report of this node.
pub fn here(groups: &Groups) -> NodeReport {
    let about = groups.about();
    let now = groups.env().clock.now();
    // Before the node knows that it leaves, it still accepts writes.
    let leaves = groups.catalog().borrow().as_ref().is_some_and(|catalog| {
        let state = catalog.nodes.get(&groups.node()).map(|entry| entry.state);
        matches!(state, Some(NodeState::Leaving | NodeState::Replaced { .. }))
    });
    let report = |group: std::sync::Arc<crate::raft::group::Group>| ReplicaReport {
        group: group.id(),
        bytes: groups.state().group_bytes(group.id().0),
        led: group.is_leader().then(|| LeaderReport {
            writes: group.requests().writes(),
            reads: group.reads() + group.requests().large_reads(),
            forwarded: group.requests().forwarded(),
        }),
    };
    NodeReport {
        attributes: about.attributes.clone(),
        free_bytes: groups.state().disk_budget().free_for_replicas(FREE_SPACE_PART),
        is_disk_in_trouble: !groups.fitness().disks.is_own_well(now),
        has_handed_over: leaves && (about.has_handed_over)(),
        replicas: groups.all().into_iter().map(report).collect(),
        format: CATALOG_FORMAT,
        uptime_ms: milliseconds(now.since(groups.started())),
        finalize_after_ms: about.finalize_after.map(milliseconds),
        later: LaterFields {
            diverged: groups.findings().into_keys().collect(),
            pressure: groups.follower_pressure(),
            unwanted_parent: crate::resharding::unwanted_parent(groups),
            history_bytes: history_bytes(groups),
        },
    }
}

fn history_bytes(groups: &Groups) -> BTreeMap<GroupId, u64> {
    let ids = groups.all().into_iter().map(|group| group.id());
    ids.map(|id| (id, groups.state().disk_bytes(id.0).1))
        .filter(|(_, bytes)| *bytes > 0)
        .collect_btree()
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Requests the report of another node.
pub async fn ask(groups: &Groups, node: NodeId) -> Result<NodeReport, PeerError> {
    NODE_REPORT.call_at_any_distance(groups.detours(), node, &(), NODE_REPORT_MAX).await
}

/// Returns the reports of these nodes, of which this one may be one.
pub async fn ask_all(
    groups: &Groups,
    nodes: Vec<NodeId>,
) -> Vec<(NodeId, Result<NodeReport, PeerError>)> {
    let reports = nodes.into_iter().map(async |node| {
        let report = match node == groups.node() {
            true => Ok(here(groups)),
            false => ask(groups, node).await,
        };
        (node, report)
    });
    join_all(reports).await
}

/// Asks a node for the index after the last entry of its replica of a group; `None` unless it runs
/// that replica because of the catalog at `epoch` or a later one. Only then it surely does not delete
/// the replica because of an older catalog.
pub async fn prepared_replica(
    groups: &Groups,
    node: NodeId,
    group: GroupId,
    epoch: u64,
) -> Option<u64> {
    REPLICA_READY
        .call_at_any_distance(groups.detours(), node, &(group, epoch), NODE_REPORT_MAX)
        .await
        .ok()?
}

/// Answers [`prepared_replica`].
pub fn answer_prepared(groups: &Groups, group: GroupId, epoch: u64) -> Option<u64> {
    let is_prepared = groups.reconciled_epoch() >= epoch && groups.group(group).is_some();
    is_prepared.then(|| groups.next_index(group))
}
