//! The result of a phase of a load.
//!
//! Relies on: [`crate::stats`] for outcomes and latencies.

use crate::stats::{OperationStats, per_second, ratio};
use crate::targets::OperationError;

/// The result of a phase, or the share of some of its callers.
#[derive(Debug, Default)]
pub struct PhaseResult {
    /// The outcomes, by key, and the latency of requests.
    pub operations: OperationStats,
    /// Reads that did not return an acknowledged value.
    pub wrong: u64,
    /// The duration of the phase.
    pub seconds: f64,
    /// The CPU time of the nodes.
    pub cpu_us: Option<u64>,
    /// The CPU time of this process.
    pub own_cpu_us: Option<u64>,
    /// The reason of the first failure.
    pub first_error: Option<String>,
}

impl PhaseResult {
    /// Returns the operations per second.
    pub fn per_second(&self) -> f64 {
        per_second(self.operations.ok, self.seconds)
    }

    /// Returns a quantile of the latency of requests.
    pub fn quantile_ms(&self, quantile: f64) -> f64 {
        self.operations.latency.quantile_ms(quantile)
    }

    /// Returns the CPU time of the nodes for one operation, in microseconds.
    pub fn cpu_us_per_op(&self) -> Option<f64> {
        self.per_op(self.cpu_us)
    }

    /// Returns the CPU time of the load generator for one operation, in microseconds.
    pub fn own_us_per_op(&self) -> Option<f64> {
        self.per_op(self.own_cpu_us)
    }

    fn per_op(&self, us: Option<u64>) -> Option<f64> {
        (self.operations.ok > 0).then_some(ratio(us?, self.operations.ok))
    }

    /// Returns the number of failures.
    pub const fn failed(&self) -> u64 {
        self.operations.failed()
    }

    /// Records so many failed operations.
    pub(super) fn record_failure(&mut self, operations: u64, error: &OperationError) {
        self.operations.record_failure(operations, error);
        self.first_error.get_or_insert_with(|| error.to_string());
    }

    /// Adds the operations of other callers.
    pub(super) fn add(&mut self, other: &Self) {
        self.operations.add(&other.operations);
        self.wrong += other.wrong;
        self.first_error = self.first_error.take().or_else(|| other.first_error.clone());
    }

    /// Adds a later phase of the same load.
    pub(crate) fn append(&mut self, later: &Self) {
        let sum = |own: Option<u64>, other: Option<u64>| Some(own.unwrap_or(0) + other?);
        self.add(later);
        self.seconds += later.seconds;
        self.cpu_us = sum(self.cpu_us, later.cpu_us);
        self.own_cpu_us = sum(self.own_cpu_us, later.own_cpu_us);
    }
}
