//! A follower commits only what no later leader can lack, and no read at another node misses that.

use std::cell::Cell;
use std::time::Duration;

use axum::http::Method;
use futures_util::future::join_all;
use serde_json::json;
use tetrarch::consensus::GroupStatus;
use tetrarch::consensus::raft::types::LogId;
use tetrarch::model::rows::LOCKS_KEY;
use tetrarch::model::{GroupId, NodeId};
use tokio::time::{Instant, sleep, timeout};

use super::call::{Call, Read, key_path};
use super::cluster::{Cluster, Failure};
use super::round_trips::{ROUND_TRIP, count, distant, follower_replies, warm_up};
use super::transactions::{balances, has_row, transfer};
use super::watches::{event_within, open};
use super::{CHECK_EVERY, run_with, with_clients};
use crate::simulation::plan::Plan;
use crate::simulation::rest::work_left;

const GROUP: u64 = 1;

/// The length of a value that fills an append request.
const LARGE_BYTES: usize = 1024 * 1024;

/// How long a disk hangs at least: for the rest of a script.
const STALL: Duration = ms(3_000);

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Returns a write whose client gives up before a silent node is suspected.
fn put(value: &str) -> Call {
    Call::put(&key_path("k"), value).timeout(ROUND_TRIP * 4)
}

/// Writes a first value to all replicas, and returns the leader and two followers.
async fn prepare(cluster: &Cluster) -> [u64; 3] {
    warm_up(cluster, put("old")).await;
    sleep(ROUND_TRIP * 4).await;
    let leader = cluster.world.leader(GROUP).unwrap();
    [leader, cluster.next_node(leader), cluster.next_node(cluster.next_node(leader))]
}

fn status(cluster: &Cluster, node: u64) -> GroupStatus {
    cluster
        .world
        .node_run(node)
        .unwrap()
        .up()
        .unwrap()
        .groups()
        .group(GroupId(GROUP))
        .unwrap()
        .status()
}

/// Returns the last entry on a node's disk.
fn flushed(cluster: &Cluster, node: u64) -> LogId {
    cluster.world.with_mirrors(|disks, _| {
        disks[&node].groups[&GROUP].entries.values().next_back().unwrap().0
    })
}

/// Makes the next sync of a node take between this time and twice as long.
async fn stall_disk(cluster: &Cluster, node: u64, time: Duration) {
    cluster.world.set_slow(node, Some(time * 2));
    sleep(cluster.world.plan.sync.1 * 2).await;
    cluster.world.set_slow(node, None);
}

/// Waits for a condition, and returns before any message that is sent then arrives.
async fn as_soon_as(what: &str, condition: impl Fn() -> bool) {
    let holds = async {
        while !condition() {
            sleep(ms(2)).await;
        }
    };
    assert!(timeout(ms(30_000), holds).await.is_ok(), "never: {what}");
}

/// Reads in every way at some nodes. Returns whether all reads were answered.
async fn check_reads(cluster: &Cluster, nodes: &[u64], expected: &str) -> bool {
    let reads = nodes.iter().flat_map(|node| Read::ALL.map(|read| (*node, read)));
    let reads = reads.map(async |(node, read)| {
        let found = read.value(&cluster.send(node, &read.call("default", "k")).await?);
        assert!(
            found == expected,
            "a stale read: {read:?} at node {node} shows {found:.200}, not {expected}"
        );
        Some(())
    });
    join_all(reads).await.iter().all(Option::is_some)
}

fn stale_read() -> Call {
    Call::get(&format!("{}?read=stale", key_path("k")))
}

/// An entry reaches one follower. That or the leader loses power before its flush, and goes on with the third node.
fn lose_power_before_the_flush(is_leader: bool) {
    run_with(distant(), async |cluster| {
        let [leader, follower, third] = prepare(cluster).await;
        let (victim, keeper) = if is_leader { (leader, follower) } else { (follower, leader) };
        cluster.cut_without_relay(leader, third);
        stall_disk(cluster, victim, STALL).await;
        let response = cluster.send(follower, &put("new")).await;
        sleep(CHECK_EVERY).await;
        assert!(
            flushed(cluster, victim) < flushed(cluster, keeper),
            "the entry is not on one disk"
        );
        let outages = [victim, keeper].map(|node| cluster.fail(node, Failure::Crash));
        sleep(ROUND_TRIP).await;
        for outage in outages {
            let node = outage.node;
            cluster.end(outage);
            assert_eq!(cluster.decide_at(node, &Call::get(&key_path("k"))).await.text(), "old");
        }
        assert!(response.is_none(), "an acknowledged write is lost: {response:?}");
    });
}

