//! Thirty whole nodes: how long the cluster takes to come to rest after a node has joined, and after one
//! has died, and how much it moves.
//!
//! Relies on: `planner_model` for the time that large groups take, since the groups here are small.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::Request;
use tetrarch::app::Node;
use tetrarch::model::{GroupId, NodeId};
use tetrarch::storage::state::State;
use tokio::time::sleep;

use super::simulation::membership_faults::replace_after;
use super::simulation::plan::{CrashKind, Fault, FaultKind, Plan};
use super::simulation::request::{RequestOutcome, send};
use super::simulation::rest::{running_nodes, work_left};
use super::simulation::run::{have_leaders, virtual_time};
use super::simulation::trace::Trace;
use super::simulation::world::World;

const NODES: u64 = 30;

/// The number of data groups, unless `TETRARCH_SIM_GROUPS` names another. The unoptimized program needs
/// 52 s of processor time and 0.3 GB for these, and more in proportion.
const GROUPS: u64 = 200;

/// The bytes of a value. There is about one in each group.
const VALUE_BYTES: usize = 4_000;

/// How often the cluster is asked whether it is at rest.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// How often the catalog is read: more often than changes begin and end.
const TICK: Duration = Duration::from_millis(5);

/// The virtual time after which the cluster should be at rest.
const REST_MAX: Duration = Duration::from_secs(1_800);

fn plan(groups: u64) -> Plan {
    let join = Fault {
        number: 0,
        at: Duration::ZERO,
        lasts: Duration::ZERO,
        kind: FaultKind::Join(NODES),
    };
    Plan {
        nodes: NODES - 1,
        groups,
        // A merge would leave the nodes uneven, and cause more moves.
        has_fixed_groups: true,
        replicas: 3,
        replace_after: Some(Duration::from_secs(10)),
        zones: Vec::new(),
        heartbeat: Duration::from_millis(500),
        quiesce: Some(Duration::from_millis(500)),
        segment_bytes: 1 << 20,
        checkpoint_after_bytes: 16 << 20,
        keep_entries: 200,
        memtable_bytes: 1 << 20,
        delay: (Duration::ZERO, Duration::from_millis(2)),
        sync: (Duration::from_millis(1), Duration::from_millis(5)),
        faults: vec![join],
        ..Plan::of(tetrarch_testkit::seed())
    }
}

/// Waits until the cluster is at rest and prints what it did; returns the number of replicas moved.
async fn settle(world: &World, what: &str, least: u64, bytes: &BTreeMap<GroupId, u64>) -> u64 {
    let (begin, real, before) =
        (world.trace.now(), Instant::now(), world.member_history().planned.len());
    let mut next = begin + CHECK_EVERY;
    while world.trace.now() < begin + REST_MAX {
        sleep(TICK).await;
        world.observe_members();
        if world.trace.now() < next {
            continue;
        }
        next = world.trace.now() + CHECK_EVERY;
        let Some(work) = work_left(world) else {
            let planned = world.member_history().planned[before..].to_vec();
            let new = planned.iter().filter(|(_, change)| change.add.is_some());
            let copied: u64 = new.map(|(group, _)| bytes.get(group).copied().unwrap_or(0)).sum();
            println!(
                "{what}: at rest after {:.1?}, {} replicas moved ({least} at least), {copied} bytes; {:.0?} of \
                 real time",
                world.trace.now() - begin,
                planned.len(),
                real.elapsed()
            );
            return planned.len() as u64;
        };
        world.trace.log(&work);
    }
    panic!("{what}: not at rest: {:?}", work_left(world));
}

/// Writes values until about every group has one; returns the bytes of the rows of each group.
async fn fill(world: &World) -> BTreeMap<GroupId, u64> {
    for key in 0..world.plan.groups * 2 {
        loop {
            let request = Request::put(format!("/v1/ns/default/keys/k{key}"));
            let request = request.body(Body::from(vec![b'x'; VALUE_BYTES])).unwrap();
            if let RequestOutcome::Applied(_) =
                send(world, key % world.plan.nodes + 1, request).await
            {
                break;
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
    let mut bytes = BTreeMap::new();
    for node in world.node_runs().into_iter().filter_map(|run| run.up()) {
        for group in node.groups().all() {
            let size = row_bytes(node.groups().state(), group.id().0);
            bytes.insert(group.id(), size);
        }
    }
    bytes
}

fn row_bytes(state: &State, group: u64) -> u64 {
    let rows = state.scan(group, Bound::Unbounded, Bound::Unbounded, usize::MAX);
    let rows = rows.map(|(rows, _)| rows).unwrap_or_default();
    rows.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
}

#[test]
#[ignore = "long: a node joins 29 others, and two die"]
fn thirty_nodes() {
    let groups = tetrarch_testkit::number("TETRARCH_SIM_GROUPS", GROUPS);
    virtual_time().block_on(async {
        let world = World::new(
            plan(groups),
            Trace::begin(std::env::var("TETRARCH_SIM_TRACE").ok().as_deref()),
        );
        scenario(&world).await;
        assert_eq!(world.violation(), None);
        world.over.cancel();
    });
}

async fn scenario(world: &Arc<World>) {
    let real = Instant::now();
    for id in 1..NODES {
        world.start_node(id);
    }
    while !have_leaders(world) {
        assert!(world.trace.now() < REST_MAX, "never founded");
        sleep(CHECK_EVERY).await;
    }
    println!("founded after {:.1?}; {:.0?} of real time", world.trace.now(), real.elapsed());
    replace_after(world, Duration::from_secs(10)).await;
    let bytes = fill(world).await;
    settle(world, "29 nodes", 0, &bytes).await;

    world.join(NODES);
    let share = world.plan.groups * 3 / NODES;
    let moved = settle(world, "node 30 joins", share, &bytes).await;
    assert!((share - 1..=share + share / 5 + 1).contains(&moved), "{moved} moves for {share}");

    let driver = |world: &World| {
        let leads = |node: &Arc<Node>| {
            node.groups().group(GroupId::SYSTEM).is_some_and(|it| it.is_leader())
        };
        running_nodes(world).into_iter().find(|(_, node)| leads(node)).unwrap().0
    };
    let other = if driver(world) == NodeId(7) { 8 } else { 7 };
    lose(world, NodeId(other), &bytes).await;
    lose(world, driver(world), &bytes).await;
}

/// Kills a node, and checks that hardly more than its replicas move.
async fn lose(world: &Arc<World>, node: NodeId, bytes: &BTreeMap<GroupId, u64>) {
    let held = world.catalog().unwrap().groups_on(node).count() as u64;
    let before = world.member_history().planned.len();
    world.crash(node.0, CrashKind::Kill);
    let moved = settle(world, &format!("node {node} dies"), held, bytes).await;
    let moves = &world.member_history().planned[before..];
    assert!((held..=held + held / 5 + 1).contains(&moved), "{moved} moves for {held}: {moves:?}");
}
