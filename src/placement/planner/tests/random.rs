//! The property test of the planner: after random failures and commands the plans come to rest with
//! the best fault tolerance that the nodes allow, or the planner names what a group waits for.

use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use super::optimum::{best_exposure, exposure};
use super::*;

const NODES_MAX: usize = 12;

/// The ways in which nodes name zones; a name that occurs twice gets more nodes.
const LAYOUTS: [&[&str]; 6] = [
    &[""],
    &["a", "a", "b"],
    &["a", "b", "c"],
    &["a", "a", "a", "b", "b", "c", "d"],
    &["n/1", "n/1", "n/1", "s/1", "s/2", "s/3"],
    &["n/1", "n/1", "n/2", "s/1", "s/2", "w/1", "w/1"],
];

/// Something that happens to a cluster. Nodes and zones are chosen by a remainder.
#[derive(Clone, Debug)]
enum Event {
    Join {
        zone: usize,
        is_reader: bool,
    },
    Remove(usize),
    Replace(usize, usize),
    Move {
        group: usize,
        from: usize,
        to: usize,
    },
    Die(usize),
    Return(usize),
    Lost(usize),
    Describe {
        node: usize,
        zone: usize,
        is_reader: bool,
    },
    Copies(u64),
    Grow(u64, u64),
    /// The driver plans, and some of the planned changes end before the next event.
    Finish(usize),
    /// The planned changes commit their voters, and are not recorded as finished yet.
    Commit,
}

#[derive(Clone, Debug)]
struct Case {
    layout: &'static [&'static str],
    /// The zone of each founding node.
    founders: Vec<usize>,
    groups: u64,
    replicas: u64,
    events: Vec<Event>,
}

fn event() -> impl Strategy<Value = Event> {
    let index = || 0usize..84;
    let is_reader = || prop::bool::weighted(0.2);
    let describe = |(node, zone, is_reader)| Event::Describe { node, zone, is_reader };
    prop_oneof![
        3 => (index(), is_reader()).prop_map(|(zone, is_reader)| Event::Join { zone, is_reader }),
        2 => index().prop_map(Event::Remove),
        1 => (index(), index()).prop_map(|(old, new)| Event::Replace(old, new)),
        1 => (index(), index(), index())
            .prop_map(|(group, from, to)| Event::Move { group, from, to }),
        2 => index().prop_map(Event::Die),
        2 => index().prop_map(Event::Return),
        2 => index().prop_map(Event::Lost),
        2 => (index(), index(), is_reader()).prop_map(describe),
        1 => (1u64..=7).prop_map(Event::Copies),
        1 => (1u64..20, 0u64..40).prop_map(|(group, gib)| Event::Grow(group, gib * GIB / 4)),
        5 => (0usize..6).prop_map(Event::Finish),
        1 => Just(Event::Commit),
    ]
}

fn case() -> impl Strategy<Value = Case> {
    let layout = prop::sample::select(&LAYOUTS[..]);
    let founders = prop::collection::vec(0usize..84, 1..=NODES_MAX);
    let replicas = prop_oneof![3 => Just(3), 1 => Just(5), 1 => 1u64..=7];
    (layout, founders, 1u64..20, replicas, prop::collection::vec(event(), 0..30)).prop_map(
        |(layout, founders, groups, replicas, events)| Case {
            layout,
            founders,
            groups,
            replicas,
            events,
        },
    )
}

impl Cluster {
    /// Applies a command that the catalog may refuse.
    fn try_placement(&mut self, command: PlacementCommand) {
        self.catalog.apply(&CatalogCommand::Placement(command));
    }

    fn apply_event(&mut self, layout: &[&str], event: &Event) {
        let nodes: Vec<NodeId> = self.catalog.present_nodes().map(|(node, _)| node).collect();
        let pick = |at: usize| nodes[at % nodes.len()];
        let describe = |node, zone: usize, is_reader| {
            let zone = layout[zone % layout.len()].to_owned();
            PlacementCommand::DescribeNode { node, attributes: NodeAttributes { zone, is_reader } }
        };
        match *event {
            Event::Join { zone, is_reader } if nodes.len() < NODES_MAX => {
                let next = self.catalog.nodes.keys().last().unwrap().0 + 1;
                self.join(next);
                self.try_placement(describe(NodeId(next), zone, false));
                self.try_placement(describe(NodeId(next), zone, is_reader));
            }
            Event::Join { .. } => {}
            Event::Remove(at) => {
                self.try_placement(PlacementCommand::RemoveNode { node: pick(at) });
            }
            Event::Replace(old, new) => {
                self.catalog.apply(&CatalogCommand::Replace { old: pick(old), new: pick(new) });
            }
            Event::Move { group, from, to } => {
                let groups = &self.catalog.groups;
                let (group, entry) = groups.iter().nth(group % groups.len()).unwrap();
                let from = entry.replicas[from % entry.replicas.len()];
                let change = ReplicaChange::new(Some(pick(to)), Some(from));
                self.try_placement(PlacementCommand::PlanChange { group: *group, change });
            }
            Event::Die(at) => self.set_silent(pick(at).0, 1_000),
            Event::Return(at) => self.set_live(pick(at).0),
            Event::Lost(at) => self.set_silent(pick(at).0, LOST_MS),
            Event::Describe { node, zone, is_reader } => {
                self.try_placement(describe(pick(node), zone, is_reader));
            }
            Event::Copies(replicas) => self.apply_placement(PlacementCommand::Configure {
                replicas: Some(replicas),
                replace_after_ms: None,
                leader_zone: None,
                copy_bytes_per_s: None,
            }),
            Event::Grow(group, bytes) => {
                let facts = GroupFacts { bytes, load: bytes / GIB * 100_000 };
                self.facts.groups.insert(GroupId(group), facts);
            }
            Event::Finish(count) => {
                self.record_plan();
                for (group, change) in self.finishable().into_iter().take(count) {
                    self.finish(group, change);
                }
            }
            Event::Commit => {
                let running = self.finishable().into_iter().filter(|(_, c)| !c.is_cancelled);
                self.committed.extend(running.map(|(group, _)| group));
            }
        }
        assert_eq!(self.catalog.check(), Ok(()), "after {event:?}");
    }

