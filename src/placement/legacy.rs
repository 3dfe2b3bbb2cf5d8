//! What catalogs below [`SERVING_FORMAT_MIN`](crate::SERVING_FORMAT_MIN) lacked, as far as it still matters.
//!
//! No node serves with such a catalog. But the log of the system group can begin in any format, and each of its entries
//! must be applied as the release that wrote it did. `inspect` and `recover` read such directories too. No other code
//! asks for these features.

use std::collections::BTreeSet;

use super::catalog::{Catalog, NodeState};
use super::command::{CatalogCommand, PlacementCommand};
use super::placement_state::ReplicaChange;
use tetrarch_model::{GroupId, NodeId};

/// Something that came with one of the formats 3 to 6. Format 2 added [`Catalog::placement`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LegacyFeature {
    /// The epochs at which users were created.
    CheckedRights,
    /// Removals that can be cancelled or give up writes, and links that a replacement inherits.
    Departures,
    /// Nodes that join with their zone and role.
    JoinWithRole,
    /// The built-in roles `backup` and `monitor`.
    BuiltInRoles,
    /// The times of gaps in the change history, histories above a day, and control records.
    KeyHistory,
    /// A reserve beyond the limit of namespaces.
    NamespaceReserve,
    /// Names of data directories that are unique to an eventual namespace.
    OwnMembers,
    /// Idempotency records that keep their outcome in a resharding.
    RecordsV3,
    /// Floors of at most 14 digits in the layout `etcd`.
    ShortFloors,
    /// The TTL index.
    TtlIndex,
    /// Another preferred leader for a retired group.
    Drain,
    /// The time of a namespace's creation, and the indexes at which its history begins.
    VersionDetails,
    /// Ids of versions that name their history, and a fence before recording stops.
    HistoryGenerations,
    /// Quotas of eventual namespaces.
    SharedQuotas,
}

impl LegacyFeature {
    /// Returns the first format of the catalog that had the feature.
    pub const fn min_format(self) -> u64 {
        match self {
            Self::CheckedRights | Self::Departures | Self::JoinWithRole => 3,
            Self::BuiltInRoles
            | Self::KeyHistory
            | Self::NamespaceReserve
            | Self::OwnMembers
            | Self::RecordsV3
            | Self::ShortFloors
            | Self::TtlIndex => 4,
            Self::Drain | Self::VersionDetails => 5,
            Self::HistoryGenerations | Self::SharedQuotas => 6,
        }
    }
}

impl Catalog {
    /// Returns whether the format of this catalog has a feature.
    pub fn had(&self, feature: LegacyFeature) -> bool {
        self.format() >= feature.min_format()
    }

    /// Returns the commands that take this catalog to a serving format. After a crash among them, the catalog that they
    /// have left gives the rest.
    ///
    /// Format 1 did not record which replicas were moving, though the new ones may vote already. So those moves are
    /// planned before any node serves: their nodes would otherwise delete the replicas, or keep them from voting.
    pub fn upgrade_commands(&self, format: u64) -> Vec<CatalogCommand> {
        let moves = self.unrecorded_moves();
        let mut commands = Vec::new();
        if !moves.is_empty() && self.placement.is_none() {
            commands.push(CatalogCommand::Finalize { format: 2 });
        }
        for ReplicaMove { group, from, to } in moves {
            let change = ReplicaChange::new(Some(to), Some(from));
            let plan = PlacementCommand::PlanChange { group, change };
            let count = PlacementCommand::CountReplica { group, node: to, index: 0 };
            commands.extend([plan, count].map(CatalogCommand::Placement));
        }
        commands.push(CatalogCommand::Finalize { format });
        commands
    }

    /// Returns the moves that may have begun in format 1: that of the first group of each replaced node.
    fn unrecorded_moves(&self) -> Vec<ReplicaMove> {
        // Format 2 is also what a crash among the commands of the upgrade leaves.
        if self.format() > 2 {
            return Vec::new();
        }
        let mut replaced = BTreeSet::new();
        let first_moves = pending_moves(self).filter(|next| replaced.insert(next.from));
        first_moves.filter(|next| self.may_count_whole_log(*next)).collect()
    }

    /// Returns whether a move can be planned, and its new replica may vote with whatever log it has.
    ///
    /// That is unsafe only for a node that has voted in the group before, and has deleted that replica. A node that is
    /// still joining was no first replica. Format 1 takes no replica from a replacement, and format 2 gives no vote
    /// without an entry for the group in `counts_from`, which stays.
    fn may_count_whole_log(&self, next: ReplicaMove) -> bool {
        let change = ReplicaChange::new(Some(next.to), Some(next.from));
        let has_other_plan = self.change_of(next.group).is_some_and(|planned| planned != change);
        let is_joining =
            self.nodes.get(&next.to).is_some_and(|entry| entry.state == NodeState::Joining);
        let has_counted =
            self.placement.iter().any(|state| state.counts_from.contains_key(&next.group));
        is_joining && !has_other_plan && !has_counted
    }
}

