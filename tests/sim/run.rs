//! Runs one simulation from the bootstrap to the result.
//!
//! First the cluster is bootstrapped, then clients send requests while the plan's faults are in
//! force, then all faults end and the cluster must recover: every group has a leader, every
//! repeated request has a certain outcome, every node serves every key, and all replicas are equal.
//! Nodes that are dead for good return only if the cluster rightly waits for them (`dead_nodes`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tetrarch::app::Node;
use tetrarch::consensus::membership::placement_view;
use tetrarch::model::GroupId;
use tetrarch::placement::{self, ClusterFacts};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use super::availability;
use super::clients::{Client, Oracle};
use super::counters::{self, Counters};
use super::dead_nodes::{self, Rest, data};
use super::faults;
use super::home_progress;
use super::members::Changes;
use super::observer::{self, Observer};
use super::old_format;
use super::plan::{FaultKind, Mix, Plan};
use super::rest::work_left;
use super::swarm::coverage::Pair;
use super::swarm::{self, Swarm};
use super::tolerance;
use super::trace::Trace;
use super::world::World;

/// The time after the end of a run within which the measurements of the nodes no longer show its faults.
const READY_AGAIN: Duration = Duration::from_secs(10);

/// The virtual time within which a cluster without faults is bootstrapped, has leaders again, or
/// answers.
const LIVENESS_MAX: Duration = Duration::from_secs(60);

/// The virtual time within which a cluster without faults comes to rest.
const REST_MAX: Duration = Duration::from_secs(120);

/// The interval between two checks of the invariants.
const CHECK_EVERY: Duration = Duration::from_millis(25);

/// The same in runs of the other kinds, which are longer and have more nodes or data.
const CHECK_EVERY_IN_LONG_RUNS: Duration = Duration::from_millis(200);

/// How often a condition is checked.
const TICK: Duration = Duration::from_millis(50);

/// How long clients continue after all faults have ended.
const CALM: Duration = Duration::from_secs(2);

/// The result of a simulation.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// The violated guarantee, if there is one.
    pub violation: Option<String>,
    /// The hash of all events.
    pub hash: u64,
    /// The number of lines of the trace.
    pub lines: u64,
    /// The number of requests that were certainly executed.
    pub applied: u64,
    /// The number of all requests.
    pub sent: u64,
    /// The number of changes of the members.
    pub changes: Changes,
    /// The duration in virtual time.
    pub lasted: Duration,
    /// The faults that each feature has met.
    pub pairs: BTreeSet<Pair>,
    /// What the nodes have counted during the faults.
    pub counters: Counters,
}

/// Runs a plan on this thread.
pub fn run(plan: Plan, trace: Option<&str>) -> Outcome {
    virtual_time().block_on(simulate(plan, trace))
}

/// Returns a runtime of one thread whose clock advances only while all tasks wait.
pub fn virtual_time() -> Runtime {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build();
    runtime.expect("a runtime of one thread can be built")
}

async fn simulate(plan: Plan, trace: Option<&str>) -> Outcome {
    let world = World::new(plan, Trace::begin(trace));
    let oracle = Arc::new(Mutex::new(Oracle::default()));
    world.trace.log(&world.plan.to_string());
    world.reset_links();
    if world.plan.old_format.is_some() {
        world.network.close_channel(old_format::NODE_REPORT);
    }
    for id in 1..=world.plan.nodes {
        world.start_node(id);
    }
    let interval = match world.plan.mix {
        Mix::Faults => CHECK_EVERY,
        Mix::DeadNodes | Mix::Swarm | Mix::Regions => CHECK_EVERY_IN_LONG_RUNS,
    };
    drop(tokio::spawn(Observer::new(Arc::clone(&world)).run(interval)));
    tokio::select! {
        biased;
        () = world.over.cancelled() => {}
        late = Box::pin(phases(&world, &oracle)) => if let Some(what) = late {
            world.fail(format!("liveness: {what}"));
        }
    }
    world.over.cancel();
    let mut violation = world.violation();
    if let Some(text) = violation.as_mut().filter(|it| it.starts_with("state machine safety")) {
        let is_reported = swarm::is_divergence_reported(&world).await;
        text.push_str(if is_reported { "; health reports it" } else { "; health is silent" });
    }
    let (hash, lines) = world.trace.number();
    let (oracle, activity) = (oracle.lock(), world.activity.lock());
    Outcome {
        violation,
        hash,
        lines,
        applied: oracle.applied,
        sent: oracle.sent,
        changes: world.member_history().changes(),
        lasted: world.trace.now(),
        pairs: activity.pairs(),
        counters: activity.counters.clone(),
    }
}

