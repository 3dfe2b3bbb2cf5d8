//! Bodies of the requests with which a node leaves the cluster, or stays.

use serde::{Deserialize, Serialize};

/// Path for cancelling the removal or replacement of a node ([`CancelRemovalRequest`]).
pub const CANCEL_REMOVAL_PATH: &str = "/v1/cluster/cancel-removal";

/// A request to remove a node from the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RemoveRequest {
    /// The node.
    pub node: u64,
    /// Whether the node is removed also if it does not answer, which loses the writes of eventual
    /// namespaces that no other node has. If all nodes of a group from before a split or merge are
    /// dead and removed like this, all history up to that split or merge is deleted on every node.
    /// This may be ordered later, also for a node that is being replaced.
    #[serde(default)]
    pub drop_writes: bool,
}

impl RemoveRequest {
    /// Returns the request with these parts.
    pub const fn new(node: u64, drop_writes: bool) -> Self {
        Self { node, drop_writes }
    }
}

/// A request to replace a node: another node takes over its replicas and its links.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ReplaceRequest {
    /// The node to replace.
    pub old: u64,
    /// The node that takes over; it must have joined before.
    pub new: u64,
    /// Whether the old node is removed also if it does not answer, which loses the writes of eventual
    /// namespaces that no other node has. If all nodes of a group from before a split or merge are
    /// dead and removed like this, all history up to that split or merge is deleted on every node.
    #[serde(default)]
    pub drop_writes: bool,
}

impl ReplaceRequest {
    /// Returns the request with these parts.
    pub const fn new(old: u64, new: u64, drop_writes: bool) -> Self {
        Self { old, new, drop_writes }
    }
}

/// A request to keep a node that is being removed or replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CancelRemovalRequest {
    /// The node.
    pub node: u64,
}
