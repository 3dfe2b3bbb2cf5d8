//! Bounds the messages between nodes that a PUT, a GET and a small scan cause, and the work of one Raft round.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tetrarch::model::NodeId;
use tokio::time::{Instant, sleep};

use super::call::{Call, key_path};
use super::cluster::Cluster;
use super::homes::{HOME, ORDERS, create_home, nodes_in, regions};
use super::{plan, run_with};
use crate::simulation::plan::Plan;

/// The most times that a request is counted: heartbeats and reports add to some of the counts.
const SAMPLES_MAX: usize = 16;

/// The time after a response in which messages still count.
const AFTERWARDS: Duration = Duration::from_millis(4);

/// Returns the messages of some equal requests at a time.
async fn messages(cluster: &Cluster, node: u64, call: &Call, callers: usize) -> u64 {
    let before = cluster.world.network.messages_sent();
    for response in join_all((0..callers).map(|_| cluster.send(node, call))).await {
        assert!(response.is_some_and(|it| it.status < 300), "node {node}: {call}");
    }
    sleep(AFTERWARDS).await;
    cluster.world.network.messages_sent() - before
}

/// Checks the bounds of a PUT, a GET, a scan of a tag, a stale scan, a scan, and eight scans at a time.
fn check(nodes: u64, bounds: [u64; 6]) {
    let (delay, sync, heartbeat) =
        (Default::default(), Default::default(), Duration::from_millis(300));
    let plan =
        Plan { nodes, groups: nodes, has_fixed_groups: true, delay, sync, heartbeat, ..plan() };
    run_with(plan, async |cluster| {
        for key in (0..10).flat_map(|n| [format!("k{n}"), format!("%7Ba%7D{n}")]) {
            cluster.expect(201, &Call::put(&key_path(&key), "v")).await;
        }
        let scan = |prefix| Call::get(&format!("/v1/ns/default/keys?prefix={prefix}"));
        let loads = [
            (Call::put(&key_path("k0"), "v"), 1),
            (Call::get(&key_path("k0")), 1),
            (scan("%7Ba%7D"), 1),
            (scan("k&read=stale"), 1),
            (scan("k"), 1),
            (scan("k"), 8),
        ];
        assert!(messages(cluster, 1, &loads[0].0, 1).await >= 2, "no messages are counted");
        for ((call, callers), bound) in loads.iter().zip(bounds) {
            for node in cluster.nodes() {
                let mut counts = Vec::new();
                while counts.last().is_none_or(|count| *count > bound) {
                    assert!(
                        counts.len() < SAMPLES_MAX,
                        "{callers} of {call} at node {node}: {counts:?} messages, above {bound}"
                    );
                    counts.push(messages(cluster, node, call, *callers).await);
                }
            }
        }
    });
}

#[test]
fn requests_cause_few_messages_among_three_nodes() {
    check(3, [6, 4, 4, 0, 8, 8]);
}

#[test]
fn requests_cause_few_messages_among_nine_nodes() {
    check(9, [6, 6, 6, 4, 28, 56]);
}

/// Returns the bytes that have entered or left the zone of the home so far.
fn bytes_across(cluster: &Cluster) -> u64 {
    let (inside, network) = (nodes_in(cluster, HOME), &cluster.world.network);
    let mut bytes = 0;
    for far in cluster.nodes().filter(|node| !inside.contains(node)).map(NodeId) {
        for near in inside.iter().copied().map(NodeId) {
            bytes += network.bytes_sent(near, far) + network.bytes_sent(far, near);
        }
    }
    bytes
}

/// Sends a request at a fixed rate, and returns the bytes across the border of the home's zone, and the number of
/// intervals without any.
async fn bytes_across_for(cluster: &Cluster, node: u64, call: Option<&Call>) -> (u64, usize) {
    const INTERVAL: Duration = Duration::from_millis(15);
    let mut counts = Vec::new();
    for _ in 0..200 {
        let (before, began) = (bytes_across(cluster), Instant::now());
        if let Some(call) = call {
            assert!(cluster.send(node, call).await.unwrap().status < 300);
        }
        sleep(INTERVAL.saturating_sub(began.elapsed())).await;
        counts.push(bytes_across(cluster) - before);
    }
    (counts.iter().sum(), counts.iter().filter(|bytes| **bytes == 0).count())
}

