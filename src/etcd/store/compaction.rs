//! Compacts the history: on request, and by its age.
//!
//! Promises: the rows of a compacted history are removed a moment later, so that the watches that run can still read
//! them. A group that misses a compaction, or whose removal is interrupted, catches up with the next one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::{EtcdError, EtcdNamespace};
use crate::store::EtcdStore;
use crate::store::limits::{
    ETCD_COMPACTIONS_PER_AGE, ETCD_STEP_MAX, ETCD_TRIM_AFTER, ETCD_TRIM_PHYSICAL_AFTER,
};
use tetrarch_model::Slot;
use tetrarch_model::etcd::{Done, EtcdOp, Refusal};
use tetrarch_runtime::boxed;
use tetrarch_service::{Context, ErrorKind};

impl EtcdNamespace {
    /// Ends the history before a revision. With `is_physical` it waits until the rows are removed, or for as long as
    /// it may. Returns the current revision.
    ///
    /// # Errors
    ///
    /// When the revision is in the future, or not above the compacted one.
    pub async fn compact(
        &self,
        revision: u64,
        is_physical: bool,
        context: &Context,
    ) -> Result<u64, EtcdError> {
        let op = |is_checked| EtcdOp::Compact { revision, is_checked };
        let compacted = self.propose(self.main_slot(), None, op(true), context).await;
        // The repetition of a request completes it.
        if !matches!(compacted, Ok(_) | Err(EtcdError::Refused(Refusal::Compacted(_)))) {
            return compacted.map(|(current, _)| current);
        }
        let others = self.slots_of_groups().into_iter().skip(1);
        let others =
            join_all(others.map(|slot| self.propose(slot, None, op(false), context))).await;
        for error in others.into_iter().filter_map(Result::err) {
            tracing::info!(namespace = self.name(), %error, "a group has missed a compaction");
        }
        let pause = if is_physical { ETCD_TRIM_PHYSICAL_AFTER } else { ETCD_TRIM_AFTER };
        let (this, (done, trimmed)) = (self.clone(), tokio::sync::oneshot::channel::<()>());
        let coordinator = &self.service.coordinator;
        if let Ok(permit) = Arc::clone(&self.store.state.trims).try_acquire_owned() {
            coordinator.env.tasks.spawn("etcd trim", async move {
                tokio::time::sleep(pause).await;
                join_all(this.slots_of_groups().into_iter().map(|slot| this.trim(slot))).await;
                drop((done, permit));
            });
            if is_physical && compacted.is_ok() {
                drop(
                    tokio::time::timeout(
                        context.deadline.since(coordinator.env.clock.now()),
                        trimmed,
                    )
                    .await,
                );
            }
        }
        compacted.map(|(current, _)| current)
    }

    /// Returns a slot of each group that may have partitions, beginning with that of the main partition.
    fn slots_of_groups(&self) -> Vec<Slot> {
        let (main, catalog) =
            (self.main_slot(), self.service.catalog().filter(|_| self.is_partitioned()));
        let ranges =
            catalog.iter().flat_map(|catalog| catalog.groups.values()).filter_map(|it| it.range());
        [main]
            .into_iter()
            .chain(
                ranges
                    .filter(|range| !range.contains(main) && !range.first.is_home())
                    .map(|range| range.first),
            )
            .collect()
    }

    async fn trim(&self, slot: Slot) {
        loop {
            let context = Context::new(self.service.env().clock.now() + ETCD_STEP_MAX, "trim");
            match self.propose(slot, None, EtcdOp::Trim, &context).await {
                Ok((_, Done::Partly)) => {}
                Ok(_) => return,
                Err(error) => {
                    return tracing::info!(namespace = self.name(), %error, "compacted rows stay until the next compaction");
                }
            }
        }
    }
}

impl EtcdStore {
    /// Compacts the history of a namespace that is older than `age`, for ever. Several nodes may do that.
    #[boxed]
    pub async fn compact_by_age(self, name: Arc<str>, age: Duration) {
        let clock = &self.service().env().clock;
        let (mut samples, mut has_failed) = (VecDeque::new(), false);
        loop {
            let context = Context::new(clock.now() + ETCD_STEP_MAX, "compaction");
            let step = async {
                let namespace = self.namespace(&name, &context).await?;
                let revision = namespace.revision(&context).await?;
                // A clock that is ahead would shorten the history on all nodes.
                let now_ms = self.service().env().cluster_time().known_ms().unwrap_or(0);
                let timed = if namespace.is_partitioned() { now_ms * 1_000 } else { 0 };
                samples.retain(|(id, _, _)| *id == namespace.id);
                samples.push_back((namespace.id, clock.now(), revision.max(timed)));
                let old = samples.partition_point(|(_, at, _)| clock.now().since(*at) >= age);
                match samples.drain(..old).next_back() {
                    Some((_, _, revision)) => namespace.compact(revision, false, &context).await,
                    None => Ok(revision),
                }
            };
            match step.await {
                // Another node was first, or nothing was written.
                Ok(_) | Err(EtcdError::Refused(Refusal::Compacted(_))) => has_failed = false,
                // The namespace is not created yet, so it has no history.
                Err(EtcdError::Service(error))
                    if matches!(error.kind, ErrorKind::NamespaceNotFound { .. }) => {}
                Err(error) if !std::mem::replace(&mut has_failed, true) => {
                    tracing::warn!(namespace = &*name, %error, "cannot compact the history, which grows meanwhile: trying again");
                }
                Err(_) => {}
            }
            tokio::time::sleep(age / ETCD_COMPACTIONS_PER_AGE).await;
        }
    }
}
