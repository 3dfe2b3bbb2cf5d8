//! Nodes start in a region that is cut off. With intact disks they serve its homes, and with old ones they do not.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tetrarch::app::Node;
use tetrarch::consensus::maintenance::usage_reports;
use tetrarch::model::GroupId;
use tetrarch::storage::disk::SimDisk;
use tokio::time::{sleep, timeout};

use super::moves::with_joins;
use super::{ABROAD, Client, HOME, ORDERS, change, create_home, nodes_in, order_path, regions};
use crate::scenarios::call::{Call, key_path};
use crate::scenarios::cluster::Cluster;
use crate::scenarios::gray_failures::seconds;
use crate::scenarios::run_with;
use crate::simulation::copies::{Snapshots, kill_all};
use crate::simulation::faults::{cut_off_zone, isolate};
use crate::simulation::plan::{CrashKind, FaultKind, Plan};

/// The time from the start of a region's nodes until its homes serve.
const OPENS_WITHIN: Duration = Duration::from_secs(5);

/// The time in which all replicas learn of a write, and the peers store how far each log is.
const SETTLED: Duration = Duration::from_secs(3);

/// The time for which a replica is watched that must not take part.
const WATCHED: Duration = Duration::from_secs(6);

fn running(cluster: &Cluster, node: u64) -> Option<Arc<Node>> {
    cluster.world.node_run(node)?.up()
}

/// Returns the groups in which a node takes part.
fn accepted_groups(cluster: &Cluster, node: u64) -> Vec<u64> {
    let replicas = running(cluster, node).map(|node| node.groups().all()).unwrap_or_default();
    replicas.iter().map(|replica| replica.id().0).collect()
}

fn restart(cluster: &Cluster, nodes: &[u64]) {
    for node in nodes {
        cluster.world.crash(*node, CrashKind::Power);
        cluster.world.start_node(*node);
    }
}

/// Writes a key so often that each replica has logged a commit of it, and each peer a newer batch of the voters.
async fn write_and_settle(cluster: &Cluster, path: &str, value: &str) {
    for number in 0..12 {
        // A cluster that has started from snapshots would repeat the keys of the first one.
        let put =
            Call::put(path, value).header("idempotency-key", &format!("{path}-{value}-{number}"));
        let written = cluster.decide_at(1, &put).await;
        assert!(written.status < 300, "{}", written.text());
    }
    sleep(SETTLED).await;
}

/// Checks that a stale read finds a value, and claims no age, since no leader has confirmed the replica.
async fn check_stale_read(cluster: &Cluster, node: u64, path: &str) {
    let read = cluster.decide_at(node, &Call::get(&format!("{path}?read=stale"))).await;
    assert_eq!(read.text(), "v");
    assert!(read.age().is_none(), "node {node} claims to know the age");
}

#[test]
fn region_that_restarts_while_cut_off_serves_its_home() {
    run_with(regions(7), async |cluster| {
        let group = create_home(cluster, ORDERS, HOME).await;
        let nodes = nodes_in(cluster, HOME);
        cluster.expect(201, &Call::put(&order_path("k"), "v")).await;
        write_and_settle(cluster, &key_path("shared"), "v").await;
        let inside = async {
            let expiring = Call::put(&order_path("short?ttl=3s"), "v");
            assert_eq!(cluster.decide_at(1, &expiring).await.status, 201);
            restart(cluster, &nodes);
            let write = Call::put(&order_path("new"), "v").timeout(seconds(1));
            let written = timeout(OPENS_WITHIN, cluster.decide_at(1, &write)).await;
            assert!(written.expect("the home stays closed after a restart").status < 300);

            sleep(SETTLED * 2).await;
            for node in nodes.iter().copied() {
                assert_eq!(accepted_groups(cluster, node), [group]);
                assert_eq!(cluster.decide_at(node, &Call::get(&order_path("k"))).await.text(), "v");
                check_stale_read(cluster, node, &key_path("shared")).await;
                let readiness = cluster.send_once(node, &Call::get("/readyz")).await.unwrap();
                assert_eq!(readiness.json()["serves"]["stale"], json!(true), "node {node}");
            }
            let has_shared_usage = nodes
                .iter()
                .filter_map(|node| running(cluster, *node))
                .flat_map(|node| usage_reports::here(node.groups(), &[]))
                .any(|report| report.group.0 != group);
            assert!(has_shared_usage, "the shared groups count for no ceiling");
            let expired = cluster.decide_at(4, &Call::get(&order_path("short"))).await;
            assert_eq!(expired.status, 404, "a key outlives its TTL");
            let mut client = Client::new(cluster, 4);
            client.use_keys().await;
            client.use_leases().await;
            assert_eq!(client.poll("prefix=new&initial=1").await["events"][0]["value"], "v");
            client.send("readiness", Call::get(&format!("/readyz?ns={ORDERS}"))).await;
            client.send("stale scan", Call::get("/v1/ns/default/keys?read=stale")).await;
        };
        cut_off_zone(&cluster.world, HOME, inside).await;

        let takes_part = |node: &u64| accepted_groups(cluster, *node).contains(&GroupId::SYSTEM.0);
        cluster.wait_until("the region takes part again", || nodes.iter().all(takes_part)).await;
        cluster.wait_for_preferred_leaders().await;
        assert_eq!(cluster.decide_at(2, &Call::get(&order_path("new"))).await.text(), "v");
    });
}

