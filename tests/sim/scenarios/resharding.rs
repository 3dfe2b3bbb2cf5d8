//! Clients notice nothing of splits and merges, also when a node fails at any step.

mod clients;
mod disk_space;
mod long_history;
mod outages;
mod retired;

use std::time::Duration;

use axum::http::Method;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use tetrarch::model::GroupId;
use tetrarch::model::reshard::{Imports, SealState};
use tetrarch::model::rows::{IMPORTS_KEY, SEAL_KEY};
use tetrarch::model::transaction::decode_table;
use tokio::time::{Instant, sleep};

use self::clients::{Clients, add, counter};
use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure};
use super::round_trips::distant;
use super::{plan, run, run_with, with_clients};
use crate::simulation::plan::Plan;
use crate::simulation::request::Response;

const TXN: &str = "/v1/ns/default/txn";
const PAUSE: Duration = Duration::from_millis(60);

/// The step of an operation at which a node fails.
#[derive(Clone, Copy, Debug)]
enum Step {
    Planned,
    Sealed,
    Committed,
}

/// What must stay as it is.
struct Kept {
    write: (Call, Response),
    lease: String,
    token: u64,
}

impl Kept {
    async fn make(cluster: &Cluster) -> Self {
        let write = add("once").header("idempotency-key", "once");
        let first = cluster.decide(&write).await;
        let lease = grant_with_keys(cluster, "leased").await;
        let held = cluster
            .decide(&Call::post("/v1/ns/default/locks/lock", &json!({"lease": lease})))
            .await;
        Self { write: (write, first), lease, token: held.json()["token"].as_u64().unwrap() }
    }

    async fn check(self, cluster: &Cluster) {
        let ((write, first), lease) = (self.write, self.lease);
        let again = cluster.decide(&write).await;
        assert_eq!(
            (again.text(), again.header("etag")),
            (first.text(), first.header("etag")),
            "executed twice"
        );
        let etag = first.header("etag").unwrap();
        assert_eq!(
            cluster.expect(200, &Call::get(&key_path("once"))).await.header("etag"),
            Some(etag)
        );
        cluster.expect(204, &Call::put(&key_path("once"), "2").header("if-match", etag)).await;
        cluster.expect(412, &Call::put(&key_path("once"), "3").header("if-match", etag)).await;
        let acquire = Call::post("/v1/ns/default/locks/lock", &json!({"ttl": "60s"}));
        cluster.expect(409, &acquire).await;
        assert_eq!(count(cluster, "leased").await, 8, "keys of a living lease are gone");
        assert!(cluster.decide(&Call::delete(&format!("/v1/leases/{lease}"))).await.status < 300);
        while count(cluster, "leased").await > 0
            || cluster.decide(&Call::get("/v1/ns/default/locks/lock")).await.text().contains(&lease)
        {
            sleep(PAUSE).await;
        }
        assert!(cluster.decide(&acquire).await.json()["token"].as_u64().unwrap() > self.token);
    }
}

async fn count(cluster: &Cluster, prefix: &str) -> usize {
    let page =
        cluster.expect(200, &Call::get(&format!("/v1/ns/default/keys?prefix={prefix}/"))).await;
    page.json()["items"].as_array().unwrap().len()
}

async fn grant_with_keys(cluster: &Cluster, prefix: &str) -> String {
    let granted = cluster.decide(&Call::post("/v1/leases", &json!({"ttl": "1h"}))).await.json();
    let lease = granted["id"].as_str().unwrap().to_owned();
    for at in 0..8 {
        cluster
            .expect(
                201,
                &Call::put(&key_path(&format!("{prefix}/{at}")), "v").header("kv-lease", &lease),
            )
            .await;
    }
    lease
}

pub(super) async fn order(cluster: &Cluster, groups: u64) {
    let call =
        Call::new(Method::PUT, "/v1/cluster/resharding", &json!({"groups": groups}).to_string());
    cluster.expect(200, &call.header("content-type", "application/json")).await;
}

