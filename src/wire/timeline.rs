//! The recent events of the cluster and its load over time, which the web UI shows.

use serde::{Deserialize, Serialize};

/// The events and the load over time.
pub const TIMELINE_PATH: &str = "/v1/cluster/timeline";

/// The recent events of the cluster and its load over time. Times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TimelineView {
    /// The start of the first step.
    pub from_ms: u64,
    /// The end of the last step.
    pub to_ms: u64,
    /// The length of a step.
    pub step_ms: u64,
    /// The nodes that did not respond. Their load and the events that only they saw are missing.
    pub missing_nodes: Vec<u64>,
    /// The load, the oldest step first. Steps that no node has recorded are left out.
    pub load: Vec<LoadPoint>,
    /// The last 250 each of leader changes, administrative and other events, the newest first, whatever the range.
    pub events: Vec<ClusterEvent>,
}

/// The client requests to all namespaces during one step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LoadPoint {
    /// The start of the step.
    pub at_ms: u64,
    /// Reads per second.
    pub reads_per_s: f64,
    /// Writes per second.
    pub writes_per_s: f64,
    /// Responses with a status of 500 or more, per second.
    pub failures_per_s: f64,
    /// The p99 latency, rounded up to a histogram bucket and at most 15; `null` without requests.
    pub p99_seconds: Option<f64>,
}

/// Something that happened in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterEvent {
    /// When a node first saw it.
    pub at_ms: u64,
    /// `node_started`, `node_stopped`, `node_unreachable`, `node_reachable`, `membership_changed`,
    /// `leader_elected`, `leader_lost`, `resharding_started`, `resharding_finished`, `backup_finished`,
    /// `restore_started`, `restore_finished`, `restore_aborted`, `namespace_created`, `namespace_changed`,
    /// `namespace_deleted`, `home_created`, `home_move_started`, `home_move_finished` or `access_changed`. More may be
    /// added.
    pub kind: String,
    /// The node that it is about.
    pub node: Option<u64>,
    /// The group that it is about.
    pub group: Option<u64>,
    /// A description for people.
    pub text: String,
    /// The nodes that saw it.
    pub seen_by: Vec<u64>,
}
