//! Decides which replicas and leaderships should move next.
//!
//! ```text
//!   catalog + facts --> repairs: off nodes that leave or are lost, more copies, fewer copies
//!                   --> homes:   into the zone of each
//!                   --> zones:   as few voters as possible in one region and zone
//!                   --> balance: replicas by number and bytes, then leaders by load and number
//! ```
//!
//! One function, [`plan`], serves growing, shrinking, replacing and balancing. The driver executes
//! what it returns, and calls it again. Retired parents get only repairs, after the groups that serve.
//!
//! Promises: the result depends on the arguments alone. With unchanged facts the plans come to rest:
//! each balancing step lowers one sum over all nodes by more than a minimum, so no step is undone by
//! a later one. No plan leaves a group with fewer live copies than it has. A group that cannot
//! change delays no other. Each action can be repeated after a crash of the driver.
//!
//! Relies on true facts. A node without facts counts as silent, and gets nothing.

pub mod estimate;
pub mod explain;
pub mod facts;
mod leaders;
mod progress;
mod replicas;
#[cfg(test)]
mod tests;
mod zones;

use std::collections::{BTreeMap, BTreeSet};

use super::catalog::{Catalog, GroupEntry};
use super::command::PlacementCommand;
use super::placement_state::ReplicaChange;
use crate::limits::{
    CHANGES_MAX, FREE_SPACE_PART, NODE_STABLE_MS, REPLACE_NODES_MIN, RETIRED_CHANGES_MAX,
    SYSTEM_REPLICAS_MAX,
};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::CollectBTree;
use zones::Zones;

pub use facts::{ClusterFacts, GroupFacts, NodeFacts};

/// The load of one small write, in microseconds of processor time at the leader. It is an estimate,
/// and serves as the unit in which loads are compared.
pub const WRITE_COST_US: u64 = 40;

/// A step that the driver should take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Plan a change of a group's replicas, and execute it.
    Change {
        /// The group.
        group: GroupId,
        /// The change.
        change: ReplicaChange,
    },
    /// Undo the planned change of a group, unless its new voters are committed.
    Cancel {
        /// The group.
        group: GroupId,
    },
    /// Change preferred leaders.
    Prefer {
        /// The groups with their new leaders.
        leaders: Vec<(GroupId, NodeId)>,
    },
    /// Remove a node that holds nothing more.
    FinishRemoval {
        /// The node.
        node: NodeId,
    },
}

impl Action {
    /// Returns the command that records the action in the catalog.
    pub fn command(self) -> PlacementCommand {
        match self {
            Self::Change { group, change } => PlacementCommand::PlanChange { group, change },
            Self::Cancel { group } => PlacementCommand::CancelChange { group },
            Self::Prefer { leaders } => PlacementCommand::Prefer { leaders },
            Self::FinishRemoval { node } => PlacementCommand::FinishRemoval { node },
        }
    }
}

/// Returns what should be done now. Empty when the cluster is at rest, or as long as the changes that
/// are planned already are enough work.
pub fn plan(catalog: &Catalog, facts: &ClusterFacts) -> Vec<Action> {
    let Some(mut planner) = Planner::new(catalog, facts) else { return Vec::new() };
    let mut actions = planner.cancellations();
    actions.extend(planner.finished_removals());
    actions.extend(planner.changes());
    actions.extend(planner.leaders());
    actions
}

/// Returns only the cancellations and changes of [`plan`], without the cost of balancing leaders.
pub(crate) fn plan_replicas(catalog: &Catalog, facts: &ClusterFacts) -> Vec<Action> {
    let Some(mut planner) = Planner::new(catalog, facts) else { return Vec::new() };
    let mut actions = planner.cancellations();
    actions.extend(planner.changes());
    actions
}

/// Returns the nodes that hold voters and stay, except those that were silent for too long.
pub(crate) fn eligible_nodes(catalog: &Catalog, facts: &ClusterFacts) -> BTreeSet<NodeId> {
    Planner::new(catalog, facts).map(|planner| planner.eligible).unwrap_or_default()
}

/// Returns how many voters a group should have with the nodes that stay and are not lost.
pub fn copies_wanted(catalog: &Catalog, facts: &ClusterFacts, group: GroupId) -> usize {
    let held = || catalog.groups.get(&group).map_or(0, |entry| entry.replicas.len());
    Planner::new(catalog, facts).map_or_else(held, |planner| planner.copies_wanted(group))
}

/// The catalog with the facts, prepared for decisions.
#[derive(Debug)]
struct Planner<'a> {
    catalog: &'a Catalog,
    facts: &'a ClusterFacts,
    /// The planned changes, with those that this plan adds.
    changes: BTreeMap<GroupId, ReplicaChange>,
    /// The nodes that hold voters and stay, except those that were silent for too long.
    eligible: BTreeSet<NodeId>,
    /// The eligible nodes that can get more now.
    targets: BTreeSet<NodeId>,
    /// The nodes that were silent for too long.
    lost: BTreeSet<NodeId>,
    /// What each eligible node holds, with planned changes counted as done.
    shares: BTreeMap<NodeId, Share>,
    /// How many replicas of retired parents each node has, with those that are planned for it.
    retired: BTreeMap<NodeId, u64>,
    /// The bytes that weigh as much as a replica itself.
    byte_scale: u64,
    zones: Zones<'a>,
}

