//! Executes the requests of clients: finds the group and the node that can execute a request, and executes it there
//! within its deadline. Any node takes any request. The HTTP and etcd APIs call [`Service`], whose clones share one
//! [`Coordinator`] with the state of this node.
//!
//! **Where a key is.** A key of a linearizable namespace hashes to a *slot*, and a range of slots belongs to a *group*:
//! one Raft instance with a leader and *replicas* on several nodes. The *catalog* lists the nodes, namespaces and
//! groups, and its version is the *epoch*. A *routing table* is one catalog with an index from slots to groups. It may
//! be out of date: a group then rejects the request, and this node routes it again by a newer one.
//!
//! **Writes** ([`keys`], [`locks`]) pass admission control ([`overload`]), and become a *command* that the leader
//! proposes to its log. If another node leads, this one *forwards* the command to it ([`routing`]). The receiver
//! executes or rejects it, and never chooses a node itself. A third node may *relay* the write on its way: a near voter
//! if the leader is distant, or any node around a broken link. After a rejection, this node tries the next replica or
//! waits for a new leader. Writes to several groups commit atomically through [`transactions`].
//!
//! **Reads.** For a linearizable read, a follower asks the leader for its *read index*, waits until it has applied the
//! log that far, and reads locally. A node without a replica forwards the read. Reads that may be stale need no leader.
//! [`scan`], [`watch`] and [`history`] read each group at any replica that is new enough ([`replica_read`]).
//!
//! **Eventual namespaces** ([`eventual`]) have no groups. Each node has a copy, a *shard*, and serves requests alone.
//!
//! **Errors.** A request has a [`Context`]: its deadline, its client's rights, and perhaps an *idempotency key*, by
//! which a group recognizes a repetition. Each error has an [`Outcome`]: the request was applied, was not, or may be.
//!
//! Promises: a command is proposed a second time only if the first proposal surely had no effect,
//! or if an idempotency key keeps the second from having one; every error states its outcome; no
//! call outlives the deadline of its context by more than a moment.
//! Does not know: JSON, status codes, the layout of disks.
//! Relies on: `consensus` (through [`LocalGroups`]), `peer` (through `Transport`), `placement`.

pub mod access;
mod catalog_change;
pub mod causal_cut;
pub mod cluster_time;
mod current_routes;
pub mod cursor;
pub mod cut;
pub mod error;
pub mod etcd;
pub mod eventual;
pub mod history;
mod homes;
pub mod keys;
pub mod limits;
pub mod local_groups;
pub mod locks;
pub mod majority;
pub mod memory;
pub mod metrics;
mod namespaces;
pub mod overload;
mod query_context;
pub mod quota;
pub mod replica_read;
pub mod request;
pub mod request_counts;
pub mod resharding;
mod response;
pub mod routing;
mod rpc_channels;
pub mod scan;
mod session;
mod shared_permits;
mod strict_deadline;
pub mod transactions;
pub mod usage;
pub mod watch;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use tetrarch_model::{GroupId, NamespaceId, NodeId};
use tetrarch_peer::Transport;
use tetrarch_placement::{Catalog, NamespaceLimits, slot_of};
use tetrarch_runtime::{Env, Instant};

pub use crate::shared_permits::{LimitUsage, SharedPermits, UserPermit};
use access::confirmation::AccessConfirmation;
pub use access::{Access, Admission, Credentials, Unauthenticated, token_hash};
pub use catalog_change::CatalogChange;
pub use error::{ErrorCode, ErrorKind, ExpiredCursor, Outcome, ServiceError};
pub use eventual::LocalShards;
pub use history::{HISTORY_PAGE_VERSIONS_MAX, HISTORY_READ_BYTES, Version, VersionAt, VersionPage};
pub use homes::Homes;
pub use keys::batch::{Batch, BlockedKeys};
pub use keys::idempotency::inherited::InheritedLines;
pub use local_groups::{LocalGroups, LocalRow};
pub use locks::lease::KeyCount;
pub use locks::lease_keys::{Dependent, DependentPage};
pub use locks::list::{LeasePage, ListedLease, LockNames, LockPage};
pub use locks::silent_groups::SilentGroups;
pub use metrics::ServiceMetrics;
pub use namespaces::Namespaces;
pub use replica_read::{LocalReader, RowFields};
pub use request::{
    BatchOp, Comparison, Condition, Context, EntityTag, IdempotencyKey, KeyRequest, KeyStep,
    KeyTest, Lateness, LockLifetime, LockRequest, NamespaceChange, NamespaceRequest, ReadMode,
    RequestId, Step, TxnRequest,
};
pub use response::{
    BatchOpResult, BatchResult, HomeView, LeaseGranted, LeaseRevoked, LeaseView, LockAcquired,
    LockView, NamespaceChangeResult, NamespaceRemoved, NamespaceView, ReadResult, Route, TxnResult,
    WriteResult,
};
pub use routing::forward::ceil_ms;
pub use routing::rpc_server::{ServiceRpcServer, finish_forwarded_writes};
pub use scan::{
    CountResult, CursorCapacity, Item, KeyRange, RangeDeleted, ScanPage, ScanRequest, ScanStream,
    Stepping,
};
pub use session::{Session, SessionError, SessionOrigin};
pub use strict_deadline::ProcessTime;
pub use usage::Usage;
pub use watch::limits::WATCH_UNCONFIRMED_MAX;
pub use watch::{
    EndReason, Freshness, Kind, Kinds, Since, Watch, WatchEvent, WatchMemory, WatchRequest,
    WatchReservation, WatchShare, Watched,
};

