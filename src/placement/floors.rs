//! The [floors](tetrarch_model::floor) of restored and recovered namespaces.
//!
//! Promises: a namespace gets its floor in the change that assigns its id, so no node knows the one
//! without the other. A mode switch passes the floor on to the new id. The floor goes with the namespace.
//! In a recovered cluster every namespace has a floor, also one that is created later.
//! The name of a deleted namespace of etcd's API keeps its floor until it is created anew.
//! `successor_floors` has the floors of such new namespaces.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::catalog::{Catalog, Layout, NamespaceEntry};
use super::legacy::LegacyFeature;
use crate::limits::DELETED_FLOORS_MAX;
use tetrarch_model::NamespaceId;
use tetrarch_model::floor::{
    FLOOR_MARGIN, FLOOR_MAX, FLOOR_MIN, is_short_floor, short_floor_at, time_of_floor,
};

/// The id under which a recovered catalog has the floor of new namespaces. No namespace gets this id.
const NEW_NAMESPACES: NamespaceId = NamespaceId(u64::MAX);

/// The first of the ids under which the catalog has the floors of deleted names. No namespace gets one of them.
const DELETED_NAMES: NamespaceId = NamespaceId(1 << 63);

pub(super) fn id_of_deleted(name: &str) -> NamespaceId {
    NamespaceId(DELETED_NAMES.0 | xxh3_64(name.as_bytes()) >> 2)
}

/// What separates a restored namespace from its past.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floor {
    /// Its revisions, fencing tokens and the numbers in its ETags are above this number.
    pub number: u64,
    /// The epoch at which its restore began, or 0. It refuses sessions that began earlier.
    pub epoch: u64,
}

impl Floor {
    /// Replaces a short floor by the other kind.
    pub(super) fn lengthen(&mut self) {
        if is_short_floor(self.number) {
            self.number = (time_of_floor(self.number) * 1_000).min(FLOOR_MAX);
        }
    }
}

impl Catalog {
    /// Returns the floor of a namespace; 0 if it has none.
    pub fn floor_of(&self, namespace: NamespaceId) -> u64 {
        self.floors.get(&namespace).map_or(0, |floor| floor.number)
    }

    /// Returns the number from which the revisions count that etcd's clients have seen under a name.
    pub fn etcd_floor_of_name(&self, name: &str) -> u64 {
        let present = self.namespaces.get(name).map_or(0, |entry| self.etcd_floor(entry));
        present.max(self.floor_of(id_of_deleted(name)))
    }

    fn etcd_floor(&self, entry: &NamespaceEntry) -> u64 {
        match entry.layout {
            Layout::Etcd | Layout::HomeEtcd => self.floor_of(entry.id),
            // Its revisions follow the clock.
            Layout::Kubernetes => self.floor_of(entry.id).max(FLOOR_MIN),
            Layout::Spread | Layout::Ordered | Layout::Home => 0,
        }
    }

    /// Does what [`Self::set_floor`] does, with a short floor. Needs catalog format 4.
    pub(super) fn set_short_floor(&mut self, namespace: NamespaceId, number: u64) {
        let recovered = short_floor_at(time_of_floor(self.floor_of(NEW_NAMESPACES)));
        self.floors
            .insert(namespace, Floor { number: number.max(recovered), epoch: self.epoch + 1 });
    }

    /// Gives a floor to a namespace that the present change creates. Needs catalog format 3.
    pub fn set_floor(&mut self, namespace: NamespaceId, number: u64) {
        let number = number.max(self.floor_of(NEW_NAMESPACES));
        let floor = Floor { number: number.clamp(FLOOR_MIN, FLOOR_MAX), epoch: self.epoch + 1 };
        self.floors.insert(namespace, floor);
    }

    /// Raises the floors of all present and future namespaces of a recovered catalog. The lost cluster may
    /// have restored any name without the knowledge of this catalog. Those in `short` get that number instead.
    pub fn raise_floors(&mut self, number: u64, short: &BTreeMap<NamespaceId, u64>) {
        let number = number.clamp(FLOOR_MIN, FLOOR_MAX);
        let ids: Vec<NamespaceId> = self.entries().map(|entry| entry.id).collect();
        for id in ids.into_iter().chain([NEW_NAMESPACES]) {
            let number = short.get(&id).copied().unwrap_or(number);
            let floor = self.floors.entry(id).or_insert(Floor { number, epoch: self.epoch });
            floor.number = floor.number.max(number);
        }
    }

