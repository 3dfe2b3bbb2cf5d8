//! Finds the changes of membership that cannot end, and what each of them waits for.
//!
//! The planner runs on a copy of the catalog, and every change ends there that the answering nodes
//! can end. What is left then waits. The same result refuses an order that could not end
//! ([`refusal`]).
//!
//! Promises: the result depends on the arguments alone. It is empty while all changes can end.
//! Relies on true facts; a node without facts counts as one that is about to answer.

mod refusals;
#[cfg(test)]
mod tests;
mod text;

use std::collections::{BTreeMap, BTreeSet};

use super::catalog::{Catalog, GroupEntry, NodeState};
use super::command::{CatalogCommand, PlacementCommand};
use super::placement_state::ReplicaChange;
use super::planner::{ClusterFacts, NodeFacts, plan_replicas};
use crate::limits::{FREE_SPACE_PART, NODE_STABLE_MS, REPLACE_NODES_MIN};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::CollectBTree;

pub use refusals::refusal;
pub use text::listed;

/// Most rounds of planning that are simulated.
const ROUNDS_MAX: usize = 4_096;

/// The beginning of a step's text with which a group's leader says that the change will not end by
/// itself. The reason follows.
pub const BLOCKED_STEP: &str = "it waits: ";

/// Why the replicas of groups cannot change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// The groups have no majority without these nodes, which do not answer.
    NoMajority(BTreeSet<NodeId>),
    /// A copy is needed on one of these nodes, which do not answer.
    Silent(BTreeSet<NodeId>),
    /// A copy is needed on one of these nodes, whose disks are full or in trouble.
    NoSpace(BTreeSet<NodeId>),
    /// Every node that stays has a copy already.
    NoNode,
    /// The groups of homes have no majority without these nodes, which do not answer.
    HomeDown(BTreeSet<NodeId>),
    /// The groups are of homes in this zone, which has no node without a copy.
    NoNodeInZone(String),
    /// The groups are of homes in this zone, and need a copy on one of these nodes, which do not answer.
    SilentInZone(String, BTreeSet<NodeId>),
    /// The leader of the group gives this reason.
    Reported(String),
}

/// What an unfinished change waits for. `Display` says it as a sentence, with the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The replicas of groups cannot change.
    Groups {
        /// The groups.
        groups: Vec<GroupId>,
        /// The leaving nodes that have replicas of them.
        leaving: BTreeSet<NodeId>,
        /// The reason.
        obstacle: Obstacle,
        /// Whether the groups are retired parents or deleted homes. Then the wait also ends when they are dropped.
        are_retired: bool,
    },
    /// A leaving node answers, and has writes of eventual namespaces that other nodes lack.
    Handover(NodeId),
    /// A leaving node does not answer, and may have writes of eventual namespaces that no other node
    /// has: it must return, or an operator must give them up.
    DropOrder(NodeId),
    /// A leaving node holds nothing, and is removed when it has been silent for long enough.
    Silence(NodeId),
}

/// Returns what the unfinished changes wait for.
pub fn waits(catalog: &Catalog, facts: &ClusterFacts) -> Vec<Wait> {
    let mut waits = Forecast::new(catalog, facts).into_waits();
    for (node, _) in catalog.present_nodes().filter(|(_, entry)| entry.state.is_leaving()) {
        let Some(known) = facts.nodes.get(&node) else { continue };
        let is_empty = !catalog.has_replicas_on(node);
        if known.silent_ms > 0 && catalog.waits_for_writes_of(node) {
            waits.push(Wait::DropOrder(node));
        } else if is_empty && !catalog.may_end_removal(node, facts) {
            waits.push(if known.silent_ms > 0 {
                Wait::Silence(node)
            } else {
                Wait::Handover(node)
            });
        }
    }
    waits
}

