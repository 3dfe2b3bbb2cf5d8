//! Executes transactions: as one log entry if all keys belong to one group, or else through `transactions`.
//!
//! Promises: a transaction that writes a key twice, or is too large, is rejected before anything is proposed.
//! So is one across groups if its request forbids that; the error names the groups. A repetition gets the outcome
//! of the first execution, even if the groups or the mode no longer permit the transaction. One that cannot write
//! stores no result, and has no unknown outcome. Relies on the groups to compare, to execute all steps or none, and
//! to limit the size of the result.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::write::ProposalResult;
use crate::error::{ErrorKind, ServiceError};
use crate::limits::{TXN_BYTES_MAX, TXN_OPS_MAX};
use crate::request::{Comparison, Context, KeyStep, KeyTest, Step, TxnRequest, TxnSize};
use crate::response::TxnResult;
use crate::routing::retry::{RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};
use crate::transactions::coordinate::Transaction;
use crate::transactions::plan;
use crate::transactions::replay::{Answer, TxnCall};
use crate::{Coordinator, Service, across_resharding, check_key, internal};
use tetrarch_model::txn_outcome::{StepKind, TxnShape};
use tetrarch_model::work::Work;
use tetrarch_model::{Action, Compare, GroupId, Reply, RowTest, Slot, Txn, TxnOp, WriteOp};
use tetrarch_placement::{NamespaceEntry, slot_of};
use tetrarch_runtime::boxed;

impl Service {
    /// Compares, and executes one list of operations or the other, atomically. The transaction may take effect
    /// after the future was dropped.
    ///
    /// # Errors
    ///
    /// [`ServiceError::outcome`] shows whether it took effect. A denied operation is an error: then
    /// nothing was done.
    #[boxed]
    pub async fn txn(
        &self,
        namespace: &str,
        request: TxnRequest,
        context: Context,
    ) -> Result<TxnResult, ServiceError> {
        check_bounds(&request)?;
        let attempt = || self.txn_by_groups(namespace, &request, &context);
        across_resharding!(self.coordinator, &context, attempt().await)
    }

    /// Executes a transaction as long as the groups stay as they are.
    async fn txn_by_groups(
        &self,
        namespace: &str,
        request: &TxnRequest,
        context: &Context,
    ) -> Result<TxnResult, ServiceError> {
        let coordinator = &self.coordinator;
        let routes = self.routes_for_txn(namespace, request, context).await?;
        let entry = routes.writable(namespace)?;
        let call =
            TxnCall { coordinator, routes: &routes, name: namespace, entry, request, context };
        let parts = plan::parts(&routes, entry, request)?;
        let (primary, others) = match parts.split_first() {
            Some((primary, others)) if !others.is_empty() => (primary, others),
            _ => return self.txn_in_one_entry(call).await,
        };
        let key = context.key_of_user().filter(|_| !request.only_reads());
        // The error names the step of the whole transaction.
        coordinator.txn_of(&routes, namespace, request)?;
        if let Err(error) = self.check_remote_leases(&routes, namespace, request, context).await {
            // The participant of a committed transaction has its record only when it has finished.
            let is_lease_missing = matches!(error.kind, ErrorKind::NoLease { .. });
            let Some(key) = key.as_ref().filter(|_| is_lease_missing) else { return Err(error) };
            if !self.has_record(Target::Slot(primary.slot), entry.id, key, context).await? {
                return Err(error);
            }
        }
        Box::pin(Transaction { call, primary, others, key: key.as_ref() }.run()).await
    }

    /// Returns the routes for a transaction, unless it was executed before a mode switch.
    async fn routes_for_txn(
        &self,
        namespace: &str,
        request: &TxnRequest,
        context: &Context,
    ) -> Result<Arc<RoutingTable>, ServiceError> {
        let coordinator = &self.coordinator;
        let found = coordinator.linearizable_routing_table(namespace, context).await;
        // An eventual namespace refuses only new transactions.
        let routes = found.as_ref().ok().cloned().or_else(|| coordinator.routing_table());
        if let Some(routes) = routes.filter(|_| !request.only_reads())
            && let Some(entry) = routes.catalog.namespace(namespace)
        {
            let shape = || request.shape(entry);
            coordinator.check_inherited_txn(&routes.catalog, entry, shape, context)?;
        }
        found
    }

