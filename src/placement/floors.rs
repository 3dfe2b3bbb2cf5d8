//! The [floors](tetrarch_model::floor) of restored and recovered namespaces.
//!
//! Promises: a namespace gets its floor in the change that assigns its id, so no node knows the one
//! without the other. A mode switch passes the floor on to the new id. The floor goes with the namespace.
//! In a recovered cluster every namespace has a floor, also one that is created later.

use serde::{Deserialize, Serialize};

use super::catalog::Catalog;
use tetrarch_model::NamespaceId;
use tetrarch_model::floor::{FLOOR_MAX, FLOOR_MIN};

/// The id under which a recovered catalog has the floor of new namespaces. No namespace gets this id.
const NEW_NAMESPACES: NamespaceId = NamespaceId(u64::MAX);

/// What separates a restored namespace from its past.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floor {
    /// Its revisions, fencing tokens and the numbers in its ETags are above this number.
    pub number: u64,
    /// The epoch at which its restore began. It refuses sessions that began earlier.
    pub epoch: u64,
}

impl Catalog {
    /// Gives a floor to a namespace that the present change creates. Needs catalog format 3.
    pub fn set_floor(&mut self, namespace: NamespaceId, number: u64) {
        let number = number.max(self.floors.get(&NEW_NAMESPACES).map_or(0, |floor| floor.number));
        let floor = Floor { number: number.clamp(FLOOR_MIN, FLOOR_MAX), epoch: self.epoch + 1 };
        self.floors.insert(namespace, floor);
    }

    /// Raises the floors of all present and future namespaces of a recovered catalog. The lost cluster may
    /// have restored any name without the knowledge of this catalog.
    pub fn raise_floors(&mut self, number: u64) {
        let number = number.clamp(FLOOR_MIN, FLOOR_MAX);
        let ids: Vec<NamespaceId> = self.entries().map(|entry| entry.id).collect();
        for id in ids.into_iter().chain([NEW_NAMESPACES]) {
            let floor = self.floors.entry(id).or_insert(Floor { number, epoch: self.epoch });
            floor.number = floor.number.max(number);
        }
    }

    /// Gives a new namespace the floor of the last recovery, if there was one.
    pub(super) fn inherit_recovery_floor(&mut self, namespace: NamespaceId) {
        self.inherit_floor(NEW_NAMESPACES, namespace);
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
        assert!(matches!(reply, CatalogReply::Namespace { made: true, .. }), "{reply:?}");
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
