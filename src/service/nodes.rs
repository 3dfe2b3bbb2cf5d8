//! Adds nodes to the cluster and replaces them.
//!
//! Promises: both may be repeated without harm. Relies on the system group to decide.

use tetrarch_model::{Command, Incarnation, NodeId, Reply};
use tetrarch_placement::{CatalogCommand, CatalogReply};

use super::error::{ErrorKind, ServiceError};
use super::request::Context;
use super::routing::forward::GroupRequest;
use super::routing::retry::{RoutedRequest, execute_with_retry};
use super::routing::route::{RoutingTable, Target};
use super::{Service, internal};

impl Service {
    /// Adds a node to the cluster; returns the epoch at which the catalog has it. Repeating it is
    /// harmless.
    ///
    /// # Errors
    ///
    /// `Refused` when the system group rejects the node.
    pub async fn add_node(
        &self,
        node: NodeId,
        address: String,
        incarnation: Incarnation,
        context: Context,
    ) -> Result<u64, ServiceError> {
        self.change(&CatalogCommand::AddNode { node, address, incarnation }, &context).await
    }

    /// Moves the replicas of one node to another; returns the epoch at which the catalog has the
    /// decision. The moves follow; [`Service::cluster`] shows how many are left. Repeating it is
    /// harmless.
    ///
    /// # Errors
    ///
    /// `Refused` when the system group rejects the replacement, or it could not end.
    pub async fn replace(
        &self,
        old: NodeId,
        new: NodeId,
        context: Context,
    ) -> Result<u64, ServiceError> {
        let command = CatalogCommand::Replace { old, new };
        self.check_can_end(&command, &context).await?;
        self.change(&command, &context).await
    }

    /// Changes the catalog; the next request to this node then sees the change.
    pub(super) async fn change(
        &self,
        command: &CatalogCommand,
        context: &Context,
    ) -> Result<u64, ServiceError> {
        self.require_format(command.min_format(), context).await?;
        let router = |routes: &RoutingTable| {
            let command = context.authorized(routes, command);
            let request = GroupRequest::Propose(Command::Catalog(command.encode()).encode());
            Ok(RoutedRequest { target: Target::System, request, repeatable: false, earlier: None })
        };
        let result =
            execute_with_retry(&self.coordinator, context, &router).await?.proposal_result()?;
        let Reply::Catalog(bytes) = &result.reply else { return Err(result.unexpected()) };
        match CatalogReply::decode(bytes) {
            Ok(CatalogReply::Done { epoch } | CatalogReply::Namespace { epoch, .. }) => {
                self.wait_for_epoch(epoch, context).await;
                Ok(epoch)
            }
            Ok(CatalogReply::Refused { code, reason }) => {
                Err(ErrorKind::Refused { code, reason }.into())
            }
            Err(error) => Err(internal(result.group, &error.to_string())),
        }
    }
}
