//! Bodies about ceilings: quotas on the sum of all namespaces whose names match a pattern.

use serde::{Deserialize, Serialize};

/// Path for listing ceilings ([`CeilingList`]), and for setting one ([`CeilingChange`]).
pub const CEILINGS_PATH: &str = "/v1/cluster/ceilings";

/// A request to set or remove a ceiling.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CeilingChange {
    /// The names of the namespaces; `*` matches any characters.
    pub pattern: String,
    /// The most bytes of these namespaces together; `null` removes the ceiling.
    #[serde(deserialize_with = "Option::deserialize")]
    #[cfg_attr(feature = "openapi", schema(required = true))]
    pub bytes: Option<u64>,
}

/// The ceilings of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct CeilingList {
    /// Those that the client may see, in the order of their patterns.
    pub ceilings: Vec<CeilingView>,
}

/// A ceiling, with what counts for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct CeilingView {
    /// The names of the namespaces; `*` matches any characters.
    pub pattern: String,
    /// The most bytes of these namespaces together.
    pub bytes: u64,
    /// The bytes of their keys, values and history, about a second ago. A group that does not respond counts with
    /// its last known usage.
    pub used_bytes: u64,
    /// The bytes of their overhead: the metadata of keys, locks, and the records of lost writes.
    pub overhead_bytes: u64,
    /// The namespaces with a group that does not respond. They may store more or less than is counted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreported: Vec<String>,
}