#[test]
fn only_voter_of_a_home_waits_for_any_other_node() {
    const VOTER: u64 = 2;
    run_with(Plan { replicas: 1, ..regions(3) }, async |cluster| {
        create_home(cluster, ORDERS, ABROAD).await;
        write_and_settle(cluster, &order_path("k"), "v").await;
        let alone = async {
            restart(cluster, &[VOTER]);
            sleep(WATCHED).await;
            let replica = running(cluster, VOTER).unwrap();
            let catalog = cluster.world.catalog().unwrap();
            let home = catalog.live_homes().next().unwrap().group;
            assert!(!replica.groups().replica(home).unwrap().is_leader(), "it has elected itself");
            assert!(accepted_groups(cluster, VOTER).is_empty());
            check_stale_read(cluster, VOTER, &order_path("k")).await;
        };
        isolate(&cluster.world, VOTER, alone).await;
        assert!(cluster.decide_at(VOTER, &Call::put(&order_path("k"), "new")).await.status < 300);
    });
}

#[test]
#[ignore = "long: a node joins seven others"]
fn read_replica_that_restarts_without_its_home_serves_stale_reads() {
    const READER: u64 = 8;
    run_with(with_joins(regions(7), [FaultKind::JoinAsReader(READER)]), async |cluster| {
        let group = create_home(cluster, ORDERS, HOME).await;
        cluster.world.join(READER);
        cluster.expect(200, &change(&json!({"read_zones": [ABROAD]}))).await;
        let has_rows = || running(cluster, READER)?.groups().staleness(GroupId(group));
        cluster.wait_until("the read replica has a copy", || has_rows().is_some()).await;
        write_and_settle(cluster, &order_path("k"), "v").await;
        let away = async {
            restart(cluster, &[READER]);
            check_stale_read(cluster, READER, &order_path("k")).await;
        };
        cut_off_zone(&cluster.world, HOME, away).await;
    });
}

/// Gives a home two values in turn, and then restarts all nodes. Those in `restored` get their disks from the time of
/// the first value, and may stop.
async fn restart_with_old_disks(cluster: &Cluster, restored: &[u64]) -> Cluster {
    create_home(cluster, ORDERS, HOME).await;
    write_and_settle(cluster, &order_path("k"), "old").await;
    let mut old_disks = Vec::new();
    for node in restored.iter().copied() {
        let old = SimDisk::new();
        old.copy_from(cluster.world.disk(node));
        old_disks.push((node, old));
    }
    write_and_settle(cluster, &order_path("k"), "new").await;
    kill_all(&cluster.world);
    let world = Snapshots::take(&cluster.world).at_same_addresses(&cluster.world, Duration::ZERO);
    for (node, old) in old_disks {
        world.disk(node).copy_from(&old);
        world.allow_stop(node, "has an old disk");
    }
    Cluster::start_nodes(world)
}

/// Waits until some nodes have stopped by themselves, and checks that they take part in no group before.
async fn wait_until_refused(cluster: &Cluster, nodes: &[u64]) {
    let has_stopped = |node: &u64| {
        assert!(accepted_groups(cluster, *node).is_empty(), "an old disk votes at node {node}");
        cluster.world.node_run(*node).is_none()
    };
    let all_have_stopped = || nodes.iter().filter(|node| has_stopped(node)).count() == nodes.len();
    cluster.wait_until("the nodes with old disks stop", all_have_stopped).await;
}

#[test]
fn old_disk_of_a_voter_is_refused_in_a_cut_off_region() {
    const RESTORED: u64 = 4;
    run_with(regions(7), async |cluster| {
        let cluster = &restart_with_old_disks(cluster, &[RESTORED]).await;
        let inside = async {
            wait_until_refused(cluster, &[RESTORED]).await;
            assert_eq!(cluster.decide_at(1, &Call::get(&order_path("k"))).await.text(), "new");
        };
        cut_off_zone(&cluster.world, HOME, inside).await;
        assert_eq!(cluster.world.violation(), None);
    });
}

#[test]
#[ignore = "long: seven nodes start twice"]
fn old_disks_of_a_whole_region_are_refused_by_idle_regions() {
    run_with(regions(7), async |cluster| {
        let nodes = nodes_in(cluster, HOME);
        let cluster = &restart_with_old_disks(cluster, &nodes).await;
        wait_until_refused(cluster, &nodes).await;
        assert_eq!(cluster.world.violation(), None);
    });
}

#[test]
#[ignore = "long: seven nodes start twice"]
fn region_that_is_restored_while_cut_off_stops_when_it_meets_the_others() {
    run_with(regions(7), async |cluster| {
        let nodes = nodes_in(cluster, HOME);
        let cluster = &restart_with_old_disks(cluster, &nodes).await;
        // Nothing in the region can tell this from a restart. It writes more batches than it has lost.
        let inside = async {
            for value in ["fork-1", "fork-2", "fork-3"] {
                write_and_settle(cluster, &order_path("k"), value).await;
            }
        };
        cut_off_zone(&cluster.world, HOME, inside).await;
        let has_stopped = |node: &u64| {
            assert!(!accepted_groups(cluster, *node).contains(&GroupId::SYSTEM.0));
            cluster.world.node_run(*node).is_none()
        };
        cluster.wait_until("the restored nodes stop", || nodes.iter().all(has_stopped)).await;

        restart(cluster, &nodes);
        sleep(WATCHED).await;
        for node in nodes {
            assert!(accepted_groups(cluster, node).is_empty(), "node {node} ignores a refusal");
        }
        assert!(cluster.decide_at(2, &Call::put(&key_path("k"), "v")).await.status < 300);
        assert_eq!(cluster.world.violation(), None);
    });
}
