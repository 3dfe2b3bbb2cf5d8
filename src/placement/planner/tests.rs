//! Tests of the plans: whatever joins, leaves, dies and returns, they come to rest with every rule
//! kept.

use proptest::prelude::*;

use super::estimate::work_left;
use super::explain::explain;
use super::*;
use crate::{CATALOG_FORMAT, CatalogCommand, CatalogReply, NodeAttributes, NodeState};
use tetrarch_model::{ClusterId, Incarnation};

const GIB: u64 = 1024 * 1024 * 1024;

/// A cluster without processes: changes happen at once.
struct Cluster {
    catalog: Catalog,
    facts: ClusterFacts,
}

impl Cluster {
    fn new(nodes: u64, groups: u64, replicas: u64) -> Self {
        let mut cluster = Self { catalog: Catalog::unfounded(), facts: ClusterFacts::default() };
        let founders = (1..=nodes).map(|n| (NodeId(n), format!("h:{n}"), Incarnation(n)));
        let (id, nodes) = (ClusterId(1), founders.collect::<Vec<_>>());
        for (node, _, _) in &nodes {
            cluster.set_live(node.0);
        }
        let format = CATALOG_FORMAT;
        let found = CatalogCommand::FoundInFormat { format, cluster: id, nodes, groups, replicas };
        cluster.apply(&found);
        cluster
    }

    fn apply(&mut self, command: &CatalogCommand) {
        let reply = self.catalog.apply(command);
        assert!(!matches!(reply, CatalogReply::Refused { .. }), "{command:?}: {reply:?}");
        assert_eq!(self.catalog.check(), Ok(()), "after {command:?}");
        let bytes = self.catalog.encode();
        assert_eq!(Catalog::decode(&bytes).as_ref(), Ok(&self.catalog), "it survives its bytes");
    }

    fn apply_placement(&mut self, command: PlacementCommand) {
        self.apply(&CatalogCommand::Placement(command));
    }

    fn set_live(&mut self, node: u64) {
        let facts = NodeFacts {
            stable_ms: 60_000,
            silent_ms: 0,
            free_bytes: 1024 * GIB,
            has_handed_over: true,
        };
        self.facts.nodes.insert(NodeId(node), facts);
    }

    fn set_silent(&mut self, node: u64, silent_ms: u64) {
        let facts = NodeFacts { silent_ms, ..NodeFacts::default() };
        self.facts.nodes.insert(NodeId(node), facts);
    }

    fn join(&mut self, node: u64) {
        let (id, address, incarnation) = (NodeId(node), format!("h:{node}"), Incarnation(node));
        self.apply(&CatalogCommand::AddNode { node: id, address, incarnation });
        self.set_live(node);
    }

    fn zone(&mut self, node: u64, zone: &str) {
        let attributes = NodeAttributes { zone: zone.to_owned(), is_reader: false };
        self.apply_placement(PlacementCommand::DescribeNode { node: NodeId(node), attributes });
    }

    /// Returns how many live nodes hold each group.
    fn live_copies(&self) -> BTreeMap<GroupId, usize> {
        let is_live = |node: &&NodeId| self.facts.silent_ms(**node) == 0;
        let groups = self.catalog.groups.iter();
        groups.map(|(g, entry)| (*g, entry.replicas.iter().filter(is_live).count())).collect()
    }