#[test]
fn no_write_is_lost_with_the_power_of_the_leader() {
    lose_power_before_the_flush(true);
}

#[test]
fn no_write_is_lost_with_the_power_of_the_follower() {
    lose_power_before_the_flush(false);
}

/// Has a follower acknowledge a write while the leader hears of no flush. The third node still confirms the leader.
async fn commit_unknown_to_the_leader(cluster: &Cluster) -> [u64; 3] {
    let [leader, follower, third] = prepare(cluster).await;
    stall_disk(cluster, third, STALL).await;
    let (call, cut) = (put("new"), async {
        sleep(ROUND_TRIP * 3 / 4).await;
        cluster.cut_without_relay(follower, leader);
    });
    let (response, ()) = tokio::join!(cluster.send(follower, &call), cut);
    let (_, index) = response.expect("the follower answers by itself").position().unwrap();
    assert!(status(cluster, leader).committed < Some(index));
    [leader, follower, third]
}

#[test]
fn no_read_misses_a_commit_that_only_a_follower_knows() {
    run_with(distant(), async |cluster| {
        let nodes = commit_unknown_to_the_leader(cluster).await;
        let acknowledged = Instant::now();
        check_reads(cluster, &nodes, "new").await;
        for node in nodes {
            let outdated_for = acknowledged.elapsed();
            let read = cluster.decide_at(node, &stale_read()).await;
            let is_true = read.text() == "new" || read.age().is_none_or(|age| age >= outdated_for);
            assert!(is_true, "node {node} understates an age of {outdated_for:?}: {read:?}");
        }
        cluster.world.network.heal(NodeId(nodes[1]), NodeId(nodes[0]));
        assert!(check_reads(cluster, &nodes[..2], "new").await, "reads do not resume");
    });
}

#[test]
fn a_commit_that_only_a_follower_knows_survives_with_any_majority() {
    run_with(distant(), async |cluster| {
        let mut nodes = commit_unknown_to_the_leader(cluster).await;
        nodes.rotate_left(usize::try_from(cluster.world.random_below(3)).unwrap());
        let [_lost, one, other] = nodes.map(|node| cluster.fail(node, Failure::Crash));
        sleep(ROUND_TRIP).await;
        cluster.end(one);
        cluster.end(other);
        assert_eq!(
            cluster.decide(&Call::get(&key_path("k"))).await.text(),
            "new",
            "a write is lost"
        );
    });
}

#[test]
fn withdrawn_notices_hold_up_no_read_and_commit_nothing() {
    run_with(distant(), async |cluster| {
        let nodes @ [leader, follower, third] = prepare(cluster).await;
        stall_disk(cluster, third, STALL).await;
        stall_disk(cluster, follower, STALL * 2 / 5).await;
        assert!(cluster.send(follower, &put("new").timeout(ROUND_TRIP * 2)).await.is_none());
        assert!(
            check_reads(cluster, &nodes, "old").await,
            "a read waits for the disks of followers"
        );
        cluster.cut_without_relay(follower, leader);
        let before = flushed(cluster, follower);
        as_soon_as("the follower has flushed", || flushed(cluster, follower) > before).await;
        sleep(ROUND_TRIP).await;
        assert_eq!(status(cluster, follower).committed, status(cluster, leader).committed);
    });
}

