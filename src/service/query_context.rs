//! The state that scans and watches of one node share: the replica reader, and the watch hub.
//!
//! Promises: rows of a namespace that a group knows to be deleted are not shown, however old the
//! local catalog is, and only the newest catalog decides that a namespace does not exist. Relies on
//! the consensus module for the catalog.

use std::sync::Arc;

use super::access::changes_epoch::EpochReader;
use super::cursor::SnapshotPosition;
use super::error::{ErrorKind, ExpiredCursor, ServiceError};
use super::local_groups::LocalGroups;
use super::replica_read::ReplicaReader;
use super::replica_read::namespace_groups::NamespaceGroups;
use super::replica_read::view_holds::PendingHolds;
use super::routing::catalog_refresh::CatalogRefresher;
use super::watch::{WatchHub, WatchMemory};
use tetrarch_placement::Catalog;
use tetrarch_runtime::{Env, Instant, boxed};

/// The replica reader and the watch hub of this node.
#[derive(Debug)]
pub struct QueryContext {
    pub(super) env: Env,
    pub(super) local_groups: Arc<dyn LocalGroups>,
    pub reader: Arc<dyn ReplicaReader>,
    /// The reader of changes for watches; it is the same as `reader`.
    pub(super) changes_reader: Arc<EpochReader>,
    pub hub: Arc<WatchHub>,
    catalog_refresher: Arc<CatalogRefresher>,
    pub(super) pending_holds: PendingHolds,
}

impl QueryContext {
    /// Creates the context; no task runs before the first watch.
    pub(super) fn new(
        env: Env,
        groups: Arc<dyn LocalGroups>,
        reader: Arc<dyn ReplicaReader>,
        catalog_refresher: Arc<CatalogRefresher>,
        memory: WatchMemory,
    ) -> Arc<Self> {
        let changes_reader = Arc::new(EpochReader::new(reader, Arc::clone(&groups)));
        let reader: Arc<dyn ReplicaReader> = changes_reader.clone();
        let hub =
            WatchHub::new(env.clone(), Arc::clone(&groups), Arc::clone(&changes_reader), memory);
        Arc::new(Self {
            env,
            local_groups: groups,
            reader,
            changes_reader,
            hub,
            catalog_refresher,
            pending_holds: PendingHolds::default(),
        })
    }

    /// Looks a namespace up, and waits for the catalog first.
    pub async fn namespace_groups(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<NamespaceGroups, ServiceError> {
        let catalog = self.catalog_at(0, deadline).await?;
        match NamespaceGroups::of(&catalog, name) {
            Err(error) if error.is_unknown_namespace() => {
                NamespaceGroups::of(&*self.catalog_refresher.catalog(deadline).await?, name)
            }
            known => known,
        }
    }

    /// Returns whether the namespace and its history are still those that were looked up, by a catalog that is at
    /// least as new as the one that a group knew when it responded.
    #[boxed]
    pub async fn is_current(
        &self,
        namespace: &NamespaceGroups,
        epoch: u64,
        deadline: Instant,
    ) -> Result<bool, ServiceError> {
        Ok(self.outdated_by(namespace, epoch, deadline).await?.is_none())
    }

    /// Does what [`Self::is_current`] does, but fails with the reason.
    pub(crate) async fn check_current(
        &self,
        namespace: &NamespaceGroups,
        epoch: u64,
        deadline: Instant,
    ) -> Result<(), ServiceError> {
        self.outdated_by(namespace, epoch, deadline).await?.map_or(Ok(()), |kind| Err(kind.into()))
    }

    /// Returns the error for a watch whose namespace was replaced, or has lost its history, while the watch began. A
    /// repeated request finds the new state.
    pub(crate) fn outdated_watch(&self, namespace: &NamespaceGroups) -> ServiceError {
        let name = namespace.name.clone();
        let catalog = self.local_groups.catalog().borrow().clone();
        if catalog
            .is_some_and(|now| now.namespace(&name).is_some_and(|entry| entry.id == namespace.id))
        {
            let reason =
                format!("the history of namespace {name:?} was turned off meanwhile: retry");
            return ErrorKind::Unavailable { reason }.into();
        }
        ErrorKind::NamespaceNotFound { name }.into()
    }

    /// Returns why rows that were read at an epoch must not be shown.
    async fn outdated_by(
        &self,
        namespace: &NamespaceGroups,
        epoch: u64,
        deadline: Instant,
    ) -> Result<Option<ErrorKind>, ServiceError> {
        if epoch <= namespace.epoch {
            return Ok(None);
        }
        self.catalog_at(epoch, deadline).await?;
        let now = self.namespace_groups(&namespace.name, deadline).await?;
        if now.id != namespace.id {
            return Ok(Some(ErrorKind::NamespaceNotFound { name: namespace.name.clone() }));
        }
        // A view would show the writes that were not recorded.
        Ok(namespace.has_lost_history(&now).then(|| ErrorKind::CursorGone {
            expired: ExpiredCursor::View,
            reason: "the namespace's history was turned off during the read: begin again"
                .to_owned(),
            restart: None,
        }))
    }

    /// Fetches the newest catalog if a cursor names a group that this node does not route to yet; returns whether
    /// the groups have changed.
    pub(super) async fn catch_up_with(
        &self,
        vector: &SnapshotPosition,
        namespace: &NamespaceGroups,
        deadline: Instant,
    ) -> Result<bool, ServiceError> {
        if vector.keys().next_back() <= namespace.groups.last() {
            return Ok(false);
        }
        let catalog = self.catalog_refresher.catalog(deadline).await?;
        Ok(NamespaceGroups::of(&catalog, &namespace.name)?.groups != namespace.groups)
    }

    pub(super) async fn catalog_at(
        &self,
        epoch: u64,
        deadline: Instant,
    ) -> Result<Arc<Catalog>, ServiceError> {
        let mut watch = self.local_groups.catalog();
        let wanted = |catalog: &Option<Arc<Catalog>>| {
            catalog.as_ref().is_some_and(|c| c.is_founded() && c.epoch >= epoch)
        };
        if let known @ Some(catalog) = &*watch.borrow()
            && wanted(known)
        {
            return Ok(Arc::clone(catalog));
        }
        let timeout = deadline.since(self.env.clock.now());
        let found = tokio::select! {
            found = tokio::time::timeout(timeout, watch.wait_for(wanted)) => {
                found.ok().and_then(Result::ok).and_then(|catalog| catalog.clone())
            }
            () = self.env.tasks.waits_ended() => None,
        };
        let missing = || ErrorKind::Unavailable { reason: "this node knows no catalog yet".into() };
        found.ok_or_else(|| missing().into())
    }
}