    /// Executes plans until nothing more is planned; returns the number of changes.
    fn settle(&mut self) -> u64 {
        let mut changes = 0;
        for _ in 0..10_000 {
            let actions = plan(&self.catalog, &self.facts);
            for action in &actions {
                // A crashed driver repeats what it has done.
                self.apply_placement(action.clone().command());
                self.apply_placement(action.clone().command());
            }
            let planned = &self.catalog.placement.as_ref().unwrap().changes;
            assert!(planned.len() <= CHANGES_MAX);
            if actions.is_empty() && planned.is_empty() {
                return changes;
            }
            let finished = self.finishable().into_iter().next();
            if finished.is_none() {
                // The planned changes wait for nodes that do not answer.
                for facts in self.facts.nodes.values_mut().filter(|facts| facts.silent_ms > 0) {
                    facts.silent_ms += 1_000;
                }
            }
            if let Some((group, change)) = finished {
                let before = self.live_copies();
                self.apply_placement(PlacementCommand::FinishChange { group, change });
                changes += 1;
                let after = self.live_copies();
                assert!(
                    after[&group] >= before[&group].min(self.copies(group)),
                    "group {group} lost a copy: {change:?}"
                );
            }
        }
        panic!("the plans do not come to rest: {:?}", plan(&self.catalog, &self.facts));
    }

    /// Returns the planned changes that can end: a silent node does not catch up.
    fn finishable(&self) -> Vec<(GroupId, ReplicaChange)> {
        let is_live = |node: NodeId| self.facts.silent_ms(node) == 0;
        let planned = self.catalog.placement.as_ref().unwrap().changes.iter();
        let ready = planned.filter(|(_, c)| c.is_cancelled || c.add.is_none_or(is_live));
        ready.map(|(group, change)| (*group, *change)).collect()
    }

    /// Returns how many copies a group needs with the nodes that are not lost.
    fn copies(&self, group: GroupId) -> usize {
        let lost = |node: &NodeId| self.facts.silent_ms(*node) > 15 * 60_000;
        let staying = self.catalog.staying_voters();
        let are_many = staying.len() >= 4;
        let eligible = staying.iter().filter(|node| !are_many || !lost(node)).count();
        match group.0 {
            0 => [0, 1, 2, 3, 3, 5][eligible.min(5)],
            _ => eligible.min(usize::try_from(self.catalog.replicas).unwrap()),
        }
    }

    fn count(&self, of: impl Fn(&GroupEntry, NodeId) -> bool) -> Vec<usize> {
        let nodes = self.catalog.staying_voters();
        let data = || self.catalog.groups.iter().filter(|(g, _)| g.0 != 0);
        nodes.iter().map(|node| data().filter(|(_, entry)| of(entry, *node)).count()).collect()
    }

    fn held(&self) -> Vec<usize> {
        self.count(|entry, node| entry.replicas.contains(&node))
    }

    fn led(&self) -> Vec<usize> {
        self.count(|entry, node| entry.preferred == node)
    }
}

fn difference(counts: &[usize]) -> usize {
    counts.iter().max().unwrap() - counts.iter().min().unwrap()
}

#[test]
fn new_or_unfinalized_cluster_has_no_moves() {
    let mut cluster = Cluster::new(3, 12, 3);
    assert_eq!(plan(&cluster.catalog, &cluster.facts), []);
    (cluster.catalog.placement, cluster.catalog.finalized_format) = (None, 2);
    cluster.join(4);
    assert_eq!(plan(&cluster.catalog, &cluster.facts), []);
}

#[test]
fn one_node_grows_to_three_to_five_and_shrinks_again() {
    let mut cluster = Cluster::new(1, 12, 1);
    assert_eq!(cluster.catalog.replicas, 3, "the only possible number was not chosen");
    cluster.join(2);
    cluster.join(3);
    cluster.settle();
    assert_eq!((cluster.held(), cluster.led()), (vec![12; 3], vec![4; 3]));
    assert_eq!(cluster.catalog.groups[&GroupId::SYSTEM].replicas.len(), 3);
    cluster.join(4);
    cluster.join(5);
    cluster.settle();
    assert!(
        difference(&cluster.held()) <= 1 && difference(&cluster.led()) <= 1,
        "{:?}",
        cluster.led()
    );
    assert_eq!(cluster.catalog.groups[&GroupId::SYSTEM].replicas.len(), 5);
    for node in [2, 4] {
        cluster.apply_placement(PlacementCommand::RemoveNode { node: NodeId(node) });
        cluster.settle();
        assert_eq!(cluster.catalog.nodes[&NodeId(node)].state, NodeState::Removed);
    }
    assert_eq!((cluster.held(), cluster.led()), (vec![12; 3], vec![4; 3]));
    assert_eq!(cluster.catalog.groups[&GroupId::SYSTEM].replicas.len(), 3);
}

