//! A node that is degraded costs the clients of the others no more than a dead one, and a healthy node keeps its groups.

use std::time::Duration;

use serde_json::json;
use tetrarch::model::{GroupId, NodeId};
use tokio::time::sleep;

use super::call::{Call, Read, key_path};
use super::cluster::{Cluster, Failure};
use super::failover::terms;
use super::resharding::{order, wait_for_groups};
use super::{plan, run_with};
use crate::simulation::availability::{Sickness, check, have_preferred_leaders};
use crate::simulation::plan::Plan;
use crate::simulation::request::{ETCD_NAMESPACE, exchange, get};
use crate::simulation::sites::Sites;

pub const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Returns a cluster with the default times.
pub fn near() -> Plan {
    Plan { heartbeat: Duration::from_millis(300), quiesce: Some(seconds(2)), ..plan() }
}

pub fn five() -> Plan {
    Plan { nodes: 5, groups: 5, ..near() }
}

fn distant() -> Plan {
    near().at(Sites::apart(|| Duration::from_millis(40)))
}

/// Returns the titles of the problems that a node reports, without those of backups.
pub async fn problems(cluster: &Cluster, node: u64) -> Vec<String> {
    let call = Call::get("/v1/cluster/overview").timeout(seconds(5));
    let overview = cluster.decide_at(node, &call).await.json();
    let problems = overview["problems"].as_array().unwrap().iter();
    let others = problems.filter(|problem| problem["code"] != "no_backups");
    others.map(|problem| problem["title"].as_str().unwrap().to_owned()).collect()
}

async fn is_ready(cluster: &Cluster, node: u64, query: &str) -> bool {
    let response = exchange(&cluster.world, node, get(&format!("/readyz{query}"))).await;
    response.is_ok_and(|it| it.status == 200)
}

/// Makes the leader of the system group sick, and checks the availability and what an operator sees.
async fn sicken(cluster: &Cluster, sickness: Sickness) {
    let sick = cluster.world.leader(0).unwrap();
    let other = cluster.next_node(sick);
    let (title, symptom) = match sickness {
        Sickness::Unreachable => ("is unreachable", "unreachable"),
        Sickness::CannotConnect => ("cannot connect", "unreachable"),
        Sickness::SlowLink | Sickness::Starved | Sickness::Distant => {
            ("has a slow link", "slow_link")
        }
        Sickness::BrokenLink => ("do not reach each other", ""),
        Sickness::LossyLink | Sickness::BlackHole => ("is degraded", ""),
    };
    let operator = async {
        let found = problems(cluster, other).await;
        assert!(found.iter().any(|it| it.contains(title)), "{found:?}");
        if !sickness.is_of_one_link() {
            let name = format!("tetrarch_node_sick{{node=\"{sick}\",symptom=\"{symptom}\"}}");
            assert_eq!(cluster.metric(other, &name).await, Some(1));
            assert!(!is_ready(cluster, sick, "").await, "the sick node is ready");
        }
    };
    let checked = check(&cluster.world, sickness, &[sick], operator).await;
    println!("{}", checked.unwrap_or_else(|wrong| panic!("{wrong}")));
}

#[test]
fn unreachable_node_loses_its_groups() {
    run_with(near(), async |cluster| sicken(cluster, Sickness::Unreachable).await);
}

#[test]
fn node_that_cannot_connect_gets_no_group_back() {
    run_with(near(), async |cluster| sicken(cluster, Sickness::CannotConnect).await);
}

#[test]
fn broken_link_fails_no_write_at_either_end() {
    run_with(near(), async |cluster| sicken(cluster, Sickness::BrokenLink).await);
}

#[test]
fn node_behind_a_saturated_link_loses_its_groups() {
    run_with(near(), async |cluster| sicken(cluster, Sickness::SlowLink).await);
}

#[test]
fn starved_node_loses_its_groups() {
    run_with(near(), async |cluster| sicken(cluster, Sickness::Starved).await);
}

/// Draws one of the gray failures, of which each seed has another.
async fn sicken_in_a_random_way(cluster: &Cluster) {
    let number = cluster.world.plan.seed % Sickness::ALL.len() as u64;
    sicken(cluster, Sickness::ALL[usize::try_from(number).unwrap()]).await;
}

#[test]
#[ignore = "long: the gray failure of the seed at one of five nodes"]
fn sickness_among_five_nodes() {
    run_with(five(), sicken_in_a_random_way);
}

