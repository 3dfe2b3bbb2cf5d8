//! Bounds the messages between nodes that a PUT, a GET and a small scan cause.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::Cluster;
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
