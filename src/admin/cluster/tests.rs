//! Tests of the merged cluster status.

use std::time::Duration;

use super::*;
use crate::tests::admin;
use tetrarch_consensus::AwaitedCopy;
use tetrarch_service::testing::{LinkState, World, status};

fn report(groups: Vec<GroupStatus>) -> NodeReport {
    NodeReport { uptime_ms: 1, version: "0".into(), groups, lags: Lags::new() }
}

/// Returns the sets of a group that loses the voter 2.
fn joint() -> VoterSets {
    VoterSets::Joint(vec![[1, 2, 3].map(NodeId).into(), [1, 3].map(NodeId).into()])
}

fn catalog() -> Catalog {
    World::inline().catalog.borrow().as_deref().unwrap().clone()
}

fn group(view: &ClusterView, id: u64) -> &GroupInfo {
    view.groups.iter().find(|group| group.id == GroupId(id)).unwrap()
}

#[test]
fn a_report_reads_back_as_written() {
    let changing = GroupStatus { voter_sets: joint(), ..status(2, None, Role::Follower) };
    let report = report(vec![status(1, None, Role::Learner), changing]);
    assert_eq!(NodeReport::decode(&report.encode()).unwrap(), report);
    assert!(NodeReport::decode(&Bytes::from_static(&[9])).is_err());
}

#[test]
fn sets_of_voters_are_the_leaders_or_those_of_the_longest_log() {
    let sets = |role, last| {
        let first = GroupStatus { voter_sets: joint(), last: Some(last), ..status(1, None, role) };
        let second = status(1, None, Role::Follower);
        let reports = [(NodeId(1), report(vec![first])), (NodeId(2), report(vec![second]))];
        group(&merge(&catalog(), NodeId(1), &reports.into()), 1).voter_sets.len()
    };
    assert_eq!(
        [sets(Role::Leader, 4), sets(Role::Follower, 6), sets(Role::Follower, 4)],
        [2, 2, 1]
    );
}

#[tokio::test(start_paused = true)]
async fn each_display_needs_a_majority_of_both_sets_of_a_joint_change() {
    let world = World::inline();
    // The leader is another node, whose sets come with its report.
    let service = admin(&world, world.service(2, true));
    drop((admin(&world, world.service(1, true)), admin(&world, world.service(3, true))));
    world.set_link(3, LinkState::Closed);
    world.set_age(None);
    for (sets, has_majority) in [(VoterSets::Uniform, true), (joint(), false)] {
        world.set_voter_sets(sets);
        let overview = service.overview(Duration::ZERO).await;
        for view in [&service.cluster().await, &overview.facts.view] {
            assert_eq!(group(view, 1).leader.is_some(), has_majority);
            assert_eq!(view.fault_tolerance.as_ref().unwrap().nodes.is_some(), has_majority);
        }
        assert_eq!(overview.problems.iter().all(|one| one.code != "no_majority"), has_majority);
        assert_eq!(service.local_fault_tolerance().unwrap().nodes.is_some(), has_majority);
        let readiness = format!("{:?}", service.readiness());
        assert_eq!(!readiness.contains("does not reach node 3"), has_majority, "{readiness}");
        let cause = service.missing_majority(
            tetrarch_service::ErrorCode::Unavailable,
            Some(GroupId(1)),
            |_| true,
        );
        let expected = "1 of its 2 voters answers and 2 are needed; node 2 does not reach node 3";
        assert_eq!(cause.map(|cause| cause.contains(expected)), (!has_majority).then_some(true));
        tokio::time::advance(overview.next_at(Duration::ZERO).since(overview.computed_at)).await;
    }
}

#[test]
fn replica_that_is_being_copied_does_not_hide_the_voters() {
    let copying = GroupStatus { voters: Vec::new(), ..status(1, None, Role::Learner) };
    let view = merge(&catalog(), NodeId(4), &[(NodeId(4), report(vec![copying]))].into());
    assert_eq!(group(&view, 1).voters, catalog().groups[&GroupId(1)].replicas);
    assert_eq!(group(&view, 1).learners, [NodeId(4)]);
}

#[tokio::test(start_paused = true)]
async fn slow_overview_is_followed_by_a_bounded_pause() {
    let world = World::inline();
    let overview = admin(&world, world.service(1, true)).overview(Duration::ZERO).await;
    let pause = || overview.next_at(Duration::ZERO).since(overview.computed_at);
    overview.add_work(Duration::from_millis(200));
    assert_eq!(pause(), crate::limits::OVERVIEW_PAUSE_MAX);
    overview.add_work(Duration::from_secs(5));
    assert!(pause() > Duration::from_secs(20), "many viewers take a whole processor");
}

