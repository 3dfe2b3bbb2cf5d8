//! A node that fails during a resharding costs the others about one failover, and serves stale reads if it is cut off.

use std::cell::Cell;
use std::time::Duration;

use serde_json::json;
use tetrarch::model::reshard::SealState;
use tetrarch::model::rows::SEAL_KEY;
use tetrarch::model::transaction::decode_table;
use tetrarch::model::{GroupId, OWNED_KEY};
use tokio::time::{Instant, sleep};

use super::{
    Call, Cluster, Failure, Plan, Step, key_path, order, plan, reach, run_with, wait_for_groups,
    with_clients,
};
use crate::simulation::request::ETCD_NAMESPACE;

const ROUND_TRIP: Duration = Duration::from_millis(60);
const MOMENT: Duration = Duration::from_millis(1);

/// The time after which a silent node is suspected at this round trip.
const SILENCE: Duration = Duration::from_millis(940);

/// The round trips of an election, of the abort or the activation, and of the write with its last pause.
const RECOVERY_ROUND_TRIPS: u32 = 18;

fn distant() -> Plan {
    let delay = (ROUND_TRIP / 2, ROUND_TRIP / 2);
    Plan { heartbeat: Duration::from_millis(300), quiesce: None, delay, ..plan() }
}

/// Writes one key of each group, and returns their paths.
async fn write_keys(cluster: &Cluster) -> Vec<String> {
    let mut paths = Vec::new();
    for group in 1..=cluster.world.plan.groups {
        let path = key_path(&cluster.key_in(group, "k").await);
        cluster.expect(201, &Call::put(&path, "old")).await;
        paths.push(path);
    }
    paths
}

/// Lets the driver, or a node after it, fail some time after a step, and checks the writes at another node.
fn fail_after(step: Step, delay: Duration, after_driver: u64, failure: Failure) {
    run_with(distant(), async |cluster| {
        let paths = write_keys(cluster).await;
        let victim = (cluster.world.leader(0).unwrap() + after_driver - 1) % 3 + 1;
        order(cluster, 4).await;
        reach(cluster, step, GroupId(3)).await;
        sleep(delay).await;
        let (outage, failed) = (cluster.fail(victim, failure), Instant::now());
        let silence = if failure == Failure::Crash { Duration::ZERO } else { SILENCE };
        let (limit, longest) = (silence + ROUND_TRIP * RECOVERY_ROUND_TRIPS, Cell::new(MOMENT));
        let writer = async |path: &String| loop {
            let (put, began) = (Call::put(path, "new").timeout(limit), Instant::now());
            let put = put.header("idempotency-key", &cluster.idempotency_key());
            let status = cluster.send(cluster.next_node(victim), &put).await.map(|it| it.status);
            assert_eq!(status, Some(204), "{path}, {:?} after the failure", failed.elapsed());
            longest.set(longest.get().max(began.elapsed()));
        };
        with_clients(paths.iter().map(writer), sleep(limit * 2)).await;
        println!(
            "{failure:?} of driver + {after_driver}, {delay:?} after {step:?}: {:?}",
            longest.get()
        );
        cluster.end(outage);
        wait_for_groups(cluster, 4).await;
    });
}

#[test]
fn a_driver_that_hangs_after_the_seal_costs_one_failover() {
    fail_after(Step::Sealed, ROUND_TRIP, 0, Failure::Pause);
}

#[test]
fn any_failure_at_any_step_costs_one_failover() {
    let seed = tetrarch_testkit::seed();
    let (step, spread_ms) = match seed % 4 {
        0 => (Step::Planned, 2000),
        1 => (Step::Committed, 120),
        _ => (Step::Sealed, 400),
    };
    let failure = if (seed / 4).is_multiple_of(2) { Failure::Crash } else { Failure::Pause };
    let delay = Duration::from_millis(seed.wrapping_mul(167) % spread_ms);
    fail_after(step, delay, seed / 8 % 3, failure);
}

fn local_row(cluster: &Cluster, node: u64, group: u64, key: &[u8]) -> Option<bytes::Bytes> {
    cluster.world.node_run(node)?.up()?.groups().get(GroupId(group), key).ok()?.value
}

fn is_sealed(cluster: &Cluster, node: u64) -> bool {
    let row = local_row(cluster, node, 1, SEAL_KEY);
    decode_table::<SealState>(row.as_ref()).unwrap().sealed_at().is_some()
}

