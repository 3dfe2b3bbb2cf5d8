//! Runs a comparison of modes, workloads, distances and faults: a list of runs, one after the
//! other.
//!
//! Why it exists: the cost of linearizability, and the losses without it, are measured by applying
//! the same load to each mode on the same machine.
//!
//! Promises: the results are stored in the output directory after each run; a command with the same
//! list continues after the last one. Runs with the same distance share their nodes, each with its
//! own namespace; after a run that has failed or had a fault, the nodes are replaced. Relies on:
//! [`crate::run`] for each run, [`super::run_lists`] for the lists, [`crate::results_file`] for the
//! directory.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::run_lists::estimate;
use crate::distributions::{ZIPF, Zipf};
use crate::fault::{Fault, FaultInjector};
use crate::load::dispatch;
use crate::load::operation_source::WorkloadLoad;
use crate::load::operations::WorkloadRunner;
use crate::load::workload::{OperationPicker, Workload};
use crate::mode::Mode;
use crate::oracle::WriteOracle;
use crate::progress::{Progress, ProgressEvent};
use crate::report::{advice, overview};
use crate::resource_usage;
use crate::results::{FILE, Generator, Load, Report, Run, VERSION};
use crate::results_file::{ResultsFileError, near, read_report, write_report};
use crate::run::{RunContext, run};
use crate::run_spec::{RunSpec, TRACE, Topology};
use crate::run_stats::RunStats;
use crate::stats::ratio;
use crate::targets::NullTarget;
use crate::test_cluster::{self, TestCluster};
use tetrarch_local_cluster::{LocalClusterError, Protection, RegionsError};
use tetrarch_runtime::{Env, Instant, boxed};

