//! The name of the cluster.

use serde::{Deserialize, Serialize};

/// The path of the name.
pub const NAME_PATH: &str = "/v1/cluster/name";

/// The name by which people tell a cluster from others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ClusterName {
    /// The name, of at most 64 bytes; `null` for none.
    #[serde(deserialize_with = "Option::deserialize")]
    #[cfg_attr(feature = "openapi", schema(required = true, max_length = 64))]
    pub name: Option<String>,
}
