//! The last known usage of each group, which counts for quotas and ceilings while the group does not report. Pure.
//!
//! It comes from the group's reports, from other nodes, and after a start from a file.
//!
//! Promises: of two figures of a group, that with the higher applied index counts. A group that a resharding has
//! replaced counts until all its successors have reported, and no key counts twice.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::limits::USAGE_STORED_MAX;
use crate::quota::Charge;
use tetrarch_consensus::maintenance::usage_reports::GroupUsage;
use tetrarch_model::{ClusterId, GroupId, NamespaceId, NodeId, SlotRange};
use tetrarch_placement::Catalog;
use tetrarch_runtime::CollectBTree;

type NamespaceCharges = BTreeMap<NamespaceId, Charge>;

/// What the namespaces store in one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupCharges {
    group: GroupId,
    slots: SlotRange,
    /// The applied index at which the usage was read.
    applied: u64,
    namespaces: NamespaceCharges,
}

impl GroupCharges {
    fn of(report: &GroupUsage, slots: SlotRange) -> Self {
        let mut namespaces = NamespaceCharges::new();
        for &(namespace, data, _keys) in &report.namespaces {
            namespaces.entry(namespace).or_default().data = data;
        }
        for &(namespace, history) in &report.history {
            namespaces.entry(namespace).or_default().history = history;
        }
        for &(namespace, overhead) in &report.overhead {
            namespaces.entry(namespace).or_default().overhead = overhead;
        }
        Self { group: report.group, slots, applied: report.applied, namespaces }
    }

    /// Returns the group and its usage, without the index.
    pub(super) const fn usage(&self) -> (GroupId, &NamespaceCharges) {
        (self.group, &self.namespaces)
    }
}

/// The content of the file `usage`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UsageFile {
    pub(super) cluster: ClusterId,
    pub(super) groups: Vec<GroupCharges>,
}

/// The newest figures of each group.
#[derive(Debug, Default)]
pub(super) struct LastKnown {
    groups: BTreeMap<GroupId, GroupCharges>,
}

impl LastKnown {
    /// Takes the present reports of groups, and `earlier` figures from other nodes or the file.
    pub(super) fn update<'a>(
        &mut self,
        catalog: &Catalog,
        reports: impl IntoIterator<Item = &'a GroupUsage>,
        earlier: Vec<GroupCharges>,
    ) {
        for charges in earlier {
            self.record_earlier(charges);
        }
        // These come last, since a history can expire without a new index.
        for report in reports {
            if let Some(slots) = catalog.groups.get(&report.group).and_then(|entry| entry.range()) {
                self.record(GroupCharges::of(report, slots));
            }
        }
        let unreported = catalog.groups.iter().filter(|(id, _)| !self.groups.contains_key(id));
        let unreported: Vec<SlotRange> =
            unreported.filter_map(|(_, entry)| entry.range()).collect();
        // The catalog of a node that has just started may lack the newest groups.
        let newest = catalog.groups.keys().next_back();
        self.groups.retain(|group, charges| {
            let has_unreported_successor =
                || unreported.iter().any(|slots| slots.overlaps(charges.slots));
            catalog.groups.contains_key(group) || Some(group) > newest || has_unreported_successor()
        });
    }

    /// At the same index, figures from elsewhere only add namespaces: each node has only those that it has asked for.
    fn record_earlier(&mut self, charges: GroupCharges) {
        match self.groups.get_mut(&charges.group) {
            Some(known) if known.applied == charges.applied => {
                for (namespace, charge) in charges.namespaces {
                    known.namespaces.entry(namespace).or_insert(charge);
                }
            }
            _ => self.record(charges),
        }
    }

    fn record(&mut self, charges: GroupCharges) {
        if self.groups.get(&charges.group).is_none_or(|known| known.applied <= charges.applied) {
            self.groups.insert(charges.group, charges);
        }
    }

    /// Returns the sum of each namespace over its groups.
    pub(super) fn sums(&self, catalog: &Catalog) -> NamespaceCharges {
        let is_serving = |charges: &&GroupCharges| catalog.groups.contains_key(&charges.group);
        let mut sums = sum(self.groups.values().filter(is_serving));
        if self.groups.values().all(|charges| is_serving(&charges)) {
            return sums;
        }
        // A replaced group has a lower id than its successors, and the same keys. The higher of the two sums counts.
        let mut oldest: Vec<&GroupCharges> = Vec::new();
        for charges in self.groups.values() {
            if !oldest.iter().any(|older| older.slots.overlaps(charges.slots)) {
                oldest.push(charges);
            }
        }
        for (namespace, before) in sum(oldest) {
            let now = sums.entry(namespace).or_default();
            now.data = now.data.max(before.data);
            now.history = now.history.max(before.history);
            now.overhead = now.overhead.max(before.overhead);
        }
        sums
    }

    /// Returns the figures of the groups that have or had some of these slots.
    pub(super) fn of_slots(&self, slots: &[SlotRange]) -> Vec<GroupCharges> {
        let is_wanted =
            |charges: &&GroupCharges| slots.iter().any(|range| range.overlaps(charges.slots));
        self.groups.values().filter(is_wanted).cloned().collect()
    }

    /// Returns the figures that `node` needs after a start: those of limited namespaces, in groups of which it has no
    /// replica. If they are too many, those of homes and new groups come first.
    pub(super) fn to_store(&self, catalog: &Catalog, node: NodeId) -> Vec<GroupCharges> {
        let limited =
            catalog.namespaces.iter().filter(|(name, entry)| catalog.is_limited(name, entry));
        let limited: BTreeSet<NamespaceId> = limited.map(|(_, entry)| entry.id).collect_btree();
        let mut stored = Vec::new();
        for charges in self.groups.values().rev() {
            if catalog
                .groups
                .get(&charges.group)
                .is_none_or(|entry| !entry.replicas.contains(&node))
            {
                let mut charges = charges.clone();
                charges.namespaces.retain(|namespace, _| limited.contains(namespace));
                stored.push(charges);
            }
        }
        stored.sort_by_key(|charges| !charges.slots.first.is_home());
        let mut figures = 0;
        stored.retain(|charges| {
            figures += charges.namespaces.len();
            !charges.namespaces.is_empty() && figures <= USAGE_STORED_MAX
        });
        stored
    }
}

fn sum<'a>(groups: impl IntoIterator<Item = &'a GroupCharges>) -> NamespaceCharges {
    let mut sums = NamespaceCharges::new();
    for (namespace, charge) in groups.into_iter().flat_map(|charges| &charges.namespaces) {
        sums.entry(*namespace).or_default().add(*charge);
    }
    sums
}
