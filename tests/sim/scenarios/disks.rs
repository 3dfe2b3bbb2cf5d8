//! The disk of one node hangs, is full, or is slow, while the others work.
//!
//! Promises: as every simulation, it runs in virtual time and never waits for the real clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use serde_json::json;
use tetrarch::model::GroupId;
use tokio::time::{sleep, timeout};

use super::call::Call;
use super::cluster::Cluster;
use super::resharding::{order, wait_for_groups};
use super::{run, run_with};
use crate::simulation::node_run::NodeRun;
use crate::simulation::plan::{CrashKind, Plan};
use crate::simulation::request::{RequestOutcome, send};
use crate::simulation::run::eventually;
use crate::simulation::world::World;

const TICK: Duration = Duration::from_millis(50);

/// The pause between two rounds of writes while a scenario waits for a condition.
const WAIT_TICK: Duration = Duration::from_millis(500);

fn plan() -> Plan {
    Plan { quiesce: None, ..super::plan() }
}

/// Returns the nodes that lead a group.
fn leaders(world: &World) -> BTreeSet<u64> {
    (0..=world.plan.groups).filter_map(|group| world.leader(group)).collect()
}

/// Writes a value through a node; returns the group that executed it.
async fn write(world: &World, node: u64, key: &str, value: Vec<u8>) -> Option<u64> {
    let request = Request::builder().method("PUT").uri(format!("/v1/ns/default/keys/{key}"));
    let request = request.header("request-timeout", "1s").body(Body::from(value)).unwrap();
    match send(world, node, request).await {
        RequestOutcome::Applied(response) => Some(response.position()?.0),
        RequestOutcome::NotApplied(_) | RequestOutcome::Unknown(_) => None,
    }
}

/// Returns a key of each data group.
async fn keys(world: &World) -> Vec<String> {
    let mut found = BTreeMap::new();
    for number in 0_u64.. {
        let key = format!("k{number}");
        match write(world, 1, &key, vec![b'x']).await {
            Some(group) => {
                found.entry(group).or_insert(key);
            }
            None => sleep(TICK).await,
        }
        if found.len() as u64 == world.plan.groups {
            break;
        }
    }
    found.into_values().collect()
}

/// Writes to every group through a node until a condition holds; panics when it never does.
async fn write_until(
    world: &World,
    through: u64,
    keys: &[String],
    what: &str,
    condition: impl Fn() -> bool,
) {
    let done = timeout(Duration::from_secs(90), async {
        while !condition() {
            for key in keys {
                write(world, through, key, vec![b'y'; 500]).await;
            }
            sleep(WAIT_TICK).await;
        }
    });
    assert!(done.await.is_ok(), "never: {what}; leaders: {:?}", leaders(world));
}

/// Lets the disk of node 2 hang; all nodes must take writes for the time `observed`.
fn hanging_disk(observed: Duration) {
    run_with(plan(), async |cluster| {
        let world = &cluster.world;
        let keys = keys(world).await;
        world.set_slow(2, Some(Duration::from_secs(40)));
        write_until(world, 1, &keys, "the others lead", || !leaders(world).contains(&2)).await;
        let end = world.start + world.trace.now() + observed;
        while tokio::time::Instant::now() < end {
            for key in &keys {
                for node in 1..=3 {
                    assert!(write(world, node, key, vec![b'z']).await.is_some(), "through {node}");
                }
            }
            assert!(!leaders(world).contains(&2), "it leads again while its disk hangs");
        }
        world.set_slow(2, None);
        write_until(world, 1, &keys, "it leads again", || leaders(world).contains(&2)).await;
    });
}

#[test]
fn hanging_disk_moves_leadership_away() {
    hanging_disk(Duration::from_millis(500));
}

#[test]
#[ignore = "long: writes for ten seconds while a disk hangs"]
fn hanging_disk_keeps_leadership_away() {
    hanging_disk(Duration::from_secs(10));
}