/// The fewest voters with which a group survives the loss of one.
const TOLERANT_VOTERS_MIN: usize = 3;

/// The weight of an empty replica.
const UNIT: u64 = 1_000;

/// The replicas of a node, by number and by size. Both are balanced, so that neither many small groups
/// nor a few large ones come together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Share {
    /// The number of replicas, in [`UNIT`]s.
    count: u64,
    /// Their bytes; as many as an average group has are one [`UNIT`].
    size: u64,
}

/// How much more than the moved weight two nodes must differ before something moves between them.
const HYSTERESIS: u64 = UNIT / 2;

/// Groups of fewer bytes than this on average are balanced by number alone.
const BYTE_SCALE_MIN: u64 = 64 * 1024 * 1024;

/// The most that its size adds to the weight of one group.
const WEIGHT_MAX: u64 = 8 * UNIT;

/// Returns the weight that a value adds, relative to the value that weighs one unit.
fn scaled(value: u64, scale: u64) -> u64 {
    let weight = u128::from(value) * u128::from(UNIT) / u128::from(scale.max(1));
    u64::try_from(weight).unwrap_or(u64::MAX).min(WEIGHT_MAX)
}

impl<'a> Planner<'a> {
    /// Returns `None` while replicas are not moved.
    fn new(catalog: &'a Catalog, facts: &'a ClusterFacts) -> Option<Self> {
        let placement = catalog.placement.as_ref()?;
        let staying = catalog.staying_voters();
        let replace_after = placement.settings.replace_after_ms;
        let is_lost = |node: &NodeId| {
            staying.len() >= REPLACE_NODES_MIN
                && replace_after.is_some_and(|after| facts.silent_ms(*node) >= after)
        };
        let (lost, eligible): (BTreeSet<_>, BTreeSet<_>) =
            staying.iter().copied().partition(is_lost);
        let is_target = |node: &NodeId| {
            facts.nodes.get(node).is_some_and(|node| node.stable_ms >= NODE_STABLE_MS)
        };
        let targets = eligible.iter().copied().filter(is_target).collect_btree();
        let data = catalog.groups.keys().filter(|group| **group != GroupId::SYSTEM);
        let (mut bytes, mut count) = (0, 0);
        for group in data {
            bytes += facts.bytes(*group);
            count += 1;
        }
        let byte_scale = (bytes / std::cmp::max(count, 1)).max(BYTE_SCALE_MIN);
        let mut planner = Self {
            catalog,
            facts,
            changes: placement.changes.clone(),
            eligible,
            targets,
            lost,
            shares: BTreeMap::new(),
            retired: BTreeMap::new(),
            byte_scale,
            zones: Zones::new(catalog),
        };
        planner.shares =
            planner.eligible.iter().map(|node| (*node, Share::default())).collect_btree();
        for (group, entry) in catalog.placed() {
            for node in planner.replicas_after(group, entry) {
                planner.add_replica(node, group);
            }
        }
        Some(planner)
    }

    /// Returns the replicas of a group once its planned change is done.
    fn replicas_after(&self, group: GroupId, entry: &GroupEntry) -> BTreeSet<NodeId> {
        let none = ReplicaChange::new(None, None);
        self.changes.get(&group).unwrap_or(&none).voters_after(&entry.replicas)
    }

    /// Returns whether a placed group is a retired parent.
    fn is_retired(&self, group: GroupId) -> bool {
        !self.catalog.groups.contains_key(&group)
    }

    /// Returns the share of a replica. Those of the system group are small, and those of retired parents
    /// are deleted later; neither counts.
    fn share(&self, group: GroupId) -> Share {
        if group == GroupId::SYSTEM || self.is_retired(group) {
            return Share::default();
        }
        Share { count: UNIT, size: scaled(self.facts.bytes(group), self.byte_scale) }
    }

    fn add_replica(&mut self, node: NodeId, group: GroupId) {
        if self.is_retired(group) {
            *self.retired.entry(node).or_default() += 1;
        }
        let share = self.share(group);
        if let Some(held) = self.shares.get_mut(&node) {
            held.count += share.count;
            held.size += share.size;
        }
    }

    /// Returns what a node holds, as one number.
    fn weight_of(&self, node: NodeId) -> u64 {
        self.shares.get(&node).map_or(u64::MAX, |held| held.count + held.size)
    }

    /// Returns the setting for the number of copies.
    fn copies_max(&self) -> usize {
        usize::try_from(self.catalog.replicas).unwrap_or(usize::MAX)
    }

