//! Tests of the problems of changes that wait, and of namespaces that changes have thinned out.

use tetrarch_placement::waits::Wait;

use super::*;
use crate::ChangeWait;

#[test]
fn waiting_removal_is_a_problem_without_an_estimate() {
    let mut facts = healthy();
    facts.namespaces[0].mode = Mode::Eventual;
    kill(&mut facts, 3, 60_000);
    let command = only(&facts).command.unwrap();
    assert_eq!(command, "tetrarch cluster replace 3 --with NEW_NODE --drop-writes");

    facts.view.nodes[2].state = NodeState::Leaving;
    let (placement, cause) = (facts.view.placement.as_mut().unwrap(), Wait::DropOrder(NodeId(3)));
    placement.left.changes = 2;
    placement.waits = vec![ChangeWait { text: cause.to_string(), cause }];
    let found = problems(&facts);
    let waiting = found.iter().find(|problem| problem.code == "change_waits").unwrap();
    assert_eq!(waiting.title, "The removal of node 3 waits");
    assert!(waiting.remedy.contains("tetrarch cluster remove 3 --drop-writes"), "{waiting:?}");
    assert!(found.iter().all(|problem| !problem.remedy.starts_with("Nothing")), "{found:?}");
}

#[test]
fn namespace_without_a_working_link_has_one_copy() {
    let mut facts = healthy();
    facts.namespaces[0].links = Some(vec![(NodeId(1), NodeId(3))]);
    assert_eq!(only(&facts).title, "Namespace orders has no link with node 2");
    kill(&mut facts, 3, 60_000);
    assert!(codes(&facts).contains(&"namespace_one_copy"));
    let mut facts = healthy();
    facts.namespaces[0].links = Some(Vec::new());
    assert_eq!(only(&facts).title, "Namespace orders is down to one copy");
}

#[test]
fn degraded_link_is_disconnected_only_after_a_long_break() {
    for (age_ms, code) in [(3_000, "node_link_degraded"), (9_000, "nodes_disconnected")] {
        let mut facts = healthy();
        report(&mut facts, 1).degraded_links = vec![(NodeId(3), 60_000)];
        report(&mut facts, 1).lost_nodes = vec![(NodeId(3), Some(age_ms))];
        assert_eq!(only(&facts).code, code);
    }
}

#[test]
fn voters_that_became_readers_are_a_warning() {
    let mut facts = healthy();
    facts.view.nodes[1..].iter_mut().for_each(|node| node.is_reader = true);
    let problem = only(&facts);
    assert_eq!(
        (problem.severity, problem.title.as_str()),
        (Severity::Warning, "Only node 1 votes")
    );
    assert!(problem.remedy.starts_with("Restart nodes 2 and 3 without"), "{problem:?}");
}

#[test]
fn copies_on_a_node_that_hangs_are_named() {
    let mut facts = healthy();
    kill(&mut facts, 3, 60_000);
    elect(&mut facts, 1);
    facts.reports.remove(&NodeId(2));
    facts.view.nodes[1].answered = None;
    let found = problems(&facts);
    let dead = found.iter().find(|problem| problem.code == "node_unreachable").unwrap();
    assert!(dead.effect.contains("2 of 3 copies, counting node 2, which does not"), "{dead:?}");
}

/// Returns the facts after the death of node 3, while group 1 is in a joint change.
fn dead_in_joint_change(sets: [&[u64]; 2]) -> Facts {
    let mut facts = healthy();
    kill(&mut facts, 3, 60_000);
    facts.view.groups[1].voter_sets =
        sets.map(|set| set.iter().copied().map(NodeId).collect()).into();
    facts.view.forget_leaders_without_majority(&facts.running());
    facts
}

#[test]
fn a_joint_change_needs_a_majority_of_both_sets() {
    for sets in [[&[1, 2][..], &[1, 3]], [&[1, 3], &[1, 2, 3]]] {
        let facts = dead_in_joint_change(sets);
        let found = problems(&facts);
        let lost = found.iter().find(|problem| problem.code == "no_majority").unwrap();
        assert_eq!((lost.subject.group, lost.since_ms), (Some(GroupId(1)), Some(NOW - 60_000)));
        assert!(lost.remedy.starts_with("Start node 3 again"), "{lost:?}");
        assert!(found.iter().all(|problem| problem.severity == Severity::Critical), "{found:?}");
        assert_eq!(facts.view.groups[1].leader, None);
    }
}

#[test]
fn a_joint_change_with_both_majorities_stops_no_group() {
    let facts = dead_in_joint_change([&[1, 2], &[1, 2, 3]]);
    assert_eq!(only(&facts).severity, Severity::Warning);
}
