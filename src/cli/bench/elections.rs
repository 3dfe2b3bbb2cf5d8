//! `tetrarch bench elections`: counts the elections under full load.
//!
//! Promises: the table goes to standard output. The exit code is 1 when a condition did not take
//! effect or a read returned a wrong value; it does not depend on the figures.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use comfy_table::{CellAlignment, Table, presets};
use serde_json::json;

use super::super::{CommandError, print};
use super::flags::ReportFormat;
use super::progress::RunProgressBar;
use super::{command_line, duration, fail_on_wrong_reads, finish, note_debug_build};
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
    /// The data directory of the nodes: use the disk to be measured.
    #[arg(long, default_value = "./bench-elections", value_name = "DIR")]
    data: PathBuf,
    #[command(flatten)]
    format: ReportFormat,
}

/// Parses the name of a condition.
fn condition(name: &str) -> Result<Condition, String> {
    let found = Condition::ALL.into_iter().find(|condition| condition.name() == name);
    found.ok_or_else(|| format!("choose among {}", Condition::ALL.map(Condition::name).join(", ")))
}

pub(crate) async fn run(args: ElectionsArgs, env: &Env) -> Result<(), CommandError> {
    note_debug_build();
    let is_chosen = |it: &Condition| args.conditions.is_empty() || args.conditions.contains(it);
    let settings = Settings {
        conditions: Condition::ALL.into_iter().filter(is_chosen).collect(),
        duration: args.duration,
        connections: args.connections,
        root: args.data,
        command: command_line(),
    };
    let progress_bar = RunProgressBar::new();
    let report = finish(measure(&settings, env, &progress_bar), &progress_bar).await?;
    if args.format.json {
        print::json(&json!(report));
    } else {
        show(&report);
    }
    fail_on_wrong_reads(report.rows.iter().map(|row| row.wrong).sum())
}

fn show(report: &ElectionsReport) {
    let mut table = Table::new();
    let headers = ["condition", "seconds", "elections", "transfers", "PUT/s", "failed"];
    table.load_preset(presets::NOTHING).set_header(headers);
    for row in &report.rows {
        table.add_row([
            row.condition.name().to_owned(),
            format!("{:.0}", row.seconds),
            row.elections.to_string(),
            row.transfers.to_string(),
            format!("{:.0}", row.put_per_s),
            row.failed.to_string(),
        ]);
    }
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    print::lines(table);
    print::note(format!(
        "Elections include planned leadership transfers; {} on {} cores.",
        report.build, report.machine.cores
    ));
}
