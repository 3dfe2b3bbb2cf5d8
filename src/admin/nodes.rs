//! Adds nodes to the cluster and replaces them.
//!
//! Promises: both may be repeated without harm. Relies on the system group to decide.

use crate::Admin;
use tetrarch_model::{Incarnation, NodeId};
use tetrarch_placement::CatalogCommand;
use tetrarch_runtime::boxed;
use tetrarch_service::CatalogChange;
use tetrarch_service::error::ServiceError;
use tetrarch_service::request::Context;

impl Admin {
    /// Adds a node to the cluster; returns the epoch at which the catalog has it. Repeating it is
    /// harmless.
    ///
    /// # Errors
    ///
    /// `Refused` when the system group rejects the node.
    #[boxed]
    pub async fn add_node(
        &self,
        node: NodeId,
        address: String,
        incarnation: Incarnation,
        context: Context,
    ) -> Result<u64, ServiceError> {
        let command = CatalogCommand::AddNode { node, address, incarnation };
        Ok(self.service.change(&command, &context).await?.epoch)
    }

    /// Moves the replicas of one node to another. The moves follow; [`Admin::cluster`] shows how many are
    /// left. Repeating it is harmless.
    ///
    /// # Errors
    ///
    /// `Refused` when the system group rejects the replacement, or it could not end.
    #[boxed]
    pub async fn replace(
        &self,
        old: NodeId,
        new: NodeId,
        context: Context,
    ) -> Result<CatalogChange, ServiceError> {
        let command = CatalogCommand::Replace { old, new };
        self.check_can_end(&command, &context).await?;
        self.service.change(&command, &context).await
    }
}
