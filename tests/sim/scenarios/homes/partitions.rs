//! A region that is cut off serves its homes, and the other regions serve all else.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tetrarch::model::GroupId;
use tokio::time::{Instant, sleep};

use super::{
    Client, HOME, LOCAL, ORDERS, back_up, change, create_home, nodes_in, order_path, regions,
    restore, text_of, use_home_locally, wait_for_catalog,
};
use crate::scenarios::call::{Call, Read, duration_text, key_path};
use crate::scenarios::cluster::{Cluster, Failure};
use crate::scenarios::gray_failures::seconds;
use crate::scenarios::run_with;
use crate::simulation::faults::cut_off_zone;
use crate::simulation::plan::Plan;
use crate::simulation::request::Response;
use crate::simulation::swarm::features::access;

/// A node outside the home's zone.
const OUTSIDE: u64 = 2;

/// The time in which all nodes notice a partition or its end, and act on it.
const NOTICED: Duration = Duration::from_secs(10);

/// Returns the highest term that a replica of a group has.
fn term(cluster: &Cluster, group: u64) -> Option<u64> {
    let nodes = cluster.world.node_runs().into_iter().filter_map(|run| run.up());
    let replicas = nodes.filter_map(|node| node.groups().group(GroupId(group)));
    replicas.map(|replica| replica.status().term).max()
}

/// Uses the home at some nodes of its zone for some time. The group quiesces in some of the pauses.
async fn use_home_for(cluster: &Cluster, nodes: &[u64], time: Duration) {
    let end = Instant::now() + time;
    let client = async |node| {
        while Instant::now() < end {
            use_home_locally(cluster, node).await;
            sleep(Duration::from_millis(cluster.world.random_below(8_000))).await;
        }
    };
    join_all(nodes.iter().copied().map(client)).await;
}

#[test]
fn cut_off_region_serves_its_home_without_an_election() {
    run_with(Plan { features: vec![access::NAME], ..regions(9) }, async |cluster| {
        let admin = json!({"user": "admin", "token": access::token("admin")});
        assert!(cluster.decide(&Call::post("/v1/auth/require", &admin)).await.status < 300);
        // The seed decides whether the system group loses its leader with the region.
        let zone = cluster.world.plan.zone(cluster.any_node());
        let group = create_home(cluster, ORDERS, &zone).await;
        let stranger = Call::get(&order_path("k")).header("authorization", "Bearer unknown");
        let (nodes, before) = (nodes_in(cluster, &zone), term(cluster, group));

        cut_off_zone(&cluster.world, &zone, use_home_for(cluster, &nodes, seconds(60))).await;
        assert_eq!(term(cluster, group), before, "the partition has caused an election");
        use_home_for(cluster, &nodes, NOTICED).await;
        assert_eq!(term(cluster, group), before, "the end of the partition has caused an election");

        let failover = async {
            sleep(NOTICED).await;
            let outage = cluster.fail_leader(group, Failure::Crash).await;
            for node in nodes.iter().copied().filter(|node| *node != outage.node) {
                Client::use_home(cluster, node).await;
                use_home_locally(cluster, node).await;
                // The token may have been made during the partition.
                let began = Instant::now();
                let answer = cluster.send_once(node, &stranger).await.unwrap();
                assert_eq!(answer.status, 401);
                assert!(answer.text().contains("if they are new"), "{}", answer.text());
                assert!(began.elapsed() < super::ROUND_TRIP, "an unknown token costs a wait");
            }
            outage
        };
        let outage = cut_off_zone(&cluster.world, &zone, failover).await;
        cluster.recover(outage).await;
    });
}

