//! Tests of the plans: whatever joins, leaves, dies and returns, they come to rest with every rule
//! kept.

mod drain;
mod homes;
mod load;
mod optimum;
mod random;
mod stalls;
mod zones;

use super::estimate::{is_spare, work_left};
use super::explain::{explain_with_leader as explain, obstacles};
use super::*;
use crate::limits::NODE_GONE_MS;
use crate::{CATALOG_FORMAT, CatalogCommand, CatalogReply, NodeAttributes, NodeState};
use tetrarch_model::{ClusterId, Incarnation};

const GIB: u64 = 1024 * 1024 * 1024;

/// A silence after which a node is lost.
const LOST_MS: u64 = 60 * 60_000;

/// A cluster without processes: changes happen at once.
struct Cluster {
    catalog: Catalog,
    facts: ClusterFacts,
    /// The groups whose planned change has committed its voters, and cannot be undone.
    committed: BTreeSet<GroupId>,
}

impl Cluster {
    fn new(nodes: u64, groups: u64, replicas: u64) -> Self {
        let (catalog, facts) = (Catalog::unfounded(), ClusterFacts::default());
        let mut cluster = Self { catalog, facts, committed: BTreeSet::new() };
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

    /// Founds a cluster with one node for each of the zones, which spaces separate.
    fn in_zones(zones: &str, groups: u64, replicas: u64) -> Self {
        let mut cluster = Self::new(zones.split(' ').count() as u64, groups, replicas);
        for (node, zone) in (1..).zip(zones.split(' ')) {
            cluster.zone(node, zone);
        }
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

    fn set_leader_zone(&mut self, zone: &str) {
        self.apply_placement(PlacementCommand::Configure {
            replicas: None,
            replace_after_ms: None,
            leader_zone: Some(Some(zone.to_owned())),
            copy_bytes_per_s: None,
        });
    }

    fn is_live(&self, node: NodeId) -> bool {
        self.facts.silent_ms(node) == 0
    }

    fn voters(&self, group: GroupId) -> BTreeSet<NodeId> {
        self.catalog.groups[&group].replicas.iter().copied().collect()
    }

    fn live_copies(&self, group: GroupId) -> usize {
        self.voters(group).into_iter().filter(|node| self.is_live(*node)).count()
    }

    fn is_majority_live(&self, voters: &BTreeSet<NodeId>) -> bool {
        2 * voters.iter().filter(|node| self.is_live(**node)).count() > voters.len()
    }

    fn planned(&self) -> BTreeMap<GroupId, ReplicaChange> {
        self.catalog.placement.as_ref().unwrap().changes.clone()
    }

    /// Returns what `explain` says happens next to a group that its preferred node leads.
    fn next(&self, group: GroupId) -> String {
        let leader = self.catalog.groups[&group].preferred;
        explain(&self.catalog, &self.facts, group, Some(leader)).unwrap().next
    }

    /// Records one plan in the catalog; returns whether it had an action.
    fn record_plan(&mut self) -> bool {
        let actions = plan(&self.catalog, &self.facts);
        for action in &actions {
            // A crashed driver repeats what it has done.
            self.apply_placement(action.clone().command());
            self.apply_placement(action.clone().command());
            if let Action::Change { change, .. } = action {
                assert!(!change.add.is_some_and(|node| self.catalog.is_reader(node)), "{action:?}");
            }
        }
        if actions.iter().any(|action| matches!(action, Action::Change { .. })) {
            let copies = |(group, change): &(GroupId, ReplicaChange)| {
                !change.is_cancelled && !self.committed.contains(group)
            };
            assert!(self.finishable().into_iter().filter(copies).count() <= CHANGES_MAX);
        }
        !actions.is_empty()
    }

    /// Executes plans until nothing more is planned or can end; returns the number of changes.
    fn settle(&mut self) -> u64 {
        let mut changes = 0;
        for _ in 0..10_000 {
            let has_acted = self.record_plan();
            if let Some((group, change)) = self.finishable().into_iter().next() {
                self.finish(group, change);
                changes += 1;
            } else if !has_acted && !self.prolong_silences() {
                return changes;
            }
        }
        panic!("the plans do not come to rest: {:?}", plan(&self.catalog, &self.facts));
    }

    /// Lets time pass until all silent nodes count as gone; returns whether one did not yet.
    fn prolong_silences(&mut self) -> bool {
        let nodes = self.facts.nodes.values_mut();
        let recent: Vec<_> = nodes.filter(|n| (1..NODE_GONE_MS).contains(&n.silent_ms)).collect();
        let has_recent = !recent.is_empty();
        for node in recent {
            node.silent_ms += NODE_GONE_MS / 3;
        }
        has_recent
    }

    /// Returns the planned changes that can end: a silent node neither catches up nor votes.
    fn finishable(&self) -> Vec<(GroupId, ReplicaChange)> {
        let can_end = |(group, change): &(GroupId, ReplicaChange)| {
            let made = ReplicaChange::new(change.add, change.remove);
            let after = made.voters_after(&self.catalog.groups[group].replicas);
            if self.committed.contains(group) {
                return self.is_majority_live(&after);
            }
            let can_commit =
                change.add.is_none_or(|node| self.is_live(node)) && self.is_majority_live(&after);
            self.is_majority_live(&self.voters(*group)) && (change.is_cancelled || can_commit)
        };
        self.planned().into_iter().filter(can_end).collect()
    }

    /// Ends a change as the leader of its group does.
    fn finish(&mut self, group: GroupId, mut change: ReplicaChange) {
        let is_committed = self.committed.remove(&group);
        if is_committed {
            change.is_cancelled = false;
            self.catalog.placement.as_mut().unwrap().changes.insert(group, change);
        }
        let before = self.live_copies(group);
        self.apply_placement(PlacementCommand::FinishChange { group, change });
        let copies = if group.0 == 0 { 3 } else { usize::try_from(self.catalog.replicas).unwrap() };
        let needed = before.min(copies).min(self.catalog.staying_voters().len());
        assert!(is_committed || self.live_copies(group) >= needed, "group {group}: {change:?}");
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
    cluster.catalog.own_members_from = None;
    cluster.join(4);
    assert_eq!(plan(&cluster.catalog, &cluster.facts), []);
}

#[test]
fn one_node_grows_to_three_to_five_and_shrinks_again() {
    let mut cluster = Cluster::new(1, 12, 3);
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
    cluster.set_leader_zone("south");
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
    cluster.set_leader_zone(tetrarch_model::zone::WRITERS);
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
        cluster.set_silent(2, LOST_MS);
        cluster.settle();
        assert_eq!(cluster.catalog.groups_on(NodeId(2)).next().is_none(), is_replaced);
        cluster.set_live(2);
        cluster.settle();
        assert!(difference(&cluster.held()) <= 1, "it gets its share when it returns");
    }
}

#[test]
fn diverged_group_moves_only_on_request() {
    let mut cluster = Cluster::new(3, 6, 3);
    cluster.facts.diverged.insert(GroupId(1));
    cluster.join(4);
    assert_eq!(cluster.settle(), 0, "nothing is rebalanced");
    cluster.set_silent(2, LOST_MS);
    cluster.settle();
    assert!(cluster.voters(GroupId(1)).contains(&NodeId(2)));
    assert!(!cluster.voters(GroupId(2)).contains(&NodeId(2)), "other groups are repaired");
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
fn refusal_of_a_removal_advises_no_single_copy() {
    let mut cluster = Cluster::new(2, 4, 3);
    let remove = CatalogCommand::Placement(PlacementCommand::RemoveNode { node: NodeId(1) });
    let reply = cluster.catalog.apply(&remove);
    let CatalogReply::Refused { reason, .. } = reply else { panic!("{reply:?}") };
    assert!(reason.ends_with("a single copy; add a node first"), "{reason}");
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
fn replica_needs_space_for_its_history() {
    let mut cluster = Cluster::new(2, 4, 3);
    cluster.facts.history_bytes.insert(GroupId(1), 8 * GIB);
    cluster.join(3);
    cluster.facts.nodes.get_mut(&NodeId(3)).unwrap().free_bytes = 10 * GIB;
    cluster.settle();
    assert_eq!([1, 2].map(|id| cluster.catalog.groups[&GroupId(id)].replicas.len()), [2, 3]);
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
    assert_eq!(
        cluster.next(GroupId(1)),
        "it lacks a copy, since node 3 has too little free disk space"
    );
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

#[test]
fn node_is_spare_only_if_no_group_needs_it() {
    for (groups, is_needed) in [(1, false), (2, true)] {
        let mut cluster = Cluster::new(3, groups, 3);
        let is_spare = |cluster: &Cluster| is_spare(&cluster.catalog, &cluster.facts, NodeId(4));
        cluster.join(4);
        cluster.facts.nodes.get_mut(&NodeId(4)).unwrap().stable_ms = NODE_STABLE_MS - 1;
        assert!(!is_spare(&cluster), "it can still be named as a replacement");
        cluster.set_live(4);
        assert_eq!(is_spare(&cluster), !is_needed);
        cluster.record_plan();
        assert_eq!(is_spare(&cluster), !is_needed);
        cluster.settle();
        assert_eq!(is_spare(&cluster), !is_needed);
    }
}
