//! Proposes puts and transactions.
//!
//! Promises: an invalid request is refused before anything is proposed. The memory of its longest result is reserved
//! before that too.

use std::collections::BTreeSet;

use tetrarch_model::etcd::{
    Delete, Done, EtcdOp, EtcdReply, EtcdRequest, Put, Range, Refusal, Step, Txn, TxnResult,
};
use tetrarch_model::{Action, GroupId, LeaseId, Reply, Slot};
use tetrarch_placement::NamespaceLimits;

use super::{EtcdError, EtcdNamespace};
use crate::limits::MEMORY_UNRESERVED_BYTES;
use crate::memory::Reservation;
use crate::routing::full_disk::is_etcd_read;
use crate::routing::retry::{RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};
use crate::{Context, internal};

/// The result of a transaction, with the revision afterwards, and its memory.
pub type Written = (u64, TxnResult, Option<Reservation>);

impl EtcdNamespace {
    /// Writes a key. Dropping the future does not cancel the write.
    ///
    /// # Errors
    ///
    /// The outcome of an [`EtcdError::Service`] shows whether the write took effect.
    pub async fn put(&self, put: Put, context: &Context) -> Result<Written, EtcdError> {
        put.check()?;
        check_lengths(&put, self.limits()?)?;
        let (slot, leases) = (self.slot_of(&put.key), BTreeSet::from([put.lease]));
        self.write(slot, leases, EtcdOp::Put(put), context).await
    }

    /// Executes a transaction on the keys of one partition. Dropping the future does not cancel it.
    ///
    /// # Errors
    ///
    /// As [`Self::put`].
    pub async fn txn(&self, txn: Txn, context: &Context) -> Result<Written, EtcdError> {
        txn.check()?;
        let (limits, mut leases, mut partitions) =
            (self.limits()?, BTreeSet::new(), BTreeSet::new());
        for compare in txn.all_compares() {
            partitions.insert(self.partition_prefix(&compare.span)?);
        }
        for step in txn.all_steps() {
            match step {
                Step::Range(Range { span, .. }) | Step::Delete(Delete { span, .. }) => {
                    partitions.insert(self.partition_prefix(span)?);
                }
                Step::Put(put) => {
                    check_lengths(put, limits)?;
                    leases.insert(put.lease);
                    partitions.insert(self.prefix_of_key(&put.key));
                }
                Step::Txn(_) => {}
            }
        }
        // Not by slots: two types may share one by chance, and a client must not come to rely on that.
        if partitions.len() > 1 {
            return Err(Refusal::SeveralPartitions.into());
        }
        let slot = self.slot_of(&partitions.pop_first().unwrap_or_default());
        self.write(slot, leases, EtcdOp::Txn(txn), context).await
    }

    fn limits(&self) -> Result<NamespaceLimits, EtcdError> {
        let routes = self.service.coordinator.routing_table().ok_or_else(crate::no_catalog)?;
        Ok(self.entry(&routes)?.limits)
    }

    async fn write(
        &self,
        slot: Slot,
        mut leases: BTreeSet<i64>,
        op: EtcdOp,
        context: &Context,
    ) -> Result<Written, EtcdError> {
        leases.remove(&0);
        let is_checked_here = slot == self.home() && context.access.allows_cluster();
        let leases = match leases.is_empty() || is_checked_here {
            true => None,
            false => Some(Box::pin(self.leases_to_attach(leases, context)).await?),
        };
        let (bytes, wait) =
            (op.result_bytes_max(), context.deadline.since(self.service.env().clock.now()));
        let memory = match bytes > MEMORY_UNRESERVED_BYTES {
            true => Some(self.service.memory().reserve(bytes, wait / 2).await?),
            false => None,
        };
        match self.propose(slot, leases, op, context).await? {
            (revision, Done::Txn(result)) => Ok((revision, result, memory)),
            _ => Err(internal(GroupId::SYSTEM, "a transaction got a reply of another kind").into()),
        }
    }

    /// Proposes an operation. Returns the revision of the partition afterwards, and what was done.
    pub(super) async fn propose(
        &self,
        slot: Slot,
        leases: Option<Vec<(i64, LeaseId)>>,
        op: EtcdOp,
        context: &Context,
    ) -> Result<(u64, Done), EtcdError> {
        let coordinator = &self.service.coordinator;
        // A late attempt of a grant would create the lease again after its end, but without keys.
        let is_harmless = matches!(
            op,
            EtcdOp::Grant(_) | EtcdOp::Trim | EtcdOp::Compact { is_checked: false, .. }
        );
        let only_reads = is_etcd_read(&op);
        let router = |routes: &RoutingTable| {
            let action = Action::Etcd(Box::new(EtcdRequest {
                partition: self.partition(slot),
                is_timed: self.is_partitioned(),
                quota: coordinator.namespace_spec(routes, self.entry(routes)?).quota,
                leases: leases.clone(),
                op: op.clone(),
            }));
            let proposal =
                coordinator.proposal(routes, Target::Slot(slot), self.id, action, None)?;
            Ok(RoutedRequest { repeatable: is_harmless || only_reads, ..proposal })
        };
        let result = execute_with_retry(coordinator, context, &router).await;
        let result = result.map_err(|error| if only_reads { error.of_read() } else { error });
        let result = result?.proposal_result()?;
        let Reply::Etcd(EtcdReply { revision, result: done }) = result.reply else {
            return Err(result.unexpected().into());
        };
        Ok((revision, done?))
    }
}

const fn check_lengths(put: &Put, limits: NamespaceLimits) -> Result<(), Refusal> {
    if put.key.len() as u64 > limits.key_bytes_max {
        return Err(Refusal::KeyTooLong(limits.key_bytes_max));
    }
    if put.value.len() as u64 > limits.value_bytes_max { Err(Refusal::TooLarge) } else { Ok(()) }
}