#[test]
fn cut_off_home_notices_neither_loss_nor_restart_of_a_follower() {
    run_with(regions(7), async |cluster| {
        let group = create_home(cluster, ORDERS, HOME).await;
        let (leader, before) = (cluster.world.leader(group), term(cluster, group));
        let mut others = nodes_in(cluster, HOME);
        let follower = others.remove(usize::from(Some(others[0]) == leader));
        let restart = async {
            // The seed decides whether the region has noticed the partition.
            sleep(Duration::from_millis(cluster.world.random_below(5_000))).await;
            let outage = cluster.fail(follower, Failure::Crash);
            sleep(NOTICED).await;
            // Unlike `Cluster::end`, this heals no link.
            cluster.world.start_node(outage.node);
            sleep(NOTICED).await;
            let mut client = Client::new(cluster, follower);
            client.use_keys().await;
            client.use_leases().await;
            client.round_trips.retain(|(_, round_trips)| *round_trips >= LOCAL);
            assert!(client.round_trips.is_empty(), "after a restart: {:.2?}", client.round_trips);
        };
        let inside = async { tokio::join!(restart, use_home_for(cluster, &others, 3 * NOTICED)) };
        cut_off_zone(&cluster.world, HOME, inside).await;
        use_home_for(cluster, &others, NOTICED).await;
        assert_eq!(term(cluster, group), before, "the loss of a follower has caused an election");
    });
}

#[test]
fn cut_off_home_ends_its_ttls_and_keeps_its_quota() {
    const TTL: Duration = Duration::from_secs(3);
    run_with(regions(7), async |cluster| {
        create_home(cluster, ORDERS, HOME).await;
        cluster.expect(200, &change(&json!({"quota": 10_000}))).await;
        wait_for_catalog(cluster).await;
        let status = async |call: &Call| cluster.send_once(4, call).await.unwrap().status;
        let inside = async {
            sleep(NOTICED).await;
            let (key, ttl) = (order_path("short"), duration_text(TTL));
            let acquire = Call::post(&format!("/v1/ns/{ORDERS}/locks/job"), &json!({"ttl": ttl}));
            assert_eq!(status(&Call::put(&format!("{key}?ttl={ttl}"), "v")).await, 201);
            assert!(status(&acquire).await < 300);
            sleep(TTL / 2).await;
            assert_eq!((status(&Call::get(&key)).await, status(&acquire).await), (200, 409));
            sleep(TTL).await;
            assert_eq!(status(&Call::get(&key)).await, 404, "a key outlives its TTL");
            assert!(status(&acquire).await < 300, "a lock outlives its TTL");

            assert_eq!(status(&Call::put(&order_path("large"), &"v".repeat(9_990))).await, 201);
            sleep(NOTICED).await;
            assert_eq!(status(&Call::put(&order_path("more"), &"v".repeat(100))).await, 507);
        };
        cut_off_zone(&cluster.world, HOME, inside).await;
    });
}

/// Sends a request once outside the region, where it must succeed.
async fn succeed_outside(cluster: &Cluster, call: Call) -> Response {
    let call = call.timeout(seconds(3));
    let response = cluster.send_once(OUTSIDE, &call).await;
    assert!(
        response.as_ref().is_some_and(|response| response.status < 300),
        "a request waits for a home that it does not need: {call}: {:?}",
        response.map(|response| response.text())
    );
    response.unwrap()
}

async fn use_shared_groups(cluster: &Cluster) {
    let granted = succeed_outside(cluster, Call::post("/v1/leases", &json!({"ttl": "1h"}))).await;
    let lease = text_of(&granted.json()["id"]);
    succeed_outside(cluster, Call::put(&key_path("k"), "v")).await;
    succeed_outside(cluster, Call::put(&key_path("leased"), "v").header("kv-lease", &lease)).await;
    for read in Read::ALL {
        assert_eq!(read.value(&succeed_outside(cluster, read.call("default", "k")).await), "v");
    }
    let other = json!({"name": "other"});
    for call in [
        Call::get("/v1/ns/default/watch?since=start").header("prefer", "wait=1"),
        Call::get("/v1/ns/default/history?key=k"),
        Call::get("/v1/leases"),
        Call::get(&format!("/v1/leases/{lease}/keys")),
        Call::delete(&format!("/v1/leases/{lease}")),
        Call::post("/v1/namespaces", &other),
        Call::delete("/v1/namespaces/other"),
        Call::post("/v1/namespaces", &other),
        Call::get("/v1/namespaces"),
        Call::get(&format!("/v1/namespaces/{ORDERS}")),
    ] {
        succeed_outside(cluster, call).await;
    }
}