use keys::idempotency::repeats::KnownIndexes;
use locks::lease_access::LeaseApprovals;
use memory::MemoryBudget;
use overload::AdmissionControl;
pub use overload::Handshake;
use request_counts::{CountedNamespace, RequestCounts};
use routing::catalog_refresh::CatalogRefresher;
use routing::current_table::CurrentTable;
use routing::forward_queue::ForwardQueue;
use routing::leaders::Leaders;
use routing::ownership_cache::OwnershipCache;
use routing::read_index::ReadIndexBatcher;
use routing::route::{RoutingTable, Target};
use routing::skipped_followers::SkippedFollowers;

/// The components that a service is created from.
pub struct ServiceParts {
    /// The clock, the source of randomness and the task spawner.
    pub env: Env,
    /// This node.
    pub node: NodeId,
    /// The groups of this node.
    pub local_groups: Arc<dyn LocalGroups>,
    /// The shards of eventual namespaces on this node.
    pub eventual: Arc<dyn LocalShards>,
    /// The transport to the other nodes.
    pub transport: Arc<dyn Transport>,
    /// The metrics of the service.
    pub metrics: ServiceMetrics,
}

impl fmt::Debug for ServiceParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceParts").field("node", &self.node).finish_non_exhaustive()
    }
}

/// The service of a node. Cheap to clone.
#[derive(Clone)]
pub struct Service {
    /// The routing state of this node.
    pub coordinator: Arc<Coordinator>,
    /// The reader of replicas, for scans and watches.
    pub query_context: Arc<query_context::QueryContext>,
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").field("node", &self.coordinator.node).finish_non_exhaustive()
    }
}

/// The state that all clones of a service share.
pub struct Coordinator {
    /// The clock, the source of randomness and the task spawner.
    pub env: Env,
    /// This node.
    pub node: NodeId,
    /// Its replicas of linearizable groups.
    pub groups: Arc<dyn LocalGroups>,
    /// Its shards of eventual namespaces.
    pub shards: Arc<dyn LocalShards>,
    /// Its connections to the other nodes.
    pub transport: Arc<dyn Transport>,
    /// What it knows of the leaders of all groups.
    pub leaders: Arc<Leaders>,
    forward_queue: Arc<ForwardQueue>,
    /// Decides which requests wait, and which are refused.
    pub admission_control: AdmissionControl,
    /// The budget for buffered bytes.
    pub memory: MemoryBudget,
    /// The metrics of the service.
    pub metrics: ServiceMetrics,
    /// The requests of clients, by namespace.
    pub request_counts: RequestCounts,
    /// When this process started.
    pub started: Instant,
    /// The clock in which other nodes state strict deadlines.
    pub process_clock: strict_deadline::ProcessClock,
    /// The routing table of the newest catalog that it knows.
    pub routing_table: CurrentTable,
    /// The sizes of the namespaces.
    pub usage: Usage,
    ownership: OwnershipCache,
    known_indexes: KnownIndexes,
    /// Fetches the newest catalog.
    pub catalog_refresher: Arc<CatalogRefresher>,
    access_confirmation: AccessConfirmation,
    /// The tokens in use that have an end.
    pub token_expiry: access::token_expiry::TokenExpiry,
    /// When this node last took a user's keyed write to an eventual namespace. Its first keyed write
    /// counts too, since it may have taken one before it started.
    keyed_by_user_at: parking_lot::Mutex<Option<Instant>>,
    read_index: ReadIndexBatcher,
    skipped_followers: SkippedFollowers,
    /// The writes of other nodes that run here.
    forwarded_writes: tokio_util::task::TaskTracker,
    lease_approvals: LeaseApprovals,
    large_key_reads: tokio::sync::Semaphore,
    /// The transactions across groups that it coordinates.
    pub transactions: transactions::Transactions,
    etcd_counts: Arc<parking_lot::Mutex<etcd::count_cache::Counts>>,
    /// The permits for watches.
    pub watches: SharedPermits,
    /// Held from the check of a user's share of the namespaces until its namespace is in the catalog.
    namespace_creation: tokio::sync::Mutex<()>,
}

