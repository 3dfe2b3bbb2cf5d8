//! A namespace with the groups that hold its keys, as scans and watches need it.
//!
//! Promises: the groups are those of one epoch of the catalog. Pure.

use crate::cursor::{CursorScope, Vector};
use crate::error::ServiceError;
use crate::restore::missing_namespace;
use crate::routing::route::eventual;
use tetrarch_model::{GroupId, NamespaceId};
use tetrarch_placement::{Catalog, Layout, Mode, NamespaceEntry, slot_of};

/// A namespace and its groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamespaceGroups {
    pub(crate) name: String,
    pub(crate) id: NamespaceId,
    /// The groups, in the order of their ids.
    pub(crate) groups: Vec<GroupId>,
    /// For each group, the index from which on a replica has all restored keys; empty without a restore.
    pub(crate) restored: Vector,
    /// Whether changes are recorded, so that views and watches are possible.
    pub(crate) recorded: bool,
    /// The epoch since which all changes are recorded, if they are.
    pub(crate) recorded_since: u64,
    /// Whether a transaction may have keys of several of the groups.
    pub(crate) has_intents: bool,
    pub(crate) cluster: u64,
    /// The epoch of the catalog that this reflects.
    pub(crate) epoch: u64,
}

impl NamespaceGroups {
    /// Returns the groups of the linearizable namespace with this name.
    pub(crate) fn of(catalog: &Catalog, name: &str) -> Result<Self, ServiceError> {
        let entry = catalog.namespace(name).ok_or_else(|| missing_namespace(catalog, name))?;
        if entry.mode == Mode::Eventual {
            return Err(eventual(name).into());
        }
        Ok(Self::of_entry(catalog, name, entry))
    }

    /// Returns the groups of a linearizable namespace.
    pub(crate) fn of_entry(catalog: &Catalog, name: &str, entry: &NamespaceEntry) -> Self {
        let groups: Vec<GroupId> = match entry.layout {
            Layout::Ordered => {
                catalog.group_of(slot_of(entry.id, entry.layout, b"")).into_iter().collect()
            }
            Layout::Spread => catalog
                .groups
                .iter()
                .filter(|(_, group)| !group.ranges.is_empty())
                .map(|(id, _)| *id)
                .collect(),
        };
        let has_intents = groups.len() > 1 && catalog.allows_commands_2();
        let restored =
            groups.iter().map(|group| (*group, catalog.restores.min_index(entry.id, *group)));
        Self {
            has_intents,
            restored: restored.filter(|(_, index)| *index > 0).collect(),
            name: name.to_owned(),
            id: entry.id,
            groups,
            recorded: entry.history_ms > 0,
            recorded_since: entry.recorded_since,
            cluster: catalog.cluster.0,
            epoch: catalog.epoch,
        }
    }

    pub(crate) fn scope(&self) -> CursorScope {
        let (cluster, id) = (self.cluster, self.id);
        CursorScope { cluster, namespace: id, recorded_since: self.recorded_since }
    }

    /// Returns whether the vector has exactly these groups.
    pub(crate) fn covers(&self, vector: &Vector) -> bool {
        self.groups.iter().eq(vector.keys())
    }
}
