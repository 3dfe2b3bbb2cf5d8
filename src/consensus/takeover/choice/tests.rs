//! Tests the choice of a candidate. Node 1 has led in term 5, and node 2 polls.

use super::*;
use crate::raft::types::{LeaderId, LogId};

const OLD: LeaderId = LeaderId { term: 5, node_id: 1 };
const THREE: &[&[u64]] = &[&[1, 2, 3]];
const FIVE: &[&[u64]] = &[&[1, 2, 3, 4, 5]];

/// A follower that suspects the leader.
fn lost(index: u64) -> ReplicaState {
    ReplicaState {
        vote: OLD,
        suspects: true,
        last_log: Some(LogId::new(OLD, index)),
        activity: Activity::Follows,
        eligibility: Eligibility::Campaign,
    }
}

/// A follower that suspects nothing.
fn content(index: u64) -> ReplicaState {
    ReplicaState { suspects: false, ..lost(index) }
}

/// A replica that has voted for a node in term 6.
fn voted(node_id: u64, activity: Activity) -> ReplicaState {
    ReplicaState { vote: LeaderId { term: 6, node_id }, activity, ..content(7) }
}

fn choice_in(group: u64, voters: &[&[u64]], answers: &[(u64, ReplicaState)]) -> Choice {
    let voters: Vec<BTreeSet<u64>> =
        voters.iter().map(|set| set.iter().copied().collect()).collect();
    let answers = answers.iter().map(|(node, state)| (NodeId(*node), Some(*state))).collect();
    choose(GroupId(group), NodeId(2), &voters, &answers)
}

fn choice(voters: &[&[u64]], answers: &[(u64, ReplicaState)]) -> Choice {
    choice_in(0, voters, answers)
}

const fn candidate(node: u64) -> Choice {
    Choice::Candidate(NodeId(node))
}

#[test]
fn longest_log_campaigns() {
    assert_eq!(choice(THREE, &[(2, lost(7)), (3, lost(8))]), candidate(3));
    assert_eq!(choice(THREE, &[(2, lost(9)), (3, lost(8))]), candidate(2));
    let earlier = Some(LogId::new(LeaderId { term: 4, node_id: 3 }, 20));
    let of_earlier_term = ReplicaState { last_log: earlier, ..lost(0) };
    assert_eq!(choice(THREE, &[(2, of_earlier_term), (3, lost(8))]), candidate(3));
}

#[test]
fn equal_logs_spread_the_groups_unless_one_is_preferred() {
    let chosen = |third| [0, 1].map(|group| choice_in(group, THREE, &[(2, lost(7)), (3, third)]));
    assert_eq!(chosen(lost(7)), [candidate(2), candidate(3)]);
    let preferred = ReplicaState { eligibility: Eligibility::Preferred, ..lost(7) };
    assert_eq!(chosen(preferred), [candidate(3); 2]);
}

#[test]
fn drained_replica_campaigns_only_if_no_other_can_win() {
    let drained = |index| ReplicaState { eligibility: Eligibility::Drained, ..lost(index) };
    assert_eq!(choice(THREE, &[(2, drained(7)), (3, lost(7))]), candidate(3));
    assert_eq!(choice(THREE, &[(2, drained(8)), (3, lost(7))]), candidate(2));
}

#[test]
fn minority_deposes_no_leader() {
    assert_eq!(choice(THREE, &[(2, lost(7))]), Choice::Wait);
    assert_eq!(choice(THREE, &[(2, lost(7)), (3, content(7))]), Choice::Wait);
    assert_eq!(choice(FIVE, &[(2, lost(7)), (3, lost(7)), (4, content(7))]), Choice::Wait);
    assert_eq!(choice(FIVE, &[(2, lost(7)), (3, lost(7)), (4, lost(7))]), candidate(2));
}

#[test]
fn learner_neither_counts_nor_campaigns() {
    assert_eq!(choice(THREE, &[(2, lost(7)), (9, lost(7))]), Choice::Wait);
    assert_eq!(choice(THREE, &[(2, lost(7)), (3, lost(7)), (9, lost(8))]), candidate(2));
}

#[test]
fn joint_membership_needs_a_quorum_of_both_halves() {
    let joint: &[&[u64]] = &[&[1, 2, 3], &[1, 2, 4]];
    assert_eq!(choice(joint, &[(2, lost(7)), (3, lost(7))]), Choice::Wait);
    assert_eq!(choice(joint, &[(2, lost(7)), (4, lost(7))]), Choice::Wait);
    assert_eq!(choice(joint, &[(2, lost(7)), (3, lost(7)), (4, lost(8))]), candidate(4));
}

#[test]
fn replica_that_may_not_campaign_is_not_chosen() {
    let unfit = |index| ReplicaState { eligibility: Eligibility::Vote, ..lost(index) };
    assert_eq!(choice(THREE, &[(2, unfit(7)), (3, lost(7))]), candidate(3));
    assert_eq!(choice(THREE, &[(2, unfit(8)), (3, lost(7))]), Choice::Wait, "3 cannot win");
    let others = [(2, unfit(8)), (3, lost(7)), (4, lost(6)), (5, lost(6))];
    assert_eq!(choice(FIVE, &others), candidate(3));
    let uncounted = ReplicaState { eligibility: Eligibility::Nothing, ..lost(0) };
    assert_eq!(choice(THREE, &[(2, lost(7)), (3, uncounted)]), Choice::Wait);
}

#[test]
fn answer_of_the_leader_decides_without_a_suspicion() {
    let leads = ReplicaState { activity: Activity::Leads, ..content(7) };
    assert_eq!(choice(THREE, &[(1, leads), (2, lost(7)), (3, lost(7))]), Choice::LeaderIsWell);
    let restarted = ReplicaState { eligibility: Eligibility::Vote, ..content(9) };
    assert_eq!(choice(THREE, &[(1, restarted), (2, content(7)), (3, content(7))]), candidate(2));
}

#[test]
fn follower_of_a_newer_leader_prevents_a_takeover() {
    let newer = voted(1, Activity::Follows);
    assert_eq!(choice(FIVE, &[(2, lost(7)), (3, lost(7)), (4, lost(7)), (5, newer)]), Choice::Wait);
}

#[test]
fn running_election_is_not_disturbed() {
    assert_eq!(choice(THREE, &[(2, lost(8)), (3, voted(3, Activity::Campaigns))]), Choice::Wait);
    let granted = [(2, voted(3, Activity::Follows)), (3, voted(3, Activity::Overdue))];
    assert_eq!(choice(THREE, &granted), Choice::Wait);
}

#[test]
fn candidate_that_fails_or_dies_is_replaced() {
    assert_eq!(choice(THREE, &[(2, lost(8)), (3, voted(3, Activity::Overdue))]), candidate(2));
    let has_refused = ReplicaState { last_log: lost(8).last_log, ..voted(3, Activity::Follows) };
    assert_eq!(choice(THREE, &[(2, has_refused), (3, voted(3, Activity::Overdue))]), candidate(2));
    let orphan = ReplicaState { suspects: true, ..voted(5, Activity::Follows) };
    assert_eq!(choice(FIVE, &[(2, lost(7)), (3, lost(7)), (4, orphan)]), candidate(4));
}

#[test]
fn failed_candidate_deposes_no_leader_that_others_hear() {
    assert_eq!(choice(THREE, &[(2, voted(2, Activity::Overdue)), (3, content(7))]), Choice::Wait);
}
