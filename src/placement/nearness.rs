//! Finds the replicas of a group that are near a node, by the zones in the catalog.
//!
//! Promises: without zones no node is near another one. No replicated command uses this module.

use crate::catalog::{Catalog, GroupEntry};
use tetrarch_model::{GroupId, NodeId, zone};
use tetrarch_runtime::planted::{self, Bug};

impl Catalog {
    /// Returns how many leading parts the zones of two nodes share; 0 across regions.
    pub fn nearness(&self, node: NodeId, other: NodeId) -> usize {
        let (zone, other_zone) = (self.zone(node), self.zone(other));
        if zone.is_empty() || (planted::active(Bug::ZonesComparedWhole) && zone != other_zone) {
            return 0;
        }
        zone::nearness(zone, other_zone)
    }

    /// Returns the other nodes in a node's region that hold a read replica of a group.
    pub fn near_read_replicas(&self, group: GroupId, node: NodeId) -> impl Iterator<Item = NodeId> {
        let placement = self.placement.as_ref().filter(|_| !self.zone(node).is_empty());
        let described = placement.into_iter().flat_map(|placement| &placement.nodes);
        let readers = described.filter(|(_, attributes)| attributes.is_reader);
        readers.map(|(reader, _)| *reader).filter(move |reader| {
            // A node that has just become a read replica still votes.
            let votes = |entry: &GroupEntry| entry.replicas.contains(reader);
            *reader != node
                && self.nearness(node, *reader) > 0
                && self.assigns_replica(group, *reader)
                && !self.hosted_group(group).is_some_and(votes)
        })
    }
}
