//! Measures what keys with a TTL cost, on two single nodes with default settings: one has them, one has plain keys.
//!
//! Promises: the nodes take their PUTs in turn, and the CPU time of each includes its work in the background.
//! A request that fails ends the measurement.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::etcd::clusters::options;
use crate::fault::FaultInjector;
use crate::progress::{Progress, ProgressEvent};
use crate::resource_usage::{self, cpu_us, process_status};
use crate::results::{Build, Machine};
use crate::stats::ratio;
use crate::test_cluster::{TestCluster, TestClusterOptions};
use tetrarch_client::{BatchOp, Client, ClientError, Idempotency, WriteOptions};
use tetrarch_runtime::limits::LEASE_TTL_MIN;
use tetrarch_runtime::{Env, boxed, causes};
use tetrarch_wire::Op;

const NAMESPACE: &str = "default";
const VALUE: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
const DAY: Duration = Duration::from_secs(86_400);

/// The keys of a batch, and the batches in flight.
const BATCH_KEYS: u64 = 1_000;
const BATCHES_AT_ONCE: usize = 8;

/// The PUTs in flight, and the rounds in which the nodes take turns.
const CALLERS: usize = 64;
const ROUNDS: u64 = 5;

/// A node is idle after an interval in which it has used less than a twentieth of a core.
const IDLE_TICK: Duration = Duration::from_millis(500);
const IDLE_CPU_US: u64 = 25_000;
const IDLE_TICKS_MAX: u64 = 240;

/// The pause between two PUTs while keys expire, and the longest wait for their end.
const EXPIRY_TICK: Duration = Duration::from_millis(10);
const EXPIRY_MAX: Duration = Duration::from_secs(3_600);

/// The settings of the measurement.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The keys of each node.
    pub keys: u64,
    /// The directory for the nodes' data.
    pub root: PathBuf,
}

/// What the keys have cost one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Costs {
    /// Its highest resident memory.
    pub peak_mib: f64,
    /// Its CPU time for a key in a batch.
    pub fill_cpu_us: f64,
    /// Its CPU time for a PUT of a new key.
    pub create_cpu_us: f64,
    /// Its CPU time for a PUT that replaces a key.
    pub replace_cpu_us: f64,
}

/// The expiry of keys with one deadline, beside all other keys with a TTL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MassExpiry {
    /// Their number.
    pub keys: u64,
    /// The time from the deadline until all were gone.
    pub seconds: f64,
    /// The PUTs of one caller meanwhile.
    pub puts: usize,
    /// Their p99.
    pub put_p99_ms: f64,
}

/// The results.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TtlReport {
    /// The machine.
    pub machine: Machine,
    /// The program.
    pub build: Build,
    /// The keys of each node.
    pub keys: u64,
    /// The node with plain keys.
    pub plain: Costs,
    /// The node whose keys have a TTL.
    pub with_ttl: Costs,
    /// The expiry at that node.
    pub expiry: MassExpiry,
}

struct Node {
    cluster: TestCluster,
    client: Client,
    pid: u32,
    ttl: Option<Duration>,
    costs: Costs,
}

