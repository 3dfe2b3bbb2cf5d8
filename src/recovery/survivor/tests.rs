//! Tests of the choice of a replica, and of the conditions under which nothing is missing.

use super::*;

fn entry(term: u64, index: u64) -> EntryId {
    EntryId { term, leader: NodeId(1), index }
}

fn replica(last: Option<EntryId>) -> OfflineReplica {
    OfflineReplica {
        group: GroupId(1),
        checkpoint: None,
        last,
        committed: None,
        vote: None,
        voters: Vec::new(),
        missing_entry: None,
    }
}

fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

#[test]
fn newest_log_is_chosen_by_term_then_index() {
    assert_eq!(newest_log([Some(entry(2, 5)), Some(entry(2, 9))]), Some(1));
    assert_eq!(newest_log([Some(entry(3, 5)), Some(entry(2, 9))]), Some(0));
}

#[test]
fn first_of_equal_logs_is_chosen() {
    assert_eq!(newest_log([None, Some(entry(2, 5)), Some(entry(2, 5))]), Some(1));
    assert_eq!(newest_log([None, None]), None, "no log is readable");
}

#[test]
fn quorum_needs_more_than_half_of_the_voters() {
    assert!(is_quorum(&[nodes(&[1, 2, 3])], &nodes(&[1, 3])));
    assert!(!is_quorum(&[nodes(&[1, 2, 3])], &nodes(&[1, 4, 5])), "4 and 5 do not vote");
    assert!(!is_quorum(&[nodes(&[1, 2, 3, 4])], &nodes(&[1, 2])));
    assert!(!is_quorum(&[], &nodes(&[1])), "the voters are unknown");
}

#[test]
fn joint_membership_needs_both_majorities() {
    let joint = [nodes(&[1, 2, 3]), nodes(&[1, 3, 4])];
    assert!(is_quorum(&joint, &nodes(&[1, 3])));
    assert!(!is_quorum(&joint, &nodes(&[1, 2])));
    assert!(!is_quorum(&joint, &nodes(&[3, 4])));
}

#[test]
fn added_replica_counts_from_the_entry_that_added_it() {
    let replica = replica(Some(entry(2, 70)));
    assert!(has_all_acknowledged(&replica, Some(70)));
    assert!(!has_all_acknowledged(&replica, Some(71)));
    assert!(!has_all_acknowledged(&replica, None), "the catalog does not count it");
}

#[test]
fn replica_with_a_missing_entry_does_not_count() {
    let damaged = OfflineReplica { missing_entry: Some(71), ..replica(Some(entry(2, 70))) };
    assert!(!has_all_acknowledged(&damaged, Some(0)));
}

#[test]
fn role_follows_from_the_last_vote() {
    let vote = |leader, is_elected| Some(LastVote { term: 2, leader: NodeId(leader), is_elected });
    assert!(role(NodeId(1), vote(1, true)).starts_with("node 1 led it"));
    assert_eq!(role(NodeId(1), vote(2, true)), "node 1 followed node 2");
    assert_eq!(role(NodeId(1), vote(1, false)), "node 1 had voted for a new leader");
    assert_eq!(role(NodeId(1), None), "node 1 had never voted in it");
}