/// Returns the waits that the leaders of groups report in the steps of their changes.
pub fn reported_waits(catalog: &Catalog, steps: &BTreeMap<GroupId, String>) -> Vec<Wait> {
    let reported = |(group, step): (&GroupId, &String)| {
        let obstacle = Obstacle::Reported(step.strip_prefix(BLOCKED_STEP)?.to_owned());
        let removed = catalog.change_of(*group)?.remove;
        let leaving = removed.into_iter().filter(|node| catalog.is_leaving(*node)).collect_btree();
        let are_retired = catalog.retired(*group).is_some();
        Some(Wait::Groups { groups: vec![*group], leaving, obstacle, are_retired })
    };
    steps.iter().filter_map(reported).collect()
}

/// A copy of the cluster in which nodes neither fail nor return.
struct Forecast {
    catalog: Catalog,
    facts: ClusterFacts,
    /// The voting nodes that stay, except those that were silent for too long.
    eligible: BTreeSet<NodeId>,
    /// The changes that the real cluster has cancelled and not ended. Their groups may have the new
    /// voters already, which the catalog does not show.
    cancelled: BTreeMap<GroupId, ReplicaChange>,
}

impl Forecast {
    fn new(catalog: &Catalog, facts: &ClusterFacts) -> Self {
        let mut facts = facts.clone();
        for (node, _) in catalog.present_nodes() {
            let unknown = NodeFacts { stable_ms: 1, free_bytes: u64::MAX, ..NodeFacts::default() };
            let known = facts.nodes.entry(node).or_insert(unknown);
            if known.stable_ms > 0 {
                // It will have answered for long enough in a moment.
                known.stable_ms = known.stable_ms.max(NODE_STABLE_MS);
            }
        }
        let mut eligible = catalog.staying_voters();
        let replace_after = catalog.placement.as_ref().and_then(|p| p.settings.replace_after_ms);
        if let Some(after) = replace_after.filter(|_| eligible.len() >= REPLACE_NODES_MIN) {
            eligible.retain(|node| facts.silent_ms(*node) < after);
        }
        let planned = catalog.placement.iter().flat_map(|p| p.changes.clone());
        let cancelled = planned.filter(|(_, change)| change.is_cancelled).collect_btree();
        Self { catalog: catalog.clone(), facts, eligible, cancelled }
    }

    /// Ends all changes that can end; returns what the others wait for.
    fn into_waits(mut self) -> Vec<Wait> {
        for _ in 0..ROUNDS_MAX {
            if self.unfinished().next().is_none() || !self.advance() {
                break;
            }
        }
        let mut by_obstacle: BTreeMap<_, (Vec<GroupId>, BTreeSet<NodeId>)> = BTreeMap::new();
        for (group, entry) in self.unfinished() {
            let Some(obstacle) = self.obstacle(group, entry) else { continue };
            let home = self.catalog.home_of_group(group);
            let obstacle = match (obstacle, home) {
                (Obstacle::NoMajority(nodes), Some(_)) => Obstacle::HomeDown(nodes),
                (Obstacle::NoNode, Some(home)) => Obstacle::NoNodeInZone(home.zone.clone()),
                (Obstacle::Silent(nodes), Some(home)) => {
                    Obstacle::SilentInZone(home.zone.clone(), nodes)
                }
                (obstacle, _) => obstacle,
            };
            let is_retired = self.catalog.retired(group).is_some()
                || home.is_some_and(|home| self.catalog.is_deleted_home(home));
            let (groups, leaving) = by_obstacle.entry((is_retired, obstacle)).or_default();
            groups.push(group);
            leaving.extend(entry.replicas.iter().filter(|node| self.catalog.is_leaving(**node)));
        }
        let wait = |((are_retired, obstacle), (groups, leaving))| Wait::Groups {
            groups,
            leaving,
            obstacle,
            are_retired,
        };
        by_obstacle.into_iter().map(wait).collect()
    }

    /// Executes one plan; returns whether that has changed anything.
    fn advance(&mut self) -> bool {
        let epoch = self.catalog.epoch;
        for action in plan_replicas(&self.catalog, &self.facts) {
            self.catalog.apply(&CatalogCommand::Placement(action.command()));
        }
        let planned = self.catalog.placement.iter().flat_map(|p| p.changes.clone());
        let can_end = |(group, change): &(GroupId, ReplicaChange)| {
            self.obstacle_of_change(*group, *change).is_none()
        };
        for (group, change) in planned.filter(can_end).collect::<Vec<_>>() {
            let finish = PlacementCommand::FinishChange { group, change };
            self.catalog.apply(&CatalogCommand::Placement(finish));
        }
        self.catalog.epoch != epoch
    }

