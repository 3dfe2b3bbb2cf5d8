//! Checks that the healthy nodes go on serving during gray failures: `--availability`.
//!
//! Why it exists: a leader that is degraded and keeps its groups breaks no guarantee of consistency,
//! so the other checkers accept it. Random faults are too short and overlap, so this schedule takes
//! their place: each variant of `gray` comes alone, while the workload runs. A dead node follows for
//! comparison.
//!
//! Promises: the sick nodes lead groups when a fault begins, and are a minority of the voters of
//! every group. The faults appear in the history; the requests of this module do not.

mod check;
mod figures;
mod observe;

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use tokio::time::{sleep, timeout};

pub use figures::{Election, Figures};

use crate::api::Api;
use crate::checker::recovery::RecoveryProbes;
use crate::checker::verdict::Verdict;
use crate::cluster::{Cluster, GroupState};
use crate::history::Recorder;
use crate::nemesis::gray::{self, BANDWIDTH, CPU, DISK, GRAY, Gray, LINK};
use crate::nemesis::{Fault, FaultEffect, Outcome, Plan};
use crate::options::{Target, TestOptions};
use check::{Limits, Trial};
use observe::Watcher;

const NAME: &str = "availability";
/// The faults for comparison: dead nodes, and dead nodes with the writes of [`BANDWIDTH`].
const DEAD: &str = "dead";
const DEAD_LOADED: &str = "dead, with load";
/// The id of the system group.
const SYSTEM_GROUP: u64 = 0;
/// How long the requests run before a fault, so that connections are open and groups awake.
const WARM_UP: Duration = Duration::from_secs(2);
/// How often the leaders are compared with those before the fault.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Checks that a run with `--availability` has gray failures, and no other faults.
///
/// # Errors
///
/// A message that says what to change.
pub fn check_usage(options: &TestOptions, plan: &Plan) -> Result<(), String> {
    let is_gray = !plan.is_empty() && plan.names().iter().all(|name| name.starts_with(GRAY));
    if options.availability.is_some() && !is_gray {
        return Err(
            "--availability judges only gray failures: give -n gray, or variants of it".into()
        );
    }
    Ok(())
}

/// Returns the fault with which the latency of a fault is compared.
fn comparison(fault: &str) -> Option<&'static str> {
    match fault {
        BANDWIDTH => Some(DEAD_LOADED),
        CPU | DISK => Some(DEAD),
        _ => None,
    }
}

/// Returns the variants that a plan names, and then the faults for comparison.
fn faults(names: &[String]) -> Vec<&'static str> {
    let is_named =
        |it: &&str| names.iter().any(|name| name == GRAY || *name == format!("{GRAY}:{it}"));
    let mut faults: Vec<_> = gray::VARIANTS.iter().copied().filter(is_named).collect();
    for dead in [DEAD, DEAD_LOADED] {
        if faults.iter().any(|fault| comparison(fault) == Some(dead)) {
            faults.push(dead);
        }
    }
    faults
}

/// Runs the schedule and returns its verdict; `None` at once if the run does not check availability.
pub async fn run(
    options: &TestOptions,
    plan: &Plan,
    cluster: &Cluster,
    probes: &RecoveryProbes,
    recorder: &Recorder,
) -> Option<Verdict> {
    let Target::Start { link_delay, .. } = options.target else { return None };
    let limits = Limits { slack: options.availability?, link_delay };
    let api = match Api::new(cluster.urls(), limits.request_timeout()) {
        Ok(api) => api.with_credentials(cluster.credentials()),
        Err(error) => return Some(Verdict::unknown(NAME, error.to_string())),
    };
    let watcher = Watcher::new(api, probes, recorder);
    let schedule = Schedule { cluster, recorder, watcher: &watcher, limits, options };
    let mut trials = Vec::new();
    for (turn, fault) in faults(&plan.names()).into_iter().enumerate() {
        let trial = schedule.try_fault(fault, turn).await;
        trials.push(trial.map_err(|why| format!("{fault} did not happen: {why}")));
        if let Err(error) = cluster.heal().await {
            trials.push(Err(format!("the cluster did not heal after {fault}: {error}")));
            break;
        }
    }
    Some(check::verdict(&trials, &watcher.seen(), limits))
}

/// What all faults of the schedule use.
struct Schedule<'a> {
    cluster: &'a Cluster,
    recorder: &'a Recorder,
    watcher: &'a Watcher<'a>,
    limits: Limits,
    options: &'a TestOptions,
}