impl fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Coordinator").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Service {
    /// Creates the service.
    pub fn new(parts: ServiceParts) -> Self {
        let started = parts.env.clock.now();
        let ServiceParts { env, node, local_groups, eventual, transport, metrics } = parts;
        let leaders = Leaders::new(&env, &local_groups, &transport);
        let reader = Arc::new(replica_read::RoutedReplicaReader {
            env: env.clone(),
            node,
            local_groups: Arc::clone(&local_groups),
            transport: Arc::clone(&transport),
            leaders: Arc::clone(&leaders),
        });
        let newest =
            Arc::new(CatalogRefresher::new(env.clone(), Arc::clone(&local_groups), reader.clone()));
        let memory = MemoryBudget::with_metrics(metrics.memory.clone());
        let query_context = query_context::QueryContext::new(
            env.clone(),
            Arc::clone(&local_groups),
            reader,
            Arc::clone(&newest),
            WatchMemory::new(memory.clone()),
        );
        let routing_table = CurrentTable::of(local_groups.catalog());
        let distances = Arc::clone(&leaders);
        let coordinator = Coordinator {
            admission_control: AdmissionControl::new(&env, move || distances.longest_distance()),
            forward_queue: ForwardQueue::new(&env, &leaders, &metrics),
            env,
            node,
            groups: local_groups,
            shards: eventual,
            transport,
            leaders,
            memory,
            metrics,
            request_counts: RequestCounts::default(),
            started,
            process_clock: strict_deadline::ProcessClock::default(),
            routing_table,
            usage: Usage::default(),
            ownership: OwnershipCache::default(),
            known_indexes: KnownIndexes::default(),
            catalog_refresher: newest,
            access_confirmation: AccessConfirmation::default(),
            token_expiry: access::token_expiry::TokenExpiry::default(),
            keyed_by_user_at: parking_lot::Mutex::default(),
            read_index: ReadIndexBatcher::default(),
            skipped_followers: SkippedFollowers::default(),
            forwarded_writes: tokio_util::task::TaskTracker::new(),
            lease_approvals: LeaseApprovals::default(),
            large_key_reads: tokio::sync::Semaphore::new(limits::LARGE_KEY_READS_MAX),
            transactions: transactions::Transactions::default(),
            etcd_counts: Arc::default(),
            watches: query_context.hub.user_permits.clone(),
            namespace_creation: tokio::sync::Mutex::default(),
        };
        Self { coordinator: Arc::new(coordinator), query_context }
    }

    /// Returns the memory budget of this node.
    pub fn memory(&self) -> &MemoryBudget {
        &self.coordinator.memory
    }

    /// Returns the admission control of this node.
    pub fn admission_control(&self) -> &AdmissionControl {
        &self.coordinator.admission_control
    }

    /// Returns the id of a namespace, if this node knows it.
    pub fn namespace_id(&self, name: &str) -> Option<NamespaceId> {
        self.coordinator.routing_table()?.catalog.namespace(name).map(|entry| entry.id)
    }

    /// Returns the usage of the namespaces, as far as this node knows it.
    pub fn usage(&self) -> &Usage {
        &self.coordinator.usage
    }

    /// Returns where requests to a namespace are counted; `None` if it does not exist.
    pub fn counted_namespace(&self, name: &str) -> Option<CountedNamespace> {
        self.coordinator.request_counts.find(name, |name| self.namespace_id(name))
    }

    /// Returns the counts of clients' requests at this node.
    pub fn request_counts(&self) -> &RequestCounts {
        &self.coordinator.request_counts
    }

    /// Returns the id of this node.
    pub fn node(&self) -> NodeId {
        self.coordinator.node
    }

    /// Returns the clock, the source of randomness and the task spawner of this node.
    pub fn env(&self) -> &Env {
        &self.coordinator.env
    }

    /// Returns the address of a node, `host:port`.
    pub fn address(&self, node: NodeId) -> Option<String> {
        self.with_address(node, str::to_owned)
    }

    /// Calls the closure with the address of a node, if this node knows it.
    pub fn with_address<T>(&self, node: NodeId, read: impl FnOnce(&str) -> T) -> Option<T> {
        let map = self.coordinator.routing_table()?;
        map.catalog.nodes.get(&node).map(|entry| read(&entry.address))
    }

    /// Calls the closure with the catalog, if this node knows it.
    pub fn with_catalog<T>(&self, read: impl FnOnce(&Catalog) -> T) -> Option<T> {
        Some(read(&self.coordinator.routing_table()?.catalog))
    }

    /// Returns the catalog, as far as this node knows it.
    pub fn catalog(&self) -> Option<Arc<Catalog>> {
        self.coordinator.routing_table().map(|map| Arc::clone(&map.catalog))
    }

    /// Returns the origin of a session that begins now; `None` before this node knows the cluster.
    pub fn session_origin(&self) -> Option<SessionOrigin> {
        self.coordinator.routing_table().map(|map| map.session_origin)
    }

    /// Returns how often the cluster was recovered; `None` before this node knows the cluster.
    pub fn recoveries(&self) -> Option<u64> {
        self.coordinator.routing_table().map(|map| map.catalog.recoveries())
    }

    /// Waits until this node knows the namespace, of either mode.
    ///
    /// # Errors
    ///
    /// When the namespace does not exist, or this cannot be determined in time.
    pub async fn check_namespace_exists(
        &self,
        namespace: &str,
        context: &Context,
    ) -> Result<(), ServiceError> {
        self.coordinator.routing_table_with(namespace, context).await.map(drop)
    }

    /// Checks a key and returns the limits of its namespace, before the value is read; returns the
    /// widest limits while no catalog is known.
    ///
    /// # Errors
    ///
    /// When the namespace does not exist, cannot be served, or does not accept the key.
    pub fn check_key_and_limits(
        &self,
        namespace: &str,
        key: &[u8],
    ) -> Result<NamespaceLimits, ServiceError> {
        let limits = match self.coordinator.routing_table() {
            Some(map) => map.namespace(namespace)?.limits,
            None => NamespaceLimits::default(),
        };
        check_key(key, limits)?;
        Ok(limits)
    }

    /// Returns the slot, the group and the nodes of a key, by the catalog of this node.
    ///
    /// # Errors
    ///
    /// When the namespace does not exist or no catalog is known.
    pub fn route(&self, namespace: &str, key: &[u8]) -> Result<Route, ServiceError> {
        let map = self.coordinator.routing_table().ok_or_else(no_catalog)?;
        let entry = map.namespace(namespace)?;
        check_key(key, entry.limits)?;
        let slot = slot_of(entry.id, entry.layout, key);
        let (group, place) = map.group_entry(Target::Slot(slot)).ok_or_else(no_catalog)?;
        let address = |node| map.catalog.nodes.get(&node).map(|known| known.address.clone());
        Ok(Route {
            slot,
            group,
            leader: self.coordinator.groups.leader(group),
            preferred: place.preferred,
            replicas: place.replicas.iter().map(|node| (*node, address(*node))).collect(),
            epoch: map.catalog.epoch,
        })
    }
}

/// Returns the error of a node that knows no catalog yet.
pub fn no_catalog() -> ServiceError {
    ErrorKind::Unavailable { reason: "this node knows no catalog yet".into() }.into()
}

/// Returns the error for a bug or damaged data in a group.
pub fn internal(group: GroupId, reason: &str) -> ServiceError {
    ServiceError::from(ErrorKind::Internal { reason: reason.to_owned() }).with_group(group, None)
}

/// Refuses a key that is empty or too long.
pub fn check_key(key: &[u8], limits: NamespaceLimits) -> Result<(), ServiceError> {
    let bytes = u64::try_from(key.len()).unwrap_or(u64::MAX);
    if key.is_empty() {
        return Err(ErrorKind::Invalid { reason: "the key is empty".into() }.into());
    }
    if bytes > limits.key_bytes_max {
        return Err(ErrorKind::KeyTooLong { bytes, limit: limits.key_bytes_max }.into());
    }
    Ok(())
}
