//! Eventual namespaces, which this node serves alone.
//!
//! ```text
//!   name -> cached catalog -> EventualNamespace -> local shard: get, write, page, batch, losses
//! ```
//!
//! Promises: a request never leaves the node that received it and never waits for a group, with one
//! exception: for a name that the cached catalog lacks, the newest catalog is requested, as for
//! linearizable namespaces. A node that has just joined the cluster refuses requests until it has
//! received the namespace. The operations that a session or `min_vector` requires are on this node
//! before anything is read or written. An error states its outcome. Relies on `tetrarch_eventual`
//! for the shards; does not know JSON.

mod batch;
pub mod contexts;
mod export;
mod keys;
mod large_keys;
mod local_shards;
mod losses;
mod range_deletion;
mod scan;
mod siblings;
mod watch;

use std::sync::Arc;

use futures_util::FutureExt;

use super::error::{ErrorKind, ServiceError};
use super::quota::Charge;
use super::request::Context;
use super::{Coordinator, Service, check_key, no_catalog};
use tetrarch_eventual::{AccessMode, ConvergenceReport, Shard, WriteError};
use tetrarch_model::eventual::{DataType, Vector};
use tetrarch_model::{NamespaceId, NodeId};
use tetrarch_placement::{LinkMode, Mode, NamespaceLimits, Topology};
use tetrarch_runtime::boxed;

pub use batch::{EventualBatchOp, EventualBatchResult, EventualBatchStep};
pub use keys::{EventualRead, EventualWrite, EventualWriteResult};
pub use local_shards::EventualHealth;
pub use local_shards::LocalShards;
#[cfg(any(test, feature = "testing"))]
pub use local_shards::NoLocalShards;
pub use losses::LossPage;
pub use range_deletion::DeletedRange;
pub use scan::{EventualScanItem, EventualScanPage, EventualScanRequest};
pub(crate) use watch::Feeds;
pub use watch::{EventualChange, EventualEvent, EventualWatch};

/// An eventual namespace on this node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct EventualNamespace {
    coordinator: Arc<Coordinator>,
    id: NamespaceId,
    data_type: DataType,
    limits: NamespaceLimits,
    /// Its quota in bytes.
    quota: Option<u64>,
    cluster: u64,
    shard: Shard,
    /// Whether it may have idempotency records from before a mode switch.
    was_switched: bool,
    /// Whether its links may be slow by their settings, so that a late acknowledgement says nothing about load.
    has_custom_links: bool,
    /// Its name, if it was restored and this node has not received all of that yet.
    lacks_restore_of: Option<Arc<str>>,
}

impl Service {
    /// Returns the namespace, if it is an eventual one.
    ///
    /// # Errors
    ///
    /// When no namespace has this name, or it is not open on this node in time.
    pub async fn eventual(
        &self,
        name: &str,
        context: &Context,
    ) -> Result<Option<EventualNamespace>, ServiceError> {
        let coordinator = &self.coordinator;
        let known = coordinator.routing_table();
        let mode = known.as_ref().and_then(|routes| Some(routes.catalog.namespace(name)?.mode));
        let routes = match (known, mode) {
            (_, Some(Mode::Linearizable)) => return Ok(None),
            (Some(routes), Some(Mode::Eventual)) => routes,
            _ => coordinator.routing_table_with(name, context).boxed().await?,
        };
        let entry = routes.catalog.namespace(name).ok_or_else(no_catalog)?;
        let (Mode::Eventual, Some(data_type)) = (entry.mode, entry.data_type) else {
            return Ok(None);
        };
        let shard = coordinator.shard(name, entry.id, context).await?;
        if shard.access_mode() == AccessMode::Closed {
            return Err(ErrorKind::Switching.into());
        }
        let awaited = routes.catalog.restores.awaited_vector(entry.id, coordinator.node);
        let lacking = awaited.filter(|vector| !shard.vector().includes(vector));
        Ok(Some(EventualNamespace {
            lacks_restore_of: lacking.map(|_| name.into()),
            coordinator: Arc::clone(coordinator),
            id: entry.id,
            data_type,
            limits: entry.limits,
            quota: entry.quota,
            cluster: routes.catalog.cluster.0,
            shard,
            has_custom_links: matches!(entry.topology, Topology::Links(_)),
            was_switched: entry.switch.is_some(),
        }))
    }
}

impl Coordinator {
    /// Returns the shard, and waits until it is open.
    async fn shard(
        &self,
        name: &str,
        id: NamespaceId,
        context: &Context,
    ) -> Result<Shard, ServiceError> {
        match self.shards.shard(id) {
            Some(shard) => Ok(shard),
            // Boxed, because every request would be larger by this future.
            None => self.wait_for_shard(name, id, context).boxed().await,
        }
    }