/// Runs the phases; returns which condition was not reached in time.
async fn phases(world: &Arc<World>, oracle: &Arc<Mutex<Oracle>>) -> Option<String> {
    if !found(world).await {
        return Some("the cluster was not founded".to_owned());
    }
    world.trace.log("founded");
    let mut written = Vec::new();
    if world.plan.mix == Mix::DeadNodes {
        let Ok(filled) = timeout(LIVENESS_MAX, data::fill(world)).await else {
            return Some("the first writes do not succeed".to_owned());
        };
        written = filled;
    }
    let swarm = Swarm::set_up(world).await;
    let stopping = Arc::new(AtomicBool::new(false));
    let eventual = tokio::spawn(data::write_eventually(Arc::clone(world), Arc::clone(&stopping)));
    let client = |id| Client::new(Arc::clone(world), Arc::clone(oracle), id, Arc::clone(&stopping));
    let clients: Vec<_> =
        (1..=world.plan.clients).map(|id| tokio::spawn(client(id).run())).collect();
    let faults = async {
        run_faults(world).await;
        sleep(CALM).await;
        stopping.store(world.plan.mix != Mix::Faults, Ordering::Relaxed);
    };
    tokio::join!(faults, swarm.run(&stopping));
    if world.plan.mix == Mix::DeadNodes {
        match dead_nodes::rest(world).await {
            Ok(Rest::Complete) => {}
            Ok(Rest::Waiting) => {
                world.member_history().waits += 1;
                world.revive();
            }
            Err(wrong) => return Some(format!("with dead nodes: {wrong}")),
        }
    }
    if !eventually(|| have_leaders(world)).await {
        return Some("a group has no leader".to_owned());
    }
    stopping.store(true, Ordering::Relaxed);
    let ended = timeout(LIVENESS_MAX, futures_util::future::join_all(clients)).await;
    let Ok(ended) = ended else {
        return Some("requests that are repeated do not come to an end".to_owned());
    };
    if let Some(Err(panic)) = ended.into_iter().find(Result::is_err) {
        return Some(format!("a client failed: {panic}"));
    }
    written.extend(eventual.await.expect("the client does not fail"));
    let has_dead = world.plan.mix == Mix::DeadNodes && world.living_members() != world.members();
    if !has_dead && let Some(work) = rest(world).await {
        return Some(format!("the cluster does not come to rest: {work}"));
    }
    world.trace.log("at rest");
    if matches!(world.plan.mix, Mix::Swarm | Mix::Regions) {
        swarm.check().await;
    }
    if let Some(difference) = compare(world) {
        world.fail(difference);
        return None;
    }
    let mut missing = String::new();
    if timeout(LIVENESS_MAX, data::read_all(world, &written, &mut missing)).await.is_err() {
        return Some(format!("an acknowledged write cannot be read: {missing}"));
    }
    let mut reader = client(0);
    match timeout(LIVENESS_MAX, read_all(world, oracle, &mut reader)).await {
        Ok(()) => check_availability(world).await,
        Err(_elapsed) => Some("keys cannot be read at every node".to_owned()),
    }
}

/// Checks that the cluster can do without a node: under the gray failure of the plan, or else by what its nodes say.
async fn check_availability(world: &Arc<World>) -> Option<String> {
    match repeat_gray_failure(world).await {
        Some(result) => result.err(),
        None => tolerance::check_at_rest(world).await,
    }
}

/// Returns whether the cluster is founded in time. In an old format it does not serve yet.
async fn found(world: &Arc<World>) -> bool {
    let Some(old) = world.plan.old_format else {
        return eventually(|| have_leaders(world)).await;
    };
    let founded = timeout(LIVENESS_MAX, old_format::found(world, old.format)).await;
    drop(tokio::spawn(old_format::accompany(Arc::clone(world), old)));
    founded.is_ok()
}

/// Checks the availability under the gray failure of a plan, now alone, if the cluster can do without a node.
async fn repeat_gray_failure(world: &Arc<World>) -> Option<Result<String, String>> {
    let sickness = world.plan.faults.iter().find_map(|fault| match fault.kind {
        FaultKind::Gray(sickness, _) if world.plan.mix == Mix::Faults => Some(sickness),
        _ => None,
    })?;
    let catalog =
        world.catalog().filter(|it| it.groups.values().all(|it| it.replicas.len() >= 3))?;
    let sick = world.leader(catalog.groups.keys().next_back()?.0)?;
    sleep(READY_AGAIN).await;
    Some(availability::check(world, sickness, &[sick], async {}).await)
}