/// Figure 8 of the Raft paper, with three nodes.
#[test]
fn entries_of_an_older_term_stay_uncommitted_on_two_disks() {
    run_with(distant(), async |cluster| {
        let ([first, one, other], world) = (prepare(cluster).await, &cluster.world);
        // Only the first leader has two entries, which take a request each.
        let _cut = cluster.fail(first, Failure::Partition);
        for length in [1, LARGE_BYTES] {
            cluster.send(first, &put(&"x".repeat(length)).timeout(ROUND_TRIP)).await;
        }
        let (old, first_down) = (flushed(cluster, first), cluster.fail(first, Failure::Crash));

        // Only its rival has an entry of the next term in their place.
        let has_led = |node| flushed(cluster, node).leader_id > old.leader_id;
        as_soon_as("a rival is elected", || has_led(one) || has_led(other)).await;
        let (rival, follower) = if has_led(one) { (one, other) } else { (other, one) };
        let (contested, rival_down) =
            (flushed(cluster, rival), cluster.fail(rival, Failure::Crash));

        // The first leader returns. Its notice and the short entry arrive at once, and its new entry does not.
        world.network.set_bandwidth(NodeId(first), NodeId(follower), Some(LARGE_BYTES as u64));
        cluster.end(first_down);
        as_soon_as("an old entry is on two disks", || {
            flushed(cluster, follower).index >= contested.index
        })
        .await;
        sleep(CHECK_EVERY * 3).await;
        assert_eq!(flushed(cluster, follower).leader_id, old.leader_id);
        assert!(flushed(cluster, first).leader_id > contested.leader_id);

        // The rival replaces that entry. The follower restarts, so that it forgets a wrong commit and does not stop.
        let [first_down, follower_down] =
            [first, follower].map(|node| cluster.fail(node, Failure::Crash));
        world.reset_links();
        sleep(ROUND_TRIP).await;
        cluster.end(rival_down);
        cluster.end(follower_down);
        let read = Call::get(&key_path("k"));
        assert!(cluster.decide_at(follower, &read).await.text() == "old");
        cluster.end(first_down);
        assert!(cluster.decide_at(first, &read).await.text() == "old");
    });
}

/// A leader is elected again with a log that ends before its last notice.
fn truncate_noticed_entries(is_withdrawn: bool) {
    run_with(distant(), async |cluster| {
        let (nodes, world) = (prepare(cluster).await, &cluster.world);
        let (leader, followers) = (nodes[0], &nodes[1..]);
        let watch = async |node| open(cluster, node, "now").await.unwrap();
        let mut watches = join_all(nodes.map(watch)).await;
        // The entries are stuck behind a large one, while notices, read indexes and commit reports arrive.
        for node in followers {
            world.network.set_bandwidth(
                NodeId(leader),
                NodeId(*node),
                Some(LARGE_BYTES as u64 / 3),
            );
        }
        let (large, small) =
            (put(&"x".repeat(LARGE_BYTES)).timeout(ms(10)), put("lost").timeout(ROUND_TRIP));
        cluster.send(leader, &large).await;
        join_all([(); 40].map(|()| cluster.send(leader, &small))).await;
        if is_withdrawn {
            assert!(check_reads(cluster, &nodes, "old").await, "a read waits for a slow link");
        }
        let (noticed, outage) =
            (flushed(cluster, leader), cluster.fail(leader, Failure::Partition));
        for node in followers {
            world.network.reset(NodeId(leader), NodeId(*node));
        }
        world.reset_links();
        assert!(cluster.decide_at(followers[0], &Call::get(&key_path("k"))).await.text() == "old");
        cluster.recover(outage).await;

        watches.extend(join_all(nodes.map(watch)).await);
        let idle = join_all(watches.iter_mut().map(|body| event_within(ms(12_000), body))).await;
        assert!(idle.iter().all(Option::is_none), "an idle watch has an event: {idle:?}");
        for node in nodes {
            let age = cluster.decide_at(node, &stale_read()).await.age();
            assert!(age.is_some_and(|age| age < ms(2_000)), "node {node} states the age {age:?}");
        }
        assert!(check_reads(cluster, &nodes, "old").await, "a read waits for a truncated entry");
        assert!(
            count(cluster, followers[0], &put("new")).await <= 1.25,
            "followers commit no more"
        );
        for body in &mut watches {
            assert_eq!(
                event_within(ms(1_000), body).await.expect("the watch goes on")["value"],
                "new"
            );
        }
        let last = flushed(cluster, leader);
        assert!(
            last.leader_id.node_id == leader && last.index < noticed.index,
            "{last} after {noticed}"
        );
    });
}

#[test]
fn truncated_entries_with_pending_notices_hold_up_no_read_and_no_watch() {
    truncate_noticed_entries(false);
}

#[test]
fn truncated_entries_with_withdrawn_notices_hold_up_no_read_and_no_watch() {
    truncate_noticed_entries(true);
}

