//! `tetrarch bench compare`: compares the latency and lost writes of the modes on this machine.
//!
//! Promises: it starts nodes of this executable and stops them at the end. Results are saved in the
//! output directory after each run, and the same command continues after an interruption.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde_json::json;

use super::super::{CommandError, print};
use super::flags::ReportFormat;
use super::work_directory::WorkDirectory;
use super::{command_line, duration, fail_on_invalid_runs, note_debug_build, suite, table};
use crate::limits;
use tetrarch_bench::fault::Fault;
use tetrarch_bench::load::workload::Workload;
use tetrarch_bench::mode::Mode;
use tetrarch_bench::report::{PAGE, PAGE_FILE, disturbance, write_page};
use tetrarch_bench::results::{AGREES_SHARE, AGREES_SPREADS, FILE, Report};
use tetrarch_bench::results_file::read_report;
use tetrarch_bench::run_spec::RunSpec;
use tetrarch_bench::suites::compare::{Settings, compare};
use tetrarch_bench::suites::run_lists::{RunListOptions, estimate, full, overview, quick};
use tetrarch_bench::test_cluster::regions;
use tetrarch_local_cluster::limits::{LOCAL_REGIONS_MAX, LOCAL_RTT_MAX};
use tetrarch_runtime::Env;

/// The arguments of a comparison.
#[derive(Debug, Args)]
pub(crate) struct CompareArgs {
    /// Runs the short list, in less than five minutes.
    #[arg(long)]
    quick: bool,
    /// Runs one workload with half reads in six modes, without a fault and with a partition, in about four minutes.
    /// --workloads and --rtt-ms choose one of each; without them it is `counter` at 80 ms.
    #[arg(long, conflicts_with_all = ["quick", "topologies"])]
    overview: bool,
    /// The output directory; results that it already contains are kept and not measured again.
    #[arg(long, default_value = "./bench-report", value_name = "DIR")]
    out: PathBuf,
    /// Only these modes.
    #[arg(long, value_delimiter = ',')]
    modes: Vec<Mode>,
    /// Only these workloads.
    #[arg(long, value_delimiter = ',')]
    workloads: Vec<Workload>,
    /// Only these round-trip times between sites, in milliseconds: 0, 10, 80, 200.
    #[arg(long, value_delimiter = ',', value_parser = tetrarch_config::units::duration_ms)]
    rtt_ms: Vec<u64>,
    /// Only these faults: none, partition, partition-1-1-1, node-down, clock-off.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Divides the keys among the sites, and adds the mode linearizable-home. In all modes, each site then uses its own
    /// keys for this share of its requests, from 0 to 1. Several shares are plotted; --overview has the first in its
    /// table [default: 0.5,0,0.75,0.9,1 with --overview, 0.5 if --modes has linearizable-home].
    #[arg(long, value_delimiter = ',', value_name = "SHARE")]
    home_share: Vec<f64>,
    /// Adds four five-node runs that compare the mesh, ring, hub and zones topologies. The full list has
    /// them unless it is filtered.
    #[arg(long, conflicts_with = "quick")]
    topologies: bool,
    /// Operations per second across all sites [default: 300; 150 for counter, inventory and transfer; 60 with
    /// --overview].
    #[arg(long)]
    rate: Option<f64>,
    /// The measured time of each run; three times as long for runs with a fault [default: 3s with
    /// --quick, 5s with --overview, else 20s].
    #[arg(long, value_parser = duration)]
    duration: Option<Duration>,
    /// How many times to repeat each run.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    times: u64,
    #[command(flatten)]
    list_args: RunListArgs,
}

/// Arguments shared by all lists of runs.
#[derive(Debug, Args)]
pub(super) struct RunListArgs {
    /// The number of sites. Each has one node, or three for linearizable-home.
    #[arg(long, default_value_t = 3)]
    pub(super) nodes: u64,
    /// The number of Raft groups [default: as for `serve`].
    #[arg(long)]
    groups: Option<u64>,
    /// The random seed.
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// Prints the list of runs with an estimated duration, and measures nothing.
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    format: ReportFormat,
}

pub(crate) async fn run(args: CompareArgs, env: &Env) -> Result<(), CommandError> {
    let mut home_shares = Vec::new();
    for share in args.home_share {
        if !home_shares.contains(&share) {
            home_shares.push(share);
        }
    }
    let options = RunListOptions {
        modes: args.modes,
        workloads: args.workloads,
        rtts: args.rtt_ms.iter().map(|ms| Duration::from_millis(*ms)).collect(),
        faults: args.faults,
        home_shares,
        topologies: args.topologies,
        rate: args.rate,
        seconds: args.duration,
        times: args.times,
        seed: args.list_args.seed,
    };
    if args.overview && (options.workloads.len() > 1 || options.rtts.len() > 1) {
        return Err(CommandError::usage("--overview compares one workload at one round-trip time"));
    }
    let runs = if args.overview {
        overview(&options)
    } else if args.quick {
        // An unreadable report is refused when the runs begin.
        let stored = read_report::<Report>(&args.out).ok().flatten().unwrap_or_default();
        quick(&stored.runs, &options)
    } else {
        full(&options)
    };
    run_or_list(runs, args.list_args, args.out, Vec::new(), env).await
}

