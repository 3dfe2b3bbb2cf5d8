//! `test`: runs one test.

use clap::Args;
use serde_json::json;

use super::args::RunArgs;
use super::print;
use crate::checker::verdict::Validity;
use crate::options::RunError;
use crate::progress::Progress;
use crate::run;
use crate::{nemesis, workload};

/// The arguments of `test`.
#[derive(Debug, Args)]
pub(super) struct TestArgs {
    /// Workload of the clients
    #[arg(short, long, value_parser = known_workload)]
    workload: String,
    /// Faults to inject: names separated by commas, each with an optional `:variant`; `all`; `none`
    #[arg(short, long, default_value = "none", value_parser = known_nemesis)]
    nemesis: String,
    #[command(flatten)]
    run: RunArgs,
}

/// Checks the name of a workload.
pub(super) fn known_workload(name: &str) -> Result<String, String> {
    if workload::by_name(name).is_some() {
        return Ok(name.to_owned());
    }
    let all = workload::all().into_iter().chain(workload::controls());
    let names: Vec<&str> = all.map(|workload| workload.name()).collect();
    Err(format!("there is no workload {name}; use {}", names.join(", ")))
}

/// Checks the text of a nemesis.
pub(super) fn known_nemesis(spec: &str) -> Result<String, String> {
    nemesis::parse(spec).map(|_| spec.to_owned())
}

/// Runs the test, and prints the verdict.
pub(super) async fn test(args: TestArgs) -> Result<Validity, String> {
    args.run.check()?;
    let options = args.run.options(&args.workload, &args.nemesis, args.run.seed());
    let progress = Progress::new(!args.run.json);
    let done = run::run(&options, &progress).await;
    progress.done();
    let finished = done.map_err(|error: RunError| format!("{error} (seed {})", options.seed))?;
    if args.run.json {
        print::line(json!({
            "dir": finished.dir, "summary": finished.summary, "verdicts": finished.verdicts,
        }));
    } else {
        print::finished(&finished);
    }
    Ok(finished.summary.validity)
}
