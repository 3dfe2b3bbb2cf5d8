//! Lets a node join with its zone and role.
//!
//! Promises: each request may be repeated without harm. Relies on the system group to decide.

use std::sync::Arc;
use std::time::Duration;

use crate::Admin;
use crate::limits::READY_AGE_MAX;
use crate::readiness::home_groups;
use tetrarch_consensus::limits::CATALOG_PROPOSE_MAX;
use tetrarch_model::{GroupId, Incarnation, NodeId};
use tetrarch_placement::planner::estimate::{is_spare, may_be_spare};
use tetrarch_placement::{
    Catalog, CatalogCommand, CatalogReply, NodeAttributes, NodeEntry, NodeState, RejectionCode,
};
use tetrarch_runtime::boxed;
use tetrarch_service::{CatalogChange, Context, ErrorKind, ServiceError, no_catalog};

impl Admin {
    /// Refuses a node that the catalog of this node would refuse for good.
    ///
    /// # Errors
    ///
    /// `Refused` when the address is invalid, or the id or the data directory is taken.
    pub fn check_new_node(
        &self,
        node: NodeId,
        address: &str,
        incarnation: Incarnation,
    ) -> Result<(), ServiceError> {
        let mut catalog = Catalog::clone(&*self.service.catalog().ok_or_else(no_catalog)?);
        let address = address.to_owned();
        match catalog.apply(&CatalogCommand::AddNode { node, address, incarnation }) {
            CatalogReply::Refused { code, reason } if code != RejectionCode::TooMany => {
                Err(ErrorKind::Refused { code, reason }.into())
            }
            _ => Ok(()),
        }
    }

    /// Adds a node with its zone and role, as [`Admin::add_node`] does.
    ///
    /// # Errors
    ///
    /// `Refused` when the system group rejects the node.
    #[boxed]
    pub async fn join(
        &self,
        node: NodeId,
        address: String,
        incarnation: Incarnation,
        attributes: NodeAttributes,
        context: Context,
    ) -> Result<CatalogChange, ServiceError> {
        let command = match attributes == NodeAttributes::default() {
            true => CatalogCommand::AddNode { node, address, incarnation },
            false => CatalogCommand::Join { node, address, incarnation, attributes },
        };
        self.service.change(&command, &context).await
    }

    /// Records that this node has joined, if no vote in a group will make it active. Returns when the
    /// node is active or removed.
    ///
    /// Only the node itself proposes that, because it must first store which eventual namespaces it
    /// awaits. It begins that list only while it is joining.
    #[boxed]
    pub async fn activate(self, check_every: Duration) {
        let (coordinator, node) = (&self.coordinator, self.coordinator.node);
        loop {
            tokio::time::sleep(check_every).await;
            let Some(catalog) = self.service.catalog() else { continue };
            match catalog.nodes.get(&node).map(|entry| entry.state) {
                Some(NodeState::Active | NodeState::Removed) => return,
                Some(NodeState::Joining) => {}
                _ => continue,
            }
            if coordinator.shards.obstacle().is_none() && self.awaits_no_replica(catalog).await {
                let deadline = coordinator.env.clock.now() + CATALOG_PROPOSE_MAX;
                let (activate, context) =
                    (CatalogCommand::Activate { node }, Context::new(deadline, "activate"));
                if let Err(error) = self.service.change(&activate, &context).await {
                    tracing::info!(%error, "cannot record that this node has joined, retrying");
                }
            }
        }
    }

    /// Returns whether this node is a reader with all its copies, or the planner has no replica for it. A home that is
    /// down holds up no reader. The founders of a home have their replicas without the change that activates others.
    async fn awaits_no_replica(&self, catalog: Arc<Catalog>) -> bool {
        let (groups, node) = (&self.coordinator.groups, self.coordinator.node);
        if catalog.is_reader(node) {
            let is_current =
                |group: &GroupId| groups.staleness(*group).is_some_and(|age| age <= READY_AGE_MAX);
            let unserved = self.unserved(&catalog, &home_groups(&catalog));
            let assigned =
                catalog.groups.keys().filter(|group| catalog.assigns_replica(**group, node));
            return assigned.filter(|group| !unserved.contains(**group)).all(is_current);
        }
        let is_successor = |entry: &NodeEntry| entry.state == NodeState::Replaced { by: node };
        if catalog.groups_on(node).any(|group| catalog.home_of_group(group).is_some()) {
            return !catalog.nodes.values().any(is_successor);
        }
        if !may_be_spare(&catalog, node) {
            return false;
        }
        let Some(report) = groups.placement().await else { return false };
        self.coordinator.env.tasks.blocking(move || is_spare(&catalog, &report.facts, node)).await
    }
}