#[test]
#[ignore = "long: the gray failure of the seed at one of three distant sites"]
fn sickness_among_distant_sites() {
    run_with(distant(), sicken_in_a_random_way);
}

#[test]
fn every_kind_of_request_goes_around_a_broken_link() {
    run_with(near(), async |cluster| {
        let etcd = json!({ "name": ETCD_NAMESPACE, "layout": "etcd" });
        cluster.expect(201, &Call::post("/v1/namespaces", &etcd)).await;
        let (mut calls, put) = (Vec::new(), json!({ "key": "aw==", "value": "dg==" }));
        calls.extend(["put", "range"].map(|it| Call::post(&format!("/v3/kv/{it}"), &put)));
        for group in 1..=3 {
            let key = cluster.key_in(group, "k").await;
            let lease = json!({ "ttl": "60s", "near": { "ns": "default", "key": key } });
            let lease = cluster.expect(201, &Call::post("/v1/leases", &lease)).await.json();
            let renew = format!("/v1/leases/{}/renew", lease["id"].as_str().unwrap());
            calls.push(Call::new(axum::http::Method::POST, &renew, ""));
            calls.push(Call::put(&key_path(&key), &"v".repeat(100_000)));
            calls.extend(Read::ALL.map(|read| read.call("default", &key)));
        }
        // Each link in turn, so that one of them is before the leader of etcd's keys.
        for node in cluster.nodes() {
            let (before, ends) = (terms(cluster), [node, cluster.next_node(node)]);
            let (network, [a, b]) = (&cluster.world.network, ends.map(NodeId));
            network.cut(a, b);
            network.cut(b, a);
            sleep(seconds(3)).await;
            for (call, node) in calls.iter().flat_map(|call| ends.map(|node| (call, node))) {
                let status = cluster.send(node, call).await.map(|response| response.status);
                assert!(status.is_some_and(|it| it < 300), "node {node}: {call}: {status:?}");
            }
            assert_eq!(terms(cluster), before);
            let relay = cluster.next_node(b.0);
            assert!(cluster.metric(relay, "tetrarch_detours_total").await > Some(0));
            network.heal_all();
            sleep(seconds(2)).await;
        }
    });
}

/// Returns whether all replicas of each group have applied the same entries.
fn are_replicas_current(cluster: &Cluster) -> bool {
    let world = &cluster.world;
    let applied = |node, group| world.node_run(node)?.up()?.groups().group(group)?.status().applied;
    let is_current = |group| cluster.nodes().all(|node| applied(node, group) == applied(1, group));
    world.catalog().unwrap().groups.keys().copied().all(is_current)
}

#[test]
fn link_that_stays_broken_moves_no_leader_and_stops_no_replica() {
    run_with(near(), async |cluster| {
        let (world, before) = (&cluster.world, terms(cluster));
        let leader = world.leader(0).unwrap();
        let (far, relay) = (cluster.next_node(leader), cluster.next_node(leader + 1));
        world.network.cut(NodeId(leader), NodeId(far));
        world.network.cut(NodeId(far), NodeId(leader));
        sleep(seconds(20)).await;
        cluster.decide_at(leader, &Call::post("/v1/namespaces", &json!({ "name": "new" }))).await;
        let put = |number| Call::put(&format!("/v1/ns/new/keys/k{}", number % 16), "v");
        let writer = async {
            for number in 0..200_u32 {
                assert!(cluster.send(far, &put(number)).await.is_some_and(|it| it.status < 300));
            }
        };
        let reader = async {
            for node in [leader, far, leader, far] {
                let page = cluster.send(node, &Read::Snapshot.call("new", "k")).await;
                assert_eq!(page.map(|it| it.status), Some(200));
            }
        };
        tokio::join!(writer, reader);
        cluster.wait_until("all replicas are current", || are_replicas_current(cluster)).await;
        for node in cluster.nodes() {
            assert!(is_ready(cluster, node, "?serves=linearizable").await, "node {node}");
        }
        assert_eq!(terms(cluster), before);
        order(cluster, 4).await;
        wait_for_groups(cluster, 4).await;
        world.network.heal_all();
        sleep(seconds(3)).await;
        let detours = async || cluster.metric(relay, "tetrarch_detours_total").await;
        let relayed = detours().await;
        cluster.decide_at(far, &put(0)).await;
        sleep(seconds(3)).await;
        assert!(relayed > Some(0) && detours().await == relayed);
    });
}

