//! Chooses which node should lead each group.
//!
//! A node leads what prefers it. Leaderships move along a path of nodes: a node that leads too much
//! gives a group to a neighbour, which may give another one on. So every node gets its share, also
//! one that has no group in common with the node that leads too much.
//!
//! The shared groups and the homes are balanced apart, so that every node leads a part of the shared groups, however
//! many homes its region has.
//!
//! Load comes first, and the number of groups second. Promises: a move for load lowers the sum of the
//! squares of the nodes' loads, and a move for number does not raise it, so the moves come to an end.
//! A move for load needs a margin, so that loads that vary a little do not move a group back.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Action, Planner, WRITE_COST_US};
use crate::catalog::GroupEntry;
use tetrarch_model::zone::{WRITERS, is_in_zone, leading_parts};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::CollectBTree;

/// Below this load, that of 100 writes a second, a group counts as idle.
const IDLE_LOAD: u64 = 100 * WRITE_COST_US;

/// From this load on a group moves for its load. It is far above [`IDLE_LOAD`], so that a group does
/// not move away as a busy one and back as an idle one.
const BUSY_LOAD: u64 = 3 * IDLE_LOAD;

/// A node that takes load ends with at most this percentage of the load that the giving node had.
const RELIEF_PERCENT: u128 = 75;

/// Below this number of writes in 1,000 seconds it does not matter where they come from.
const WRITES_MIN: u64 = 10_000;

/// Most leaderships that one plan moves.
const LEADERS_MAX: usize = 64;

/// The preferred leaders, while they are being balanced.
struct Leaderships<'a> {
    planner: &'a Planner<'a>,
    preferred: BTreeMap<GroupId, NodeId>,
    /// What each node should lead.
    led: BTreeMap<NodeId, Led>,
}

/// The groups that a node leads.
#[derive(Clone, Copy, Debug, Default)]
struct Led {
    load: u128,
    groups: u128,
}

/// What a move evens out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
    Load,
    Number,
}

impl Led {
    /// Returns the key by which nodes are compared.
    const fn key(self, goal: Goal) -> (u128, u128) {
        match goal {
            Goal::Load => (self.load, self.groups),
            Goal::Number => (self.groups, self.load),
        }
    }

    /// Returns whether a node has so much less than another one that it may take a group from it.
    const fn is_below(self, other: Self, goal: Goal) -> bool {
        match goal {
            Goal::Load => other.is_relieved_by(self.load + BUSY_LOAD as u128),
            Goal::Number => self.groups + 1 < other.groups,
        }
    }

    /// Returns whether a load is clearly less than that of this node.
    const fn is_relieved_by(self, load: u128) -> bool {
        100 * load <= RELIEF_PERCENT * self.load
    }
}

impl Planner<'_> {
    /// Returns the preferred leaders that should change now, if there are any.
    pub(super) fn leaders(&self) -> Option<Action> {
        let shared = Leaderships::balanced(self, &self.catalog.shared_groups());
        let homes: Vec<GroupId> = self.catalog.homes.values().map(|home| home.group).collect();
        let mut leaders = shared.moved();
        leaders.extend(Leaderships::balanced(self, &homes).moved());
        leaders.extend(shared.unbalanced_moves());
        (!leaders.is_empty()).then_some(Action::Prefer { leaders })
    }

    /// Returns the nodes that may lead a group: those that are not drained, and of them those in the leader zone.
    /// A condition that no replica meets is left out.
    pub(super) fn candidates(&self, group: GroupId, entry: &GroupEntry) -> Vec<NodeId> {
        let settings = self.catalog.placement.as_ref().map(|placement| &placement.settings);
        let wanted = match settings.and_then(|settings| settings.leader_zone.as_deref()) {
            Some(WRITERS) => self.writers_zone(group, entry),
            wanted => wanted,
        };
        let eligible = entry.replicas.iter().copied().filter(|node| self.eligible.contains(node));
        let (near, far): (Vec<_>, Vec<_>) =
            self.catalog.undrained_or_all(eligible).into_iter().partition(|node| {
                wanted.is_none_or(|zone| is_in_zone(self.catalog.zone(*node), zone))
            });
        if near.is_empty() { far } else { near }
    }

    /// Returns the narrowest zone with a replica from which clearly most writes of a group come: first the region,
    /// then a zone in it, and so on.
    fn writers_zone(&self, group: GroupId, entry: &GroupEntry) -> Option<&str> {
        let writers = self.facts.writers.get(&group)?;
        let mut chosen = None;
        for parts in 1.. {
            match self.writers_zone_within(writers, entry, chosen, parts) {
                Some(zone) if chosen != Some(zone) => chosen = Some(zone),
                _ => break,
            }
        }
        chosen
    }

    /// Makes that choice among the zones of so many parts that lie in `outer`.
    fn writers_zone_within(
        &self,
        writers: &BTreeMap<NodeId, u64>,
        entry: &GroupEntry,
        outer: Option<&str>,
        parts: usize,
    ) -> Option<&str> {
        let zone_of = |node: NodeId| leading_parts(self.catalog.zone(node), parts);
        let mut zones: BTreeMap<&str, u64> = BTreeMap::new();
        for (node, writes) in writers {
            *zones.entry(zone_of(*node)).or_default() += writes;
        }
        zones.retain(|zone, _| outer.is_none_or(|outer| is_in_zone(zone, outer)));
        let has_replica = |zone: &str| entry.replicas.iter().any(|node| zone_of(*node) == zone);
        let (zone, writes) = zones
            .iter()
            .filter(|(zone, _)| has_replica(zone))
            .max_by_key(|(zone, writes)| (**writes, Reverse(**zone)))?;
        let now = zone_of(entry.preferred);
        let near = zones.get(now).copied().unwrap_or(0);
        // A leader moves only for many more writes, and stays until there are hardly any near it.
        if *writes >= WRITES_MIN.max(2 * near) {
            return Some(*zone);
        }
        (near >= WRITES_MIN / 10).then_some(now)
    }
}

