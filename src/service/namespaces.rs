//! Lists, describes, creates, changes and deletes namespaces.
//!
//! Promises: a change that was acknowledged holds at every node. No request that begins later is
//! served by the earlier state, whatever catalog its node has. For this the response waits until
//! the catalog of this node has the change, and until every group that could hold keys of the
//! namespace rejects requests that were routed by an older catalog; nothing else waits for that.
//! Namespaces are listed and described as of now. Usage is about a second old. Relies on the system
//! group for the changes, on `epoch_fence`, and on leaders for purging a deleted namespace.

use std::time::Duration;

use tokio::sync::MutexGuard;

use futures_util::future::join;

use super::catalog_change::CatalogChange;
use super::error::{ErrorCode, ErrorKind, ServiceError};
use super::request::{Context, NamespaceChange, NamespaceRequest};
use super::response::{HomeView, NamespaceChangeResult, NamespaceRemoved, NamespaceView};
use super::routing::route::RoutingTable;
use super::{Homes, Service, ceil_ms};
use crate::quota::Charge;
use crate::routing::route::missing_namespace;
use crate::shared_permits::has_share;
use tetrarch_model::NamespaceId;
use tetrarch_placement::limits::{NAMESPACES_MAX, NAMESPACES_RESERVE};
use tetrarch_placement::{Catalog, CatalogCommand, HomeChange, Mode, NamespaceEntry, Right};
use tetrarch_runtime::{CollectBTree, boxed};

/// The namespaces of the cluster, as one node reaches them.
#[derive(Clone, Copy, Debug)]
pub struct Namespaces<'a>(pub &'a Service);

