//! Measures what the distance between three sites costs: latency at each site, and throughput on hot keys.
//!
//! Promises: each phase gets new nodes with default settings, and only one cluster runs at a time. Clients use HTTP/1.1
//! and the node of their site, and never retry. Another binary gets the same load, in turn with this one.

mod loads;

use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;

use self::loads::{Figure, Sites};
use super::etcd::clusters::{GROUPS, PLAIN, StoreCluster, TetrarchCluster, options};
use super::etcd::table::Spread;
use crate::progress::{Progress, ProgressEvent};
use crate::resource_usage;
use crate::results::{Build, Machine};
use crate::test_cluster::TestClusterOptions;
use tetrarch_runtime::{Env, boxed};

/// A phase of the measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SitesPhase {
    /// Writes, and linearizable reads beside them.
    Write,
    /// Writes to an idle cluster.
    Idle,
    /// Transactions over two groups, without contention.
    Transaction,
    /// Transactions that all change one key.
    Orders,
    /// Transactions among few keys.
    Transfer,
}

impl SitesPhase {
    /// All phases, in their order.
    pub const ALL: [Self; 5] =
        [Self::Write, Self::Idle, Self::Transaction, Self::Orders, Self::Transfer];

    /// Returns its name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::Idle => "idle",
            Self::Transaction => "transaction",
            Self::Orders => "orders",
            Self::Transfer => "transfer",
        }
    }
}

/// The settings of the measurement.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The server binary to compare with.
    pub other: Option<PathBuf>,
    /// The round-trip time between sites.
    pub rtt: Duration,
    /// The phases.
    pub phases: Vec<SitesPhase>,
    /// How often each phase is measured.
    pub rounds: usize,
    /// The duration of each load.
    pub duration: Duration,
    /// The time without requests before a write to an idle cluster.
    pub idle: Duration,
    /// The directory for the nodes' data.
    pub root: PathBuf,
    /// The command line, for the report.
    pub command: String,
}

/// One figure, with a value for each round.
#[derive(Clone, Debug, Serialize)]
pub struct SitesRow {
    /// Its name.
    pub what: String,
    /// Its unit.
    pub unit: &'static str,
    /// The values of this binary.
    pub ours: Spread,
    /// Those of the other binary; empty without one.
    pub other: Spread,
    /// Their ratios.
    pub ratio: Spread,
}

/// The results.
#[derive(Clone, Debug, Serialize)]
pub struct SitesReport {
    /// The machine.
    pub machine: Machine,
    /// The program.
    pub build: Build,
    /// The command line that repeats it.
    pub command: String,
    /// The figures.
    pub rows: Vec<SitesRow>,
}

/// Measures all phases.
///
/// # Errors
///
/// When a cluster does not start, a request without contention fails, or a read returns a wrong value.
#[boxed(?Send)]
pub async fn measure(
    settings: &Settings,
    env: &Env,
    progress: &dyn Progress,
) -> Result<SitesReport, String> {
    let mut rows = Vec::new();
    for &phase in &settings.phases {
        let (mut ours, mut other) = (Vec::new(), Vec::new());
        for round in 1..=settings.rounds {
            let second = settings.other.as_ref().map(|program| (Some(program), &mut other));
            for (program, rounds) in [(None, &mut ours)].into_iter().chain(second) {
                let name = program.map_or("this binary".into(), |path| path.to_string_lossy());
                let step = format!("{}, round {round}, {name}", phase.name());
                progress.on_event(ProgressEvent::Step(step.clone()));
                let figures = measure_phase(settings, phase, program.cloned(), env).await;
                rounds.push(figures.map_err(|why| format!("{step}: {why}"))?);
            }
        }
        for (at, figure) in ours.first().into_iter().flatten().enumerate() {
            let [ours, other] = [&ours, &other].map(|rounds| {
                Spread::of(rounds.iter().map(|figures| figures.get(at)?.value).collect())
            });
            let ratio = ours.divided_by(&other);
            rows.push(SitesRow {
                what: figure.what.clone(),
                unit: figure.unit,
                ours,
                other,
                ratio,
            });
        }
    }
    Ok(SitesReport {
        machine: resource_usage::machine(&settings.root),
        build: resource_usage::build(),
        command: settings.command.clone(),
        rows,
    })
}

async fn measure_phase(
    settings: &Settings,
    phase: SitesPhase,
    program: Option<PathBuf>,
    env: &Env,
) -> Result<Vec<Figure>, String> {
    let options =
        TestClusterOptions { program, rtt: settings.rtt, ..options(settings.root.clone(), GROUPS) };
    let cluster = TetrarchCluster::with_options(options, PLAIN, env).await?;
    let figures = async {
        let sites = Sites::connect(&cluster, settings, env).await?;
        match phase {
            SitesPhase::Write => sites.writes_and_reads().await,
            SitesPhase::Idle => sites.idle_writes().await,
            SitesPhase::Transaction => sites.transactions().await,
            SitesPhase::Orders => sites.orders().await,
            SitesPhase::Transfer => sites.transfers().await,
        }
    };
    let figures = figures.await;
    Box::new(cluster).stop().await;
    env.tasks
        .failure()
        .map_or(figures, |failure| Err(format!("the load generator failed: {failure}")))
}
