//! A group works whenever a quorum answers, however late. Its voters decide who leads it, and a link that is degraded is
//! gone around and named.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tetrarch::model::{GroupId, NodeId};
use tetrarch_testkit::seed;
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure};
use super::gray_failures::{five, near, problems, seconds};
use super::lasting_faults::{LastingFault, LinkFault, check, highest_terms};
use super::run_with;
use crate::simulation::plan::Plan;

const GROUP: GroupId = GroupId(1);

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Returns the leader of [`GROUP`], and its two followers.
fn leader_and_followers(cluster: &Cluster) -> (u64, [u64; 2]) {
    let leader = cluster.world.leader(GROUP.0).unwrap();
    let voters = cluster.world.catalog().unwrap().groups[&GROUP].replicas.clone();
    let followers: Vec<u64> =
        voters.iter().map(|voter| voter.0).filter(|voter| *voter != leader).collect();
    (leader, followers.try_into().unwrap())
}

#[test]
fn every_quorum_works_under_two_random_faults() {
    let mut rng = fastrand::Rng::with_seed(seed());
    let nodes = rng.u64(5..=9);
    run_with(Plan { nodes, groups: nodes, ..near() }, async move |cluster| {
        check(cluster, &LastingFault::draw_two(cluster, &mut rng)).await;
    });
}

#[test]
fn leader_takes_writes_with_one_follower_stopped_and_one_late() {
    run_with(five(), async |cluster| {
        let (leader, [stopped, late]) = leader_and_followers(cluster);
        check(cluster, &[LastingFault::Stop(stopped), LastingFault::SlowNode(late, ms(400))]).await;
        assert_eq!(cluster.world.leader(GROUP.0), Some(leader));
    });
}

#[test]
fn quorum_that_answers_later_than_a_lease_keeps_its_leader() {
    run_with(near(), async |cluster| {
        let (leader, followers) = leader_and_followers(cluster);
        let put =
            Call::put(&key_path(&cluster.key_in(GROUP.0, "k").await), "v").timeout(seconds(5));
        let before = highest_terms(cluster);
        // A single step of this size would look like a silence.
        for round_trip in [ms(700), ms(1_400), ms(2_000)] {
            for (one, other) in [(leader, followers[0]), (leader, followers[1]), followers.into()] {
                LinkFault::Slow(round_trip).begin(cluster, one, other);
            }
            for _ in 0..3 {
                sleep(seconds(3)).await;
                assert!(cluster.send(leader, &put).await.is_some(), "availability: {round_trip:?}");
            }
        }
        assert_eq!(highest_terms(cluster), before);
    });
}

#[test]
fn short_timeouts_do_not_keep_a_restarted_node_unconfirmed() {
    run_with(near(), async |cluster| {
        let path = key_path(&cluster.key_in(GROUP.0, "k").await);
        let system_leader = cluster.world.leader(0).unwrap();
        let restarted = cluster.nodes().find(|node| *node != system_leader).unwrap();
        cluster.end(cluster.fail(restarted, Failure::Crash));
        sleep(seconds(5)).await;
        for (one, other) in [(1, 2), (1, 3), (2, 3)] {
            LinkFault::Slow(ms(700)).begin(cluster, one, other);
        }
        // A confirmation takes two round trips, which is more than half of this timeout.
        let stale = Call::get(&format!("{path}?read=stale")).timeout(ms(1_200));
        for _ in 0..15 {
            cluster.send(restarted, &stale).await;
            sleep(seconds(1)).await;
        }
        let began = tokio::time::Instant::now();
        assert_eq!(cluster.send(restarted, &stale).await.unwrap().status, 404);
        assert!(began.elapsed() < ms(100), "a stale read waits for {:?}", began.elapsed());
    });
}

#[test]
fn cluster_with_round_trips_of_a_second_elects_once() {
    run_with(Plan { delay: (ms(495), ms(500)), ..near() }, async |cluster| {
        sleep(seconds(10)).await;
        for node in cluster.nodes() {
            let create = Call::post("/v1/namespaces", &json!({"name": format!("at-{node}")}));
            let created = cluster.send(node, &create.timeout(seconds(5))).await;
            assert_eq!(created.map(|response| response.status), Some(201), "node {node}");
        }
        sleep(seconds(20)).await;
        let terms = highest_terms(cluster);
        assert!(terms.values().all(|term| *term == 1), "{terms:?}");
        assert_eq!(problems(cluster, 1).await, [""; 0]);
    });
}

#[test]
fn leader_that_is_slow_to_its_own_followers_leaves_that_group() {
    run_with(five(), async |cluster| {
        let (leader, followers) = leader_and_followers(cluster);
        sleep(seconds(2)).await;
        for follower in followers {
            LinkFault::Slow(ms(250)).begin(cluster, leader, follower);
        }
        sleep(seconds(15)).await;
        let successor = cluster.world.leader(GROUP.0).unwrap();
        assert_ne!(successor, leader, "availability: the slow leader stays");
        sleep(seconds(30)).await;
        assert_eq!(cluster.world.leader(GROUP.0), Some(successor));
        cluster.world.reset_links();
        sleep(seconds(60)).await;
        cluster.wait_for_preferred_leaders().await;
    });
}

