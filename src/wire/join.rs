//! The request with which a node joins a cluster.

use serde::{Deserialize, Serialize};

/// A request to add a node to the cluster, with its zone and role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct JoinRequest {
    /// The node's id; it must never have been used before.
    pub id: u64,
    /// The address at which other nodes reach it, `host:port`.
    #[cfg_attr(feature = "openapi", schema(max_length = 260))]
    pub address: String,
    /// The id of its data directory, 16 hex digits.
    #[cfg_attr(feature = "openapi", schema(pattern = "^[0-9a-fA-F]{16}$"))]
    pub incarnation: String,
    /// Its zone, such as `north/rack-2`; empty if it has none.
    #[serde(default)]
    pub zone: String,
    /// Whether it holds a copy of everything and never votes.
    #[serde(default)]
    pub reader: bool,
    /// Whether it works only with nodes that show a certificate or prove the cluster secret.
    #[serde(default)]
    pub requires_proof: bool,
}

impl JoinRequest {
    /// Returns the request for a node that votes and has no zone.
    pub fn new(id: u64, address: String, incarnation: String) -> Self {
        Self { id, address, incarnation, ..Self::default() }
    }
}
