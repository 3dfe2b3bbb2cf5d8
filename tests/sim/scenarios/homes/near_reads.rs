//! Reads stay in their region although each node has a zone of its own, such as `zone-1/rack-4`.

use serde_json::json;
use tetrarch::model::{GroupId, NodeId};
use tokio::time::sleep;

use super::moves::with_joins;
use super::{ABROAD, HOME, LOCAL, ORDERS, change, create_home, order_path, regions, voters};
use crate::scenarios::call::{Call, key_path};
use crate::scenarios::cluster::{Cluster, Failure};
use crate::scenarios::gray_failures::seconds;
use crate::scenarios::round_trips::{count, warm_up};
use crate::scenarios::run_with;
use crate::simulation::faults::cut_off_zone;
use crate::simulation::plan::{FaultKind, Plan};

/// The most round trips that a linearizable read of a spread namespace may take on average.
const LINEARIZABLE_MAX: f64 = 1.1;

fn stale_scan(namespace: &str) -> Call {
    Call::get(&format!("/v1/ns/{namespace}/keys?prefix=k&read=stale"))
}

/// Returns whether a node has a replica of a group, and knows its age.
fn is_current(cluster: &Cluster, node: u64, group: u64) -> bool {
    let node = cluster.world.node_run(node).and_then(|run| run.up());
    node.is_some_and(|node| node.groups().staleness(GroupId(group)).is_some())
}

#[test]
fn reads_of_a_spread_namespace_use_the_replica_of_their_region() {
    run_with(Plan { has_racks: true, ..regions(9) }, async |cluster| {
        let key = cluster.key_in(1, "k").await;
        warm_up(cluster, Call::put(&key_path(&key), "v")).await;
        let linearizable = warm_up(cluster, Call::get(&key_path(&key))).await;
        let stale = Call::get(&key_path(&format!("{key}?read=stale")));
        let scan = warm_up(cluster, stale_scan("default")).await;
        let mut round_trips = 0.0;
        for node in cluster.nodes() {
            for read in [&stale, &scan] {
                assert!(count(cluster, node, read).await < LOCAL, "{read} leaves node {node}");
            }
            round_trips += count(cluster, node, &linearizable).await;
        }
        assert!(round_trips / 9.0 <= LINEARIZABLE_MAX, "nine reads take {round_trips:.2}");

        let leader = cluster.world.leader(1);
        let follower = voters(cluster, 1).into_iter().find(|node| Some(*node) != leader).unwrap();
        // The nodes go to the three regions in turn.
        let neighbour = (follower + 2) % 9 + 1;
        let outage = cluster.fail(follower, Failure::Crash);
        for read in [&stale, &scan, &linearizable] {
            assert!(count(cluster, neighbour, read).await >= 1.0, "no far replica serves {read}");
        }
        cluster.recover(outage).await;
    });
}

#[test]
fn node_reads_a_far_home_at_the_read_replica_beside_it() {
    // Both are abroad.
    const ORDINARY: u64 = 2;
    const READER: u64 = 8;
    let plan =
        with_joins(Plan { has_racks: true, ..regions(7) }, [FaultKind::JoinAsReader(READER)]);
    run_with(plan, async |cluster| {
        let group = create_home(cluster, ORDERS, HOME).await;
        let written = cluster.expect(201, &Call::put(&order_path("k"), "v")).await;
        cluster.expect(200, &change(&json!({"read_zones": [ABROAD]}))).await;
        cluster.world.join(READER);
        cluster.wait_until("the reader has a copy", || is_current(cluster, READER, group)).await;
        assert!(
            !cluster.world.catalog().unwrap().assigns_replica(GroupId(group), NodeId(ORDINARY))
        );
        // The other nodes connect to the reader, and get its first reports.
        sleep(seconds(3)).await;

        let stale = Call::get(&order_path("k?read=stale"));
        let in_session = Call::get(&order_path("k?read=session"))
            .header("kv-session", written.header("kv-session").unwrap());
        let reads = [stale.clone(), in_session, stale_scan(ORDERS)];
        for read in &reads {
            assert_eq!(cluster.decide_at(ORDINARY, read).await.status, 200, "{read}");
        }
        let read_locally = async || {
            for read in &reads {
                assert!(count(cluster, ORDINARY, read).await < LOCAL, "{read} leaves the region");
            }
        };
        read_locally().await;
        let while_away = async {
            read_locally().await;
            // By now the nodes have noticed the partition.
            sleep(seconds(5)).await;
            read_locally().await;
        };
        cut_off_zone(&cluster.world, HOME, while_away).await;

        let outage = cluster.fail(READER, Failure::Crash);
        assert_eq!(cluster.decide_at(ORDINARY, &stale).await.text(), "v");
        cluster.end(outage);
    });
}