/// Fills the disk of node 2, and lets these other nodes crash, one after the other.
fn one_full_disk(crashes: &[u64]) {
    run_with(plan(), async |cluster| {
        let world = &cluster.world;
        let keys = keys(world).await;
        world.disk(2).set_budget(Some(0));
        write_until(world, 1, &keys, "the others lead", || !leaders(world).contains(&2)).await;
        for &lost in crashes {
            world.crash(lost, CrashKind::Kill);
            let left = 4 - lost;
            let all = || (0..=3).all(|group| world.leader(group) == Some(left));
            assert!(eventually(all).await, "node {left} does not lead alone: {:?}", leaders(world));
            world.start_node(lost);
            write_until(world, left, &keys, "both lead", || leaders(world) == [1, 3].into()).await;
        }
        world.disk(2).set_budget(None);
        write_until(world, 1, &keys, "it leads again", || leaders(world).contains(&2)).await;
    });
}

#[test]
fn node_with_a_full_disk_wins_no_election() {
    one_full_disk(&[1]);
}

#[test]
#[ignore = "long: causes four rounds of elections while a disk is full"]
fn node_with_a_full_disk_loses_many_elections() {
    one_full_disk(&[1, 3, 1, 3]);
}

/// Fills all disks, and counts the elections during the time `observed`.
fn all_disks_full(observed: Duration) {
    run_with(plan(), async |cluster| {
        let world = &cluster.world;
        let keys = keys(world).await;
        for node in 1..=3 {
            world.disk(node).set_budget(Some(0));
        }
        let all: Vec<_> = (0..=3).map(|group| world.leader(group)).collect();
        let mut terms = BTreeSet::new();
        let end = world.trace.now() + observed;
        while world.trace.now() < end {
            for key in &keys {
                write(world, 1, key, vec![b'y'; 500]).await;
            }
            terms.extend((0..=3).map(|group| (group, term(world, group))));
            sleep(TICK).await;
        }
        println!("leaders before: {all:?}, terms since: {terms:?}");
        assert!(terms.len() <= 4 * 3, "leadership goes round: {terms:?}");
    });
}

#[test]
fn leaders_stay_while_all_disks_are_full() {
    all_disks_full(Duration::from_secs(10));
}

#[test]
#[ignore = "long: writes for thirty seconds while all disks are full"]
fn leaders_stay_while_all_disks_stay_full() {
    all_disks_full(Duration::from_secs(30));
}

/// Takes all space of these disks, until renewals have been refused for twice the TTL of their lease.
fn lease_outlasts_refusals(full: &[u64]) {
    run_with(Plan { groups: 1, segment_bytes: 64 << 10, ..plan() }, async |cluster| {
        let (world, ttl) = (&cluster.world, Duration::from_secs(4));
        let lease = cluster.decide(&Call::post("/v1/leases", &json!({"ttl": "4s"}))).await.json();
        let path = format!("/v1/leases/{}/renew", lease["id"].as_str().unwrap());
        let renewal = Call::post(&path, &json!({})).timeout(WAIT_TICK);
        full.iter().for_each(|node| world.disk(*node).set_budget(Some(0)));
        let mut renewed = world.trace.now();
        while world.trace.now() < renewed + 2 * ttl {
            if matches!(send(world, 1, renewal.request()).await, RequestOutcome::Applied(_)) {
                renewed = world.trace.now();
            }
            sleep(TICK).await;
        }
        full.iter().for_each(|node| world.disk(*node).set_budget(None));
        while write(world, 1, "again", vec![b'x']).await.is_none() {}
        sleep(WAIT_TICK).await;
        cluster.expect(200, &renewal).await;
    });
}

#[test]
fn lease_outlasts_a_leader_without_capacity_for_renewals() {
    lease_outlasts_refusals(&[1, 2, 3]);
}

#[test]
fn lease_outlasts_followers_without_capacity_for_renewals() {
    lease_outlasts_refusals(&[2, 3]);
}

/// Returns the newest term of a group.
fn term(world: &World, group: u64) -> u64 {
    let of = |run: Arc<NodeRun>| Some(run.up()?.groups().group(GroupId(group))?.status().term);
    world.node_runs().into_iter().filter_map(of).max().unwrap_or(0)
}

