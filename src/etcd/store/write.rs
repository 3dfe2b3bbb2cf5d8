//! Proposes puts and transactions.
//!
//! Promises: an invalid request is refused before anything is proposed. The memory of its longest result is reserved
//! before that too.

mod deletion;
mod limits;
mod partitions;
#[cfg(test)]
mod tests;

use std::borrow::Borrow;
use std::collections::BTreeSet;

use super::{EtcdError, EtcdNamespace};
use tetrarch_model::etcd::{
    Delete, Done, EtcdOp, EtcdReply, EtcdRequest, Put, Range, Refusal, Step, Txn, TxnResult,
};
use tetrarch_model::limits::ETCD_REQUEST_BYTES_MAX;
use tetrarch_model::{Action, GroupId, LeaseId, Reply, Slot};
use tetrarch_placement::NamespaceLimits;
use tetrarch_service::limits::MEMORY_UNRESERVED_BYTES;
use tetrarch_service::memory::Reservation;
use tetrarch_service::routing::full_disk::is_etcd_read;
use tetrarch_service::routing::retry::{RoutedRequest, execute_with_retry};
use tetrarch_service::routing::route::{RoutingTable, Target};
use tetrarch_service::{Context, internal};

/// Refuses a value that is too long for any namespace.
pub(super) fn check_value_length(value: &[u8]) -> Result<(), EtcdError> {
    if value.len() > ETCD_REQUEST_BYTES_MAX {
        return Err(Refusal::TooLarge.into());
    }
    Ok(())
}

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
        self.check_lengths(&put, self.limits()?)?;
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
        let (limits, mut leases) = (self.limits()?, BTreeSet::new());
        for step in txn.all_steps() {
            if let Step::Put(put) = step {
                self.check_lengths(put, limits)?;
                leases.insert(put.lease);
            }
        }
        self.write(self.slot_of_txn(&txn)?, leases, EtcdOp::Txn(txn), context).await
    }

    /// Returns the slot of the partition that has all keys of a transaction.
    pub(super) fn slot_of_txn(&self, txn: &Txn) -> Result<Slot, Refusal> {
        let mut partitions = BTreeSet::new();
        for compare in txn.all_compares() {
            partitions.insert(self.partition_prefix(&compare.span)?);
        }
        for step in txn.all_steps() {
            match step {
                Step::Range(Range { span, .. }) | Step::Delete(Delete { span, .. }) => {
                    partitions.insert(self.partition_prefix(span)?);
                }
                Step::Put(put) => {
                    partitions.insert(self.prefix_of_key(&put.key));
                }
                Step::Txn(_) => {}
            }
        }
        // Not by slots: two types may share one by chance, and a client must not come to rely on that.
        if partitions.len() > 1 {
            return Err(Refusal::SeveralPartitions);
        }
        Ok(self.slot_of(&partitions.pop_first().unwrap_or_default()))
    }

    fn check_lengths(&self, put: &Put, limits: NamespaceLimits) -> Result<(), EtcdError> {
        if put.key.len() as u64 > limits.key_bytes_max {
            return Err(Refusal::KeyTooLong(limits.key_bytes_max).into());
        }
        // A namespace that has not lowered its limit leaves it to the setting of the listener.
        let is_lowered =
            limits.value_bytes_max < NamespaceLimits::widest(self.layout).value_bytes_max;
        if is_lowered && put.value.len() as u64 > limits.value_bytes_max {
            return Err(Refusal::TooLarge.into());
        }
        check_value_length(&put.value)
    }

    fn limits(&self) -> Result<NamespaceLimits, EtcdError> {
        let routes =
            self.service.coordinator.routing_table().ok_or_else(tetrarch_service::no_catalog)?;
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
        let is_checked_here = slot == self.main_slot() && context.access.allows_cluster();
        let leases = match leases.is_empty() || is_checked_here {
            true => None,
            false => Some(Box::pin(self.leases_to_attach(leases, context)).await?),
        };
        let memory = self.reserve_result(op.result_bytes_max(), context).await?;
        let (revision, result) = self.execute(slot, leases, op, context).await?;
        Ok((revision, result, memory))
    }

    async fn reserve_result(
        &self,
        bytes: usize,
        context: &Context,
    ) -> Result<Option<Reservation>, EtcdError> {
        if bytes <= MEMORY_UNRESERVED_BYTES {
            return Ok(None);
        }
        let wait = context.deadline.since(self.service.env().clock.now());
        Ok(Some(self.service.memory().reserve(bytes, wait / 2).await?))
    }

    /// Executes a put or a transaction, in one log entry if it fits: native readers then see it whole too.
    async fn execute(
        &self,
        slot: Slot,
        leases: Option<Vec<(i64, LeaseId)>>,
        mut op: EtcdOp,
        context: &Context,
    ) -> Result<(u64, TxnResult), EtcdError> {
        loop {
            match (self.propose(slot, leases.clone(), &op, context).await, &op) {
                (Ok((current, Done::Txn(mut result))), _) => {
                    let revision = result.results.last().map_or(current, |(revision, _)| *revision);
                    if revision > current {
                        Box::pin(self.complete(slot, revision, &mut result)).await?;
                    }
                    return Ok((revision, result));
                }
                (Ok((_, Done::Blocked)), _) => {
                    Box::pin(self.wait_for_partition(slot, context)).await?;
                }
                (Ok(_), _) => {
                    return Err(internal(
                        GroupId::SYSTEM,
                        "a transaction got a reply of another kind",
                    )
                    .into());
                }
                (
                    Err(EtcdError::Refused(Refusal::TooManyChanges | Refusal::TooManyRows)),
                    EtcdOp::Txn(txn),
                ) if deletes_range(txn) => {
                    Box::pin(self.admit_deletion(slot, context)).await?;
                    op = EtcdOp::LargeTxn(txn.clone());
                }
                (Err(error), _) => return Err(error),
            }
        }
    }

    /// Proposes an operation. Returns the revision of the partition afterwards, and what was done.
    pub(super) async fn propose(
        &self,
        slot: Slot,
        leases: Option<Vec<(i64, LeaseId)>>,
        op: impl Borrow<EtcdOp>,
        context: &Context,
    ) -> Result<(u64, Done), EtcdError> {
        let (coordinator, op) = (&self.service.coordinator, op.borrow());
        // A late attempt of a grant would create the lease again after its end, but without keys.
        let is_harmless = matches!(
            op,
            EtcdOp::Grant(_)
                | EtcdOp::Trim
                | EtcdOp::ContinueDeletion
                | EtcdOp::Compact { is_checked: false, .. }
        );
        let only_reads = is_etcd_read(op);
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
        self.record_seen(result.group, result.index);
        let Reply::Etcd(EtcdReply { revision, result: done }) = result.reply else {
            return Err(result.unexpected().into());
        };
        Ok((revision, done?))
    }
}

/// Returns whether a transaction has a deletion that may take several log entries.
fn deletes_range(txn: &Txn) -> bool {
    let is_range = |it: &Delete| !it.has_previous && !it.span.is_single();
    txn.all_steps().into_iter().any(|step| matches!(step, Step::Delete(it) if is_range(it)))
}
