//! Measures how Tetrarch scales with the number of groups, the size of values, the number of
//! connections, and the number of keys.
//!
//! ```text
//!   a row:  three new nodes --> fill --> PUTs --> GETs --> verify --> removed
//! ```
//!
//! Why it exists: results for one size do not hold for another. Each row changes one size and keeps
//! the defaults of the others, so that a drop in performance has one cause.
//!
//! Promises: each row has its own nodes; all reads are compared with the acknowledged writes, and a
//! sample is verified at the end. Relies on: [`super::filled_cluster`] for nodes and loads.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::etcd::clusters::GROUPS;
use super::filled_cluster::{FilledCluster, LoadResult, RowSettings};
use crate::fast_load::driver::Load;
use crate::fast_load::tetrarch::{ClientBehaviour, HTTP2_BY_DEFAULT};
use crate::limits::BENCH_HTTP2_VALUE_BYTES_MAX;
use crate::progress::{Progress, ProgressEvent};
use crate::resource_usage::{self, ResourceCounters};
use crate::results::{Build, Machine};
use tetrarch_local_cluster::Protection;
use tetrarch_runtime::{Env, boxed};

/// The version of the format.
pub const VERSION: u32 = 1;

/// The maximum total size of the values of a row whose value size grows.
const DATA_BYTES: u64 = 256 * 1024 * 1024;

/// The time until nodes have finished the work that follows filling.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The size that grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Axis {
    /// The number of groups of the namespace.
    Groups,
    /// The length of a value.
    Values,
    /// The number of connections, over all nodes.
    Connections,
    /// The number of keys.
    Keys,
}

impl Axis {
    /// All axes.
    pub const ALL: [Self; 4] = [Self::Groups, Self::Values, Self::Connections, Self::Keys];

    /// Returns its name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Groups => "groups",
            Self::Values => "values",
            Self::Connections => "connections",
            Self::Keys => "keys",
        }
    }

    /// Returns the sizes that are measured.
    const fn sizes(self, quick: bool) -> &'static [u64] {
        match (self, quick) {
            (Self::Groups, false) => &[GROUPS, 6, 24, 100, 1_000],
            (Self::Groups, true) => &[GROUPS, 100],
            (Self::Values, false) => &[16, 128, 1_024, 16_384, 131_072, 1_048_576],
            (Self::Values, true) => &[16, 1_024, 65_536],
            (Self::Connections, false) => &[1, 4, 16, 64, 256, 1_000, 4_000],
            (Self::Connections, true) => &[1, 64, 1_000],
            (Self::Keys, false) => &[10_000, 100_000, 1_000_000, 10_000_000],
            (Self::Keys, true) => &[10_000, 100_000],
        }
    }
}

/// The settings of the measurement.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The sizes that grow, one after the other.
    pub axes: Vec<Axis>,
    /// Whether to measure fewer sizes.
    pub quick: bool,
    /// The duration of a load.
    pub seconds: Duration,
    /// The maximum number of keys of a row.
    pub keys_max: u64,
    /// The directory for the nodes' data.
    pub root: PathBuf,
    /// The command line, for the report.
    pub command: String,
}

/// One row.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// The size that grows.
    pub axis: String,
    /// The sizes of the row.
    pub size: RowSettings,
    /// Keys per second while it was filled, by batches.
    pub fill_per_second: f64,
    /// The results of a load of PUTs.
    pub put: LoadResult,
    /// The results of a load of linearizable GETs.
    pub get: LoadResult,
    /// The memory of the largest node after both, in MiB.
    pub rss_mib: Option<f64>,
    /// The number of verified keys.
    pub checked: u64,
    /// Reads that did not return the acknowledged value.
    pub wrong: u64,
}

/// The report with all rows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct GrowthReport {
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
    /// Remarks for the reader.
    pub remarks: Vec<String>,
    /// The rows.
    pub rows: Vec<Row>,
}

/// Returns the default sizes, with one of them changed.
fn row_settings(axis: Axis, to: u64, settings: &Settings) -> RowSettings {
    let default_keys = if settings.quick { 20_000 } else { 100_000 };
    let mut row_settings =
        RowSettings { groups: GROUPS, value_bytes: 128, connections: 256, keys: default_keys };
    match axis {
        Axis::Groups => row_settings.groups = to,
        Axis::Values => {
            row_settings.value_bytes = usize::try_from(to).unwrap_or(usize::MAX);
            row_settings.keys = row_settings.keys.min(DATA_BYTES / to.max(1));
        }
        Axis::Connections => row_settings.connections = to,
        Axis::Keys => row_settings.keys = to,
    }
    row_settings.keys = row_settings.keys.min(settings.keys_max);
    // With fewer than four keys for each caller, the callers would block each other.
    row_settings.connections = row_settings.connections.min(row_settings.keys / 4).max(1);
    row_settings
}

fn sizes(settings: &Settings) -> Vec<(Axis, RowSettings)> {
    let mut all: Vec<(Axis, RowSettings)> = Vec::new();
    for axis in &settings.axes {
        for to in axis.sizes(settings.quick) {
            let row = (*axis, row_settings(*axis, *to, settings));
            // Rows that a limit has made equal are measured once.
            if !all.contains(&row) {
                all.push(row);
            }
        }
    }
    all
}

