//! `test-all`: runs every workload with every nemesis, `--jobs` at a time, and shows one table.
//!
//! Promises: it continues after failures; tests that this machine does not support are skipped and
//! named with the reason, which is a failure if the variable `CI` is set; the table is written after
//! each run, as `matrix.md`, `matrix.json` and `matrix.html` in the directory for results.

use std::num::NonZeroUsize;
use std::path::Path;

use clap::Args;
use futures_util::StreamExt as _;
use serde::Deserialize;
use serde_json::json;

use super::args::RunArgs;
use super::print;
use super::test::{known_nemesis, known_workload};
use crate::checker::verdict::Validity;
use crate::history::History;
use crate::jobs::Pool;
use crate::options::{RunError, TestOptions};
use crate::report::{RunSummary, matrix};
use crate::result_files;
use crate::run;
use crate::{nemesis, workload};

/// How many times longer than `--time-limit` the run of a workload with cases may take.
const CASES_TIME_FACTOR: u32 = 20;

/// The number of nodes with which a replica can move.
const COVERING_NODES_MIN: u32 = 4;
/// The file with the results so far.
const RESULTS: &str = "matrix.json";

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

/// The further plan of runs with `--home`.
const OF_REGIONS: &str = "partition:region,move:home";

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
    /// Let each workload meet each fault in few runs: the seed divides the faults into four plans.
    /// Needs at least four nodes
    #[arg(long, conflicts_with_all = ["nemesis", "attach"], requires = "until_ok")]
    covering: bool,
    /// Do not repeat the valid runs of the same command that the table in --store has
    #[arg(long, requires = "seed")]
    resume: bool,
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
#[derive(Debug, Default, Deserialize)]
struct Found {
    runs: Vec<RunSummary>,
    #[serde(skip)]
    without: Vec<MissingCell>,
}

/// Runs all tests, and prints the table.
pub(super) async fn test_all(args: TestAllArgs) -> Result<Validity, String> {
    args.run.check()?;
    let mut tests = planned_runs(&args);
    if args.covering && tests.iter().any(|test| test.target.nodes() < COVERING_NODES_MIN) {
        return Err(format!(
            "--covering moves replicas: give --nodes {COVERING_NODES_MIN} or more"
        ));
    }
    let (all, mut found) = (tests.len(), Found::default());
    let of_store = |error| format!("the store: {error}");
    if args.resume {
        found = result_files::load(&args.run.store().join(RESULTS)).map_err(of_store)?;
        found.resume(&mut tests);
    }
    // The longest runs begin first, so that none is left to run alone at the end.
    tests.sort_by_key(|test| !has_cases(test));
    let pool = Pool { jobs: args.jobs, shows_progress: !args.run.json };
    let mut running = pool.run(tests, run::run);
    while let Some((TestOptions { workload, nemesis, seed, .. }, done)) = running.next().await {
        match done.unwrap_or_else(|error| Err(error.into())) {
            Ok(finished) => {
                if !args.run.json {
                    print::finished(&finished);
                }
                found.runs.push(finished.summary);
            }
            Err(RunError::Unavailable(why)) => {
                print::complain(format!("LEFT OUT: {workload} under {nemesis}: {why}"));
                found.lacks(&workload, &nemesis, why, true);
            }
            Err(error) => {
                print::complain(format!("{workload} under {nemesis}: {error} (seed {seed})"));
                found.lacks(&workload, &nemesis, error.to_string(), false);
            }
        }
        if !args.run.json {
            let done = found.runs.len() + found.without.len();
            print::line(format!("{done} of {all} runs are done"));
        }
        // The table has the order of the arguments, which is that of the seeds.
        found.runs.sort_by_key(|run| run.seed);
        found.keep(args.run.store()).map_err(of_store)?;
    }
    found.show(args.run.json);
    found.validity(std::env::var_os("CI").is_some_and(|value| !value.is_empty()))
}

