//! The comparison of replicas.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// The path that compares replicas.
pub const VERIFY_PATH: &str = "/v1/cluster/verify";

/// What to compare.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct VerifyRequest {
    /// Only this group.
    pub group: Option<u64>,
    /// The cursor of the last response, to continue.
    pub cursor: Option<String>,
}

/// What one request has compared.
#[skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VerifyPage {
    /// The groups that it has finished.
    pub groups: Vec<GroupComparison>,
    /// The rows that it has found equal, also in a group that is not finished.
    pub rows: u64,
    /// The number of groups that are not finished.
    pub groups_left: u64,
    /// Continues the comparison, at any node; missing at its end.
    pub cursor: Option<String>,
}

/// The result for one group.
#[skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupComparison {
    /// The group.
    pub group: u64,
    /// `equal`: all replicas have the same rows; `diverged`: some differ, or one is quarantined; `incomplete`: some
    /// could not be compared; `unreplicated`: there is only one.
    pub state: String,
    /// The rows that were equal: keys, and the group's own metadata.
    pub rows: u64,
    /// The nodes whose replicas were compared.
    pub nodes: Vec<u64>,
    /// The other replicas.
    pub not_compared: Vec<UncomparedReplica>,
    /// The first difference. The rows after it are not compared.
    pub difference: Option<ReplicaDifference>,
}

/// A replica that was left out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UncomparedReplica {
    /// Its node.
    pub node: u64,
    /// Why, as a text for people.
    pub reason: String,
}

/// A row in which replicas differ.
#[skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReplicaDifference {
    /// The log index that all of them had applied.
    pub index: u64,
    /// The nodes that agree with each other, the largest set first.
    pub sets: Vec<Vec<u64>>,
    /// The namespace, if the row is a key of one.
    pub namespace: Option<String>,
    /// That key, if it is UTF-8.
    pub key: Option<String>,
    /// That key in base64, if it is not.
    pub key64: Option<String>,
}
