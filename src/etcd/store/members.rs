//! What the clients of etcd's API learn of the cluster: its id, its members and their status.
//!
//! Promises: the id changes when revisions may have been lost: at a recovery, and when the name gets another
//! namespace.

use xxhash_rust::xxh3::xxh3_64;

use super::{EtcdError, EtcdNamespace};
use crate::store::EtcdStore;
use crate::store::limits::{ETCD_STATUS_CONFIRM_MAX, ETCD_STEP_MAX};
use crate::store::query::Freshness;
use tetrarch_model::NodeId;
use tetrarch_model::etcd::Wanted;
use tetrarch_placement::{CatalogCommand, EtcdUrls};
use tetrarch_runtime::boxed;
use tetrarch_service::Context;
use tetrarch_service::error::{ErrorKind, ServiceError};
use tetrarch_service::routing::forward::GroupRequest;
use tetrarch_service::routing::retry::{RoutedRequest, execute_with_retry, wait_until};
use tetrarch_service::routing::route::{RoutingTable, Target};

/// A node that serves a namespace through etcd's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdMember {
    /// The node.
    pub node: NodeId,
    /// Its native address, `host:port`.
    pub address: String,
    /// The URLs of its listeners for the namespace.
    pub urls: Vec<String>,
}

/// The status of a namespace, as far as this node knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdStatus {
    /// The revision of the main partition.
    pub revision: u64,
    /// The leader of that partition's group.
    pub leader: Option<NodeId>,
    /// The applied index of that group.
    pub index: u64,
    /// The bytes of keys and history. A group that has not reported counts with its last known size.
    pub bytes: u64,
    /// Whether every group has reported its size.
    pub is_size_known: bool,
}

impl EtcdNamespace {
    /// Returns the id of the cluster that clients see.
    pub fn cluster_id(&self) -> u64 {
        let numbers = self.service.with_catalog(|it| [it.cluster.0, it.recoveries(), self.id.0]);
        xxh3_64(numbers.unwrap_or_default().map(u64::to_be_bytes).as_flattened()).max(1)
    }

    /// Returns the nodes that serve the namespace, also those that are down.
    pub fn members(&self) -> Vec<EtcdMember> {
        let Some(catalog) = self.service.catalog() else { return Vec::new() };
        let members = catalog.present_nodes().filter_map(|(node, entry)| {
            let own =
                catalog.etcd_listeners.get(&node)?.iter().filter(|(name, _)| **name == *self.name);
            let urls: Vec<String> = own.map(|(_, url)| url.clone()).collect();
            (!urls.is_empty()).then(|| EtcdMember { node, address: entry.address.clone(), urls })
        });
        members.collect()
    }

    /// Returns whether the namespace has used up its quota or its disks.
    ///
    /// # Errors
    ///
    /// When it has a quota or a ceiling, and a group does not report its usage in time.
    pub async fn is_full(&self, context: &Context) -> Result<bool, EtcdError> {
        if self.has_full_disks().await {
            return Ok(true);
        }
        let Some(catalog) = self.service.catalog() else { return Ok(false) };
        let entry = catalog.namespace(&self.name);
        let Some(entry) = entry.filter(|entry| catalog.is_limited(&self.name, entry)) else {
            return Ok(false);
        };
        self.service.wait_for_usage(&[self.id], context).await;
        let reason = "a group has not reported its usage, so the quota may be used up".to_owned();
        let unknown = || ServiceError::from(ErrorKind::Unavailable { reason });
        self.service.usage().of(self.id).ok_or_else(unknown)?;
        Ok(self.service.usage().allowance(&catalog, entry).is_reached)
    }

    /// Makes the shortest read of the main partition, for a health check.
    ///
    /// # Errors
    ///
    /// When it does not succeed in time.
    pub async fn probe(&self, is_serializable: bool, context: &Context) -> Result<(), EtcdError> {
        let freshness = if is_serializable { Freshness::Any } else { Freshness::Linearizable };
        self.read(self.main_slot(), &Wanted::State, freshness, context).await.map(drop)
    }

    /// Lets a node without a replica learn who leads. A read does not tell, since a near follower may serve it.
    /// Returns whether the node's knowledge is current.
    async fn find_leader(&self, context: &Context) -> bool {
        let coordinator = &self.service.coordinator;
        let group = coordinator.routing_table().and_then(|routes| routes.group(self.main_slot()));
        if let Some(group) = group.filter(|group| !coordinator.groups.hosts(*group)) {
            let request = |_: &RoutingTable| {
                Ok(RoutedRequest::read(Target::Slot(self.main_slot()), GroupRequest::ReadIndex))
            };
            if let Err(error) = execute_with_retry(coordinator, context, &request).await {
                tracing::debug!(%group, %error, "cannot find the leader");
                return false;
            }
        }
        true
    }

    /// Returns the status.
    ///
    /// # Errors
    ///
    /// When no replica responds in time.
    pub async fn status(&self, context: &Context) -> Result<EtcdStatus, EtcdError> {
        let soon = self.service.env().clock.now() + ETCD_STATUS_CONFIRM_MAX;
        let short = Context { deadline: context.deadline.min(soon), ..context.clone() };
        let (revision, is_found) = tokio::join!(self.revision(&short), self.find_leader(&short));
        let is_led = revision.is_ok() && is_found;
        let (answer, seen) =
            self.read(self.main_slot(), &Wanted::State, Freshness::Any, context).await?;
        let (leader, index) = match seen {
            Freshness::AtLeast(group, index) => {
                (self.service.coordinator.leaders.known(group).filter(|_| is_led), index)
            }
            Freshness::Linearizable | Freshness::Any => (None, 0),
        };
        self.service.wait_for_usage(&[self.id], context).await;
        let usage = self.service.usage();
        let bytes = usage.charge(self.id).unwrap_or_default().data;
        let is_size_known = usage.is_reported(self.id);
        Ok(EtcdStatus { revision: answer.state.revision, leader, index, bytes, is_size_known })
    }
}

impl EtcdStore {
    /// Keeps the URLs at which this node serves etcd's API in the catalog, for ever.
    #[boxed]
    pub async fn announce_urls(self, urls: EtcdUrls) {
        let node = self.service().node();
        loop {
            wait_until(self.service().coordinator.groups.catalog(), |catalog| {
                catalog.as_ref().is_some_and(|catalog| {
                    catalog.etcd_listeners.get(&node).map_or(&[][..], Vec::as_slice) != urls
                })
            })
            .await;
            let context =
                Context::new(self.service().env().clock.now() + ETCD_STEP_MAX, "announce");
            let command = CatalogCommand::SetEtcdUrls { node, urls: urls.clone() };
            if let Err(error) = self.service().change(&command, &context).await {
                tracing::info!(%error, "cannot announce the listeners for etcd's API, retrying");
                tokio::time::sleep(tetrarch_service::limits::RETRY_PAUSE_MAX).await;
            }
        }
    }
}
