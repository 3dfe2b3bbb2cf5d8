//! `tetrarch bench peer`: compares Tetrarch with another store, on this machine.
//!
//! Promises: the table goes to standard output. After an interruption or the failure of a store it
//! contains the complete pairs, which are also kept in the output directory. The exit code is 1 when
//! pairs are missing or a read returned a wrong value; it does not depend on the figures.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Args, Subcommand};
use serde_json::json;

use super::super::{CommandError, print};
use super::flags::{EtcdProgram, ReportFormat, ValueSize};
use super::work_directory::WorkDirectory;
use super::{command_line, duration, fail_on_wrong_reads, note_debug_build, suite, table};
use tetrarch_bench::fast_load::tetrarch::HTTP2_BY_DEFAULT;
use tetrarch_bench::limits;
use tetrarch_bench::results::FILE;
use tetrarch_bench::suites::etcd::clusters::EtcdApi;
use tetrarch_bench::suites::etcd::settings::{
    ComparisonPhase, ComparisonSettings, SHORT_SICK_DURATION, SICK_DURATION,
};
use tetrarch_bench::suites::etcd::table::{PeerReport, Row, Spread};
use tetrarch_bench::suites::etcd::{Settings, begin, compare};
use tetrarch_bench::suites::etcd_api;
use tetrarch_runtime::Env;

