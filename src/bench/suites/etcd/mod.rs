//! Compares Tetrarch with etcd: the same load on local nodes of each, in turn.
//!
//! ```text
//!   pair 1: Tetrarch, etcd | pair 2: Tetrarch, etcd | ...
//!   each: idle | 1 writer | 256 writers | open load | 256 readers | batches | transfers
//!         | scans | renewals | locks | watches | fill | verify | kill -9
//!   then new nodes for each further fault, and for the overload
//! ```
//!
//! Why it exists: a comparison of two stores holds only for one machine, one load and one
//! durability; so both are measured here, with the same load, one after the other, often enough to
//! show the spread.
//!
//! Promises: only one cluster runs at a time; written keys are verified on both; the order of
//! phases, keys and values is the same. Each complete pair is stored, and a command with the same
//! settings continues after it. Relies on: [`clusters`] for the two clusters, [`crate::fast_load`]
//! for the load.

mod application_clients;
mod application_phases;
pub mod clusters;
pub mod costs;
mod failover_gap;
mod fault_phases;
mod load_phases;
pub(crate) mod members;
pub mod settings;
mod stress_phases;
pub mod table;

use std::path::PathBuf;
use std::time::Duration;

use tokio::time::sleep;

use self::clusters::{EtcdApi, StoreCluster, TetrarchCluster, options};
use self::load_phases::LoadPhases;
use self::members::EtcdCluster;
use self::settings::{ComparisonPhase, ComparisonSettings};
use self::stress_phases::Store;
use self::table::{Measured, Pair, PeerReport, VERSION, table};
use crate::fast_load::driver::{SampleCheck, check, total_cpu_us};
use crate::fast_load::expected_values::ExpectedValues;
use crate::fast_load::tetrarch::ClientBehaviour;
use crate::limits::{BENCH_HTTP2_CONNECTIONS, BENCH_PEER_TXN_OPS_MAX};
use crate::progress::{Progress, ProgressEvent};
use crate::resource_usage;
use crate::results::FILE;
use crate::results_file::{ResultsFileError, read_report, write_report};
use crate::test_cluster::TestClusterOptions;
use tetrarch_local_cluster::processors_of_node;
use tetrarch_runtime::{Env, boxed};

/// The number of connections of the heaviest phases, over all nodes.
const CONNECTIONS: u64 = 256;

/// The number of writes in a batch, if the store accepts so many.
const BATCH: u64 = 128;

/// The number of concurrent batches.
const BATCHES: u64 = 32;

/// The time until nodes have finished the work that follows their start.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// The settings of the comparison.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The path of the etcd program.
    pub program: PathBuf,
    /// The number of pairs of measurements.
    pub pairs: usize,
    /// The conditions of the measurement.
    pub conditions: ComparisonSettings,
    /// The output directory.
    pub out: PathBuf,
    /// The directory for the nodes' data.
    pub root: PathBuf,
    /// The command line, for the report.
    pub command: String,
}

/// Returns the report to continue: that of the output directory, or one without pairs.
///
/// # Errors
///
/// When the stored report was measured under other conditions, or the file is no report.
pub fn begin(settings: &Settings, env: &Env) -> Result<PeerReport, ResultsFileError> {
    let Some(report) = read_report::<PeerReport>(&settings.out)? else {
        // Directories that cannot be written are detected now, not after the first pair.
        for dir in [&settings.out, &settings.root] {
            std::fs::create_dir_all(dir)
                .map_err(|source| ResultsFileError::Output { path: dir.clone(), source })?;
        }
        return Ok(empty_report(settings, env));
    };
    let other_build = (report.build != resource_usage::build()).then_some("build");
    match other_build.or_else(|| report.conditions.differs(&settings.conditions)) {
        Some(what) => Err(mismatch(settings, what)),
        None => Ok(report),
    }
}

/// The stored pairs cannot be combined with new ones.
fn mismatch(settings: &Settings, what: &'static str) -> ResultsFileError {
    ResultsFileError::Other { path: settings.out.join(FILE), name: "pairs".to_owned(), what }
}

