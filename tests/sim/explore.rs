//! Runs seeded simulations of whole clusters for a given time or number of seeds.
//!
//! ```text
//! cargo run --release --example sim -- --hours 1            first seed from the clock, all processors
//! cargo run --release --example sim -- --seeds 1000 --from 1
//! cargo run --release --example sim -- --seed 17            one seed, prints its fault plan
//! cargo run --release --example sim -- --seed 17 --faults 2,5 --trace trace.txt
//! cargo run --release --example sim -- --seed 17 --shrink   finds the faults that are needed
//! cargo run --release --example sim -- --dead-nodes …       commands of an operator while nodes are dead
//! ```
//!
//! Exits with 1 if a run violated a guarantee. `TETRARCH_SIM_LOG=info` prints the nodes' logs of a
//! single seed, which then runs in this process. `cargo test --test sim` does the same runs.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    unreachable_pub,
    reason = "a command-line tool that is not part of a node"
)]

#[path = "simulation.rs"]
mod simulation;

use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use clap::Parser;
use simulation::child::{self, RunSpec};
use simulation::plan::Mix;
use simulation::run::Outcome;
use simulation::shrink::shrink;
use simulation::sweep::Sweep;

/// Runs of a child process for one shrinking.
const SHRINK_TRIES: usize = 60;

#[derive(Debug, Parser)]
struct Args {
    /// Change the members while nodes are dead, instead of the usual faults.
    #[arg(long)]
    dead_nodes: bool,
    /// Run seeds for this many hours.
    #[arg(long)]
    hours: Option<f64>,
    /// Run this many seeds.
    #[arg(long)]
    seeds: Option<u64>,
    /// Begin with this seed.
    #[arg(long)]
    from: Option<u64>,
    /// Run this seed only.
    #[arg(long)]
    seed: Option<u64>,
    /// Only these faults of its plan, by number, between commas.
    #[arg(long)]
    faults: Option<String>,
    /// Write what happens to this file.
    #[arg(long)]
    trace: Option<String>,
    /// Look for the faults of the seed that matter.
    #[arg(long)]
    shrink: bool,
    /// Run a seed so many times, and compare.
    #[arg(long, default_value_t = 1)]
    times: u64,
    /// Go on until so many seeds have failed.
    #[arg(long, default_value_t = 1)]
    failures: usize,
    /// Seeds at a time.
    #[arg(long)]
    jobs: Option<usize>,
}

fn command() -> Command {
    Command::new(std::env::current_exe().unwrap())
}

fn main() -> ExitCode {
    if let Some(spec) = child::spec_from_env() {
        return code(child::execute(&spec).violation.is_none());
    }
    let args = Args::parse();
    let mut sweep = Sweep::new(command);
    if sweep.entropy.is_none() {
        println!("without a C compiler (cc): runs are seeded, but not repeated exactly");
    }
    sweep.jobs = args.jobs.unwrap_or(sweep.jobs).max(1);
    if args.dead_nodes {
        sweep.mix = Mix::DeadNodes;
    }
    match args.seed {
        Some(seed) => code(one(&sweep, seed, &args)),
        None => code(many(&sweep, &args)),
    }
}

fn code(passed: bool) -> ExitCode {
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn one(sweep: &Sweep, seed: u64, args: &Args) -> bool {
    let faults = args.faults.as_deref().map(child::numbers);
    let spec = RunSpec { faults, trace: args.trace.clone(), ..sweep.spec(seed) };
    println!("{}", spec.plan());
    if std::env::var("TETRARCH_SIM_LOG").is_ok() {
        return child::execute(&spec).violation.is_none();
    }
    let mut passed = true;
    for _ in 0..args.times {
        let outcome = sweep.one(&spec);
        show(seed, &outcome);
        passed &= outcome.violation.is_none();
        if args.shrink && !passed {
            explain(sweep, seed, &outcome);
        }
    }
    passed
}

fn many(sweep: &Sweep, args: &Args) -> bool {
    let clock = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let from = args.from.unwrap_or_else(|| clock.map_or(1, |time| time.as_secs() * 1000));
    let until = args.hours.map(|hours| Instant::now() + Duration::from_secs_f64(hours * 3600.0));
    let count = args.seeds.unwrap_or(if until.is_some() { u64::MAX - from } else { 20 });
    let started = Instant::now();
    let total =
        sweep.run(from..from.saturating_add(count), until, args.failures, |seed, outcome| {
            show(seed, outcome);
        });
    println!(
        "{} seeds, {} of them with a command beside a dead node, {} requests done, {}, {:.0?} in the \
         clusters, {:.0?} here, {} failed",
        total.seeds,
        total.seeds_beside_dead,
        total.done,
        total.changes,
        total.lasted,
        started.elapsed(),
        total.failed.len()
    );
    for (seed, outcome) in &total.failed {
        show(*seed, outcome);
    }
    if let Some((seed, outcome)) = total.failed.first() {
        explain(sweep, *seed, outcome);
    }
    total.failed.is_empty()
}

fn show(seed: u64, outcome: &Outcome) {
    println!(
        "seed {seed}: {:016x}, {} of {} requests done, {}, {:.0?}: {}",
        outcome.hash,
        outcome.applied,
        outcome.sent,
        outcome.changes,
        outcome.lasted,
        outcome.violation.as_deref().unwrap_or("passed")
    );
}

fn explain(sweep: &Sweep, seed: u64, outcome: &Outcome) {
    let (faults, smallest) = shrink(sweep, seed, outcome, SHRINK_TRIES);
    let spec = RunSpec { faults: Some(faults), ..sweep.spec(seed) };
    println!("\nwith fewer faults: {}", smallest.violation.as_deref().unwrap_or_default());
    println!("{}", spec.plan());
    println!("repeat with: {}", spec.command_line());
}
