//! Measures what tokens and TLS cost: the same loads on clusters with neither, with one, and with
//! both.
//!
//! ```text
//!   four clusters;  a round:  plain --> token --> TLS --> TLS and token, each PUTs, then GETs
//! ```
//!
//! Why it exists: the speed of a machine changes while it is measured, so only loads that follow each
//! other closely can be compared.
//!
//! Promises: a ratio is the median of the ratios of all rounds. All clusters run until the end, and
//! the report says how much CPU the idle ones used. The load generator decrypts and encrypts on the
//! same machine; its CPU time is reported too. Relies on: [`super::filled_cluster`] for nodes and
//! loads.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::etcd::clusters::GROUPS;
use super::etcd::table::Spread;
use super::filled_cluster::{FilledCluster, LoadResult, RowSettings};
use crate::fast_load::driver::{Load, total_cpu_us};
use crate::fast_load::tetrarch::ClientBehaviour;
use crate::progress::{Progress, ProgressEvent};
use crate::resource_usage;
use crate::results::{Build, Machine};
use tetrarch_local_cluster::Protection;
use tetrarch_runtime::{Env, boxed};

/// The version of the format.
pub const VERSION: u32 = 1;

/// The time until nodes have finished the work that follows filling.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The time before each load counts: connections are established, and caches filled.
const WARMUP: Duration = Duration::from_millis(500);

/// The measured clusters. The ratios are those to the first one.
const CLUSTERS: [(&str, Protection); 4] = [
    ("plain", Protection { tls: false, token: false }),
    ("token", Protection { tls: false, token: true }),
    ("TLS", Protection { tls: true, token: false }),
    ("TLS and token", Protection::FULL),
];

/// The settings of the measurement.
#[derive(Clone, Debug)]
pub struct Settings {
    /// How often each cluster is measured.
    pub rounds: u64,
    /// The duration of a load.
    pub seconds: Duration,
    /// The number of concurrent requests.
    pub connections: u64,
    /// The number of keys.
    pub keys: u64,
    /// The length of a value.
    pub value_bytes: usize,
    /// Whether the callers share connections of HTTP/2, instead of one of HTTP/1.1 for each.
    pub http2: bool,
    /// The directory for the nodes' data.
    pub root: PathBuf,
    /// The command line, for the report.
    pub command: String,
}

/// The results of one kind of load on one cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadSummary {
    /// Operations per second.
    pub per_second: Spread,
    /// The same, divided by that of the plain cluster in the same round.
    pub ratio: Spread,
    /// The CPU time of the three nodes for one operation, in microseconds.
    pub cpu_us: Spread,
    /// The CPU time of the load generator for one operation, in microseconds.
    pub own_us: Spread,
    /// The number of failed operations.
    pub failed: u64,
}

/// The results of one cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Row {
    /// What protects it.
    pub protection: String,
    /// The results of a load of PUTs.
    pub put: LoadSummary,
    /// The results of a load of linearizable GETs.
    pub get: LoadSummary,
    /// Reads that did not return the acknowledged value.
    pub wrong: u64,
}

/// The report with all clusters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SecurityReport {
    /// The version of the format.
    pub version: u32,
    /// The machine.
    pub machine: Machine,
    /// The program.
    pub build: Build,
    /// The command line that repeats it.
    pub command: String,
    /// When it began, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// The greatest CPU load of the idle clusters together during a load, in percent of a core.
    pub idle_cpu_percent: Option<f64>,
    /// Remarks for the reader.
    pub remarks: Vec<String>,
    /// The clusters, the plain one first.
    pub rows: Vec<Row>,
}

/// A cluster and its results, of PUTs and GETs, one for each round.
struct Measured {
    name: &'static str,
    cluster: FilledCluster,
    put: Vec<LoadResult>,
    get: Vec<LoadResult>,
    wrong: u64,
}

