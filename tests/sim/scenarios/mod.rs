//! Scripted scenarios: a cluster of whole nodes in virtual time, chosen faults, and assertions.
//!
//! A scenario is a `#[test]` in a file of this directory that passes its script to `run`:
//!
//! ```text
//! #[test]
//! fn value_survives_a_crash() {
//!     run(async |cluster| {
//!         cluster.expect(201, &Call::put("/v1/ns/default/keys/k", "v")).await;
//!         let outage = cluster.fail_leader(cluster.group_of("k").await, Failure::Crash).await;
//!         cluster.expect(200, &Call::get("/v1/ns/default/keys/k")).await;
//!         cluster.recover(outage).await;
//!     });
//! }
//! ```
//!
//! Promises: `TETRARCH_SEED` determines the run, and a scenario must pass with every seed. The
//! invariants of all replicas are checked meanwhile. Relies on: `child`, since only a process of
//! its own repeats a run exactly.

mod catch_up;
mod cluster;
mod copies;
mod copy_oracle;
mod copy_refusals;
mod deadlines;
mod disks;
mod divergence;
mod drain;
mod erasure;
mod etcd;
mod eventual_retries;
mod failover;
mod feeds;
mod fencing;
mod follower_commit;
mod founders;
mod full_disks;
mod gate;
mod gray_failures;
mod history_times;
mod homes;
mod increments;
mod large_ranges;
mod lasting_faults;
mod leases;
mod locks;
mod long_keys;
mod long_readers;
mod memory;
mod namespaces;
mod overload;
mod peer_messages;
mod reads;
mod resharding;
mod restores;
mod rollback;
mod round_trip_table;
mod round_trips;
mod slow_quorums;
mod slow_watches;
mod snapshots;
mod stale_watches;
mod stream_shares;
mod timeline;
mod tolerance;
mod transactions;
mod units;
mod watches;
mod whole_reads;
mod zones;

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tetrarch_testkit::{SEED_VARIABLE, prerequisite, seed};
use tokio::time::timeout;

use self::cluster::Cluster;
use crate::simulation::availability::Sickness;
use crate::simulation::observer::Observer;
use crate::simulation::plan::Plan;
use crate::simulation::run::virtual_time;
use crate::simulation::sweep::{in_parallel, processors};
use crate::simulation::trace::Trace;
use crate::simulation::world::World;
use crate::simulation::{call, child, entropy};

/// The variable that tells a child process to run the script of its test.
const IS_CHILD: &str = "TETRARCH_SIM_SCENARIO";

/// What a child prints before the hash of its trace, if the scenario has passed.
const PASSED: &str = "SCENARIO-PASSED ";

/// The virtual time after which a scenario counts as hanging.
const SCENARIO_MAX: Duration = Duration::from_secs(300);

/// The interval between two checks of the invariants.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The number of seeds with which the long test runs each scenario.
const SEEDS_LONG: u64 = 3;

/// Returns the usual cluster: three nodes and three groups. The seed chooses when groups quiesce.
fn plan() -> Plan {
    Plan {
        nodes: 3,
        groups: 3,
        replicas: 3,
        replace_after: None,
        zones: Vec::new(),
        heartbeat: Duration::from_millis(100),
        segment_bytes: 8 << 20,
        checkpoint_after_bytes: 1 << 30,
        keep_entries: 200,
        memtable_bytes: 1 << 20,
        delay: (Duration::ZERO, Duration::from_millis(2)),
        sync: (Duration::from_millis(2), Duration::from_millis(8)),
        faults: Vec::new(),
        ..Plan::of(seed())
    }
}

/// Runs a script on the usual cluster.
fn run(script: impl AsyncFnOnce(&Cluster)) {
    run_with(plan(), script);
}

/// Runs a script on a new cluster whose groups are led by their preferred leaders.
fn run_with(plan: Plan, script: impl AsyncFnOnce(&Cluster)) {
    run_checking(plan, Some(CHECK_EVERY), script);
}

/// Does the same, and checks the invariants at an interval; `None` for a script that breaks them on purpose.
fn run_checking(plan: Plan, every: Option<Duration>, script: impl AsyncFnOnce(&Cluster)) {
    if std::env::var_os(IS_CHILD).is_some() {
        child::show_logs();
        virtual_time().block_on(simulate(plan, every, script));
        return;
    }
    let thread = std::thread::current();
    let test = thread.name().expect("the thread of a test has its name");
    match run_in_child(test, plan.seed, None) {
        Ok(output) => print!("{output}"),
        Err(failure) => panic!("{failure}"),
    }
}

async fn simulate(plan: Plan, every: Option<Duration>, script: impl AsyncFnOnce(&Cluster)) {
    let world = World::new(plan, Trace::begin(std::env::var(child::TRACE).ok().as_deref()));
    drop(every.map(|every| tokio::spawn(Observer::new(Arc::clone(&world)).run(every))));
    let scenario = async { script(&Cluster::start(Arc::clone(&world)).await).await };
    tokio::select! {
        biased;
        () = world.over.cancelled() => {}
        ended = timeout(SCENARIO_MAX, scenario) => ended.expect("the scenario ends in time"),
    }
    assert_eq!(world.violation(), None);
    world.over.cancel();
    println!("\n{PASSED}{:016x} after {:.1?}", world.trace.number().0, world.trace.now());
}