/// Why a comparison ended.
#[derive(Debug, thiserror::Error)]
pub enum CompareError {
    /// The nodes did not start.
    #[error(transparent)]
    Cluster(#[from] LocalClusterError),
    /// The sites cannot be regions.
    #[error(transparent)]
    Regions(#[from] RegionsError),
    /// The results cannot be stored, or the directory has other ones.
    #[error(transparent)]
    ResultsFile(#[from] ResultsFileError),
}

/// The settings of a comparison.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The runs.
    pub runs: Vec<RunSpec>,
    /// The number of sites, each with the nodes that the mode of a run needs.
    pub nodes: u64,
    /// The number of groups of the linearizable namespaces.
    pub groups: Option<u64>,
    /// The output directory.
    pub out: PathBuf,
    /// A new directory for the nodes' data.
    pub root: PathBuf,
    /// The seed of all random choices.
    pub seed: u64,
    /// The command line, for the report.
    pub command: String,
    /// Remarks for the report, besides the usual ones.
    pub remarks: Vec<String>,
}

/// The remarks of every report.
const REMARKS: &[&str] = &[
    "All modes use the same binary, storage and batching. Every acknowledged write is synced to disk.",
    "The load generator runs on the same machine as the nodes and competes with them for CPU.",
    "Each client connects only to one node, at its own site.",
];

/// Returns the remarks that apply to the planned runs.
fn remarks(settings: &Settings) -> Vec<String> {
    let mut remarks = REMARKS.to_vec();
    if settings.runs.iter().any(|run| !run.mode.is_strong()) {
        remarks.push("An eventual namespace responds before it replicates, so it is faster.");
    }
    if settings.runs.iter().any(|run| run.mode == Mode::LwwAck2) {
        remarks.push("lww-ack2 waits for a second node's disk, which costs a round trip.");
    }
    if settings.runs.iter().any(|run| run.mode == Mode::LinearizableHome) {
        remarks.push("linearizable-home has three nodes at each site, one for each replica of a home. The other modes have one.");
    }
    if settings.runs.iter().any(|run| run.mode == Mode::LinearizableCas) {
        remarks.push("linearizable-cas reads and retries a compare-and-swap. The other modes send the request that the manual advises.");
    }
    settings.remarks.iter().cloned().chain(remarks.into_iter().map(str::to_owned)).collect()
}

/// Creates a report without runs.
#[boxed]
pub async fn begin(settings: &Settings, env: &Env) -> Report {
    Report {
        version: VERSION,
        machine: resource_usage::machine(&settings.out),
        build: resource_usage::build(),
        command: settings.command.clone(),
        seed: settings.seed,
        started_ms: env.clock.wall_ms(),
        remarks: remarks(settings),
        generator: generator(env).await,
        planned: u64::try_from(settings.runs.len()).unwrap_or(u64::MAX),
        ..Report::default()
    }
}

/// Executes all runs that the directory does not have yet; returns the report.
///
/// # Errors
///
/// When the nodes do not start, or results cannot be stored.
#[boxed]
pub async fn compare(
    settings: &Settings,
    env: &Env,
    progress: &dyn Progress,
) -> Result<Report, CompareError> {
    std::fs::create_dir_all(&settings.out)
        .map_err(|source| ResultsFileError::Output { path: settings.out.clone(), source })?;
    let mut report = match read_report(&settings.out)? {
        Some(report) => report,
        None => begin(settings, env).await,
    };
    report.planned = u64::try_from(settings.runs.len()).unwrap_or(u64::MAX);
    let named = numbered(&settings.runs);
    resume(&mut report, &named, settings, progress)?;
    let remaining: Vec<_> = named
        .into_iter()
        .filter(|(name, _)| report.runs.iter().all(|run| run.name != *name))
        .collect();
    let seconds = estimate(remaining.iter().map(|(_, spec)| *spec));
    let runs = u64::try_from(remaining.len()).unwrap_or(u64::MAX);
    progress.on_event(ProgressEvent::Planned { runs, seconds });
    let mut cluster: Option<(TestCluster, ClusterShape)> = None;
    for (number, (name, spec)) in (1..).zip(&remaining) {
        let shape = ClusterShape::of(spec, settings.nodes);
        if cluster.as_ref().is_none_or(|(_, running)| *running != shape) {
            if let Some((old, _)) = cluster.take() {
                old.stop().await;
            }
            progress.on_event(ProgressEvent::Step(format!(
                "starting nodes, round-trip time {} ms",
                shape.rtt.as_millis()
            )));
            cluster = Some((shape.start(settings, number, env).await?, shape));
        }
        let Some((running, _)) = &cluster else { continue };
        progress.on_event(ProgressEvent::Began { number, name });
        let injector: Option<&dyn FaultInjector> = Some(running);
        let context = RunContext { env, clients: running.clients(), injector, progress };
        let mut result = run(&context, spec).await;
        result.name.clone_from(name);
        result.groups = settings.groups;
        let may_be_impaired = result.trouble.is_some() || spec.fault != Fault::None;
        report.runs.push(result);
        write_report(&settings.out, &report)?;
        if let Some(result) = report.runs.last() {
            progress.on_event(ProgressEvent::Ended(result));
        }
        // The effects of a fault may outlast its run, so the next run gets new nodes.
        if let Some((old, _)) = cluster.take_if(|_| may_be_impaired) {
            old.stop().await;
        }
    }
    if let Some((old, _)) = cluster {
        old.stop().await;
    }
    conclude(report, settings)
}

/// Adds the overview or the advice, and stores the report.
fn conclude(mut report: Report, settings: &Settings) -> Result<Report, CompareError> {
    let trace = settings.runs.iter().find_map(|spec| spec.trace.as_ref());
    report.advice = trace.map(|trace| advice(trace, &report)).unwrap_or_default();
    report.overview = overview(&report);
    write_report(&settings.out, &report)?;
    Ok(report)
}

/// Prepares a report for further runs. Those that failed, or that an earlier method has measured, are repeated.
fn resume(
    report: &mut Report,
    named: &[(String, &RunSpec)],
    settings: &Settings,
    progress: &dyn Progress,
) -> Result<(), CompareError> {
    report.remarks = remarks(settings);
    if report.build != resource_usage::build() {
        let remark =
            "Another build began this report, so its runs may not be comparable: use a new --out.";
        report.remarks.push(remark.to_owned());
    }
    report.runs.retain(|run| run.trouble.is_none());
    comparable(report, named, settings)?;
    let is_planned = |run: &Run| named.iter().any(|(name, _)| *name == run.name);
    for run in report.runs.extract_if(.., |run| run.is_outdated() && is_planned(run)) {
        let step = format!("{} was measured by an earlier method, and is repeated", run.name);
        progress.on_event(ProgressEvent::Step(step));
    }
    Ok(())
}

/// Rejects stored runs with the same names under other conditions: they would appear as results of
/// the present command.
fn comparable(
    report: &Report,
    named: &[(String, &RunSpec)],
    settings: &Settings,
) -> Result<(), ResultsFileError> {
    let traces = || settings.runs.iter().filter_map(|spec| spec.trace.as_ref());
    let fingerprint = traces().next().map(|trace| trace.fingerprint());
    for run in &report.runs {
        let spec = named.iter().find(|(name, _)| *name == run.name).map(|(_, spec)| *spec);
        // All runs of one table must use the same trace, whatever their names.
        let other_trace =
            fingerprint.is_some() && run.workload == TRACE && run.trace != fingerprint;
        let differs = if other_trace {
            Some("trace")
        } else if spec.is_some() && report.seed != settings.seed {
            Some("seed")
        } else {
            spec.and_then(|spec| differs(run, spec, settings))
        };
        if let Some(what) = differs {
            let (path, name) = (settings.out.join(FILE), run.name.clone());
            return Err(ResultsFileError::Other { path, name, what });
        }
    }
    Ok(())
}

/// Returns what differs between a stored run and its specification, besides the name.
fn differs(run: &Run, spec: &RunSpec, settings: &Settings) -> Option<&'static str> {
    let same_load = match (run.load, spec.load) {
        (Load::Open { rate }, Load::Open { rate: other }) => near(rate, other),
        (load, other) => load == other,
    };
    let same_duration = near(run.seconds, spec.duration.as_secs_f64())
        && near(run.warmup_s, spec.warmup.as_secs_f64());
    let bytes = u64::try_from(spec.value_bytes).unwrap_or(u64::MAX);
    let same = [
        (same_load, "rate"),
        (same_duration, "duration"),
        (run.sites() == spec.nodes.unwrap_or(settings.nodes), "number of nodes"),
        (run.groups == settings.groups, "number of groups"),
        (run.keys == spec.keys, "number of keys"),
        (run.value_bytes == bytes, "size of values"),
    ];
    same.into_iter().find(|(same, _)| !same).map(|(_, what)| what)
}

/// Runs that agree in this share their nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ClusterShape {
    rtt: Duration,
    sites: u64,
    faults: bool,
    has_zones: bool,
    has_regions: bool,
}

