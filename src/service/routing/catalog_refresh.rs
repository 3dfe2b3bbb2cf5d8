//! Fetches the newest catalog, for when the local one may be too old to decide that a namespace
//! does not exist.
//!
//! Why it exists: a node receives a new namespace a moment after its creation; a node that was
//! paused, much later. Promises: the returned catalog holds every change that was acknowledged
//! before the call. One read index request is in progress at a time, and all calls that arrive
//! meanwhile share the next one, so requests for namespaces that do not exist cost the system group
//! little. Relies on the system group's leader for the read index, and on the local replica to
//! publish the catalog with it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;

use crate::error::{ErrorKind, ServiceError};
use crate::limits::REPLICA_READ_RETRY;
use crate::local_groups::LocalGroups;
use crate::replica_read::{ReplicaReader, read_index, scan_error};
use tetrarch_consensus::ReadError;
use tetrarch_model::GroupId;
use tetrarch_placement::Catalog;
use tetrarch_runtime::{Env, Instant, boxed};

/// The requests for the newest catalog.
#[derive(Debug)]
pub struct CatalogRefresher {
    env: Env,
    local_groups: Arc<dyn LocalGroups>,
    reader: Arc<dyn ReplicaReader>,
    refreshing: Mutex<()>,
    /// The number of read index requests that have begun.
    started: AtomicU64,
    /// The number of the newest request that was answered.
    completed: AtomicU64,
}

impl CatalogRefresher {
    /// Creates the refresher, without a request.
    pub(crate) fn new(
        env: Env,
        groups: Arc<dyn LocalGroups>,
        reader: Arc<dyn ReplicaReader>,
    ) -> Self {
        let refreshing = Mutex::new(());
        let (started, completed) = (AtomicU64::new(0), AtomicU64::new(0));
        Self { env, local_groups: groups, reader, refreshing, started, completed }
    }

    /// Returns the catalog with all changes that were acknowledged before the call. Cancel-safe.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the system group does not respond in time.
    #[boxed]
    pub async fn catalog(&self, deadline: Instant) -> Result<Arc<Catalog>, ServiceError> {
        let started_before = self.started.load(Ordering::SeqCst);
        let remaining = deadline.since(self.env.clock.now());
        let late = || unavailable("the system group did not confirm the newest catalog in time");
        let guard = tokio::time::timeout(remaining, self.refreshing.lock())
            .await
            .map_err(|_late| late())?;
        // Only a request that began after this call covers it.
        if self.completed.load(Ordering::SeqCst) <= started_before {
            let number = self.started.fetch_add(1, Ordering::SeqCst) + 1;
            self.refresh(deadline).await?;
            self.completed.store(number, Ordering::SeqCst);
        }
        drop(guard);
        let known = self.local_groups.catalog().borrow().clone();
        known.ok_or_else(|| unavailable("this node knows no catalog yet"))
    }

    async fn refresh(&self, deadline: Instant) -> Result<(), ServiceError> {
        let index = read_index(self.reader.as_ref(), GroupId::SYSTEM, deadline).await;
        let index = index.map_err(scan_error)?;
        loop {
            let Err(error) = self.local_groups.wait_applied(GroupId::SYSTEM, index, deadline).await
            else {
                return Ok(());
            };
            // Every node has a replica of the system group, which it opens after it has reached its peers.
            let is_opening = matches!(error, ReadError::NotHere) && !self.env.tasks.is_stopping();
            let remaining = deadline.since(self.env.clock.now());
            if !is_opening || remaining.is_zero() {
                return Err(unavailable(&format!("this node's catalog is behind: {error}")));
            }
            tokio::time::sleep(REPLICA_READ_RETRY.min(remaining)).await;
        }
    }
}

fn unavailable(reason: &str) -> ServiceError {
    let kind = ErrorKind::Unavailable { reason: reason.to_owned() };
    ServiceError::from(kind).with_group(GroupId::SYSTEM, None)
}
