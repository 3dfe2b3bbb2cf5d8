//! Nodes that enter the catalog together with their zones and roles, at the founding or later.
//!
//! Promises: as [`change`](super::change). No catalog has a node that joined as a reader without that
//! role, so no plan gives it a vote. A catalog before format 3 rejects the commands here.

use std::collections::BTreeMap;

use super::assign::{alternate_zones, assign_in_order};
use super::catalog::{Catalog, NodeState};
use super::change::{CatalogRejection, Change, refuse};
use super::command::RejectionCode;
use super::legacy::LegacyFeature;
use super::placement_state::NodeAttributes;
use tetrarch_model::zone::check_node_zone;
use tetrarch_model::{Incarnation, NodeId};

/// Rejects a zone that no node may have.
pub(super) fn check_zone(zone: &str) -> Result<(), CatalogRejection> {
    check_node_zone(zone).or_else(|reason| refuse(RejectionCode::Invalid, reason))
}

impl Catalog {
    /// Gives a catalog that was just founded its format, and keeps the number of replicas that the
    /// founders gave. For format 2, release 0.2.0 raises that number as after an upgrade.
    pub(super) fn set_first_format(&mut self, format: u64) {
        let replicas = self.replicas;
        self.finalize(format);
        if self.had(LegacyFeature::JoinWithRole) {
            self.replicas = replicas;
        }
    }

    /// Records the zones of the founders, and assigns the groups anew with the zones in turn.
    pub(super) fn set_first_zones(&mut self, zones: &BTreeMap<NodeId, String>, groups: u64) {
        for (node, zone) in zones {
            if self.nodes.contains_key(node) {
                self.set_attributes(
                    *node,
                    &NodeAttributes { zone: zone.clone(), is_reader: false },
                );
            }
        }
        let nodes: Vec<_> = self.nodes.keys().map(|node| (*node, self.zone(*node))).collect();
        self.groups = assign_in_order(&alternate_zones(&nodes), groups, self.replicas);
    }

    pub(super) fn join(
        &mut self,
        node: NodeId,
        address: &str,
        incarnation: Incarnation,
        attributes: &NodeAttributes,
    ) -> Result<Change, CatalogRejection> {
        check_zone(&attributes.zone)?;
        let is_new = !self.nodes.contains_key(&node);
        let change = self.add_node(node, address, incarnation)?;
        // A node that is known describes itself in its reports.
        if is_new {
            self.set_attributes(node, attributes);
        }
        Ok(change)
    }

    pub(super) fn activate(&mut self, node: NodeId) -> Result<Change, CatalogRejection> {
        // A voter becomes active when its replacement ends, but a reader never gets the replicas for that.
        let replaces = self.replacement_chain().contains(&node) && !self.is_reader(node);
        if self.state_of(node)? != NodeState::Joining || replaces {
            return Ok(Change::None);
        }
        self.set_state(node, NodeState::Active);
        Ok(Change::Made)
    }

    /// Returns what the catalog can record of the attributes that a node reports: its zone also if it
    /// cannot become a reader.
    pub fn recordable_attributes(&self, node: NodeId, reported: &NodeAttributes) -> NodeAttributes {
        let is_reader =
            reported.is_reader && (self.is_reader(node) || self.check_may_read_only(node).is_ok());
        NodeAttributes { zone: reported.zone.clone(), is_reader }
    }

    /// Fails if the cluster cannot do without the votes of a node. A reader keeps its copies, so from
    /// format 3 on only the last voter is refused.
    pub(super) fn check_may_read_only(&self, node: NodeId) -> Result<(), CatalogRejection> {
        let has_other_voter = self.staying_voters().iter().any(|voter| *voter != node);
        match self.had(LegacyFeature::JoinWithRole) && has_other_voter {
            true => Ok(()),
            false => self.check_enough_stay(node),
        }
    }

    pub(super) fn set_attributes(&mut self, node: NodeId, attributes: &NodeAttributes) -> Change {
        let Some(placement) = &mut self.placement else { return Change::None };
        let known = if *attributes == NodeAttributes::default() {
            placement.nodes.remove(&node)
        } else {
            placement.nodes.insert(node, attributes.clone())
        };
        if known.unwrap_or_default() == *attributes { Change::None } else { Change::Made }
    }
}

#[cfg(test)]
mod tests;