#[test]
fn group_on_the_small_side_of_a_partition_has_no_election() {
    run_with(Plan { nodes: 7, groups: 7, ..near() }, async |cluster| {
        let (leader, followers) = leader_and_followers(cluster);
        let side = [leader, followers[0], followers[1]];
        let put = Call::put(&key_path(&cluster.key_in(GROUP.0, "k").await), "v");
        let before = highest_terms(cluster)[&GROUP];
        for _ in 0..2 {
            // The links fail one after the other, so that the nodes judge at different times.
            for inside in side.map(NodeId) {
                for outside in cluster.nodes().filter(|node| !side.contains(node)).map(NodeId) {
                    cluster.world.network.cut(inside, outside);
                    cluster.world.network.cut(outside, inside);
                }
                sleep(ms(700)).await;
            }
            for _ in 0..8 {
                assert!(cluster.send(leader, &put).await.is_some());
                sleep(seconds(1)).await;
            }
            cluster.world.network.heal_all();
            sleep(seconds(4)).await;
        }
        assert_eq!(highest_terms(cluster)[&GROUP], before, "availability: needless elections");
    });
}

/// Writes 80 kB a second at the nodes 1 and 3. The fault begins after 3 seconds.
async fn write_at_both_ends(cluster: &Cluster) {
    let value = &"v".repeat(4_000);
    let write = async |number: u32| {
        let sent = ms(50) * number;
        sleep(sent).await;
        let node = if number.is_multiple_of(2) { 1 } else { 3 };
        let put = Call::put(&key_path(&format!("busy-{number}")), value).timeout(seconds(5));
        let is_answered = cluster.send(node, &put).await.is_some();
        assert!(is_answered || sent < seconds(13), "availability: a write fails after {sent:?}");
    };
    join_all((0..460).map(write)).await;
}

/// Checks that a half-broken link fails no write, is named, and is used again after its repair.
fn go_around(fault: LinkFault) {
    run_with(near(), async move |cluster| {
        let before = highest_terms(cluster);
        let faults = [LastingFault::Link(1, 3, fault)];
        tokio::join!(check(cluster, &faults), write_at_both_ends(cluster));
        for node in cluster.nodes() {
            let found = problems(cluster, node).await;
            assert_eq!(
                found,
                ["The link between nodes 1 and 3 is degraded"],
                "availability: node {node}"
            );
        }
        assert_eq!(highest_terms(cluster), before);
        cluster.world.network.heal_all();
        sleep(seconds(62)).await;
        assert_eq!(problems(cluster, 2).await, [""; 0]);
        let relayed = cluster.metric(2, "tetrarch_detours_total").await;
        sleep(seconds(2)).await;
        assert_eq!(cluster.metric(2, "tetrarch_detours_total").await, relayed);
    });
}

#[test]
fn messages_go_around_a_black_hole() {
    go_around(LinkFault::BlackHole);
}

#[test]
fn messages_go_around_packet_loss() {
    go_around(LinkFault::Loss(25));
}

#[test]
fn messages_go_around_a_narrow_link() {
    go_around(LinkFault::Narrow);
}

#[test]
fn flapping_link_is_named_instead_of_a_node() {
    run_with(near(), async |cluster| {
        let network = &cluster.world.network;
        for round in 0..5 {
            network.cut(NodeId(1), NodeId(2));
            network.cut(NodeId(2), NodeId(1));
            let found = problems(cluster, 2).await;
            assert!(
                round < 2 || found == ["The link between nodes 1 and 2 is degraded"],
                "{found:?}"
            );
            sleep(seconds(2)).await;
            network.heal_all();
            sleep(seconds(2)).await;
        }
    });
}

#[test]
fn node_that_loses_packets_on_all_links_loses_its_groups() {
    run_with(near(), async |cluster| {
        let (leader, followers) = leader_and_followers(cluster);
        for follower in followers {
            LinkFault::Loss(15).begin(cluster, leader, follower);
        }
        let has_left = || cluster.world.leader(GROUP.0).is_some_and(|now| now != leader);
        cluster.wait_until("another node leads", has_left).await;
    });
}

#[test]
fn health_names_a_group_that_completes_no_writes() {
    run_with(near(), async |cluster| {
        let (leader, followers) = leader_and_followers(cluster);
        let put = Call::put(&key_path(&cluster.key_in(GROUP.0, "k").await), "v");
        for node in followers.into_iter().chain([leader]) {
            cluster.world.set_slow(node, Some(seconds(20)));
        }
        assert!(cluster.send(leader, &put).await.is_none());
        sleep(seconds(6)).await;
        let stalled = "Group 1 has stopped completing writes".to_owned();
        let found = problems(cluster, followers[0]).await;
        assert!(found.contains(&stalled), "{found:?}");
        cluster.nodes().for_each(|node| cluster.world.set_slow(node, None));
        sleep(seconds(45)).await;
        assert!(!problems(cluster, leader).await.contains(&stalled));
    });
}
