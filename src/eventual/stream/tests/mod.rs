//! Tests of the streams, with real shards on simulated disks and a network in memory, in virtual
//! time.
//!
//! A failing test prints its seed; `SEED=…` runs that one only. By default a test runs only as many
//! seeds as it has cases; the ignored test of each file runs all seeds.

mod bounds;
mod budgets;
mod copies;
mod disk_space;
mod faults;
mod joining;
mod leaving;
mod links;
mod naming;
mod resets;
mod retries;
mod rows;
mod slow_link;
mod world;
mod zones;

use std::cell::Cell;
use std::future::Future;
use std::ops::Range;

thread_local! {
    /// Whether the tests on this thread run all of their seeds.
    static RUNS_ALL_SEEDS: Cell<bool> = const { Cell::new(false) };
}

/// Runs tests with all of their seeds.
fn with_all_seeds(tests: &[fn()]) {
    RUNS_ALL_SEEDS.set(true);
    for test in tests {
        test();
    }
    RUNS_ALL_SEEDS.set(false);
}

/// Runs a test with the first of its seeds, or with all.
fn for_seeds<F: Future<Output = ()>>(seeds: Range<u64>, test: impl Fn(u64) -> F) {
    for_cases(1, seeds, test);
}

/// Runs a test whose first seeds select its cases, each seed in a runtime of its own whose time is
/// virtual.
fn for_cases<F: Future<Output = ()>>(cases: u64, seeds: Range<u64>, test: impl Fn(u64) -> F) {
    let seeds = match std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()) {
        Some(seed) => seed..seed + 1,
        None if RUNS_ALL_SEEDS.get() => seeds,
        None => seeds.start..seeds.start + cases,
    };
    for seed in seeds {
        println!("SEED={seed}");
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(test(seed));
    }
}
