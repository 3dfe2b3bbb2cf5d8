//! Bodies about the number of groups: the request to change it, and how far splits and merges have come.

use serde::{Deserialize, Serialize};

/// The number of groups.
pub const RESHARDING_PATH: &str = "/v1/cluster/resharding";

/// A request to split and merge the groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ReshardOrder {
    /// The wanted number of groups; `null` for one for each node that may lead, and more for much data or load.
    #[serde(deserialize_with = "Option::deserialize")]
    #[cfg_attr(feature = "openapi", schema(required))]
    pub groups: Option<u64>,
}

/// The number of groups, and how it changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReshardingView {
    /// Whether the number follows the nodes.
    pub auto: bool,
    /// The present number of groups with keys.
    pub groups: u64,
    /// The wanted number.
    pub wanted: u64,
    /// The number of nodes that may lead.
    pub leaders: u64,
    /// `done`, `waiting`, `copying` or `undoing`; `unknown` while the leader of the system group does not answer.
    pub state: String,
    /// Why the next split or merge cannot begin.
    pub waits_for: Option<String>,
    /// The groups that are being replaced.
    pub parents: Vec<u64>,
    /// The groups that replace them.
    pub children: Vec<u64>,
    /// The bytes that are copied.
    pub copied_bytes: u64,
    /// About how many bytes the parents have.
    pub total_bytes: u64,
    /// Why the last attempt was given up.
    pub last_abort: Option<String>,
    /// The replaced groups that still serve old cursors, and take disk space.
    pub retired: Vec<u64>,
}
