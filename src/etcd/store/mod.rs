//! The operations of etcd's v3 API, on a namespace with the layout `etcd` or `kubernetes`.
//!
//! ```text
//!   write:  keys, leases, compaction ---> one log entry of the partition's group
//!   read:   pages of one revision ------> the local replica behind the read index, or the leader
//!   watch:  the hub wakes a `feed` -----> which reads each event once for all watches of this node
//! ```
//!
//! Promises: reads and writes are linearizable within a partition. A write that surely had no effect is repeated
//! until the deadline; one whose response is lost ends as unknown. Relies on the caller for the rights to keys, and
//! on [`tetrarch_model::etcd`] for the semantics.

mod compaction;
mod disks;
mod election;
mod feed;
mod leases;
pub mod limits;
mod load;
mod members;
mod query;
mod quorum;
mod range;
#[cfg(test)]
pub(crate) mod testing;
mod watch;
mod write;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use parking_lot::RwLock;
use tokio::sync::Semaphore;

use crate::store::limits::ETCD_TRIMS_MAX;
use tetrarch_admin::Admin;
use tetrarch_model::etcd::{PartitionId, Refusal, Span, kubernetes_partition, partition_of_span};
use tetrarch_model::{GroupId, NamespaceId, Slot};
use tetrarch_placement::{Layout, NamespaceEntry, slot_of};
use tetrarch_service::routing::route::RoutingTable;
use tetrarch_service::{Context, ErrorKind, Service, ServiceError};

pub use election::{Candidacy, Candidate, Election, ElectionError};
pub use feed::WatchEnd;
pub use leases::LeaseLife;
pub use members::{EtcdMember, EtcdStatus};
pub use range::{Measure, RangeRead, ReadOptions, SizedRead};
pub use watch::{Delivery, EtcdWatches, EventsPart, LargeDelivery, Progress, WatchSpec};
pub use write::Written;

/// The namespaces of etcd's API at one node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct EtcdStore {
    pub(crate) admin: Admin,
    state: Arc<EtcdState>,
}

/// What all those namespaces share.
#[derive(Debug)]
struct EtcdState {
    feeds: feed::Feeds,
    /// Limits how many tasks remove compacted rows at a time.
    trims: Arc<Semaphore>,
    /// For each group, the highest index that a read, event or acknowledged write of this node has reflected.
    seen: RwLock<BTreeMap<GroupId, AtomicU64>>,
}

/// Why an operation has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EtcdError {
    /// etcd's semantics refuse it, or one of our bounds does. It had no effect.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The cluster could not execute it.
    #[error(transparent)]
    Service(Box<ServiceError>),
}

impl From<ServiceError> for EtcdError {
    fn from(error: ServiceError) -> Self {
        Self::Service(Box::new(error))
    }
}

impl From<ErrorKind> for EtcdError {
    fn from(kind: ErrorKind) -> Self {
        ServiceError::from(kind).into()
    }
}

impl From<tetrarch_service::memory::MemoryExhausted> for EtcdError {
    fn from(error: tetrarch_service::memory::MemoryExhausted) -> Self {
        ServiceError::from(error).into()
    }
}

/// A namespace with the semantics of etcd. Its operations fail once its name belongs to another namespace. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub struct EtcdNamespace {
    service: Service,
    store: EtcdStore,
    name: Arc<str>,
    id: NamespaceId,
    layout: Layout,
}

impl EtcdStore {
    /// Creates the store of a node.
    pub fn new(admin: Admin) -> Self {
        let trims = Arc::new(Semaphore::new(ETCD_TRIMS_MAX));
        Self {
            admin,
            state: Arc::new(EtcdState {
                feeds: feed::Feeds::default(),
                trims,
                seen: RwLock::default(),
            }),
        }
    }

    fn service(&self) -> &Service {
        self.admin.service()
    }

    fn open(&self, name: Arc<str>, entry: &NamespaceEntry) -> EtcdNamespace {
        let (service, store) = (self.service().clone(), self.clone());
        EtcdNamespace { service, store, name, id: entry.id, layout: entry.layout }
    }

    /// Returns the namespace with this name.
    ///
    /// # Errors
    ///
    /// When there is none, or it has another layout.
    pub async fn namespace(
        &self,
        name: &Arc<str>,
        context: &Context,
    ) -> Result<EtcdNamespace, EtcdError> {
        let routes = self.service().coordinator.linearizable_routing_table(name, context).await?;
        let entry @ NamespaceEntry { layout, .. } = routes.namespace(name)?;
        if !layout.is_etcd() {
            let reason = format!(
                "namespace {name:?} has the layout {}: etcd's API needs a namespace that was created with \
                 `--layout etcd` or `--layout kubernetes`",
                layout.name()
            );
            return Err(ErrorKind::ModeUnsupported { reason }.into());
        }
        Ok(self.open(Arc::clone(name), entry))
    }
}

impl EtcdNamespace {
    /// Returns its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether its keys belong to several partitions.
    pub fn is_partitioned(&self) -> bool {
        self.layout == Layout::Kubernetes
    }

    /// Returns its entry in a catalog.
    fn entry<'a>(&self, routes: &'a RoutingTable) -> Result<&'a NamespaceEntry, ServiceError> {
        let entry = routes.namespace(&self.name)?;
        if entry.id != self.id {
            let reason = format!("namespace {:?} was replaced: retry the request", self.name);
            return Err(ErrorKind::Unavailable { reason }.into());
        }
        Ok(entry)
    }

    const fn partition(&self, slot: Slot) -> PartitionId {
        PartitionId { namespace: self.id, slot }
    }

    fn slot_of(&self, key: &[u8]) -> Slot {
        slot_of(self.id, self.layout, key)
    }

    /// Returns the slot of the partition that has the leases.
    fn main_slot(&self) -> Slot {
        self.slot_of(b"")
    }

    /// Returns the common beginning of the keys of a key's partition.
    fn prefix_of_key(&self, key: &Bytes) -> Bytes {
        if self.is_partitioned() {
            key.slice(..kubernetes_partition(key).len())
        } else {
            Bytes::new()
        }
    }

    /// Returns the common beginning of the keys of a span's partition.
    fn partition_prefix(&self, span: &Span) -> Result<Bytes, Refusal> {
        if !self.is_partitioned() {
            return Ok(Bytes::new());
        }
        let prefix = partition_of_span(span).ok_or(Refusal::SeveralPartitions)?;
        Ok(span.from.slice(..prefix.len()))
    }
}
