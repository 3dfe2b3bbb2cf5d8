//! Seeded simulations of whole clusters in one thread: random faults (`simulation.rs`), and
//! scripted ones (`scenarios`). The other tests that start no server (`model`, `golden`) are part of
//! this program, since each further program would be linked on its own.
//!
//! A failure prints its seed, the relevant faults, and the command that repeats it.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    unreachable_pub,
    reason = "a test fails by panicking and prints its progress; it is no part of a node"
)]

#[path = "../golden/mod.rs"]
mod golden;
#[path = "../model/mod.rs"]
mod model;
mod planner_model;
#[cfg(feature = "planted-bugs")]
mod planted;
mod scenarios;
#[path = "simulation.rs"]
mod simulation;
mod sweeps;
mod thirty_nodes;

use std::process::Command;

use simulation::child::{self, RunSpec};
use simulation::entropy;
use simulation::home_progress::SERVED_AFTER_RESTARTS;
use simulation::plan::{FaultKind, Mix, Plan};
use simulation::regions;
use simulation::swarm;
use simulation::sweep::Sweep;
use sweeps::check_seeds;
use tetrarch_testkit::{prerequisite, seed};

/// Seeds in which nodes join, nodes are removed, and replicas move.
const MEMBERSHIP_SEEDS: [u64; 2] = [2, 4];

/// Seeds that have shown a fault. After a change of the code they may have another course.
const REGRESSION_SEEDS: [u64; 7] = [13, 100, 339, 478, 496, 618, 2787];

/// Seeds in which commands are accepted while nodes are dead. The large ones have shown a fault.
const DEAD_NODES_SEEDS: [u64; 8] =
    [1, 2, 11, 51, 436_474_247, 436_474_644, 436_474_762, 436_474_925];

/// Returns the command that runs a test of this very build, since in another one a seed may have
/// another course.
fn cargo_command(test: &str) -> String {
    let directory = tetrarch_testkit::server::profile_directory();
    let profile = match directory.file_name() {
        Some(name) if name != "debug" => format!(" --profile {}", name.display()),
        _ => String::new(),
    };
    let features = if cfg!(feature = "planted-bugs") { " --features planted-bugs" } else { "" };
    format!(
        "cargo test --workspace{profile}{features} --test sim {test} -- --include-ignored --nocapture"
    )
}

fn command() -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["child_process", "--exact", "--nocapture"]);
    command
}

/// The entry point of a child process: `TETRARCH_SIM_SEED` names its simulation.
#[test]
fn child_process() {
    let Some(spec) = child::spec_from_env() else { return };
    let outcome = child::execute(&spec);
    assert!(outcome.violation.is_none(), "{outcome:?}");
}

/// Returns so many seeds, from that of this run on.
fn seeds(count: u64) -> impl Iterator<Item = u64> {
    (0..count).map(|offset| seed().wrapping_add(offset))
}

#[test]
fn one_seed_with_a_join_keeps_all_guarantees() {
    let has_join = |seed: &u64| {
        Plan::of(*seed).faults.iter().any(|fault| matches!(fault.kind, FaultKind::Join(_)))
    };
    let total = check_seeds(Mix::Faults, seeds(u64::MAX).filter(has_join).take(1));
    assert!(total.changes.joined > 0, "no node has joined: {}", total.changes);
}

#[test]
fn one_seed_with_an_old_format_keeps_all_guarantees() {
    let is_old = |seed: &u64| RunSpec::of(*seed).plan().old_format.is_some();
    let total = check_seeds(Mix::Faults, seeds(u64::MAX).filter(is_old).take(1));
    assert!(total.done > 0, "the cluster has served nothing");
}