/// Measures all rows.
///
/// # Errors
///
/// When nodes do not start.
#[boxed]
pub async fn measure(
    settings: &Settings,
    env: &Env,
    progress: &dyn Progress,
) -> Result<GrowthReport, String> {
    std::fs::create_dir_all(&settings.root)
        .map_err(|error| format!("{}: {error}", settings.root.display()))?;
    let mut report = GrowthReport {
        version: VERSION,
        machine: resource_usage::machine(&settings.root),
        build: resource_usage::build(),
        command: settings.command.clone(),
        started_ms: env.clock.wall_ms(),
        remarks: vec![
            "Three nodes and the load generator on one machine; every acknowledged write is synced.".to_owned(),
            format!(
                "Each row: fresh nodes, {} s of PUTs and as many of GETs; clients contact the leaders directly.",
                settings.seconds.as_secs_f64()
            ),
        ],
        rows: Vec::new(),
    };
    let sizes = sizes(settings);
    let all = sizes.len();
    for (number, (axis, row_settings)) in (1..).zip(sizes) {
        progress.on_event(ProgressEvent::Step(format!(
            "{number}/{all} {}: {row_settings:?}",
            axis.name()
        )));
        let root = settings.root.join(format!("growth-{number}"));
        let row = row(settings, env, axis, row_settings, root).await?;
        let of = |what: &str, result: &LoadResult| {
            (result.failed > 0).then(|| {
                let why = result.why.as_deref().unwrap_or("no reason given");
                format!("{} {row_settings:?}: {} {what}s failed: {why}", axis.name(), result.failed)
            })
        };
        for remark in [of("PUT", &row.put), of("GET", &row.get)].into_iter().flatten() {
            progress.on_event(ProgressEvent::Remark(remark.clone()));
            report.remarks.push(remark);
        }
        report.rows.push(row);
    }
    if let Some(failure) = env.tasks.failure() {
        return Err(format!("the load generator failed: {failure}"));
    }
    Ok(report)
}

async fn row(
    settings: &Settings,
    env: &Env,
    axis: Axis,
    row_settings: RowSettings,
    root: PathBuf,
) -> Result<Row, String> {
    let http2 = HTTP2_BY_DEFAULT && row_settings.value_bytes <= BENCH_HTTP2_VALUE_BYTES_MAX;
    let behaviour = ClientBehaviour { pinned: false, idempotency_keys: false, http2 };
    let cluster =
        FilledCluster::start(root, row_settings, behaviour, Protection::default(), env).await?;
    sleep(SETTLE_TIME).await;
    let (duration, warmup) = (settings.seconds, settings.seconds.min(Duration::from_secs(2)));
    let mut wrong = 0;
    let mut figures = Vec::new();
    for puts in [100, 0] {
        wrong += cluster
            .run(
                Duration::ZERO,
                Load::Closed { callers: row_settings.connections, puts, duration: warmup },
            )
            .await?
            .wrong;
        let result = cluster
            .run(Duration::ZERO, Load::Closed { callers: row_settings.connections, puts, duration })
            .await?;
        wrong += result.wrong;
        figures.push(LoadResult::of(&result));
    }
    let rss = ResourceCounters::read(&[], cluster.pids()).await.rss_kib.into_iter().max();
    #[allow(clippy::cast_precision_loss, reason = "a figure for display needs no more digits")]
    let rss_mib = rss.map(|kib| kib as f64 / 1_024.0);
    let fill_per_second = cluster.fill_per_second();
    let sample = cluster.verify_and_stop().await?;
    let mut figures = figures.into_iter();
    Ok(Row {
        axis: axis.name().to_owned(),
        size: row_settings,
        fill_per_second,
        put: figures.next().unwrap_or_default(),
        get: figures.next().unwrap_or_default(),
        rss_mib,
        checked: sample.checked,
        wrong: wrong + sample.wrong,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(axes: &[Axis], keys_max: u64) -> Settings {
        let (root, seconds) = (PathBuf::new(), Duration::from_secs(1));
        let command = String::new();
        Settings { axes: axes.to_vec(), quick: false, seconds, keys_max, root, command }
    }

    #[test]
    fn rows_vary_one_size_within_bounds() {
        let all = sizes(&settings(&Axis::ALL, 10_000_000));
        assert_eq!(all.len(), 5 + 6 + 7 + 4);
        for (axis, row_settings) in &all {
            assert!(row_settings.groups == GROUPS || *axis == Axis::Groups);
            assert!(
                row_settings.keys >= row_settings.connections * 4 || row_settings.connections == 1,
                "{row_settings:?}"
            );
            let bytes = row_settings.keys * u64::try_from(row_settings.value_bytes).unwrap();
            assert!(*axis != Axis::Values || bytes <= DATA_BYTES);
        }
        // A bound on the keys makes the last ones the same.
        let keys = sizes(&settings(&[Axis::Keys], 500_000));
        assert_eq!(
            keys.iter().map(|(_, row_settings)| row_settings.keys).collect::<Vec<_>>(),
            [10_000, 100_000, 500_000]
        );
    }
}