    async fn check_remote_leases(
        &self,
        routes: &RoutingTable,
        namespace: &str,
        request: &TxnRequest,
        context: &Context,
    ) -> Result<(), ServiceError> {
        for KeyStep { key, step } in request.then.iter().chain(&request.or_else) {
            if let Step::Write(write) = step {
                self.check_remote_lease(routes, namespace, key, &write.op, context).await?;
            }
        }
        Ok(())
    }

    /// Executes a transaction as one log entry.
    ///
    /// # Errors
    ///
    /// `CrossGroup` if its keys belong to several groups, and those of [`Service::txn`].
    #[boxed]
    pub async fn txn_in_one_group(
        &self,
        namespace: &str,
        request: TxnRequest,
        context: Context,
    ) -> Result<TxnResult, ServiceError> {
        check_bounds(&request)?;
        let attempt = async || {
            let routes = self.routes_for_txn(namespace, &request, &context).await?;
            let call = TxnCall {
                coordinator: &self.coordinator,
                routes: &routes,
                name: namespace,
                entry: routes.writable(namespace)?,
                request: &request,
                context: &context,
            };
            match Box::pin(replay_after_split(call)).await? {
                Some(result) => Ok(result),
                None => self.txn_in_one_entry(call).await,
            }
        };
        across_resharding!(self.coordinator, &context, attempt().await)
    }

    async fn txn_in_one_entry(&self, call: TxnCall<'_>) -> Result<TxnResult, ServiceError> {
        let TxnCall { routes: checked, name: namespace, request, context, .. } = call;
        self.check_remote_leases(checked, namespace, request, context).await?;
        let only_reads = request.only_reads();
        let key = context.key_of_user().filter(|_| !only_reads);
        let slot = lowest_slot(checked, call.entry, request)?;
        let router = |routes: &RoutingTable| {
            routes.check_same_groups(checked)?;
            let entry = routes.writable(namespace)?;
            if entry.id != call.entry.id {
                // The keys have other slots, and the request may be among the inherited records.
                return Err(ErrorKind::Resharded.into());
            }
            let txn = self.coordinator.txn_of(routes, namespace, request)?;
            let mut space = self.coordinator.namespace_spec(routes, entry);
            // A scan needs the replaced rows to leave out the whole transaction, also without a history.
            space.recorded |= request.then.len().max(request.or_else.len()) > 1;
            let action = Action::Txn(space, txn);
            let target = Target::Slot(slot);
            let routed =
                self.coordinator.proposal(routes, target, entry.id, action, key.as_ref())?;
            Ok(RoutedRequest { repeatable: routed.repeatable || only_reads, ..routed })
        };
        let result = execute_with_retry(&self.coordinator, context, &router).await;
        let result = result.map_err(|error| if only_reads { error.of_read() } else { error })?;
        let group = result.group;
        let result = match result.answer(slot)? {
            Answer::New(result) => result,
            Answer::Stored(record) => return Box::pin(call.replay(vec![Some(record)])).await,
            Answer::NoRecord => return Err(internal(group, "a transaction got no result")),
        };
        let ProposalResult { by, index, .. } = result;
        let Reply::Txn(reply) = result.reply else { return Err(result.unexpected()) };
        call.check_steps(&reply).map_err(|error| error.with_group(group, Some(by)))?;
        let groups = call.tag_groups(reply.succeeded);
        Ok(TxnResult { reply, groups, seen: None, group, index, leader: Some(by), replayed: false })
    }
}

