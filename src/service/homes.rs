//! What requests need for homes, the namespaces with a Raft group of their own in one zone.
//!
//! Why it exists: the *catalog* describes all namespaces, and its version is its *epoch*. Normally the system group,
//! which replicates it, confirms that a node has the newest one. But the majority of that group may be in other
//! regions. A home must work without them, so its own group confirms what the catalog says of it. Every change of a
//! namespace raises the minimum epoch of its groups before it is acknowledged, and a linearizable read that was routed
//! by an older catalog fails. So a read that succeeds confirms the catalog.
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
use crate::routing::retry::wait_until;
use crate::routing::route::RoutingTable;
use crate::{Context, Service};
use tetrarch_model::{LeaseId, NamespaceId, NodeId, OWNED_KEY};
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

    /// Like [`Self::routes_of`], but also succeeds while a home is down, if the system group responds.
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

    /// Refuses to create a home in a zone in which too few nodes respond for a majority of its voters. It could neither
    /// be filled nor dropped, and would keep its name from being used.
    ///
    /// # Errors
    ///
    /// `refused`, with the remedy.
    pub fn check_zone_responds(&self, catalog: &Catalog, zone: &str) -> Result<(), ServiceError> {
        let coordinator = &self.0.coordinator;
        let nodes = catalog.staying_voters_in(zone);
        let is_silent =
            |node: &&NodeId| **node != coordinator.node && coordinator.leaders.is_suspected(**node);
        let silent: Vec<String> = nodes.iter().filter(is_silent).map(ToString::to_string).collect();
        let responding = (nodes.len() - silent.len()) as u64;
        if silent.is_empty() || responding > catalog.replicas / 2 {
            return Ok(());
        }
        let reason = format!(
            "zone {zone} cannot take a home now, because these of its nodes do not respond: {}; retry when they are \
             back, or choose another zone",
            silent.join(", ")
        );
        Err(ErrorKind::Rejected { code: ErrorCode::Refused, reason }.into())
    }

    /// Returns the error of a change that the catalog has, and that the groups of its namespace have not confirmed. For
    /// a home that is down it says that the change took effect, since no retry would help.
    pub(crate) fn explain_unfenced(
        self,
        catalog: &Catalog,
        namespace: NamespaceId,
        error: ServiceError,
    ) -> ServiceError {
        let home = catalog.home_of(namespace);
        let Some(home) = home.filter(|home| self.0.coordinator.lacks_majority(home.group)) else {
            return error;
        };
        let name = &home.name;
        let recorded = if catalog.voters_outside(home).is_empty() {
            "the change is recorded, and applies there".to_owned()
        } else {
            format!("the move to {} is recorded, and goes on", home.zone)
        };
        let reason = format!(
            "the home of {name} does not respond: {recorded} when a majority of its voters is back; follow it with \
             `tetrarch ns get {name}`"
        );
        ServiceError { kind: ErrorKind::Unfinished { reason }, ..error }
    }

    async fn is_home(&self, name: &str, context: &Context) -> Result<bool, ServiceError> {
        let routes = self.0.coordinator.wait_for_catalog(context).await?;
        Ok(routes.is_home(name))
    }

    /// Raises the minimum epoch of the deleted homes with a name, so that none of them serves it any more.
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
            let reason = unconfirmed_deletion(name);
            ServiceError { kind: ErrorKind::OutcomeUnknown { reason }, ..error }
        })
    }

    /// Waits until the deleted homes with a name are dropped. Before, the catalog refuses that name to a new namespace.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the deadline passes first.
    #[boxed]
    pub async fn wait_for_name(&self, name: &str, context: &Context) -> Result<(), ServiceError> {
        let coordinator = &self.0.coordinator;
        let is_released = |catalog: &Option<Arc<Catalog>>| {
            catalog.as_ref().is_none_or(|catalog| catalog.is_name_released(name))
        };
        let released = wait_until(coordinator.groups.catalog(), is_released);
        let time_left = context.deadline.since(coordinator.env.clock.now());
        if tokio::time::timeout(time_left, released).await.is_err() {
            return Err(ErrorKind::Unavailable { reason: unconfirmed_deletion(name) }.into());
        }
        Ok(())
    }
}

fn unconfirmed_deletion(name: &str) -> String {
    format!(
        "namespace {name:?} is deleted, but its home has not confirmed that, and may still serve it in its region: \
         retry when that region is back, or, if it is lost for good, remove its nodes with \
         `tetrarch cluster remove NODE --drop-writes`"
    )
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