    /// Returns the groups that are changing, or must change for another reason than balance.
    fn unfinished(&self) -> impl Iterator<Item = (GroupId, &GroupEntry)> {
        let max = usize::try_from(self.catalog.replicas).unwrap_or(usize::MAX);
        let wanted = max.min(self.eligible.len())..=max;
        self.catalog.placed().filter(move |(group, entry)| {
            self.catalog.change_of(*group).is_some()
                || !entry.replicas.iter().all(|node| self.may_hold(*group, *node))
                || (*group != GroupId::SYSTEM && !wanted.contains(&entry.replicas.len()))
        })
    }

    fn may_hold(&self, group: GroupId, node: NodeId) -> bool {
        self.eligible.contains(&node) && self.catalog.may_vote_in(group, node)
    }

    /// Returns why a group cannot change; `None` if it only waits for its turn.
    fn obstacle(&self, group: GroupId, entry: &GroupEntry) -> Option<Obstacle> {
        if let Some(change) = self.catalog.change_of(group) {
            return self.obstacle_of_change(group, change);
        }
        if let Some(obstacle) =
            self.missing_majority(&entry.replicas.iter().copied().collect_btree())
        {
            return Some(obstacle);
        }
        let is_free = |node: &NodeId| self.may_hold(group, *node) && !entry.replicas.contains(node);
        let successor = |node: &NodeId| match self.catalog.nodes.get(node)?.state {
            NodeState::Replaced { by } => Some(by).filter(is_free),
            _ => None,
        };
        let free: BTreeSet<NodeId> = match entry.replicas.iter().find_map(successor) {
            Some(named) => BTreeSet::from([named]),
            None => self.eligible.iter().copied().filter(is_free).collect_btree(),
        };
        if free.iter().any(|node| self.can_take(*node, group)) {
            return None;
        }
        let mut silent = self.silent(&free);
        if silent.len() < free.len() {
            return Some(Obstacle::NoSpace(&free - &silent));
        }
        if silent.is_empty() {
            // A copy too many stays as long as it stands in for a silent one.
            silent = self.silent(&self.catalog.staying_voters());
            silent.retain(|node| self.catalog.may_vote_in(group, *node));
        }
        Some(if silent.is_empty() { Obstacle::NoNode } else { Obstacle::Silent(silent) })
    }

    /// Returns why a planned change cannot end.
    fn obstacle_of_change(&self, group: GroupId, change: ReplicaChange) -> Option<Obstacle> {
        let replicas = &self.catalog.placed_group(group)?.replicas;
        let needed = change.add.filter(|_| !change.is_cancelled);
        let silent = self.silent(&needed.into_iter().collect_btree());
        let may_be_done = self.cancelled.get(&group) == Some(&change);
        let change =
            if may_be_done { ReplicaChange::new(change.add, change.remove) } else { change };
        self.missing_majority(&replicas.iter().copied().collect_btree())
            .or_else(|| (!silent.is_empty()).then_some(Obstacle::Silent(silent)))
            .or_else(|| self.missing_majority(&change.voters_after(replicas)))
    }

    fn missing_majority(&self, voters: &BTreeSet<NodeId>) -> Option<Obstacle> {
        let silent = self.silent(voters);
        (2 * silent.len() >= voters.len()).then_some(Obstacle::NoMajority(silent))
    }

    fn silent(&self, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        nodes.iter().copied().filter(|node| self.facts.silent_ms(*node) > 0).collect_btree()
    }

    /// Returns whether a node answers, and its disk can take a replica of a group.
    fn can_take(&self, node: NodeId, group: GroupId) -> bool {
        self.facts.nodes.get(&node).is_some_and(|node| {
            node.stable_ms > 0
                && self.facts.replica_bytes(group) < node.free_bytes / FREE_SPACE_PART
        })
    }
}