#[test]
fn joining_node_gets_its_share_with_fewest_moves() {
    check_last_node_joins(10, 100);
}

#[test]
#[ignore = "long: plans the moves of 1,000 groups on 30 nodes"]
fn thirtieth_node_gets_its_share_with_fewest_moves() {
    check_last_node_joins(30, 1_000);
}

fn check_last_node_joins(nodes: u64, groups: u64) {
    let mut cluster = Cluster::new(nodes - 1, groups, 3);
    cluster.settle();
    cluster.join(nodes);
    let left = work_left(&cluster.catalog, &cluster.facts);
    assert_eq!(cluster.settle(), left.changes, "the estimate is right");
    let share = 3 * groups / nodes;
    assert!((share - 1..=share).contains(&left.changes), "its share is {share} replicas: {left:?}");
    assert!(difference(&cluster.held()) <= 2 && difference(&cluster.led()) <= 1);
}

#[test]
fn replicas_and_leaders_respect_zones() {
    let mut cluster = Cluster::new(6, 12, 3);
    for node in 1..=6 {
        cluster
            .zone(node, ["north/1", "north/2", "south/1"][usize::try_from(node).unwrap() / 2 % 3]);
    }
    cluster.settle();
    for (group, entry) in &cluster.catalog.groups {
        let zones: BTreeSet<_> = entry.replicas.iter().map(|n| cluster.catalog.zone(*n)).collect();
        assert_eq!(zones.len(), 3, "group {group}");
    }
    cluster.apply_placement(PlacementCommand::Configure {
        replicas: None,
        replace_after_ms: None,
        leader_zone: Some(Some("south".to_owned())),
        copy_bytes_per_s: None,
    });
    cluster.settle();
    for entry in cluster.catalog.groups.values().skip(1) {
        assert_eq!(cluster.catalog.zone(entry.preferred), "south/1");
    }
}

#[test]
fn leaders_follow_writers_with_hysteresis() {
    let mut cluster = Cluster::new(3, 6, 3);
    for (node, zone) in [(1, "a"), (2, "b"), (3, "c")] {
        cluster.zone(node, zone);
    }
    cluster.apply_placement(PlacementCommand::Configure {
        replicas: None,
        replace_after_ms: None,
        leader_zone: Some(Some(tetrarch_model::zone::WRITERS.to_owned())),
        copy_bytes_per_s: None,
    });
    cluster.settle();
    assert_eq!(cluster.led(), [2; 3], "without writes the groups are spread");
    let write = |cluster: &mut Cluster, writes: [u64; 3]| {
        let writers: BTreeMap<_, _> = (1..=3).map(NodeId).zip(writes).collect();
        cluster.facts.writers = (1..=6).map(|group| (GroupId(group), writers.clone())).collect();
        cluster.settle();
        cluster.led()
    };
    assert_eq!(write(&mut cluster, [0, 0, 1_000_000]), [0, 0, 6]);
    assert_eq!(write(&mut cluster, [0, 1_500_000, 1_000_000]), [0, 0, 6]);
    assert_eq!(write(&mut cluster, [0, 2_500_000, 1_000_000]), [0, 6, 0]);
}

#[test]
fn silent_node_is_replaced_if_enough_nodes_remain() {
    for (nodes, is_replaced) in [(3, false), (4, true)] {
        let mut cluster = Cluster::new(nodes, 12, 3);
        cluster.settle();
        cluster.set_silent(2, 60_000);
        assert_eq!(cluster.settle(), 0, "it may come back");
        cluster.set_silent(2, 60 * 60_000);
        cluster.settle();
        assert_eq!(cluster.catalog.groups_on(NodeId(2)).next().is_none(), is_replaced);
        cluster.set_live(2);
        cluster.settle();
        assert!(difference(&cluster.held()) <= 1, "it gets its share when it returns");
    }
}