#[test]
fn two_of_five_voters_commit_nothing() {
    run_with(Plan { nodes: 5, replicas: 5, ..distant() }, async |cluster| {
        let [leader, follower, _] = prepare(cluster).await;
        let before = flushed(cluster, follower);
        for node in cluster.nodes().filter(|node| ![leader, follower].contains(node)) {
            stall_disk(cluster, node, STALL).await;
        }
        let response = cluster.send(follower, &put("new")).await;
        assert!(response.is_none(), "a minority has acknowledged a write: {response:?}");
        assert!(flushed(cluster, follower) > before);
        assert_eq!(follower_replies(cluster).await, 0);
    });
}

#[test]
fn writes_stay_on_a_quorum_while_the_voters_change() {
    run_with(Plan { nodes: 5, ..distant() }, async |cluster| {
        let ([leader, ..], world) = (prepare(cluster).await, &cluster.world);
        let follower_of =
            |leader| status(cluster, leader).voters.iter().find(|it| it.0 != leader).unwrap().0;
        let (follower, sum) = (follower_of(leader), Cell::new(0));
        // So the two have each entry long before any other majority.
        for node in cluster.nodes().filter(|node| ![leader, follower].contains(node)) {
            world.set_slow(node, Some(ROUND_TRIP));
        }
        let (add, get) =
            (Call::patch(&key_path("sum"), &json!({"add": 1})), Call::get(&key_path("sum")));
        let client = async |_| loop {
            let (group, index) = cluster.decide_at(follower, &add).await.position().unwrap();
            world.acknowledged(group, index);
            let least = sum.replace(sum.get() + 1) + 1;
            let found: u64 = cluster.expect(200, &get).await.text().parse().unwrap();
            assert!(found >= least, "a stale read: {found} after {least}");
        };
        let script = async {
            for replicas in [5, 3] {
                let call = Call::new(
                    Method::PATCH,
                    "/v1/cluster/settings",
                    &json!({"replicas": replicas}).to_string(),
                );
                cluster.expect(200, &call.header("content-type", "application/json")).await;
                let voters = || Some(status(cluster, world.leader(GROUP)?).voters.len());
                cluster.wait_until("the voters have changed", || voters() == Some(replicas)).await;
                let goal = sum.get() + 10;
                cluster.wait_until("writes go on", || sum.get() >= goal).await;
            }
        };
        with_clients((0..3).map(client), script).await;
        cluster.nodes().for_each(|node| world.set_slow(node, None));
        cluster.wait_until("the cluster is at rest", || work_left(world).is_none()).await;
        sleep(ROUND_TRIP * 2).await;
        let follower = follower_of(world.leader(GROUP).unwrap());
        assert!(count(cluster, follower, &put("new")).await <= 1.25, "followers commit no more");
    });
}

#[test]
fn a_write_of_a_locked_key_is_answered_once_it_has_run() {
    run_with(Plan { groups: 2, ..distant() }, async |cluster| {
        let keys = [cluster.key_in(1, "a").await, cluster.key_in(2, "b").await];
        let (call, add) = (transfer(&keys[0], &keys[1]), json!({"add": 10}));
        let adds = keys.each_ref().map(|key| Call::patch(&key_path(key), &add));
        warm_up(cluster, put("old")).await;
        let mut has_waited = false;
        for (round, coordinator) in (1..).zip(cluster.nodes()) {
            let writes = async {
                as_soon_as("a key is locked", || {
                    (1..=2).any(|group| has_row(cluster, group, LOCKS_KEY))
                })
                .await;
                let writes =
                    cluster.nodes().flat_map(|node| (1..).zip(&adds).map(move |it| (node, it)));
                let waits = writes.map(async |(node, (group, add))| {
                    count(cluster, node, add).await > 1.25
                        && cluster.world.leader(group) != Some(node)
                });
                join_all(waits).await.contains(&true)
            };
            has_waited |= tokio::join!(count(cluster, coordinator, &call), writes).1;
            // A write that was answered too early may still run.
            sleep(ROUND_TRIP * 4).await;
            assert_eq!(balances(cluster, coordinator, &keys).await, [29 * round, 31 * round]);
        }
        assert!(has_waited, "no write at a follower has met a lock");
    });
}
