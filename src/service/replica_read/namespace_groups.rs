//! A namespace with the groups that hold its keys, as scans and watches need it.
//!
//! Promises: the groups are those of one epoch of the catalog. Pure.

use crate::cursor::{CursorScope, SnapshotPosition};
use crate::error::ServiceError;
use crate::resharding::TagGroups;
use crate::routing::route::{eventual, missing_namespace};
use crate::scan::KeyRange;
use tetrarch_model::{GroupId, NamespaceId, Slot, SlotRange};
use tetrarch_placement::{Catalog, Layout, Mode, NamespaceEntry, slot_of};
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::planted::{self, Bug};

/// A namespace and its groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceGroups {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: NamespaceId,
    /// The groups, in the order of their ids.
    pub groups: Vec<GroupId>,
    /// For each group, the index from which on a replica has all restored keys; empty without a restore.
    pub restored: SnapshotPosition,
    /// Whether changes are recorded, so that views and watches are possible.
    pub recorded: bool,
    /// The epoch since which all changes are recorded, if they are.
    pub recorded_since: u64,
    /// Whether the layout allows transactions across groups. Their changes are always recorded.
    pub has_txns_across_groups: bool,
    /// Whether a transaction may have keys of several of the groups.
    pub has_intents: bool,
    /// The only slot of an ordered namespace, or of a tag.
    pub slot: Option<Slot>,
    /// Finds the groups that its ETags name.
    pub tags: TagGroups,
    /// The id of the cluster.
    pub cluster: u64,
    /// The epoch of the catalog that this reflects.
    pub epoch: u64,
}

impl NamespaceGroups {
    /// Returns the groups of the linearizable namespace with this name.
    pub fn of(catalog: &Catalog, name: &str) -> Result<Self, ServiceError> {
        let entry = catalog.namespace(name).ok_or_else(|| missing_namespace(catalog, name))?;
        if entry.mode == Mode::Eventual {
            return Err(eventual(name).into());
        }
        Ok(Self::of_entry(catalog, name, entry))
    }

    /// Returns the groups of a linearizable namespace.
    pub fn of_entry(catalog: &Catalog, name: &str, entry: &NamespaceEntry) -> Self {
        let mut groups = catalog.groups_of(entry);
        if planted::active(Bug::ScanIncludesHomes) && !entry.layout.has_one_slot() {
            groups = catalog.groups_with_keys();
        }
        let has_intents = groups.len() > 1;
        let restored =
            groups.iter().map(|group| (*group, catalog.restores.min_index(entry.id, *group)));
        Self {
            has_txns_across_groups: entry.layout == Layout::Spread,
            has_intents,
            slot: entry.layout.has_one_slot().then(|| slot_of(entry.id, entry.layout, b"")),
            tags: TagGroups::of(catalog, entry),
            restored: restored.filter(|(_, index)| *index > 0).collect_btree(),
            name: name.to_owned(),
            id: entry.id,
            groups,
            recorded: entry.history_ms > 0,
            recorded_since: entry.recorded_since,
            cluster: catalog.cluster.0,
            epoch: catalog.epoch,
        }
    }

    /// Returns the part of a spread namespace that has the keys of a range, if they all have one tag.
    pub fn of_tag(&self, catalog: &Catalog, range: &KeyRange) -> Option<Self> {
        let slot = self.tags.slot(range.tagged_prefix()?);
        catalog
            .namespace(&self.name)
            .filter(|it| it.id == self.id && it.layout == Layout::Spread)?;
        let group = catalog.group_of(slot)?;
        Some(Self { groups: vec![group], slot: Some(slot), ..self.clone() })
    }

    /// Returns what a cursor of this namespace is bound to.
    pub fn scope(&self) -> CursorScope {
        let (cluster, id) = (self.cluster, self.id);
        CursorScope { cluster, namespace: id, recorded_since: self.recorded_since }
    }

    /// Returns whether the history of this namespace has ended in a later state of it, even if another one has begun.
    pub fn has_lost_history(&self, later: &Self) -> bool {
        let is_same = later.recorded && later.recorded_since == self.recorded_since;
        self.recorded && !is_same && !planted::active(Bug::HistoryGapIgnored)
    }

    /// Returns whether the namespace may have keys in these slots.
    pub fn has_keys_in(&self, range: SlotRange) -> bool {
        self.slot.is_none_or(|slot| range.contains(slot))
    }

    /// Returns the groups that the namespace had before each resharding whose parents are still there, the newest
    /// first.
    pub fn earlier_groups<'a>(
        &'a self,
        catalog: &'a Catalog,
    ) -> impl Iterator<Item = Vec<GroupId>> + 'a {
        let known = catalog.resharding.lineage.iter().rev();
        known.scan(self.groups.clone(), |groups, past| {
            if groups.iter().any(|group| past.children.contains_key(group)) {
                groups.retain(|group| !past.children.contains_key(group));
                let parents = past.parents.iter();
                let own = parents
                    .filter(|(_, (entry, _))| entry.range().is_some_and(|it| self.has_keys_in(it)));
                groups.extend(own.map(|(group, _)| *group));
                groups.sort_unstable();
            }
            Some(groups.clone())
        })
    }

    /// Returns whether the vector has the present groups, or earlier ones that can still be read.
    pub fn covers_any(&self, catalog: &Catalog, vector: &SnapshotPosition) -> bool {
        self.covers(vector)
            || self.earlier_groups(catalog).any(|groups| groups.iter().eq(vector.keys()))
    }

    /// Returns whether the vector has exactly these groups.
    pub(crate) fn covers(&self, vector: &SnapshotPosition) -> bool {
        self.groups.iter().eq(vector.keys())
    }
}
