//! A new cluster of local nodes that is filled with keys, for the loads of a measurement.
//!
//! Promises: all reads are compared with the acknowledged writes. Relies on:
//! [`super::etcd::clusters`] for the nodes, [`crate::fast_load`] for the load.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::etcd::clusters::{StoreCluster, TetrarchCluster, options};
use crate::fast_load::driver::{Load, PhaseResult, SampleCheck, check, phase_after};
use crate::fast_load::expected_values::ExpectedValues;
use crate::fast_load::tetrarch::ClientBehaviour;
use crate::test_cluster::TestClusterOptions;
use tetrarch_local_cluster::Protection;
use tetrarch_runtime::Env;

/// The maximum size of one request that fills, and of its writes.
const FILL_BYTES: u64 = 512 * 1024;
const FILL_WRITES: u64 = 1_000;

/// The number of callers that fill.
const FILLERS: u64 = 12;

/// The sizes of one row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowSettings {
    /// The number of groups.
    pub groups: u64,
    /// The length of a value.
    pub value_bytes: usize,
    /// The number of connections.
    pub connections: u64,
    /// The number of keys.
    pub keys: u64,
}

/// The results of a load.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadResult {
    /// Operations per second.
    pub per_second: f64,
    /// The median latency in milliseconds.
    pub p50: f64,
    /// The 99th percentile of the latency in milliseconds.
    pub p99: f64,
    /// The CPU time of the three nodes for one operation.
    pub cpu_us: Option<f64>,
    /// The CPU time of the load generator for one operation.
    pub own_us: Option<f64>,
    /// The number of failed operations.
    pub failed: u64,
    /// The reason of the first failure.
    pub why: Option<String>,
}

impl LoadResult {
    /// Returns the figures of a phase.
    pub(super) fn of(result: &PhaseResult) -> Self {
        Self {
            per_second: result.per_second(),
            p50: result.quantile_ms(0.5),
            p99: result.quantile_ms(0.99),
            cpu_us: result.cpu_us_per_op(),
            own_us: result.own_us_per_op(),
            failed: result.failed(),
            why: result.first_error.clone(),
        }
    }
}

/// A running cluster with keys.
#[derive(Debug)]
pub(super) struct FilledCluster {
    cluster: Box<TetrarchCluster>,
    expected: Arc<ExpectedValues>,
    pids: Vec<u32>,
    filled: PhaseResult,
    env: Env,
}

impl FilledCluster {
    /// Starts new nodes and writes all keys.
    pub(super) async fn start(
        root: PathBuf,
        settings: RowSettings,
        behaviour: ClientBehaviour,
        protection: Protection,
        env: &Env,
    ) -> Result<Self, String> {
        let options = TestClusterOptions { protection, ..options(root, settings.groups) };
        Self::with_options(options, settings, behaviour, env).await
    }

    /// Starts nodes with these options and writes all keys.
    pub(super) async fn with_options(
        options: TestClusterOptions,
        settings: RowSettings,
        behaviour: ClientBehaviour,
        env: &Env,
    ) -> Result<Self, String> {
        let cluster = Box::new(TetrarchCluster::with_options(options, behaviour, env).await?);
        let expected = ExpectedValues::new("growth/", settings.keys, settings.value_bytes);
        let pids = cluster.pids().await;
        let bytes = u64::try_from(settings.value_bytes).unwrap_or(u64::MAX);
        let load =
            Load::Fill { callers: FILLERS, size: (FILL_BYTES / bytes).clamp(1, FILL_WRITES) };
        let connections = cluster.connections(load.callers()).await?;
        let filled = phase_after(Duration::ZERO, env, connections, &expected, &pids, load).await;
        let missing = expected.missing().len();
        if missing > 0 {
            let why = filled.first_error.unwrap_or_else(|| "no reason given".to_owned());
            return Err(format!("{missing} keys could not be preloaded: {why}"));
        }
        Ok(Self { cluster, expected, pids, filled, env: env.clone() })
    }

    /// Runs a load, which counts only after a warm-up. The next load continues with other keys, since the
    /// nodes have the recent ones in memory.
    pub(super) async fn run(&self, warmup: Duration, load: Load) -> Result<PhaseResult, String> {
        let connections = self.cluster.connections(load.callers()).await?;
        let result =
            phase_after(warmup, &self.env, connections, &self.expected, &self.pids, load).await;
        self.expected.skip_turns(result.operations.total());
        Ok(result)
    }

    /// Returns the processes of the nodes.
    pub(super) fn pids(&self) -> &[u32] {
        &self.pids
    }

    /// Returns the process with which the first node was started.
    pub(super) fn pid(&self) -> u32 {
        self.pids.first().copied().unwrap_or(0)
    }

    pub(super) fn cluster(&self) -> &TetrarchCluster {
        &self.cluster
    }

    /// Stops the nodes.
    pub(super) async fn stop(self) {
        self.cluster.stop().await;
    }

    /// Returns how many keys a second were written while the cluster was filled.
    pub(super) fn fill_per_second(&self) -> f64 {
        self.filled.per_second()
    }

    /// Verifies a sample of the keys, and stops the nodes.
    pub(super) async fn verify_and_stop(self) -> Result<SampleCheck, String> {
        let sample = check(&*self.cluster.target(), &self.expected).await;
        self.cluster.stop().await;
        sample
    }
}
