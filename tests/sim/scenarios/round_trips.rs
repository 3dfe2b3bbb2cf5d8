//! Counts the round trips of requests at each of three distant sites, with the default settings.

use std::time::Duration;

use tetrarch::model::{GroupId, NodeId};
use tokio::time::{Instant, sleep};

use super::call::{Call, key_path};
use super::cluster::Cluster;
use super::transactions::transfer;
use super::{plan, run_with, with_clients};
use crate::simulation::counters::FOLLOWER_REPLIES;
use crate::simulation::plan::Plan;
use crate::simulation::sites::Sites;

pub(super) const ROUND_TRIP: Duration = Duration::from_millis(80);

/// The clients that write beside the reads.
const WRITERS: usize = 12;

/// Returns a cluster with one node at each site, and one group.
pub(super) fn distant() -> Plan {
    let (delay, sync) = (Default::default(), (Duration::from_millis(2), Duration::from_millis(4)));
    let quiesce = Some(Duration::from_secs(2));
    Plan { groups: 1, has_fixed_groups: true, quiesce, delay, sync, ..plan() }
        .at(Sites::apart(|| ROUND_TRIP / 2))
}

/// Returns the number of writes that followers have answered.
pub(super) async fn follower_replies(cluster: &Cluster) -> u64 {
    let mut sum = 0;
    for node in cluster.nodes() {
        sum += cluster.metric(node, FOLLOWER_REPLIES).await.expect("the node has the counter");
    }
    sum
}

/// Returns the round trips of a request that must succeed at once.
pub(super) async fn count(cluster: &Cluster, node: u64, call: &Call) -> f64 {
    let began = Instant::now();
    let response = cluster.send(node, call).await;
    assert!(
        response.as_ref().is_some_and(|it| it.status < 300),
        "node {node}: {call}: {response:?}"
    );
    began.elapsed().div_duration_f64(ROUND_TRIP)
}

async fn check(cluster: &Cluster, node: u64, call: &Call, most: f64) {
    let taken = count(cluster, node, call).await;
    println!("node {node}: {taken:.2} round trips: {call}");
    assert!((1.0..=most).contains(&taken), "node {node} takes {taken:.2} round trips for {call}");
}

/// Lets each node make its first request, for which it also confirms its catalog. Returns the request.
pub(super) async fn warm_up(cluster: &Cluster, call: Call) -> Call {
    for node in cluster.nodes() {
        assert!(cluster.decide_at(node, &call).await.status < 300);
    }
    call
}

#[test]
fn a_write_takes_one_round_trip_also_after_ten_idle_seconds() {
    run_with(distant(), async |cluster| {
        let put = warm_up(cluster, Call::put(&key_path("k"), "v")).await;
        let before = follower_replies(cluster).await;
        for node in cluster.nodes() {
            check(cluster, node, &put, 1.25).await;
            check(
                cluster,
                node,
                &put.clone().header("idempotency-key", &cluster.idempotency_key()),
                1.25,
            )
            .await;
            sleep(Duration::from_secs(10)).await;
            check(cluster, node, &put, 1.25).await;
        }
        assert_eq!(follower_replies(cluster).await - before, 6);
    });
}

#[test]
fn a_write_without_a_replica_takes_one_round_trip() {
    run_with(Plan { nodes: 6, ..distant() }, async |cluster| {
        let put = warm_up(cluster, Call::put(&key_path("k"), "v")).await;
        let voters = cluster.world.catalog().unwrap().groups[&GroupId(1)].replicas.clone();
        assert_eq!(voters.len(), 3);
        for node in cluster.nodes().filter(|node| !voters.contains(&NodeId(*node))) {
            check(cluster, node, &put, 1.25).await;
        }
    });
}

#[test]
fn reads_beside_writes_take_one_round_trip() {
    run_with(distant(), async |cluster| {
        let put = warm_up(cluster, Call::put(&key_path("k"), "v")).await;
        let pause = || sleep(Duration::from_millis(cluster.world.random_below(40)));
        let writer = async |node| loop {
            pause().await;
            check(cluster, node, &put, 1.25).await;
        };
        let reader = async {
            for node in cluster.nodes().cycle().take(24) {
                pause().await;
                check(cluster, node, &Call::get(&key_path("k")), 1.25).await;
            }
        };
        with_clients(cluster.nodes().cycle().take(WRITERS).map(writer), reader).await;
    });
}

#[test]
fn a_transaction_over_two_groups_takes_three_round_trips() {
    run_with(Plan { groups: 2, ..distant() }, async |cluster| {
        assert_ne!(cluster.world.leader(1), cluster.world.leader(2));
        let (from, to) = (cluster.key_in(1, "a").await, cluster.key_in(2, "b").await);
        let call = warm_up(cluster, transfer(&from, &to)).await;
        for node in cluster.nodes() {
            check(cluster, node, &call, 3.25).await;
            check(
                cluster,
                node,
                &call.clone().header("idempotency-key", &cluster.idempotency_key()),
                3.25,
            )
            .await;
        }
    });
}