    /// Gives a new namespace the floor of the last recovery, if there was one.
    pub(super) fn set_first_floor(&mut self, name: &str, id: NamespaceId, layout: Layout) {
        self.floors.remove(&id_of_deleted(name));
        self.inherit_floor(NEW_NAMESPACES, id);
        let is_short = layout.is_unpartitioned_etcd() && self.had(LegacyFeature::ShortFloors);
        if let Some(floor) = self.floors.get_mut(&id).filter(|_| is_short) {
            floor.number = short_floor_at(time_of_floor(floor.number)).max(FLOOR_MARGIN);
        }
    }

    /// Keeps the floor of a namespace that is being deleted: that is the first step of most restores.
    pub(super) fn keep_floor_of_name(&mut self, name: &str, entry: &NamespaceEntry) {
        let number = self.etcd_floor(entry);
        if number == 0 || !self.had(LegacyFeature::ShortFloors) {
            return;
        }
        self.floors.insert(id_of_deleted(name), Floor { number, epoch: 0 });
        let kept = self.floors.range(DELETED_NAMES..NEW_NAMESPACES);
        // The clock is most likely to have passed the lowest one.
        if kept.clone().count() > DELETED_FLOORS_MAX
            && let Some((&lowest, _)) = kept.min_by_key(|(_, floor)| floor.number)
        {
            self.floors.remove(&lowest);
        }
    }

    /// Gives the target of a mode switch the floor of its source, if that has one.
    pub(super) fn inherit_floor(&mut self, from: NamespaceId, to: NamespaceId) {
        if let Some(floor) = self.floors.get(&from).copied() {
            self.floors.insert(to, floor);
        }
    }

    /// Removes the floors of deleted namespaces.
    pub(super) fn remove_unused_floors(&mut self) {
        self.floors.retain(|id, _| !self.deleted_namespaces.contains_key(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        CATALOG_FORMAT, CatalogCommand, CatalogReply, Layout, Mode, ModeSwitchTarget, OnlyNode,
        Siblings, Topology,
    };
    use tetrarch_model::eventual::DataType;
    use tetrarch_model::{ClusterId, Incarnation, NodeId};

    #[test]
    fn a_floor_stays_with_its_namespace_until_that_is_deleted() {
        let (node, address, incarnation) = (NodeId(1), "node-1:7001".to_owned(), Incarnation(1));
        let mut catalog = Catalog::default();
        catalog.apply(&CatalogCommand::FoundInFormat {
            format: CATALOG_FORMAT,
            cluster: ClusterId(1),
            nodes: vec![(node, address.clone(), incarnation)],
            groups: 1,
            replicas: 1,
        });
        catalog.set_floor(NamespaceId(1), FLOOR_MIN + 5);
        let floor = catalog.floors[&NamespaceId(1)];
        let to = ModeSwitchTarget {
            mode: Mode::Eventual,
            layout: Layout::Spread,
            history_ms: 0,
            data_type: Some(DataType::Lww),
            topology: Topology::Mesh,
            siblings: Siblings::default(),
            began_ms: 0,
        };
        let switch = CatalogCommand::SwitchNamespace { name: "default".to_owned(), to };
        let reply = catalog.apply(&switch);
        std::assert_matches!(reply, CatalogReply::Namespace { made: true, .. });
        assert_eq!(catalog.floors, [(NamespaceId(1), floor), (NamespaceId(2), floor)].into());
        assert_eq!(Catalog::decode(&catalog.encode()).unwrap(), catalog);
        let only = OnlyNode { node, address, incarnation };
        let mut recovered = catalog.recovered(ClusterId(2), 1, only, &[].into()).unwrap();
        assert_eq!(recovered.floors[&NamespaceId(1)], floor);
        let entry = recovered.namespaces.remove("default").unwrap();
        recovered.namespaces.insert("orders".to_owned(), entry);
        recovered.apply(&CatalogCommand::DeleteNamespace { name: "orders".to_owned() });
        assert!(!recovered.floors.contains_key(&NamespaceId(1)));
    }
}
