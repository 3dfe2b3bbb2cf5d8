//! Counts the elections of a cluster under full load, in conditions that must cause none.
//!
//! Why it exists: a fast failover is worth nothing if it also replaces leaders that are only busy,
//! far away, or cut off from one follower.
//!
//! Promises: each condition has new nodes with default settings. The count is the rise of the
//! highest term of each group, so it includes elections that no candidate won. A condition that did
//! not take effect is an error.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Serialize;
use tokio::sync::oneshot;

use super::etcd::clusters::{GROUPS, StoreCluster, TetrarchCluster, options};
use crate::fast_load::driver::{Load, PhaseResult, check, phase};
use crate::fast_load::expected_values::ExpectedValues;
use crate::fast_load::tetrarch::{ClientBehaviour, HTTP2_BY_DEFAULT};
use crate::progress::{Progress, ProgressEvent};
use crate::resource_usage::{self, cpu_us};
use crate::results::{Build, Machine};
use crate::test_cluster::TestClusterOptions;
use tetrarch_runtime::{Env, boxed};
use tetrarch_wire::ClusterView;

/// The number of keys, and the length of their values.
const KEYS: u64 = 100_000;
const VALUE_BYTES: usize = 128;

/// The number of busy loops.
const BUSY_LOOPS: usize = 2;
/// A busy loop must have had a processor for one part in so many of the time.
const BUSY_ONE_IN: u32 = 100;

/// The round trip time between distant nodes.
const ROUND_TRIP: Duration = Duration::from_millis(200);

/// The nodes whose link is cut.
const CUT: (u64, u64) = (1, 2);

/// A condition that must cause no election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Condition {
    /// Two busy loops compete for the processors.
    Busy,
    /// The link between two of the three nodes delivers nothing.
    Link,
    /// A round trip between nodes takes 200 ms.
    Distance,
}

impl Condition {
    /// All conditions, in their order.
    pub const ALL: [Self; 3] = [Self::Busy, Self::Link, Self::Distance];

    /// Returns its name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Busy => "busy",
            Self::Link => "link",
            Self::Distance => "distance",
        }
    }
}

/// The settings of the measurement.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The conditions, which are measured one after the other.
    pub conditions: Vec<Condition>,
    /// The duration of the load in each.
    pub duration: Duration,
    /// The number of concurrent PUTs.
    pub connections: u64,
    /// The directory for the nodes' data.
    pub root: PathBuf,
    /// The command line, for the report.
    pub command: String,
}

/// The report of the measurement.
#[derive(Clone, Debug, Serialize)]
pub struct ElectionsReport {
    /// The machine.
    pub machine: Machine,
    /// The program.
    pub build: Build,
    /// The command line that repeats it.
    pub command: String,
    /// The result of each condition.
    pub rows: Vec<Row>,
}

/// The result of one condition.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// The condition.
    pub condition: Condition,
    /// The duration of the load.
    pub seconds: f64,
    /// The number of elections in all groups.
    pub elections: u64,
    /// How many leaderships the nodes transferred on purpose; each is an election too.
    pub transfers: u64,
    /// Acknowledged PUTs per second.
    pub put_per_s: f64,
    /// The number of PUTs that failed.
    pub failed: u64,
    /// The number of verified keys without their acknowledged value.
    pub wrong: u64,
}

/// Measures all conditions.
///
/// # Errors
///
/// When a cluster does not start, or a condition did not take effect.
#[boxed]
pub async fn measure(
    settings: &Settings,
    env: &Env,
    progress: &dyn Progress,
) -> Result<ElectionsReport, String> {
    let mut rows = Vec::new();
    for condition in settings.conditions.iter().copied() {
        let name = condition.name();
        progress.on_event(ProgressEvent::Step(name.to_owned()));
        let plain = options(settings.root.join(name), GROUPS);
        let options = TestClusterOptions { faults: condition != Condition::Busy, ..plain };
        let behaviour = ClientBehaviour { http2: HTTP2_BY_DEFAULT, ..ClientBehaviour::default() };
        let cluster = Box::new(TetrarchCluster::with_options(options, behaviour, env).await?);
        let row = count(&cluster, condition, settings, env).await;
        cluster.stop().await;
        let row = row.map_err(|why| format!("{name}: {why}"))?;
        progress.on_event(ProgressEvent::Remark(format!("{name}: {} elections", row.elections)));
        rows.push(row);
    }
    if let Some(failure) = env.tasks.failure() {
        return Err(format!("the load generator failed: {failure}"));
    }
    let (machine, build) = (resource_usage::machine(&settings.root), resource_usage::build());
    Ok(ElectionsReport { machine, build, command: settings.command.clone(), rows })
}