impl Schedule<'_> {
    /// Injects one fault, ends it, and waits until every node leads again. An error says why the fault
    /// did not happen.
    async fn try_fault(&self, fault: &'static str, turn: usize) -> Result<Trial, String> {
        self.cluster.wait_for_preferred_leaders().await.map_err(|error| error.to_string())?;
        let groups = self.cluster.groups().await;
        let nodes =
            affected(&groups, fault, turn).ok_or("no leader is a minority of the voters")?;
        let mut healthy = self.cluster.nodes();
        healthy.retain(|node| fault == LINK || !nodes.contains(node));
        let trial = async {
            sleep(WARM_UP).await;
            let begin = self.recorder.now();
            let end = self.inject(fault, &nodes).await?;
            let leaders: Vec<u32> = groups.values().filter_map(|group| group.leader).collect();
            let all_lead_at = self.wait_for_leaders(&leaders, end).await;
            let groups = groups.keys().copied().collect();
            Ok(Trial { fault, nodes: nodes.clone(), groups, begin, end, all_lead_at })
        };
        tokio::select! {
            trial = trial => trial,
            never = self.watcher.watch(&healthy) => never,
        }
    }

    /// Keeps a fault in force for its time, and returns when it ended.
    async fn inject(&self, fault: &'static str, nodes: &[u32]) -> Result<u64, String> {
        let (cluster, time) = (self.cluster, self.options.time_limit);
        let mut rng = Rng::with_seed(self.options.seed);
        if gray::VARIANTS.contains(&fault) {
            let mut gray = Gray::new(None);
            self.record("start-gray", gray.begin_at(cluster, fault, nodes.to_vec()).await)?;
            drop(timeout(time, gray.keep(cluster, &mut rng)).await);
            let end = self.recorder.now();
            return self.record("stop-gray", gray.end(cluster).await).map(|()| end);
        }
        for node in nodes {
            self.record(
                "start-kill",
                FaultEffect::of_nodes(vec![(*node, cluster.kill(*node).await)]),
            )?;
        }
        match fault {
            DEAD_LOADED => drop(timeout(time, gray::write_load(cluster, nodes, &mut rng)).await),
            _ => sleep(time).await,
        }
        let (end, mut started) = (self.recorder.now(), Vec::new());
        for node in nodes {
            started.push((*node, cluster.start_node(*node).await));
        }
        self.record("stop-kill", FaultEffect::of_nodes(started)).map(|()| end)
    }

    /// Records an event of the nemesis; an error says why it had no effect.
    fn record(&self, f: &str, effect: FaultEffect) -> Result<(), String> {
        self.recorder.record(effect.event(f));
        match effect.outcome {
            Outcome::Installed => Ok(()),
            Outcome::Skipped(why) | Outcome::Exhausted(why) | Outcome::Failed(why) => Err(why),
        }
    }

    /// Returns when each of these nodes leads a group; `None` if that is not in time.
    async fn wait_for_leaders(&self, nodes: &[u32], end: u64) -> Option<u64> {
        loop {
            let now = self.recorder.now();
            let leaders = self.watcher.seen().leaders_at(now);
            if nodes.iter().all(|node| leaders.values().any(|leader| leader == node)) {
                return Some(now);
            }
            if now > self.limits.deadline(end, check::LEADS_AGAIN, &self.watcher.seen()) {
                return None;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the nodes that a fault affects: as many leaders as leave each group a healthy majority, or
/// the ends of a link between a leader and its follower. The leaders take turns, that of the system
/// group first, so that one fault does not lengthen the backoff for the next.
fn affected(groups: &BTreeMap<u64, GroupState>, fault: &str, turn: usize) -> Option<Vec<u32>> {
    let data = || groups.iter().filter(|(id, _)| **id != SYSTEM_GROUP).map(|(_, group)| group);
    let mut leaders: Vec<u32> = data().filter_map(|group| group.leader).collect();
    let system = groups.get(&SYSTEM_GROUP).and_then(|group| group.leader);
    leaders.sort_by_key(|node| (Some(*node) != system, *node));
    leaders.dedup();
    let first = turn.checked_rem(leaders.len())?;
    leaders.rotate_left(first);
    // No node has joined, so the id of each node is its number.
    let votes = |group: &GroupState, node: u32| group.voters.contains(&node.into());
    let mut sick: Vec<u32> = Vec::new();
    for node in leaders {
        let keeps_majority = |group: &GroupState| {
            let lost = sick.iter().chain([&node]).filter(|it| votes(group, **it)).count();
            lost * 2 < group.voters.len()
        };
        if groups.values().all(keeps_majority) {
            sick.push(node);
        }
    }
    let leader = *sick.first()?;
    if fault != LINK {
        return Some(sick);
    }
    let led = data().find(|group| group.leader == Some(leader))?;
    let follower = led.voters.iter().find(|voter| **voter != u64::from(leader))?;
    Some(vec![leader, u32::try_from(*follower).ok()?])
}

#[cfg(test)]
mod tests;
