//! The report of a complete backup, the lineage by which it names its history, its cut, and its holds on changes.
//!
//! Why it exists: clients make backups, so the cluster knows of one only by such a report.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::GroupIndex;

/// The path to which a client reports a complete backup.
pub const LAST_BACKUP_PATH: &str = "/v1/cluster/last-backup";

/// The path of the lineage.
pub const LINEAGE_PATH: &str = "/v1/cluster/lineage";

/// The path at which a running backup renews its holds.
pub const HISTORY_HOLDS_PATH: &str = "/v1/cluster/history-holds";

/// The changes that a running backup has yet to read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct HistoryHolds {
    /// The groups, each with the index after which its changes are needed.
    pub groups: Vec<GroupIndex>,
}

/// The response to the holds of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct HistoryHeld {
    /// The holds whose changes the replicas have given up for disk space.
    pub given_up: Vec<GroupIndex>,
}

/// One index of each group. Those of the shared groups are from one point in time, and those of homes from just before.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct CutView {
    /// The time by the wall clock of the node that answered, in milliseconds since 1970.
    pub wall_ms: u64,
    /// The groups, in the order of their ids.
    pub groups: Vec<GroupIndex>,
    /// Only with `missing_homes=1`: the homes that did not respond. `groups` lacks them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_homes: Vec<MissingHome>,
}

/// A home that a cut lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MissingHome {
    /// The name of its namespace.
    pub namespace: String,
    /// Why its index is not known.
    pub reason: String,
}

/// Tells the history of a cluster from that of a copy, and from what a rollback of all disks has undone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Lineage {
    /// The id of the cluster.
    pub cluster: String,
    /// The addresses of its nodes.
    pub addresses: BTreeSet<String>,
    /// For each process that has added a mark to the log of the system group, the index of its last one.
    pub marks: BTreeMap<String, u64>,
    /// When the last backup without a lineage was recorded, in milliseconds since 1970.
    pub unmarked_until_ms: u64,
    /// Whether one was recorded since the cluster has had a lineage.
    pub has_unmarked_writer: bool,
    /// False if the system group did not answer in time: no mark was added, and some may be missing.
    pub is_current: bool,
}

impl Lineage {
    /// Returns whether the history of another lineage of this cluster is proven to be a beginning of this one: this one
    /// has its newest mark, and so all before it.
    pub fn continues(&self, other: &Self) -> bool {
        let newest = other.marks.iter().max_by_key(|(_, index)| **index);
        newest.is_none_or(|(process, index)| self.marks.get(process) >= Some(index))
    }
}

/// The report of a backup that is complete and durable. It has no time: the node's clock counts.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct BackupMade {
    /// The id of the cluster whose data the backup has. Another cluster refuses the report.
    pub cluster: String,
    /// Where the backup is kept. The cluster stores at most 256 bytes, without credentials and query.
    pub place: String,
    /// The seconds after which the next backup is expected: 1 to 31,622,400, which are 366 days.
    #[serde(default)]
    pub every_s: Option<u64>,
    /// Only for a backup with a lineage: whether the location has several histories of this cluster.
    #[serde(default)]
    pub forked: Option<bool>,
}

/// The response to the report of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BackupRecorded {
    /// The time that the cluster has recorded, in milliseconds since 1970.
    pub last_success_ms: u64,
}