pub(super) async fn wait_for_groups(cluster: &Cluster, groups: u64) {
    let is_done = || {
        cluster
            .world
            .catalog()
            .is_some_and(|it| it.data_groups() == groups && it.has_wanted_groups())
    };
    cluster.wait_until("the cluster has the wanted groups", is_done).await;
}

async fn reach(cluster: &Cluster, step: Step, newest: GroupId) {
    let is_sealed = |parent: &GroupId| {
        let node =
            cluster.world.leader(parent.0).and_then(|node| cluster.world.node_run(node)?.up());
        let row = node.and_then(|node| node.groups().get(*parent, SEAL_KEY).ok()?.value);
        decode_table::<SealState>(row.as_ref()).unwrap().sealed_at().is_some()
    };
    loop {
        let catalog = cluster.world.catalog().unwrap();
        let is_reached = catalog.running_operation().is_some_and(|running| match step {
            Step::Planned => true,
            Step::Sealed => running.parents.keys().any(is_sealed),
            Step::Committed => false,
        });
        if is_reached || catalog.newest_group() > newest {
            return;
        }
        sleep(Duration::from_millis(1)).await;
    }
}

/// Reshards to each number of groups, while a node fails at a step.
async fn fail_at(cluster: &Cluster, cases: impl IntoIterator<Item = (u64, u64, Step)>) {
    let (clients, kept) = (Clients::new(cluster, true), Kept::make(cluster).await);
    let script = async {
        for (groups, node, step) in cases {
            clients.go_on().await;
            let newest = cluster.world.catalog().unwrap().newest_group();
            order(cluster, groups).await;
            reach(cluster, step, newest).await;
            let spread_ms = if matches!(step, Step::Planned) { 900 } else { 25 };
            sleep(Duration::from_millis(cluster.world.random_below(spread_ms))).await;
            let outage = cluster
                .fail(node, Failure::ALL[usize::try_from(cluster.world.random_below(3)).unwrap()]);
            clients.go_on().await;
            cluster.end(outage);
            wait_for_groups(cluster, groups).await;
        }
        clients.go_on().await;
    };
    with_clients(clients.all(), script).await;
    kept.check(cluster).await;
}

#[test]
fn splits_and_merges_fail_no_request() {
    run(async |cluster| {
        let (clients, kept) = (Clients::new(cluster, false), Kept::make(cluster).await);
        let script = async {
            for groups in [4, 1, 3] {
                clients.go_on().await;
                order(cluster, groups).await;
                wait_for_groups(cluster, groups).await;
            }
            clients.go_on().await;
        };
        with_clients(clients.all(), script).await;
        kept.check(cluster).await;
    });
}

#[test]
fn the_driver_may_fail_while_parents_are_sealed() {
    run(async |cluster| {
        fail_at(cluster, [(2, cluster.world.leader(0).unwrap(), Step::Sealed)]).await;
    });
}

#[test]
fn a_node_that_the_seed_chooses_may_fail() {
    let seed = tetrarch_testkit::seed();
    let step = [Step::Planned, Step::Sealed, Step::Sealed, Step::Committed]
        [usize::try_from(seed % 4).unwrap()];
    let groups = [1, 2, 4, 6][usize::try_from(seed / 12 % 4).unwrap()];
    run(async |cluster| fail_at(cluster, [(groups, seed / 4 % 3 + 1, step)]).await);
}