/// Measures all clusters in turn.
///
/// # Errors
///
/// When nodes do not start.
#[boxed]
pub async fn measure(
    settings: &Settings,
    env: &Env,
    progress: &dyn Progress,
) -> Result<SecurityReport, String> {
    std::fs::create_dir_all(&settings.root)
        .map_err(|error| format!("{}: {error}", settings.root.display()))?;
    let mut report = SecurityReport {
        version: VERSION,
        machine: resource_usage::machine(&settings.root),
        build: resource_usage::build(),
        command: settings.command.clone(),
        started_ms: env.clock.wall_ms(),
        ..SecurityReport::default()
    };
    let mut all = start(settings, env, progress).await?;
    sleep(SETTLE_TIME).await;
    for round in 1..=settings.rounds {
        for at in 0..all.len() {
            let name = all.get(at).map_or("", |measured| measured.name);
            let step = format!("round {round} of {}: {name}", settings.rounds);
            progress.on_event(ProgressEvent::Step(step));
            let idle: Vec<u32> = (0..)
                .zip(&all)
                .filter(|(other, _)| *other != at)
                .flat_map(|(_, measured)| measured.cluster.pids().to_vec())
                .collect();
            let (began, before) = (env.clock.now(), total_cpu_us(&idle));
            if let Some(measured) = all.get_mut(at) {
                measured.round(settings).await?;
            }
            let took = env.clock.now().since(began).as_secs_f64();
            let used = total_cpu_us(&idle)
                .zip(before)
                .and_then(|(after, before)| after.checked_sub(before));
            let used = used.map(|us| Duration::from_micros(us).as_secs_f64() / took * 100.0);
            report.idle_cpu_percent =
                report.idle_cpu_percent.into_iter().chain(used).reduce(f64::max);
        }
    }
    let plain = all.first().map(|plain| (plain.put.clone(), plain.get.clone())).unwrap_or_default();
    for measured in all {
        let reasons = measured.put.iter().chain(&measured.get).filter_map(|load| load.why.as_ref());
        let name = measured.name;
        report
            .remarks
            .extend(reasons.take(1).map(|why| format!("{name}: some requests failed: {why}")));
        let (put, get) = (summary(&measured.put, &plain.0), summary(&measured.get, &plain.1));
        let wrong = measured.wrong + measured.cluster.verify_and_stop().await?.wrong;
        report.rows.push(Row { protection: name.to_owned(), put, get, wrong });
    }
    match env.tasks.failure() {
        Some(failure) => Err(format!("the load generator failed: {failure}")),
        None => Ok(report),
    }
}

async fn start(
    settings: &Settings,
    env: &Env,
    progress: &dyn Progress,
) -> Result<Vec<Measured>, String> {
    let Settings { connections, keys, value_bytes, http2, .. } = *settings;
    let row_settings = RowSettings { groups: GROUPS, value_bytes, connections, keys };
    let behaviour = ClientBehaviour { pinned: false, idempotency_keys: false, http2 };
    let mut all = Vec::new();
    for (number, (name, protection)) in (1..).zip(CLUSTERS) {
        progress.on_event(ProgressEvent::Step(format!("starting and filling: {name}")));
        let root = settings.root.join(format!("security-{number}"));
        let cluster = FilledCluster::start(root, row_settings, behaviour, protection, env).await?;
        all.push(Measured { name, cluster, put: Vec::new(), get: Vec::new(), wrong: 0 });
    }
    Ok(all)
}

impl Measured {
    async fn round(&mut self, settings: &Settings) -> Result<(), String> {
        for (puts, results) in [(100, &mut self.put), (0, &mut self.get)] {
            let load =
                Load::Closed { callers: settings.connections, puts, duration: settings.seconds };
            let result = self.cluster.run(WARMUP, load).await?;
            self.wrong += result.wrong;
            results.push(LoadResult::of(&result));
        }
        Ok(())
    }
}

/// Summarizes the results of all rounds, with their ratios to the plain cluster's.
fn summary(rounds: &[LoadResult], plain: &[LoadResult]) -> LoadSummary {
    let ratio = |(mine, plain): (&LoadResult, &LoadResult)| {
        (plain.per_second > 0.0).then(|| mine.per_second / plain.per_second)
    };
    LoadSummary {
        per_second: Spread::of(rounds.iter().map(|load| Some(load.per_second)).collect()),
        ratio: Spread::of(rounds.iter().zip(plain).map(ratio).collect()),
        cpu_us: Spread::of(rounds.iter().map(|load| load.cpu_us).collect()),
        own_us: Spread::of(rounds.iter().map(|load| load.own_us).collect()),
        failed: rounds.iter().map(|load| load.failed).sum(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_compare_loads_of_the_same_round() {
        let loads = |speeds: [f64; 3]| {
            speeds.map(|per_second| LoadResult { per_second, ..LoadResult::default() })
        };
        // The machine has half its speed in the second round.
        let summary = summary(&loads([90.0, 45.0, 80.0]), &loads([100.0, 50.0, 100.0]));
        assert_eq!(summary.ratio.median, Some(0.9));
        assert_eq!((summary.ratio.least, summary.ratio.most), (Some(0.8), Some(0.9)));
        assert_eq!(summary.per_second.median, Some(80.0));
    }
}