/// Measures the missing pairs of Tetrarch and etcd. Each complete pair is added to the report, here
/// and in the output directory; an incomplete pair is dropped.
///
/// # Errors
///
/// When a cluster does not start, or results cannot be stored.
#[boxed(?Send)]
pub async fn compare(
    report: &mut PeerReport,
    settings: &Settings,
    env: &Env,
    progress: &dyn Progress,
) -> Result<(), String> {
    if report.pairs.len() < settings.pairs {
        members::check_program(&settings.program).await?;
    }
    let bench = Bench { settings, env, progress };
    while report.pairs.len() < settings.pairs {
        let number = report.pairs.len() + 1;
        let mut next = report.clone();
        let ours = bench.tetrarch(number, &mut next).await?;
        let peer = bench.etcd(number, &mut next).await?;
        append_pair(report, next, Pair { ours, peer }, settings)
            .map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Adds a pair to the report.
fn append_pair(
    report: &mut PeerReport,
    mut next: PeerReport,
    pair: Pair,
    settings: &Settings,
) -> Result<(), ResultsFileError> {
    if !report.pairs.is_empty() && next.peer != report.peer {
        return Err(mismatch(settings, "release of the peer"));
    }
    next.pairs.push(pair);
    next.rows = table(&next.pairs, next.conditions.rate);
    write_report(&settings.out, &next)?;
    *report = next;
    Ok(())
}

/// Creates a report without pairs.
fn empty_report(settings: &Settings, env: &Env) -> PeerReport {
    let load = &settings.conditions;
    let destination = if load.pinned { "only the node of their site" } else { "leaders directly" };
    let connections = match load.http2 {
        true => {
            format!("{BENCH_HTTP2_CONNECTIONS} HTTP/2 connections from each thread to each node")
        }
        false => "an HTTP/1.1 connection each".to_owned(),
    };
    PeerReport {
        version: VERSION,
        machine: resource_usage::machine(&settings.root),
        build: resource_usage::build(),
        command: settings.command.clone(),
        conditions: load.clone(),
        started_ms: env.clock.wall_ms(),
        remarks: vec![
            "Both sync every acknowledged write to the same disk; each runs alone, in turn with the other."
                .to_owned(),
            format!(
                "Each node of both stores uses {} CPU cores (GOMAXPROCS, \
                 TETRARCH_WORKER_THREADS).",
                processors_of_node(load.nodes())
            ),
            "The load generator runs on the same machine as the nodes, and competes with them for CPU."
                .to_owned(),
            format!(
                "Tetrarch's clients contact {destination}, with {connections}; etcd's are spread over its members, with \
                 {BENCH_HTTP2_CONNECTIONS} such connections from each thread to each. Both use the cheapest requests \
             that the API allows."
            ),
            "Plain clients have an HTTP/1.1 connection each, to any node. They are compared with etcd's gRPC clients too."
                .to_owned(),
            "Scans, renewals, locks and watches use plain clients. CPU is that of all nodes together.".to_owned(),
            fault_phases::remark(),
            stress_phases::remark(load.sick_duration()),
            "No PUT carries an idempotency key: etcd has none.".to_owned(),
            "A transfer adds to two numbers, which etcd cannot do. In the rows of real transfers its clients read, compare \
             and retry, and all balances are checked; in the other rows they send two blind puts.".to_owned(),
            format!(
                "A batch is one request with {BATCH} PUTs; for etcd, a transaction, which accepts at most \
                 {BENCH_PEER_TXN_OPS_MAX} by default."
            ),
            format!(
                "{} nodes, {} keys of {} bytes, {} groups, {} s per phase.",
                load.nodes(),
                load.keys,
                load.value_bytes,
                load.groups,
                load.duration.as_secs_f64()
            ),
        ],
        ..PeerReport::default()
    }
}

struct Bench<'a> {
    settings: &'a Settings,
    env: &'a Env,
    progress: &'a dyn Progress,
}

impl Bench<'_> {
    fn report_step(&self, what: String) {
        self.progress.on_event(ProgressEvent::Step(what));
    }

    /// Adds the keys that were read back to the report, and names the store and phase of what went wrong.
    fn count_read_back(
        &self,
        name: &str,
        read: Result<SampleCheck, String>,
        report: &mut PeerReport,
    ) -> Result<(), String> {
        let SampleCheck { checked, wrong } = read.map_err(|error| {
            let root = self.settings.root.display();
            format!("{name}: {error}. The node may have exited; the logs are in {root}")
        })?;
        report.checked += checked;
        report.count_wrong(name, wrong);
        Ok(())
    }

    async fn tetrarch(&self, pair: usize, report: &mut PeerReport) -> Result<Measured, String> {
        let name = format!("pair {pair}, tetrarch");
        self.report_step(format!("{name}: starting"));
        let load = &self.settings.conditions;
        let start = |groups: u64| {
            let root = self.settings.root.join(format!("tetrarch-{pair}-{groups}"));
            // Without idempotency keys, since etcd's calls have none either.
            let behaviour =
                ClientBehaviour { pinned: load.pinned, idempotency_keys: false, http2: load.http2 };
            let options = TestClusterOptions { nodes: load.nodes(), ..options(root, groups) };
            TetrarchCluster::with_options(options, behaviour, self.env)
        };
        let cluster = Box::new(start(load.groups).await?);
        let mut measured = self.measure(&name, cluster, report).await?;
        if load.many_groups > 0 && load.includes(ComparisonPhase::Idle) {
            self.report_step(format!("{name}: idle with {} groups", load.many_groups));
            let cluster: Box<dyn StoreCluster> = Box::new(start(load.many_groups).await?);
            measured.idle_many = self.idle(&*cluster).await;
            cluster.stop().await;
        }
        self.tetrarch_faults(&name, pair, &mut measured).await?;
        Box::pin(self.stress(&name, Store::Tetrarch, &mut measured, report)).await?;
        Ok(measured)
    }

    async fn etcd(&self, pair: usize, report: &mut PeerReport) -> Result<Measured, String> {
        let name = format!("pair {pair}, etcd");
        self.report_step(format!("{name}: starting"));
        let root = self.settings.root.join(format!("etcd-{pair}"));
        let (api, nodes) = (self.settings.conditions.api, self.settings.conditions.nodes());
        let cluster =
            EtcdCluster::start(&self.settings.program, nodes, root, api, self.env).await?;
        let api_name = match api {
            EtcdApi::Grpc => "gRPC",
            EtcdApi::Json => "JSON gateway",
        };
        report.peer = format!("etcd {} ({api_name})", cluster.version);
        let mut measured = self.measure(&name, Box::new(cluster), report).await?;
        self.etcd_faults(&name, pair, &mut measured).await?;
        Box::pin(self.stress(&name, Store::Etcd, &mut measured, report)).await?;
        Ok(measured)
    }

    /// Returns the CPU load of idle nodes, in percent of a core.
    async fn idle(&self, cluster: &dyn StoreCluster) -> Option<f64> {
        let pids = cluster.pids().await;
        sleep(SETTLE_TIME).await;
        let (began, before) = (self.env.clock.now(), total_cpu_us(&pids)?);
        sleep(self.settings.conditions.duration.max(Duration::from_secs(4))).await;
        let took = self.env.clock.now().since(began).as_secs_f64();
        let used = Duration::from_micros(total_cpu_us(&pids)?.checked_sub(before)?);
        Some(used.as_secs_f64() / took * 100.0)
    }

    /// Measures all selected phases of one cluster.
    async fn measure(
        &self,
        name: &str,
        mut cluster: Box<dyn StoreCluster>,
        report: &mut PeerReport,
    ) -> Result<Measured, String> {
        let conditions = &self.settings.conditions;
        let pids = cluster.pids().await;
        let expected = ExpectedValues::new("peer/", conditions.keys, conditions.value_bytes);
        let mut measured = Measured::default();
        if conditions.includes(ComparisonPhase::Idle) {
            self.report_step(format!("{name}: idle"));
            measured.idle = self.idle(&*cluster).await;
        }
        let load =
            LoadPhases { bench: self, name, cluster: &*cluster, expected: &expected, pids: &pids };
        load.run(&mut measured, report).await?;
        self.report_step(format!("{name}: reading back"));
        self.count_read_back(name, check(&*cluster.target(), &expected).await, report)?;
        if conditions.includes(ComparisonPhase::Kill) {
            self.kill(name, &mut *cluster, &mut measured).await?;
        }
        cluster.stop().await;
        if let Some(failure) = self.env.tasks.failure() {
            return Err(format!("the load generator failed: {failure}"));
        }
        Ok(measured)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(out: &std::path::Path) -> Settings {
        let conditions = ComparisonSettings {
            duration: Duration::from_millis(2_500),
            rate: 10_000.0 / 3.0,
            keys: 1_000,
            value_bytes: 128,
            groups: 24,
            phases: vec![ComparisonPhase::Put, ComparisonPhase::Kill],
            ..ComparisonSettings::default()
        };
        Settings {
            // A program that starts, whether or not etcd is installed.
            program: "true".into(),
            pairs: 3,
            conditions,
            out: out.to_owned(),
            root: out.join("nodes"),
            command: "x".to_owned(),
        }
    }

    fn pair(put_per_s: f64) -> Pair {
        let measured = |put_per_s| Measured { put_per_s: Some(put_per_s), ..Measured::default() };
        Pair { ours: measured(put_per_s), peer: measured(100.0) }
    }

    /// A report that has one pair, as it was kept.
    fn stored_report(settings: &Settings) -> PeerReport {
        let mut report = begin(settings, &Env::tokio()).unwrap();
        let next = PeerReport { peer: "etcd 1".into(), checked: 7, ..report.clone() };
        append_pair(&mut report, next, pair(200.0), settings).unwrap();
        report
    }

    #[test]
    fn comparison_continues_after_complete_pairs() {
        let dir = tempfile::tempdir().unwrap();
        let (settings, env) = (settings(dir.path()), Env::tokio());
        let first = stored_report(&settings);
        // Another command begins with what the first one has left, all of it.
        let mut report = begin(&settings, &env).unwrap();
        assert_eq!((report.pairs.clone(), report.checked), (first.pairs, 7));
        let next = PeerReport { checked: 9, ..report.clone() };
        append_pair(&mut report, next, pair(400.0), &settings).unwrap();
        let again = begin(&settings, &env).unwrap();
        assert_eq!((again.pairs.len(), again.checked), (2, 9));
        assert_eq!(again.rows[0].ratio.as_ref().unwrap().median, Some(3.0));
    }

    #[tokio::test]
    async fn complete_pairs_are_kept_and_not_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = settings(dir.path());
        let (mut report, env) = (stored_report(&settings), Env::tokio());
        let progress = crate::progress::NoProgress;
        settings.pairs = 1;
        compare(&mut report, &settings, &env, &progress).await.unwrap();
        // A pair more, which has nowhere to run.
        settings.pairs = 2;
        settings.root = dir.path().join(FILE);
        compare(&mut report, &settings, &env, &progress).await.unwrap_err();
        assert_eq!(report.pairs.len(), 1);
        assert_eq!(begin(&settings, &env).unwrap().pairs, report.pairs);
    }

    #[test]
    fn pairs_with_other_settings_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let (settings, env) = (settings(dir.path()), Env::tokio());
        let mut report = stored_report(&settings);
        let same = &settings.conditions;
        for (conditions, what) in [
            (ComparisonSettings { api: EtcdApi::Json, ..same.clone() }, "interface"),
            (ComparisonSettings { duration: same.duration * 2, ..same.clone() }, "duration"),
            (ComparisonSettings { sick_duration: Some(same.duration), ..same.clone() }, "sickness"),
            (ComparisonSettings { rate: 3_333.0, ..same.clone() }, "rate"),
            (ComparisonSettings { keys: 9, ..same.clone() }, "keys"),
            (ComparisonSettings { value_bytes: 9, ..same.clone() }, "values"),
            (ComparisonSettings { nodes: Some(9), ..same.clone() }, "number of nodes"),
            (ComparisonSettings { groups: 9, ..same.clone() }, "number of groups"),
            (ComparisonSettings { many_groups: 9, ..same.clone() }, "many groups"),
            (ComparisonSettings { pinned: true, ..same.clone() }, "leaders"),
            (ComparisonSettings { http2: true, ..same.clone() }, "HTTP"),
            (ComparisonSettings { phases: vec![ComparisonPhase::Put], ..same.clone() }, "phases"),
        ] {
            let other = Settings { conditions, ..settings.clone() };
            let message = begin(&other, &env).unwrap_err().to_string();
            assert!(message.contains(what) && message.contains("--out"), "{what}: {message}");
        }
        // Known only when it runs.
        let next = PeerReport { peer: "etcd 2".into(), ..report.clone() };
        let message = append_pair(&mut report, next, pair(1.0), &settings).unwrap_err().to_string();
        assert!(message.contains("release of the peer"), "{message}");
        let before = report.pairs.clone();
        report.build.version = "0".into();
        write_report(&settings.out, &report).unwrap();
        assert!(begin(&settings, &env).unwrap_err().to_string().contains("build"));
        assert_eq!(read_report::<PeerReport>(&settings.out).unwrap().unwrap().pairs, before);
    }
}
