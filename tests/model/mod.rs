//! Tests the eventual core with all faults of replicas, against an oracle.
//!
//! Why it exists: convergence and the reports of losses are guarantees for all histories, which
//! examples cannot prove. Seeded histories of 2 to 6 replicas execute the real functions: writes of
//! all types, streams in log order and out of it, truncation, state syncs that are interrupted
//! anywhere and limited to differing buckets, crashes that lose unflushed data, wrong clocks,
//! members that join and leave. Each rule of the design is also broken once, which the test must
//! detect.
//!
//! `TETRARCH_SEED` sets the seed of the first history of the design, and `TETRARCH_MODEL_HISTORIES`
//! their number in the sweep. A broken variant starts with a seed that is known to expose it.

mod bridges;
mod counters;
mod first_sync;
mod history;
mod large_keys;
mod reference;
mod released;
mod replica;
mod rules;
mod stability;
mod sweep;
mod verdict;
mod writes;

use rules::{BROKEN_RULES, BrokenRule};
use tetrarch_testkit::{number, seed};

/// The number of histories of the design in the short test.
const RUNS_SHORT: u64 = 200;
/// Their default number in the sweep.
const RUNS_LONG: u64 = 5_000;
/// The variable that sets that number.
const HISTORIES: &str = "TETRARCH_MODEL_HISTORIES";
/// The variable that sets the number of histories of each broken variant in the sweep.
const BROKEN_HISTORIES: &str = "TETRARCH_MODEL_BROKEN_HISTORIES";
/// The maximum number of histories of a broken variant; each is detected long before.
const BROKEN_RUNS: u64 = 20_000;

/// Runs histories of the design; fails with the seed of the first wrong one.
fn check_histories(runs: u64) {
    let from = seed() % (u64::MAX / 2);
    let total = sweep::sweep(BrokenRule::Nothing, from..from + runs, 1);
    println!("{total:?}");
    if let Some((seed, why)) = total.first {
        let cargo = crate::cargo_command("model::sweep_of_histories");
        panic!("seed {seed}: {why}\nrepeat with: TETRARCH_SEED={seed} {HISTORIES}=1 {cargo}");
    }
}

/// Runs histories of each broken variant until `enough` are wrong; fails if none is.
fn check_broken_rules(runs: u64, enough: u64) {
    for broken in BROKEN_RULES {
        let from = broken.first_seed();
        let total = sweep::sweep(broken, from..from + runs, enough);
        let Some((seed, _)) = total.first else {
            panic!("{broken:?} passed {} histories", total.runs);
        };
        println!(
            "{broken:?}: of {} histories {} diverged, {} have wrong rows, {} wrong fates; first seed {seed}",
            total.runs, total.diverged, total.wrong_rows, total.wrong_fates
        );
    }
}

#[test]
fn few_histories_converge_with_the_same_losses() {
    check_histories(RUNS_SHORT);
}

/// In this history a replica crashes between a final loss and its next write.
#[test]
fn a_crash_withdraws_no_final_loss() {
    let (verdict, _) = history::run(436_474_284, BrokenRule::Nothing);
    assert!(verdict.is_right(), "{verdict:?}");
}

#[test]
#[ignore = "long: runs `TETRARCH_MODEL_HISTORIES` histories, and counts the errors of broken rules"]
fn sweep_of_histories() {
    let runs = number(HISTORIES, RUNS_LONG);
    check_histories(runs);
    let broken_runs = number(BROKEN_HISTORIES, runs / 5);
    if broken_runs > 0 {
        check_broken_rules(broken_runs, u64::MAX);
    }
}

#[test]
fn each_broken_rule_is_detected() {
    check_broken_rules(BROKEN_RUNS, 1);
}
