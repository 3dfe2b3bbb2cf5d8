//! The one way in which a request changes the catalog.
//!
//! Promises: a change that an older release could not read is refused before it reaches the log. Every change
//! has an idempotency record, under the client's key or a generated one, so it is retried after a lost
//! response and takes effect once. It has a [strict deadline](super::strict_deadline), so it cannot undo a
//! change that was begun after it had timed out.

use std::sync::Arc;

use super::error::{ErrorKind, ServiceError};
use super::keys::write::ProposalResult;
use super::limits::CATALOG_APPLY_WAIT_MAX;
use super::request::Context;
use super::routing::retry::{execute_with_retry, wait_until};
use super::routing::route::{RoutingTable, Target};
use super::{Service, internal};
use crate::routing::route::restoring;
use tetrarch_model::{Action, NamespaceId, Reply};
use tetrarch_placement::{
    CatalogCommand, CatalogReply, NamespaceEntry, RejectionCode, not_finalized,
};
use tetrarch_runtime::boxed;

/// The changes of the catalog belong to no namespace: their idempotency keys share one scope.
const SCOPE: NamespaceId = NamespaceId(0);

/// The result of a change of the catalog.
#[derive(Clone, Debug)]
pub struct CatalogChange {
    /// The epoch at which the catalog has it.
    pub epoch: u64,
    /// Whether an earlier request with the same idempotency key made it.
    pub replayed: bool,
    /// Whether the namespace was not as requested before.
    pub(crate) made: bool,
    /// The namespace that was created or changed.
    pub(crate) entry: Option<NamespaceEntry>,
}

impl CatalogChange {
    /// Returns the result of a request for what the catalog of this epoch already has.
    pub const fn needless(epoch: u64) -> Self {
        Self { epoch, replayed: false, made: false, entry: None }
    }
}

impl Service {
    /// Changes the catalog. The next request to this node sees the change.
    #[boxed]
    pub async fn change(
        &self,
        command: &CatalogCommand,
        context: &Context,
    ) -> Result<CatalogChange, ServiceError> {
        let change = self.change_catalog(command, context).await?;
        self.wait_for_epoch(change.epoch, context).await;
        Ok(change)
    }

    /// Changes the catalog through the system group. The catalog of this node may lack the change yet.
    ///
    /// # Errors
    ///
    /// `Refused` when the system group rejects the command, or an upgrade is not finalized.
    pub(crate) async fn change_catalog(
        &self,
        command: &CatalogCommand,
        context: &Context,
    ) -> Result<CatalogChange, ServiceError> {
        let coordinator = &self.coordinator;
        let context = &coordinator.with_strict_deadline(context)?;
        self.require_format(command.min_format(), context).await?;
        let key = coordinator.idempotency_key(context);
        let router = |routes: &RoutingTable| {
            let action = Action::Catalog(context.authorized(command).encode());
            coordinator.proposal(routes, Target::System, SCOPE, action, Some(&key))
        };
        let result = execute_with_retry(coordinator, context, &router).await?.proposal_result()?;
        let ProposalResult { group, by, replayed, .. } = result;
        let Reply::Catalog(bytes) = &result.reply else { return Err(result.unexpected()) };
        match CatalogReply::decode(bytes).map_err(|error| internal(group, &error.to_string()))? {
            CatalogReply::Done { epoch } => {
                Ok(CatalogChange { epoch, replayed, made: true, entry: None })
            }
            CatalogReply::Namespace { epoch, made, entry } => {
                Ok(CatalogChange { epoch, replayed, made, entry: Some(entry) })
            }
            CatalogReply::Refused { code, reason } => {
                let error = ServiceError::from(ErrorKind::Refused { code, reason });
                Err(error.with_group(group, Some(by)).with_replayed(replayed))
            }
        }
    }

    /// Returns whether the request is the retry of a change that was made. Its first result counts, whatever
    /// a check says now.
    #[boxed]
    pub async fn is_retried_change(&self, context: &Context) -> Result<bool, ServiceError> {
        match context.key_of_user() {
            Some(key) => self.has_record(Target::System, SCOPE, &key, context).await,
            None => Ok(false),
        }
    }

    /// Refuses what needs a newer format than the newest catalog has.
    async fn require_format(&self, min_format: u64, context: &Context) -> Result<(), ServiceError> {
        // This node's catalog may be old.
        if self.coordinator.wait_for_catalog(context).await?.catalog.format() >= min_format
            || self.newest_routes(context).await?.catalog.format() >= min_format
        {
            return Ok(());
        }
        let (code, reason) = (RejectionCode::NotFinalized, not_finalized(min_format));
        Err(ErrorKind::Refused { code, reason }.into())
    }

    /// Returns a routing table with every change that was acknowledged before.
    #[boxed]
    pub async fn newest_routes(
        &self,
        context: &Context,
    ) -> Result<Arc<RoutingTable>, ServiceError> {
        self.coordinator.wait_for_catalog(context).await?;
        self.coordinator.catalog_refresher.catalog(context.deadline).await?;
        self.coordinator.wait_for_catalog(context).await
    }

    /// Returns the routing table of this node after a change that was made in this epoch.
    pub(crate) async fn routes_at_epoch(
        &self,
        epoch: u64,
        context: &Context,
    ) -> Result<Arc<RoutingTable>, ServiceError> {
        self.wait_for_epoch(epoch, context).await;
        let routes = self.coordinator.wait_for_catalog(context).await?;
        if routes.catalog.epoch < epoch {
            let reason = "the change is made, but this node's catalog does not show it".to_owned();
            return Err(ErrorKind::OutcomeUnknown { reason }.into());
        }
        Ok(routes)
    }

    /// Starts a mode switch or a restore, or advances one by a step; returns the epoch of the change,
    /// once the catalog of this node has it.
    #[boxed]
    pub async fn step_switch(
        &self,
        name: &str,
        command: &CatalogCommand,
        context: &Context,
    ) -> Result<u64, ServiceError> {
        let CatalogChange { epoch, .. } =
            self.apply_namespace_command(name, command, context).await?;
        self.routes_at_epoch(epoch, context).await?;
        Ok(epoch)
    }

    /// Changes the catalog, and gives the rejections that concern the namespace their own errors.
    pub(crate) async fn apply_namespace_command(
        &self,
        name: &str,
        command: &CatalogCommand,
        context: &Context,
    ) -> Result<CatalogChange, ServiceError> {
        self.change_catalog(command, context).await.map_err(|error| {
            let ErrorKind::Refused { code, .. } = &error.kind else { return error };
            let kind = match code {
                RejectionCode::NamespaceExists => {
                    ErrorKind::NamespaceExists { name: name.to_owned() }
                }
                RejectionCode::UnknownNamespace => {
                    ErrorKind::NamespaceNotFound { name: name.to_owned() }
                }
                RejectionCode::Restoring => restoring(name),
                _ => return error,
            };
            ServiceError { kind, ..error }
        })
    }

    /// Waits until the catalog of this node has reached the epoch: the next request to this node
    /// then sees the change.
    pub(crate) async fn wait_for_epoch(&self, epoch: u64, context: &Context) {
        let remaining =
            context.deadline.since(self.coordinator.env.clock.now()).min(CATALOG_APPLY_WAIT_MAX);
        let known = wait_until(self.coordinator.groups.catalog(), |catalog| {
            catalog.as_ref().is_some_and(|catalog| catalog.epoch >= epoch)
        });
        // The change is made even if this node does not learn of it in time.
        drop(tokio::time::timeout(remaining, known).await);
    }
}

#[cfg(test)]
mod tests;