#[test]
fn write_at_home_sends_nothing_to_another_site() {
    run_with(regions(7), async |cluster| {
        create_home(cluster, ORDERS, HOME).await;
        sleep(Duration::from_secs(5)).await;
        let (idle, silent_when_idle) = bytes_across_for(cluster, 1, None).await;
        let put = Call::put(&format!("/v1/ns/{ORDERS}/keys/k"), &"v".repeat(1_000));
        for node in nodes_in(cluster, HOME) {
            let (busy, silent) = bytes_across_for(cluster, node, Some(&put)).await;
            println!("node {node}: {silent} writes in silence; {busy} bytes, and {idle} when idle");
            // Heartbeats and reports go on, so some intervals have messages.
            assert!(2 * silent > silent_when_idle, "writes at node {node} send to another site");
            assert!(busy <= idle + idle / 2, "{busy} bytes cross the border, and {idle} when idle");
        }
        let before = bytes_across(cluster);
        cluster.decide_at(1, &Call::put(&key_path("k"), &"v".repeat(1_000))).await;
        assert!(bytes_across(cluster) - before > 1_000, "no bytes are counted");
    });
}

#[test]
fn lone_put_runs_few_tasks() {
    const PUTS: u64 = 200;
    let (delay, sync) = (Default::default(), (Duration::from_millis(1), Duration::from_millis(1)));
    let heartbeat = Duration::from_millis(300);
    let plan = Plan { groups: 1, has_fixed_groups: true, delay, sync, heartbeat, ..plan() };
    run_with(plan, async |cluster| {
        let (leader, put) = (cluster.world.leader(1).unwrap(), Call::put(&key_path("k"), "v"));
        cluster.expect(201, &put).await;
        let nodes = cluster.world.node_runs();
        for node in &nodes {
            node.env.tasks.cpu_load().set_short(false);
            node.env.tasks.take_runs();
        }
        let before = cluster.world.network.messages_sent();
        for _ in 0..PUTS {
            assert_eq!(cluster.send(leader, &put).await.unwrap().status, 204);
            sleep(Duration::from_millis(1)).await;
        }
        let messages = cluster.world.network.messages_sent() - before;
        let runs: Vec<_> = nodes.iter().map(|node| node.env.tasks.take_runs()).collect();
        // Those of the simulated network are left out.
        let own = runs.iter().flatten().filter(|(name, _)| !name.starts_with("memory-"));
        let all: u64 = own.map(|(_, runs)| runs).sum();
        println!("{messages} messages; {all} runs: {runs:?}");
        // Each follower gets the entry and answers. The commit index goes with the next entry.
        assert!((4 * PUTS..=5 * PUTS).contains(&messages), "{messages} messages");
        // Each log writer runs before and after its sync, the proposal queue once, and the task of the replies twice.
        assert!((PUTS..10 * PUTS).contains(&all), "{all} runs: {runs:?}");
    });
}

/// Returns the median time of a request that arrives 250 times a second.
async fn median_time(cluster: &Cluster, node: u64, call: &Call) -> Duration {
    let request = async |start| {
        sleep(Duration::from_millis(start)).await;
        let began = Instant::now();
        assert!(cluster.send(node, call).await.unwrap().status < 300);
        began.elapsed()
    };
    // The first two arrive together.
    let mut times = join_all((0..100).map(|n| n * 4).chain([0]).map(request)).await;
    times.sort();
    times[times.len() / 2]
}

#[test]
fn renewals_wait_for_others_only_while_the_cpu_is_short() {
    let (delay, sync) = (Default::default(), (Duration::from_millis(1), Duration::from_millis(1)));
    run_with(Plan { groups: 1, has_fixed_groups: true, delay, sync, ..plan() }, async |cluster| {
        let lease = cluster.expect(201, &Call::post("/v1/leases", &json!({"ttl": "10m"}))).await;
        let id = lease.json()["id"].as_str().unwrap().to_owned();
        let renew = Call::post(&format!("/v1/leases/{id}/renew"), &json!({}));
        let leader = cluster.world.leader(1).unwrap();
        let put = median_time(cluster, leader, &Call::put(&key_path("k"), "v")).await;
        for is_short in [false, true] {
            cluster.world.node_run(leader).unwrap().env.tasks.cpu_load().set_short(is_short);
            let renewal = median_time(cluster, leader, &renew).await;
            assert_eq!(renewal > put * 3 / 2, is_short, "{renewal:?}, and a PUT {put:?}");
        }
    });
}
