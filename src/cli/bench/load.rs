//! `tetrarch bench load`: runs one workload on a running cluster, in a new namespace.
//!
//! Promises: the namespace is created for the run and deleted after it; the run changes nothing
//! else in the cluster. Each endpoint is a site, whose clients use only this endpoint.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use super::super::connection::CredentialArgs;
use super::super::{CommandError, print};
use super::flags::{ReportFormat, ValueSize};
use super::progress::RunProgressBar;
use super::{command_line, duration, fail_on_invalid_runs, note_debug_build, table};
use tetrarch_bench::load::workload::Workload;
use tetrarch_bench::mode::Mode;
use tetrarch_bench::results::Load;
use tetrarch_bench::run::{RunContext, run as measure};
use tetrarch_bench::run_spec::{RunSpec, open};
use tetrarch_bench::suites::compare::{self, Settings};
use tetrarch_bench::targets::tetrarch;
use tetrarch_runtime::Env;

/// The arguments of a load.
#[derive(Debug, Args)]
pub(crate) struct LoadArgs {
    /// Addresses of nodes, separated by commas or given several times; each is a site.
    #[arg(long = "endpoint", env = "TETRARCH_ENDPOINTS", value_delimiter = ',')]
    #[arg(default_value = "127.0.0.1:7101")]
    endpoints: Vec<String>,
    #[command(flatten)]
    credentials: CredentialArgs,
    /// The mode of the namespace: linearizable, linearizable-session, linearizable-cas, lww, lww-ack2, mv,
    /// counter, set or map.
    #[arg(long, default_value = "linearizable")]
    mode: Mode,
    /// The workload: ycsb-a, ycsb-b, ycsb-c, ycsb-d, ycsb-f, counter, cart, profile, inventory or transfer.
    #[arg(long, default_value = "ycsb-a")]
    workload: Workload,
    /// Operations per second across all sites, regardless of response times (open loop).
    #[arg(long, default_value_t = 300.0)]
    rate: f64,
    /// Uses this many connections instead of a rate, each of which sends a request after every
    /// response.
    #[arg(long, conflicts_with = "rate")]
    connections: Option<u64>,
    /// The number of keys [default: by workload].
    #[arg(long)]
    keys: Option<u64>,
    #[command(flatten)]
    values: ValueSize,
    /// The share of reads, from 0 to 1 [default: by workload].
    #[arg(long)]
    reads: Option<f64>,
    /// The measured time.
    #[arg(long, default_value = "20s", value_parser = duration)]
    duration: Duration,
    /// The warm-up time before the measurement.
    #[arg(long, default_value = "2s", value_parser = duration)]
    warmup: Duration,
    /// The round-trip time between the sites, in milliseconds: only for the prediction of the
    /// model.
    #[arg(long, default_value_t = 0, value_parser = tetrarch_config::units::duration_ms)]
    rtt_ms: u64,
    /// The random seed [default: random].
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    format: ReportFormat,
}

pub(crate) async fn run(args: LoadArgs, env: &Env) -> Result<(), CommandError> {
    let load = match args.connections {
        Some(connections) => Load::Closed { connections },
        None => open(args.rate),
    };
    let defaults = RunSpec::with_defaults(args.mode, args.workload, load, args.duration);
    let spec = RunSpec {
        rtt: Duration::from_millis(args.rtt_ms),
        keys: args.keys.unwrap_or(defaults.keys),
        value_bytes: args.values.value_size,
        reads: args.reads.unwrap_or(defaults.reads),
        warmup: args.warmup,
        seed: args.seed.unwrap_or_else(|| env.rng.next()),
        ..defaults
    };
    if let Some(validation_error) = spec.validation_error() {
        return Err(CommandError::usage(validation_error));
    }
    let clients = tetrarch::clients(&args.credentials.read()?, &args.endpoints, env)
        .map_err(|error| CommandError::usage(error.to_string()))?;
    let settings = Settings {
        seed: spec.seed,
        runs: vec![spec.clone()],
        nodes: u64::try_from(clients.len()).unwrap_or(u64::MAX),
        groups: None,
        out: std::path::PathBuf::from("."),
        root: std::path::PathBuf::new(),
        command: command_line(),
        remarks: Vec::new(),
    };
    note_debug_build();
    let mut report = compare::begin(&settings, env).await;
    // The disk of those nodes is unknown here.
    report.machine.disk = String::new();
    let progress_bar = RunProgressBar::new();
    let context = RunContext { env, clients, injector: None, progress: &progress_bar };
    report.runs.push(measure(&context, &spec).await);
    progress_bar.end();
    if args.format.json {
        print::json(&json!(report));
    } else {
        print::lines(table::draw(&report));
    }
    fail_on_invalid_runs(&report.runs)
}
