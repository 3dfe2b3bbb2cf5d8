//! Drives the [deletions](tetrarch_model::etcd::Deletion) that take many log entries.
//!
//! Promises: a deletion that has begun ends, also if its client or its node is gone: the leader then continues it.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;

use super::limits::{DELETED_KEY_BYTES, DELETION_CHECK_EVERY};
use crate::store::limits::ETCD_STEP_MAX;
use crate::store::{EtcdError, EtcdNamespace, EtcdStore};
use tetrarch_model::etcd::{Done, EtcdOp, PartitionId, StepResult, TxnResult, deleting_partitions};
use tetrarch_model::rows::{ETCD_PARTITION, namespace_rows};
use tetrarch_model::{Slot, View};
use tetrarch_runtime::{CollectBTree, boxed};
use tetrarch_service::etcd::deletions::{EtcdDeletions, may_have_deletions};
use tetrarch_service::etcd::replica::ReplicaRows;
use tetrarch_service::routing::retry::wait_until;
use tetrarch_service::scan::range::after;
use tetrarch_service::{
    Context, ErrorCode, ErrorKind, ServiceError, across_resharding, no_catalog,
};

/// Sets the numbers of deleted keys, in the order of the steps.
fn set_counts(result: &mut TxnResult, counts: &mut impl Iterator<Item = u64>) {
    for (_, step) in &mut result.results {
        match step {
            StepResult::Delete(count, _) => *count = counts.next().unwrap_or(*count),
            StepResult::Txn(nested) => set_counts(nested, counts),
            StepResult::Range(_) | StepResult::Put(_) => {}
        }
    }
}

impl EtcdNamespace {
    /// Refuses a large deletion that might not end. It moves its keys into the history, and while it waits for room,
    /// no other deletion in its partition can make any.
    pub(super) async fn admit_deletion(
        &self,
        slot: Slot,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let Some(free) = self.least_free_bytes(slot).await else { return Ok(()) };
        self.service.wait_for_usage(&[self.id], context).await;
        let Some((bytes, keys)) = self.service.usage().of(self.id) else {
            let reason = "a group has not reported the size of the namespace, so a deletion of this size may not fit \
                on the disks: retry, or delete smaller ranges"
                .to_owned();
            return Err(ErrorKind::Rejected { code: ErrorCode::NotReady, reason }.into());
        };
        let needed = bytes + keys * DELETED_KEY_BYTES;
        if free >= needed {
            return Ok(());
        }
        let reason = format!(
            "a deletion of this size may need {needed} bytes of disk for the history, and a node has {free}: \
             delete smaller ranges, and compact after each"
        );
        Err(ErrorKind::Rejected { code: ErrorCode::ResultTooLarge, reason }.into())
    }

    /// Returns the least free disk space of those replicas of a partition that respond.
    async fn least_free_bytes(&self, slot: Slot) -> Option<u64> {
        let catalog = self.service.catalog()?;
        let replicas = catalog.groups.get(&catalog.group_of(slot)?)?.replicas.clone();
        self.machines(replicas.into_iter().collect_btree())
            .await
            .values()
            .filter_map(|it| it.disk_free_bytes)
            .min()
    }

    /// Completes the deletion that a transaction has begun, and with it the result.
    pub(super) async fn complete(
        &self,
        slot: Slot,
        revision: u64,
        result: &mut TxnResult,
    ) -> Result<(), EtcdError> {
        let cause = match self.finish_deletion(slot).await {
            Ok(Done::Deleted { revision: found, counts }) if found == revision => {
                set_counts(result, &mut counts.into_iter());
                return Ok(());
            }
            Ok(_) => "a later deletion has replaced its count".to_owned(),
            Err(error) => error.to_string(),
        };
        let reason = format!("the deletion has begun, and the cluster completes it: {cause}");
        Err(ErrorKind::OutcomeUnknown { reason }.into())
    }

    async fn finish_deletion(&self, slot: Slot) -> Result<Done, EtcdError> {
        loop {
            match self.propose(slot, None, EtcdOp::ContinueDeletion, &self.own_context()).await? {
                (_, Done::Partly) => {}
                (_, done) => return Ok(done),
            }
        }
    }