    /// Returns how many replicas a group should have.
    fn copies_wanted(&self, group: GroupId) -> usize {
        let eligible = self.eligible.len();
        if group != GroupId::SYSTEM {
            return eligible.min(self.copies_max());
        }
        // A fourth voter would make every change wait for one more node, and no more nodes could
        // fail. A silent node without a vote does not count, whether it is lost or not: a new driver does
        // not know that yet, and would undo the removal for which the last one has stepped down.
        let voters = self.catalog.groups.get(&group).map(|entry| &entry.replicas);
        let can_vote = |node: &&NodeId| {
            self.answers(**node) || voters.is_some_and(|voters| voters.contains(node))
        };
        if self.eligible.iter().filter(can_vote).count() < SYSTEM_REPLICAS_MAX
            || self.are_few_system_voters_safer()
        {
            return eligible.min(TOLERANT_VOTERS_MIN);
        }
        SYSTEM_REPLICAS_MAX
    }

    /// Returns whether the system group survives the loss of a zone with three voters but not with
    /// five, as in three zones of which two have one node. With five copies the data groups survive
    /// two nodes and not that zone, and the system group must do the same.
    fn are_few_system_voters_safer(&self) -> bool {
        let system = self.catalog.groups.get(&GroupId::SYSTEM);
        let is_usable = |node: &NodeId| {
            system.is_some_and(|entry| entry.replicas.contains(node))
                || self.facts.nodes.get(node).is_some_and(|node| node.stable_ms > 0)
        };
        let usable = self.eligible.iter().copied().filter(is_usable).collect_btree();
        let survived = |voters| self.zones.levels_survived(&usable, voters);
        self.copies_max() < SYSTEM_REPLICAS_MAX
            && survived(TOLERANT_VOTERS_MIN) > survived(SYSTEM_REPLICAS_MAX)
    }

    /// Returns whether a node has space for a replica of a group, after those that are planned for it.
    fn has_space(&self, node: NodeId, group: GroupId) -> bool {
        let free = self.facts.nodes.get(&node).map_or(0, |node| node.free_bytes);
        let coming = self.changes.iter().filter(|(_, it)| it.add == Some(node) && !it.is_cancelled);
        let planned: u64 = coming.map(|(other, _)| self.facts.replica_bytes(*other)).sum();
        self.facts.replica_bytes(group) < free.saturating_sub(planned) / FREE_SPACE_PART
    }

    /// Returns the nodes that leave and hold nothing more. Each must first have handed over its
    /// writes of eventual namespaces, unless an operator has given them up.
    fn finished_removals(&self) -> Vec<Action> {
        let leaving = self.catalog.nodes.iter().filter(|(_, entry)| entry.state.is_leaving());
        let is_used = |node: NodeId| {
            self.catalog.has_replicas_on(node)
                || self.changes.values().any(|c| c.add == Some(node) || c.remove == Some(node))
        };
        leaving
            .map(|(node, _)| *node)
            .filter(|node| !is_used(*node) && self.catalog.may_end_removal(*node, self.facts))
            .map(|node| Action::FinishRemoval { node })
            .collect()
    }

    /// Returns the changes of replicas that should begin now.
    fn changes(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        let catalog = self.catalog;
        let mut places = CHANGES_MAX.saturating_sub(self.running_changes().count());
        let mut needs_repair = false;
        for (group, entry) in catalog.placed() {
            if places == 0 || (self.is_retired(group) && !self.has_place_for_retired()) {
                break;
            }
            if self.changes.contains_key(&group) {
                continue;
            }
            let Some(change) = self.repair(group, entry) else { continue };
            // A silent node may have the only right replica.
            let drops_lost = change.remove.is_some_and(|node| self.lost.contains(&node));
            if drops_lost && self.facts.diverged.contains(&group) {
                continue;
            }
            needs_repair = true;
            places -= 1;
            self.begin(group, change, &mut actions);
        }
        // Homes move only in the places that repairs leave: many moves must not keep a group short of a copy.
        for (group, entry) in catalog.placed() {
            if places == 0 || self.changes.contains_key(&group) {
                continue;
            }
            // As above, the voter that would leave may have the only right replica.
            if self.facts.diverged.contains(&group) {
                continue;
            }
            let Some(change) = self.move_to_home(group, entry) else { continue };
            needs_repair = true;
            places -= 1;
            self.begin(group, change, &mut actions);
        }
        // A move would abort a resharding.
        let may_balance =
            catalog.running_operation().is_none() && self.facts.divergence().is_none();
        while !needs_repair && places > 0 && may_balance {
            let Some((group, change)) = self.separate().or_else(|| self.balance()) else { break };
            places -= 1;
            self.begin(group, change, &mut actions);
        }
        actions
    }

    fn has_place_for_retired(&self) -> bool {
        self.running_changes().filter(|group| self.is_retired(*group)).count() < RETIRED_CHANGES_MAX
    }

    fn begin(&mut self, group: GroupId, change: ReplicaChange, actions: &mut Vec<Action>) {
        let share = self.share(group);
        if let Some(add) = change.add {
            self.add_replica(add, group);
        }
        if let Some(held) = change.remove.and_then(|remove| self.shares.get_mut(&remove)) {
            held.count = held.count.saturating_sub(share.count);
            held.size = held.size.saturating_sub(share.size);
        }
        self.changes.insert(group, change);
        actions.push(Action::Change { group, change });
    }
}
