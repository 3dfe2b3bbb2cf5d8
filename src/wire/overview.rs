//! The overview of the cluster for operators: its state, what is wrong, its load, its backups.
//!
//! Why it exists: the web UI at `/ui` and `tetrarch cluster status` show it.

use serde::{Deserialize, Serialize};

use super::placement::ClusterStatus;

/// The state of the cluster with its problems and its load.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterOverview {
    /// What `GET /v1/cluster` returns.
    #[serde(flatten)]
    pub status: ClusterStatus,
    /// The time at the node that answered, in milliseconds since 1970.
    pub wall_ms: u64,
    /// `critical` or `warning` if there is such a problem, otherwise `ok`.
    #[cfg_attr(feature = "openapi", schema(pattern = "^(ok|warning|critical)$"))]
    pub health: String,
    /// What is wrong, the worst first.
    pub problems: Vec<ProblemView>,
    /// The load of each node that reports it. That of the other nodes is not known, so a sum is then a lower bound.
    pub load: Vec<NodeLoad>,
    /// The upper ends of the buckets of `read_seconds` and `write_seconds`, in seconds.
    pub bucket_ends: Vec<f64>,
    /// The namespaces in which the user has a permission.
    pub namespaces: Vec<NamespaceSummary>,
    /// The last backup, and the schedule.
    pub backup: BackupView,
}

/// Something that is wrong with the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ProblemView {
    /// Its kind, in stable words such as `node_unreachable`.
    pub code: String,
    /// `critical`, `warning` or `notice`.
    #[cfg_attr(feature = "openapi", schema(pattern = "^(critical|warning|notice)$"))]
    pub severity: String,
    /// The node that it is about.
    pub node: Option<u64>,
    /// The group that it is about.
    pub group: Option<u64>,
    /// The namespace that it is about.
    pub namespace: Option<String>,
    /// The region that a problem `region_unreachable` is about. Any other problem with this field follows from that one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub region: Option<String>,
    /// What is wrong.
    pub title: String,
    /// When it began, in milliseconds since 1970; `null` if that is not known.
    pub since_ms: Option<u64>,
    /// What it affects.
    pub effect: String,
    /// What to do.
    pub remedy: String,
    /// A command for this. Words in capitals are to be replaced.
    pub command: Option<String>,
}

impl ProblemView {
    /// Returns whether it follows from the outage of a region, which is a problem of its own.
    pub fn is_consequence(&self) -> bool {
        self.region.is_some() && self.code != "region_unreachable"
    }
}

/// The load of a node. Counts are those of the requests that clients sent to it since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeLoad {
    /// The node.
    pub node: u64,
    /// Requests that read.
    pub reads: u64,
    /// Requests that write, or may write.
    pub writes: u64,
    /// Requests of both kinds that were answered with a status of 500 or more.
    pub failures: u64,
    /// The same by namespace: the 50 with the most requests.
    pub namespaces: Vec<NamespaceLoad>,
    /// The memory that the process uses.
    pub memory_bytes: Option<u64>,
    /// The size of its files.
    pub data_bytes: Option<u64>,
    /// The bytes that can still be written to its disk.
    pub disk_free_bytes: Option<u64>,
    /// The size of its disk.
    pub disk_total_bytes: Option<u64>,
}

/// The requests to a namespace at one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NamespaceLoad {
    /// The namespace.
    pub name: String,
    /// Requests that read.
    pub reads: u64,
    /// Requests that write, or may write.
    pub writes: u64,
    /// Requests of both kinds that were answered with a status of 500 or more.
    pub failures: u64,
    /// How long requests took that read.
    pub read_seconds: LatencyView,
    /// How long requests took that write.
    pub write_seconds: LatencyView,
}

/// How long requests took, from their head to the head of the response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LatencyView {
    /// The number of requests in each bucket, not cumulative. The last one counts those that took
    /// longer than the last of `bucket_ends`.
    pub buckets: Vec<u64>,
    /// The sum of all times, in microseconds.
    pub sum_us: u64,
}

/// The size and the state of a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NamespaceSummary {
    /// Its name.
    pub name: String,
    /// `linearizable` or `eventual`.
    pub mode: String,
    /// `spread`, `ordered`, `etcd`, `kubernetes`, `home` or `home-etcd`.
    pub layout: String,
    /// The number of keys; `null` while it is not known, and for eventual namespaces.
    pub keys: Option<u64>,
    /// The bytes of keys and values; `null` while they are not known.
    pub bytes: Option<u64>,
    /// The bytes above which writes are refused.
    pub quota: Option<u64>,
    /// The state of an eventual namespace; `null` if no node reports it.
    pub eventual: Option<EventualSummary>,
}

/// The state of an eventual namespace: of each number the largest that a node reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct EventualSummary {
    /// Writes that a node lacks and another one has.
    pub lag_ops: u64,
    /// Recorded lost writes.
    pub lost: u64,
    /// Writes that were removed unseen, and may still turn out not to be lost.
    pub open_losses: u64,
    /// Keys with several values beside each other.
    pub siblings: u64,
}

/// The last backup of the cluster, however it was made, and the schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BackupView {
    /// Whether the nodes make backups at intervals.
    pub scheduled: bool,
    /// The seconds from one backup to the next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub every_s: Option<u64>,
    /// When the newest complete backup was made, in milliseconds since 1970; `null` if there is none.
    pub last_success_ms: Option<u64>,
    /// Where scheduled backups are kept. Without a schedule: where the last one is, for administrators.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub to: Option<String>,
}
