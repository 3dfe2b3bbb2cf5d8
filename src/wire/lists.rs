//! The lists of leases and locks.

use serde::{Deserialize, Serialize};

use super::leases::{LeaseView, LockView};

/// A lease in their list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ListedLease {
    /// Its id and its times.
    #[serde(flatten)]
    pub lease: LeaseView,
    /// The keys and locks that depend on it.
    pub keys: u64,
    /// The user who was granted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

/// The response to `GET /v1/leases`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LeaseList {
    /// Leases, in the order of their ids. There may be none although more follow.
    pub leases: Vec<ListedLease>,
    /// The cursor of the next page; `null` after the last one.
    pub next: Option<String>,
}

/// The response to `GET /v1/ns/{ns}/locks`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LockList {
    /// Held locks, in the order of their names.
    pub locks: Vec<LockView>,
    /// The cursor of the next page; `null` after the last one.
    pub next: Option<String>,
}
