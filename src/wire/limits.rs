//! The response to `GET /v1/limits`.
//!
//! Why it exists: a client can read a limit before it reaches it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// All limits that a client can reach, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LimitsView {
    /// The limits.
    pub limits: BTreeMap<String, LimitView>,
}

/// One limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LimitView {
    /// The value.
    pub value: u64,
    /// What it counts: `bytes`, `ms`, `ops` and so on.
    pub unit: String,
    /// What it limits.
    pub what: String,
}