impl Namespaces<'_> {
    /// Returns all namespaces, by name, except those that are being restored: no backup of any release
    /// must take them for whole.
    ///
    /// # Errors
    ///
    /// When no catalog is known in time.
    #[boxed]
    pub async fn list(&self, context: Context) -> Result<Vec<NamespaceView>, ServiceError> {
        let routes = self.0.newest_routes(&context).await?;
        let ids: Vec<NamespaceId> = routes.catalog.namespaces.values().map(|e| e.id).collect();
        self.0.wait_for_usage(&ids, &context).await;
        let all = routes.catalog.namespaces.iter();
        let namespaces = all.filter(|(name, _)| routes.catalog.restore_of(name).is_none());
        Ok(namespaces.map(|(name, entry)| self.view(&routes, name, entry)).collect())
    }

    /// Returns one namespace.
    ///
    /// # Errors
    ///
    /// When no namespace has this name, or no catalog is known in time.
    #[boxed]
    pub async fn get(&self, name: &str, context: Context) -> Result<NamespaceView, ServiceError> {
        let routes = Homes(self.0).routes_to_describe(name, &context).await?;
        let entry = routes
            .catalog
            .namespace(name)
            .ok_or_else(|| missing_namespace(&routes.catalog, name))?;
        self.0.wait_for_usage(&[entry.id], &context).await;
        Ok(self.view(&routes, name, entry))
    }

    /// Creates a namespace. Repeating the request has no further effect.
    ///
    /// # Errors
    ///
    /// `NamespaceExists` when one of this name exists with other settings.
    #[boxed]
    pub async fn create(
        &self,
        request: NamespaceRequest,
        context: Context,
    ) -> Result<NamespaceChangeResult, ServiceError> {
        let NamespaceRequest {
            name,
            mode,
            layout,
            limits,
            quota,
            history,
            data_type,
            topology,
            home,
        } = request;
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
        let command = self.with_home(command, &name, home, &context)?;
        Homes(self.0).wait_for_name(&name, &context).await?;
        let turn = self.check_namespace_share(&name, &context).await?;
        let change = self.0.apply_namespace_command(&name, &command, &context).await?;
        let routes = self.0.routes_at_epoch(change.epoch, &context).await?;
        drop(turn);
        // The groups may also hold keys of an earlier namespace of this name, whose deletion was
        // never acknowledged.
        let catalog = &routes.catalog;
        let groups = catalog.shared_groups();
        self.0.coordinator.raise_epoch(groups, catalog.last_deletion_epoch(), &context).await?;
        if let Some(entry) = change.entry.as_ref().filter(|entry| entry.layout.is_home()) {
            // The new group confirms that as soon as it serves.
            self.0.coordinator.raise_epoch(catalog.groups_of(entry), entry.epoch, &context).await?;
        }
        if let Some(view) = self.view_of_new(&routes, &name, &change) {
            return Ok(NamespaceChangeResult { view, created: true, replayed: false });
        }
        self.change_result(&routes, &name, change, &context).await
    }

    /// Returns a namespace that a change has just created, and that is therefore empty. That saves a sum of the usage,
    /// which reads all namespaces. Returns `None` for one whose limits, home or shard need that sum before it is used.
    fn view_of_new(
        &self,
        routes: &RoutingTable,
        name: &str,
        change: &CatalogChange,
    ) -> Option<NamespaceView> {
        let entry = change.entry.as_ref().filter(|_| change.made && !change.replayed)?;
        let exists = routes.catalog.namespace(name).is_some_and(|now| now.id == entry.id);
        let needs_sum = entry.mode == Mode::Eventual
            || entry.layout.is_home()
            || routes.catalog.is_limited(name, entry);
        let view = (exists && !needs_sum).then(|| self.view(routes, name, entry))?;
        Some(NamespaceView { keys: Some(0), bytes: Some(0), ..view })
    }

    fn with_home(
        &self,
        command: CatalogCommand,
        name: &str,
        home: Option<HomeChange>,
        context: &Context,
    ) -> Result<CatalogCommand, ServiceError> {
        let homes = home.into_iter().map(|home| (name.to_owned(), home)).collect_btree();
        Homes(self.0).add_to(command, homes, context)
    }

    /// Refuses a new namespace beyond the limit, unless its user administers few or the whole cluster. The caller
    /// holds the guard until the catalog has the namespace, so that concurrent requests cannot use up the reserve.
    async fn check_namespace_share(
        &self,
        name: &str,
        context: &Context,
    ) -> Result<Option<MutexGuard<'_, ()>>, ServiceError> {
        let used =
            self.0.coordinator.wait_for_catalog(context).await?.catalog.namespace_ids_in_use();
        if context.access.allows_cluster() || used < NAMESPACES_MAX / 2 {
            return Ok(None);
        }
        let wait = context.deadline.since(self.0.env().clock.now());
        let turn = tokio::time::timeout(wait, self.0.coordinator.namespace_creation.lock()).await;
        let turn = turn.map_err(|_elapsed| ErrorKind::Overloaded {
            reason: "this node is creating other namespaces: try again".to_owned(),
        })?;
        let routes = self.0.coordinator.wait_for_catalog(context).await?;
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
    #[boxed]
    pub async fn change(
        &self,
        name: &str,
        change: NamespaceChange,
        context: Context,
    ) -> Result<NamespaceChangeResult, ServiceError> {
        let NamespaceChange {
            key_bytes_max,
            value_bytes_max,
            quota,
            history,
            topology,
            home,
            if_epoch,
        } = change;
        let command = CatalogCommand::ChangeNamespace {
            name: name.to_owned(),
            if_epoch,
            key_bytes_max,
            value_bytes_max,
            quota,
            history_ms: history.map(ceil_ms),
            topology,
        };
        let command = self.with_home(command, name, home, &context)?;
        let change = self.0.apply_namespace_command(name, &command, &context).await?;
        let routes = self.0.routes_at_epoch(change.epoch, &context).await?;
        if let Some(entry) = change.entry.as_ref().filter(|entry| entry.mode == Mode::Linearizable)
        {
            let groups = routes.catalog.groups_of(entry);
            let fenced = self.0.coordinator.raise_epoch(groups, entry.epoch, &context).await;
            fenced.map_err(|error| {
                Homes(self.0).explain_unfenced(&routes.catalog, entry.id, error)
            })?;
            if entry.recorded_since == entry.epoch {
                // Only writes after the recorded start are listed. The change is made even if that is late.
                let deadline = context
                    .deadline
                    .min(self.0.env().clock.now() + crate::limits::CATALOG_APPLY_WAIT_MAX);
                drop(
                    Box::pin(self.0.history_of(name, &Context { deadline, ..context.clone() }))
                        .await,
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
        self.0.wait_for_usage(&[entry.id], context).await;
        let mut view = self.view(routes, name, &entry);
        if created && entry.mode == Mode::Eventual {
            // The shard of a new namespace may not be open yet.
            view.bytes.get_or_insert(0);
        }
        Ok(NamespaceChangeResult { view, created, replayed })
    }

    /// Deletes a namespace: it no longer exists once this returns; its keys are purged in the
    /// background.
    ///
    /// # Errors
    ///
    /// When no namespace has this name, or it may not be deleted.
    #[boxed]
    pub async fn delete(
        &self,
        name: &str,
        context: Context,
    ) -> Result<NamespaceRemoved, ServiceError> {
        let command = CatalogCommand::DeleteNamespace { name: name.to_owned() };
        let deleted = self.0.apply_namespace_command(name, &command, &context).await;
        if deleted.as_ref().is_err_and(ServiceError::is_unknown_namespace) {
            // This may be the repetition of a deletion that a home has not confirmed.
            Homes(self.0).fence_deleted(name, &context).await?;
        }
        let CatalogChange { epoch, replayed, .. } = deleted?;
        let routes = self.0.routes_at_epoch(epoch, &context).await?;
        let shared =
            self.0.coordinator.raise_epoch(routes.catalog.shared_groups(), epoch, &context);
        let (of_home, of_shared) = join(Homes(self.0).fence_deleted(name, &context), shared).await;
        // The error of a home has the remedy for a lost region.
        of_home.and(of_shared)?;
        Ok(NamespaceRemoved { epoch, replayed })
    }

    fn view(&self, routes: &RoutingTable, name: &str, entry: &NamespaceEntry) -> NamespaceView {
        let (keys, bytes) = self.0.size_of(entry);
        let groups = match entry.mode {
            Mode::Eventual => 0,
            Mode::Linearizable if entry.layout.has_one_slot() => 1,
            Mode::Linearizable => routes.catalog.data_groups(),
        };
        let is_limited =
            self.0.with_catalog(|catalog| catalog.is_limited(name, entry)) == Some(true);
        // The last known usage of a silent group counts for limits, but is not shown as the present one.
        let charge = self.0.usage().charge(entry.id).filter(|_| bytes.is_some());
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
            history_bytes: charge.and_then(Charge::counted_history),
            overhead_bytes: charge.filter(|_| is_limited).map(|charge| charge.overhead),
            is_quota_reached: is_limited.then(|| self.is_quota_reached(&routes.catalog, entry)),
            // Backups with this number get short floors.
            revision_floor: entry
                .layout
                .is_unpartitioned_etcd()
                .then(|| routes.catalog.floor_of(entry.id)),
            groups,
            data_type: entry.data_type,
            topology: (entry.mode == Mode::Eventual).then(|| entry.topology.clone()),
            home: HomeView::of(&routes.catalog, entry.id),
            epoch: routes.catalog.epoch,
        }
    }

    /// Returns whether this node would refuse a write that makes the namespace larger.
    fn is_quota_reached(&self, catalog: &Catalog, entry: &NamespaceEntry) -> bool {
        let allowance = self.0.usage().allowance(catalog, entry);
        // The replica of an eventual namespace knows its usage before the next sum does.
        let replica = self.0.coordinator.shards.shard(entry.id);
        let limited_replica = replica.zip(allowance.limit);
        allowance.is_reached
            || limited_replica.is_some_and(|(shard, limit)| shard.usage().reaches(limit))
    }
}