fn knows_commit(cluster: &Cluster, node: u64) -> bool {
    let catalog = cluster.world.node_run(node).unwrap().up().unwrap().groups().catalog();
    catalog.borrow().as_ref().is_some_and(|it| it.newest_group() > GroupId(1))
}

/// Splits the only group, and returns a node that has just reached a step.
async fn split_until(cluster: &Cluster, step: Step) -> u64 {
    let [driver, copier] = [0, 1].map(|group| cluster.world.leader(group).unwrap());
    let third = cluster.nodes().find(|node| ![driver, copier].contains(node)).unwrap();
    // Only the driver surely learns of the commit before the activation.
    let (node, is_reached): (u64, fn(&Cluster, u64) -> bool) = match step {
        Step::Committed => (driver, knows_commit),
        _ => (third, is_sealed),
    };
    // The first request at a node waits for the system group.
    cluster.decide_at(node, &Call::get(&key_path("any"))).await;
    order(cluster, 2).await;
    while !is_reached(cluster, node) {
        sleep(MOMENT).await;
    }
    node
}

/// Overwrites a key elsewhere. Only reads that promise nothing may show its old value at a node.
async fn check_reads(cluster: &Cluster, node: u64, path: &str) {
    let written =
        cluster.decide_at(cluster.world.leader(1).unwrap(), &Call::put(path, "new")).await;
    sleep(Duration::from_secs(3)).await;
    let read = |query: &str| Call::get(&format!("{path}?{query}"));
    let stale = cluster.send(node, &read("read=stale")).await.expect("a stale read");
    assert_eq!((&*stale.text(), stale.header("kv-read")), ("old", Some("stale; age=unknown")));
    let session = read("read=session").header("kv-session", written.header("kv-session").unwrap());
    for call in [session, read("read=bounded&max_staleness=2s"), Call::get(path)] {
        let text = cluster.send(node, &call).await.map(|it| it.text());
        assert!(text.as_ref().is_none_or(|text| text == "new"), "{call}: {text:?}");
    }
}

fn serves_stale_reads_if_cut_off(step: Step) {
    run_with(Plan { groups: 1, ..distant() }, async |cluster| {
        let path = write_keys(cluster).await.remove(0);
        cluster.expect(201, &Call::put(&key_path("last"), "kept")).await;
        let create =
            Call::post("/v1/namespaces", &json!({"name": ETCD_NAMESPACE, "layout": "etcd"}));
        cluster.expect(201, &create).await;
        cluster
            .expect(200, &Call::post("/v3/kv/put", &json!({"key": "YQ==", "value": "Yg=="})))
            .await;
        let node = split_until(cluster, step).await;
        let outage = cluster.fail(node, Failure::Partition);
        check_reads(cluster, node, &path).await;
        assert!([2, 3].iter().all(|child| local_row(cluster, node, *child, OWNED_KEY).is_none()));

        let range = Call::post("/v3/kv/range", &json!({"key": "YQ==", "serializable": true}));
        let found = cluster.send(node, &range).await.expect("a serializable read").json();
        assert_eq!(found["kvs"][0]["value"], "Yg==");
        let scan = "/v1/ns/default/keys?read=stale&limit=1";
        let page = cluster.send(node, &Call::get(scan)).await.expect("a stale scan").json();
        assert_eq!(page["items"][0]["value"], "old");
        let next = Call::get(&format!("{scan}&cursor={}", page["next"].as_str().unwrap()));
        for node in cluster.nodes() {
            assert_eq!(cluster.decide_at(node, &next).await.json()["items"][0]["value"], "kept");
        }
        cluster.end(outage);
    });
}

#[test]
fn a_node_that_is_cut_off_after_the_seal_serves_stale_reads() {
    serves_stale_reads_if_cut_off(Step::Sealed);
}

#[test]
fn a_node_that_is_cut_off_after_the_commit_serves_stale_reads() {
    serves_stale_reads_if_cut_off(Step::Committed);
}

#[test]
fn a_sealed_parent_with_a_leader_claims_no_age() {
    run_with(Plan { groups: 1, ..distant() }, async |cluster| {
        let path = write_keys(cluster).await.remove(0);
        let node = split_until(cluster, Step::Sealed).await;
        cluster.cut_without_relay(cluster.world.leader(0).unwrap(), node);
        wait_for_groups(cluster, 2).await;
        check_reads(cluster, node, &path).await;
    });
}