impl ClusterShape {
    fn of(spec: &RunSpec, default_sites: u64) -> Self {
        Self {
            rtt: spec.rtt,
            sites: spec.nodes.unwrap_or(default_sites),
            faults: spec.fault != Fault::None,
            has_zones: spec.topology == Topology::Zones,
            has_regions: spec.mode == Mode::LinearizableHome,
        }
    }

    /// Starts the nodes for the run with this number.
    async fn start(
        self,
        settings: &Settings,
        number: u64,
        env: &Env,
    ) -> Result<TestCluster, CompareError> {
        let options = test_cluster::TestClusterOptions {
            program: None,
            nodes: self.sites,
            groups: settings.groups,
            rtt: self.rtt,
            faults: self.faults,
            protection: Protection::default(),
            root: settings.root.join(number.to_string()),
            seed: settings.seed,
        };
        if self.has_regions {
            let regions = test_cluster::regions(self.sites, self.rtt)?;
            return Ok(TestCluster::start_in_regions(options, &regions, env).await?);
        }
        Ok(TestCluster::start_with(options, &self.flags(), None, env).await?)
    }

    /// Returns the zone of each node as a flag, if the nodes have zones.
    fn flags(self) -> Vec<String> {
        let nodes = (0..self.sites).filter(|_| self.has_zones);
        nodes.map(|node| format!("--zone=site-{}", node % 2)).collect()
    }
}

/// Returns the runs with unique names.
fn numbered(runs: &[RunSpec]) -> Vec<(String, &RunSpec)> {
    let mut named: Vec<(String, &RunSpec)> = Vec::new();
    for spec in runs {
        let name = spec.name();
        let same = |known: &str| known == name || known.strip_prefix(&name).is_some_and(is_number);
        let before = named.iter().filter(|(known, _)| same(known)).count();
        let name = if before == 0 { name } else { format!("{name}#{}", before + 1) };
        named.push((name, spec));
    }
    named
}

fn is_number(rest: &str) -> bool {
    rest.strip_prefix('#').is_some_and(|number| number.parse::<u64>().is_ok())
}

/// Measures the cost of an operation for the load generator: the same load on a target that does
/// nothing.
pub async fn generator(env: &Env) -> Option<Generator> {
    let (load, until) = null_load(env);
    let before = resource_usage::cpu_us("self")?;
    let operations = run_null_load(env, &load, until).await;
    Some(generator_cost(resource_usage::cpu_us("self")?.saturating_sub(before), operations))
}