/// Returns the options of all runs, with ascending seeds.
fn planned_runs(args: &TestAllArgs) -> Vec<TestOptions> {
    let workloads = if args.workloads.is_empty() {
        let all = workload::all().into_iter().filter(|workload| {
            let needs_own_cluster = workload.needs_binary() || workload.etcd_layout().is_some();
            !(needs_own_cluster && args.run.is_attached())
        });
        let all = all.filter(|workload| !args.run.has_home() || fits_home(&**workload, args));
        all.map(|workload| workload.name().to_owned()).collect()
    } else {
        args.workloads.clone()
    };
    let first = args.run.seed();
    let pairs = workloads.iter().flat_map(|workload| {
        nemeses(args, workload, first).into_iter().map(move |nemesis| (workload, nemesis))
    });
    let runs = pairs.zip(0..).map(|((workload, nemesis), offset)| {
        with_all_cases(args.run.options(workload, &nemesis, first.wrapping_add(offset)))
    });
    runs.collect()
}

/// Returns whether a workload can run with `--home`. The user of a secure run may create no home.
fn fits_home(workload: &dyn workload::Workload, args: &TestAllArgs) -> bool {
    workload.can_have_home() && !(args.run.is_secure() && workload.creates_namespaces())
}

/// Returns whether a run needs events that a fixed time does not ensure: the cases of its workload, or
/// a node that misses enough writes beside a resharding.
fn has_cases(options: &TestOptions) -> bool {
    workload::by_name(&options.workload).is_some_and(|it| {
        !it.cases(&History::default()).is_empty()
            || it.crosses_groups()
            || it.needs_absent_node() && options.nemesis.contains(nemesis::RESHARD)
    })
}

/// Lets a run with cases go on until it has had all of them.
fn with_all_cases(mut options: TestOptions) -> TestOptions {
    if options.until_ok.is_none() && options.availability.is_none() && has_cases(&options) {
        options.until_ok = Some(1);
        options.time_limit = options.time_limit.saturating_mul(CASES_TIME_FACTOR);
    }
    options
}

fn nemeses(args: &TestAllArgs, workload: &str, seed: u64) -> Vec<String> {
    if !args.nemesis.is_empty() {
        return args.nemesis.clone();
    }
    if args.run.is_attached() {
        return vec!["none".to_owned()];
    }
    let of_regions = args.run.has_home().then(|| OF_REGIONS.to_owned());
    if args.covering {
        let moves_apart = workload::by_name(workload).is_some_and(|it| it.needs_fixed_replicas());
        let mut plans = nemesis::covering_plans(seed, moves_apart);
        plans.extend(args.run.has_older_binary().then(|| nemesis::UPGRADE.to_owned()));
        plans.extend(of_regions);
        return plans;
    }
    let possible =
        |kind: &&nemesis::FaultKind| kind.name != nemesis::UPGRADE || args.run.has_older_binary();
    let alone = nemesis::faults().iter().filter(possible).map(|kind| kind.name.to_owned());
    let composed = COMPOSED.iter().map(|spec| (*spec).to_owned());
    std::iter::once("none".to_owned()).chain(alone).chain(composed).chain(of_regions).collect()
}

impl Found {
    /// Keeps only the valid runs that are among `tests`, and removes them from `tests`.
    fn resume(&mut self, tests: &mut Vec<TestOptions>) {
        self.runs.retain(|run| {
            run.validity == Validity::Valid && tests.iter().any(|test| test.replay() == run.replay)
        });
        tests.retain(|test| self.runs.iter().all(|run| run.replay != test.replay()));
    }

    fn lacks(&mut self, workload: &str, nemesis: &str, why: String, skipped: bool) {
        let (workload, nemesis) = (workload.to_owned(), nemesis.to_owned());
        self.without.push(MissingCell { workload, nemesis, why, skipped });
    }