/// Injects the faults of the plan, and follows the nodes' counters and the homes meanwhile.
async fn run_faults(world: &Arc<World>) {
    tokio::select! {
        biased;
        () = faults::run(world) => {}
        () = counters::follow(world) => {}
        () = home_progress::follow(world) => {}
    }
}

/// Waits until the cluster is at rest; returns what it still has to do when the time is over.
async fn rest(world: &World) -> Option<String> {
    let end = tokio::time::Instant::now() + REST_MAX;
    loop {
        let dead = world.members().into_iter().find(|id| world.is_dead(*id));
        let work = work_left(world).or(dead.map(|id| format!("node {id} is not replaced")))?;
        if tokio::time::Instant::now() >= end {
            return Some(format!("{work}; steps: {:?}", steps(world).await));
        }
        sleep(TICK).await;
    }
}

/// Returns what each planned change waits for, as the driver knows it, and the replicas of its group.
async fn steps(world: &World) -> Vec<String> {
    let running: Vec<_> = world.node_runs().into_iter().filter_map(|run| run.up()).collect();
    let (mut steps, mut facts, mut plan) = (BTreeMap::new(), ClusterFacts::default(), None);
    for node in &running {
        if let Some(report) = placement_view::ask(node.groups()).await {
            plan = world.catalog().map(|catalog| placement::plan(&catalog, &report.facts));
            facts = report.facts;
            steps = report.steps;
        }
    }
    let status = |group: &GroupId| {
        let replica =
            |node: &Arc<Node>| Some((node.groups().node(), node.groups().group(*group)?.status()));
        running.iter().filter_map(replica).collect::<Vec<_>>()
    };
    let steps = steps.iter().map(|(group, step)| format!("{group}: {step}, {:?}", status(group)));
    steps.chain([format!("the driver knows {facts:?} and plans {plan:?}")]).collect()
}

/// Waits until a condition holds, within the time limit for a healthy cluster.
pub async fn eventually(condition: impl Fn() -> bool) -> bool {
    let waited = async {
        while !condition() {
            sleep(TICK).await;
        }
    };
    timeout(LIVENESS_MAX, waited).await.is_ok()
}

/// Returns whether every group has a leader that owns its slots.
pub fn have_leaders(world: &World) -> bool {
    let Some(catalog) = world.catalog() else { return false };
    catalog.groups.keys().all(|&GroupId(group)| {
        let leader = world.leader(group).and_then(|id| world.node_run(id)?.up());
        let owned = |node: Arc<Node>| {
            let row = node.groups().state().get(group, tetrarch::model::OWNED_KEY).ok()?;
            row.value
        };
        leader.is_some_and(|node| group == GroupId::SYSTEM.0 || owned(node).is_some())
    })
}

/// Returns a difference between replicas that have applied the same entries.
fn compare(world: &World) -> Option<String> {
    let mut seen = BTreeMap::new();
    for node_run in world.node_runs() {
        let Some(node) = node_run.up() else { continue };
        let state = node.groups().state();
        for group in node.groups().all() {
            let id = group.id().0;
            let Some(digest) = observer::digest(state, id) else { continue };
            world.trace.log(&format!("end: node {} group {id}: {digest:?}", node_run.id));
            let known = *seen.entry((id, digest.applied)).or_insert((digest.hash, node_run.id));
            if known.0 != digest.hash {
                return Some(format!(
                    "state machine safety: at the end, group {id} differs between nodes {} and {}",
                    known.1, node_run.id
                ));
            }
        }
    }
    None
}

/// Reads every key at every node, and holds the sums to what was added.
async fn read_all(world: &World, oracle: &Mutex<Oracle>, reader: &mut Client) {
    let (registers, lists, counters, pairs) = {
        let oracle = oracle.lock();
        let keys = |some: Vec<&String>| -> Vec<String> { some.into_iter().cloned().collect() };
        (
            keys(oracle.registers.keys().collect()),
            keys(oracle.lists.keys().collect()),
            keys(oracle.counters.keys().collect()),
            keys(oracle.pairs.keys().collect()),
        )
    };
    for node in world.living_members() {
        for key in &registers {
            reader.read_register(key, node).await;
        }
        for key in &lists {
            reader.read_list(key, node).await;
        }
        for key in &pairs {
            reader.read_pair(key, node).await;
        }
        for key in &counters {
            let sum = loop {
                match reader.read_counter(key, node).await {
                    Some(sum) => break sum,
                    None => sleep(TICK).await,
                }
            };
            let exact = oracle.lock().counters.get(key).map_or(Ok(()), |c| c.at_end(sum));
            if let Err(what) = exact {
                world.fail(format!("oracle: counter {key} at node {node}: {what}"));
            }
        }
    }
}