    /// Returns the context of one step of the node's own work.
    pub(super) fn own_context(&self) -> Context {
        Context::new(self.service.env().clock.now() + ETCD_STEP_MAX, "deletion")
    }
}

impl EtcdNamespace {
    /// Waits until no deletion runs in a partition.
    pub(super) async fn wait_for_partition(
        &self,
        slot: Slot,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let (service, from) = (&self.service, self.partition(slot).state_key());
        let states = (from.clone(), after(&from));
        let wait = || async {
            let group =
                service.catalog().and_then(|it| it.group_of(slot)).ok_or_else(no_catalog)?;
            EtcdDeletions(service).wait_for_deletions(group, &states, context).await.map(drop)
        };
        across_resharding!(service.coordinator, context, wait().await)
    }

    /// Waits until no deletion runs. The keys that one has removed from the rows exist for clients until then.
    pub(in crate::store) async fn wait_for_deletions(
        &self,
        context: &Context,
    ) -> Result<(), ServiceError> {
        if !self.is_partitioned() {
            return self.wait_for_partition(self.main_slot(), context).await;
        }
        EtcdDeletions(&self.service)
            .wait_for_all_deletions(&namespace_rows(ETCD_PARTITION, self.id), context)
            .await
    }

    /// Makes later serializable reads at this node wait for all that any shared group has committed by now.
    pub(super) async fn record_all_seen(&self, context: &Context) -> Result<(), ServiceError> {
        let service = &self.service;
        let read = || async {
            let catalog = service.catalog().ok_or_else(no_catalog)?;
            service.indexes(&catalog.shared_groups(), context).await
        };
        for (group, index) in across_resharding!(service.coordinator, context, read().await)? {
            self.record_seen(group, index);
        }
        Ok(())
    }
}

impl EtcdStore {
    /// Finishes the deletions that make no progress in the groups that this node leads, for ever.
    #[boxed]
    pub async fn finish_deletions(self) {
        let mut before = BTreeMap::new();
        loop {
            let catalog = self.service().coordinator.groups.catalog();
            wait_until(catalog, |catalog| catalog.as_deref().is_some_and(may_have_deletions)).await;
            tokio::time::sleep(DELETION_CHECK_EVERY).await;
            let this = self.clone();
            let now = self.service().env().tasks.blocking(move || this.led_deletions()).await;
            let stalled = now.iter().filter(|(id, row)| before.get(*id) == Some(*row));
            let work: Vec<_> = stalled.map(|(id, _)| self.take_over(*id)).collect();
            join_all(work).await;
            before = now;
        }
    }

    /// Returns the rows of the deletions that run in the groups that this node leads. A replica that cannot be read
    /// has stopped, and another one will lead.
    fn led_deletions(&self) -> BTreeMap<PartitionId, Option<Bytes>> {
        let (groups, catalog, mut found) =
            (&*self.service().coordinator.groups, self.service().catalog(), BTreeMap::new());
        let all = catalog.iter().flat_map(|catalog| catalog.groups.keys().copied());
        for group in all.filter(|group| groups.leader(*group) == Some(self.service().node())) {
            let rows = ReplicaRows { groups, group };
            for id in deleting_partitions(&rows).unwrap_or_default() {
                found.insert(id, rows.get(&id.deletion_key()).unwrap_or_default());
            }
        }
        found
    }

    async fn take_over(&self, id: PartitionId) {
        let namespace = self.service().catalog().and_then(|catalog| {
            let (name, entry) = catalog.namespaces.iter().find(|(_, it)| it.id == id.namespace)?;
            Some(self.open(name.as_str().into(), entry))
        });
        // The rows of a deleted namespace are purged.
        let Some(namespace) = namespace else { return };
        if let Err(error) = namespace.finish_deletion(id.slot).await {
            tracing::warn!(namespace = namespace.name(), %error, "cannot finish a large deletion, and writes to its partition wait: trying again");
        }
    }
}
