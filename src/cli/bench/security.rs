//! `tetrarch bench security`: measures what tokens and TLS cost.
//!
//! Promises: the table goes to standard output. The exit code is 1 when a read returned a wrong
//! value.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Args};

use super::super::{CommandError, print};
use super::flags::{ReportFormat, ValueSize};
use super::table::figure;
use super::work_directory::WorkDirectory;
use super::{command_line, duration, fail_on_wrong_reads, note_debug_build, suite, table};
use tetrarch_bench::fast_load::expected_values::STAMP_BYTES;
use tetrarch_bench::fast_load::tetrarch::HTTP2_BY_DEFAULT;
use tetrarch_bench::limits;
use tetrarch_bench::suites::etcd::table::Spread;
use tetrarch_bench::suites::security::{LoadSummary, Row, SecurityReport, Settings, measure};
use tetrarch_runtime::Env;

/// The maximum number of rounds.
const ROUNDS_MAX: u64 = 1_000;

#[derive(Debug, Args)]
pub(crate) struct SecurityArgs {
    /// How many times each cluster is measured.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=ROUNDS_MAX))]
    rounds: u64,
    /// The duration of each load.
    #[arg(long, default_value = "3s", value_parser = duration)]
    duration: Duration,
    /// The number of concurrent requests.
    #[arg(long, default_value_t = 256)]
    connections: u64,
    /// The number of keys.
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    #[command(flatten)]
    values: ValueSize,
    /// Uses HTTP/2, with few connections shared by all clients, or HTTP/1.1 with one for each.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_value_t = HTTP2_BY_DEFAULT, default_missing_value = "true", action = ArgAction::Set)]
    http2: bool,
    /// The nodes run in a new subdirectory of this one: use the disk to be measured.
    #[arg(long, default_value = "./bench-security", value_name = "DIR")]
    data: PathBuf,
    #[command(flatten)]
    format: ReportFormat,
}

pub(crate) async fn run(args: SecurityArgs, env: &Env) -> Result<(), CommandError> {
    let max = limits::BENCH_CONNECTIONS_MAX;
    if !(1..=max).contains(&args.connections) {
        return Err(CommandError::usage(format!("--connections must be from 1 to {max}")));
    }
    // With fewer than four keys for each caller, the callers would block each other.
    let (least, max) = (args.connections * 4, limits::BENCH_KEYS_MAX);
    if !(least..=max).contains(&args.keys) {
        return Err(CommandError::usage(format!("--keys must be from {least} to {max}")));
    }
    let max = limits::BENCH_VALUE_BYTES_MAX;
    if !(STAMP_BYTES..=max).contains(&args.values.value_size) {
        let text = format!("--value-size must be from {STAMP_BYTES} to {max}");
        return Err(CommandError::usage(text));
    }
    note_debug_build();
    let work = WorkDirectory::create(&args.data)?;
    let settings = Settings {
        rounds: args.rounds,
        seconds: args.duration,
        connections: args.connections,
        keys: args.keys,
        value_bytes: args.values.value_size,
        http2: args.http2,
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

const HEADERS: [&str; 10] = [
    "protection",
    "PUT/s",
    "ratio",
    "CPU us",
    "client us",
    "GET/s",
    "ratio",
    "CPU us",
    "client us",
    "failed",
];

fn show(report: &SecurityReport) {
    print::lines(table::of_figures(HEADERS, 1, report.rows.iter().map(cells)));
    report.remarks.iter().for_each(print::note);
    print::note(format!(
        "Medians; ratio: to the plain cluster in the same round, with the range; CPU of the three nodes per \
         operation; client: CPU of the load generator, on the same {} cores; the idle clusters used at most {} % \
         of a core; {} build.",
        report.machine.cores,
        figure(report.idle_cpu_percent, 0),
        report.build.profile,
    ));
}

fn cells(row: &Row) -> Vec<String> {
    let ratio = |ratio: &Spread| {
        let [median, least, most] =
            [ratio.median, ratio.least, ratio.most].map(|value| figure(value, 2));
        format!("{median} ({least}-{most})")
    };
    let load = |load: &LoadSummary| {
        [
            figure(load.per_second.median, 0),
            ratio(&load.ratio),
            figure(load.cpu_us.median, 1),
            figure(load.own_us.median, 1),
        ]
    };
    let mut cells = vec![row.protection.clone()];
    cells.extend(load(&row.put));
    cells.extend(load(&row.get));
    cells.push((row.put.failed + row.get.failed).to_string());
    cells
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_has_a_cell_for_each_column() {
        let cells = cells(&Row { protection: "TLS".into(), ..Row::default() });
        assert_eq!(cells.len(), HEADERS.len());
        assert_eq!(cells[2], "- (---)");
    }
}
