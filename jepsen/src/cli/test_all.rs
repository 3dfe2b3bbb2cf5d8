//! `test-all`: runs every workload with every nemesis, `--jobs` at a time, and shows one table.
//!
//! Promises: it continues after failures; tests that this machine does not support are skipped and
//! named with the reason; the table is written after each run, as `matrix.md`, `matrix.json` and
//! `matrix.html` in the directory for results.

use std::num::NonZeroUsize;
use std::path::Path;

use clap::Args;
use futures_util::{StreamExt as _, stream};
use serde_json::json;

use super::args::RunArgs;
use super::print;
use super::test::{known_nemesis, known_workload};
use crate::checker::verdict::Validity;
use crate::history::History;
use crate::progress::Progress;
use crate::report::{RunSummary, matrix};
use crate::run::{self, Finished, RunError, TestOptions};
use crate::{nemesis, workload};

/// How many times longer than `--time-limit` the run of a workload with cases may take.
const CASES_TIME_FACTOR: u32 = 20;

/// Combined plans that are tested besides each single fault.
const COMPOSED: &[&str] = &[
    "partition,kill",
    "pause,packet",
    "clock,pause",
    "power,partition",
    "disk,kill",
    "join,leave,partition,kill",
    "all",
];

/// The arguments of `test-all`.
#[derive(Debug, Args)]
pub(super) struct TestAllArgs {
    /// Workloads, separated by commas; all if omitted
    #[arg(short, long, value_delimiter = ',', value_parser = known_workload)]
    workloads: Vec<String>,
    /// A nemesis, as for `test`; may be given several times. If omitted: none, each single fault,
    /// some combinations, and all
    #[arg(short, long, value_parser = known_nemesis)]
    nemesis: Vec<String>,
    /// Number of runs at a time, each with a cluster of its own
    #[arg(short, long, default_value_t = NonZeroUsize::MIN, conflicts_with = "attach")]
    jobs: NonZeroUsize,
    #[command(flatten)]
    run: RunArgs,
}

/// A cell of the table without a verdict.
#[derive(Clone, Debug)]
struct MissingCell {
    workload: String,
    nemesis: String,
    why: String,
    /// Whether the test was skipped because this machine does not support it, rather than failed.
    skipped: bool,
}

/// The results so far.
#[derive(Debug, Default)]
struct Found {
    runs: Vec<RunSummary>,
    without: Vec<MissingCell>,
}

/// Runs all tests, and prints the table.
pub(super) async fn test_all(args: TestAllArgs) -> Result<Validity, String> {
    args.run.check()?;
    let workloads = if args.workloads.is_empty() {
        let has_etcd = !args.run.is_attached() && !args.run.has_older_binary();
        let all = workload::all().into_iter().filter(|it| has_etcd || it.etcd_layout().is_none());
        all.map(|workload| workload.name().to_owned()).collect()
    } else {
        args.workloads.clone()
    };
    let nemeses = nemeses(&args);
    let pairs = workloads.iter().flat_map(|workload| nemeses.iter().map(move |it| (workload, it)));
    let seeds = std::iter::successors(Some(args.run.seed()), |seed| Some(seed.wrapping_add(1)));
    let tests = pairs.zip(seeds).map(|((workload, nemesis), seed)| {
        with_all_cases(args.run.options(workload, nemesis, seed))
    });
    // The lines of concurrent runs would overwrite each other.
    let shows_progress = !args.run.json && args.jobs == NonZeroUsize::MIN;
    let running = stream::iter(tests).map(|options| run_alone(options, shows_progress));
    let mut running = running.buffer_unordered(args.jobs.get());
    let mut found = Found::default();
    while let Some(ended) = running.next().await {
        let (TestOptions { workload, nemesis, seed, .. }, done) = ended?;
        match done {
            Ok(finished) => {
                if !args.run.json {
                    print::finished(&finished);
                }
                found.runs.push(finished.summary);
            }
            Err(RunError::Unavailable(why)) => found.lacks(&workload, &nemesis, why, true),
            Err(error) => {
                print::complain(format!("{workload} under {nemesis}: {error} (seed {seed})"));
                found.lacks(&workload, &nemesis, error.to_string(), false);
            }
        }
        if !args.run.json {
            let (done, all) =
                (found.runs.len() + found.without.len(), workloads.len() * nemeses.len());
            print::line(format!("{done} of {all} runs are done"));
        }
        // The table has the order in which the runs began, which is that of their seeds.
        found.runs.sort_by_key(|run| run.seed);
        found.keep(args.run.store()).map_err(|error| format!("the store: {error}"))?;
    }
    found.show(args.run.json);
    found.validity()
}