    async fn wait_for_shard(
        &self,
        name: &str,
        id: NamespaceId,
        context: &Context,
    ) -> Result<Shard, ServiceError> {
        let mut changes = self.shards.changed();
        let opened = async {
            loop {
                if let Some(shard) = self.shards.shard(id) {
                    return Some(shard);
                }
                changes.changed().await.ok()?;
            }
        };
        let remaining = context.deadline.since(self.env.clock.now());
        let opened = tokio::time::timeout(remaining, opened).await.ok().flatten();
        opened.ok_or_else(|| {
            let reason = format!("namespace {name:?} is not open on this node yet");
            ErrorKind::Unavailable { reason }.into()
        })
    }
}

impl EventualNamespace {
    /// Returns its id.
    pub fn id(&self) -> NamespaceId {
        self.id
    }

    /// Returns the data type of its values.
    pub fn data_type(&self) -> DataType {
        self.data_type
    }

    /// Returns its limits on keys and values.
    pub fn limits(&self) -> NamespaceLimits {
        self.limits
    }

    /// Returns whether every node takes back its duplicate of a request that another one has executed too.
    pub fn takes_back_duplicates(&self) -> bool {
        self.shard.settings().syncs_requests
    }

    /// Returns the vector of the operations that this node has received.
    pub fn vector(&self) -> Arc<Vector> {
        self.shard.vector()
    }

    /// Returns what every node has of earlier actors. Sessions omit it, so that restarts do not make them grow.
    pub fn omitted_from_sessions(&self) -> Option<Vector> {
        self.shard.omitted_from_sessions()
    }

    /// Requests the vectors of all nodes, and compares them.
    ///
    /// # Errors
    ///
    /// When the namespace is not on this node any more.
    #[boxed]
    pub async fn convergence(&self, context: &Context) -> Result<ConvergenceReport, ServiceError> {
        // Nodes that do not respond are named: a part of the time is reserved for that response.
        let remaining = context.deadline.since(self.coordinator.env.clock.now());
        let deadline = self.coordinator.env.clock.now() + remaining * 3 / 4;
        let found = self.coordinator.shards.convergence(self.id, deadline).await;
        found.ok_or_else(|| {
            let reason = "the namespace is not open on this node any more".to_owned();
            ErrorKind::Unavailable { reason }.into()
        })
    }

    /// Requests a synchronization pass over the link from another node to this one, if the link
    /// runs on request. Returns the mode of the link; `None`: there is no such link.
    pub fn ask_pass(&self, from: NodeId) -> Option<LinkMode> {
        self.coordinator.shards.ask_pass(self.id, from)
    }

    /// Rejects a key that the namespace does not accept.
    ///
    /// # Errors
    ///
    /// When it is empty or too long.
    pub fn check_key(&self, key: &[u8]) -> Result<(), ServiceError> {
        check_key(key, self.limits)
    }

    /// Returns the usage from which on its quota and its ceilings refuse writes now.
    fn quota_for_writes(&self) -> Option<u64> {
        let Some(routes) = self.coordinator.routing_table() else { return self.quota };
        let allowance = self.coordinator.usage.allowance_by_id(&routes.catalog, self.id);
        // The quota applies before the first sum, too.
        allowance.quota_for_writes().or(self.quota)
    }

    /// Returns the error of a write that was refused for the quota or a ceiling.
    fn quota_error(&self) -> ErrorKind {
        let stored = self.shard.usage();
        let known = Charge { data: stored.bytes, history: 0, overhead: stored.overhead };
        let routes = self.coordinator.routing_table();
        let cause = routes
            .and_then(|routes| self.coordinator.usage.quota_error(&routes.catalog, self.id, known));
        cause.unwrap_or_else(|| keys::rejected(WriteError::Quota).kind)
    }

    /// Returns the error of a write that the shard has refused.
    fn write_error(&self, error: WriteError) -> ServiceError {
        match error {
            WriteError::Quota => self.quota_error().into(),
            other => keys::rejected(other),
        }
    }

    /// Refuses to read a replica that has not received the namespace yet: another node has it.
    fn check_received(&self) -> Result<(), ServiceError> {
        if let Some(name) = &self.lacks_restore_of {
            return Err(crate::routing::route::restoring(name).into());
        }
        self.shard.replica_state().check_read().map_err(keys::rejected)
    }

    /// Waits until this node has all operations that the session and `need` require, and checks that the
    /// client still has its rights then.
    ///
    /// # Errors
    ///
    /// `Unavailable` while this node has not received the namespace that it got by joining the
    /// cluster; `VectorBehind` when the operations do not arrive in time.
    #[boxed]
    pub async fn wait_for_vector(
        &self,
        need: Option<&Vector>,
        context: &Context,
    ) -> Result<(), ServiceError> {
        self.check_received()?;
        let of_session = context.session.vector_of(self.id);
        for wanted in [of_session, need].into_iter().flatten() {
            if self.shard.vector().includes(wanted) {
                continue;
            }
            let wanted = self.shard.obtainable(wanted);
            if !self.shard.wait_for(&wanted, context.deadline).await {
                let missing = self.shard.vector().missing(&wanted);
                return Err(ErrorKind::VectorBehind { missing, restart: None }.into());
            }
        }
        self.coordinator.check_admission(&context.admission)
    }
}