    fn keep(&self, store: &Path) -> std::io::Result<()> {
        result_files::write(&store.join("matrix.md"), &self.markdown(), ".\n\n| workload |")?;
        let page = matrix::html(&self.runs);
        result_files::write(&store.join("matrix.html"), &page, " · all tests</title>")?;
        result_files::save(&store.join(RESULTS), &self.json(), "without_verdict")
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

    /// The worst result: an anomaly, then a failure of the harness, then an unknown verdict. With
    /// `needs_all`, a skipped run is a failure.
    fn validity(&self, needs_all: bool) -> Result<Validity, String> {
        let worst = matrix::validity(&self.runs);
        let failed = self.without.iter().filter(|cell| needs_all || !cell.skipped).count();
        if worst != Validity::Invalid && failed > 0 {
            return Err(format!("{failed} runs have no verdict"));
        }
        Ok(worst)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: TestAllArgs,
    }

    fn covering(seed: &str) -> Vec<TestOptions> {
        let words = ["test-all", "--covering", "--until-ok=1", "--seed", seed];
        planned_runs(&Command::try_parse_from(words).unwrap().args)
    }

    #[test]
    fn covering_runs_meet_each_pair_once() {
        let runs = covering("5");
        for workload in workload::all() {
            let own = runs.iter().filter(|run| run.workload == workload.name());
            let met: Vec<_> = own.flat_map(|run| run.nemesis.split(',')).collect();
            for kind in nemesis::faults().iter().filter(|kind| kind.name != nemesis::UPGRADE) {
                let count = met.iter().filter(|name| **name == kind.name).count();
                assert_eq!(count, 1, "{} under {}", workload.name(), kind.name);
            }
        }
    }

    #[test]
    fn home_gets_its_plan_and_no_workload_that_it_refuses() {
        let has = |flags: &str, name: &str| {
            let runs = planned_runs(&Command::try_parse_from(flags.split(' ')).unwrap().args);
            runs.iter().any(|run| run.workload == name && run.nemesis == OF_REGIONS)
        };
        assert!(has("test-all --home", "namespace") && !has("test-all", "namespace"));
        assert!(!has("test-all --home", "converge"));
        assert!(has("test-all --home --secure", "lock"));
        assert!(!has("test-all --home --secure", "namespace"));
    }

    #[test]
    fn resuming_omits_only_valid_runs_of_the_same_command() {
        let (mut tests, store) = (covering("5"), tempfile::tempdir().unwrap());
        let run = |test: &TestOptions, validity| RunSummary {
            replay: test.replay(),
            validity,
            ..RunSummary::default()
        };
        let runs = vec![
            run(&tests[0], Validity::Valid),
            run(&tests[1], Validity::Unknown),
            run(&tests[2], Validity::Invalid),
            run(&covering("6")[3], Validity::Valid),
        ];
        let earlier = Found { runs, without: Vec::new() };
        // The second time replaces the files of the first.
        for _ in 0..2 {
            earlier.keep(store.path()).unwrap();
        }
        let mut found: Found = result_files::load(&store.path().join(RESULTS)).unwrap();
        let all = tests.len();
        found.resume(&mut tests);
        assert_eq!((found.runs.len(), tests.len(), tests[0].seed), (1, all - 1, 6));
    }

    fn found(validity: Validity) -> Found {
        let run = RunSummary { workload: "set".into(), validity, ..RunSummary::default() };
        Found { runs: vec![run], without: Vec::new() }
    }

    #[test]
    fn anomaly_outranks_a_failed_run() {
        let mut good = found(Validity::Valid);
        good.lacks("bank", "namespaces", "root is needed".into(), true);
        assert_eq!(good.validity(false), Ok(Validity::Valid));
        assert!(good.validity(true).is_err(), "CI accepts a skipped run");
        good.lacks("bank", "kill", "the cluster did not start".into(), false);
        assert!(good.validity(false).is_err());
        let mut bad = found(Validity::Invalid);
        bad.lacks("bank", "kill", "the cluster did not start".into(), false);
        assert_eq!(bad.validity(false), Ok(Validity::Invalid));
        assert!(bad.markdown().contains("bank under kill: failed"));
    }
}
