//! What a cluster can lose at this moment, and the documents about the cluster that say so.

use serde::{Deserialize, Serialize};

use super::{ClusterOverview, ClusterStatus};

/// What the cluster can lose, in addition to the nodes that do not answer, so that every group keeps a
/// majority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ToleranceView {
    /// How many nodes can fail, whichever they are; `null` if a group has no majority.
    pub nodes: Option<u64>,
    /// The nodes whose failure alone costs a group its majority.
    pub critical_nodes: Vec<u64>,
    /// The zones of which any one can be lost. A wider zone such as `north` is listed beside `north/a`.
    pub zones: Vec<String>,
    /// The zones whose loss costs a group its majority.
    pub critical_zones: Vec<String>,
}

/// The cluster as one node sees it, with what moves and what it can lose.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct StatusDocument {
    /// Nodes, groups and moves.
    #[serde(flatten)]
    pub status: ClusterStatus,
    /// What it can lose; `null` while the answering node knows no catalog.
    #[serde(default)]
    pub fault_tolerance: Option<ToleranceView>,
}

impl StatusDocument {
    /// Returns the document with these parts.
    pub const fn new(status: ClusterStatus, fault_tolerance: Option<ToleranceView>) -> Self {
        Self { status, fault_tolerance }
    }
}

/// The state of the cluster with its problems, its load and what it can lose.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct OverviewDocument {
    /// State, problems and load.
    #[serde(flatten)]
    pub overview: ClusterOverview,
    /// What it can lose; `null` while the answering node knows no catalog.
    #[serde(default)]
    pub fault_tolerance: Option<ToleranceView>,
}

impl OverviewDocument {
    /// Returns the document with these parts.
    pub const fn new(overview: ClusterOverview, fault_tolerance: Option<ToleranceView>) -> Self {
        Self { overview, fault_tolerance }
    }
}
