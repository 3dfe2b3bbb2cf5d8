//! Statistics of operations, for both [`crate::load`] and [`crate::fast_load`].
//!
//! Promises: a failure counts as unknown unless it certainly had no effect; latencies are those of
//! successful requests only. Nothing is allocated or locked when an operation is recorded. Relies
//! on: the caller counts a latency from the intended start.

use std::time::Duration;

use hdrhistogram::Histogram;

use crate::results::Latency;
use crate::targets::OperationError;

/// Times in microseconds, with three significant digits, up to ten minutes.
#[derive(Debug)]
pub struct LatencyHistogram(Histogram<u64>);

impl Default for LatencyHistogram {
    fn default() -> Self {
        let histogram = Histogram::new_with_bounds(1, 600_000_000, 3);
        Self(histogram.expect("the bounds are fixed and valid"))
    }
}

impl LatencyHistogram {
    /// Adds a time.
    pub fn record(&mut self, time: Duration) {
        self.0.saturating_record(u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
    }

    /// Adds another histogram.
    pub fn add(&mut self, other: &Self) {
        self.0.add(&other.0).expect("all histograms have the same bounds");
    }

    /// Returns the number of times.
    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// Returns a quantile in microseconds.
    pub fn quantile_us(&self, quantile: f64) -> u64 {
        self.0.value_at_quantile(quantile)
    }

    /// Returns a quantile in milliseconds.
    pub fn quantile_ms(&self, quantile: f64) -> f64 {
        ratio(self.quantile_us(quantile), 1_000)
    }

    /// Returns the maximum in microseconds.
    pub fn max_us(&self) -> u64 {
        self.0.max()
    }

    /// Returns the figures for a report.
    pub fn figures(&self) -> Latency {
        Latency {
            count: self.count(),
            mean: if self.0.is_empty() { 0.0 } else { self.0.mean() / 1_000.0 },
            p50: self.quantile_ms(0.5),
            p90: self.quantile_ms(0.9),
            p99: self.quantile_ms(0.99),
            p999: self.quantile_ms(0.999),
            max: ratio(self.max_us(), 1_000),
        }
    }
}

/// The outcomes of operations, and the latency of successful requests. A batch is one request with
/// several operations.
#[derive(Debug, Default)]
pub struct OperationStats {
    /// Operations that succeeded.
    pub ok: u64,
    /// Operations that certainly had no effect.
    pub not_applied: u64,
    /// Operations with an unknown outcome.
    pub unknown: u64,
    /// The latency of requests whose operations all succeeded.
    pub latency: LatencyHistogram,
}

impl OperationStats {
    /// Records a successful request with so many operations.
    pub fn record_success(&mut self, operations: u64, latency: Duration) {
        self.ok += operations;
        self.latency.record(latency);
    }

    /// Records so many failed operations.
    pub fn record_failure(&mut self, operations: u64, error: &OperationError) {
        match error {
            OperationError::Unknown(_) => self.unknown += operations,
            OperationError::NotApplied(_) | OperationError::ConditionFailed => {
                self.not_applied += operations;
            }
        }
    }

    /// Adds other statistics.
    pub fn add(&mut self, other: &Self) {
        self.ok += other.ok;
        self.not_applied += other.not_applied;
        self.unknown += other.unknown;
        self.latency.add(&other.latency);
    }

    /// Returns the number of failed operations.
    pub const fn failed(&self) -> u64 {
        self.not_applied + self.unknown
    }

    /// Returns the number of all operations.
    pub const fn total(&self) -> u64 {
        self.ok + self.failed()
    }
}

/// Divides two counts; a divisor of zero counts as one.
#[allow(clippy::cast_precision_loss, reason = "counts are far below 2^53")]
pub(crate) fn ratio(count: u64, total: u64) -> f64 {
    count as f64 / total.max(1) as f64
}

/// Returns the operations per second.
pub fn per_second(operations: u64, seconds: f64) -> f64 {
    ratio(operations, 1) / seconds.max(1e-9)
}

/// Returns the median; of an even number of values, the mean of the two in the middle.
pub(crate) fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let lower = values.get(values.len().checked_sub(1)? / 2)?;
    Some(f64::midpoint(*lower, *values.get(values.len() / 2)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_stats_keep_outcomes_and_latencies() {
        let (mut stats, mut other) = (OperationStats::default(), OperationStats::default());
        stats.record_success(1, Duration::from_millis(1));
        stats.record_failure(2, &OperationError::ConditionFailed);
        other.record_success(20, Duration::from_millis(2));
        other.record_failure(3, &OperationError::not_applied("refused"));
        other.record_failure(4, &OperationError::unknown("no response"));
        stats.add(&other);
        assert_eq!((stats.ok, stats.not_applied, stats.unknown, stats.total()), (21, 5, 4, 30));
        let latency = stats.latency.figures();
        assert_eq!((latency.count, latency.p50, latency.mean, latency.max), (2, 1.0, 1.5, 2.0));
    }

    #[test]
    fn median_is_the_middle_or_the_mean_of_two() {
        assert_eq!(median(vec![9.0, 1.0, 4.0]), Some(4.0));
        assert_eq!(median(vec![4.0, 1.0]), Some(2.5));
        assert_eq!(median(Vec::new()), None);
    }
}
