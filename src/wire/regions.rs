//! The regions and the homes of a cluster, as its status lists them.

use serde::{Deserialize, Serialize};

/// The nodes whose zones begin with the same name, such as `eu` of `eu/a`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RegionView {
    /// That name.
    pub name: String,
    /// Its nodes, with read replicas.
    pub nodes: Vec<u64>,
}

/// A namespace with a group of its own in one zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct HomeStatus {
    /// The namespace.
    pub namespace: String,
    /// The zone in which its voters should be.
    pub zone: String,
    /// The other zones whose read replicas hold a copy.
    pub read_zones: Vec<String>,
    /// Its group, which `groups` lists.
    pub group: u64,
    /// The number of its voters in other zones, as during a move.
    pub voters_outside: u64,
    /// Whether the namespace is deleted, and its group not yet.
    pub deleted: bool,
    /// The zones whose loss would cost it its majority; empty if it has none.
    #[serde(default)]
    pub critical_zones: Vec<String>,
}
