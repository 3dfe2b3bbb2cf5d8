//! The CPU time per operation of each load of the comparison with etcd, and its rows in the table.
//!
//! Why it exists: on a shared machine, the CPU time varies less than a rate.

use serde::{Deserialize, Serialize};

use super::table::{Measured, Pair, Row, unjudged_row};
use crate::fast_load::driver::PhaseResult;

/// What a load has cost one store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cost {
    /// The name of the operation and its load.
    pub load: String,
    /// The CPU time of all nodes for one operation, in microseconds.
    pub cpu_us: Option<f64>,
    /// Operations per second, unless another field of [`Measured`] describes the load.
    pub per_s: Option<f64>,
    /// The median latency of such a load, in milliseconds.
    pub p50_ms: Option<f64>,
}

impl Measured {
    /// Records the CPU time of a load.
    pub(super) fn record_cpu(&mut self, load: &str, cpu_us: Option<f64>) {
        self.costs.push(Cost { load: load.to_owned(), cpu_us, ..Cost::default() });
    }

    /// Records the CPU time, rate and latency of a load.
    pub(super) fn record(&mut self, load: &str, result: &PhaseResult) {
        self.costs.push(Cost {
            load: load.to_owned(),
            cpu_us: result.cpu_us_per_op(),
            per_s: Some(result.per_second()),
            p50_ms: (result.operations.latency.count() > 0).then(|| result.quantile_ms(0.5)),
        });
    }
}

/// Returns the rows of the recorded loads: rates, then latencies, then CPU times.
pub(super) fn cost_rows(pairs: &[Pair]) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut add = |name: &str, unit, figure: fn(&Cost) -> Option<f64>| {
        let costs = pairs.iter().take(1).flat_map(|pair| &pair.ours.costs);
        for Cost { load, .. } in costs.filter(|cost| figure(cost).is_some()) {
            let metric = |m: &Measured| figure(m.costs.iter().find(|cost| cost.load == *load)?);
            rows.push(unjudged_row(pairs, &format!("{name}: {load}"), unit, metric));
        }
    };
    add("rate", "/s", |cost| cost.per_s);
    add("p50", "ms", |cost| cost.p50_ms);
    add("CPU", "us", |cost| cost.cpu_us);
    rows.push(unjudged_row(pairs, "CPU: 1,000 idle watchers", "% of a core", |m| m.idle_watchers));
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_are_compared_by_name() {
        let mut pair = Pair::default();
        pair.ours.record_cpu("batch", Some(5.0));
        pair.ours.record_cpu("scan", Some(30.0));
        pair.peer.record_cpu("scan", Some(60.0));
        let rows = cost_rows(&[pair]);
        let ratio = |at: usize| (&*rows[at].what, rows[at].ratio.as_ref().and_then(|it| it.median));
        assert_eq!([ratio(0), ratio(1)], [("CPU: batch", None), ("CPU: scan", Some(0.5))]);
    }
}
