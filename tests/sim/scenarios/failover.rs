//! A lost leader costs a waiting client little time, and a leader that a quorum hears stays.
//!
//! The clusters have the default heartbeat, so openraft's timers would need more than two seconds.

use std::time::Duration;

use tetrarch::model::{GroupId, NodeId};
use tokio::time::{Instant, sleep};

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure};
use super::{plan, run_with};
use crate::simulation::plan::Plan;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn busy() -> Plan {
    Plan { heartbeat: ms(300), quiesce: None, ..plan() }
}

fn quiesced() -> Plan {
    Plan { quiesce: Some(ms(400)), ..busy() }
}

/// Writes a key, waits until its group is quiesced if the plan allows that, and returns the group and
/// its leader.
async fn prepare(cluster: &Cluster) -> (u64, u64) {
    cluster.expect(201, &Call::put(&key_path("k"), "old")).await;
    let group = cluster.group_of("k").await;
    if cluster.world.plan.quiesce.is_some() {
        for node in cluster.nodes() {
            let all = Some(cluster.world.catalog().unwrap().groups.len() as u64);
            while cluster.metric(node, "tetrarch_quiet_groups").await != all {
                sleep(ms(300)).await;
            }
        }
    }
    (group, cluster.world.leader(group).unwrap())
}

/// Returns how long a client waits at a node for a write.
async fn gap(cluster: &Cluster, node: u64) -> Duration {
    let began = Instant::now();
    let call = Call::put(&key_path("k"), "new").timeout(Duration::from_secs(10));
    assert_eq!(cluster.decide_at(node, &call).await.status, 204);
    began.elapsed()
}

/// Returns the highest term of each group.
pub(super) fn terms(cluster: &Cluster) -> Vec<Option<u64>> {
    let runs = cluster.world.node_runs();
    let highest = |id: &GroupId| {
        runs.iter().filter_map(|run| Some(run.up()?.groups().group(*id)?.status().term)).max()
    };
    cluster.world.catalog().unwrap().groups.keys().map(highest).collect()
}

fn gap_is_at_most(plan: Plan, failure: Failure, longest: Duration) {
    run_with(plan, async |cluster| {
        let (_, leader) = prepare(cluster).await;
        let outage = cluster.fail(leader, failure);
        let gap = gap(cluster, cluster.next_node(leader)).await;
        assert!(gap <= longest, "a client has waited for {gap:?}");
        cluster.recover(outage).await;
    });
}

#[test]
fn dead_leader_of_a_busy_group_is_replaced_at_once() {
    gap_is_at_most(busy(), Failure::Crash, ms(150));
}

#[test]
fn dead_leader_of_a_quiesced_group_is_replaced_at_once() {
    gap_is_at_most(quiesced(), Failure::Crash, ms(150));
}

#[test]
fn silent_leader_of_a_busy_group_is_replaced_within_a_second() {
    gap_is_at_most(busy(), Failure::Pause, ms(900));
}

#[test]
fn silent_leader_of_a_quiesced_group_is_replaced_within_a_second() {
    gap_is_at_most(quiesced(), Failure::Pause, ms(900));
}

#[test]
fn failed_node_stalls_only_its_groups_and_loses_no_write() {
    run_with(busy(), async |cluster| {
        let mut paths = Vec::new();
        for group in 1..=cluster.world.plan.groups {
            let path = key_path(&cluster.key_in(group, "k").await);
            cluster.expect(201, &Call::put(&path, "old")).await;
            paths.push((group, path));
        }
        for (victim, failure) in [(1, Failure::Crash), (2, Failure::Pause)] {
            let (led, others): (Vec<_>, Vec<_>) =
                paths.iter().partition(|(group, _)| cluster.world.leader(*group) == Some(victim));
            assert_eq!((led.len(), others.len()), (1, 2));
            let (value, through) = (format!("{failure:?}"), cluster.next_node(victim));
            let outage = cluster.fail(victim, failure);
            for (group, path) in others {
                // Shorter than a heartbeat.
                let call = Call::put(path, &value).timeout(ms(200));
                let status = cluster.send(through, &call).await.map(|response| response.status);
                assert_eq!(status, Some(204), "group {group} has stalled");
            }
            for (group, path) in led {
                assert_eq!(cluster.decide_at(through, &Call::put(path, &value)).await.status, 204);
                assert_ne!(cluster.world.leader(*group), Some(victim));
            }
            cluster.recover(outage).await;
            for node in cluster.nodes() {
                for (_, path) in &paths {
                    assert_eq!(cluster.decide_at(node, &Call::get(path)).await.text(), value);
                }
            }
        }
    });
}

