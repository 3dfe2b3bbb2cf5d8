//! Tests of the decisions: leadership moves to stable targets only, and a replaced node is emptied
//! step by step.

use proptest::prelude::*;

use super::*;
use crate::CatalogCommand;
use tetrarch_model::{ClusterId, Incarnation};

const LIMITS: TransferLimits = TransferLimits { stable_ms: 3000, in_flight_max: 2 };

fn fit(group: u64) -> MisplacedLeader {
    MisplacedLeader {
        group: GroupId(group),
        preferred: NodeId(2),
        target_matched: true,
        target_connected: true,
        target_stable_ms: 3000,
    }
}

fn groups(planned: &[(GroupId, NodeId)]) -> Vec<u64> {
    planned.iter().map(|(group, _)| group.0).collect()
}

#[test]
fn transfer_needs_a_stable_caught_up_target() {
    let behind = MisplacedLeader { target_matched: false, ..fit(1) };
    let away = MisplacedLeader { target_connected: false, ..fit(2) };
    let fresh = MisplacedLeader { target_stable_ms: 2999, ..fit(3) };
    assert_eq!(transfers(&[behind, away, fresh, fit(4)], 0, &LIMITS), [(GroupId(4), NodeId(2))]);
}

#[test]
fn transfers_are_paced() {
    let led = [fit(5), fit(0), fit(4), fit(3)];
    assert_eq!(groups(&transfers(&led, 0, &LIMITS)), [0, 3]);
    assert_eq!(groups(&transfers(&led, 1, &LIMITS)), [0]);
    assert_eq!(groups(&transfers(&led, 2, &LIMITS)), [0; 0]);
    assert_eq!(groups(&transfers(&led, 9, &LIMITS)), [0; 0], "more than allowed are under way");
}

proptest! {
    #[test]
    fn transfers_are_bounded_and_only_to_fit_targets(
        facts in prop::collection::vec((0u64..20, any::<bool>(), any::<bool>(), 0u64..6000), 0..40),
        in_flight in 0usize..6,
        in_flight_max in 0usize..6,
    ) {
        let led: Vec<_> = facts
            .into_iter()
            .map(|(group, target_matched, target_connected, target_stable_ms)| {
                MisplacedLeader { target_matched, target_connected, target_stable_ms, ..fit(group) }
            })
            .collect();
        let limits = TransferLimits { in_flight_max, ..LIMITS };
        let planned = transfers(&led, in_flight, &limits);
        prop_assert!(planned.is_empty() || planned.len() + in_flight <= in_flight_max);
        let distinct: BTreeSet<_> = planned.iter().map(|(group, _)| group).collect();
        prop_assert_eq!(distinct.len(), planned.len());
        for (group, _) in planned {
            prop_assert!(led.iter().any(|led| led.group == group
                && led.target_matched
                && led.target_connected
                && led.target_stable_ms >= LIMITS.stable_ms));
        }
    }
}

fn founded() -> Catalog {
    let mut catalog = Catalog::unfounded();
    let nodes = (1..=3).map(|n| (NodeId(n), format!("h:{n}"), Incarnation(n))).collect();
    apply(
        &mut catalog,
        &CatalogCommand::Found { cluster: ClusterId(1), nodes, groups: 4, replicas: 3 },
    );
    for n in [4, 5] {
        let (node, address, incarnation) = (NodeId(n), format!("h:{n}"), Incarnation(n));
        apply(&mut catalog, &CatalogCommand::AddNode { node, address, incarnation });
    }
    catalog
}

fn apply(catalog: &mut Catalog, command: &CatalogCommand) {
    let reply = catalog.apply(command);
    assert!(reply.epoch().is_some(), "{command:?}: {reply:?}");
}

fn replace(catalog: &mut Catalog, old: u64, new: u64) {
    apply(catalog, &CatalogCommand::Replace { old: NodeId(old), new: NodeId(new) });
}

fn set(nodes: &[u64]) -> BTreeSet<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

#[test]
fn nothing_moves_while_nothing_is_replaced() {
    assert_eq!(next_move(&founded()), None);
    assert_eq!(next_move(&Catalog::unfounded()), None);
}

#[test]
fn a_replaced_node_is_emptied_group_0_first() {
    let mut catalog = founded();
    replace(&mut catalog, 2, 4);
    for group in 0..=4 {
        let (group, from, to) = (GroupId(group), NodeId(2), NodeId(4));
        assert_eq!(next_move(&catalog), Some(ReplicaMove { group, from, to }));
        apply(&mut catalog, &CatalogCommand::Moved { group, from, to });
    }
    assert_eq!(next_move(&catalog), None);
}

#[test]
fn a_move_goes_step_by_step() {
    let mut catalog = founded();
    replace(&mut catalog, 2, 4);
    let replica_move = next_move(&catalog).unwrap();
    let mut facts = MoveFacts { voters: set(&[1, 2, 3]), ..MoveFacts::default() };
    assert_eq!(move_step(&catalog, &replica_move, &facts), MoveStep::AddLearner);
    facts.learners = set(&[4]);
    assert_eq!(move_step(&catalog, &replica_move, &facts), MoveStep::WaitCaughtUp);
    facts.target_caught_up = true;
    assert_eq!(move_step(&catalog, &replica_move, &facts), MoveStep::ChangeMembership);
    let joint = MoveFacts {
        voters: set(&[1, 2, 3, 4]),
        learners: set(&[]),
        joint: true,
        target_caught_up: true,
    };
    assert_eq!(move_step(&catalog, &replica_move, &joint), MoveStep::ChangeMembership);
    let moved = MoveFacts { voters: set(&[1, 3, 4]), ..MoveFacts::default() };
    assert_eq!(move_step(&catalog, &replica_move, &moved), MoveStep::RecordMoved);
    let ReplicaMove { group, from, to } = replica_move;
    apply(&mut catalog, &CatalogCommand::Moved { group, from, to });
    assert_eq!(move_step(&catalog, &replica_move, &moved), MoveStep::Done);
}

#[test]
fn lost_replacement_is_removed_from_the_members() {
    let mut catalog = founded();
    replace(&mut catalog, 2, 4);
    let given_up = next_move(&catalog).unwrap();
    // Node 4 became a voter of group 0 and was lost before that was recorded.
    replace(&mut catalog, 4, 5);
    let facts = MoveFacts { voters: set(&[1, 3, 4]), ..MoveFacts::default() };
    assert_eq!(move_step(&catalog, &given_up, &facts), MoveStep::Done);
    let replica_move = next_move(&catalog).unwrap();
    assert_eq!((replica_move.from, replica_move.to), (NodeId(2), NodeId(5)));
    assert_eq!(replica_move.voters_after(&catalog), Some(set(&[1, 3, 5])));
    assert_eq!(move_step(&catalog, &replica_move, &facts), MoveStep::AddLearner);
    // The result is the same if the group never left its joint configuration.
    let joint = MoveFacts { voters: set(&[1, 2, 3, 4]), joint: true, ..MoveFacts::default() };
    assert_eq!(move_step(&catalog, &replica_move, &joint), MoveStep::AddLearner);
    let known = MoveFacts { learners: set(&[5]), target_caught_up: true, ..joint };
    assert_eq!(move_step(&catalog, &replica_move, &known), MoveStep::ChangeMembership);
}
