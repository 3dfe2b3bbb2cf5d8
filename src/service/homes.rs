//! What requests need for homes, the namespaces with a Raft group of their own in one zone.
//!
//! Why it exists: the system group confirms the newest catalog, and its majority may be in other regions. A home must
//! work without them, so its own group confirms what the catalog says of it. Every change of a namespace raises the
//! minimum epoch of its groups before it is acknowledged, and a linearizable read fails below that epoch.
//!
//! Promises: a name is not given to a new namespace while a deleted home may still serve it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::select_ok;

use crate::error::{ErrorCode, ErrorKind, ServiceError};
use crate::response::HomeView;
use crate::routing::forward::{RowRead, StalenessBound};
use crate::routing::route::RoutingTable;
use crate::{Context, Service};
use tetrarch_model::{LeaseId, NamespaceId, OWNED_KEY};
use tetrarch_placement::{Catalog, CatalogCommand, HomeChange, slot_of};
use tetrarch_runtime::{CollectBTree, boxed};

/// The homes of the cluster, as one node reaches them.
#[derive(Clone, Copy, Debug)]
pub struct Homes<'a>(pub &'a Service);

impl Homes<'_> {
    /// Returns a command that also sets the homes of its namespaces; the command itself if there are none.
    ///
    /// # Errors
    ///
    /// `forbidden` unless the client administers the cluster.
    pub fn add_to(
        &self,
        command: CatalogCommand,
        homes: BTreeMap<String, HomeChange>,
        context: &Context,
    ) -> Result<CatalogCommand, ServiceError> {
        if homes.is_empty() {
            return Ok(command);
        }
        if !context.access.allows_cluster() {
            let reason = "a home and its read zones decide which nodes hold data, so only an administrator of the \
                cluster may set them";
            let code = ErrorCode::Forbidden;
            return Err(ErrorKind::Rejected { code, reason: reason.to_owned() }.into());
        }
        let coordinator = &self.0.coordinator;
        let catalog = self.0.catalog();
        let nodes = catalog.iter().flat_map(|catalog| catalog.staying_voters());
        let unreachable = nodes
            .filter(|node| *node != coordinator.node && coordinator.leaders.is_suspected(*node))
            .collect_btree();
        Ok(CatalogCommand::WithHomes { homes, unreachable, command: Box::new(command) })
    }

    /// Returns a routing table with every acknowledged change of one namespace. For a home, no other region is asked.
    ///
    /// # Errors
    ///
    /// When the group of the home does not respond in time, or for another namespace the system group.
    #[boxed]
    pub async fn routes_of(
        &self,
        name: &str,
        context: &Context,
    ) -> Result<Arc<RoutingTable>, ServiceError> {
        if !self.is_home(name, context).await? {
            return self.0.newest_routes(context).await;
        }
        let ownership_row = |routes: &RoutingTable| {
            let entry = routes.namespace(name)?;
            Ok(RowRead {
                slot: slot_of(entry.id, entry.layout, b""),
                key: Bytes::from_static(OWNED_KEY),
                staleness: StalenessBound::Linearizable,
                min_index: 0,
            })
        };
        self.0.read_row(&ownership_row, context).await?;
        self.0.coordinator.wait_for_catalog(context).await
    }

    /// Does the same, but also succeeds while a home is down, if the system group responds.
    #[boxed]
    pub(crate) async fn routes_to_describe(
        &self,
        name: &str,
        context: &Context,
    ) -> Result<Arc<RoutingTable>, ServiceError> {
        if !self.is_home(name, context).await? {
            return self.0.newest_routes(context).await;
        }
        let by_home = self.routes_of(name, context).boxed();
        let by_system_group = self.0.newest_routes(context).boxed();
        let (routes, _slower) = select_ok([by_home, by_system_group]).await?;
        Ok(routes)
    }

    /// Returns a routing table with all namespaces and groups that may have keys or locks of a lease.
    pub(crate) async fn routes_of_dependents(
        self,
        id: LeaseId,
        context: &Context,
    ) -> Result<Arc<RoutingTable>, ServiceError> {
        let known = self.0.coordinator.wait_for_catalog(context).await?;
        // A home has one namespace and one group for ever, and must not wait for other regions.
        if id.is_of_home() && known.lease_slot(id).is_ok() {
            return Ok(known);
        }
        self.0.newest_routes(context).await
    }

    async fn is_home(&self, name: &str, context: &Context) -> Result<bool, ServiceError> {
        let routes = self.0.coordinator.wait_for_catalog(context).await?;
        Ok(routes.catalog.namespace(name).is_some_and(|entry| entry.layout.is_home()))
    }

    /// Fences the deleted homes with a name, so that none of them serves it any more.
    ///
    /// # Errors
    ///
    /// `OutcomeUnknown`, with the remedy, when one does not confirm that in time.
    #[boxed]
    pub(crate) async fn fence_deleted(
        &self,
        name: &str,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let routes = self.0.coordinator.wait_for_catalog(context).await?;
        let groups = routes.catalog.deleted_home_groups(name);
        let epoch = routes.catalog.last_deletion_epoch();
        self.0.coordinator.raise_epoch(groups, epoch, context).await.map_err(|error| {
            let reason = format!(
                "namespace {name:?} is deleted, but its home has not confirmed that, and may still serve it in its \
                 region: retry when that region is back, or, if it is lost for good, remove its nodes with \
                 `tetrarch cluster remove NODE --drop-writes`"
            );
            ServiceError { kind: ErrorKind::OutcomeUnknown { reason }, ..error }
        })
    }

    /// Makes sure that a name can be given to a new namespace.
    ///
    /// # Errors
    ///
    /// `Unavailable` while a deleted home may still serve it.
    #[boxed]
    pub async fn release_name(&self, name: &str, context: &Context) -> Result<(), ServiceError> {
        self.fence_deleted(name, context).await.map_err(|error| match error.kind {
            ErrorKind::OutcomeUnknown { reason } => {
                ServiceError { kind: ErrorKind::Unavailable { reason }, ..error }
            }
            _ => error,
        })
    }
}

impl HomeView {
    /// Returns the home of a namespace, if it has one.
    pub fn of(catalog: &Catalog, namespace: NamespaceId) -> Option<Self> {
        let home = catalog.home_of(namespace)?;
        Some(Self {
            voters: catalog.groups.get(&home.group)?.replicas.len(),
            voters_outside: catalog.voters_outside(home).len(),
            home: home.clone(),
        })
    }
}