#[test]
fn one_seed_with_all_features_keeps_all_guarantees() {
    let is_small_and_complete = |seed: &u64| {
        let plan = swarm::draw::plan(*seed);
        let mut all = swarm::features::ALL.iter().map(|(name, _)| *name);
        let large = [swarm::features::ETCD_LARGE, swarm::features::HOMES];
        all.all(|name| large.contains(&name) || plan.features.contains(&name))
            && plan.ids().len() == 3
            && plan.lasts.as_secs() < 10
    };
    let candidates = seeds(u64::MAX).filter(|seed| swarm::draw::may_have_all_features(*seed));
    let total = check_seeds(Mix::Swarm, candidates.filter(is_small_and_complete).take(1));
    assert!(!total.coverage.0.is_empty(), "no feature has met a fault");
}

#[test]
fn one_seed_with_outages_of_a_region_keeps_all_guarantees() {
    let has_aimed_cut_and_restarts = |seed: &u64| {
        let plan = regions::draw::plan(*seed);
        let count = |is_wanted: fn(&FaultKind) -> bool| {
            plan.faults.iter().filter(|fault| is_wanted(&fault.kind)).count()
        };
        plan.nodes == 7
            && count(|kind| matches!(kind, FaultKind::CutAtChange(..))) == 2
            && count(|kind| matches!(kind, FaultKind::Crash(..))) == 6
    };
    let total =
        check_seeds(Mix::Regions, seeds(u64::MAX).filter(has_aimed_cut_and_restarts).take(1));
    sweeps::check_counted(&total, &[SERVED_AFTER_RESTARTS, regions::faults::CHANGES]);
}

#[test]
#[ignore = "long: runs the seeds that have shown a fault, and some that change the members"]
fn known_seeds_keep_all_guarantees() {
    let changes =
        check_seeds(Mix::Faults, REGRESSION_SEEDS.into_iter().chain(MEMBERSHIP_SEEDS)).changes;
    let has_changed = changes.joined > 0 && changes.removed > 0 && changes.planned > 0;
    assert!(has_changed, "the faults changed no membership: {changes}");
}

#[test]
fn commands_beside_dead_nodes_end_or_name_what_they_wait_for() {
    // A short run with a removal and a wait.
    check_dead_nodes(&[436_474_762], DEAD_NODES_SEEDS.into_iter().chain(12..16));
}

#[test]
#[ignore = "long: runs all known seeds with commands beside dead nodes"]
fn known_seeds_with_dead_nodes_keep_all_guarantees() {
    check_dead_nodes(&DEAD_NODES_SEEDS, 12..16);
}

/// Runs seeds with dead nodes, and checks that they had commands beside one, a removal and a wait.
fn check_dead_nodes(first: &[u64], mut further: impl Iterator<Item = u64>) {
    let mut total = check_seeds(Mix::DeadNodes, first.iter().copied());
    // In another build a seed may have all its commands refused. Further seeds make up for that.
    let wanted = total.seeds;
    while total.seeds_beside_dead < wanted || total.changes.removed == 0 || total.changes.waits == 0
    {
        let seed = further.next().unwrap_or_else(|| panic!("too little has happened: {total:?}"));
        let next = check_seeds(Mix::DeadNodes, std::iter::once(seed));
        total.seeds_beside_dead += next.seeds_beside_dead;
        total.changes += next.changes;
    }
}

#[test]
fn a_sweep_ends_at_its_limit_of_failures() {
    let sweep = Sweep { jobs: 1, ..Sweep::new(|| Command::new("false")) };
    let failed = |failures_max| sweep.run(1..=5, failures_max, |_, _| {}).failed.len();
    assert_eq!([0, 1, 3, 9].map(failed), [1, 1, 3, 5]);
}

#[test]
#[ignore = "long: runs two seeds twice and compares their traces"]
fn same_seed_repeats_a_random_run() {
    if prerequisite("a C compiler", entropy::library()).is_none() {
        return;
    }
    let sweep = Sweep::new(command);
    for seed in seeds(2) {
        let (one, other) = (sweep.one(&RunSpec::of(seed)), sweep.one(&RunSpec::of(seed)));
        assert_eq!(one.violation, None, "seed {seed}");
        assert_eq!((one.hash, one.lines), (other.hash, other.lines), "seed {seed}: {other:?}");
    }
}
