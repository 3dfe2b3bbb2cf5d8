//! `tetrarch bench growth`: measures scaling by groups, value size, connections and keys, or the
//! cost of storage.
//!
//! Promises: the table goes to standard output. The exit code is 1 when a read returned a wrong
//! value.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::super::{CommandError, print};
use super::flags::ReportFormat;
use super::table::figure;
use super::work_directory::WorkDirectory;
use super::{command_line, duration, fail_on_wrong_reads, note_debug_build, suite, table};
use tetrarch_bench::limits;
use tetrarch_bench::suites::filled_cluster::LoadResult;
use tetrarch_bench::suites::growth::{Axis, GrowthReport, Row, Settings, measure};
use tetrarch_bench::suites::storage::{self, Figure, Part, StorageReport};
use tetrarch_runtime::Env;

#[derive(Debug, Args)]
pub(crate) struct GrowthArgs {
    /// The dimensions to vary: groups, values, connections, keys [default: all].
    #[arg(long, value_delimiter = ',', value_parser = axis)]
    by: Vec<Axis>,
    /// Measures the cost of storage on one node instead, for about 50 minutes: writes, keys, keyed,
    /// deletion [default: all].
    #[arg(long, value_delimiter = ',', value_parser = part, num_args = 0..=1, value_name = "PARTS", conflicts_with = "by")]
    storage: Option<Vec<Part>>,
    /// Few sizes and short loads, as a smoke test.
    #[arg(long)]
    quick: bool,
    /// The duration of each load [default: 10s; 2s with --quick; 5m and 20m with --storage].
    #[arg(long, value_parser = duration)]
    duration: Option<Duration>,
    /// The maximum number of keys: 10,000,000 need several GiB of memory and disk [default: 1000000;
    /// 30000000 with --storage].
    #[arg(long)]
    keys_max: Option<u64>,
    /// The nodes run in a new subdirectory of this one: use the disk to be measured.
    #[arg(long, default_value = "./bench-growth", value_name = "DIR")]
    data: PathBuf,
    #[command(flatten)]
    format: ReportFormat,
}

/// Parses the name of a dimension.
fn axis(name: &str) -> Result<Axis, String> {
    suite::parse_part(name, &Axis::ALL, Axis::name)
}

/// Parses the name of a part of the measurement of storage.
fn part(name: &str) -> Result<Part, String> {
    suite::parse_part(name, &Part::ALL, Part::name)
}

pub(crate) async fn run(mut args: GrowthArgs, env: &Env) -> Result<(), CommandError> {
    let max = if args.storage.is_some() {
        limits::BENCH_STORAGE_KEYS_MAX
    } else {
        limits::BENCH_KEYS_MAX
    };
    let least = 1_000;
    if args.keys_max.is_some_and(|keys| !(least..=max).contains(&keys)) {
        return Err(CommandError::usage(format!("--keys-max must be from {least} to {max}")));
    }
    note_debug_build();
    if let Some(parts) = args.storage.take() {
        return run_storage(args, parts, env).await;
    }
    let seconds = Duration::from_secs(if args.quick { 2 } else { 10 });
    let work = WorkDirectory::create(&args.data)?;
    let settings = Settings {
        axes: if args.by.is_empty() { Axis::ALL.to_vec() } else { args.by },
        quick: args.quick,
        seconds: args.duration.unwrap_or(seconds),
        keys_max: args.keys_max.unwrap_or(1_000_000),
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

async fn run_storage(args: GrowthArgs, parts: Vec<Part>, env: &Env) -> Result<(), CommandError> {
    let work = WorkDirectory::create(&args.data)?;
    let settings = storage::Settings {
        parts: if parts.is_empty() { Part::ALL.to_vec() } else { parts },
        quick: args.quick,
        duration: args.duration,
        keys: args.keys_max.unwrap_or(if args.quick { 30_000 } else { 30_000_000 }),
        root: work.path(),
        command: command_line(),
    };
    let report =
        suite::run(&work, async |progress| storage::measure(&settings, env, progress).await)
            .await?;
    suite::print_report(&report, &args.format, show_storage);
    fail_on_wrong_reads(report.wrong)?;
    work.remove();
    Ok(())
}

fn show_storage(report: &StorageReport) {
    let rows = report.figures.iter().map(|Figure { part, case, what, value }| {
        [part.clone(), case.clone(), what.clone(), format!("{value:.1}")]
    });
    print::lines(table::of_figures(["part", "case", "what", ""], 3, rows));
    report.remarks.iter().for_each(print::note);
}

const HEADERS: [&str; 17] = [
    "by",
    "groups",
    "bytes",
    "conns",
    "keys",
    "fill/s",
    "PUT/s",
    "p50",
    "p99",
    "CPU us",
    "GET/s",
    "p50",
    "p99",
    "CPU us",
    "client us",
    "MiB",
    "wrong",
];

fn show(report: &GrowthReport) {
    print::lines(table::of_figures(HEADERS, 1, report.rows.iter().map(cells)));
    report.remarks.iter().for_each(print::note);
    print::note(format!(
        "Latencies in ms; CPU of the three nodes per operation; client: CPU of the load generator, PUT and GET; {} \
         build on {} cores.",
        report.build.profile, report.machine.cores
    ));
}

fn cells(row: &Row) -> Vec<String> {
    let load = |result: &LoadResult| {
        [
            format!("{:.0}", result.per_second),
            format!("{:.2}", result.p50),
            format!("{:.2}", result.p99),
            figure(result.cpu_us, 0),
        ]
    };
    let mut cells = vec![
        row.axis.clone(),
        row.size.groups.to_string(),
        row.size.value_bytes.to_string(),
        row.size.connections.to_string(),
        row.size.keys.to_string(),
        format!("{:.0}", row.fill_per_second),
    ];
    cells.extend(load(&row.put));
    cells.extend(load(&row.get));
    cells.push(format!("{} {}", figure(row.put.own_us, 0), figure(row.get.own_us, 0)));
    cells.push(figure(row.rss_mib, 0));
    cells.push(row.wrong.to_string());
    cells
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_bench::suites::filled_cluster::RowSettings;

    #[test]
    fn row_fills_each_column_with_a_figure_or_dash() {
        let row = Row {
            axis: "groups".into(),
            size: RowSettings { groups: 16, value_bytes: 128, connections: 4, keys: 10 },
            fill_per_second: 5.0,
            put: LoadResult { per_second: 1_234.4, ..LoadResult::default() },
            get: LoadResult::default(),
            rss_mib: None,
            checked: 1,
            wrong: 0,
        };
        let cells = cells(&row);
        assert_eq!(cells.len(), HEADERS.len());
        assert_eq!((cells[6].as_str(), cells[15].as_str()), ("1234", "-"));
    }
}
