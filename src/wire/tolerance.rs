//! What a cluster can lose at this moment, and the documents about the cluster that say so.

use serde::{Deserialize, Serialize};

use super::resharding::ReshardingView;
use super::{ClusterOverview, ClusterStatus, DrainView, HomeStatus, RegionView};

/// What the cluster can lose, in addition to the nodes that do not answer, so that every group keeps a
/// majority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ToleranceView {
    /// How many nodes can fail, whichever they are; `null` if a group other than a home has no majority.
    pub nodes: Option<u64>,
    /// The groups that have no majority. During a move a group needs a majority of each set of voters.
    pub groups_without_majority: Vec<u64>,
    /// The nodes whose failure alone costs a group its majority.
    pub critical_nodes: Vec<u64>,
    /// The zones of which any one can be lost, apart from their homes. A wider zone such as `north` is listed beside
    /// `north/a`.
    pub zones: Vec<String>,
    /// The zones whose loss costs a group other than a home its majority.
    pub critical_zones: Vec<String>,
}

/// The cluster as one node sees it, with what moves and what it can lose.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct StatusDocument {
    /// Nodes, groups and moves.
    #[serde(flatten)]
    pub status: ClusterStatus,
    /// What it can lose; `null` while the answering node knows no catalog.
    #[serde(default)]
    pub fault_tolerance: Option<ToleranceView>,
    /// The number of groups, and how it changes; `null` while the leader of the system group does not answer.
    #[serde(default)]
    pub resharding: Option<ReshardingView>,
    /// The total progress of resharding, from 0 to 100; `null` if none is known to run.
    #[serde(default)]
    pub resharding_percent: Option<u64>,
    /// The name of the cluster; `null` if it has none.
    #[serde(default)]
    pub name: Option<String>,
    /// The drained nodes.
    #[serde(default)]
    pub drained: Vec<DrainView>,
    /// The last process that has connected as each node.
    #[serde(default)]
    pub processes: Vec<ProcessView>,
    /// When the cluster last recorded a backup, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup_ms: Option<u64>,
    /// The regions of the nodes; left out if no node has a zone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<RegionView>,
    /// The homes of the namespaces in which the user has a permission; left out if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub homes: Vec<HomeStatus>,
}

/// The process of a node, by which backups tell a cluster from its copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ProcessView {
    /// The node.
    pub node: u64,
    /// 16 hex digits, which a restart changes.
    pub process_id: String,
    /// When it started, in milliseconds since 1970 by the clock of the answering node; `null` if it did not answer.
    pub started_ms: Option<u64>,
}

impl StatusDocument {
    /// Returns the document with these parts.
    pub const fn new(status: ClusterStatus, fault_tolerance: Option<ToleranceView>) -> Self {
        Self {
            status,
            fault_tolerance,
            resharding: None,
            resharding_percent: None,
            name: None,
            drained: Vec::new(),
            processes: Vec::new(),
            last_backup_ms: None,
            regions: Vec::new(),
            homes: Vec::new(),
        }
    }
}

/// The state of the cluster with its problems, its load and what it can lose.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct OverviewDocument {
    /// State, problems and load.
    #[serde(flatten)]
    pub overview: ClusterOverview,
    /// What it can lose; `null` while the answering node knows no catalog.
    #[serde(default)]
    pub fault_tolerance: Option<ToleranceView>,
    /// The number of groups, and how it changes; `null` while the leader of the system group does not answer.
    #[serde(default)]
    pub resharding: Option<ReshardingView>,
    /// The total progress of resharding, from 0 to 100; `null` if none is known to run.
    #[serde(default)]
    pub resharding_percent: Option<u64>,
    /// The name of the cluster; `null` if it has none.
    #[serde(default)]
    pub name: Option<String>,
    /// The transactions across groups at each node that reports them.
    #[serde(default)]
    pub transactions: Vec<TransactionLoad>,
    /// What uses the disk of each node that reports it.
    #[serde(default)]
    pub disks: Vec<DiskView>,
    /// The drained nodes.
    #[serde(default)]
    pub drained: Vec<DrainView>,
    /// The regions of the nodes; left out if no node has a zone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<RegionView>,
    /// The homes of the namespaces in which the user has a permission; left out if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub homes: Vec<HomeStatus>,
    /// How many milliseconds old the state was when the node sent it, by its monotonic clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub age_ms: Option<u64>,
}

/// What uses the disk of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DiskView {
    /// The node.
    pub node: u64,
    /// The files of the keys, with replaced and deleted values that are not compacted yet.
    pub keys_bytes: u64,
    /// The files of the histories.
    pub history_bytes: u64,
    /// The log, which also has the newest writes.
    pub log_bytes: u64,
    /// The groups that a resharding has replaced.
    pub retired_bytes: u64,
    /// The groups that a resharding fills.
    pub resharding_bytes: u64,
    /// The free space that is kept for checkpoints, deletions, renewals and compaction.
    pub reserved_bytes: u64,
    /// The free space that writes may take.
    pub available_bytes: u64,
}

/// The transactions across groups at a node. Counts are those since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TransactionLoad {
    /// The node.
    pub node: u64,
    /// Transactions that it has coordinated to their commit.
    pub committed: u64,
    /// Commands that had to wait for a lock in a group that it led.
    pub conflicts: u64,
    /// For how many milliseconds the oldest open transaction has had locks in one of its replicas.
    pub oldest_ms: Option<u64>,
}

impl OverviewDocument {
    /// Returns the document with these parts.
    pub const fn new(overview: ClusterOverview, fault_tolerance: Option<ToleranceView>) -> Self {
        Self {
            overview,
            fault_tolerance,
            resharding: None,
            resharding_percent: None,
            name: None,
            transactions: Vec::new(),
            disks: Vec::new(),
            drained: Vec::new(),
            regions: Vec::new(),
            homes: Vec::new(),
            age_ms: None,
        }
    }
}
