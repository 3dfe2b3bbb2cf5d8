//! Code that exists only for older releases: their nodes, their data or their behaviour.

pub mod idempotency_v1;