/// Writes 6 kB in each round, about 100 kB a second, while each sync of node 3 takes up to `sync`. Returns the size of
/// the largest log of the others, and how many checkpoints they sent meanwhile.
async fn with_a_slow_follower(cluster: &Cluster, sync: Duration, rounds: u64) -> (u64, u64) {
    let world = &cluster.world;
    let keys = keys(world).await;
    let before = checkpoints_sent(cluster).await;
    world.set_slow(3, Some(sync));
    let mut largest = 0;
    for _ in 0..rounds {
        for key in &keys {
            write(world, 1, key, vec![b'y'; 2_000]).await;
        }
        let others = world.node_runs().into_iter().filter(|node_run| node_run.id != 3);
        for node in others.filter_map(|node_run| node_run.up()) {
            let live: u64 = node.groups().log().stats().live_bytes.values().sum();
            largest = live.max(largest);
        }
        sleep(TICK).await;
    }
    let sent = checkpoints_sent(cluster).await - before;
    println!("at most {} kB of log, {sent} checkpoints sent", largest / 1000);
    world.set_slow(3, None);
    write_until(world, 1, &keys, "the slow one leads again", || leaders(world).contains(&3)).await;
    (largest, sent)
}

/// Returns the number of checkpoints that nodes 1 and 2 have sent.
async fn checkpoints_sent(cluster: &Cluster) -> u64 {
    let sent = async |node| cluster.metric(node, "tetrarch_checkpoints_sent_total").await;
    sent(1).await.unwrap_or(0) + sent(2).await.unwrap_or(0)
}

/// Checks that a follower that is too slow gets checkpoints, and the logs of the others stay short.
fn slow_follower(rounds: u64) {
    // The entries that it lacks exceed the log that may be retained for it.
    let budget = 8 << 10;
    let plan = Plan { checkpoint_after_bytes: budget, keep_entries: 16, ..plan() };
    run_with(plan, async |cluster| {
        let (largest, sent) = with_a_slow_follower(cluster, Duration::from_secs(3), rounds).await;
        assert!(largest < 900_000, "{largest} bytes of log, {budget} were allowed");
        assert!(sent > 0, "it got no checkpoint");
    });
}

#[test]
fn slow_follower_gets_checkpoints() {
    slow_follower(80);
}

#[test]
#[ignore = "long: writes 2.4 MB while a follower is too slow"]
fn slow_follower_keeps_no_log_from_being_purged() {
    slow_follower(400);
}

#[test]
#[ignore = "long: writes 2.4 MB while a follower is late"]
fn late_follower_needs_no_checkpoints() {
    let budget = 256 << 10;
    let plan = Plan { checkpoint_after_bytes: budget, keep_entries: 16, ..plan() };
    run_with(plan, async |cluster| {
        let (largest, sent) = with_a_slow_follower(cluster, Duration::from_secs(2), 400).await;
        assert!(largest < 1_300_000, "{largest} bytes of log, {budget} were allowed");
        // A stream that breaks for another reason may cause one.
        assert!(sent <= 1, "{sent} checkpoints were sent");
    });
}

#[test]
fn follower_records_the_logs_of_all_peers_and_becomes_idle() {
    run_with(Plan { groups: 1, ..plan() }, async |cluster| {
        let world = &cluster.world;
        let follower = cluster.nodes().find(|node| !leaders(world).contains(node)).unwrap();
        let log = world.node_run(follower).unwrap().up().unwrap().groups().log().clone();
        sleep(Duration::from_secs(3)).await;
        let before = log.notes();
        for _ in 0..10 {
            assert!(write(world, 1, "key", vec![b'x']).await.is_some());
            sleep(TICK).await;
        }
        let is_newer = |peer| log.notes().get(&peer) != before.get(&peer);
        let all = || cluster.nodes().filter(|node| *node != follower).all(is_newer);
        cluster.wait_until("it could recognise an old copy of each peer", all).await;
        sleep(Duration::from_secs(3)).await;
        let idle = log.flushed_lsn();
        sleep(Duration::from_secs(3)).await;
        assert_eq!(log.flushed_lsn(), idle, "notes cause further notes");
    });
}

#[test]
fn child_of_a_resharding_waits_for_space_on_a_full_disk() {
    run(async |cluster| {
        let world = &cluster.world;
        let node = world.node_run(2).unwrap().up().unwrap();
        let has_unopened_child = || {
            let stored = node.groups().state().groups();
            stored.into_iter().any(|id| node.groups().group(GroupId(id)).is_none())
        };
        world.disk(2).set_budget(Some(0));
        order(cluster, 4).await;
        cluster.wait_until("a child lacks its first checkpoint", has_unopened_child).await;
        world.disk(2).set_budget(None);
        wait_for_groups(cluster, 4).await;
        cluster.wait_until("the node has opened the child", || !has_unopened_child()).await;
    });
}