/// The other store.
#[derive(Debug, Subcommand)]
pub(crate) enum PeerCommand {
    /// Compares with etcd, which must be installed.
    Etcd(EtcdArgs),
    /// Compares with etcd through its own gRPC API: the same client and loads for both.
    EtcdApi(ApiArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ApiArgs {
    #[command(flatten)]
    program: EtcdProgram,
    /// The layouts with which Tetrarch is measured.
    #[arg(long, value_delimiter = ',', default_value = "etcd,kubernetes", value_parser = ["etcd", "kubernetes"])]
    layouts: Vec<String>,
    /// How many times each store is measured.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// The duration of each load.
    #[arg(long, default_value = "10s", value_parser = duration)]
    duration: Duration,
    /// The nodes run in a new subdirectory of this one: use the disk to be measured.
    #[arg(long, default_value = "./bench-peer", value_name = "DIR")]
    data: PathBuf,
    #[command(flatten)]
    format: ReportFormat,
}

/// The arguments of a comparison with etcd.
#[derive(Debug, Args)]
pub(crate) struct EtcdArgs {
    #[command(flatten)]
    program: EtcdProgram,
    /// Uses the JSON gateway of etcd instead of gRPC.
    #[arg(long)]
    gateway: bool,
    /// The number of pairs of measurements [default: 5; 1 with --quick].
    #[arg(long)]
    pairs: Option<usize>,
    /// Short phases, few keys, one pair, as a smoke test.
    #[arg(long)]
    quick: bool,
    /// The duration of each phase [default: 15s; 3s with --quick].
    #[arg(long, value_parser = duration)]
    duration: Option<Duration>,
    /// PUTs per second in the open-loop phase.
    #[arg(long, default_value_t = 10_000.0)]
    rate: f64,
    /// The keys in each store at the end [default: 1000000; 20000 with --quick].
    #[arg(long)]
    keys: Option<u64>,
    #[command(flatten)]
    values: ValueSize,
    /// The number of nodes of each store.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=9))]
    nodes: u64,
    /// The number of Raft groups in the Tetrarch cluster [default: one per node].
    #[arg(long)]
    groups: Option<u64>,
    /// The groups of the second measurement of idle nodes; 0 skips it [default: 1000; 0 with
    /// --quick].
    #[arg(long)]
    many_groups: Option<u64>,
    /// The Tetrarch client uses only the node of its site, instead of the leaders.
    #[arg(long)]
    pinned: bool,
    /// Uses HTTP/2 for the requests to Tetrarch, with few connections shared by all clients, or
    /// HTTP/1.1 with one for each.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_value_t = HTTP2_BY_DEFAULT, default_missing_value = "true", action = ArgAction::Set)]
    http2: bool,
    /// Only these phases: idle, single, put, open, get, batch, transfer, scan, page, renew, lock, watch, fill, kill,
    /// stop, no-replica, quiesced, sick, overload [default: all].
    #[arg(long, value_delimiter = ',', value_parser = phase)]
    phases: Vec<ComparisonPhase>,
    /// The output directory; pairs that it already contains are kept and not measured again.
    #[arg(long, default_value = "./bench-peer", value_name = "DIR")]
    out: PathBuf,
    /// The nodes run in a new subdirectory of this one: use the disk to be measured [default: --out].
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    #[command(flatten)]
    format: ReportFormat,
}

pub(crate) async fn run(command: PeerCommand, env: &Env) -> Result<(), CommandError> {
    match command {
        PeerCommand::Etcd(args) => etcd(args, env).await,
        PeerCommand::EtcdApi(args) => api(args, env).await,
    }
}

async fn api(args: ApiArgs, env: &Env) -> Result<(), CommandError> {
    note_debug_build();
    let ApiArgs { program: EtcdProgram { etcd }, layouts, rounds, duration, data, format } = args;
    let work = WorkDirectory::create(&data)?;
    let settings =
        etcd_api::Settings { etcd, layouts, rounds: rounds.into(), duration, root: work.path() };
    let report =
        suite::run(&work, async |progress| etcd_api::measure(&settings, env, progress).await)
            .await?;
    suite::print_report(&report, &format, |report| show_api(report, rounds));
    work.remove();
    Ok(())
}

fn show_api(report: &etcd_api::ApiReport, rounds: u8) {
    let headers = ["", "layout", "tetrarch", &report.peer, "ratio"];
    let rows = report.rows.iter().map(|row| {
        [
            row.load.to_owned(),
            row.layout.clone(),
            spread(&row.ours, "/s"),
            spread(&row.peer, "/s"),
            spread(&row.ratio, "x"),
        ]
    });
    print::lines(table::of_figures(headers, 2, rows));
    print::note(format!(
        "Medians of {rounds} rounds, in brackets the minimum and maximum; {} on {} cores.",
        report.build, report.machine.cores
    ));
}

async fn etcd(args: EtcdArgs, env: &Env) -> Result<(), CommandError> {
    let as_json = args.format.json;
    let work = WorkDirectory::create(args.data.as_ref().unwrap_or(&args.out))?;
    let settings = settings(args, work.path())?;
    note_debug_build();
    let mut report =
        begin(&settings, env).map_err(|error| CommandError::failed(error.to_string()))?;
    let ended =
        suite::run(&work, async |progress| compare(&mut report, &settings, env, progress).await)
            .await;
    let complete = report.pairs.len();
    if complete > 0 && as_json {
        print::json(&json!(report));
    } else if complete > 0 {
        show(&report);
        print::note(format!("All results: {}", settings.out.join(FILE).display()));
    }
    ended.map_err(|CommandError { text: why, .. }| {
        let (out, requested) = (settings.out.display(), settings.pairs);
        let advice = "run the same command again to resume";
        CommandError::failed(format!(
            "{why}; {complete} of {requested} pairs are complete in {out}, {advice}"
        ))
    })?;
    fail_on_wrong_reads(report.wrong)?;
    work.remove();
    Ok(())
}

/// Parses the name of a phase.
fn phase(name: &str) -> Result<ComparisonPhase, String> {
    suite::parse_part(name, &ComparisonPhase::ALL, ComparisonPhase::name)
}

/// Returns the settings of a comparison whose nodes run in `root`.
fn settings(args: EtcdArgs, root: PathBuf) -> Result<Settings, CommandError> {
    let usual = |given: Option<u64>, full: u64, quick: u64| {
        given.unwrap_or(if args.quick { quick } else { full })
    };
    let keys = usual(args.keys, 1_000_000, 20_000);
    let pairs = args.pairs.unwrap_or(if args.quick { 1 } else { 5 });
    let many_groups = usual(args.many_groups, 1_000, 0);
    let (least, max) = (1_000, limits::BENCH_KEYS_MAX);
    if !(least..=max).contains(&keys) {
        return Err(CommandError::usage(format!("--keys must be from {least} to {max}")));
    }
    if pairs == 0 || !(args.rate > 0.0 && args.rate.is_finite()) || args.groups == Some(0) {
        return Err(CommandError::usage("--pairs, --rate and --groups must be above 0"));
    }
    let (least, max) = (32, limits::BENCH_VALUE_BYTES_MAX);
    if !(least..=max).contains(&args.values.value_size) {
        return Err(CommandError::usage(format!("--value-size must be from {least} to {max}")));
    }
    let seconds = if args.quick { 3 } else { 15 };
    let conditions = ComparisonSettings {
        api: if args.gateway { EtcdApi::Json } else { EtcdApi::Grpc },
        duration: args.duration.unwrap_or(Duration::from_secs(seconds)),
        sick_duration: Some(if args.quick { SHORT_SICK_DURATION } else { SICK_DURATION }),
        rate: args.rate,
        keys,
        value_bytes: args.values.value_size,
        nodes: Some(args.nodes),
        groups: args.groups.unwrap_or(args.nodes),
        many_groups,
        pinned: args.pinned,
        http2: args.http2,
        phases: suite::chosen_parts(&ComparisonPhase::ALL, &args.phases),
    };
    Ok(Settings {
        program: args.program.etcd,
        pairs,
        conditions,
        root,
        out: args.out,
        command: command_line(),
    })
}

fn show(report: &PeerReport) {
    let headers = ["", "tetrarch", &report.peer, "ratio"];
    // Phases that were not selected have no line.
    let known = |row: &&Row| row.ours.median.is_some() || row.peer.median.is_some();
    let (plain, others): (Vec<_>, Vec<_>) =
        report.rows.iter().filter(known).partition(|row| row.what.starts_with("plain"));
    let rows = plain.into_iter().chain(others).map(cells);
    print::lines(table::of_figures(headers, 1, rows));
    report.remarks.iter().for_each(print::note);
    print::note(format!(
        "Medians of {} pairs, in brackets the minimum and maximum; {} on {} cores.",
        report.pairs.len(),
        report.build,
        report.machine.cores
    ));
    print::note(format!("Read back: {} keys, {} wrong.", report.checked, report.wrong));
}

fn cells(row: &Row) -> [String; 4] {
    let ratio = row.ratio.as_ref().map_or_else(|| "-".to_owned(), |ratio| spread(ratio, "x"));

    [row.what.clone(), spread(&row.ours, &row.unit), spread(&row.peer, &row.unit), ratio]
}

/// Formats the median with its range, if there is one.
pub(super) fn spread(spread: &Spread, unit: &str) -> String {
    let Some(median) = spread.median else { return "-".to_owned() };
    let range = match (spread.least, spread.most) {
        (Some(least), Some(max)) if spread.values.len() > 1 => {
            format!(" ({}..{})", figure(least), figure(max))
        }
        _ => String::new(),
    };
    format!("{} {unit}{range}", figure(median))
}

fn figure(value: f64) -> String {
    if value.abs() >= 100.0 { format!("{value:.0}") } else { format!("{value:.2}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_shows_measurements_with_their_ranges() {
        let row = Row {
            what: "PUT/s".into(),
            unit: "/s".into(),
            ours: Spread {
                median: Some(20_000.0),
                least: Some(1.5),
                most: Some(30_000.0),
                values: vec![Some(1.5), Some(20_000.0), Some(30_000.0)],
            },
            ..Row::default()
        };
        assert_eq!(cells(&row), ["PUT/s", "20000 /s (1.50..30000)", "-", "-"]);
    }
}
