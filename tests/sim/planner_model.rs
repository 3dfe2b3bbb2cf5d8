//! The planner alone with 30 nodes and 1,000 groups, and a model of the time that a transfer takes.
//!
//! Why it exists: the network of the simulation has no bandwidth, and whole nodes with 1,000 large
//! groups do not fit into a test. Here a change takes the bytes of its group divided by a rate, and
//! everything else takes no time.

use std::collections::BTreeMap;
use std::time::Duration;

use tetrarch::model::{ClusterId, GroupId, Incarnation, NodeId};
use tetrarch::placement::limits::{CHANGES_MAX, REPLACE_AFTER_MS_DEFAULT};
use tetrarch::placement::{
    CATALOG_FORMAT, Catalog, CatalogCommand, CatalogReply, ClusterFacts, GroupFacts, NodeFacts,
    PlacementCommand, ReplicaChange, plan,
};

const MIB: u64 = 1 << 20;

/// The bytes of a replica that arrive in a second.
const RATE: u64 = 100 * MIB;

struct Model {
    catalog: Catalog,
    facts: ClusterFacts,
    now: Duration,
    /// When each planned change ends.
    ends: BTreeMap<GroupId, Duration>,
}

/// What a cluster did until it was at rest.
struct Work {
    took: Duration,
    changes: u64,
    bytes: u64,
}

impl Model {
    fn new(nodes: u64, groups: u64, bytes: impl Fn(u64) -> u64) -> Self {
        let founders = (1..=nodes).map(|n| (NodeId(n), format!("node-{n}:1"), Incarnation(n)));
        let sizes =
            (1..=groups).map(|group| (GroupId(group), GroupFacts { bytes: bytes(group), load: 0 }));
        let facts = ClusterFacts { groups: sizes.collect(), ..ClusterFacts::default() };
        let (catalog, ends) = (Catalog::unfounded(), BTreeMap::new());
        let mut model = Self { catalog, facts, now: Duration::ZERO, ends };
        model.apply(&CatalogCommand::Found {
            cluster: ClusterId(1),
            nodes: founders.collect(),
            groups,
            replicas: 3,
        });
        model.apply(&CatalogCommand::Finalize { format: CATALOG_FORMAT });
        for node in 1..=nodes {
            model.answers(node);
        }
        model
    }

    fn apply(&mut self, command: &CatalogCommand) {
        let reply = self.catalog.apply(command);
        assert!(!matches!(reply, CatalogReply::Refused { .. }), "{command:?}: {reply:?}");
    }

    fn answers(&mut self, node: u64) {
        let facts = NodeFacts {
            stable_ms: 60_000,
            silent_ms: 0,
            free_bytes: u64::MAX,
            has_handed_over: true,
        };
        self.facts.nodes.insert(NodeId(node), facts);
    }

    fn join(&mut self, node: u64) {
        let (address, incarnation) = (format!("node-{node}:1"), Incarnation(node));
        self.apply(&CatalogCommand::AddNode { node: NodeId(node), address, incarnation });
        self.answers(node);
    }

    fn die(&mut self, node: u64) {
        let facts = NodeFacts { silent_ms: REPLACE_AFTER_MS_DEFAULT, ..NodeFacts::default() };
        self.facts.nodes.insert(NodeId(node), facts);
    }

    fn planned(&self) -> BTreeMap<GroupId, ReplicaChange> {
        self.catalog.placement.as_ref().map(|p| p.changes.clone()).unwrap_or_default()
    }

    /// Executes plans until there are none; each group always keeps two live copies.
    fn settle(&mut self) -> Work {
        let (begin, mut changes, mut bytes) = (self.now, 0, 0);
        loop {
            for action in plan(&self.catalog, &self.facts) {
                self.apply(&CatalogCommand::Placement(action.command()));
            }
            let planned = self.planned();
            assert!(planned.len() <= CHANGES_MAX, "{planned:?}");
            for (group, change) in &planned {
                let copied = if change.add.is_some() { self.facts.bytes(*group) } else { 0 };
                let end = self.now + Duration::from_millis(copied * 1000 / RATE);
                self.ends.entry(*group).or_insert(end);
            }
            let Some((end, group)) = self.ends.iter().map(|(group, end)| (*end, *group)).min()
            else {
                return Work { took: self.now - begin, changes, bytes };
            };
            self.now = end;
            self.ends.remove(&group);
            let change = planned[&group];
            changes += 1;
            bytes += if change.add.is_some() { self.facts.bytes(group) } else { 0 };
            let finish = PlacementCommand::FinishChange { group, change };
            self.apply(&CatalogCommand::Placement(finish));
            let replicas = &self.catalog.groups[&group].replicas;
            let live = replicas.iter().filter(|node| self.facts.silent_ms(**node) == 0);
            assert!(live.count() >= 2, "group {group} has {replicas:?} after {change:?}");
        }
    }

    /// Returns the number of data groups on each node.
    fn held(&self) -> Vec<usize> {
        let nodes = self.catalog.nodes.keys();
        let of = |node: &NodeId| self.catalog.groups_on(*node).filter(|group| group.0 != 0).count();
        nodes.map(of).collect()
    }
}

impl Work {
    fn print(&self, what: &str, least: u64) {
        println!(
            "{what}: at rest after {:.0?}, {} replicas moved ({least} at least), {} GiB",
            self.took,
            self.changes,
            self.bytes / (1024 * MIB)
        );
    }
}

/// Lets a node join 29 others, and another one die for good; returns what was done for each, with the
/// number of replicas on the dead node.
fn grow_and_repair(what: &str, groups: u64, bytes: impl Fn(u64) -> u64) -> (Work, Work, u64) {
    let mut model = Model::new(29, groups, bytes);
    model.settle().print(&format!("{what}, 29 nodes founded"), 0);
    model.join(30);
    let joined = model.settle();
    joined.print(&format!("{what}, node 30 joins"), groups * 3 / 30);
    let dead = model.held()[6] as u64;
    model.die(7);
    let died = model.settle();
    died.print(&format!("{what}, node 7 is replaced"), dead);
    let held = model.held();
    assert_eq!(held[6], 0, "node 7 is dead");
    println!("replicas on each node: {held:?}");
    (joined, died, dead)
}

/// Checks that a join and a replacement move no more replicas than they must.
fn check_equal_groups(groups: u64) {
    let (joined, died, dead) =
        grow_and_repair(&format!("{groups} groups of 1 GiB"), groups, |_| 1024 * MIB);
    let share = groups * 3 / 30;
    assert!((share - 1..=share).contains(&joined.changes), "a node's share is {share} replicas");
    assert!((dead..=dead + 2).contains(&died.changes), "the dead node held {dead}");
}

#[test]
fn planner_moves_the_minimum_of_200_groups() {
    check_equal_groups(200);
}

#[test]
#[ignore = "long: plans a join and a replacement for 1,000 groups"]
fn planner_moves_the_minimum_of_1000_groups() {
    check_equal_groups(1_000);
}

#[test]
fn planner_moves_few_bytes_of_unequal_groups() {
    let size = |group: u64| (64 * MIB) << (group * 7 % 13 / 2);
    let share = (1..=300).map(size).sum::<u64>() * 3 / 30;
    let (joined, died, _) = grow_and_repair("300 groups of 64 MiB to 4 GiB", 300, size);
    assert!(joined.bytes <= share, "{} bytes, and a share is {share}", joined.bytes);
    // What the dead node held goes to the nodes that have least at that moment, and a few replicas
    // have to follow for balance: 1.3 shares in all.
    assert!(died.bytes <= share * 4 / 3, "{} bytes, and a share is {share}", died.bytes);
}
