//! Measures what a write costs the busiest node as nodes are added, beside etcd with as many members.
//!
//! Why it exists: nodes on one machine share its processors, so their throughput cannot grow with their number. The
//! CPU time of the busiest node for a write shows what would limit separate machines.
//!
//! Promises: only one cluster runs at a time; Tetrarch has its default groups, and plain HTTP/1.1 clients at all
//! nodes; written keys are verified.

use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;

use super::etcd::clusters::{EtcdApi, GROUPS, PLAIN, StoreCluster, TetrarchCluster, options};
use super::etcd::members::{EtcdCluster, check_program};
use super::etcd::table::Spread;
use crate::fast_load::driver::{Load, check, phase};
use crate::fast_load::expected_values::ExpectedValues;
use crate::progress::{Progress, ProgressEvent};
use crate::resource_usage::{self, cpu_us};
use crate::results::{Build, Machine};
use crate::stats::ratio;
use crate::test_cluster::TestClusterOptions;
use tetrarch_runtime::{Env, boxed};

/// The callers for each node: with a fixed total, batches would shrink as nodes are added.
pub const CALLERS_PER_NODE: u64 = 85;
const KEYS: u64 = 100_000;
const VALUE_BYTES: usize = 128;
const WARMUP_MAX: Duration = Duration::from_secs(2);

/// The settings of the measurement.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The path of etcd; `None` to measure Tetrarch alone.
    pub etcd: Option<PathBuf>,
    /// The sizes of the clusters.
    pub nodes: Vec<u64>,
    /// How often each cluster is measured.
    pub rounds: usize,
    /// The duration of each load.
    pub duration: Duration,
    /// The directory for the nodes' data.
    pub root: PathBuf,
    /// The command line, for the report.
    pub command: String,
}

/// The figures of one store with one number of nodes.
#[derive(Clone, Debug, Serialize)]
pub struct ScaleRow {
    /// `tetrarch` or `etcd`.
    pub store: &'static str,
    /// The number of nodes.
    pub nodes: u64,
    /// The CPU time of the busiest node for a PUT, in microseconds.
    pub busiest_us: Spread,
    /// PUTs per second, with all nodes on this machine.
    pub put_per_s: Spread,
}

/// The results.
#[derive(Clone, Debug, Serialize)]
pub struct ScaleReport {
    /// The machine.
    pub machine: Machine,
    /// The program.
    pub build: Build,
    /// The command line that repeats it.
    pub command: String,
    /// The figures, by store and size.
    pub rows: Vec<ScaleRow>,
    /// The number of PUTs that failed.
    pub failed: u64,
    /// The number of keys without their acknowledged value.
    pub wrong: u64,
}

/// Measures all clusters in turn, round after round.
///
/// # Errors
///
/// When a cluster does not start.
#[boxed]
pub async fn measure(
    settings: &Settings,
    env: &Env,
    progress: &dyn Progress,
) -> Result<ScaleReport, String> {
    std::fs::create_dir_all(&settings.root)
        .map_err(|error| format!("{}: {error}", settings.root.display()))?;
    let mut stores = vec![("tetrarch", None)];
    if let Some(program) = &settings.etcd {
        check_program(program).await?;
        stores.push(("etcd", Some(program)));
    }
    let mut report = ScaleReport {
        machine: resource_usage::machine(&settings.root),
        build: resource_usage::build(),
        command: settings.command.clone(),
        rows: Vec::new(),
        failed: 0,
        wrong: 0,
    };
    for round in 1..=settings.rounds {
        for &nodes in &settings.nodes {
            for &(store, program) in &stores {
                progress.on_event(ProgressEvent::Step(format!(
                    "round {round}: {store}, {nodes} nodes"
                )));
                let root = settings.root.join(format!("{store}-{nodes}"));
                let cluster: Box<dyn StoreCluster> = if let Some(program) = program {
                    Box::new(EtcdCluster::start(program, nodes, root, EtcdApi::Grpc, env).await?)
                } else {
                    let options =
                        TestClusterOptions { nodes, groups: None, ..options(root, GROUPS) };
                    let cluster = TetrarchCluster::with_options(options, PLAIN, env).await?;
                    cluster.wait_for_preferred_leaders().await?;
                    Box::new(cluster)
                };
                let figures =
                    load(&*cluster, CALLERS_PER_NODE * nodes, settings.duration, env, &mut report)
                        .await;
                cluster.stop().await;
                report.add(store, nodes, figures?);
            }
        }
    }
    report.rows.sort_by_key(|row| (row.store != "tetrarch", row.nodes));
    Ok(report)
}

/// Returns the CPU time of the busiest node for a PUT, and the PUTs per second.
async fn load(
    cluster: &dyn StoreCluster,
    callers: u64,
    duration: Duration,
    env: &Env,
    report: &mut ScaleReport,
) -> Result<(Option<f64>, f64), String> {
    let (pids, expected) = (cluster.pids().await, ExpectedValues::new("scale/", KEYS, VALUE_BYTES));
    let connections = cluster.connections(callers).await?;
    let run = |duration| {
        let load = Load::Closed { callers, puts: 100, duration };
        phase(env, std::sync::Arc::clone(&connections), &expected, &pids, load)
    };
    let used = || pids.iter().map(|pid| cpu_us(&pid.to_string())).collect::<Vec<_>>();
    run(duration.min(WARMUP_MAX)).await;
    let before = used();
    let result = run(duration).await;
    let busiest = used()
        .into_iter()
        .zip(before)
        .filter_map(|(after, before)| after?.checked_sub(before?))
        .max();
    report.failed += result.failed();
    report.wrong += check(&*cluster.target(), &expected).await?.wrong;
    Ok((busiest.map(|us| ratio(us, result.operations.ok)), result.per_second()))
}

impl ScaleReport {
    fn add(
        &mut self,
        store: &'static str,
        nodes: u64,
        (busiest_us, put_per_s): (Option<f64>, f64),
    ) {
        let known = self.rows.iter().position(|row| (row.store, row.nodes) == (store, nodes));
        let (mut busiest, mut rates) = known
            .map(|at| self.rows.remove(at))
            .map_or_else(Default::default, |row| (row.busiest_us.values, row.put_per_s.values));
        busiest.push(busiest_us);
        rates.push(Some(put_per_s));
        self.rows.push(ScaleRow {
            store,
            nodes,
            busiest_us: Spread::of(busiest),
            put_per_s: Spread::of(rates),
        });
    }
}

impl ScaleRow {
    /// Returns the PUTs per second that would fill one core of the busiest node: a projection to separate machines.
    pub fn projected_per_s(&self) -> Option<f64> {
        self.busiest_us.median.filter(|us| *us > 0.0).map(|us| 1e6 / us)
    }
}