/// Returns a key. Like the ids of sessions, keys are not written in their order.
fn key(number: u64) -> String {
    format!("session/{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn failed(error: &ClientError) -> String {
    format!("a request has failed: {}", causes(error))
}

/// Runs the measurement.
///
/// # Errors
///
/// When a node does not start, or a request fails.
#[boxed]
pub async fn measure(
    settings: &Settings,
    env: &Env,
    progress: &dyn Progress,
) -> Result<TtlReport, String> {
    let began = |number, name| progress.on_event(ProgressEvent::Began { number, name });
    let (keys, root) = (settings.keys, &settings.root);
    progress.on_event(ProgressEvent::Planned { runs: 4, seconds: 20.0 + ratio(keys, 20_000) });
    let mut plain = Node::start(root.join("plain"), None, env).await?;
    let mut expiring = Node::start(root.join("ttl"), Some(DAY), env).await?;
    let mut fill_time = Duration::ZERO;
    for (number, name, node) in
        [(1, "plain keys", &mut plain), (2, "keys with a TTL", &mut expiring)]
    {
        began(number, name);
        let start = env.clock.now();
        node.costs.fill_cpu_us =
            ratio(node.cpu_us_of(node.fill(0..keys, &|| node.ttl)).await?, keys);
        fill_time = env.clock.now().since(start);
    }
    began(3, "PUTs");
    let puts = keys / 20 / ROUNDS;
    for first in (0..ROUNDS).map(|round| round * puts) {
        for node in [&mut plain, &mut expiring] {
            let new = node.cpu_us_of(node.put(keys + first..keys + first + puts)).await?;
            let old = node.cpu_us_of(node.put(first..first + puts)).await?;
            node.costs.create_cpu_us += ratio(new, puts * ROUNDS);
            node.costs.replace_cpu_us += ratio(old, puts * ROUNDS);
            let peak_kib = process_status(node.pid).and_then(|status| status.vmhwm);
            node.costs.peak_mib = ratio(peak_kib.unwrap_or(0), 1024);
        }
    }
    plain.cluster.stop().await;
    began(4, "expiry");
    let expiry = expiring
        .expire(2 * keys..2 * keys + keys / 10, fill_time / 5 + 2 * LEASE_TTL_MIN, env)
        .await?;
    expiring.cluster.stop().await;
    let (machine, build) = (resource_usage::machine(root), resource_usage::build());
    Ok(TtlReport { machine, build, keys, plain: plain.costs, with_ttl: expiring.costs, expiry })
}

impl Node {
    async fn start(root: PathBuf, ttl: Option<Duration>, env: &Env) -> Result<Self, String> {
        let options = TestClusterOptions { nodes: 1, groups: None, ..options(root, 1) };
        let cluster = TestCluster::start(options, env).await.map_err(|error| causes(&error))?;
        let started = cluster.clients().first().cloned().zip(cluster.pids().await.first().copied());
        let (client, pid) = started.ok_or("the node has stopped: see its log")?;
        Ok(Self { cluster, client, pid, ttl, costs: Costs::default() })
    }

    /// Returns the CPU time of the node from the start of a load until it is idle again.
    async fn cpu_us_of(
        &self,
        load: impl Future<Output = Result<(), String>>,
    ) -> Result<u64, String> {
        let used = || {
            cpu_us(&self.pid.to_string()).ok_or("cannot read the CPU time of the node from /proc")
        };
        let before = used()?;
        load.await?;
        for _ in 0..IDLE_TICKS_MAX {
            let last = used()?;
            sleep(IDLE_TICK).await;
            if used()? - last < IDLE_CPU_US {
                break;
            }
        }
        Ok(used()? - before)
    }

    /// Writes keys in batches, each with the TTL that the function returns at that moment.
    async fn fill(
        &self,
        keys: Range<u64>,
        ttl: &(dyn Fn() -> Option<Duration> + Sync),
    ) -> Result<(), String> {
        let Range { start, end } = keys;
        let batch = |number| async move {
            let (first, ttl) =
                (start + number * BATCH_KEYS, ttl().map(|ttl| format!("{}ms", ttl.as_millis())));
            let ops = (first..end.min(first + BATCH_KEYS)).map(move |number| {
                let op = Op {
                    put: Some(key(number)),
                    value: Some(VALUE.to_owned()),
                    ttl: ttl.clone(),
                    ..Op::default()
                };
                BatchOp { op, ..BatchOp::default() }
            });
            let results = self.client.batch_with(NAMESPACE, stream::iter(ops), Idempotency::Off);
            let results: Vec<_> = results.try_collect().await.map_err(|error| failed(&error))?;
            let refused = results.iter().find(|result| result.status >= 300);
            refused.map_or(Ok(()), |result| Err(format!("a key was refused: {result:?}")))
        };
        stream::iter(0..(end - start).div_ceil(BATCH_KEYS))
            .map(batch)
            .buffer_unordered(BATCHES_AT_ONCE)
            .try_collect()
            .await
    }

    async fn put(&self, keys: Range<u64>) -> Result<(), String> {
        let options = &WriteOptions {
            ttl: self.ttl,
            idempotency: Idempotency::Off,
            ..WriteOptions::default()
        };
        let put = |number| async move {
            let written = self
                .client
                .put_with(NAMESPACE, key(number).as_bytes(), Bytes::from(VALUE), options)
                .await;
            written.map(drop).map_err(|error| failed(&error))
        };
        stream::iter(keys).map(put).buffer_unordered(CALLERS).try_collect().await
    }

    /// Writes keys that all expire after `lead`, and writes another one until they are gone.
    async fn expire(
        &self,
        keys: Range<u64>,
        lead: Duration,
        env: &Env,
    ) -> Result<MassExpiry, String> {
        let (deadline, count) = (env.clock.now() + lead, keys.end - keys.start);
        self.fill(keys, &|| Some(deadline.since(env.clock.now()).max(LEASE_TTL_MIN))).await?;
        sleep(deadline.since(env.clock.now())).await;
        let mut latencies = Vec::new();
        while latencies.is_empty() || latencies.len() % 10 > 0 || self.expired().await? < count {
            let sent = env.clock.now();
            if sent.since(deadline) > EXPIRY_MAX {
                return Err("the keys have not expired within an hour".to_owned());
            }
            self.put(0..1).await?;
            latencies.push(env.clock.now().since(sent));
            sleep(EXPIRY_TICK).await;
        }
        latencies.sort();
        let p99 = latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default();
        let seconds = env.clock.now().since(deadline).as_secs_f64();
        Ok(MassExpiry {
            keys: count,
            seconds,
            puts: latencies.len(),
            put_p99_ms: p99.as_secs_f64() * 1e3,
        })
    }

    async fn expired(&self) -> Result<u64, String> {
        let mut expired = 0;
        for endpoint in self.client.endpoints() {
            let metrics = self.client.metrics(endpoint).await.map_err(|error| failed(&error))?;
            expired += resource_usage::count(&metrics, "lease_expirations", "_total").unwrap_or(0);
        }
        Ok(expired)
    }
}
