//! Rules that only the log entries and rows of older releases need. Nothing that a node proposes today adds such rows.

pub(crate) mod idempotency_v1;
pub(crate) mod lease_limit;