/// Makes a backup, which must name the home as missing, and restores `default` from it.
async fn back_up_the_rest(cluster: &Cluster) {
    let (repository, manifest) = back_up(cluster, OUTSIDE).await;
    assert_eq!(manifest.missing_homes(), [ORDERS], "a backup omits a home in silence");
    restore(cluster, OUTSIDE, (&repository, &manifest), ("default", "restored")).await;
    assert_eq!(succeed_outside(cluster, Call::get("/v1/ns/restored/keys/k")).await.text(), "v");
}

#[test]
fn other_regions_work_without_a_cut_off_home() {
    run_with(regions(7), async |cluster| {
        create_home(cluster, ORDERS, HOME).await;
        cluster.expect(201, &Call::put(&order_path("k"), "v")).await;
        let outside = async {
            sleep(NOTICED).await;
            use_shared_groups(cluster).await;
            back_up_the_rest(cluster).await;
            let refused = cluster.send_once(OUTSIDE, &Call::get(&order_path("k"))).await.unwrap();
            assert_eq!(refused.status, 503);
            assert!(refused.text().contains(HOME), "the home is not named: {}", refused.text());
            let readiness = Call::get(&format!("/readyz?ns={ORDERS}"));
            assert_eq!(cluster.send_once(OUTSIDE, &readiness).await.unwrap().status, 503);
            // The catalog of the region lacks all those changes.
            use_home_locally(cluster, 1).await;
        };
        cut_off_zone(&cluster.world, HOME, outside).await;
        assert_eq!(cluster.decide_at(OUTSIDE, &Call::get(&order_path("k"))).await.text(), "v");
    });
}

#[test]
fn name_of_a_cut_off_home_is_free_only_after_the_partition() {
    const SERVES: &str = "a cut-off home still serves its name";
    run_with(regions(7), async |cluster| {
        let group = create_home(cluster, ORDERS, HOME).await;
        let deletion = Call::delete(&format!("/v1/namespaces/{ORDERS}")).timeout(seconds(3));
        let creation = Call::post("/v1/namespaces", &json!({"name": ORDERS})).timeout(seconds(3));
        let status = async |call| cluster.send_once(OUTSIDE, call).await.unwrap().status;
        let delete = async {
            sleep(NOTICED).await;
            assert_eq!(status(&deletion).await, 504, "{SERVES}");
            sleep(NOTICED).await;
            assert_eq!(status(&creation).await, 503, "{SERVES}");
            assert_eq!(status(&deletion).await, 504, "{SERVES}");
            assert_eq!(cluster.decide_at(1, &Call::put(&order_path("k"), "v")).await.status, 201);
        };
        cut_off_zone(&cluster.world, HOME, delete).await;

        assert_eq!(cluster.decide_at(OUTSIDE, &creation).await.status, 201);
        for node in cluster.nodes() {
            let read = cluster.decide_at(node, &Call::get(&order_path("k"))).await;
            assert_eq!(read.code(), "key_not_found", "the new namespace has old keys");
        }
        cluster.wait_until("the home's replicas are gone", || term(cluster, group).is_none()).await;
        wait_for_catalog(cluster).await;
        assert!(cluster.world.catalog().unwrap().homes.is_empty());
    });
}

#[test]
fn cut_off_home_serves_a_session_that_has_seen_a_newer_group() {
    run_with(regions(8), async |cluster| {
        create_home(cluster, ORDERS, HOME).await;
        cluster.expect(201, &Call::put(&order_path("k"), "v")).await;
        let travel = async {
            sleep(NOTICED).await;
            let later = json!({"name": "later", "home": super::ABROAD});
            succeed_outside(cluster, Call::post("/v1/namespaces", &later)).await;
            let written = succeed_outside(cluster, Call::put("/v1/ns/later/keys/k", "v")).await;
            let session = written.header("kv-session").unwrap();
            for path in [order_path("k"), format!("/v1/ns/{ORDERS}/keys")] {
                let read = Call::get(&path).header("kv-session", session);
                let response = cluster.send_once(1, &read).await.unwrap();
                assert_eq!(response.status, 200, "{}", response.text());
            }
        };
        cut_off_zone(&cluster.world, HOME, travel).await;
    });
}
