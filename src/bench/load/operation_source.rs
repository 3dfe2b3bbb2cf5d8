//! Runs the operations of a workload: each is chosen, executed, and counted.
//!
//! Promises: random choices are the same for the same seed, separately for each site; operations of
//! a trace keep their order. Relies on: [`super::dispatch`] for the times.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::dispatch::OperationRunner;
use super::operations::{ChosenOperation, OperationResult, WorkloadRunner};
use super::workload::OperationPicker;
use crate::run_stats::{OperationTimes, RunStats};
use crate::suites::replay::Replay;
use crate::targets::OperationError;
use tetrarch_runtime::{Instant, Rng};

/// The load of a workload.
#[derive(Debug)]
pub(crate) struct WorkloadLoad {
    pub(crate) runner: WorkloadRunner,
    pub(crate) stats: RunStats,
    source: OperationSource,
}

/// The source of the operations.
#[derive(Debug)]
enum OperationSource {
    /// Random choices, with a random number generator for each site.
    Random(OperationPicker, Vec<Rng>),
    /// A trace: the operations of each site in order, and how many of them were started.
    Trace(Vec<(Vec<ChosenOperation>, AtomicUsize)>),
}

impl WorkloadLoad {
    /// Creates a load of random operations.
    pub(crate) fn new(
        runner: WorkloadRunner,
        stats: RunStats,
        picker: OperationPicker,
        seed: u64,
    ) -> Self {
        let sites = runner.target.sites();
        let rng = |site: u64| Rng::seeded(seed.wrapping_mul(31).wrapping_add(site));
        let source = OperationSource::Random(picker, (1..=sites).map(rng).collect());
        Self { runner, stats, source }
    }

    /// Creates a load of recorded operations.
    pub(crate) fn of_trace(runner: WorkloadRunner, stats: RunStats, trace: &Replay) -> Self {
        let operations = (1..=runner.target.sites()).map(|site| {
            let site_steps = trace.steps.iter().filter(|step| step.site == site);
            (site_steps.map(|step| step.operation).collect(), AtomicUsize::new(0))
        });
        let source = OperationSource::Trace(operations.collect());
        Self { runner, stats, source }
    }
}

impl OperationRunner for WorkloadLoad {
    type Operation = ChosenOperation;

    fn choose(&self, site: u64) -> ChosenOperation {
        let at = usize::try_from(site - 1).unwrap_or(usize::MAX);
        match &self.source {
            OperationSource::Random(picker, rngs) => {
                let rng = rngs.get(at).expect("a site has a number from 1 on");
                let op = picker.next(site, rng);
                ChosenOperation { op, pick: rng.next(), bytes: self.runner.value_bytes }
            }
            OperationSource::Trace(sites) => {
                let (operations, next) = sites.get(at).expect("a site has a number from 1 on");
                let next = next.fetch_add(1, Ordering::Relaxed);
                *operations.get(next).expect("as many are planned as there are")
            }
        }
    }

    async fn run(&self, site: u64, operation: ChosenOperation, intended: Instant, late: bool) {
        let outcome = self.runner.perform(site, operation).await;
        let times = OperationTimes { intended, ended: self.runner.env.clock.now(), late };
        self.stats.count(site, times, &outcome);
    }

    fn skip(&self, site: u64, operation: ChosenOperation, intended: Instant) {
        let result = Err(OperationError::NotApplied(
            "the concurrency limit was reached until the end".to_owned(),
        ));
        let outcome = OperationResult {
            kind: operation.op.kind(),
            changed: false,
            result,
            retries: 0,
            read: None,
        };
        let times = OperationTimes { intended, ended: self.runner.env.clock.now(), late: true };
        self.stats.count(site, times, &outcome);
    }
}