#[test]
fn a_removal_that_would_cost_copies_is_refused() {
    let mut cluster = Cluster::new(3, 4, 3);
    let remove = CatalogCommand::Placement(PlacementCommand::RemoveNode { node: NodeId(1) });
    let reply = cluster.catalog.apply(&remove);
    let CatalogReply::Refused { reason, .. } = reply else { panic!("{reply:?}") };
    assert!(reason.contains("2 nodes for 3 copies"), "{reason}");
}

#[test]
fn hot_groups_get_different_leaders() {
    let mut cluster = Cluster::new(3, 6, 3);
    // Groups 1 and 4 are led by the same node.
    for group in [1, 4] {
        cluster.facts.groups.insert(GroupId(group), GroupFacts { bytes: 0, load: 900_000 });
    }
    let leader = |cluster: &Cluster, group| cluster.catalog.groups[&GroupId(group)].preferred;
    assert_eq!(leader(&cluster, 1), leader(&cluster, 4));
    cluster.settle();
    assert_ne!(leader(&cluster, 1), leader(&cluster, 4));
    assert_eq!(cluster.settle(), 0);
}

#[test]
fn full_disk_gets_no_replica_and_is_explained() {
    let mut cluster = Cluster::new(2, 4, 3);
    cluster.facts.groups.insert(GroupId(1), GroupFacts { bytes: 8 * GIB, load: 0 });
    cluster.join(3);
    cluster.facts.nodes.get_mut(&NodeId(3)).unwrap().free_bytes = 10 * GIB;
    cluster.settle();
    assert_eq!(cluster.catalog.groups[&GroupId(1)].replicas.len(), 2);
    assert_eq!(cluster.catalog.groups[&GroupId(2)].replicas.len(), 3);
    let explained = explain(&cluster.catalog, &cluster.facts, GroupId(1)).unwrap();
    assert!(explained.next.contains("too little free disk space"), "{explained:?}");
}

#[test]
fn named_replacement_gets_the_missing_replicas() {
    let mut cluster = Cluster::new(3, 12, 3);
    cluster.join(4);
    cluster.settle();
    cluster.apply(&CatalogCommand::Replace { old: NodeId(2), new: NodeId(4) });
    cluster.set_silent(2, 60_000);
    cluster.settle();
    assert_eq!(cluster.catalog.nodes[&NodeId(2)].state, NodeState::Removed);
    assert_eq!(cluster.held(), [12; 3]);
}

/// Something that happens to a cluster.
#[derive(Clone, Debug)]
enum Event {
    Join,
    Remove(usize),
    Die(usize),
    Return(usize),
    Lost(usize),
    Zone(usize, u8),
    Reader(usize, bool),
    Copies(u64),
    Grow(u64, u64),
    /// Some of the planned changes are finished before the next event.
    Finish(usize),
}

fn event() -> impl Strategy<Value = Event> {
    let node = || 0usize..12;
    prop_oneof![
        3 => Just(Event::Join),
        2 => node().prop_map(Event::Remove),
        2 => node().prop_map(Event::Die),
        2 => node().prop_map(Event::Return),
        1 => node().prop_map(Event::Lost),
        1 => (node(), 0u8..4).prop_map(|(node, zone)| Event::Zone(node, zone)),
        1 => (node(), any::<bool>()).prop_map(|(node, reads)| Event::Reader(node, reads)),
        1 => (1u64..=7).prop_map(Event::Copies),
        2 => (1u64..20, 0u64..40).prop_map(|(group, gib)| Event::Grow(group, gib * GIB / 4)),
        4 => (1usize..6).prop_map(Event::Finish),
    ]
}

