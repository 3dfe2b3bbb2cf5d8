//! The response to `GET /v1/time`: the time on which the clocks of the cluster agree.
//!
//! Why it exists: a program that turns a deadline into a TTL, or back, must not rely on the clock of its own machine.

use serde::{Deserialize, Serialize};

/// Path of the cluster time.
pub const TIME_PATH: &str = "/v1/time";

/// The first format of the catalog with the lease log.
const LEASE_LOG_FORMAT: u64 = 6;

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
    /// The format of the cluster's catalog. From 6 on, a write accepts a TTL with its time left.
    pub format: u64,
}

impl TimeView {
    /// Returns the view with these parts.
    pub const fn new(now_ms: u64, source: TimeSourceView, format: u64) -> Self {
        Self { now_ms, source, format }
    }

    /// Returns whether the cluster records the changes of leases, and accepts a TTL with its time left.
    pub const fn has_lease_log(&self) -> bool {
        self.format >= LEASE_LOG_FORMAT
    }

    /// Returns whether every node honours `KV-Batch-Deadline`.
    pub const fn has_batch_deadlines(&self) -> bool {
        self.has_lease_log()
    }

    /// Returns whether exports of eventual namespaces can have the lengths of TTLs and the records of counter resets.
    pub const fn has_extended_exports(&self) -> bool {
        self.has_lease_log()
    }

    /// Returns whether exports of eventual namespaces can have idempotency records.
    pub const fn exports_requests(&self) -> bool {
        self.format >= SYNCED_REQUESTS_FORMAT
    }
}
