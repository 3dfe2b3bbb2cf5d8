//! The response to `GET /v1/time`: the time on which the clocks of the cluster agree.
//!
//! Why it exists: a program that turns a deadline into a TTL, or back, must not rely on the clock of its own machine.

use serde::{Deserialize, Serialize};

/// Path of the cluster time.
pub const TIME_PATH: &str = "/v1/time";

/// The first format of the catalog whose eventual namespaces exchange idempotency records.
const SYNCED_REQUESTS_FORMAT: u64 = 7;

/// What confirms the cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TimeSourceView {
    /// The clocks of a majority of the nodes agree.
    Majority,
    /// The cluster has one node.
    OnlyNode,
    /// No majority is known to agree, so the time may be wrong.
    #[serde(other)]
    Unknown,
}

/// The cluster time, as one node knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct TimeView {
    /// The time in milliseconds since 1970.
    pub now_ms: u64,
    /// What confirms it.
    pub source: TimeSourceView,
    /// The format of the cluster's catalog.
    pub format: u64,
}

impl TimeView {
    /// Returns the view with these parts.
    pub const fn new(now_ms: u64, source: TimeSourceView, format: u64) -> Self {
        Self { now_ms, source, format }
    }

    /// Returns whether exports of eventual namespaces can have idempotency records.
    pub const fn exports_requests(&self) -> bool {
        self.format >= SYNCED_REQUESTS_FORMAT
    }
}
