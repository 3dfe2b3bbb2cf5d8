//! What catalogs below [`SERVING_FORMAT_MIN`](crate::SERVING_FORMAT_MIN) lacked, as far as it still matters.
//!
//! No node serves with such a catalog. But the log of the system group can begin in any format, and each of its entries
//! must be applied as the release that wrote it did. `inspect` and `recover` read such directories too. No other code
//! asks for these features.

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

    /// Returns the commands that take this catalog to a serving format.
    ///
    /// Format 1 did not record which replica was moving, though the new one may vote already. So that move is planned
    /// before any node serves: its node would otherwise delete the replica, or keep it from voting.
    pub fn upgrade_commands(&self, format: u64) -> Vec<CatalogCommand> {
        let finalize = CatalogCommand::Finalize { format };
        // Format 2 without any change is also what a crash after the first of these commands leaves.
        let lacks_plan =
            self.format() <= 2 && self.placement.iter().all(|state| state.changes.is_empty());
        let Some(ReplicaMove { group, from, to }) = next_move(self).filter(|_| lacks_plan) else {
            return vec![finalize];
        };
        let change = ReplicaChange::new(Some(to), Some(from));
        let plan = CatalogCommand::Placement(PlacementCommand::PlanChange { group, change });
        if self.placement.is_some() {
            return vec![plan, finalize];
        }
        // In format 1 the node has never had another replica of the group, so all of its log counts.
        let count = PlacementCommand::CountReplica { group, node: to, index: 0 };
        vec![
            CatalogCommand::Finalize { format: 2 },
            plan,
            CatalogCommand::Placement(count),
            finalize,
        ]
    }
}

/// The move of one replica from a replaced node to its replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaMove {
    /// The group.
    pub group: GroupId,
    /// The replaced node.
    pub from: NodeId,
    /// Its replacement.
    pub to: NodeId,
}

/// Returns the move that a replacement in format 1 makes next: group 0 first, then in the order of groups.
pub fn next_move(catalog: &Catalog) -> Option<ReplicaMove> {
    catalog.groups.iter().find_map(|(&group, entry)| {
        entry.replicas.iter().find_map(|&from| match catalog.nodes.get(&from)?.state {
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

    fn apply(catalog: &mut Catalog, command: &CatalogCommand) {
        let reply = catalog.apply(command);
        assert!(reply.epoch().is_some(), "{command:?}: {reply:?}");
    }

    #[test]
    fn replica_that_format_1_was_moving_stays_and_votes() {
        let mut catalog = Catalog::unfounded();
        let nodes = (1..=3).map(|n| (NodeId(n), format!("h:{n}"), Incarnation(n))).collect();
        apply(
            &mut catalog,
            &CatalogCommand::Found { cluster: ClusterId(1), nodes, groups: 2, replicas: 3 },
        );
        let old = NodeId(3);
        let new = NodeId(4);
        let address = "h:4".to_owned();
        apply(
            &mut catalog,
            &CatalogCommand::AddNode { node: new, address, incarnation: Incarnation(4) },
        );
        apply(&mut catalog, &CatalogCommand::Replace { old, new });
        apply(&mut catalog, &CatalogCommand::Moved { group: GroupId::SYSTEM, from: old, to: new });

        let mut interrupted = catalog.clone();
        apply(&mut interrupted, &catalog.upgrade_commands(SERVING_FORMAT_MIN)[0]);
        for command in interrupted.upgrade_commands(SERVING_FORMAT_MIN) {
            apply(&mut interrupted, &command);
        }
        assert!(interrupted.assigns_replica(GroupId(1), new));

        for command in catalog.upgrade_commands(SERVING_FORMAT_MIN) {
            assert!(!catalog.has_serving_format(), "a node serves before {command:?}");
            apply(&mut catalog, &command);
        }
        assert_eq!(catalog.format(), SERVING_FORMAT_MIN);
        assert!(catalog.assigns_replica(GroupId(1), new));
        assert_eq!(catalog.counts_from(GroupId(1), new), Some(0));
    }
}
