//! Random runs whose seeds, number and duration the variables of `docs/internals/testing.md` choose, and the
//! replay of one run.
//!
//! Promises: a sweep that fails names the faults that its first failure needs, and the command that
//! repeats it.

use std::time::{Duration, Instant};

use tetrarch_testkit::{number, seed};

use crate::simulation::child::RunSpec;
use crate::simulation::counters::{self, FOLLOWER_REPLIES};
use crate::simulation::plan::Mix;
use crate::simulation::regions;
use crate::simulation::run::Outcome;
use crate::simulation::shrink::shrink;
use crate::simulation::swarm::features::{
    CHUNKS_OF_FAILED_BACKUPS, COPY_ORACLE, HISTORY, HOMES, HOT_KEYS, REFUSED_CONTEXTS,
    REFUSED_FOR_OVERLOAD, SITES, copy_oracle, homes, long_readers,
};
use crate::simulation::sweep::{Sweep, Total, processors};
use crate::{command, seeds};

/// The default number of seeds of a sweep without a time budget.
const SEEDS: u64 = 20;

/// The numbers of random runs and of swarm runs from which a sweep must have covered what only some seeds have.
const COVERING_SEEDS: u64 = 12;
const COVERING_SWARM_SEEDS: u64 = 40;

/// The default limit of the runs that look for the faults that a failure needs.
const SHRINK_RUNS: usize = 20;

/// The variable that sets this limit.
const SHRINK: &str = "TETRARCH_SIM_SHRINK";

/// Returns the number in a variable, or `default` if the variable is not set.
fn count(variable: &str, default: usize) -> usize {
    number(variable, default.try_into().unwrap()).try_into().unwrap()
}

fn print_outcome(seed: u64, outcome: &Outcome) {
    let verdict = outcome.violation.as_deref().unwrap_or("passed");
    println!(
        "seed {seed}: {:016x}, {} of {} requests done, {}, {:.0?}: {verdict}",
        outcome.hash, outcome.applied, outcome.sent, outcome.changes, outcome.lasted
    );
}

/// Fails the test, with as few faults of a failed run as still violate the guarantee.
fn shrink_and_fail(sweep: &Sweep, failed: RunSpec, outcome: &Outcome, runs_max: usize) -> ! {
    let (faults, smallest) = shrink(sweep, &failed, outcome, runs_max);
    let spec = RunSpec { faults: Some(faults), ..failed };
    panic!(
        "seed {} violates a guarantee: {}\nwith these faults: {}\n{}\nrepeat with: {}",
        spec.seed,
        outcome.violation.as_deref().unwrap_or_default(),
        smallest.violation.as_deref().unwrap_or_default(),
        spec.plan(),
        spec.command_line()
    );
}

/// Runs seeds; fails with the relevant faults of the first one that violates a guarantee.
pub fn check_seeds(mix: Mix, seeds: impl Iterator<Item = u64> + Send) -> Total {
    let jobs = count("TETRARCH_SIM_JOBS", processors()).max(1);
    let sweep = Sweep { mix, jobs, ..Sweep::new(command) };
    let total = sweep.run(seeds, count("TETRARCH_SIM_FAILURES", 1), print_outcome);
    println!(
        "{} seeds, {} of them with a command beside a dead node, {} requests done, {}, {:.0?}, {} failed",
        total.seeds,
        total.seeds_beside_dead,
        total.done,
        total.changes,
        total.lasted,
        total.failed.len()
    );
    println!("during the faults: {:?}", total.counters);
    if mix == Mix::Swarm {
        println!("{}", total.coverage);
    }
    for (seed, outcome) in &total.failed {
        print_outcome(*seed, outcome);
    }
    if let Some((seed, outcome)) = total.failed.first() {
        shrink_and_fail(&sweep, sweep.spec(*seed), outcome, count(SHRINK, SHRINK_RUNS));
    }
    total
}

/// Returns the seeds of a sweep, which end with their number or with the time budget.
fn chosen_seeds() -> impl Iterator<Item = u64> + Send {
    let (started, seconds) = (Instant::now(), number("TETRARCH_SIM_SECONDS", u64::MAX));
    let default = if seconds == u64::MAX { SEEDS } else { u64::MAX };
    seeds(number("TETRARCH_SIM_SEEDS", default))
        .take_while(move |_| started.elapsed() < Duration::from_secs(seconds))
}

/// Fails unless these counters have risen.
pub fn check_counted(total: &Total, names: &[&str]) {
    for name in names {
        assert!(total.counters.get(*name) > Some(&0), "{name} never rose during the faults");
    }
}

#[test]
#[ignore = "long: runs random faults with `TETRARCH_SIM_SEEDS` seeds"]
fn random_runs() {
    let total = check_seeds(Mix::Faults, chosen_seeds());
    assert!(total.seeds > 0, "no seed has run");
    if total.seeds >= COVERING_SEEDS {
        check_counted(&total, &[FOLLOWER_REPLIES, counters::COPIES_IN_PLACE]);
    }
}