impl Cluster {
    fn apply_event(&mut self, event: &Event) {
        let nodes: Vec<NodeId> = self.catalog.present_nodes().map(|(node, _)| node).collect();
        let pick = |at: usize| nodes[at % nodes.len()];
        match event {
            Event::Join if nodes.len() < 12 => {
                let next = self.catalog.nodes.keys().last().unwrap().0 + 1;
                self.join(next);
            }
            Event::Remove(at) => {
                // Too few nodes may be left.
                let command = PlacementCommand::RemoveNode { node: pick(*at) };
                self.catalog.apply(&CatalogCommand::Placement(command));
            }
            Event::Die(at) => self.set_silent(pick(*at).0, 1_000),
            Event::Return(at) => self.set_live(pick(*at).0),
            Event::Lost(at) => self.set_silent(pick(*at).0, 60 * 60_000),
            Event::Zone(at, zone) => self.zone(pick(*at).0, &format!("z{}/{zone}", zone % 2)),
            Event::Reader(at, is_reader) => {
                let attributes = NodeAttributes { zone: String::new(), is_reader: *is_reader };
                let command = PlacementCommand::DescribeNode { node: pick(*at), attributes };
                self.catalog.apply(&CatalogCommand::Placement(command));
            }
            Event::Copies(replicas) => self.apply_placement(PlacementCommand::Configure {
                replicas: Some(*replicas),
                replace_after_ms: None,
                leader_zone: None,
                copy_bytes_per_s: None,
            }),
            Event::Grow(group, bytes) => {
                let facts = GroupFacts { bytes: *bytes, load: *bytes / GIB * 100_000 };
                self.facts.groups.insert(GroupId(*group), facts);
            }
            Event::Finish(count) => {
                for action in plan(&self.catalog, &self.facts) {
                    self.apply_placement(action.command());
                }
                for (group, change) in self.finishable().into_iter().take(*count) {
                    self.apply_placement(PlacementCommand::FinishChange { group, change });
                }
            }
            Event::Join => {}
        }
        assert_eq!(self.catalog.check(), Ok(()), "after {event:?}");
    }
}

fn check_convergence(founders: u64, groups: u64, events: &[Event]) -> Result<(), TestCaseError> {
    let mut cluster = Cluster::new(founders, groups, founders.min(3));
    for event in events {
        cluster.apply_event(event);
    }
    cluster.settle();
    // Every node answers again: now nothing excuses a missing copy.
    let present: Vec<NodeId> = cluster.catalog.present_nodes().map(|(node, _)| node).collect();
    for node in present {
        cluster.set_live(node.0);
    }
    cluster.settle();
    let eligible = cluster.catalog.staying_voters();
    prop_assume!(!eligible.is_empty());
    let wanted = usize::try_from(cluster.catalog.replicas).unwrap().min(eligible.len());
    for (group, entry) in &cluster.catalog.groups {
        if group.0 != 0 {
            prop_assert_eq!(entry.replicas.len(), wanted, "copies of group {}", group);
        }
        prop_assert!(entry.replicas.iter().all(|node| eligible.contains(node)));
        prop_assert!(entry.replicas.contains(&entry.preferred));
    }
    let is_even = cluster.facts.groups.values().all(|facts| facts.bytes == 0);
    if is_even && eligible.iter().all(|node| cluster.catalog.zone(*node).is_empty()) {
        prop_assert!(difference(&cluster.held()) <= 1, "{:?}", cluster.held());
        prop_assert!(difference(&cluster.led()) <= 1, "{:?}", cluster.led());
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn plans_converge_after_random_events(
        founders in 1u64..6,
        groups in 1u64..20,
        events in prop::collection::vec(event(), 0..40),
    ) {
        check_convergence(founders, groups, &events)?;
    }
}

proptest! {
    #[test]
    #[ignore = "long: checks the plans after 256 sequences of events"]
    fn plans_converge_after_many_random_events(
        founders in 1u64..6,
        groups in 1u64..20,
        events in prop::collection::vec(event(), 0..40),
    ) {
        check_convergence(founders, groups, &events)?;
    }
}