#[test]
fn node_that_restarts_behind_a_broken_link_is_no_old_copy() {
    run_with(near(), async |cluster| {
        let (world, key) = (&cluster.world, cluster.key_in(1, "k").await);
        let leader = world.leader(1).unwrap();
        let far = cluster.next_node(leader);
        cluster.end(cluster.fail(far, Failure::Crash));
        world.network.cut(NodeId(leader), NodeId(far));
        world.network.cut(NodeId(far), NodeId(leader));
        for _ in 0..2 {
            sleep(seconds(5)).await;
            cluster.decide_at(leader, &Call::put(&key_path(&key), "v")).await;
            cluster.wait_until("all replicas are current", || are_replicas_current(cluster)).await;
            world.network.heal_all();
        }
        cluster.wait_for_preferred_leaders().await;
    });
}

#[test]
fn followers_elect_a_leader_across_a_broken_link() {
    run_with(five(), async |cluster| {
        let (world, key) = (&cluster.world, cluster.key_in(1, "k").await);
        let mut followers = world.catalog().unwrap().groups[&GroupId(1)].replicas.clone();
        followers.retain(|node| Some(node.0) != world.leader(1));
        world.network.cut(followers[0], followers[1]);
        world.network.cut(followers[1], followers[0]);
        let _outage = cluster.fail_leader(1, Failure::Crash).await;
        cluster.expect(201, &Call::put(&key_path(&key), "v")).await;
        cluster.expect(200, &Call::get(&key_path(&key))).await;
    });
}

#[test]
fn checkpoint_goes_around_a_broken_link() {
    let plan = Plan { groups: 1, has_fixed_groups: true, segment_bytes: 128 << 10, ..near() };
    run_with(Plan { checkpoint_after_bytes: 64 << 10, ..plan }, async |cluster| {
        let leader = cluster.world.leader(1).unwrap();
        let far = cluster.next_node(leader);
        let _outage = cluster.fail(far, Failure::Partition);
        for _ in 0..150 {
            cluster.decide_at(leader, &Call::put(&key_path("k"), &"v".repeat(20_000))).await;
            sleep(seconds(1) / 10).await;
        }
        let sent = async || cluster.metric(leader, "tetrarch_checkpoints_sent_total").await;
        let [far, relay] = [far, cluster.next_node(far)].map(NodeId);
        cluster.world.network.heal(far, relay);
        cluster.world.network.heal(relay, far);
        cluster.wait_until("all replicas are current", || are_replicas_current(cluster)).await;
        assert!(sent().await > Some(0) && cluster.world.leader(1) == Some(leader));
    });
}

#[test]
fn lock_passes_to_a_waiter_behind_a_broken_link() {
    run_with(near(), async |cluster| {
        let (key, network) = (cluster.key_in(1, "k").await, &cluster.world.network);
        let leader = cluster.world.leader(1).unwrap();
        let (waiter, path) = (cluster.next_node(leader), format!("/v1/ns/default/locks/{key}"));
        network.set_blocked(NodeId(leader), NodeId(waiter), true);
        sleep(seconds(3)).await;
        let first = cluster.decide_at(leader, &Call::post(&path, &json!({ "ttl": "2s" }))).await;
        assert!(first.status < 300, "{first:?}");
        let second = Call::post(&path, &json!({ "ttl": "2s", "wait": "4s" })).wait(seconds(4));
        let second = cluster.send(waiter, &second).await;
        assert_eq!(second.map(|it| it.status), Some(first.status));
        assert_eq!(cluster.world.leader(1), Some(leader));
    });
}

#[test]
fn nobody_is_sick_if_all_are_slow_or_one_was_always_far() {
    let mut delays = [0, 75, 0, 75, 75, 75].into_iter().map(Duration::from_millis);
    let sites = Sites::apart(|| delays.next().unwrap());
    run_with(near().at(sites), async |cluster| {
        let before = terms(cluster);
        sleep(seconds(15)).await;
        assert_eq!(problems(cluster, 1).await, ["Node 2 is far from the other nodes"]);
        for (from, to) in cluster.nodes().flat_map(|a| cluster.nodes().map(move |b| (a, b))) {
            let (shortest, longest) = cluster.world.delay(from, to);
            let delay = (shortest + seconds(1) / 10, longest + seconds(1) / 5);
            cluster.world.network.set_slow(NodeId(from), NodeId(to), Some(delay));
        }
        sleep(seconds(12)).await;
        cluster.world.reset_links();
        sleep(seconds(12)).await;
        assert_eq!(terms(cluster), before);
    });
}

