//! Runs the harness on real clusters, through its command line.
//!
//! Why it exists: harness and store must work together at every commit. The short tests are one run
//! with a fault, one through etcd's API, and one control. The long ones add controls and secure clusters
//! to the matrix of `tests/long.sh`.
//!
//! Promises: no run is repeated. A run ends when it has done its work, counted in operations
//! (`--until-ok`), so that a slow machine takes longer and has the same verdict.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "what the runs say belongs to the test's output"
)]

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value as Json;

/// The time limit of a run that does not complete its work.
const TIME_LIMIT: &str = "5m";
/// The number of operations that must be `ok` during the faults of a short test.
const SHORT: u64 = 200;
/// The same for a long test: the work of several periods. Under pauses and partitions most clients
/// wait for a node that does not answer, and only about four operations a second count.
const LONG: u64 = 400;

/// Waits until no other test of this file runs a cluster, in any process: with an unoptimized server
/// each keeps two cores busy. Dropping the file releases the lock.
fn lock_cluster() -> File {
    let file = File::open(env!("CARGO_BIN_EXE_tetrarch-jepsen")).expect("the harness is readable");
    file.lock().expect("the harness can be locked");
    file
}

/// The expected result of a run.
#[derive(Clone, Copy)]
enum Expected {
    Valid,
    /// The checker with this name finds an anomaly.
    Invalid(&'static str),
}

fn server() -> PathBuf {
    let harness = Path::new(env!("CARGO_BIN_EXE_tetrarch-jepsen"));
    let given = std::env::var_os("TETRARCH_BINARY").map(PathBuf::from);
    let server = given.unwrap_or_else(|| harness.with_file_name("tetrarch"));
    let remedy = "cargo test --workspace builds it, or name one by TETRARCH_BINARY";
    assert!(server.exists(), "no server at {}: {remedy}", server.display());
    server
}

/// Runs the harness until so many operations were `ok` during faults, and checks its verdict.
fn run(workload: &str, nemesis: &str, operations: u64, flags: &[&str], expected: Expected) {
    let _cluster = lock_cluster();
    let store = tempfile::tempdir().expect("a directory for the run");
    let output = Command::new(env!("CARGO_BIN_EXE_tetrarch-jepsen"))
        .args(["test", "-w", workload, "-n", nemesis, "--nodes", "3", "--json"])
        .args(["--until-ok", &operations.to_string(), "--time-limit", TIME_LIMIT])
        .args(["--rate", "150", "--interval", "4s", "--concurrency", "10n"])
        .args(["--seed", &tetrarch_testkit::seed().to_string()])
        .args(flags)
        .arg("--binary")
        .arg(server())
        .arg("--store")
        .arg(store.path())
        // The variable is meant for the tests of upgrades; here it would mix two releases.
        .env_remove("TETRARCH_OLDER_BINARY")
        .output()
        .expect("the harness starts");
    eprintln!("{}", String::from_utf8_lossy(&output.stderr));
    let result: Json = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let mut invalid = Vec::new();
    for verdict in result.get("verdicts").and_then(Json::as_array).into_iter().flatten() {
        let field = |name| verdict.get(name).and_then(Json::as_str).unwrap_or_default();
        println!("{:<8}{}: {}", field("validity"), field("checker"), field("reason"));
        invalid.extend((field("validity") == "invalid").then(|| field("checker")));
    }
    let is_expected = match expected {
        Expected::Valid => output.status.code() == Some(0),
        Expected::Invalid(checker) => output.status.code() == Some(1) && invalid.contains(&checker),
    };
    assert!(is_expected, "{}; the run is kept in {}", output.status, store.keep().display());
}

#[test]
fn register_is_valid_when_a_leader_is_killed() {
    run("register", "kill:leaders", SHORT, &[], Expected::Valid);
}

#[test]
fn kubernetes_watch_is_valid_when_a_leader_is_killed() {
    run("kubernetes-watch", "kill:leaders", 1, &["--steady"], Expected::Valid);
}

/// The control: the run goes on until a read was stale, so the checker must find one.
#[test]
fn stale_reads_are_invalid() {
    run("register-stale", "partition:one", 1, &["--steady"], Expected::Invalid("linear"));
}

/// Runs the harness with these arguments in a new directory for results; returns its exit code and JSON.
fn harness(arguments: &[&str], binary: &Path, store: &Path) -> (Option<i32>, Json) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tetrarch-jepsen"));
    command.args(arguments).args(["--json", "--steady", "--nodes", "1", "--seed", "1"]);
    command.arg("--binary").arg(binary).arg("--store").arg(store);
    let output = command.env_remove("TETRARCH_OLDER_BINARY").output().expect("the harness starts");
    eprintln!("{}", String::from_utf8_lossy(&output.stderr));
    (output.status.code(), serde_json::from_slice(&output.stdout).unwrap_or_default())
}