impl<'a> Leaderships<'a> {
    /// Returns the leaders that these groups should get next.
    fn balanced(planner: &'a Planner<'a>, groups: &[GroupId]) -> Self {
        let led = planner.eligible.iter().map(|node| (*node, Led::default())).collect_btree();
        let mut leaderships = Self { planner, preferred: BTreeMap::new(), led };
        for group in groups {
            if let Some(entry) = planner.catalog.groups.get(group) {
                leaderships.set(*group, entry.preferred);
            }
        }
        leaderships.correct();
        while leaderships.moved().len() < LEADERS_MAX
            && (leaderships.balance(Goal::Load) || leaderships.balance(Goal::Number))
        {}
        leaderships
    }

    fn load(&self, group: GroupId) -> u128 {
        let load = self.planner.facts.load(group);
        if load < IDLE_LOAD { 0 } else { u128::from(load) }
    }

    fn led(&self, node: NodeId) -> Led {
        self.led.get(&node).copied().unwrap_or_default()
    }

    fn set(&mut self, group: GroupId, to: NodeId) {
        let load = self.load(group);
        if let Some(from) = self.preferred.insert(group, to)
            && let Some(led) = self.led.get_mut(&from)
        {
            *led = Led { load: led.load - load, groups: led.groups - 1 };
        }
        if let Some(led) = self.led.get_mut(&to) {
            *led = Led { load: led.load + load, groups: led.groups + 1 };
        }
    }

    /// Gives groups whose leader leaves, is drained, or is outside the leader zone, to another node.
    fn correct(&mut self) {
        for (group, entry) in &self.planner.catalog.groups {
            if self.preferred.contains_key(group)
                && let Some(to) = self.successor(*group, entry)
            {
                self.set(*group, to);
            }
        }
    }

    /// Returns the moves of the system group and of retired groups. They are no part of a node's share, and move
    /// only off a drained node.
    fn unbalanced_moves(&self) -> impl Iterator<Item = (GroupId, NodeId)> {
        let catalog = self.planner.catalog;
        let unbalanced = catalog
            .placed()
            .filter(|(group, _)| *group == GroupId::SYSTEM || self.planner.is_retired(*group));
        unbalanced
            .filter(move |(_, entry)| catalog.is_drained(entry.preferred))
            .filter_map(|(group, entry)| Some((group, self.successor(group, entry)?)))
    }

    /// Returns the node that should lead a group if its preferred leader may not.
    fn successor(&self, group: GroupId, entry: &GroupEntry) -> Option<NodeId> {
        let candidates = self.planner.candidates(group, entry);
        if candidates.contains(&entry.preferred) {
            return None;
        }
        let fit = candidates.into_iter().filter(|node| self.planner.targets.contains(node));
        let goal = if self.load(group) > 0 { Goal::Load } else { Goal::Number };
        fit.min_by_key(|node| (self.led(*node).key(goal), *node))
    }