#[test]
fn leader_with_the_newer_term_wins() {
    let old = GroupStatus { term: 1, ..status(1, Some(NodeId(1)), Role::Leader) };
    let new = GroupStatus { term: 3, last: Some(9), ..status(1, Some(NodeId(2)), Role::Leader) };
    let reports = BTreeMap::from([(NodeId(1), report(vec![old])), (NodeId(2), report(vec![new]))]);
    let view = merge(&catalog(), NodeId(1), &reports);
    let group = group(&view, 1);
    assert_eq!((group.leader, group.term, group.last), (Some(NodeId(2)), 3, 9));
    let leads: Vec<_> = view.nodes.iter().map(|node| node.leads).collect();
    assert_eq!(leads, [0, 1, 0]);
}

#[test]
fn lag_prefers_the_leaders_view() {
    let replication = BTreeMap::from([(NodeId(1), 5), (NodeId(3), 2)]);
    let leader = GroupStatus { replication, ..status(1, Some(NodeId(1)), Role::Leader) };
    let behind = GroupStatus { last: Some(4), ..status(1, Some(NodeId(1)), Role::Follower) };
    let reports =
        BTreeMap::from([(NodeId(1), report(vec![leader])), (NodeId(2), report(vec![behind]))]);
    let view = merge(&catalog(), NodeId(1), &reports);
    let mut lags: Vec<_> = group(&view, 1).replicas.iter().map(|r| (r.node.0, r.lag)).collect();
    lags.sort_unstable();
    assert_eq!(lags, [(1, Some(0)), (2, Some(1)), (3, Some(3))]);
}

#[test]
fn groups_without_a_report_are_shown_without_a_leader() {
    let view = merge(&catalog(), NodeId(1), &BTreeMap::new());
    assert_eq!(view.groups.len(), 9);
    assert!(view.groups.iter().all(|g| g.leader.is_none() && g.replicas.len() == 3));
    assert!(view.nodes.iter().all(|node| node.answered.is_none()));
}

#[tokio::test(start_paused = true)]
async fn silent_node_is_shown_without_a_report() {
    let world = World::inline();
    let service = admin(&world, world.service(1, true));
    drop((admin(&world, world.service(2, true)), admin(&world, world.service(3, true))));
    world.set_link(3, LinkState::Closed);
    let view = service.cluster().await;
    let answered: Vec<_> = view.nodes.iter().map(|node| node.answered.is_some()).collect();
    assert_eq!(answered, [true, true, false]);
    assert_eq!(view.nodes.first().unwrap().leads, 9);
}

fn lags(cause: LagCause) -> Lags {
    Lags::from([(GroupId(1), Lag { cause, is_stuck: false })])
}

#[test]
fn lags_follow_what_the_last_release_sends() {
    let old = report(vec![status(1, None, Role::Follower)]);
    let old_bytes = codec::encode(&old, &[&codec::encode(&JointChanges::new(), &[])]);
    assert_eq!(NodeReport::decode(&old_bytes).unwrap(), old);
    let new = NodeReport { lags: lags(LagCause::Behind { ms: 11_000 }), ..old };
    assert!(new.encode().starts_with(&old_bytes));
    assert_eq!(NodeReport::decode(&new.encode()).unwrap(), new);
}

#[tokio::test(start_paused = true)]
async fn no_display_counts_a_replica_that_lags() {
    let world = World::inline();
    let nodes = [1, 2, 3].map(|node| admin(&world, world.service(node, true)));
    let no_space = AwaitedCopy::NoSpace { needed: 9, available: 1 };
    let causes = [
        LagCause::Quarantined,
        LagCause::Copy(AwaitedCopy::Requested),
        LagCause::Copy(no_space),
        LagCause::DiskFull,
        LagCause::DiskStalled,
        LagCause::Behind { ms: 11_000 },
        LagCause::Unconfirmed,
    ];
    for cause in causes.map(Some).into_iter().chain([None]) {
        world.set_lags(3, cause.map(lags).unwrap_or_default());
        for node in &nodes {
            let by_reports = node.cluster().await.fault_tolerance.unwrap();
            assert_eq!(by_reports.nodes, Some(u64::from(cause.is_none())), "{cause:?}");
            assert!(!by_reports.critical_nodes.contains(&NodeId(3)));
            assert_eq!(node.local_fault_tolerance().unwrap(), by_reports);
        }
    }
}

#[test]
fn older_node_needs_a_copy_once_the_leader_has_purged_its_entries() {
    let cause = |purged| {
        let leader = status(1, Some(NodeId(1)), Role::Leader);
        let leader = GroupStatus { last: Some(9), purged: Some(purged), ..leader };
        let follower = status(1, Some(NodeId(1)), Role::Follower);
        let reports = [(NodeId(1), report(vec![leader])), (NodeId(2), report(vec![follower]))];
        let view = merge(&catalog(), NodeId(1), &reports.into());
        group(&view, 1).lag_of(NodeId(2)).map(|lag| lag.cause)
    };
    assert_eq!([cause(5), cause(6)], [None, Some(LagCause::Copy(AwaitedCopy::Requested))]);
}
