//! The catalog of a cluster that is made anew from the directories of lost nodes.
//!
//! Promises: namespaces, settings, users, roles and tokens stay, except links to lost nodes.
//! One node holds every group, and all
//! others are removed, so that their ids are not assigned again. The new epoch is higher than any that
//! the lost nodes may have had: groups refuse requests that were routed by an older one.

use std::collections::{BTreeMap, BTreeSet};

use super::catalog::{Catalog, GroupEntry, Mode, NodeEntry, NodeState};
use super::command::{CatalogCommand, CatalogReply};
use super::feature::CATALOG_FORMAT;
use super::mode_switch::ModeSwitchStep;
use tetrarch_model::{ClusterId, Incarnation, NamespaceId, NodeId};

/// The bits of an epoch below the number of recoveries.
const EPOCH_BITS: u32 = 32;

/// The only node of a recovered cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnlyNode {
    /// Its id.
    pub node: NodeId,
    /// Its address, until it announces another one.
    pub address: String,
    /// Its data directory.
    pub incarnation: Incarnation,
}

impl Catalog {
    /// Returns how often the cluster was recovered.
    pub const fn recoveries(&self) -> u64 {
        self.epoch >> EPOCH_BITS
    }

    /// Returns the catalog after this many recoveries. `unknown` are namespaces of which there are rows,
    /// but no entry: their rows are removed.
    ///
    /// # Errors
    ///
    /// When the catalog contradicts itself.
    pub fn recovered(
        &self,
        cluster: ClusterId,
        recoveries: u64,
        only: OnlyNode,
        unknown: &BTreeSet<NamespaceId>,
    ) -> Result<Self, String> {
        let mut next = self.clone();
        // No older node can belong to the new cluster.
        next.finalize(CATALOG_FORMAT);
        for (name, entry) in &self.namespaces {
            let Some(switch) = entry.active_switch() else { continue };
            // The other nodes may have copied rows that are lost.
            let step = ModeSwitchStep::Stop { reason: "the cluster was recovered".to_owned() };
            let stop = CatalogCommand::StepSwitch { name: name.clone(), job: switch.job, step };
            if let CatalogReply::Refused { reason, .. } = next.apply(&stop) {
                return Err(reason);
            }
        }
        next.restores.forget_progress();
        next.departures.clear();
        next.drained.clear();
        next.resharding.operation = None;
        next.resharding.lineage.clear();
        next.cluster = cluster;
        assert!(recoveries > self.recoveries(), "each recovery has a number of its own");
        for entry in next.nodes.values_mut() {
            entry.state = NodeState::Removed;
        }
        for lost in self.nodes.keys().filter(|node| **node != only.node) {
            next.pass_on_links(*lost);
        }
        next.epoch = recoveries << EPOCH_BITS;
        next.begin_all_histories(next.epoch);
        // The indexes that hid erased changes and those of a restore are forgotten, so these histories are erased anew.
        for entry in next.namespaces.values_mut() {
            let hides_changes = entry.recorded_since > 0 || self.restores.has_filled(entry.id);
            if entry.mode == Mode::Linearizable && hides_changes {
                entry.recorded_since = next.epoch;
            }
        }
        for entry in self.entries() {
            next.begin_generation(entry.id);
        }
        let OnlyNode { node, address, incarnation } = only;
        let survivor = NodeEntry { address, incarnation, state: NodeState::Active };
        if let Some(former) = next.nodes.insert(node, survivor) {
            next.former_directories.insert((node, former.incarnation));
        }
        for entry in next.groups.values_mut() {
            let ranges = std::mem::take(&mut entry.ranges);
            *entry =
                GroupEntry { replicas: vec![node], preferred: node, ranges, founders: Vec::new() };
        }
        if let Some(placement) = &mut next.placement {
            placement.nodes = BTreeMap::new();
            placement.changes = BTreeMap::new();
            placement.counts_from = BTreeMap::new();
        }
        for id in unknown {
            next.deleted_namespaces.insert(*id, next.epoch);
            next.next_namespace = next.next_namespace.max(NamespaceId(id.0 + 1));
        }
        next.check()?;
        Ok(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ReplicaChange;
    use tetrarch_model::GroupId;

    fn founded() -> Catalog {
        let node = |id: u64| (NodeId(id), format!("node-{id}:7001"), Incarnation(id));
        let mut catalog = Catalog::default();
        let found = CatalogCommand::Found {
            cluster: ClusterId(1),
            nodes: vec![node(1), node(2), node(3)],
            groups: 6,
            replicas: 3,
        };
        for command in [found, CatalogCommand::Finalize { format: CATALOG_FORMAT }] {
            assert!(!matches!(catalog.apply(&command), CatalogReply::Refused { .. }));
        }
        catalog
    }

    #[test]
    fn recovered_catalog_has_only_one_node() {
        let mut before = founded();
        let placement = before.placement.as_mut().unwrap();
        placement.counts_from.insert(GroupId(1), [(NodeId(1), 900)].into());
        placement.changes.insert(GroupId(1), ReplicaChange::new(None, Some(NodeId(2))));
        let only = || OnlyNode {
            node: NodeId(1),
            address: "node-1:7001".to_owned(),
            incarnation: Incarnation(77),
        };
        let unknown = BTreeSet::from([NamespaceId(9)]);
        let after = before.recovered(ClusterId(2), 1, only(), &unknown).unwrap();
        assert_eq!((after.cluster, after.present_nodes().count()), (ClusterId(2), 1));
        assert!(after.epoch > before.epoch && after.next_namespace == NamespaceId(10));
        assert_eq!(after.nodes[&NodeId(1)].incarnation, Incarnation(77));
        assert_eq!(after.nodes[&NodeId(3)].state, NodeState::Removed);
        assert!(after.groups.values().all(|entry| entry.replicas == [NodeId(1)]));
        assert_eq!(after.counts_from(GroupId(1), NodeId(1)), Some(0));
        assert_eq!(after.change_of(GroupId(1)), None);
        let again = after.recovered(ClusterId(3), 2, only(), &BTreeSet::new()).unwrap();
        assert!(again.epoch > after.epoch && again.recoveries() == 2);
    }
}