/// Returns the first result of a transaction that may use only one group, if that group was split since.
async fn replay_after_split(call: TxnCall<'_>) -> Result<Option<TxnResult>, ServiceError> {
    let TxnCall { routes, entry, request, context, .. } = call;
    let may_be_split = routes.catalog.resharding.founding_groups > 0 && !request.only_reads();
    let Some(key) = context.key_of_user().filter(|_| may_be_split) else { return Ok(None) };
    match plan::parts(routes, entry, request)?.split_first() {
        Some((primary, others)) if !others.is_empty() => {
            Transaction { call, primary, others, key: Some(&key) }.replay_at_primary().await
        }
        _ => Ok(None),
    }
}

impl TxnRequest {
    /// Returns the steps as far as they bear on the outcome.
    pub(crate) fn shape(&self, entry: &NamespaceEntry) -> TxnShape {
        let of_step =
            |step: &KeyStep| (slot_of(entry.id, entry.layout, &step.key), kind_of(&step.step));
        TxnShape {
            has_tests: !self.compare.is_empty(),
            then: self.then.iter().map(of_step).collect(),
            or_else: self.or_else.iter().map(of_step).collect(),
        }
    }

    /// Returns the number of comparisons and operations, and the bytes of their keys, values and patches.
    pub(crate) fn size(&self) -> TxnSize {
        let mut bytes: usize = keys(self).map(Bytes::len).sum();
        for comparison in &self.compare {
            if let KeyTest::Value(_, value) = &comparison.test {
                bytes += value.len();
            }
        }
        bytes += write_ops(self).map(WriteOp::bytes).sum::<usize>();
        TxnSize { ops: keys(self).count(), bytes }
    }

    /// Returns why it may read more than it has.
    pub(crate) fn work(&self) -> Work {
        Work::of_writes(write_ops(self))
    }

    pub(crate) fn only_reads(&self) -> bool {
        !self.writes_if(true) && !self.writes_if(false)
    }

    /// Returns whether the branch for this result of the conditions has a write.
    pub(crate) fn writes_if(&self, succeeded: bool) -> bool {
        let steps = if succeeded { &self.then } else { &self.or_else };
        steps.iter().any(|step| !matches!(step.step, Step::Get))
    }
}

impl Coordinator {
    /// Returns a transaction as a group takes it.
    pub(crate) fn txn_of(
        &self,
        routes: &RoutingTable,
        namespace: &str,
        request: &TxnRequest,
    ) -> Result<Txn, ServiceError> {
        let entry = routes.namespace(namespace)?;
        let compare = request.compare.iter().map(|test| compare_of(routes, entry, test)).collect();
        Ok(Txn {
            compare,
            then: self.txn_ops_of(routes, namespace, entry, &request.then)?,
            or_else: self.txn_ops_of(routes, namespace, entry, &request.or_else)?,
        })
    }

    /// Returns the steps of one branch as a group takes them. An error names the position of its step.
    fn txn_ops_of(
        &self,
        routes: &RoutingTable,
        namespace: &str,
        entry: &NamespaceEntry,
        steps: &[KeyStep],
    ) -> Result<Vec<TxnOp>, ServiceError> {
        let mut ops = Vec::with_capacity(steps.len());
        for (position, KeyStep { key, step }) in steps.iter().enumerate() {
            let op = match step {
                Step::Write(write) => match self.key_op(routes, namespace, key, write) {
                    Ok((_, op)) => TxnOp::Write(op),
                    Err(error) => return Err(ServiceError { op: Some(position), ..error }),
                },
                Step::Get => {
                    TxnOp::Get { slot: slot_of(entry.id, entry.layout, key), key: key.clone() }
                }
            };
            ops.push(op);
        }
        Ok(ops)
    }
}

fn kind_of(step: &Step) -> StepKind {
    match step {
        Step::Get => StepKind::Get,
        Step::Write(write) if write.op == WriteOp::Delete => StepKind::Delete,
        Step::Write(_) => StepKind::Set,
    }
}

