//! Chooses the next change of a group's replicas.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{HYSTERESIS, Planner, TOLERANT_VOTERS_MIN, UNIT};
use crate::catalog::{GroupEntry, NodeState};
use crate::placement_state::ReplicaChange;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::CollectBTree;

impl Planner<'_> {
    /// Returns the change that a group needs and that can proceed: a replica on a node that leaves or
    /// is lost moves, a missing one is added, one too many is removed.
    pub(super) fn repair(&self, group: GroupId, entry: &GroupEntry) -> Option<ReplicaChange> {
        let is_possible = |change: &ReplicaChange| {
            self.can_proceed(entry, *change)
                && (change.add.is_some() || !self.costs_live_copy(group, entry, *change))
        };
        let wanted = self.copies_wanted(group);
        // A copy on a lost node is missing now, one on a node that leaves only later.
        let mut away: Vec<NodeId> =
            entry.replicas.iter().copied().filter(|node| !self.eligible.contains(node)).collect();
        away.sort_by_key(|node| (!self.lost.contains(node), *node));
        for from in away {
            if let Some(to) = self.successor(group, entry, from) {
                return Some(ReplicaChange::new(Some(to), Some(from))).filter(is_possible);
            }
            let removal = ReplicaChange::new(None, Some(from));
            if entry.replicas.len() > wanted && is_possible(&removal) {
                return Some(removal);
            }
        }
        let held = entry.replicas.len();
        if held < wanted {
            let add = self.target(group, &entry.replicas, None)?;
            return Some(ReplicaChange::new(Some(add), None)).filter(is_possible);
        }
        let max = match group {
            GroupId::SYSTEM => wanted,
            // While nodes are silent, fewer eligible nodes must not cost copies.
            _ => self.copies_max(),
        };
        if held <= max {
            return None;
        }
        let removal = ReplicaChange::new(None, self.surplus(group, &entry.replicas));
        Some(removal).filter(is_possible)
    }

    /// Returns the next step of a home that has voters outside its zone. A silent one goes first, and the leader last,
    /// so that the leadership moves once.
    pub(super) fn move_to_home(&self, group: GroupId, entry: &GroupEntry) -> Option<ReplicaChange> {
        let outside = self.catalog.voters_outside(self.catalog.home_of_group(group)?);
        let order = |node: &NodeId| (self.answers(*node), *node == entry.preferred);
        let from = outside.into_iter().min_by_key(order)?;
        let to = self.target(group, &entry.replicas, Some(from))?;
        let change = ReplicaChange::new(Some(to), Some(from));
        self.can_proceed(entry, change).then_some(change)
    }

    /// Returns whether a removal would leave a group with too few live copies, because others are
    /// silent. That nodes are lost is no reason to give up a live copy.
    pub(super) fn costs_live_copy(
        &self,
        group: GroupId,
        entry: &GroupEntry,
        removal: ReplicaChange,
    ) -> bool {
        let is_live = |node: &NodeId| self.facts.silent_ms(*node) == 0;
        let live =
            removal.voters_after(&entry.replicas).iter().filter(|node| is_live(node)).count();
        let kept = if group == GroupId::SYSTEM { TOLERANT_VOTERS_MIN } else { self.copies_max() };
        let needed = kept.min(self.eligible.len() + self.lost.len()).max(self.copies_wanted(group));
        removal.remove.is_some_and(|node| is_live(&node)) && live < needed
    }

    /// Returns the node that takes a replica over: the one that was named as the replacement, or
    /// the best.
    fn successor(&self, group: GroupId, entry: &GroupEntry, from: NodeId) -> Option<NodeId> {
        let state = self.catalog.nodes.get(&from).map(|node| node.state);
        if let Some(NodeState::Replaced { by }) = state
            && self.eligible.contains(&by)
            && !entry.replicas.contains(&by)
            && self.catalog.may_vote_in(group, by)
        {
            // It was named, so nothing else takes its place while it starts.
            let answers = self.facts.nodes.get(&by).is_some_and(|node| node.stable_ms > 0);
            return (answers && self.has_space(by, group)).then_some(by);
        }
        self.target(group, &entry.replicas, Some(from))
    }

    /// Returns the best node for another replica, `without` one of the present ones: far from the
    /// others, and with little on it.
    fn target(
        &self,
        group: GroupId,
        replicas: &[NodeId],
        without: Option<NodeId>,
    ) -> Option<NodeId> {
        let rest: BTreeSet<NodeId> =
            replicas.iter().copied().filter(|node| Some(*node) != without).collect_btree();
        let fit = self.targets.iter().copied().filter(|node| !replicas.contains(node));
        let fit = fit.filter(|node| self.catalog.may_vote_in(group, *node));
        fit.filter(|node| self.has_space(*node, group)).min_by_key(|node| {
            let mut after = rest.clone();
            after.insert(*node);
            // The weight leaves retired parents out, so all of them would go to one node.
            let retired = self.retired.get(node).filter(|_| self.is_retired(group));
            (self.zones.concentration(&after), retired, self.weight_of(*node), *node)
        })
    }

    /// Returns the replica that can best be spared: a silent one, one outside the zone of its home, one beside another,
    /// one on a full node.
    fn surplus(&self, group: GroupId, replicas: &[NodeId]) -> Option<NodeId> {
        replicas.iter().copied().max_by_key(|node| {
            let rest = replicas.iter().copied().filter(|other| other != node).collect_btree();
            let silent = self.facts.silent_ms(*node) > 0;
            let is_outside = !self.catalog.may_vote_in(group, *node);
            let separation = Reverse(self.zones.concentration(&rest));
            (silent, is_outside, separation, self.weight_of(*node), *node)
        })
    }

    /// Returns a move that puts the copies of some group further apart.
    pub(super) fn separate(&self) -> Option<(GroupId, ReplicaChange)> {
        self.idle_groups().find_map(|(group, entry)| Some((group, self.separation(group, entry)?)))
    }

    /// Returns the move that lowers the concentration of a group's voters most, if one does.
    pub(super) fn separation(&self, group: GroupId, entry: &GroupEntry) -> Option<ReplicaChange> {
        if self.zones.is_single() {
            return None;
        }
        let now: BTreeSet<NodeId> = entry.replicas.iter().copied().collect_btree();
        let moves = entry.replicas.iter().filter_map(|from| {
            let to = self.target(group, &entry.replicas, Some(*from))?;
            let after = self.zones.concentration(&replaced(&now, *from, to));
            Some((Reverse(after), !self.answers(*from), self.weight_of(*from), *from, to))
        });
        let (Reverse(after), _, _, from, to) = moves.max()?;
        let change = ReplicaChange::new(Some(to), Some(from));
        (after < self.zones.concentration(&now) && self.can_proceed(entry, change))
            .then_some(change)
    }

    /// Returns the move of one replica that evens out the nodes most, among those from the node that
    /// holds most of all that can give something away.
    pub(super) fn balance(&self) -> Option<(GroupId, ReplicaChange)> {
        let mut held: BTreeMap<NodeId, Vec<(GroupId, &GroupEntry)>> = BTreeMap::new();
        for (group, entry) in self.idle_groups().filter(|(group, _)| *group != GroupId::SYSTEM) {
            for node in &entry.replicas {
                held.entry(*node).or_default().push((group, entry));
            }
        }
        let mut full: Vec<NodeId> = self.eligible.iter().copied().collect();
        full.sort_by_key(|node| (Reverse(self.weight_of(*node)), *node));
        let mut empty: Vec<NodeId> = self.targets.iter().copied().collect();
        empty.sort_by_key(|node| (self.weight_of(*node), *node));
        full.iter().find_map(|from| {
            let groups = held.get(from)?;
            empty.iter().find_map(|to| {
                let group = self.best_between(groups, *from, *to)?;
                Some((group, ReplicaChange::new(Some(*to), Some(*from))))
            })
        })
    }

    /// Returns the group whose move between two nodes evens them out best. Its copies must not come
    /// closer together.
    fn best_between(
        &self,
        groups: &[(GroupId, &GroupEntry)],
        from: NodeId,
        to: NodeId,
    ) -> Option<GroupId> {
        let (more, less) = (self.shares.get(&from)?, self.shares.get(&to)?);
        let (count, size) = (difference(more.count, less.count), difference(more.size, less.size));
        // The most that the move of any group can gain.
        if gain(count, UNIT) + size * size / 4 < GAIN_MIN {
            return None;
        }
        // With replicas of this size the two nodes become even in number and in size at once. Others
        // would have to be followed by moves in the other direction.
        let ideal =
            (size.max(0) * UNIT.cast_signed()).checked_div(count.max(0)).unwrap_or(size / 2);
        let mut fit: Vec<(u64, GroupId, &GroupEntry)> = groups
            .iter()
            .filter(|(_, entry)| !entry.replicas.contains(&to))
            .filter(|(group, _)| self.catalog.may_vote_in(*group, to))
            .filter_map(|(group, entry)| {
                let moved = self.share(*group);
                let gain = gain(count, moved.count) + gain(size, moved.size);
                let distance = ideal.abs_diff(moved.size.cast_signed());
                (gain >= GAIN_MIN).then_some((distance, *group, *entry))
            })
            .collect();
        // Moving the preferred replica would also move the leadership.
        fit.sort_by_key(|(distance, group, entry)| (*distance, entry.preferred == from, *group));
        let is_possible = |entry: &GroupEntry| {
            let now = entry.replicas.iter().copied().collect_btree();
            self.zones.concentration(&replaced(&now, from, to)) <= self.zones.concentration(&now)
                && self.can_proceed(entry, ReplicaChange::new(Some(to), Some(from)))
        };
        let mut fit = fit.into_iter();
        fit.find(|(_, group, entry)| self.has_space(to, *group) && is_possible(entry))
            .map(|(_, group, _)| group)
    }

    /// Returns the groups without a planned change.
    fn idle_groups(&self) -> impl Iterator<Item = (GroupId, &GroupEntry)> {
        let groups = self.catalog.groups.iter().map(|(group, entry)| (*group, entry));
        groups.filter(|(group, _)| !self.changes.contains_key(group))
    }
}

fn replaced(nodes: &BTreeSet<NodeId>, from: NodeId, to: NodeId) -> BTreeSet<NodeId> {
    let mut after = nodes.clone();
    after.remove(&from);
    after.insert(to);
    after
}

/// The least gain for which a replica moves: that of an empty group between two nodes that differ by
/// its weight and [`HYSTERESIS`].
const GAIN_MIN: i64 = (UNIT * HYSTERESIS).cast_signed();

/// Returns by how much one node has more than another.
fn difference(more: u64, less: u64) -> i64 {
    i64::try_from(more).unwrap_or(i64::MAX).saturating_sub_unsigned(less)
}

/// Returns half of what the sum of the squares of two shares loses when a part moves from the one to
/// the other, which differ by `difference`.
fn gain(difference: i64, moved: u64) -> i64 {
    let moved = i64::try_from(moved).unwrap_or(i64::MAX);
    moved.saturating_mul(difference.saturating_sub(moved))
}
