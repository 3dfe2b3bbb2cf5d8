//! Lists, describes, creates, changes and deletes namespaces.
//!
//! Promises: a change that was acknowledged holds at every node. No request that begins later is
//! served by the earlier state, whatever catalog its node has. For this the response waits until
//! the catalog of this node has the change, and until every group that could hold keys of the
//! namespace rejects requests that were routed by an older catalog; nothing else waits for that.
//! Namespaces are listed and described as of now. Usage is about a second old. Relies on the system
//! group for the changes, on `epoch_fence`, and on leaders for purging a deleted namespace.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::MutexGuard;

use crate::limits::USAGE_FIRST_MAX;
use tetrarch_model::NamespaceId;
use tetrarch_placement::limits::{NAMESPACES_MAX, NAMESPACES_RESERVE};
use tetrarch_placement::{
    CatalogCommand, Feature, Layout, Mode, NamespaceEntry, RejectionCode, Right,
};

use super::catalog_change::CatalogChange;
use super::error::{ErrorCode, ErrorKind, ServiceError};
use super::request::{Context, NamespaceChange, NamespaceRequest};
use super::response::{NamespaceChangeResult, NamespaceRemoved, NamespaceView};
use super::restore::{missing_namespace, restoring};
use super::routing::epoch_fence::{groups_with_keys, holders_of};
use super::routing::route::RoutingTable;
use super::shared_places::has_share;
use super::{Service, ceil_ms};

impl Service {
    /// Returns all namespaces, by name, except those that are being restored: no backup of any release
    /// must take them for whole.
    ///
    /// # Errors
    ///
    /// When no catalog is known in time.
    pub async fn namespaces(&self, context: Context) -> Result<Vec<NamespaceView>, ServiceError> {
        let routes = self.newest_routes(&context).await?;
        let ids: Vec<NamespaceId> = routes.catalog.namespaces.values().map(|e| e.id).collect();
        self.wait_for_usage(&ids, &context).await;
        let all = routes.catalog.namespaces.iter();
        let namespaces = all.filter(|(name, _)| routes.catalog.restore_of(name).is_none());
        Ok(namespaces.map(|(name, entry)| self.view(&routes, name, entry)).collect())
    }

    /// Returns one namespace.
    ///
    /// # Errors
    ///
    /// When no namespace has this name, or no catalog is known in time.
    pub async fn namespace(
        &self,
        name: &str,
        context: Context,
    ) -> Result<NamespaceView, ServiceError> {
        let routes = self.newest_routes(&context).await?;
        let entry = routes
            .catalog
            .namespace(name)
            .ok_or_else(|| missing_namespace(&routes.catalog, name))?;
        self.wait_for_usage(&[entry.id], &context).await;
        Ok(self.view(&routes, name, entry))
    }

    /// Creates a namespace. Repeating the request has no further effect.
    ///
    /// # Errors
    ///
    /// `NamespaceExists` when one of this name exists with other settings.
    pub async fn create_namespace(
        &self,
        request: NamespaceRequest,
        context: Context,
    ) -> Result<NamespaceChangeResult, ServiceError> {
        let NamespaceRequest { name, mode, layout, limits, quota, history, data_type, topology } =
            request;
        let command = CatalogCommand::CreateNamespace {
            name: name.clone(),
            mode,
            layout,
            limits,
            quota,
            history_ms: ceil_ms(history),
            data_type,
            topology,
        };
        let turn = self.check_namespace_share(&name, &context).await?;
        let change = self.apply_namespace_command(&name, &command, &context).await?;
        let routes = self.routes_at_epoch(change.epoch, &context).await?;
        drop(turn);
        // The groups may also hold keys of an earlier namespace of this name, whose deletion was
        // never acknowledged.
        let groups = groups_with_keys(&routes.catalog);
        self.coordinator
            .raise_epoch(groups, routes.catalog.last_deletion_epoch(), &context)
            .await?;
        self.change_result(&routes, &name, change, &context).await
    }