#[test]
fn a_node_that_misses_the_commit_shows_nothing_old() {
    run_with(Plan { groups: 1, ..plan() }, async |cluster| {
        let [driver, copier] = [0, 1].map(|group| cluster.world.leader(group).unwrap());
        let behind = cluster.nodes().find(|node| ![driver, copier].contains(node)).unwrap();
        cluster.expect(201, &Call::put(&key_path("key"), "old")).await;
        order(cluster, 3).await;
        reach(cluster, Step::Sealed, GroupId(1)).await;
        cluster.cut_without_relay(driver, behind);
        wait_for_groups(cluster, 3).await;
        let written = cluster.decide_at(copier, &Call::put(&key_path("key"), "new")).await;
        let scan = Call::get("/v1/ns/default/keys?prefix=key");
        let scanned = cluster.send(behind, &scan).await;
        assert!(
            scanned.is_none_or(|page| page.text().contains("new")),
            "a scan shows a sealed parent"
        );
        for prefix in ["a", "b", "c"] {
            grant_with_keys(cluster, prefix).await;
        }
        // Longer than a leader takes to ask for the leases of other groups.
        sleep(Duration::from_secs(5)).await;
        for prefix in ["a", "b", "c"] {
            assert_eq!(count(cluster, prefix).await, 8, "keys of a living lease are gone");
        }
        assert_eq!(written.status, 204);
    });
}

#[test]
fn a_session_never_goes_back_to_a_parent() {
    run_with(Plan { groups: 1, ..plan() }, async |cluster| {
        let [driver, copier] = [0, 1].map(|group| cluster.world.leader(group).unwrap());
        let behind = cluster.nodes().find(|node| ![driver, copier].contains(node)).unwrap();
        cluster.expect(201, &Call::put(&key_path("key"), "old")).await;
        order(cluster, 2).await;
        reach(cluster, Step::Planned, GroupId(1)).await;
        let _outage = cluster.fail(behind, Failure::Partition);
        wait_for_groups(cluster, 2).await;
        let written = cluster.decide_at(copier, &Call::put(&key_path("key"), "new")).await;
        let read = Call::get(&format!("{}?read=session", key_path("key")));
        let read = cluster
            .send(behind, &read.header("kv-session", written.header("kv-session").unwrap()))
            .await;
        assert!(read.is_none(), "a session has read from a parent");
    });
}

#[test]
fn a_time_to_live_goes_on_in_the_children() {
    run(async |cluster| {
        let (ttl, put_at) = (Duration::from_secs(40), Instant::now());
        cluster.expect(201, &Call::put(&format!("{}?ttl=40s", key_path("brief/key")), "v")).await;
        for groups in [2, 5] {
            sleep(ttl / 3).await;
            order(cluster, groups).await;
            wait_for_groups(cluster, groups).await;
        }
        while count(cluster, "brief").await > 0 {
            sleep(Duration::from_millis(200)).await;
        }
        assert!(
            (ttl..ttl * 5 / 4).contains(&put_at.elapsed()),
            "it has lived for {:?}",
            put_at.elapsed()
        );
    });
}

#[test]
fn splits_and_merges_keep_the_result_of_a_transaction() {
    run(async |cluster| {
        let mut sent = Vec::new();
        for groups in [4, 1, 6, 2, 5] {
            let steps: Vec<Value> =
                (0..12).map(|at| json!({"patch": counter(at), "add": at})).collect();
            let call = Call::post(TXN, &json!({"then": steps}))
                .header("idempotency-key", &format!("to-{groups}"));
            sent.push((cluster.expect(200, &call).await.json(), call));
            order(cluster, groups).await;
            wait_for_groups(cluster, groups).await;
            for (first, call) in &sent {
                assert_eq!(cluster.expect(200, call).await.json()["results"], first["results"]);
            }
        }
    });
}

