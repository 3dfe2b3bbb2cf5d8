//! Continues a watch in the children of a resharding.
//!
//! Promises: a watch delivers the changes of all parents up to their seals before any change of a child, which
//! keeps the order of each key. Its cursor names either the parents of an operation or the children.

use tetrarch_model::GroupId;
use tetrarch_placement::Catalog;
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::planted::{self, Bug};

use super::change_notifier::EntryRange;
use super::event::EndReason;
use super::watcher::Watch;
use crate::cursor::SnapshotPosition;
use crate::limits::WATCH_SEEK_MAX;

/// The next replacement of a watch's groups.
#[derive(Debug)]
pub(super) struct Handover {
    /// The parents with the indexes of their seals.
    seals: SnapshotPosition,
    /// The children with the indexes after which their changes begin.
    starts: SnapshotPosition,
}

impl Watch {
    /// Looks for the oldest operation that has replaced groups of this watch, and has the rest of these read.
    pub(super) fn plan_handover(&mut self, catalog: &Catalog) {
        let namespace = &self.namespace;
        let is_own = |group: &GroupId| namespace.groups.contains(group);
        let past = catalog.resharding.lineage.iter().find(|past| past.parents.keys().any(is_own));
        let Some(past) = past.filter(|_| self.handover.is_none()) else { return };
        let parents = past.parents.iter().filter(|(group, _)| is_own(group));
        let seals: SnapshotPosition =
            parents.map(|(group, (_, seal))| (*group, *seal)).collect_btree();
        let children = past.children.iter().filter(|(_, (range, _))| namespace.has_keys_in(*range));
        let starts = children.map(|(group, (_, start))| (*group, *start)).collect_btree();
        for (group, seal) in &seals {
            let first = self.position.of_group(*group).saturating_add(1);
            self.notifier.notify(*group, EntryRange { first, last: *seal });
        }
        if let Some(entry) =
            catalog.namespace(&namespace.name).filter(|entry| entry.id == namespace.id)
        {
            self.namespace.tags = crate::resharding::TagGroups::of(catalog, entry);
        }
        self.handover = Some(Box::new(Handover { seals, starts }));
    }

    /// Returns whether the parents are delivered up to their seals.
    pub(super) fn is_handover_due(&self) -> bool {
        let is_delivered =
            |(group, seal): (&GroupId, &u64)| self.position.of_group(*group) >= *seal;
        let is_due = |next: &Handover| {
            next.seals.iter().all(is_delivered) || planted::active(Bug::WatchSkipsParents)
        };
        self.handover.as_deref().is_some_and(is_due)
            && self.units.as_ref().is_none_or(|units| !units.is_open())
    }

    /// Replaces the parents by the children. Returns the reason if the watch must end.
    pub(super) async fn hand_over(&mut self) -> Option<EndReason> {
        let Handover { seals, starts } = *self.handover.take()?;
        let staying = self.namespace.groups.iter().filter(|group| !seals.contains_key(group));
        let mut vector: SnapshotPosition =
            staying.map(|group| (*group, self.position.of_group(*group))).collect_btree();
        vector.extend(starts);
        self.namespace.groups = vector.keys().copied().collect();
        self.position = self.position.moved_to(&vector);
        let hub = std::sync::Arc::clone(&self.registration.hub);
        let deadline = hub.env.clock.now() + WATCH_SEEK_MAX;
        if self.registration.follow(&self.namespace.groups, deadline).await.is_err() {
            return Some(EndReason::Unavailable);
        }
        self.mark_all_groups();
        let catalog = hub.local_groups.catalog().borrow().clone()?;
        if let Some(units) = &mut self.units {
            units.set_groups(&catalog, &self.namespace.groups);
        }
        self.plan_handover(&catalog);
        None
    }
}