    /// Refuses a new namespace beyond the limit, unless its user administers few or the whole cluster. The caller
    /// holds the guard until the catalog has the namespace, so that concurrent requests cannot use up the reserve.
    async fn check_namespace_share(
        &self,
        name: &str,
        context: &Context,
    ) -> Result<Option<MutexGuard<'_, ()>>, ServiceError> {
        let used = self.coordinator.wait_for_catalog(context).await?.catalog.namespace_ids_in_use();
        if context.access.allows_cluster() || used < NAMESPACES_MAX / 2 {
            return Ok(None);
        }
        let wait = context.deadline.since(self.env().clock.now());
        let turn = tokio::time::timeout(wait, self.coordinator.namespace_creation.lock()).await;
        let turn = turn.map_err(|_elapsed| ErrorKind::Overloaded {
            reason: "this node is creating other namespaces: try again".to_owned(),
        })?;
        let routes = self.coordinator.wait_for_catalog(context).await?;
        let (all, used) = (&routes.catalog.namespaces, routes.catalog.namespace_ids_in_use());
        let held =
            all.keys().filter(|it| context.access.allows_namespace(Right::Admin, it)).count();
        if all.contains_key(name) || has_share(held, used, NAMESPACES_MAX, NAMESPACES_RESERVE) {
            return Ok(Some(turn));
        }
        let reason = format!(
            "the cluster has reached its limit of {NAMESPACES_MAX} namespaces, and this user administers {held} \
             of them; delete some, or put keys under a prefix of their own"
        );
        Err(ErrorKind::Rejected { code: ErrorCode::Refused, reason }.into())
    }

    /// Changes a namespace's settings.
    ///
    /// # Errors
    ///
    /// When no namespace has this name, or the settings are rejected.
    pub async fn change_namespace(
        &self,
        name: &str,
        change: NamespaceChange,
        context: Context,
    ) -> Result<NamespaceChangeResult, ServiceError> {
        let NamespaceChange { key_bytes_max, value_bytes_max, quota, history, topology, if_epoch } =
            change;
        let command = CatalogCommand::ChangeNamespace {
            name: name.to_owned(),
            if_epoch,
            key_bytes_max,
            value_bytes_max,
            quota,
            history_ms: history.map(ceil_ms),
            topology,
        };
        let change = self.apply_namespace_command(name, &command, &context).await?;
        let routes = self.routes_at_epoch(change.epoch, &context).await?;
        if let Some(entry) = change.entry.as_ref().filter(|entry| entry.mode == Mode::Linearizable)
        {
            let groups = holders_of(&routes.catalog, entry);
            self.coordinator.raise_epoch(groups, entry.epoch, &context).await?;
            if entry.recorded_since == entry.epoch {
                // Only writes after the recorded start are listed. The change is made even if that is late.
                let deadline = context
                    .deadline
                    .min(self.env().clock.now() + crate::limits::CATALOG_APPLY_WAIT_MAX);
                drop(
                    Box::pin(self.history_of(name, &Context { deadline, ..context.clone() })).await,
                );
            }
        }
        let result = self.change_result(&routes, name, change, &context).await?;
        Ok(NamespaceChangeResult { created: false, ..result })
    }

    /// Returns the namespace as a change left it. If another request has deleted it since, the
    /// error must not read as if nothing had been done; a client that repeats the request gets the
    /// stored result.
    async fn change_result(
        &self,
        routes: &RoutingTable,
        name: &str,
        change: CatalogChange,
        context: &Context,
    ) -> Result<NamespaceChangeResult, ServiceError> {
        let CatalogChange { made: created, entry, replayed, .. } = change;
        let now = routes.catalog.namespace(name).map(|now| now.id);
        let deleted = || ErrorKind::NamespaceDeleted { name: name.to_owned() };
        let entry = entry.filter(|entry| replayed || now == Some(entry.id)).ok_or_else(deleted)?;
        self.wait_for_usage(&[entry.id], context).await;
        Ok(NamespaceChangeResult { view: self.view(routes, name, &entry), created, replayed })
    }

    pub(super) async fn newest_routes(
        &self,
        context: &Context,
    ) -> Result<Arc<RoutingTable>, ServiceError> {
        self.coordinator.wait_for_catalog(context).await?;
        self.coordinator.catalog_refresher.catalog(context.deadline).await?;
        self.coordinator.wait_for_catalog(context).await
    }

    /// Returns the routing table of this node after a change that was made in this epoch.
    async fn routes_at_epoch(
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

    /// Deletes a namespace: it no longer exists once this returns; its keys are purged in the
    /// background.
    ///
    /// # Errors
    ///
    /// When no namespace has this name, or it may not be deleted.
    pub async fn delete_namespace(
        &self,
        name: &str,
        context: Context,
    ) -> Result<NamespaceRemoved, ServiceError> {
        let command = CatalogCommand::DeleteNamespace { name: name.to_owned() };
        let CatalogChange { epoch, replayed, .. } =
            self.apply_namespace_command(name, &command, &context).await?;
        let routes = self.routes_at_epoch(epoch, &context).await?;
        self.coordinator.raise_epoch(groups_with_keys(&routes.catalog), epoch, &context).await?;
        Ok(NamespaceRemoved { epoch, replayed })
    }

    /// Starts a mode switch or a restore, or advances one by a step; returns the epoch of the change,
    /// once the catalog of this node has it.
    pub(super) async fn step_switch(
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
    async fn apply_namespace_command(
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

    /// Waits a moment for the usage of these namespaces, if it was not requested lately.
    pub(super) async fn wait_for_usage(&self, namespaces: &[NamespaceId], context: &Context) {
        // Half of the time at most: a response without usage is better than none.
        let remaining = context.deadline.since(self.coordinator.env.clock.now()) / 2;
        self.coordinator.usage.known(namespaces, remaining.min(USAGE_FIRST_MAX)).await;
    }

    /// Returns the number of keys and the bytes of a namespace, as far as they are known.
    pub(super) fn size_of(&self, entry: &NamespaceEntry) -> (Option<u64>, Option<u64>) {
        let used = self.coordinator.usage.of(entry.id);
        // Only cells are counted as they are added and removed, keys are not: a set of many
        // elements is one key.
        let held = (entry.mode == Mode::Eventual).then(|| {
            self.coordinator.shards.shard(entry.id).map_or(0, |shard| shard.stats().bytes)
        });
        let keys = used.filter(|_| held.is_none()).map(|(_, keys)| keys);
        (keys, held.or(used.map(|(bytes, _)| bytes)))
    }

    fn view(&self, routes: &RoutingTable, name: &str, entry: &NamespaceEntry) -> NamespaceView {
        let (keys, bytes) = self.size_of(entry);
        let groups = match (entry.mode, entry.layout) {
            (Mode::Eventual, _) => 0,
            (_, Layout::Ordered | Layout::Etcd) => 1,
            (_, Layout::Spread | Layout::Kubernetes) => {
                routes.catalog.groups.values().filter(|g| !g.ranges.is_empty()).count()
            }
        };
        NamespaceView {
            name: name.to_owned(),
            id: entry.id.0,
            mode: entry.mode,
            layout: entry.layout,
            limits: entry.limits,
            quota: entry.quota,
            history: Duration::from_millis(entry.history_ms),
            keys,
            bytes,
            history_bytes: self.coordinator.usage.history_bytes(entry.id),
            // Backups with this number get short floors. One that may have got a long floor before must not.
            revision_floor: (entry.layout == Layout::Etcd
                && routes.catalog.allows(Feature::ShortFloors))
            .then(|| routes.catalog.floor_of(entry.id)),
            groups: u64::try_from(groups).unwrap_or(u64::MAX),
            data_type: entry.data_type,
            topology: (entry.mode == Mode::Eventual).then(|| entry.topology.clone()),
            epoch: routes.catalog.epoch,
        }
    }
}
