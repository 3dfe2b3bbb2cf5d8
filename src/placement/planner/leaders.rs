//! Chooses which node should lead each group.
//!
//! A node leads what prefers it. Leaderships move along a path of nodes: a node that leads too much
//! gives a group to a neighbour, which may give another one on. So every node gets its share, also
//! one that has no group in common with the node that leads too much.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Action, HYSTERESIS, Planner, UNIT, scaled};
use crate::catalog::GroupEntry;
use tetrarch_model::zone::{WRITERS, is_in_zone};
use tetrarch_model::{GroupId, NodeId};

/// Below this average load, in microseconds of processor time a second, groups are balanced by
/// number alone.
const LOAD_SCALE_MIN: u64 = 20_000;

/// Below this number of writes in 1,000 seconds it does not matter where they come from.
const WRITES_MIN: u64 = 10_000;

/// Most leaderships that one plan moves.
const LEADERS_MAX: usize = 64;

/// The preferred leaders, while they are being balanced.
struct Leaderships<'a> {
    planner: &'a Planner<'a>,
    load_scale: u64,
    preferred: BTreeMap<GroupId, NodeId>,
    /// The weight of the groups that each node should lead.
    weights: BTreeMap<NodeId, u64>,
}

impl Planner<'_> {
    /// Returns the preferred leaders that should change now, if there are any.
    pub(super) fn leaders(&self) -> Option<Action> {
        let mut leaderships = Leaderships::new(self);
        leaderships.correct();
        while leaderships.moved().len() < LEADERS_MAX && leaderships.balance() {}
        let leaders = leaderships.moved();
        (!leaders.is_empty()).then_some(Action::Prefer { leaders })
    }

    /// Returns the nodes that may lead a group: those in the leader zone, if one has a replica.
    pub(super) fn candidates(&self, group: GroupId, entry: &GroupEntry) -> Vec<NodeId> {
        let settings = self.catalog.placement.as_ref().map(|placement| &placement.settings);
        let wanted = match settings.and_then(|settings| settings.leader_zone.as_deref()) {
            Some(WRITERS) => self.writers_zone(group, entry),
            wanted => wanted,
        };
        let eligible = entry.replicas.iter().copied().filter(|node| self.eligible.contains(node));
        let (near, far): (Vec<_>, Vec<_>) = eligible
            .partition(|node| wanted.is_none_or(|zone| is_in_zone(self.catalog.zone(*node), zone)));
        if near.is_empty() { far } else { near }
    }

    /// Returns the zone with a replica from which clearly most writes of a group come.
    fn writers_zone(&self, group: GroupId, entry: &GroupEntry) -> Option<&str> {
        let writers = self.facts.writers.get(&group)?;
        let mut zones: BTreeMap<&str, u64> = BTreeMap::new();
        for (node, writes) in writers {
            *zones.entry(self.catalog.zone(*node)).or_default() += writes;
        }
        let has_replica =
            |zone: &str| entry.replicas.iter().any(|node| self.catalog.zone(*node) == zone);
        let (zone, writes) = zones
            .iter()
            .filter(|(zone, _)| has_replica(zone))
            .max_by_key(|(zone, writes)| (**writes, Reverse(**zone)))?;
        let now = self.catalog.zone(entry.preferred);
        let near = zones.get(now).copied().unwrap_or(0);
        // A leader moves only for many more writes, and stays until there are hardly any near it.
        if *writes >= WRITES_MIN.max(2 * near) {
            return Some(*zone);
        }
        (near >= WRITES_MIN / 10).then_some(now)
    }
}

impl<'a> Leaderships<'a> {
    fn new(planner: &'a Planner<'a>) -> Self {
        let groups = planner.catalog.groups.iter();
        let data: Vec<_> = groups.filter(|(group, _)| **group != GroupId::SYSTEM).collect();
        let load: u64 = data.iter().map(|(group, _)| planner.facts.load(**group)).sum();
        let count = u64::try_from(data.len()).unwrap_or(u64::MAX).max(1);
        let preferred: BTreeMap<_, _> =
            data.into_iter().map(|(group, entry)| (*group, entry.preferred)).collect();
        let mut leaderships = Self {
            planner,
            load_scale: (load / count).max(LOAD_SCALE_MIN),
            weights: planner.eligible.iter().map(|node| (*node, 0)).collect(),
            preferred,
        };
        for (group, node) in leaderships.preferred.clone() {
            leaderships.add(node, leaderships.weight(group));
        }
        leaderships
    }

