//! Homes, the namespaces with a group of their own in one zone, at sites that are 80 ms apart. This file counts their
//! round trips, and has what the other scenarios of homes share.

mod advice;
mod fences;
mod lifecycle;
mod moves;
mod near_reads;
mod partitions;
mod restarts;
mod silence;

use std::time::Duration;

use axum::http::Method;
use serde_json::{Value, json};
use tetrarch::model::GroupId;
use tetrarch_backup::{CutPolicy, Manifest, Part, Repository, Source};
use tokio::time::Instant;

use super::call::{Call, Read};
use super::cluster::Cluster;
use super::restores::empty_repository;
use super::round_trips::{ROUND_TRIP, distant};
use super::run_with;
use crate::simulation::plan::Plan;
use crate::simulation::request::Response;
use crate::simulation::sites::Sites;
use crate::simulation::swarm::user::User;

/// The namespace with a home.
pub(super) const ORDERS: &str = "orders";

/// The zone of the nodes 1, 4 and 7.
pub(super) const HOME: &str = "zone-1";

/// The zone of the nodes 2, 5 and 8.
const ABROAD: &str = "zone-2";

/// The round trips below which a request has not waited for another site.
const LOCAL: f64 = 0.5;

/// Returns a cluster with two shared groups, whose nodes are at three sites in turn.
pub(super) fn regions(nodes: u64) -> Plan {
    Plan { nodes, groups: 2, ..distant() }
}

/// Returns the founders in a zone.
pub(super) fn nodes_in(cluster: &Cluster, zone: &str) -> Vec<u64> {
    cluster.nodes().filter(|node| cluster.world.plan.zone(*node) == zone).collect()
}

/// Creates a namespace with a home and a history, and returns its group.
pub(super) async fn create_home(cluster: &Cluster, name: &str, zone: &str) -> u64 {
    let settings = json!({"name": name, "home": zone, "history": "1h"});
    let created = cluster.expect(201, &Call::post("/v1/namespaces", &settings)).await.json();
    let has_history = || {
        let catalog = cluster.world.catalog().unwrap();
        catalog.history_start_ms(catalog.namespaces[name].id).is_some()
    };
    cluster.wait_until("the history has begun", has_history).await;
    wait_for_catalog(cluster).await;
    cluster.wait_for_preferred_leaders().await;
    let group = created["group"].as_u64().expect("the description of a home names its group");
    // The first watch of a new group waits for this, for up to half a second.
    let is_reported = || {
        let mut nodes = cluster.world.node_runs().into_iter().filter_map(|run| run.up());
        nodes.all(|node| node.groups().newest_commits().of(GroupId(group)).is_some())
    };
    cluster.wait_until("all nodes have a commit report of the home", is_reported).await;
    group
}

/// Waits until all running nodes have the newest catalog.
async fn wait_for_catalog(cluster: &Cluster) {
    let is_known = || {
        let newest = cluster.world.catalog().map(|catalog| catalog.epoch);
        let mut nodes = cluster.world.node_runs().into_iter().filter_map(|run| run.up());
        nodes.all(|node| node.groups().catalog().borrow().as_ref().map(|own| own.epoch) == newest)
    };
    cluster.wait_until("all nodes have the newest catalog", is_known).await;
}

fn order_path(key: &str) -> String {
    format!("/v1/ns/{ORDERS}/keys/{key}")
}

fn change(settings: &Value) -> Call {
    Call::new(Method::PATCH, &format!("/v1/namespaces/{ORDERS}"), &settings.to_string())
}

fn grant() -> Call {
    Call::post("/v1/leases", &json!({"ttl": "1h", "near": {"ns": ORDERS}}))
}

fn text_of(field: &Value) -> String {
    field.as_str().unwrap_or_else(|| panic!("{field} is no text")).to_owned()
}

/// Returns the voters that the catalog gives a group, in order.
fn voters(cluster: &Cluster, group: u64) -> Vec<u64> {
    let catalog = cluster.world.catalog().unwrap();
    let replicas = &catalog.groups[&GroupId(group)].replicas;
    let mut voters: Vec<u64> = replicas.iter().map(|node| node.0).collect();
    voters.sort_unstable();
    voters
}