/// Returns a load of one second on a target that does nothing, and its end.
fn null_load(env: &Env) -> (Arc<WorkloadLoad>, Instant) {
    const KEYS: u64 = 1_000;

    let runner = WorkloadRunner {
        env: env.clone(),
        target: Arc::new(NullTarget),
        oracle: WriteOracle::new(KEYS, 1),
        mode: Mode::Lww,
        workload: Workload::YcsbA,
        value_bytes: 128,
        probe: None,
    };
    let picker = OperationPicker::new(Workload::YcsbA, 0.0, Zipf::new(KEYS, ZIPF), KEYS);
    let from = env.clock.now();
    let until = from + Duration::from_secs(1);
    let stats = RunStats::new(3, from, until, false);
    (Arc::new(WorkloadLoad::new(runner, stats, picker, 1)), until)
}

/// Returns the number of operations.
async fn run_null_load(env: &Env, load: &Arc<WorkloadLoad>, until: Instant) -> u64 {
    const LOOPS: u64 = 8;
    dispatch::closed(env, load, LOOPS, 3, until).await;
    let completed = load.stats.completed();
    completed.ok + completed.failed
}

fn generator_cost(cpu_us: u64, operations: u64) -> Generator {
    let cpu_us_per_op = ratio(cpu_us, operations);
    let ops_per_s = if cpu_us_per_op > 0.0 { 1e6 / cpu_us_per_op } else { 0.0 };
    Generator { cpu_us_per_op, ops_per_s }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arrivals::tests::stepping_env;
    use crate::run_spec::open;

    #[test]
    fn repeated_runs_get_numbered_names() {
        let spec =
            RunSpec::with_defaults(Mode::Lww, Workload::YcsbA, open(1.0), Duration::from_secs(1));
        let other = RunSpec { rtt: Duration::from_millis(10), ..spec.clone() };
        let runs = [spec.clone(), other, spec.clone(), spec];
        let names: Vec<_> = numbered(&runs).into_iter().map(|(name, _)| name).collect();
        let first = "lww/ycsb-a/rtt0/none";
        let expected =
            [first, "lww/ycsb-a/rtt10/none", &format!("{first}#2"), &format!("{first}#3")];
        assert_eq!(names, expected);
    }

    #[test]
    fn report_continues_only_with_equal_settings() {
        let duration = Duration::from_secs(1);
        let spec = RunSpec::with_defaults(Mode::Lww, Workload::YcsbA, open(100.0 / 3.0), duration);
        let settings = |spec: &RunSpec| Settings {
            runs: vec![spec.clone()],
            nodes: 3,
            groups: None,
            out: PathBuf::from("x"),
            root: PathBuf::new(),
            seed: 1,
            command: String::new(),
            remarks: Vec::new(),
        };
        let run = Run {
            name: spec.name(),
            load: spec.load,
            nodes: 3,
            keys: spec.keys,
            value_bytes: 128,
            warmup_s: 1.0,
            seconds: 1.0,
            ..Run::default()
        };
        let report = Report { seed: 1, runs: vec![run], ..Report::default() };
        let check = |settings: &Settings| {
            let message = comparable(&report, &numbered(&settings.runs), settings);
            message.err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert_eq!(check(&settings(&spec)), "");
        // More than was there is measured beside it.
        let far = RunSpec { rtt: duration, load: open(9.0), ..spec.clone() };
        assert_eq!(check(&settings(&far)), "");
        for (other, what) in [
            (settings(&RunSpec { load: open(33.0), ..spec.clone() }), "rate"),
            (settings(&RunSpec { load: Load::Closed { connections: 4 }, ..spec.clone() }), "rate"),
            (settings(&RunSpec { duration: duration * 2, ..spec.clone() }), "duration"),
            (settings(&RunSpec { keys: 7, ..spec.clone() }), "keys"),
            (settings(&RunSpec { value_bytes: 64, ..spec.clone() }), "values"),
            (Settings { nodes: 5, ..settings(&spec) }, "nodes"),
            (Settings { groups: Some(2), ..settings(&spec) }, "groups"),
            (Settings { seed: 2, ..settings(&spec) }, "seed"),
        ] {
            let message = check(&other);
            assert!(message.contains(what) && message.contains("--out"), "{what}: {message}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn generator_cost_is_cpu_time_per_operation() {
        let env = stepping_env();
        let (load, until) = null_load(&env);
        let operations = run_null_load(&env, &load, until).await;
        assert!(operations > 100, "{operations}");
        let cost = generator_cost(operations * 4, operations);
        assert_eq!(cost, Generator { cpu_us_per_op: 4.0, ops_per_s: 250_000.0 });
        assert_eq!(generator_cost(0, operations), Generator::default());
        assert!(generator(&env).await.is_some());
    }
}
