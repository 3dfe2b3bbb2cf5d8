//! `self-test`: finds the planted bugs of a server.
//!
//! Promises: `valid` only when every bug was found and every control had the expected verdict;
//! `invalid` otherwise. Relies on [`crate::selftest`].

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use tetrarch_units::parse_duration;

use super::print;
use crate::checker::verdict::Validity;
use crate::cluster::Backend;
use crate::jobs::Pool;
use crate::result_files;
use crate::selftest::{CaseResult, SelfTest, table};

/// The arguments of `self-test`.
#[derive(Debug, Args)]
pub(super) struct SelfTestArgs {
    /// A server built with `--features planted-bugs`
    #[arg(long, value_name = "FILE")]
    binary: PathBuf,
    /// Test only these bugs
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    only: Vec<String>,
    /// Time limit for finding each bug, including starts of clusters and checks
    #[arg(long, default_value = "180s", value_parser = parse_duration)]
    time_limit: Duration,
    /// Number of nodes of each cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=7))]
    nodes: u32,
    /// Number of runs at a time; timing-sensitive cases always run alone
    #[arg(short, long, default_value_t = NonZeroUsize::MIN)]
    jobs: NonZeroUsize,
    /// Do not repeat the cases that passed in the last self-test with this --store
    #[arg(long)]
    resume: bool,
    /// Omit the same tests without bugs
    #[arg(long)]
    no_controls: bool,
    /// Seed of all random choices
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Directory for the results of runs
    #[arg(long, default_value = "store")]
    store: PathBuf,
    /// Let the clusters require TLS and tokens
    #[arg(long)]
    secure: bool,
    /// File for the table as Markdown
    #[arg(long, value_name = "FILE")]
    markdown: Option<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Runs the self-test, and prints the table.
pub(super) async fn self_test(args: SelfTestArgs) -> Result<Validity, String> {
    let test = SelfTest {
        // An absolute path, because processes are started in other directories.
        binary: args.binary.canonicalize().unwrap_or_else(|_| args.binary.clone()),
        only: args.only,
        time_limit: args.time_limit,
        nodes: args.nodes,
        backend: Backend::Proxy,
        controls: !args.no_controls,
        seed: args.seed,
        store: args.store,
        secure: args.secure,
        resumes: args.resume,
    };
    let pool = Pool { jobs: args.jobs, shows_progress: !args.json };
    let results = test.run(pool, |result| print::complain(result_line(result))).await;
    let results = results.map_err(|error| error.to_string())?;
    if let Some(path) = &args.markdown {
        result_files::write(path, &table::markdown(&results), "| bug | workload | nemesis |")
            .map_err(|error| format!("{}: {error}", path.display()))?;
    }
    let passed = results.iter().all(CaseResult::is_passed);
    if args.json {
        print::line(json!({ "passed": passed, "lines": results }));
    } else {
        print::line(table::text(&results));
    }
    Ok(if passed { Validity::Valid } else { Validity::Invalid })
}

/// Returns the result of a case in one line.
fn result_line(result: &CaseResult) -> String {
    let mark = if result.is_passed() { "ok" } else { "MISSED" };
    let name = if result.bug.is_empty() { &result.what } else { &result.bug };
    let CaseResult { workload, nemesis, checker, reason, .. } = result;
    format!("{mark:<6} {name:<28} {workload} under {nemesis}: {checker}: {reason}")
}
