//! Drives the [deletions](tetrarch_model::etcd::Deletion) that take many log entries, and waits for them.
//!
//! Promises: a deletion that has begun ends, also if its client or its node is gone: the leader then continues it.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;

use tetrarch_model::etcd::{
    Done, EtcdOp, Partition, PartitionId, StepResult, TxnResult, deleting_partitions,
};
use tetrarch_model::{GroupId, Slot, View};
use tetrarch_placement::{Catalog, Feature};

use super::limits::{DELETED_KEY_BYTES, DELETION_CHECK_EVERY, DELETION_POLL_EVERY};
use crate::etcd::replica::ReplicaRows;
use crate::etcd::{EtcdError, EtcdNamespace};
use crate::limits::{ETCD_STEP_MAX, SCAN_LIMIT_MAX, SCAN_PAGE_BYTES_MAX};
use crate::replica_read::{PageQuery, ReplicaQuery, read_index, read_page, scan_error};
use crate::resharding::across_resharding;
use crate::routing::retry::wait_until;
use crate::{
    Context, ErrorCode, ErrorKind, RowFields, Service, ServiceError, internal, no_catalog,
};

fn may_have_deletions(catalog: &Catalog) -> bool {
    catalog.allows(Feature::EtcdLargeWrites)
        && catalog.namespaces.values().any(|entry| entry.layout.is_etcd())
}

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
    pub(super) async fn admit_deletion(&self, context: &Context) -> Result<(), ServiceError> {
        self.service.require_format(Feature::EtcdLargeWrites.min_format(), context).await?;
        self.service.wait_for_usage(&[self.id], context).await;
        let (bytes, keys) = self.service.usage().of(self.id).unwrap_or_default();
        let needed = bytes + keys * DELETED_KEY_BYTES;
        let Some(free) = self.service.machine().disk_free_bytes.filter(|free| *free < needed)
        else {
            return Ok(());
        };
        let reason = format!(
            "a deletion of this size may need {needed} bytes of disk for the history, and a node has {free}: \
             delete smaller ranges, and compact after each"
        );
        Err(ErrorKind::Rejected { code: ErrorCode::ResultTooLarge, reason }.into())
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

    /// Waits until no deletion runs in a partition.
    pub(super) async fn wait_for_partition(
        &self,
        slot: Slot,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let (service, from) = (&self.service, self.partition(slot).state_key());
        let states = (from.clone(), crate::scan::range::after(&from));
        let wait = || async {
            let group =
                service.catalog().and_then(|it| it.group_of(slot)).ok_or_else(no_catalog)?;
            service.wait_for_deletions(group, &states, context).await
        };
        across_resharding!(service.coordinator, context, wait().await)
    }
}

impl Service {
    /// Returns the error of a request that cannot wait for a deletion any longer.
    pub(crate) fn deletion_runs() -> ServiceError {
        let reason = "a large range is being deleted through etcd's API: try again".to_owned();
        ErrorKind::Unavailable { reason }.into()
    }

    /// Returns whether a deletion runs in a partition with its state among these rows, at an index or a later one.
    pub(crate) async fn has_deletion(
        &self,
        (group, at_least): (GroupId, u64),
        states: &(Bytes, Bytes),
        context: &Context,
    ) -> Result<bool, ServiceError> {
        let mut next = self.catalog().filter(|it| may_have_deletions(it)).map(|_| states.0.clone());
        while let Some(from) = next {
            let query = ReplicaQuery::Page(PageQuery {
                from,
                to: states.1.clone(),
                reverse: false,
                at: None,
                at_least,
                limit: SCAN_LIMIT_MAX,
                bytes_max: SCAN_PAGE_BYTES_MAX,
                fields: RowFields::Rows,
                grouping: None,
            });
            let page = read_page(&*self.query_context.reader, group, query, context.deadline).await;
            let page = page.map_err(scan_error)?;
            for item in &page.items {
                let state = Partition::of_row(item.row.as_ref(), 0);
                if state.map_err(|error| internal(group, &error.to_string()))?.is_deleting {
                    return Ok(true);
                }
            }
            next = page.next;
        }
        Ok(false)
    }

    /// Waits until no deletion runs in a partition with its state among these rows.
    pub(crate) async fn wait_for_deletions(
        &self,
        group: GroupId,
        states: &(Bytes, Bytes),
        context: &Context,
    ) -> Result<(), ServiceError> {
        if self.with_catalog(may_have_deletions) != Some(true) {
            return Ok(());
        }
        loop {
            let index = read_index(&*self.query_context.reader, group, context.deadline).await;
            if !self.has_deletion((group, index.map_err(scan_error)?), states, context).await? {
                return Ok(());
            }
            if self.env().clock.now() + DELETION_POLL_EVERY >= context.deadline {
                return Err(Self::deletion_runs());
            }
            tokio::time::sleep(DELETION_POLL_EVERY).await;
        }
    }

    /// Does the same in all groups.
    pub(crate) async fn wait_for_all_deletions(
        &self,
        states: &(Bytes, Bytes),
        context: &Context,
    ) -> Result<(), ServiceError> {
        let wait = || async {
            let catalog = self.catalog().ok_or_else(no_catalog)?;
            let groups = catalog.groups.keys().filter(|group| **group != GroupId::SYSTEM);
            let waits: Vec<_> =
                groups.map(|group| self.wait_for_deletions(*group, states, context)).collect();
            join_all(waits).await.into_iter().collect::<Result<(), ServiceError>>()
        };
        across_resharding!(self.coordinator, context, wait().await)
    }

    /// Finishes the deletions that make no progress in the groups that this node leads, for ever.
    pub async fn finish_etcd_deletions(self) {
        let mut before = BTreeMap::new();
        loop {
            let catalog = self.coordinator.groups.catalog();
            wait_until(catalog, |catalog| catalog.as_deref().is_some_and(may_have_deletions)).await;
            tokio::time::sleep(DELETION_CHECK_EVERY).await;
            let this = self.clone();
            let now = self.env().tasks.blocking(move || this.led_deletions()).await;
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
            (&*self.coordinator.groups, self.catalog(), BTreeMap::new());
        let all = catalog.iter().flat_map(|catalog| catalog.groups.keys().copied());
        for group in all.filter(|group| groups.leader(*group) == Some(self.node())) {
            let rows = ReplicaRows { groups, group };
            for id in deleting_partitions(&rows).unwrap_or_default() {
                found.insert(id, rows.get(&id.deletion_key()).unwrap_or_default());
            }
        }
        found
    }

    async fn take_over(&self, id: PartitionId) {
        let namespace = self.catalog().and_then(|catalog| {
            let (name, entry) = catalog.namespaces.iter().find(|(_, it)| it.id == id.namespace)?;
            Some(EtcdNamespace {
                service: self.clone(),
                name: name.as_str().into(),
                id: entry.id,
                layout: entry.layout,
            })
        });
        // The rows of a deleted namespace are purged.
        let Some(namespace) = namespace else { return };
        if let Err(error) = namespace.finish_deletion(id.slot).await {
            tracing::warn!(namespace = namespace.name(), %error, "cannot finish a large deletion, and writes to its partition wait: trying again");
        }
    }
}
