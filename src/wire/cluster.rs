//! Bodies about the cluster: its state, the location of a key, the reply to a change.
//!
//! Why it exists: operators and routing clients read `/v1/cluster` and related paths.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// The cluster as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterView {
    /// The cluster's id, 16 hex digits; `null` while the answering node does not know it.
    pub cluster: Option<String>,
    /// The catalog's epoch.
    pub epoch: u64,
    /// The node that answered.
    pub answered_by: u64,
    /// Replicas that still have to be moved away from replaced nodes.
    pub moves_left: u64,
    /// All nodes of the catalog.
    pub nodes: Vec<NodeView>,
    /// All groups of the catalog.
    pub groups: Vec<GroupView>,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeView {
    /// The node's id.
    pub id: u64,
    /// `host:port`.
    pub address: String,
    /// `active`, `joining`, `leaving`, `replaced` or `removed`.
    pub state: String,
    /// The node that takes over its replicas, if it is replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<u64>,
    /// Whether it answered the node that returned this state.
    pub reachable: bool,
    /// The id of its data directory, 16 hex digits.
    pub incarnation: String,
    /// The number of groups that it leads.
    pub leads: u64,
    /// The number of groups with a replica on it.
    pub replicas: u64,
    /// Replicas that still have to be moved away from it.
    pub moves_left: u64,
    /// Milliseconds since it started; `null` if it did not answer.
    pub uptime_ms: Option<u64>,
    /// The release that it runs; `null` if it did not answer.
    pub version: Option<String>,
}

/// A group of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupView {
    /// The group's id; 0 is the system group.
    pub id: u64,
    /// The node that leads it, if a leader is known.
    pub leader: Option<u64>,
    /// The node that should lead it.
    pub preferred: u64,
    /// The highest term that any replica reported.
    pub term: u64,
    /// The highest index known to be committed.
    pub committed: u64,
    /// The highest index that any replica has applied.
    pub applied: u64,
    /// The index of the leader's last entry; without a leader, that of the longest log.
    pub last: u64,
    /// Nodes with a vote.
    pub voters: Vec<u64>,
    /// Nodes that receive entries without a vote.
    pub learners: Vec<u64>,
    /// Slots, as inclusive ranges.
    pub slots: Vec<[u16; 2]>,
    /// The group's replicas.
    pub replicas: Vec<ReplicaView>,
}

/// The replica of a group on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReplicaView {
    /// The node.
    pub node: u64,
    /// `leader`, `follower`, `candidate`, `learner`, `stopped`; `unknown` if it did not answer.
    pub role: String,
    /// The highest term that it has voted in or accepted; it never decreases.
    #[serde(default)]
    pub term: Option<u64>,
    /// The index of its last applied entry.
    pub applied: Option<u64>,
    /// The index of its last appended entry.
    pub last: Option<u64>,
    /// The number of the leader's entries that it is not known to have.
    pub lag: Option<u64>,
}

/// Digests of the replicas of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DigestView {
    /// The node that answered, and whose replicas these are.
    pub node: u64,
    /// Its replicas, in the order of their groups.
    pub groups: Vec<GroupDigest>,
}

/// The digest of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupDigest {
    /// The group.
    pub group: u64,
    /// The exact applied index of the digest.
    pub applied: u64,
    /// The number of rows in the replica: keys, and the group's own metadata.
    pub rows: u64,
    /// The hash of all rows, 16 hex digits.
    #[cfg_attr(feature = "openapi", schema(pattern = "^[0-9a-f]{16}$"))]
    pub digest: String,
}

/// An index of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupIndex {
    /// The group.
    pub group: u64,
    /// The index of the last entry of its log that belongs to it.
    pub index: u64,
}

/// The location of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RouteView {
    /// The key's slot.
    pub slot: u16,
    /// The group that owns the slot.
    pub group: u64,
    /// The node that leads the group, as far as the answering node knows.
    pub leader: Option<u64>,
    /// The node that should lead it.
    pub preferred: u64,
    /// Base URL of the leader's node.
    pub leader_url: Option<String>,
    /// The nodes with a replica of the group, with their base URLs.
    pub replicas: Vec<RouteReplica>,
    /// The epoch of the catalog from which this was read.
    pub epoch: u64,
}

/// A node with a replica of a key's group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RouteReplica {
    /// The node.
    pub node: u64,
    /// Its base URL, if the catalog has its address.
    pub url: Option<String>,
}

/// The response to a change of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ChangeReply {
    /// The cluster's id, 16 hex digits.
    pub cluster: Option<String>,
    /// The catalog's epoch after the change.
    pub epoch: u64,
    /// The nodes that the answering node knows, so that a new node can reach them.
    pub nodes: Vec<KnownNode>,
    /// The number of data groups in the cluster.
    #[serde(default)]
    pub groups: u64,
}

/// A node and its address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct KnownNode {
    /// The node's id.
    pub id: u64,
    /// `host:port`.
    pub address: String,
    /// The id of its data directory, 16 hex digits.
    pub incarnation: String,
}

/// Network and clock settings for a test node. Settings that are left out stay as they are. This is
/// not a part of the API: only nodes started for such tests have this path.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LabOrder {
    /// The delay of everything that the node sends to other nodes.
    #[serde(default)]
    pub delay_ms: Option<f64>,
    /// The maximum random delay in addition.
    #[serde(default)]
    pub jitter_ms: Option<f64>,
    /// The nodes to which connections are cut; connections to all others work.
    #[serde(default)]
    pub cut: Option<Vec<u64>>,
    /// How far the node's wall clock is ahead.
    #[serde(default)]
    pub clock_ms: Option<i64>,
}
