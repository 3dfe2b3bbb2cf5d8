//! Relays, and the fitness of a node in the cluster and in its groups.

use super::super::report::{Delay, Link};
use super::*;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn at(ms: u64) -> Instant {
    Instant::default() + Duration::from_millis(ms)
}

fn without(node: Option<NodeId>) -> FitnessReport {
    let links = node.into_iter().map(|node| (node, Link::Down)).collect();
    FitnessReport { links, ..FitnessReport::default() }
}

/// Returns the assessment of node 1, which suspects node 3 from the start on, or not.
fn assess(assessor: &mut Assessor, ms: u64, suspicion: Option<Suspicion>) -> Assessment {
    let view = View {
        now: at(ms),
        node: NODES[0],
        own: without(suspicion.map(|_| NODES[2])),
        members: NODES.map(|node| (node, true)).into(),
        suspected_since: suspicion.map(|why| (NODES[2], (why, at(0)))).into_iter().collect(),
        distances: BTreeMap::new(),
        longest_round_trip: Duration::ZERO,
    };
    assessor.assess(&view, &Assessment::default(), GroupsByVoters::new).0
}

/// Returns whether node 1 of seven is unfit in the cluster, and for groups with these voters. Its links to some nodes
/// have this state, and so have those of nodes 2 and 3 if it `is_shared`.
fn unfitness<const GROUPS: usize>(
    to: &[u64],
    link: Link,
    is_shared: bool,
    groups: [[u64; 3]; GROUPS],
) -> (bool, [bool; GROUPS]) {
    let links = to.iter().map(|node| (NodeId(*node), link)).collect();
    let own = FitnessReport { links, ..FitnessReport::default() };
    let mut assessor = Assessor::default();
    for node in 2..=7 {
        let report = if is_shared && node <= 3 { own.clone() } else { without(None) };
        assessor.record(at(0), NodeId(node), report);
    }
    let view = View {
        now: at(0),
        node: NODES[0],
        own,
        members: (1..=7).map(|node| (NodeId(node), true)).collect(),
        suspected_since: BTreeMap::new(),
        distances: BTreeMap::new(),
        longest_round_trip: Duration::ZERO,
    };
    let numbered =
        groups.iter().zip(0..).map(|(voters, id)| (voters.map(NodeId).into(), vec![GroupId(id)]));
    let found = assessor.assess(&view, &Assessment::default(), || numbered.collect()).0;
    let of_groups =
        std::array::from_fn(|id| found.unfitness(GroupId(id as u64), NODES[0]).is_some());
    (found.is_unfit(NODES[0]), of_groups)
}

#[test]
fn fitness_to_lead_depends_on_the_voters_of_the_group() {
    let late = Link::Late(Delay { high_ms: 250, low_ms: 250 });
    let groups = [[1, 2, 3], [1, 2, 4], [1, 4, 5]];
    assert_eq!(unfitness(&[2, 3], late, false, groups), (false, [true, false, false]));
    assert_eq!(unfitness(&[2, 3], Link::Down, false, groups), (false, [true, false, false]));
    assert_eq!(unfitness(&[4, 5, 6, 7], Link::Down, true, groups), (true, [false, false, true]));
    assert_eq!(unfitness(&[4, 5, 6, 7], late, true, groups), (true, [false, true, true]));
}

#[test]
fn relay_has_reached_the_target_after_the_suspicion() {
    let (mut assessor, silent) = (Assessor::default(), Some(Suspicion::Silent));
    let mut relay_after = |ms, report| {
        assessor.record(at(ms), NODES[1], report);
        assess(&mut assessor, ms, silent).relays.get(&NODES[2]).copied()
    };
    assert_eq!(relay_after(100, without(None)), None);
    assert_eq!(relay_after(600, without(None)), Some(NODES[1]));
    assert_eq!(relay_after(700, without(Some(NODES[2]))), None);
}

#[test]
fn dead_node_is_absent_and_returns_without_a_wait() {
    for (why, symptom, waits) in [
        (Suspicion::Dead, Symptom::Absent, false),
        (Suspicion::Unreachable, Symptom::Unreachable, true),
    ] {
        let mut assessor = Assessor::default();
        assessor.record(at(0), NODES[1], without(Some(NODES[2])));
        let found = assess(&mut assessor, 0, Some(why));
        assert_eq!(found.nodes[&NODES[2]].symptom, symptom);
        assert_eq!(assessor.stable_from(NODES[2]).is_some(), waits);
    }
}