async fn count(
    cluster: &TetrarchCluster,
    condition: Condition,
    settings: &Settings,
    env: &Env,
) -> Result<Row, String> {
    cluster.wait_for_preferred_leaders().await?;
    let (callers, duration) = (settings.connections, settings.duration);
    let connections = cluster.connections(callers).await?;
    let expected = ExpectedValues::new("elections/", KEYS, VALUE_BYTES);
    let (before, transfers_before) = (cluster.views().await?, transfers(cluster).await?);
    let nodes = cluster.nodes();
    let (injected, busy_loops) = match condition {
        Condition::Busy => (Ok(()), Some(BusyLoops::start(env))),
        Condition::Link => (nodes.cut_link(CUT.0, CUT.1).await, None),
        Condition::Distance => (nodes.set_round_trip(ROUND_TRIP).await, None),
    };
    injected.map_err(|error| error.to_string())?;
    let load = Load::Closed { callers, puts: 100, duration };
    let result = phase(env, connections, &expected, &[], load).await;
    let busy = match busy_loops {
        Some(busy_loops) => busy_loops.stop().await,
        None => Duration::ZERO,
    };
    let after = cluster.views().await?;
    check_effect(condition, &result, busy, cluster.metric_sum("tetrarch_detours_total").await?)?;
    let transfers = transfers(cluster).await?.saturating_sub(transfers_before);
    nodes.restore_links().await.map_err(|error| error.to_string())?;
    Ok(Row {
        condition,
        seconds: result.seconds,
        elections: term_sum(&after).saturating_sub(term_sum(&before)),
        transfers,
        put_per_s: result.per_second(),
        failed: result.failed(),
        wrong: check(&*cluster.target(), &expected).await?.wrong,
    })
}

/// Fails unless the load and the condition were in force. `busy` is the least CPU time of a busy
/// loop, and `relayed` counts the calls that went around a broken link.
fn check_effect(
    condition: Condition,
    load: &PhaseResult,
    busy: Duration,
    relayed: u64,
) -> Result<(), String> {
    if load.operations.ok == 0 {
        let why = load.first_error.as_deref().unwrap_or("no reason given");
        return Err(format!("no PUT succeeded: {why}"));
    }
    let why = match condition {
        Condition::Busy if (busy * BUSY_ONE_IN).as_secs_f64() < load.seconds => {
            format!("a busy loop ran for only {} ms", busy.as_millis())
        }
        Condition::Link if relayed == 0 => {
            format!("nodes {} and {} needed no relay", CUT.0, CUT.1)
        }
        // Each delay of the nodes has an error of up to a millisecond.
        Condition::Distance if load.quantile_ms(0.5) < ROUND_TRIP.as_secs_f64() * 990.0 => {
            format!("the median PUT took only {:.0} ms", load.quantile_ms(0.5))
        }
        _ => return Ok(()),
    };
    Err(format!("the condition did not take effect: {why}"))
}

/// Returns the sum of the highest term of each group.
fn term_sum(views: &[ClusterView]) -> u64 {
    let mut highest = BTreeMap::new();
    for group in views.iter().flat_map(|view| &view.groups) {
        let known = highest.entry(group.id).or_insert(0);
        let terms = group.replicas.iter().filter_map(|replica| replica.term);
        *known = terms.fold(group.term.max(*known), u64::max);
    }
    highest.values().sum()
}

async fn transfers(cluster: &TetrarchCluster) -> Result<u64, String> {
    cluster.metric_sum("tetrarch_hand_overs_total").await
}

/// Threads that use all the CPU time that they get, until this is dropped.
struct BusyLoops {
    is_over: Arc<AtomicBool>,
    cpu_times: Vec<oneshot::Receiver<Option<u64>>>,
}

impl BusyLoops {
    fn start(env: &Env) -> Self {
        let mut loops = Self { is_over: Arc::default(), cpu_times: Vec::new() };
        for _ in 0..BUSY_LOOPS {
            let (is_over, (sender, receiver)) = (Arc::clone(&loops.is_over), oneshot::channel());
            loops.cpu_times.push(receiver);
            drop(env.tasks.thread("bench-busy", move || {
                while !is_over.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
                // An interrupted measurement does not wait for it.
                sender.send(cpu_us("thread-self")).ok();
            }));
        }
        loops
    }

    /// Ends the loops; returns the least CPU time that one has had.
    async fn stop(mut self) -> Duration {
        self.is_over.store(true, Ordering::Relaxed);
        let times = futures_util::future::join_all(&mut self.cpu_times).await;
        let least = times.into_iter().map(|time| time.ok().flatten()).min().flatten();
        Duration::from_micros(least.unwrap_or(0))
    }
}

impl Drop for BusyLoops {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn view(groups: &[Value]) -> ClusterView {
        ClusterView {
            groups: serde_json::from_value(json!(groups)).unwrap(),
            ..ClusterView::default()
        }
    }

    #[test]
    fn term_of_a_candidate_counts_once() {
        let group = |id: u64, term: u64, of_replica: Option<u64>| {
            json!({
                "id": id, "preferred": 1, "term": term, "committed": 0, "applied": 0, "last": 0,
                "voters": [], "learners": [], "slots": [],
                "replicas": [{ "node": 2, "role": "candidate", "term": of_replica }],
            })
        };
        let view = |of_replica| view(&[group(1, 2, of_replica), group(2, 10, None)]);
        assert_eq!(term_sum(&[view(None), view(Some(2))]), 12);
        assert_eq!(term_sum(&[view(Some(5)), view(None), view(Some(5))]), 15);
    }

    #[test]
    fn condition_without_effect_is_an_error() {
        let check = |condition, latency_ms, busy_ms, relayed| {
            let mut load = PhaseResult { seconds: 10.0, ..PhaseResult::default() };
            load.operations.record_success(1, Duration::from_millis(latency_ms));
            check_effect(condition, &load, Duration::from_millis(busy_ms), relayed).is_ok()
        };
        assert_eq!(Condition::ALL.map(|it| check(it, 5, 50, 0)), [false; 3]);
        assert_eq!(Condition::ALL.map(|it| check(it, 201, 900, 1)), [true; 3]);
        let idle = PhaseResult::default();
        check_effect(Condition::Link, &idle, Duration::ZERO, 1).unwrap_err();
    }
}