#[test]
fn concurrent_runs_keep_their_order_and_seeds() {
    let store = tempfile::tempdir().unwrap();
    let runs = ["test-all", "--jobs", "2", "-w", "set,counter,register", "-n", "none"];
    let limits = ["--until-ok", "50", "--interval", "1s", "--time-limit", TIME_LIMIT];
    let (code, table) = harness(&[&runs[..], &limits].concat(), &server(), store.path());
    assert_eq!(code, Some(0), "{table}");
    let runs = table["runs"].as_array().unwrap().iter();
    let runs: Vec<String> =
        runs.map(|run| format!("{} {}", run["workload"], run["seed"])).collect();
    assert_eq!(runs, [r#""set" 1"#, r#""counter" 2"#, r#""register" 3"#]);
}

/// Writes a shell script that takes the place of the server, and returns its path.
fn script(dir: &Path, commands: &str) -> PathBuf {
    let path = dir.join("server");
    // Another process writes the script: a child of this one could inherit the open file, and keep it from running.
    let mut write = Command::new("sh");
    write.args(["-c", r#"printf '#!/bin/sh\n%s\n' "$1" >"$0" && chmod +x "$0""#]);
    assert!(write.arg(&path).arg(commands).status().expect("sh starts").success());
    path
}

#[test]
fn jobs_run_at_the_same_time() {
    let store = tempfile::tempdir().unwrap();
    // Each server panics once the other one has started. Alone it never gets ready, which gives no verdict.
    let commands = r#"case "$*" in *--version*) exit ;; esac
        touch "$0.$$"
        until [ "$(ls "$0".* | wc -l)" -ge 2 ]; do sleep 0.1; done
        echo 'thread main panicked at src/main.rs:1:1' >&2; exit 1"#;
    let runs = ["test-all", "--jobs", "2", "-w", "set,counter", "-n", "none"];
    let (code, table) = harness(&runs, &script(store.path(), commands), store.path());
    assert_eq!((code, table["runs"].as_array().map(Vec::len)), (Some(1), Some(2)), "{table}");
}

#[test]
fn resumed_self_test_runs_only_the_other_cases() {
    let store = tempfile::tempdir().unwrap();
    let commands = "echo PLANTED BUGS; echo 'thread main panicked at src/main.rs:1:1' >&2; exit 1";
    let binary = script(store.path(), commands);
    let run_dirs = |bugs: &str, seed: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tetrarch-jepsen"));
        command.args(["self-test", "--json", "--resume", "--no-controls", "--jobs=2", "--nodes=1"]);
        command.args(["--only", bugs, "--seed", seed]).arg("--binary").arg(&binary);
        let output = command.arg("--store").arg(store.path()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let result: Json = serde_json::from_slice(&output.stdout).unwrap();
        Vec::from_iter(result["lines"].as_array().unwrap().iter().map(|line| line["dir"].clone()))
    };
    let first = run_dirs("stale-read,cas-old-value", "1");
    assert_ne!(first[0], first[1], "two runs of one workload share a directory");
    let second = run_dirs("stale-read,cas-old-value,shorter-log-campaigns", "2");
    assert_eq!((&second[..2], second.len()), (&first[..], 3));
}

#[test]
fn panic_at_the_start_is_invalid_and_a_refusal_is_not() {
    let refusal = r#"{"level":"ERROR","message":"unknown setting"}"#;
    for (message, expected) in [("thread main panicked at src/main.rs:1:1", 1), (refusal, 3)] {
        let store = tempfile::tempdir().unwrap();
        let binary = script(store.path(), &format!("echo '{message}' >&2; exit 1"));
        let (code, result) = harness(&["test", "-w", "set"], &binary, store.path());
        assert_eq!(code, Some(expected), "{message}: {result}");
    }
}

#[test]
#[ignore = "long: a control, whose cluster should be secure but serves requests without TLS"]
fn optional_tls_is_invalid() {
    let flags = ["--secure", "--serve-flag=--tls=optional"];
    run("set", "none", SHORT, &flags, Expected::Invalid("access"));
}

#[test]
#[ignore = "long: hot keys in a secure cluster of distant nodes, whose followers must answer writes"]
fn distant_hot_keys_are_valid_under_partitions() {
    run("append-hot", "partition", SHORT, &["--secure", "--link-delay=10ms"], Expected::Valid);
}

#[test]
#[ignore = "long: the workload api under partition,pause,kill in a secure cluster"]
fn whole_api_is_valid_under_partition_pause_and_kill() {
    run("api", "partition,pause,kill", LONG, &["--secure"], Expected::Valid);
}

#[test]
#[ignore = "long: the workload bank-watch under partition,kill"]
fn mirrored_bank_is_valid_under_partition_and_kill() {
    run("bank-watch", "partition,kill", LONG, &[], Expected::Valid);
}

#[test]
#[ignore = "long: the workload bank under partition,kill in a secure cluster"]
fn secure_bank_is_valid_under_partition_and_kill() {
    run("bank", "partition,kill", LONG, &["--secure"], Expected::Valid);
}

#[test]
#[ignore = "long: a control, whose reads through etcd's API are serializable"]
fn serializable_reads_are_invalid() {
    run("etcd-register-stale", "partition:one", 1, &["--steady"], Expected::Invalid("linear"));
}

#[test]
#[ignore = "long: the workload etcd-watch under partition,kill,reshard in a secure cluster"]
fn etcd_watch_is_valid_under_faults() {
    run("etcd-watch", "partition,kill,reshard", LONG, &["--secure"], Expected::Valid);
}