    fn weight(&self, group: GroupId) -> u64 {
        UNIT + scaled(self.planner.facts.load(group), self.load_scale)
    }

    fn add(&mut self, node: NodeId, weight: u64) {
        if let Some(led) = self.weights.get_mut(&node) {
            *led += weight;
        }
    }

    fn led(&self, node: NodeId) -> u64 {
        self.weights.get(&node).copied().unwrap_or(0)
    }

    fn set(&mut self, group: GroupId, to: NodeId) {
        let weight = self.weight(group);
        if let Some(from) = self.preferred.insert(group, to)
            && let Some(led) = self.weights.get_mut(&from)
        {
            *led = led.saturating_sub(weight);
        }
        self.add(to, weight);
    }

    /// Gives groups whose leader leaves, or is outside the leader zone, to another node.
    fn correct(&mut self) {
        for (group, entry) in &self.planner.catalog.groups {
            let candidates = self.planner.candidates(*group, entry);
            let preferred = self.preferred.get(group);
            if preferred.is_none_or(|node| candidates.contains(node)) {
                continue;
            }
            let fit = candidates.into_iter().filter(|node| self.planner.targets.contains(node));
            if let Some(to) = fit.min_by_key(|node| (self.led(*node), *node)) {
                self.set(*group, to);
            }
        }
    }

    /// Moves leaderships along one path; returns whether there was one.
    fn balance(&mut self) -> bool {
        let mut nodes: Vec<NodeId> = self.weights.keys().copied().collect();
        nodes.sort_by_key(|node| (Reverse(self.led(*node)), *node));
        let Some(path) = nodes.into_iter().find_map(|from| self.path(from)) else { return false };
        for (group, to) in path {
            self.set(group, to);
        }
        true
    }

    /// Returns the shortest path of moves that takes load from a node and evens out the cluster.
    fn path(&self, from: NodeId) -> Option<Vec<(GroupId, NodeId)>> {
        let is_below = |to: NodeId| self.led(from) > self.led(to) + UNIT + HYSTERESIS;
        if !self.planner.targets.iter().any(|to| is_below(*to)) {
            return None;
        }
        let mut found: BTreeMap<NodeId, (GroupId, NodeId)> = BTreeMap::new();
        let mut seen = BTreeSet::from([from]);
        let mut next = VecDeque::from([from]);
        while let Some(node) = next.pop_front() {
            for (group, to) in self.moves_from(node) {
                if !seen.insert(to) {
                    continue;
                }
                found.insert(to, (group, node));
                next.push_back(to);
                if !is_below(to) {
                    continue;
                }
                let path = path_to(&found, from, to);
                if self.gain(from, &path) >= GAIN_MIN {
                    return Some(path);
                }
            }
        }
        None
    }

    /// Returns the leaderships that a node can give away now, the lightest first.
    fn moves_from(&self, node: NodeId) -> Vec<(GroupId, NodeId)> {
        let led = self.preferred.iter().filter(|(_, leader)| **leader == node);
        let mut moves: Vec<(GroupId, NodeId)> = led
            .filter(|(group, _)| !self.planner.changes.contains_key(group))
            .flat_map(|(group, _)| {
                let entry = self.planner.catalog.groups.get(group);
                let candidates = entry.map(|entry| self.planner.candidates(*group, entry));
                candidates.into_iter().flatten().map(|to| (*group, to))
            })
            .filter(|(_, to)| *to != node && self.planner.targets.contains(to))
            .collect();
        moves.sort_by_key(|(group, to)| (self.led(*to), self.weight(*group), *group, *to));
        moves
    }

    /// Returns by how much a path lowers the sum of the squares of what the nodes lead.
    fn gain(&self, from: NodeId, path: &[(GroupId, NodeId)]) -> i128 {
        let mut after: BTreeMap<NodeId, i128> = BTreeMap::new();
        let mut source = from;
        for (group, to) in path {
            let weight = i128::from(self.weight(*group));
            *after.entry(source).or_default() -= weight;
            *after.entry(*to).or_default() += weight;
            source = *to;
        }
        let lowered = after.into_iter().map(|(node, change)| {
            let led = i128::from(self.led(node));
            led * led - (led + change) * (led + change)
        });
        lowered.sum()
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

/// The least gain for which leaderships move: that of an idle group between two nodes that differ by
/// its weight and [`HYSTERESIS`].
const GAIN_MIN: i128 = 2 * UNIT as i128 * HYSTERESIS as i128;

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