/// Returns a comparison as a group takes it.
fn compare_of(routes: &RoutingTable, entry: &NamespaceEntry, comparison: &Comparison) -> Compare {
    let Comparison { key, test } = comparison;
    let slot = slot_of(entry.id, entry.layout, key);
    let tag_group = routes.tag_group(slot).unwrap_or(GroupId::SYSTEM);
    Compare { slot, key: key.clone(), test: test_of(test, tag_group) }
}

fn test_of(test: &KeyTest, group: GroupId) -> RowTest {
    match test {
        KeyTest::Exists(exists) => RowTest::Exists(*exists),
        KeyTest::Tag(tag) => RowTest::Tag(tag.of_group(group)),
        KeyTest::Value(cmp, value) => RowTest::Value(*cmp, value.clone()),
        KeyTest::Revision(cmp, revision) => RowTest::Revision(*cmp, *revision),
        KeyTest::Created(cmp, revision) => RowTest::Created(*cmp, *revision),
        KeyTest::Version(cmp, version) => RowTest::Version(*cmp, *version),
        KeyTest::Number(cmp, number) => RowTest::Number(*cmp, *number),
        KeyTest::LockHeld(lease, token) => RowTest::LockHeld(*lease, *token),
    }
}

/// Returns the writes of both branches.
fn write_ops(request: &TxnRequest) -> impl Iterator<Item = &WriteOp> {
    request.then.iter().chain(&request.or_else).filter_map(|step| match &step.step {
        Step::Write(write) => Some(&write.op),
        Step::Get => None,
    })
}

/// Returns the keys of the comparisons and of both branches.
fn keys(request: &TxnRequest) -> impl Iterator<Item = &Bytes> {
    let steps = request.then.iter().chain(&request.or_else).map(|step| &step.key);
    request.compare.iter().map(|comparison| &comparison.key).chain(steps)
}

/// Returns the lowest slot of the keys, if all belong to one group. The group of that slot has the idempotency
/// record, however the groups change.
fn lowest_slot(
    routes: &RoutingTable,
    entry: &NamespaceEntry,
    request: &TxnRequest,
) -> Result<Slot, ServiceError> {
    let mut groups = BTreeSet::new();
    let mut target = None;
    for key in keys(request) {
        check_key(key, entry.limits)?;
        let slot = slot_of(entry.id, entry.layout, key);
        let group = routes.group(slot).ok_or_else(crate::no_catalog)?;
        groups.insert(group);
        target = Some(target.map_or(slot, |lowest| slot.min(lowest)));
    }
    if groups.len() > 1 {
        return Err(ErrorKind::CrossGroup { groups: groups.into_iter().collect() }.into());
    }
    target.ok_or_else(|| ErrorKind::Invalid { reason: "the transaction has no key".into() }.into())
}

/// Rejects a transaction that exceeds the limits, whatever the catalog says.
fn check_bounds(request: &TxnRequest) -> Result<(), ServiceError> {
    let TxnSize { ops, bytes } = request.size();
    if ops > TXN_OPS_MAX {
        let reason = format!(
            "{ops} comparisons and operations are more than the {TXN_OPS_MAX} of a transaction"
        );
        return Err(ErrorKind::Invalid { reason }.into());
    }
    if bytes > TXN_BYTES_MAX {
        return Err(ErrorKind::RequestTooLarge { limit: TXN_BYTES_MAX as u64 }.into());
    }
    check_no_duplicate_writes(&request.then)?;
    check_no_duplicate_writes(&request.or_else)
}

fn check_no_duplicate_writes(steps: &[KeyStep]) -> Result<(), ServiceError> {
    let mut written = BTreeSet::new();
    for KeyStep { key, step } in steps {
        if matches!(step, Step::Write(_)) && !written.insert(key) {
            return Err(ErrorKind::DuplicateKey { key: key.clone() }.into());
        }
    }
    Ok(())
}
