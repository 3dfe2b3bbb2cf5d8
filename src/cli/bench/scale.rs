//! `tetrarch bench scale`: measures what a write costs the busiest node as nodes are added.
//!
//! Promises: the table goes to standard output, and the chart to a page. The exit code is 1 when a read returned a
//! wrong value; it does not depend on the figures.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::super::{CommandError, print};
use super::flags::{EtcdProgram, ReportFormat};
use super::table::figure;
use super::work_directory::WorkDirectory;
use super::{command_line, duration, fail_on_wrong_reads, note_debug_build, suite, table};
use tetrarch_bench::report::{PAGE_FILE, scale_page};
use tetrarch_bench::suites::scale::{ScaleReport, Settings, measure};
use tetrarch_runtime::Env;

#[derive(Debug, Args)]
pub(crate) struct ScaleArgs {
    #[command(flatten)]
    program: EtcdProgram,
    /// Measures Tetrarch alone.
    #[arg(long, conflicts_with = "etcd")]
    no_etcd: bool,
    /// The sizes of the clusters.
    #[arg(long, value_delimiter = ',', default_value = "3,6,9")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=30))]
    nodes: Vec<u64>,
    /// How many times each cluster is measured.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// The duration of each load.
    #[arg(long, default_value = "15s", value_parser = duration)]
    duration: Duration,
    /// The directory for the HTML report and the nodes' data: use the disk to be measured.
    #[arg(long, default_value = "./bench-scale", value_name = "DIR")]
    out: PathBuf,
    #[command(flatten)]
    format: ReportFormat,
}

pub(crate) async fn run(args: ScaleArgs, env: &Env) -> Result<(), CommandError> {
    note_debug_build();
    let path = args.out.join("scale.html");
    let unwritten = |error| CommandError::file("written", &path, &error);
    PAGE_FILE.check(&path).map_err(unwritten)?;
    let work = WorkDirectory::create(&args.out)?;
    let settings = Settings {
        etcd: (!args.no_etcd).then_some(args.program.etcd),
        nodes: args.nodes,
        rounds: args.rounds.into(),
        duration: args.duration,
        root: work.path(),
        command: command_line(),
    };
    let report =
        suite::run(&work, async |progress| measure(&settings, env, progress).await).await?;
    suite::print_report(&report, &args.format, show);
    let page = scale_page(&report).map_err(|error| CommandError::failed(error.to_string()))?;
    PAGE_FILE.write(&path, page.as_bytes()).map_err(unwritten)?;
    print::note(format!("The chart: {}", path.display()));
    fail_on_wrong_reads(report.wrong)?;
    work.remove();
    Ok(())
}

fn show(report: &ScaleReport) {
    let headers = [
        "store",
        "nodes",
        "busiest node, us per PUT",
        "measured PUT/s",
        "projected PUT/s per core",
    ];
    let rows = report.rows.iter().map(|row| {
        [
            row.store.to_owned(),
            row.nodes.to_string(),
            figure(row.busiest_us.median, 1),
            figure(row.put_per_s.median, 0),
            figure(row.projected_per_s(), 0),
        ]
    });
    print::lines(table::of_figures(headers, 1, rows));
    print::note(format!(
        "Medians; {} PUTs failed; {} on {} cores. The projection is for separate machines: the PUTs that would saturate one core of the busiest node.",
        report.failed, report.build, report.machine.cores
    ));
}