/// Runs the scenario of a test in a child process, and returns its output.
///
/// # Errors
///
/// The output of a scenario that has failed, with the command that repeats it.
pub fn run_in_child(test: &str, seed: u64, bug: Option<&str>) -> Result<String, String> {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args([test, "--exact", "--include-ignored", "--nocapture"]);
    command.env(IS_CHILD, "1").env(SEED_VARIABLE, seed.to_string());
    let output = child::spawn_and_wait(command, seed, bug, entropy::library().ok());
    if output.stdout.contains(PASSED) {
        return Ok(output.stdout);
    }
    let what = if output.has_hung { "hangs" } else { "failed" };
    Err(format!(
        "{test} {what} with seed {seed}:\n{}\n{}\nrepeat with: {SEED_VARIABLE}={seed} \
         {}=trace.txt {}",
        output.stdout,
        output.stderr,
        child::TRACE,
        crate::cargo_command(test)
    ))
}

/// Runs clients, which never end, for as long as a script runs.
async fn with_clients<T>(
    clients: impl IntoIterator<Item = impl Future<Output = ()>>,
    script: impl Future<Output = T>,
) -> T {
    tokio::select! {
        biased;
        result = script => result,
        _ = futures_util::future::select_all(clients.into_iter().map(Box::pin)) => {
            panic!("a client has ended before the script")
        }
    }
}

/// Returns the names of the tests with one of these arguments of the test program.
fn list_tests(arguments: &[&str]) -> Vec<String> {
    let mut command = Command::new(std::env::current_exe().unwrap());
    let output = command.args(["--list", "scenarios::"]).args(arguments).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().filter_map(|line| Some(line.strip_suffix(": test")?.to_owned())).collect()
}

#[test]
fn same_seed_repeats_a_scenario() {
    if prerequisite("a C compiler", entropy::library()).is_none() {
        return;
    }
    let result = || {
        let test = "scenarios::locks::waiters_keep_their_order_across_a_crash";
        let output = run_in_child(test, seed(), None).unwrap_or_else(|error| panic!("{error}"));
        output.lines().find(|line| line.starts_with(PASSED)).unwrap().to_owned()
    };
    assert_eq!(result(), result());
}

#[test]
#[ignore = "long: a node fails during a transaction, with `TETRARCH_TXN_SEEDS` seeds"]
fn transactions_pass_with_many_seeds() {
    check_seeds(
        "scenarios::transactions::a_role_that_the_seed_chooses_may_fail",
        "TETRARCH_TXN_SEEDS",
    );
}

#[test]
#[ignore = "long: a node fails during a resharding, with `TETRARCH_RESHARD_SEEDS` seeds"]
fn reshardings_pass_with_many_seeds() {
    check_seeds(
        "scenarios::resharding::a_node_that_the_seed_chooses_may_fail",
        "TETRARCH_RESHARD_SEEDS",
    );
}

#[test]
#[ignore = "long: two lasting faults at once, with `TETRARCH_QUORUM_SEEDS` seeds"]
fn groups_with_a_quorum_work_with_many_seeds() {
    check_seeds(
        "scenarios::slow_quorums::every_quorum_works_under_two_random_faults",
        "TETRARCH_QUORUM_SEEDS",
    );
}

#[test]
#[ignore = "long: each gray failure among five nodes, and among distant sites"]
fn each_sickness_passes_in_larger_clusters() {
    let tests = [
        "scenarios::gray_failures::sickness_among_five_nodes",
        "scenarios::gray_failures::sickness_among_distant_sites",
    ];
    let seeds = (0..Sickness::ALL.len() as u64).map(|offset| seed().wrapping_add(offset));
    check_runs(seeds.flat_map(|seed| tests.map(|test| (test, seed))));
}

/// Runs a scenario with as many seeds as a variable says.
fn check_seeds(test: &str, variable: &str) {
    let seeds = (0..tetrarch_testkit::number(variable, 1_000)).map(|n| seed().wrapping_add(n));
    check_runs(seeds.map(|seed| (test, seed)));
}

/// Runs scenarios with their seeds on all processors, and fails with the output of each that failed.
fn check_runs<'a>(runs: impl Iterator<Item = (&'a str, u64)> + Send) {
    let failures = Mutex::new(Vec::new());
    in_parallel(processors(), runs, |(test, seed)| {
        let failure = run_in_child(test, seed, None).err();
        failures.lock().extend(failure);
    });
    let failures = failures.into_inner();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
#[ignore = "long: runs each scenario with more seeds, `TETRARCH_SIM_SCENARIO_SEEDS` of them"]
fn each_scenario_passes_with_more_seeds() {
    let ignored = list_tests(&["--ignored"]);
    let mut tests = list_tests(&[]);
    // The tests of this file are no scenarios.
    tests.retain(|test| test.matches("::").count() > 1 && !ignored.contains(test));
    assert!(!tests.is_empty(), "there are no scenarios");
    let offsets = 0..tetrarch_testkit::number("TETRARCH_SIM_SCENARIO_SEEDS", SEEDS_LONG);
    let seeds = offsets.map(|offset| seed().wrapping_add(offset));
    check_runs(seeds.flat_map(|seed| tests.iter().map(move |test| (test.as_str(), seed))));
}
