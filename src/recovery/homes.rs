//! What a recovery does about homes, the namespaces with a group of their own in one zone.
//!
//! A recovery builds one new node from the data directories of the *survivors*, after a majority of the nodes is lost.
//! The *catalog* is the cluster's list of its nodes, groups and namespaces.
//!
//! Promises: every home that is not deleted has its group on the new node, and keeps its zone. The report names each
//! home that is lost, and each group that a survivor has and the catalog does not know.

use std::collections::BTreeSet;

use super::loss::{GroupLoss, Missing};
use super::survivor::Survivor;
use tetrarch_model::{GroupId, NamespaceId};
use tetrarch_placement::{Catalog, CatalogCommand};
use tetrarch_runtime::CollectBTree;

/// Removes the groups of deleted homes, so that they are not reported as lost. The catalog lists such a group only
/// until it has confirmed that it no longer serves the namespace.
pub(super) fn drop_deleted(catalog: &mut Catalog) {
    let deleted = catalog.homes.values().filter(|home| catalog.is_deleted_home(home));
    let deleted: Vec<NamespaceId> = deleted.map(|home| home.namespace).collect();
    for namespace in deleted {
        catalog.apply(&CatalogCommand::Purged { namespace });
    }
}

/// Returns the lines of the report about homes: which start empty, which groups are left out, and where homes start.
pub(super) fn notes(
    catalog: &Catalog,
    survivors: &[Survivor<'_>],
    groups: &[GroupLoss],
) -> Vec<String> {
    let mut notes = Vec::new();
    let lost = groups.iter().filter(|group| group.missing == Missing::Everything);
    for name in lost.filter_map(|group| group.home.as_ref()) {
        notes.push(format!(
            "NAMESPACE {name} STARTS EMPTY: give the directory of a node in the zone of its home too, or delete it \
             and restore it from a backup once its zone has enough nodes again"
        ));
    }
    for survivor in survivors {
        let is_unknown = |group: &GroupId| *group > catalog.highest_group();
        for group in survivor.directory.groups().into_iter().filter(is_unknown) {
            notes.push(format!(
                "node {} has group {group}, which is newer than the catalog, such as that of a new home: its keys \
                 are left out; to save them, run `tetrarch inspect --group {group}` first",
                survivor.node
            ));
        }
    }
    let zones: BTreeSet<&str> = catalog.live_homes().map(|home| home.zone.as_str()).collect_btree();
    if !zones.is_empty() {
        notes.push(format!(
            "all homes start on the new node, and move to their zones ({}) as nodes join there",
            Vec::from_iter(zones).join(", ")
        ));
    }
    notes
}
