//! Snapshot scans of changing keys succeed at all nodes at once, and hold back no other namespace.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::call::{Call, key_path};
use super::cluster::Cluster;
use super::{plan, run_with, with_clients};
use crate::simulation::plan::Plan;

const ROUND_TRIP: Duration = Duration::from_millis(80);
const PATIENCE: Duration = Duration::from_secs(5);

/// Takes a snapshot, and returns the numbers in the keys with a prefix.
async fn snapshot(cluster: &Cluster, node: u64, prefix: &str) -> Vec<u64> {
    let scan = Call::get(&format!("/v1/ns/default/keys?snapshot=1&prefix={prefix}"));
    let page = cluster.send(node, &scan.timeout(PATIENCE)).await.expect("a snapshot").json();
    let items = page["items"].as_array().unwrap().iter();
    items.map(|item| item["value"].as_str().unwrap().parse().unwrap()).collect()
}

fn distant() -> Plan {
    let delay = (ROUND_TRIP / 2, ROUND_TRIP / 2);
    Plan { heartbeat: Duration::from_millis(300), quiesce: None, delay, ..plan() }
}

#[test]
fn snapshots_hold_back_only_their_own_namespace() {
    run_with(distant(), async |cluster| {
        let create = Call::post("/v1/namespaces", &json!({"name": "other"}));
        cluster.expect(201, &create.timeout(PATIENCE)).await;
        let mut keys = Vec::new();
        for group in 1..=3 {
            keys.push(key_path(&cluster.key_in(group, &format!("a{group}-")).await));
        }
        let others: Vec<_> = (0..9).map(|at| format!("/v1/ns/other/keys/{at}")).collect();
        let (own, other) = (Cell::new(Duration::ZERO), Cell::new(Duration::ZERO));
        let writer = async |(node, paths, longest): (u64, &[String], &Cell<Duration>)| {
            for (number, path) in paths.iter().cycle().enumerate() {
                let put = Call::put(path, &number.to_string()).timeout(PATIENCE);
                let began = Instant::now();
                assert!(cluster.send(node, &put).await.is_some_and(|done| done.status < 300));
                longest.set(longest.get().max(began.elapsed()));
            }
        };
        let scanner = async |node| {
            for _ in 0..4 {
                let mut numbers = snapshot(cluster, node, "a").await;
                numbers.sort_unstable();
                assert!(numbers.windows(2).all(|it| it[0] + 1 == it[1]), "never so: {numbers:?}");
            }
        };
        let writers = [(1, &keys[..], &own), (2, &others[..], &other), (3, &others[..], &other)];
        with_clients(writers.map(writer), join_all(cluster.nodes().map(scanner))).await;
        assert!(own.get() > ROUND_TRIP * 4, "no scan has needed a cut: {own:?}");
        assert!(other.get() < ROUND_TRIP * 3, "another namespace has waited: {other:?}");
    });
}

#[test]
fn a_snapshot_succeeds_while_keys_expire_all_the_time() {
    run_with(distant(), async |cluster| {
        let put = async |at: u64| {
            let path = format!("{}?ttl={}ms", key_path(&format!("a{at}")), 2000 + at * 50);
            cluster.expect(201, &Call::put(&path, "1")).await;
        };
        join_all((0..200).map(put)).await;
        sleep(Duration::from_secs(4)).await;
        assert!(!snapshot(cluster, 1, "a").await.is_empty());
    });
}