/// Executes the runs, or lists them.
pub(super) async fn run_or_list(
    runs: Vec<RunSpec>,
    args: RunListArgs,
    out: PathBuf,
    remarks: Vec<String>,
    env: &Env,
) -> Result<(), CommandError> {
    let runs = without_impossible_homes(runs, args.nodes);
    check(&runs, args.nodes)?;
    if args.plan {
        remarks.iter().for_each(print::line);
        list(&runs);
        return Ok(());
    }
    let RunListArgs { nodes, groups, seed, format, .. } = args;
    let work = WorkDirectory::create(&out)?;
    let root = work.path();
    let settings =
        Settings { runs, nodes, groups, out, root, seed, command: command_line(), remarks };
    execute(&settings, &work, format.json, env).await?;
    work.remove();
    Ok(())
}

/// Leaves out the runs of `linearizable-home` whose sites cannot be the regions of a local cluster, and says so.
fn without_impossible_homes(mut runs: Vec<RunSpec>, sites: u64) -> Vec<RunSpec> {
    let is_impossible =
        |run: &mut RunSpec| run.mode == Mode::LinearizableHome && regions(sites, run.rtt).is_err();
    if runs.extract_if(.., is_impossible).count() > 0 {
        print::note(format!(
            "linearizable-home is left out: it needs 2 to {LOCAL_REGIONS_MAX} sites (--nodes), at most {} ms apart",
            LOCAL_RTT_MAX.as_millis()
        ));
    }
    runs
}

/// Rejects an empty or invalid list of runs.
fn check(runs: &[RunSpec], nodes: u64) -> Result<(), CommandError> {
    if runs.is_empty() {
        return Err(CommandError::usage("no run matches the filters; remove one"));
    }
    for run in runs {
        if let Some(validation_error) = run.validation_error() {
            return Err(CommandError::usage(format!("{}: {validation_error}", run.name())));
        }
    }
    let max = limits::DEV_NODES_MAX;
    if !(2..=max).contains(&nodes) {
        return Err(CommandError::usage(format!("--nodes must be from 2 to {max}")));
    }
    Ok(())
}

/// Prints the list of runs with an estimated duration.
fn list(runs: &[RunSpec]) {
    let minutes = estimate(runs.iter()) / 60.0;
    runs.iter().for_each(|run| print::line(run.name()));
    print::note(format!("{} runs, about {minutes:.1} minutes", runs.len()));
}

/// Executes the runs and prints the results.
async fn execute(
    settings: &Settings,
    work: &WorkDirectory,
    as_json: bool,
    env: &Env,
) -> Result<(), CommandError> {
    note_debug_build();
    let page = settings.out.join(PAGE);
    PAGE_FILE.check(&page).map_err(|error| CommandError::file("written", &page, &error))?;
    let compared =
        suite::run(work, async |progress| Ok(compare(settings, env, progress).await)).await;
    let compared = compared.map_err(|stopped| {
        let out = settings.out.display();
        CommandError::failed(format!("{}; the results so far are in {out}", stopped.text))
    })?;
    let report = compared.map_err(|error| CommandError::failed(error.to_string()))?;
    write_page(&page, &report).map_err(|error| CommandError::failed(error.to_string()))?;
    if as_json {
        print::json(&json!(report));
    } else {
        print::lines(table::draw(&report));
        report.remarks.iter().for_each(print::note);
        if let Some(cost) = &report.generator {
            print::note(format!(
                "The load generator itself uses {:.1} us of CPU per operation.",
                cost.cpu_us_per_op
            ));
        }
        if let Some(agreement) = model(&report) {
            print::note(agreement);
        }
        print::note(format!("{} on {} cores.", report.build, report.machine.cores));
        print::note(format!("All results: {}", settings.out.join(FILE).display()));
        print::note(format!("Report with charts: {}", page.display()));
        report.overview.iter().map(table::draw_overview).for_each(print::lines);
        disturbance(&report).iter().chain(&report.advice).for_each(print::line);
    }
    fail_on_invalid_runs(&report.runs)
}

/// Compares the measured loss with the prediction of the model.
fn model(report: &Report) -> Option<String> {
    let checked = report.runs.iter().filter_map(|run| Some((run, run.loss.as_ref()?.agrees()?)));
    let (right, wrong): (Vec<_>, Vec<_>) = checked.partition(|(_, agrees)| *agrees);
    let all = right.len() + wrong.len();
    let names: Vec<_> = wrong.iter().map(|(run, _)| run.name.as_str()).collect();
    let exceptions =
        if names.is_empty() { String::new() } else { format!("; not {}", names.join(", ")) };
    (all > 0).then(|| {
        format!(
            "Measured loss agrees with the model in {} of {all} runs (within {AGREES_SPREADS} standard \
             deviations and {:.1} points){exceptions}.",
            right.len(),
            AGREES_SHARE * 100.0
        )
    })
}