    /// Moves leaderships along one path; returns whether there was one.
    fn balance(&mut self, goal: Goal) -> bool {
        let mut nodes: Vec<NodeId> = self.led.keys().copied().collect();
        nodes.sort_by_key(|node| (Reverse(self.led(*node).key(goal)), *node));
        let Some(path) = nodes.into_iter().find_map(|from| self.path(from, goal)) else {
            return false;
        };
        for (group, to) in path {
            self.set(group, to);
        }
        true
    }

    /// Returns the shortest path of moves that takes a group from a node and evens out the cluster.
    fn path(&self, from: NodeId, goal: Goal) -> Option<Vec<(GroupId, NodeId)>> {
        let is_below = |to: NodeId| self.led(to).is_below(self.led(from), goal);
        if !self.planner.targets.iter().any(|to| is_below(*to)) {
            return None;
        }
        let mut found: BTreeMap<NodeId, (GroupId, NodeId)> = BTreeMap::new();
        let mut seen = BTreeSet::from([from]);
        let mut next = VecDeque::from([from]);
        while let Some(node) = next.pop_front() {
            for (group, to) in self.moves_from(node, goal) {
                if !seen.insert(to) {
                    continue;
                }
                found.insert(to, (group, node));
                next.push_back(to);
                if !is_below(to) {
                    continue;
                }
                let path = path_to(&found, from, to);
                if self.is_improvement(from, &path, goal) {
                    return Some(path);
                }
            }
        }
        None
    }

    /// Returns the leaderships that a node can give away now, the lightest first.
    fn moves_from(&self, node: NodeId, goal: Goal) -> Vec<(GroupId, NodeId)> {
        let led = self.preferred.iter().filter(|(_, leader)| **leader == node);
        let mut moves: Vec<(GroupId, NodeId)> = led
            .filter(|(group, _)| !self.planner.changes.contains_key(group))
            .filter(|(group, _)| goal == Goal::Number || self.load(**group) >= BUSY_LOAD.into())
            .flat_map(|(group, _)| {
                let entry = self.planner.catalog.groups.get(group);
                let candidates = entry.map(|entry| self.planner.candidates(*group, entry));
                candidates.into_iter().flatten().map(|to| (*group, to))
            })
            .filter(|(_, to)| *to != node && self.planner.targets.contains(to))
            .collect();
        moves.sort_by_key(|(group, to)| (self.led(*to).key(goal), self.load(*group), *group, *to));
        moves
    }

    /// Returns whether the loads after a path allow it.
    fn is_improvement(&self, from: NodeId, path: &[(GroupId, NodeId)], goal: Goal) -> bool {
        let loads = || path.iter().map(|(group, _)| self.load(*group));
        let nodes = std::iter::once(from).chain(path.iter().map(|(_, to)| *to));
        let moved = std::iter::once(0).chain(loads()).zip(loads().chain([0]));
        let (mut before, mut after, mut is_relief) = (0_u128, 0_u128, true);
        for (node, (taken, given)) in nodes.zip(moved) {
            let old = self.led(node).load;
            let new = old + taken - given;
            before = before.saturating_add(old.saturating_mul(old));
            after = after.saturating_add(new.saturating_mul(new));
            is_relief &= new <= old || self.led(from).is_relieved_by(new);
        }
        match goal {
            Goal::Load => is_relief && after < before,
            Goal::Number => after <= before,
        }
    }

    /// Returns the groups whose preferred leader is another than in the catalog.
    fn moved(&self) -> Vec<(GroupId, NodeId)> {
        let groups = &self.planner.catalog.groups;
        let is_new = |group: &GroupId, node: &NodeId| {
            groups.get(group).is_some_and(|entry| entry.preferred != *node)
        };
        let all = self.preferred.iter().filter(|(group, node)| is_new(group, node));
        all.map(|(group, node)| (*group, *node)).collect()
    }
}

/// Returns the moves from `from` to `to`, in order.
fn path_to(
    found: &BTreeMap<NodeId, (GroupId, NodeId)>,
    from: NodeId,
    to: NodeId,
) -> Vec<(GroupId, NodeId)> {
    let (mut path, mut at) = (Vec::new(), to);
    while at != from {
        let Some((group, before)) = found.get(&at) else { break };
        path.push((*group, at));
        at = *before;
    }
    path.reverse();
    path
}
