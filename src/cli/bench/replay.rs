//! `tetrarch bench replay`: replays a recording in each mode, on nodes of this machine.
//!
//! Promises: as for `bench compare`: it starts nodes of this executable and stops them at the end,
//! saves results after each run, and verifies all keys. The recorded cluster is not used.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;

use super::super::CommandError;
use super::super::input::open;
use super::compare::{RunListArgs, run_or_list};
use tetrarch_bench::mode::Mode;
use tetrarch_bench::suites::replay::{Replay, Sites};
use tetrarch_bench::suites::run_lists;
use tetrarch_runtime::Env;

/// The arguments of a replay.
#[derive(Debug, Args)]
pub(crate) struct ReplayArgs {
    /// The file that `bench record` wrote.
    #[arg(value_name = "FILE")]
    trace: PathBuf,
    /// The output directory; results that it already contains are kept and not measured again.
    #[arg(long, default_value = "./bench-replay", value_name = "DIR")]
    out: PathBuf,
    /// Only these modes [default: all that support the writes of the recording].
    #[arg(long, value_delimiter = ',')]
    modes: Vec<Mode>,
    /// Round-trip times between sites, in milliseconds.
    #[arg(long, value_delimiter = ',', default_value = "0,80", value_parser = tetrarch_config::units::duration_ms)]
    rtt_ms: Vec<u64>,
    /// The speed relative to the recording.
    #[arg(long, default_value_t = 1.0)]
    speed: f64,
    /// The definition of a site: the region of the node that received the request, or the client;
    /// auto uses the client if requests may have been routed to leaders, else the node.
    #[arg(long, default_value = "auto", value_name = "auto|node|client")]
    sites: Sites,
    #[command(flatten)]
    list_args: RunListArgs,
}

pub(crate) async fn run(args: ReplayArgs, env: &Env) -> Result<(), CommandError> {
    if !(args.speed > 0.0 && args.speed.is_finite()) {
        return Err(CommandError::usage("--speed must be above 0"));
    }
    let mut file = open(&args.trace)?;

    let trace = Replay::load(&mut file, args.sites, args.list_args.nodes, args.speed)
        .map_err(|error| CommandError::usage(format!("{}: {error}", args.trace.display())))?;
    let trace = Arc::new(trace);
    let rtts: Vec<_> = args.rtt_ms.iter().map(|ms| Duration::from_millis(*ms)).collect();
    let runs = run_lists::replay(&trace, &args.modes, &rtts, args.list_args.seed);
    run_or_list(runs, args.list_args, args.out, vec![trace.to_string()], env).await
}