/// Runs a test on threads of its own, so that its file operations and checks do not delay the clients and
/// proxies of other runs.
async fn run_alone(
    options: TestOptions,
    shows_progress: bool,
) -> Result<(TestOptions, Result<Finished, RunError>), String> {
    let of_run = options.clone();
    let running = tokio::task::spawn_blocking(move || {
        super::on_a_runtime(async { Ok(run::run(&of_run, &Progress::new(shows_progress)).await) })
    });
    match running.await {
        Ok(done) => Ok((options, done?)),
        Err(panic) => Ok((options, Err(RunError::Panicked(panic.to_string())))),
    }
}

/// Lets the run of a workload with cases go on until it has had all of them, which a fixed time
/// does not ensure. The same holds for a node that must miss enough writes beside a resharding.
fn with_all_cases(mut options: TestOptions) -> TestOptions {
    let has_cases = workload::by_name(&options.workload).is_some_and(|it| {
        !it.cases(&History::default()).is_empty()
            || it.crosses_groups()
            || it.needs_absent_node() && options.nemesis.contains(nemesis::RESHARD)
    });
    if options.until_ok.is_none() && has_cases {
        options.until_ok = Some(1);
        options.time_limit = options.time_limit.saturating_mul(CASES_TIME_FACTOR);
    }
    options
}

fn nemeses(args: &TestAllArgs) -> Vec<String> {
    if !args.nemesis.is_empty() {
        return args.nemesis.clone();
    }
    if args.run.is_attached() {
        return vec!["none".to_owned()];
    }
    let possible =
        |kind: &&nemesis::FaultKind| kind.name != nemesis::UPGRADE || args.run.has_older_binary();
    let alone = nemesis::faults().iter().filter(possible).map(|kind| kind.name.to_owned());
    let composed = COMPOSED.iter().map(|spec| (*spec).to_owned());
    std::iter::once("none".to_owned()).chain(alone).chain(composed).collect()
}

impl Found {
    fn lacks(&mut self, workload: &str, nemesis: &str, why: String, skipped: bool) {
        let (workload, nemesis) = (workload.to_owned(), nemesis.to_owned());
        self.without.push(MissingCell { workload, nemesis, why, skipped });
    }

    fn keep(&self, store: &Path) -> std::io::Result<()> {
        std::fs::write(store.join("matrix.md"), self.markdown())?;
        std::fs::write(store.join("matrix.html"), matrix::html(&self.runs))?;
        std::fs::write(store.join("matrix.json"), format!("{:#}\n", self.json()))
    }

    fn markdown(&self) -> String {
        let mut text = matrix::markdown(&self.runs);
        if !self.without.is_empty() {
            text.push_str("\nWithout a verdict:\n\n");
            for cell in &self.without {
                let how = if cell.skipped { "skipped" } else { "failed" };
                let MissingCell { workload, nemesis, why, .. } = cell;
                text.push_str(&format!("* {workload} under {nemesis}: {how}, {why}\n"));
            }
        }
        text
    }

    fn json(&self) -> serde_json::Value {
        let without: Vec<_> = self
            .without
            .iter()
            .map(|cell| {
                json!({
                    "workload": cell.workload, "nemesis": cell.nemesis, "why": cell.why,
                    "skipped": cell.skipped,
                })
            })
            .collect();
        json!({ "runs": self.runs, "without_verdict": without })
    }

    fn show(&self, as_json: bool) {
        if as_json {
            print::line(self.json());
            return;
        }
        let colours =
            anstream::AutoStream::choice(&std::io::stdout()) != anstream::ColorChoice::Never;
        print::line(matrix::terminal(&self.runs, colours));
        for cell in &self.without {
            let how = if cell.skipped { "skipped" } else { "failed" };
            print::line(format!("{} under {}: {how}, {}", cell.workload, cell.nemesis, cell.why));
        }
        print::line(matrix::sentence(&self.runs));
    }

    /// The worst result: an anomaly, then a failure of the harness, then an unknown verdict.
    fn validity(&self) -> Result<Validity, String> {
        let worst = matrix::validity(&self.runs);
        let failed = self.without.iter().filter(|cell| !cell.skipped).count();
        if worst != Validity::Invalid && failed > 0 {
            return Err(format!("{failed} runs have no verdict"));
        }
        Ok(worst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(validity: Validity) -> Found {
        let run = RunSummary { workload: "set".into(), validity, ..RunSummary::default() };
        Found { runs: vec![run], without: Vec::new() }
    }

    #[test]
    fn anomaly_outranks_a_failed_run() {
        let mut good = found(Validity::Valid);
        good.lacks("bank", "namespaces", "root is needed".into(), true);
        assert_eq!(good.validity(), Ok(Validity::Valid));
        good.lacks("bank", "kill", "the cluster did not start".into(), false);
        assert!(good.validity().is_err());
        let mut bad = found(Validity::Invalid);
        bad.lacks("bank", "kill", "the cluster did not start".into(), false);
        assert_eq!(bad.validity(), Ok(Validity::Invalid));
        assert!(bad.markdown().contains("bank under kill: failed"));
    }
}
