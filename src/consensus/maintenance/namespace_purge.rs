//! Decides when a deleted namespace can be removed from the catalog: when no group holds a row of
//! it any more.
//!
//! Each leader purges its own group and then reports the namespace as purged. A report is final,
//! whichever leader makes it: it follows an applied entry that left no row, after the group's
//! minimum epoch was raised, so no later leader can undo it. The leader of the system group
//! collects the reports of all nodes and removes from the catalog the namespaces that every group
//! has purged. Reports are kept in memory; a new leader purges once more, finds nothing, and
//! reports again. The group of a home reports as soon as its minimum epoch is raised, and is then dropped with its rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::limits::CATALOG_PROPOSE_MAX;
use crate::maintenance::limits::USAGE_CALL_MAX;
use crate::raft::groups::Groups;
use crate::rpc_channels::PURGED_NAMESPACES;
use tetrarch_model::{Command, GroupId, NamespaceId, NodeId};
use tetrarch_placement::{Catalog, CatalogCommand};
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::planted::{self, Bug};

/// The namespaces that each group reports as purged.
pub(crate) type PurgedNamespaces = BTreeMap<GroupId, BTreeSet<NamespaceId>>;

/// Returns the reports of the groups here.
pub(crate) fn local_purged(groups: &Groups) -> PurgedNamespaces {
    let reports = groups.all().into_iter().map(|group| (group.id(), group.purged_namespaces()));
    reports.filter(|(_, purged)| !purged.is_empty()).collect_btree()
}

async fn ask(groups: &Groups, node: NodeId) -> PurgedNamespaces {
    let call = PURGED_NAMESPACES.call_at_any_distance(groups.detours(), node, &(), USAGE_CALL_MAX);
    call.await.unwrap_or_default()
}

/// Collects the reports and removes from the catalog the namespaces that no group holds. Called on
/// the system group's leader.
pub(super) async fn collect_purged(groups: Arc<Groups>, catalog: Arc<Catalog>) {
    let peers = groups.peer_verifier().other_members();
    let requests = peers.into_iter().map(|peer| ask(&groups, peer));
    let mut reports = local_purged(&groups);
    for reply in futures_util::future::join_all(requests).await {
        for (group, purged) in reply {
            reports.entry(group).or_default().extend(purged);
        }
    }
    let facts = groups.placement_view().facts();
    let lost_homes =
        catalog.homes.values().filter(|home| catalog.is_deleted_home_lost(home, &facts));
    let mut purged = purged_everywhere(&catalog, &reports);
    purged.extend(lost_homes.map(|home| home.namespace));
    for namespace in purged {
        let command = CatalogCommand::Purged { namespace }.encode();
        let deadline = groups.env().clock.now() + CATALOG_PROPOSE_MAX;
        let proposed =
            groups.propose(GroupId::SYSTEM, Command::Catalog(command).encode(), deadline);
        match proposed.await {
            Ok(_) => tracing::info!(%namespace, "deleted namespace purged from all groups"),
            Err(error) => {
                tracing::info!(
                    %namespace,
                    %error,
                    "cannot remove the purged namespace from the catalog, retrying"
                );
                return;
            }
        }
    }
}

/// Returns the deleted namespaces that leave the catalog as soon as their groups report them. During a resharding these
/// are only homes: its children may have rows that the parents have purged.
pub(super) fn awaited(catalog: &Catalog) -> impl Iterator<Item = NamespaceId> {
    let is_resharding = catalog.running_operation().is_some();
    let deleted = catalog.deleted_namespaces.keys().copied();
    deleted.filter(move |namespace| !is_resharding || catalog.home_of(*namespace).is_some())
}

/// Returns the deleted namespaces that every group which may hold rows has purged.
fn purged_everywhere(catalog: &Catalog, reports: &PurgedNamespaces) -> Vec<NamespaceId> {
    let has_purged = |group: GroupId, namespace: NamespaceId| {
        reports.get(&group).is_some_and(|purged| purged.contains(&namespace))
    };
    let shared = catalog.shared_groups();
    let is_purged = |namespace: &NamespaceId| match catalog.home_of(*namespace) {
        Some(home) => {
            has_purged(home.group, *namespace) || planted::active(Bug::HomeDroppedUnfenced)
        }
        None => shared.iter().all(|group| has_purged(*group, *namespace)),
    };
    awaited(catalog).filter(is_purged).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_model::{ClusterId, Incarnation};

    #[test]
    fn namespace_purge_needs_every_group() {
        let mut catalog = Catalog::unfounded();
        let nodes = vec![(NodeId(1), "h:1".to_owned(), Incarnation(1))];
        catalog.apply(&CatalogCommand::Found {
            cluster: ClusterId(1),
            nodes,
            groups: 2,
            replicas: 1,
        });
        catalog.deleted_namespaces = [(NamespaceId(2), 1), (NamespaceId(3), 1)].into();
        let purged = |ids: &[u64]| ids.iter().map(|id| NamespaceId(*id)).collect::<BTreeSet<_>>();
        let mut reports = PurgedNamespaces::from([(GroupId(1), purged(&[2, 3]))]);
        assert_eq!(purged_everywhere(&catalog, &reports), [], "group 2 has reported nothing");
        reports.insert(GroupId(2), purged(&[3, 9]));
        assert_eq!(purged_everywhere(&catalog, &reports), [NamespaceId(3)]);
    }
}