    /// Returns the nodes that should hold voters: those that stay, are no readers and are not lost.
    fn eligible(&self) -> BTreeSet<NodeId> {
        let mut staying = self.catalog.staying_voters();
        if staying.len() >= 4 {
            staying.retain(|node| self.facts.silent_ms(*node) < LOST_MS);
        }
        staying
    }

    /// Returns whether a group waits for a silent node that an operator has named as a replacement.
    fn awaits_replacement(&self, group: GroupId) -> bool {
        self.voters(group).iter().any(|node| match self.catalog.nodes[node].state {
            NodeState::Replaced { by } => !self.is_live(by),
            _ => false,
        })
    }

    /// Checks a cluster at rest in which nodes may be silent.
    fn check_with_silent_nodes(&self) {
        let eligible = self.eligible();
        let live: BTreeSet<NodeId> =
            eligible.iter().copied().filter(|n| self.is_live(*n)).collect();
        let named: BTreeMap<_, _> = obstacles(&self.catalog, &self.facts).into_iter().collect();
        for group in self.catalog.groups.keys().copied() {
            let voters = self.voters(group);
            let copies = if group.0 == 0 { 3 } else { self.catalog.replicas };
            let wanted = eligible.len().min(usize::try_from(copies).unwrap());
            let needs_repair = !voters.is_subset(&eligible) || voters.len() < wanted;
            let is_planned = self.planned().contains_key(&group);
            let has_majority = self.is_majority_live(&voters);
            if is_planned || needs_repair {
                let has_target = !live.is_subset(&voters) && !self.awaits_replacement(group);
                assert!(is_planned || !has_majority || !has_target, "group {group} is repairable");
                // Only the leader of a group knows that voters are committed.
                assert!(named.contains_key(&group) || self.committed.contains(&group), "{group}");
            } else if has_majority {
                let best = best_exposure(&self.catalog, &(&voters | &live), voters.len());
                assert_eq!(exposure(&self.catalog, &voters), best, "group {group}: {voters:?}");
            }
        }
    }

    /// Checks a cluster at rest in which every node answers: nothing excuses a missing copy.
    fn check_with_all_nodes(&self) {
        let eligible = self.eligible();
        let best = |voters| best_exposure(&self.catalog, &eligible, voters);
        let data = usize::try_from(self.catalog.replicas).unwrap().min(eligible.len());
        let has_five = eligible.len() >= 5 && (data >= 5 || best(5).needs <= best(3).needs);
        let system = if has_five { 5 } else { eligible.len().min(3) };
        let (of_system, of_data) = ((system, best(system)), (data, best(data)));
        for group in self.catalog.groups.keys().copied() {
            let voters = self.voters(group);
            assert!(voters.is_subset(&eligible), "a reader or a node that leaves votes in {group}");
            let wanted = if group.0 == 0 { &of_system } else { &of_data };
            let found = (voters.len(), exposure(&self.catalog, &voters));
            assert_eq!(&found, wanted, "group {group}: {voters:?}");
        }
        assert_eq!(obstacles(&self.catalog, &self.facts), []);
        let is_leaving = |state| matches!(state, NodeState::Leaving | NodeState::Replaced { .. });
        assert!(!self.catalog.nodes.values().any(|entry| is_leaving(entry.state)));
        let is_even = self.facts.groups.values().all(|facts| facts.bytes == 0);
        if is_even && eligible.iter().all(|node| self.catalog.zone(*node).is_empty()) {
            assert!(difference(&self.held()) <= 1, "{:?}", self.held());
            assert!(difference(&self.led()) <= 1, "{:?}", self.led());
        }
    }
}

fn check(case: &Case) {
    let zones = case.founders.iter().map(|zone| case.layout[zone % case.layout.len()]);
    let zones = zones.collect::<Vec<_>>().join(" ");
    let mut cluster = Cluster::in_zones(&zones, case.groups, case.replicas);
    for event in &case.events {
        cluster.apply_event(case.layout, event);
    }
    cluster.settle();
    cluster.check_with_silent_nodes();
    let present: Vec<NodeId> = cluster.catalog.present_nodes().map(|(node, _)| node).collect();
    for node in present {
        cluster.set_live(node.0);
    }
    cluster.settle();
    cluster.check_with_all_nodes();
}

fn run(mut runner: TestRunner) {
    let result = runner.run(&case(), |case| {
        check(&case);
        Ok(())
    });
    result.unwrap();
}

fn config(cases: u32) -> ProptestConfig {
    ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(cases) }
}

#[test]
fn plans_end_with_the_best_fault_tolerance() {
    run(TestRunner::new_with_rng(config(64), TestRng::deterministic_rng(RngAlgorithm::ChaCha)));
}

#[test]
#[ignore = "long: checks the plans after 3,000 sequences of events"]
fn plans_end_with_the_best_fault_tolerance_in_many_cases() {
    run(TestRunner::new(config(3_000)));
}
