//! Runs the short matrix: real clusters with some seconds of faults each, checked through the
//! command line.
//!
//! Why it exists: harness and store must work together at every commit; the full matrix and the
//! soak test take hours and run elsewhere (docs/testing.md).
//!
//! Promises: an anomaly fails the test at once. A run that covered too little (`unknown`: so short
//! a run may end before enough operations succeeded during a fault) is repeated, and takes longer.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "what the runs say belongs to the test's output"
)]

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// A workload, a nemesis, the duration of a run in seconds, and further flags.
type Cell = (&'static str, &'static str, u32, &'static [&'static str]);

/// Each workload has the nemesis that is most likely to violate its guarantee.
const CELLS: &[Cell] = &[
    ("register", "partition,kill", 16, &[]),
    ("append", "pause,kill", 16, &[]),
    ("counter", "kill", 14, &[]),
    ("namespace", "partition,pause", 16, &[]),
    ("converge", "partition", 10, &[]),
    ("loss", "partition", 10, &[]),
    ("bank", "partition,kill", 16, &["--secure"]),
];
/// A run whose cluster also accepts requests without TLS, although it should be secure.
const NOT_SECURE: Cell = ("set", "none", 3, &["--secure", "--serve-flag=--tls=optional"]);

/// The duration of each try of a cell, as a multiple of its own: a busy machine does less in the same time.
const FACTORS: [u32; 3] = [1, 2, 4];
/// What the harness says of a replica that does not catch up, which is no lack of coverage.
const STUCK: &str = "did not reach equal indexes";
/// The exit code of the harness for `unknown`.
const UNKNOWN: Option<i32> = Some(2);

fn server() -> PathBuf {
    if let Some(given) = std::env::var_os("TETRARCH_BINARY") {
        return given.into();
    }
    let own = Path::new(env!("CARGO_BIN_EXE_tetrarch-jepsen"));
    own.parent().expect("a binary is in a directory").join("tetrarch")
}

/// Runs a cell for `factor` times its duration.
fn judged((workload, nemesis, seconds, flags): Cell, factor: u32) -> Output {
    let time = format!("{}s", seconds * factor);
    let store = tempfile::tempdir().expect("a directory for the run");
    let mut command = Command::new(env!("CARGO_BIN_EXE_tetrarch-jepsen"));
    command
        .args(["test", "-w", workload, "-n", nemesis, "--time-limit", &time, "--nodes", "3"])
        .args(["--rate", "150", "--interval", "4s", "--concurrency", "10n"])
        .args(flags)
        .arg("--binary")
        .arg(server())
        .arg("--store")
        .arg(store.path());
    if let Ok(seed) = std::env::var("TETRARCH_SEED") {
        command.args(["--seed", &seed]);
    }
    let output = command.output().expect("the harness starts");
    println!("{}", String::from_utf8_lossy(&output.stdout));
    eprintln!("{}", String::from_utf8_lossy(&output.stderr));
    if output.status.code() != Some(0) {
        // The files that show the anomaly must be kept after the test.
        println!("the run is kept in {}", store.keep().display());
    }
    output
}

/// Runs a cell again, and longer, as long as it covers too little.
fn judged_with_coverage(cell: Cell) -> Output {
    let mut outputs = FACTORS.iter().map(|factor| judged(cell, *factor));
    let mut output = outputs.next().expect("there is a factor");
    while output.status.code() == UNKNOWN
        && !String::from_utf8_lossy(&output.stdout).contains(STUCK)
        && let Some(next) = outputs.next()
    {
        output = next;
    }
    output
}

#[test]
fn short_runs_of_the_matrix_are_valid_and_the_controls_are_not() {
    let what = "cargo test --workspace builds it, or name one by TETRARCH_BINARY";
    assert!(server().exists(), "no server at {}: {what}", server().display());
    let wrong: Vec<String> = CELLS
        .iter()
        .filter_map(|cell| {
            let output = judged_with_coverage(*cell);
            let text = String::from_utf8_lossy(&output.stdout);
            let first = text.lines().next().unwrap_or_default();
            (output.status.code() != Some(0)).then(|| format!("{}/{}: {first}", cell.0, cell.1))
        })
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    // Whether a read is stale depends on chance; within some minutes of faults one is.
    let stale: Cell = ("register-stale", "partition,pause", 15, &[]);
    let seen = FACTORS.iter().any(|factor| judged(stale, *factor).status.code() == Some(1));
    assert!(seen, "the harness did not see stale reads");
    let code = judged(NOT_SECURE, 1).status.code();
    assert_eq!(code, Some(1), "the harness did not see that the cluster is not secure");
}