#[test]
fn leader_that_restarts_at_once_is_replaced() {
    run_with(busy(), async |cluster| {
        let (_, leader) = prepare(cluster).await;
        cluster.end(cluster.fail(leader, Failure::Crash));
        let gap = gap(cluster, cluster.next_node(leader)).await;
        assert!(gap <= ms(900), "a client has waited for {gap:?}");
    });
}

#[test]
fn longer_log_takes_over() {
    run_with(busy(), async |cluster| {
        let (_, leader) = prepare(cluster).await;
        let (network, behind) = (&cluster.world.network, cluster.next_node(leader));
        network.cut(NodeId(leader), NodeId(behind));
        gap(cluster, leader).await;
        let _outage = cluster.fail(leader, Failure::Crash);
        network.heal_all();
        let gap = gap(cluster, behind).await;
        assert!(gap <= ms(150), "a client has waited for {gap:?}");
    });
}

fn cut_link_changes_no_term(plan: Plan) {
    run_with(plan, async |cluster| {
        let (_, leader) = prepare(cluster).await;
        let (before, network) = (terms(cluster), &cluster.world.network);
        let (a, b) = (NodeId(leader), NodeId(cluster.next_node(leader)));
        network.cut(a, b);
        network.cut(b, a);
        network.reset(a, b);
        sleep(Duration::from_secs(6)).await;
        assert_eq!(terms(cluster), before, "a cut link has caused an election");
        gap(cluster, leader).await;
        network.heal_all();
        sleep(Duration::from_secs(2)).await;
        assert_eq!(terms(cluster), before, "a cut link has caused an election");
    });
}

#[test]
fn cut_link_deposes_no_leader_of_a_busy_group() {
    cut_link_changes_no_term(busy());
}

#[test]
fn cut_link_deposes_no_leader_of_a_quiesced_group() {
    cut_link_changes_no_term(quiesced());
}

#[test]
fn distant_nodes_elect_only_once_and_only_after_a_failure() {
    run_with(busy(), async |cluster| {
        let (group, leader) = prepare(cluster).await;
        let before = terms(cluster);
        cluster.world.network.set_delay(ms(95), ms(105));
        for _ in 0..10 {
            gap(cluster, cluster.any_node()).await;
        }
        assert_eq!(terms(cluster), before, "the distance has caused an election");
        let _outage = cluster.fail(leader, Failure::Crash);
        // The poll, the votes, the first entry, the write, and the way to the new leader.
        let gap = gap(cluster, cluster.next_node(leader)).await;
        assert!(gap <= ms(1300), "a client has waited for {gap:?}");
        sleep(Duration::from_secs(3)).await;
        let group = usize::try_from(group).unwrap();
        assert_eq!(terms(cluster)[group], before[group].map(|term| term + 1));
    });
}

#[test]
fn node_that_pauses_again_and_again_stays_without_leadership() {
    run_with(busy(), async |cluster| {
        let (group, leader) = prepare(cluster).await;
        let mut returns = Vec::new();
        for _ in 0..4 {
            let outage = cluster.fail(leader, Failure::Pause);
            sleep(ms(1000)).await;
            cluster.end(outage);
            sleep(ms(4000)).await;
            returns.push(cluster.world.leader(group) == Some(leader));
        }
        assert_eq!(returns, [true, false, false, false]);
        cluster.wait_for_preferred_leaders().await;
    });
}

#[test]
fn deposed_leader_states_the_true_age_of_a_read() {
    run_with(busy(), async |cluster| {
        let (_, leader) = prepare(cluster).await;
        let call = Call::get(&format!("{}?read=stale", key_path("k")));
        // The age is unknown until the first commit report of a new group.
        while cluster.decide_at(leader, &call).await.age().is_none() {
            sleep(ms(50)).await;
        }
        let _outage = cluster.fail(leader, Failure::Partition);
        gap(cluster, cluster.next_node(leader)).await;
        let replaced = Instant::now();
        for _ in 0..20 {
            sleep(ms(50)).await;
            let outdated_for = replaced.elapsed().as_millis();
            let read = cluster.decide_at(leader, &call).await;
            let age = read.age().unwrap().as_millis();
            assert_eq!(read.text(), "old");
            assert!(age >= outdated_for, "the age is too small: {age} for {outdated_for} ms");
        }
    });
}