/// Makes a backup through one node.
async fn back_up(cluster: &Cluster, node: u64) -> (Repository, Manifest) {
    let (user, repository) = (User::new(&cluster.world), empty_repository());
    let source = Source {
        client: user.client_of(&[node], true),
        bytes_per_second: None,
        cut_policy: CutPolicy::Required,
        progress: &|_, _| {},
        warn: &|_| {},
    };
    let manifest = Box::pin(tetrarch_backup::create(&repository, source, &user.env())).await;
    (repository, manifest.unwrap())
}

/// Restores one namespace of a backup through one node.
async fn restore(
    cluster: &Cluster,
    node: u64,
    (repository, manifest): (&Repository, &Manifest),
    (name, target): (&str, &str),
) {
    let user = User::new(&cluster.world);
    let (client, env) = (user.client_of(&[node], true), user.env());
    let parts = [Part { manifest, selection: [(name.to_owned(), target.to_owned())].into() }];
    let restored = tetrarch_backup::restore(repository, &parts, &client, &|_, _| {}, &env);
    Box::pin(restored).await.unwrap();
}

/// A client that sends each kind of request to one node. None may fail.
struct Client<'a> {
    cluster: &'a Cluster,
    node: u64,
    /// The prefix of its keys and locks.
    prefix: String,
    /// The round trips of each request.
    round_trips: Vec<(&'static str, f64)>,
}

impl<'a> Client<'a> {
    fn new(cluster: &'a Cluster, node: u64) -> Self {
        let prefix = format!("{}-", cluster.idempotency_key());
        Self { cluster, node, prefix, round_trips: Vec::new() }
    }

    /// Uses all that a home offers, and returns the round trips of each request.
    async fn use_home(cluster: &'a Cluster, node: u64) -> Vec<(&'static str, f64)> {
        let mut client = Self::new(cluster, node);
        client.use_keys().await;
        client.use_leases().await;
        client.use_history().await;
        client.send("description", Call::get(&format!("/v1/namespaces/{ORDERS}"))).await;
        client.send("readiness", Call::get(&format!("/readyz?ns={ORDERS}"))).await;
        client.round_trips
    }

    async fn send(&mut self, name: &'static str, call: Call) -> Response {
        let (call, began) = (call.timeout(Duration::from_secs(3)), Instant::now());
        let response = self.cluster.send_once(self.node, &call).await;
        assert!(
            response.as_ref().is_some_and(|response| response.status < 300),
            "a request to a home has failed after {:?} at node {}: {call}: {:?}",
            self.cluster.world.trace.now(),
            self.node,
            response.map(|response| response.text())
        );
        self.round_trips.push((name, began.elapsed().div_duration_f64(ROUND_TRIP)));
        response.unwrap()
    }

    async fn use_keys(&mut self) {
        let key = format!("{}key", self.prefix);
        let written = self.send("write", Call::put(&order_path(&key), "v")).await;
        for (name, read) in ["read", "scan", "snapshot scan"].into_iter().zip(Read::ALL) {
            assert_eq!(read.value(&self.send(name, read.call(ORDERS, &key)).await), "v");
        }
        let in_session = Call::get(&order_path(&format!("{key}?read=session")))
            .header("kv-session", written.header("kv-session").unwrap());
        assert_eq!(self.send("session read", in_session).await.text(), "v");
        let steps = json!({"then": [{"get": key}, {"put": format!("{key}2"), "value": "v"}]});
        self.send("transaction", Call::post(&format!("/v1/ns/{ORDERS}/txn"), &steps)).await;
        let with_ttl = Call::put(&order_path(&format!("{key}2?ttl=2s")), "v");
        self.send("write with a TTL", with_ttl).await;
        self.send("deletion", Call::delete(&order_path(&key))).await;
    }

