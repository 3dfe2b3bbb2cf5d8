//! Runs the operations of a workload: each is chosen, executed, and counted.
//!
//! Promises: random choices are the same for the same seed, separately for each site; operations of
//! a trace keep their order. Relies on: [`super::dispatch`] for the times.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::dispatch::OperationRunner;
use super::locality::owner_of;
use super::operations::{ChosenOperation, OperationResult, WorkloadRunner};
use super::workload::OperationPicker;
use crate::results::{ByOwner, Run};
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
    /// The same operations as in `stats`, by the owner of their keys.
    by_owner: Option<ByOwner<RunStats>>,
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
        Self { runner, stats, source, by_owner: None }
    }

    /// Creates a load of recorded operations.
    pub(crate) fn of_trace(runner: WorkloadRunner, stats: RunStats, trace: &Replay) -> Self {
        let operations = (1..=runner.target.sites()).map(|site| {
            let site_steps = trace.steps.iter().filter(|step| step.site == site);
            (site_steps.map(|step| step.operation).collect(), AtomicUsize::new(0))
        });
        let source = OperationSource::Trace(operations.collect());
        Self { runner, stats, source, by_owner: None }
    }

    /// Also counts the operations on a site's own keys apart from those on the keys of other sites.
    pub(crate) fn counted_by_owner(self) -> Self {
        let by_owner = ByOwner { own: self.stats.empty_copy(), others: self.stats.empty_copy() };
        Self { by_owner: Some(by_owner), ..self }
    }

    /// Writes the figures of the operations to a run, which has the times of its fault.
    pub(crate) fn fill(&self, run: &mut Run) {
        self.stats.fill(run);
        run.by_owner = self.by_owner.as_ref().map(|stats| ByOwner {
            own: stats.own.part_of(run),
            others: stats.others.part_of(run),
        });
    }

    fn count(&self, site: u64, key: u64, times: OperationTimes, outcome: &OperationResult) {
        self.stats.count(site, times, outcome);
        if let Some(by_owner) = &self.by_owner {
            let is_own = owner_of(key, self.runner.target.sites()) == site;
            let stats = if is_own { &by_owner.own } else { &by_owner.others };
            stats.count(site, times, outcome);
        }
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
        self.count(site, operation.op.key(), times, &outcome);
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
        self.count(site, operation.op.key(), times, &outcome);
    }
}