/// Too few plans have all that such reads need, so that a sweep of all plans can miss them.
#[test]
#[ignore = "long: runs random features under random faults with six seeds"]
fn swarm_runs_with_etcd_reads_at_a_near_follower() {
    let is_suitable = |seed: &u64| {
        let plan = crate::simulation::swarm::draw::plan(*seed);
        plan.nodes > 3
            && !plan.features.contains(&HOMES)
            && ["etcd", SITES].iter().all(|feature| plan.features.contains(feature))
    };
    let total = check_seeds(Mix::Swarm, seeds(u64::MAX).filter(is_suitable).take(6));
    check_counted(&total, &[counters::NEAR_READS]);
}

#[test]
#[ignore = "long: runs copies and histories beside one wrong clock with `TETRARCH_SIM_SEEDS` seeds"]
fn swarm_runs_with_copies_and_a_wrong_clock() {
    let is_suitable = |seed: &u64| {
        let plan = crate::simulation::swarm::draw::plan(*seed);
        let has_wrong_clock = (1..=plan.nodes).any(|node| plan.has_wrong_clock(node));
        has_wrong_clock
            && [COPY_ORACLE, HISTORY].iter().all(|feature| plan.features.contains(feature))
    };
    let count = usize::try_from(number("TETRARCH_SIM_SEEDS", 6)).unwrap();
    let total = check_seeds(Mix::Swarm, seeds(u64::MAX).filter(is_suitable).take(count));
    assert!(
        total.coverage.0.keys().any(|pair| pair.1 == COPY_ORACLE),
        "the oracle has met no fault"
    );
}

#[test]
#[ignore = "long: runs random features under random faults with `TETRARCH_SIM_SEEDS` seeds"]
fn swarm_runs() {
    let total = check_seeds(Mix::Swarm, chosen_seeds());
    assert!(!total.coverage.0.is_empty(), "no feature has met a fault");
    if total.seeds >= COVERING_SWARM_SEEDS {
        let usual = counters::NAMES.iter().copied().filter(|name| *name != counters::NEAR_READS);
        check_counted(&total, &usual.collect::<Vec<_>>());
        check_counted(&total, &copy_oracle::CHECKED);
        check_counted(&total, &[copy_oracle::CHECKED_HOMES, copy_oracle::JOINED]);
        check_counted(&total, &homes::COUNTED);
        check_counted(
            &total,
            &[REFUSED_FOR_OVERLOAD, CHUNKS_OF_FAILED_BACKUPS, long_readers::OUTLASTED],
        );
        assert!(
            total.counters.contains_key(REFUSED_CONTEXTS),
            "no write was refused for its context"
        );
        for feature in [SITES, HOT_KEYS, HOMES] {
            assert!(
                total.coverage.0.keys().any(|pair| pair.1 == feature),
                "{feature} has met no fault"
            );
        }
    }
}

#[test]
#[ignore = "long: runs homes beside random features and faults with `TETRARCH_SIM_SEEDS` seeds"]
fn swarm_runs_with_homes() {
    let has_homes =
        |seed: &u64| crate::simulation::swarm::draw::plan(*seed).features.contains(&HOMES);
    let count = usize::try_from(number("TETRARCH_SIM_SEEDS", 2)).unwrap();
    let total = check_seeds(Mix::Swarm, seeds(u64::MAX).filter(has_homes).take(count));
    check_counted(&total, &homes::COUNTED);
}

#[test]
#[ignore = "long: cuts regions off beside restarts and changes of the catalog, with `TETRARCH_SIM_SEEDS` seeds"]
fn runs_with_regions() {
    let total = check_seeds(Mix::Regions, chosen_seeds());
    assert!(total.seeds > 0, "no seed has run");
    if total.seeds >= COVERING_SEEDS {
        check_counted(&total, &regions::COUNTED);
    }
}

#[test]
#[ignore = "long: changes the members while nodes are dead, with `TETRARCH_SIM_SEEDS` seeds"]
fn runs_with_dead_nodes() {
    let Total { seeds, seeds_beside_dead, .. } = check_seeds(Mix::DeadNodes, chosen_seeds());
    assert!(seeds > 0, "no seed has run");
    // A seed may have all its commands refused, but about one in four at least must not.
    assert!(
        seeds < 4 * seeds_beside_dead + 8,
        "only {seeds_beside_dead} of {seeds} seeds had a command beside a dead node"
    );
}

#[test]
#[ignore = "repeats the run of `TETRARCH_SEED`; a failure prints the command"]
fn replay() {
    let spec = RunSpec::from_env(seed());
    let sweep = Sweep::new(command);
    if sweep.entropy.is_none() {
        println!("without a C compiler (cc): runs are seeded, but not repeated exactly");
    }
    println!("{}", spec.plan());
    for _ in 0..number("TETRARCH_SIM_TIMES", 1) {
        let outcome = sweep.one(&spec);
        print_outcome(spec.seed, &outcome);
        if outcome.violation.is_some() {
            shrink_and_fail(&sweep, spec, &outcome, count(SHRINK, 0));
        }
    }
}