    async fn use_leases(&mut self) {
        let lease = text_of(&self.send("grant", grant()).await.json()["id"]);
        let path = format!("/v1/leases/{lease}");
        let leased = Call::put(&order_path(&format!("{}leased", self.prefix)), "v");
        self.send("write with a lease", leased.header("kv-lease", &lease)).await;
        self.send("renewal", Call::post(&format!("{path}/renew"), &json!({}))).await;
        self.send("read of a lease", Call::get(&path)).await;
        let keys = self.send("keys of a lease", Call::get(&format!("{path}/keys"))).await;
        assert_eq!(keys.json()["total"], 1);
        let lock = format!("/v1/ns/{ORDERS}/locks/{}lock", self.prefix);
        let held = self.send("lock", Call::post(&lock, &json!({"lease": lease}))).await.json();
        self.send("unlock", Call::delete(&format!("{lock}?token={}", held["token"]))).await;
        self.send("lock with a TTL", Call::post(&lock, &json!({"ttl": "2s"}))).await;
        assert_eq!(self.send("revocation", Call::delete(&path)).await.json()["keys"], 1);
    }

    /// Returns the next events of a watch, which must have some.
    async fn poll(&mut self, query: &str) -> Value {
        let poll = Call::get(&format!("/v1/ns/{ORDERS}/watch?{query}"));
        self.send("watch", poll.header("prefer", "wait=1")).await.json()
    }

    async fn use_history(&mut self) {
        let (base, key) = (format!("/v1/ns/{ORDERS}"), format!("{}undone", self.prefix));
        self.send("write", Call::put(&order_path(&key), "good")).await;
        let mut changes = self.poll(&format!("prefix={key}&initial=1")).await;
        assert_eq!(changes["events"][0]["value"], "good", "{changes}");
        self.send("write", Call::put(&order_path(&key), "bad")).await;
        while !changes["events"].as_array().unwrap().iter().any(|event| event["value"] == "bad") {
            changes =
                self.poll(&format!("prefix={key}&since={}", text_of(&changes["cursor"]))).await;
        }
        let page = self.send("history", Call::get(&format!("{base}/history?key={key}"))).await;
        let plan = json!({"version": page.json()["versions"][1]["id"], "dry_run": true});
        let rollback = format!("{base}/rollback?key={key}");
        let planned = self.send("plan of a rollback", Call::post(&rollback, &plan)).await.json();
        self.send("rollback", Call::post(&rollback, &json!({"cursor": planned["start"]}))).await;
        assert_eq!(self.send("read", Call::get(&order_path(&key))).await.text(), "good");
    }
}

/// Uses a home at a node of its region, where no request may wait for another one.
async fn use_home_locally(cluster: &Cluster, node: u64) {
    let mut slow = Client::use_home(cluster, node).await;
    slow.retain(|(_, round_trips)| *round_trips >= LOCAL);
    let now = cluster.world.trace.now();
    assert!(slow.is_empty(), "round trips at home, at node {node} after {now:?}: {slow:.2?}");
}

#[test]
fn requests_take_no_round_trip_at_home_and_one_from_abroad() {
    const ONE_ROUND_TRIP: [&str; 8] = [
        "write",
        "read",
        "transaction",
        "write with a TTL",
        "deletion",
        "grant",
        "renewal",
        "lock",
    ];
    run_with(regions(7), async |cluster| {
        let group = create_home(cluster, ORDERS, HOME).await;
        assert_eq!(voters(cluster, group), nodes_in(cluster, HOME));
        for node in nodes_in(cluster, HOME) {
            use_home_locally(cluster, node).await;
        }
        for node in [2, 3] {
            // The first request also finds the leader.
            cluster.decide_at(node, &Call::put(&order_path("first"), "v")).await;
            let mut taken = Client::use_home(cluster, node).await;
            println!("round trips at node {node}: {taken:.2?}");
            taken.retain(|(name, round_trips)| {
                ONE_ROUND_TRIP.contains(name) && !(1.0..=1.25).contains(round_trips)
            });
            assert!(taken.is_empty(), "round trips from node {node}: {taken:.2?}");
        }
    });
}

#[test]
fn every_node_of_distant_regions_makes_a_backup() {
    let plan = regions(7).at(Sites::apart(|| Duration::from_millis(100)));
    run_with(plan, async |cluster| {
        create_home(cluster, ORDERS, HOME).await;
        for node in cluster.nodes() {
            let (_, manifest) = back_up(cluster, node).await;
            assert!(manifest.missing_homes().is_empty(), "node {node} leaves out the home");
        }
    });
}