/// The move of one replica from a replaced node to its replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReplicaMove {
    /// The group.
    pub(crate) group: GroupId,
    /// The replaced node.
    pub(crate) from: NodeId,
    /// Its replacement.
    pub(crate) to: NodeId,
}

/// Returns the moves that replacements still need, in the order in which format 1 makes them: that of the groups.
pub(crate) fn pending_moves(catalog: &Catalog) -> impl Iterator<Item = ReplicaMove> {
    catalog.groups.iter().flat_map(move |(&group, entry)| {
        entry.replicas.iter().filter_map(move |&from| match catalog.nodes.get(&from)?.state {
            NodeState::Replaced { by: to } => Some(ReplicaMove { group, from, to }),
            _ => None,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SERVING_FORMAT_MIN;
    use tetrarch_model::{ClusterId, Incarnation};

    const GROUP: GroupId = GroupId(1);
    const OLD: NodeId = NodeId(3);
    const NEW: NodeId = NodeId(4);

    fn apply(catalog: &mut Catalog, command: &CatalogCommand) {
        let reply = catalog.apply(command);
        assert!(reply.epoch().is_some(), "{command:?}: {reply:?}");
    }

    fn replace(catalog: &mut Catalog, old: NodeId, new: NodeId) {
        let address = format!("h:{new}");
        let incarnation = Incarnation(new.0);
        apply(catalog, &CatalogCommand::AddNode { node: new, address, incarnation });
        apply(catalog, &CatalogCommand::Replace { old, new });
    }

    /// Returns a catalog of format 1 in which `GROUP` is moving from `OLD` to `NEW`.
    fn amid_replacement() -> Catalog {
        let mut catalog = Catalog::unfounded();
        let nodes = (1..=3).map(|n| (NodeId(n), format!("h:{n}"), Incarnation(n))).collect();
        let found = CatalogCommand::Found { cluster: ClusterId(1), nodes, groups: 2, replicas: 3 };
        apply(&mut catalog, &found);
        replace(&mut catalog, OLD, NEW);
        apply(&mut catalog, &CatalogCommand::Moved { group: GroupId::SYSTEM, from: OLD, to: NEW });
        catalog
    }

    /// Applies the first commands of the upgrade, and then those that the catalog asks for after a crash.
    fn upgrade_with_crash(mut catalog: Catalog, applied: usize) -> Catalog {
        for command in catalog.upgrade_commands(SERVING_FORMAT_MIN).into_iter().take(applied) {
            apply(&mut catalog, &command);
        }
        for command in catalog.upgrade_commands(SERVING_FORMAT_MIN) {
            assert!(!catalog.has_serving_format(), "a node serves before {command:?}");
            apply(&mut catalog, &command);
        }
        assert_eq!(catalog.format(), SERVING_FORMAT_MIN);
        catalog
    }

    #[test]
    fn moving_replica_stays_and_votes_after_a_crash_at_any_command() {
        let before = amid_replacement();
        for applied in 0..before.upgrade_commands(SERVING_FORMAT_MIN).len() {
            let after = upgrade_with_crash(before.clone(), applied);
            assert!(after.assigns_replica(GROUP, NEW), "crash after {applied}");
            assert_eq!(after.counts_from(GROUP, NEW), Some(0), "crash after {applied}");
            assert_eq!(after.change_of(GroupId(2)), None, "that move has not begun");
        }
    }

    #[test]
    fn move_that_a_second_replacement_has_interrupted_is_kept() {
        let mut before = amid_replacement();
        replace(&mut before, NodeId(2), NodeId(5));
        for applied in 0..before.upgrade_commands(SERVING_FORMAT_MIN).len() {
            let after = upgrade_with_crash(before.clone(), applied);
            let second = ReplicaChange::new(Some(NodeId(5)), Some(NodeId(2)));
            assert_eq!(after.change_of(GroupId::SYSTEM), Some(second), "crash after {applied}");
            assert_eq!(after.counts_from(GROUP, NEW), Some(0), "crash after {applied}");
        }
    }

    #[test]
    fn replica_that_format_2_has_deleted_does_not_vote_at_once() {
        let mut catalog = amid_replacement();
        apply(&mut catalog, &CatalogCommand::Finalize { format: 2 });
        let change = ReplicaChange::new(Some(NEW), Some(OLD));
        let cancelled = ReplicaChange { is_cancelled: true, ..change };
        for command in [
            PlacementCommand::PlanChange { group: GROUP, change },
            PlacementCommand::CountReplica { group: GROUP, node: NEW, index: 9 },
            PlacementCommand::CancelChange { group: GROUP },
            PlacementCommand::FinishChange { group: GROUP, change: cancelled },
            PlacementCommand::PlanChange { group: GROUP, change },
        ] {
            apply(&mut catalog, &CatalogCommand::Placement(command));
        }
        let stored = Catalog::decode(&catalog.encode()).unwrap();
        assert_eq!(upgrade_with_crash(stored, 0).counts_from(GROUP, NEW), None);
    }
}
