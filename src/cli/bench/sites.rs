//! `tetrarch bench sites`: measures latency at each of three sites, and throughput on hot keys.
//!
//! Promises: the table goes to standard output. The exit code is 1 when a read returned a wrong value, or a request
//! without contention failed; it does not depend on the figures.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::super::{CommandError, print};
use super::flags::ReportFormat;
use super::peer::spread;
use super::work_directory::WorkDirectory;
use super::{command_line, duration, note_debug_build, suite, table};
use tetrarch_bench::suites::sites::{Settings, SitesPhase, SitesReport, measure};
use tetrarch_runtime::Env;

#[derive(Debug, Args)]
pub(crate) struct SitesArgs {
    /// The simulated round-trip time between sites, in milliseconds.
    #[arg(long, default_value_t = 80, value_parser = clap::value_parser!(u64).range(..=500))]
    rtt_ms: u64,
    /// Only these phases: write, idle, transaction, orders, transfer [default: all].
    #[arg(long, value_delimiter = ',', value_parser = phase)]
    phases: Vec<SitesPhase>,
    /// Another Tetrarch binary, which is measured in turn with this one.
    #[arg(long, value_name = "PATH")]
    other: Option<PathBuf>,
    /// How many times each phase is measured.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// The duration of each load.
    #[arg(long, default_value = "10s", value_parser = duration)]
    duration: Duration,
    /// The time without requests before each write of the phase `idle`.
    #[arg(long, default_value = "10s", value_parser = duration)]
    idle: Duration,
    /// The nodes run in a new subdirectory of this one: use the disk to be measured.
    #[arg(long, default_value = "./bench-sites", value_name = "DIR")]
    data: PathBuf,
    #[command(flatten)]
    format: ReportFormat,
}

fn phase(name: &str) -> Result<SitesPhase, String> {
    suite::parse_part(name, &SitesPhase::ALL, SitesPhase::name)
}

pub(crate) async fn run(args: SitesArgs, env: &Env) -> Result<(), CommandError> {
    // A bare file name would be looked up in PATH.
    let other = args.other.map(|path| {
        path.canonicalize()
            .map_err(|error| CommandError::usage(format!("--other {}: {error}", path.display())))
    });
    let work = WorkDirectory::create(&args.data)?;
    let settings = Settings {
        other: other.transpose()?,
        rtt: Duration::from_millis(args.rtt_ms),
        phases: suite::chosen_parts(&SitesPhase::ALL, &args.phases),
        rounds: args.rounds.into(),
        duration: args.duration,
        idle: args.idle,
        root: work.path(),
        command: command_line(),
    };
    note_debug_build();
    let report =
        suite::run(&work, async |progress| measure(&settings, env, progress).await).await?;
    suite::print_report(&report, &args.format, |report| show(report, &settings));
    work.remove();
    Ok(())
}

fn show(report: &SitesReport, settings: &Settings) {
    let columns = if settings.other.is_some() { 4 } else { 2 };
    let headers = ["", "this binary", "other binary", "ratio"].into_iter().take(columns);
    let rows = report.rows.iter().map(|row| {
        let ours = spread(&row.ours, row.unit);
        let other = spread(&row.other, row.unit);
        let ratio = spread(&row.ratio, "x");
        [row.what.clone(), ours, other, ratio].into_iter().take(columns)
    });
    print::lines(table::of_figures(headers, 1, rows));
    print::note(format!(
        "Round-trip time {} ms; a site's latency is the median for its slowest groups; {} on {} cores.",
        settings.rtt.as_millis(),
        report.build,
        report.machine.cores
    ));
}