#[test]
fn node_that_catches_up_over_a_slow_link_makes_nobody_sick() {
    run_with(Plan { groups: 1, has_fixed_groups: true, ..near() }, async |cluster| {
        let world = &cluster.world;
        let leader = world.leader(1).unwrap();
        let late = cluster.nodes().find(|it| ![Some(leader), world.leader(0)].contains(&Some(*it)));
        let outage = cluster.fail(late.unwrap(), Failure::Crash);
        for number in 0..12 {
            let call = Call::put(&key_path(&format!("k{number}")), &"v".repeat(100_000));
            cluster.decide_at(leader, &call).await;
        }
        let before = terms(cluster);
        // The leader's link is full for about twenty seconds, and has a queue.
        Sickness::SlowLink.set(world, leader, true);
        for other in cluster.nodes().filter(|other| *other != leader) {
            let queue = Duration::from_millis(150);
            world.network.set_slow(NodeId(leader), NodeId(other), Some((queue, queue)));
        }
        cluster.end(outage);
        sleep(seconds(12)).await;
        let replica = world.node_run(late.unwrap()).unwrap().up().unwrap();
        let applied = replica.groups().group(GroupId(1)).unwrap().status().applied;
        assert!(applied < Some(12), "it has caught up too soon to prove anything");
        assert_eq!(terms(cluster), before);
    });
}

#[test]
fn unreachable_node_beside_a_dead_one_is_not_taken_for_dead() {
    run_with(near(), async |cluster| {
        Sickness::Unreachable.set(&cluster.world, 3, true);
        let _outage = cluster.fail(2, Failure::Crash);
        sleep(seconds(4)).await;
        let found = problems(cluster, 1).await;
        assert!(found.iter().any(|it| it.starts_with("Node 3 is unreachable")), "{found:?}");
        let found = problems(cluster, 3).await;
        assert!(found.iter().any(|it| it.starts_with("Node 3 is unreachable")), "{found:?}");
    });
}

#[test]
fn slow_node_that_restarts_is_ready_for_a_while() {
    run_with(near(), async |cluster| {
        Sickness::Starved.set(&cluster.world, 3, true);
        sleep(seconds(17)).await;
        assert!(!is_ready(cluster, 3, "").await);
        cluster.end(cluster.fail(3, Failure::Crash));
        sleep(seconds(10)).await;
        assert!(is_ready(cluster, 3, "").await, "a rolling restart would hang");
    });
}

#[test]
fn slow_disk_is_reported_and_moves_no_leader() {
    run_with(near(), async |cluster| {
        let before = terms(cluster);
        cluster.world.set_slow(3, Some(Duration::from_millis(900)));
        for number in 0..150 {
            cluster.decide_at(1, &Call::put(&key_path(&format!("k{number}")), "v")).await;
            sleep(seconds(1) / 10).await;
        }
        assert_eq!(problems(cluster, 1).await, ["Node 3 has a slow disk"]);
        assert_eq!(terms(cluster), before);
        assert!(is_ready(cluster, 3, "").await);
    });
}

#[test]
fn node_that_is_slow_again_waits_longer_for_its_groups() {
    run_with(near(), async |cluster| {
        let (world, mut waits) = (&cluster.world, Vec::new());
        for _ in 0..2 {
            Sickness::Starved.set(world, 3, true);
            cluster.wait_until("node 3 is relieved", || !have_preferred_leaders(world)).await;
            Sickness::Starved.set(world, 3, false);
            let healed = tokio::time::Instant::now();
            cluster.wait_for_preferred_leaders().await;
            waits.push(healed.elapsed().as_secs());
        }
        assert!(matches!(waits[..], [24..40, 48..60]), "{waits:?}");
    });
}

#[test]
fn group_without_a_quorum_makes_only_a_starting_node_unready() {
    run_with(five(), async |cluster| {
        sleep(seconds(2)).await;
        let catalog = cluster.world.catalog().unwrap();
        let replicas = &catalog.groups.values().next_back().unwrap().replicas;
        let dead = [replicas[0].0, replicas[1].0];
        let _outages = dead.map(|node| cluster.fail(node, Failure::Crash));
        sleep(seconds(12)).await;
        for node in cluster.nodes().filter(|node| !dead.contains(node)) {
            assert!(is_ready(cluster, node, "").await, "node {node}");
            assert!(!is_ready(cluster, node, "?serves=linearizable").await, "node {node}");
        }
        cluster.end(cluster.fail(replicas[2].0, Failure::Crash));
        sleep(seconds(12)).await;
        assert!(!is_ready(cluster, replicas[2].0, "").await, "a rolling restart would go on");
    });
}