#[test]
fn lines_of_a_batch_keep_their_records_in_splits_and_merges() {
    run_with(Plan { groups: 1, ..plan() }, async |cluster| {
        for (earlier, groups) in [(0, 1), (8, 3), (16, 2)] {
            if earlier > 0 {
                order(cluster, groups).await;
                wait_for_groups(cluster, groups).await;
            }
            let line = |at| json!({"patch": format!("line-{at}"), "add": 1}).to_string();
            let lines: Vec<String> = (0..earlier + 8).map(line).collect();
            let call = Call::new(Method::POST, "/v1/ns/default/batch", &lines.join("\n"))
                .header("content-type", "application/x-ndjson")
                .header("idempotency-key", "load");
            let done = cluster.expect(200, &call).await.text();
            let counts = ["replayed", r#""value":"1""#].map(|it| done.matches(it).count());
            assert_eq!(counts, [earlier, lines.len()], "{done}");
        }
    });
}

#[test]
fn a_batch_that_waits_for_a_split_is_divided_again() {
    run_with(Plan { groups: 1, ..plan() }, async |cluster| {
        order(cluster, 4).await;
        reach(cluster, Step::Sealed, GroupId(1)).await;
        let lines: Vec<String> =
            (0..16).map(|at| json!({"put": counter(at), "value": "v"}).to_string()).collect();
        let call = Call::new(Method::POST, "/v1/ns/default/batch", &lines.join("\n"));
        let done = cluster.send(1, &call.header("content-type", "application/x-ndjson")).await;
        let written = done.map(|done| done.text().matches("\"etag\"").count());
        assert_eq!(written, Some(16), "a write of a batch has failed");
    });
}

#[test]
fn distant_sites_copy_small_rows_in_few_imports() {
    run_with(distant(), async |cluster| {
        let line = |at| json!({"put": format!("{at}"), "value": "v"}).to_string();
        let lines: Vec<String> = (0..10 * 1024).map(line).collect();
        for lines in lines.chunks(1024) {
            let call = Call::new(Method::POST, "/v1/ns/default/batch", &lines.join("\n"));
            let done = cluster.send(1, &call.header("content-type", "application/x-ndjson")).await;
            assert_eq!(done.unwrap().text().matches("\"etag\"").count(), lines.len());
        }
        // These are more idempotency records than one portion takes.
        let add_all = async || {
            let add_once = async |at| {
                let call = add("sum").header("idempotency-key", &format!("add-{at}"));
                cluster.decide_at(1, &call).await;
            };
            stream::iter(0..1100).for_each_concurrent(128, add_once).await;
            assert_eq!(cluster.decide(&Call::get(&key_path("sum"))).await.text(), "1100");
        };
        add_all().await;
        order(cluster, 2).await;
        reach(cluster, Step::Sealed, GroupId(1)).await;
        let catalog = cluster.world.catalog().unwrap();
        for child in catalog.running_operation().unwrap().children.keys() {
            let leader = cluster.world.node_run(cluster.world.leader(child.0).unwrap()).unwrap();
            let row = leader.up().unwrap().groups().get(*child, IMPORTS_KEY).unwrap().value;
            let (_, imports) = decode_table::<Imports>(row.as_ref()).unwrap().0[&GroupId(1)];
            assert!(imports <= 6, "group {child} has got {imports} imports");
        }
        wait_for_groups(cluster, 2).await;
        add_all().await;
    });
}

#[test]
fn a_node_without_replicas_watches_across_a_split() {
    run_with(Plan { nodes: 5, groups: 1, ..plan() }, async |cluster| {
        let clients = Clients::new(cluster, false);
        let script = async {
            clients.go_on().await;
            order(cluster, 5).await;
            wait_for_groups(cluster, 5).await;
            clients.go_on().await;
        };
        with_clients(clients.all(), script).await;
        for node in cluster.nodes() {
            let call = Call::get("/v1/ns/default/watch?prefix=counter/&since=start");
            let polled = cluster.send(node, &call.header("prefer", "wait=1")).await.unwrap();
            assert_eq!(polled.json()["events"][0]["value"], "1");
        }
    });
}

#[test]
fn a_merge_keeps_two_results_under_one_idempotency_key() {
    run(async |cluster| {
        let mut calls = Vec::new();
        for group in [1, 2] {
            calls.push(add(&cluster.key_in(group, "key").await).header("idempotency-key", "same"));
        }
        for groups in [3, 1, 3] {
            order(cluster, groups).await;
            wait_for_groups(cluster, groups).await;
            for call in &calls {
                assert_eq!(cluster.decide(call).await.text(), "1");
            }
        }
    });
}
