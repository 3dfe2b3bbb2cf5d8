//! `tetrarch bench elections`: counts the elections under full load.
//!
//! Promises: the table goes to standard output. The exit code is 1 when a condition did not take
//! effect or a read returned a wrong value; it does not depend on the figures.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::super::{CommandError, print};
use super::flags::ReportFormat;
use super::work_directory::WorkDirectory;
use super::{command_line, duration, fail_on_wrong_reads, note_debug_build, suite, table};
use tetrarch_bench::limits::BENCH_CONNECTIONS_MAX;
use tetrarch_bench::suites::elections::{Condition, ElectionsReport, Settings, measure};
use tetrarch_runtime::Env;

#[derive(Debug, Args)]
pub(crate) struct ElectionsArgs {
    /// Only these conditions: busy, link, distance [default: all].
    #[arg(long, value_delimiter = ',', value_parser = condition)]
    conditions: Vec<Condition>,
    /// The duration of the load in each condition.
    #[arg(long, default_value = "10m", value_parser = duration)]
    duration: Duration,
    /// The number of concurrent PUTs.
    #[arg(long, default_value_t = 256)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=BENCH_CONNECTIONS_MAX))]
    connections: u64,
    /// The nodes run in a new subdirectory of this one: use the disk to be measured.
    #[arg(long, default_value = "./bench-elections", value_name = "DIR")]
    data: PathBuf,
    #[command(flatten)]
    format: ReportFormat,
}

/// Parses the name of a condition.
fn condition(name: &str) -> Result<Condition, String> {
    suite::parse_part(name, &Condition::ALL, Condition::name)
}

pub(crate) async fn run(args: ElectionsArgs, env: &Env) -> Result<(), CommandError> {
    note_debug_build();
    let work = WorkDirectory::create(&args.data)?;
    let settings = Settings {
        conditions: suite::chosen_parts(&Condition::ALL, &args.conditions),
        duration: args.duration,
        connections: args.connections,
        root: work.path(),
        command: command_line(),
    };
    let report =
        suite::run(&work, async |progress| measure(&settings, env, progress).await).await?;
    suite::print_report(&report, &args.format, show);
    fail_on_wrong_reads(report.rows.iter().map(|row| row.wrong).sum())?;
    work.remove();
    Ok(())
}

fn show(report: &ElectionsReport) {
    let headers = ["condition", "seconds", "elections", "transfers", "PUT/s", "failed"];
    let rows = report.rows.iter().map(|row| {
        [
            row.condition.name().to_owned(),
            format!("{:.0}", row.seconds),
            row.elections.to_string(),
            row.transfers.to_string(),
            format!("{:.0}", row.put_per_s),
            row.failed.to_string(),
        ]
    });
    print::lines(table::of_figures(headers, 1, rows));
    print::note(format!(
        "Elections include planned leadership transfers; {} on {} cores.",
        report.build, report.machine.cores
    ));
}
