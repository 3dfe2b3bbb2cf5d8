//! Bodies about drained nodes, which lead only the groups that no other node can lead.

use serde::{Deserialize, Serialize};

/// Path for keeping leadership off a node ([`DrainRequest`]).
pub const DRAIN_PATH: &str = "/v1/cluster/drain";

/// Path for letting a drained node lead again ([`DrainRequest`]).
pub const UNDRAIN_PATH: &str = "/v1/cluster/undrain";

/// A request to drain a node, or to undo that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DrainRequest {
    /// The node.
    pub node: u64,
}

/// A drained node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct DrainView {
    /// The node.
    pub node: u64,
    /// The groups that it leads, may lead or is the preferred leader of; empty once the drain is complete.
    pub groups_left: Vec<GroupLeft>,
}

/// A group whose leadership has not left a drained node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct GroupLeft {
    /// The group.
    pub group: u64,
    /// Why no other node can lead it; `null` if one can.
    pub blocked_by: Option<String>,
}
