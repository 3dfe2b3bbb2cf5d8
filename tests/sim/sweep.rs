//! Runs many seeds, as many at a time as there are processors.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use parking_lot::Mutex;

use super::child::{self, RunSpec};
use super::counters::Counters;
use super::members::Changes;
use super::plan::Mix;
use super::run::Outcome;
use super::swarm::coverage::Coverage;

/// Returns the command that runs this program as a child.
pub type MakeCommand = fn() -> Command;

/// The settings for running seeds.
#[derive(Clone, Debug)]
pub struct Sweep {
    /// Returns the command of a child.
    pub command: MakeCommand,
    /// The library that makes runs reproducible.
    pub entropy: Option<&'static Path>,
    /// The maximum number of concurrent children.
    pub jobs: usize,
    /// The kind of the runs.
    pub mix: Mix,
}

/// The combined results of a sweep.
#[derive(Debug, Default)]
pub struct Total {
    /// The number of seeds.
    pub seeds: u64,
    /// The number of seeds in which a command was accepted while a member was dead.
    pub seeds_beside_dead: u64,
    /// The number of requests that were certainly executed.
    pub done: u64,
    /// The number of changes of the members.
    pub changes: Changes,
    /// The total virtual time.
    pub lasted: Duration,
    /// The faults that each feature has met.
    pub coverage: Coverage,
    /// What the nodes have counted during the faults.
    pub counters: Counters,
    /// Seeds that violated a guarantee.
    pub failed: Vec<(u64, Outcome)>,
}

impl Sweep {
    /// Creates a sweep with as many children as processors.
    pub fn new(command: MakeCommand) -> Self {
        let jobs = processors();
        Self { command, entropy: super::entropy::library().ok(), jobs, mix: Mix::Faults }
    }

    /// Returns the specification of the whole run of a seed.
    pub fn spec(&self, seed: u64) -> RunSpec {
        RunSpec { mix: self.mix, ..RunSpec::of(seed) }
    }

    /// Runs one simulation.
    pub fn one(&self, spec: &RunSpec) -> Outcome {
        child::run_in_child(spec, (self.command)(), self.entropy)
    }

    /// Runs seed after seed until there are none or enough have failed; calls `each` for every result.
    pub fn run(
        &self,
        seeds: impl Iterator<Item = u64> + Send,
        failures_max: usize,
        each: impl Fn(u64, &Outcome) + Sync,
    ) -> Total {
        let total = Mutex::new(Total::default());
        let goes_on = |_: &u64| total.lock().failed.len() < failures_max.max(1);
        in_parallel(self.jobs, seeds.take_while(goes_on), |seed| {
            let outcome = self.one(&self.spec(seed));
            each(seed, &outcome);
            let mut total = total.lock();
            total.seeds += 1;
            total.seeds_beside_dead += u64::from(outcome.changes.commands_beside_dead > 0);
            total.done += outcome.applied;
            total.changes += outcome.changes;
            total.lasted += outcome.lasted;
            for pair in &outcome.pairs {
                *total.coverage.0.entry(pair.clone()).or_default() += 1;
            }
            for (name, count) in &outcome.counters {
                *total.counters.entry(name.clone()).or_default() += count;
            }
            if outcome.violation.is_some() {
                total.failed.push((seed, outcome));
            }
        });
        total.into_inner()
    }
}

/// Returns the number of processors.
pub fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Calls `work` for each item, on `jobs` threads.
pub fn in_parallel<T>(jobs: usize, items: impl Iterator<Item = T> + Send, work: impl Fn(T) + Sync) {
    let items = Mutex::new(items);
    // The lock is held only while an item is taken.
    let next = || items.lock().next();
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| std::iter::from_fn(next).for_each(&work));
        }
    });
}
