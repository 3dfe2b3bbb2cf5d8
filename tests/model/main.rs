//! Tests the eventual core with all faults of replicas, against an oracle.
//!
//! Why it exists: convergence and the reports of losses are guarantees for all histories, which
//! examples cannot prove. Seeded histories of 2 to 6 replicas execute the real functions: writes of
//! all types, streams in log order and out of it, truncation, state syncs that are interrupted
//! anywhere and limited to differing buckets, crashes that lose unflushed data, wrong clocks,
//! members that join and leave. Each rule of the design is also broken once, which the test must
//! detect.
//!
//! `TETRARCH_SEED` sets the seed of the first history of the design, `TETRARCH_MODEL_RUNS` their
//! number. `cargo run --release --example model -- 100000` runs the full number.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stdout,
    unreachable_pub,
    reason = "it is a test"
)]

mod first_sync;
mod history;
mod reference;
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
/// Their number in the long test.
const RUNS_LONG: u64 = 5_000;
/// The maximum number of histories of a broken variant; each is detected long before.
const BROKEN_RUNS: u64 = 20_000;

/// Runs histories of the design; fails with the seed of the first wrong one.
fn check_histories(runs: u64) {
    let runs = number("TETRARCH_MODEL_RUNS", runs);
    let from = seed() % (u64::MAX / 2);
    let total = sweep::sweep(BrokenRule::Nothing, from..from + runs, 1, || {});
    println!("{total:?}");
    if let Some((seed, why)) = total.first {
        panic!(
            "seed {seed}: {why}\nrepeat with: TETRARCH_SEED={seed} TETRARCH_MODEL_RUNS=1 cargo test \
             --test model few_histories"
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
#[ignore = "long: runs many histories of eventual replicas"]
fn many_histories_converge_with_the_same_losses() {
    check_histories(RUNS_LONG);
}

#[test]
fn each_broken_rule_is_detected() {
    for broken in BROKEN_RULES {
        let from = broken.first_seed();
        let total = sweep::sweep(broken, from..from + BROKEN_RUNS, 1, || {});
        println!("{broken:?}: {total:?}");
        assert!(total.wrong > 0, "{broken:?} passed {} histories", total.runs);
    }
}
