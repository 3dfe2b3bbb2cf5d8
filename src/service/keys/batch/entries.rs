//! Writes the operations of a stage in few log entries, which are proposed together.
//!
//! Promises: writes that a resharding has kept from their group are divided again among the new groups. Writes with
//! idempotency keys are proposed again after a lost response, also to the new groups. From then on only its record
//! decides a write, and every other error is an unknown outcome.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt, StreamExt, stream};

use tetrarch_model::{
    Action, GroupId, KeyExpiry, KeyOp, KeyReply, Patch, Reply, ReturnRow, ScopedIdempotencyKey,
    WriteKey, WriteOp,
};
use tetrarch_runtime::planted::{self, Bug};

use super::{Batch, IndexedResult, IndexedWrite, append, group_of};
use crate::error::{ErrorKind, ServiceError};
use crate::internal;
use crate::keys::idempotency::repeats::refusal;
use crate::keys::write::{ProposalResult, check_reply};
use crate::limits::{BATCH_ENTRIES_PARALLEL_MAX, BATCH_ENTRY_BYTES_MAX, BATCH_ENTRY_OPS_MAX};
use crate::request::{Context, IdempotencyKey, KeyRequest};
use crate::resharding::TagGroups;
use crate::response::BatchOpResult;
use crate::routing::retry::lost_attempt::{LostAttempt, execute_after};
use crate::routing::retry::{Routed, RoutedRequest};
use crate::routing::route::{RoutingTable, Target};

/// The writes of one log entry, until each has a result.
struct EntryWriter<'a> {
    batch: &'a Batch,
    context: &'a Context,
    /// An attempt that may have made the writes without a result.
    lost: Option<LostAttempt>,
    results: Vec<IndexedResult>,
}

impl Batch {
    /// Writes operations on different keys, which belong to one group by the table `grouped`.
    pub(super) async fn write_all(
        &self,
        writes: Vec<IndexedWrite>,
        grouped: &RoutingTable,
        context: &Context,
    ) -> Vec<IndexedResult> {
        let deletes = |write: &&IndexedWrite| matches!(write.request.op, WriteOp::Delete);
        // A full disk takes an entry that only deletes.
        let (deletions, others): (Vec<_>, Vec<_>) =
            writes.iter().partition(|write| context.idempotency_key.is_some() && deletes(write));
        let mut all = Vec::new();
        for writes in [&deletions, &others].into_iter().filter(|writes| !writes.is_empty()) {
            // The size of a deletion or a patch says nothing of the values that its entry holds in memory.
            let is_heavy =
                writes.iter().any(|write| deletes(write) || returns_value(&write.request));
            let parallel =
                if is_heavy || self.is_ordered(grouped) { 1 } else { BATCH_ENTRIES_PARALLEL_MAX };
            let write = |writes| self.write_entry(writes, grouped, context, None);
            let entries: Vec<_> = entries(writes).into_iter().map(write).collect();
            all.push(stream::iter(entries).buffer_unordered(parallel).concat().boxed());
        }
        let mut results = Vec::new();
        join_all(all).await.into_iter().for_each(|more| append(&mut results, more));
        results
    }

    /// Boxed, because the future is recursive.
    fn write_entry<'a>(
        &'a self,
        writes: &'a [&'a IndexedWrite],
        grouped: &'a RoutingTable,
        context: &'a Context,
        lost: Option<LostAttempt>,
    ) -> BoxFuture<'a, Vec<IndexedResult>> {
        Box::pin(async move {
            let results = Vec::with_capacity(writes.len());
            let mut writer = EntryWriter { batch: self, context, lost, results };
            writer.write(writes, grouped).await;
            writer.results
        })
    }

    /// Fails unless the writes of one group by an earlier table still belong to one group.
    fn check_grouping(
        &self,
        routes: &RoutingTable,
        grouped: &RoutingTable,
    ) -> Result<(), ServiceError> {
        if planted::active(Bug::BatchNotRegrouped) {
            return Ok(());
        }
        if routes.namespace(&self.namespace)?.id != grouped.namespace(&self.namespace)?.id {
            return Err(ErrorKind::Resharded.into());
        }
        routes.check_same_groups(grouped)
    }

    fn key_op(&self, routes: &RoutingTable, write: &IndexedWrite) -> Result<KeyOp, ServiceError> {
        Ok(self.service.coordinator.key_op(routes, &self.namespace, &write.key, &write.request)?.1)
    }

    /// Returns the proposal of writes, which the group takes as `ops`.
    fn route(
        &self,
        routes: &RoutingTable,
        writes: &[&IndexedWrite],
        ops: Vec<KeyOp>,
        context: &Context,
    ) -> Result<RoutedRequest, ServiceError> {
        let coordinator = &self.service.coordinator;
        let entry = routes.writable(&self.namespace)?;
        let target = Target::Slot(ops.first().map(|op| op.slot).ok_or_else(crate::no_catalog)?);
        let spec = coordinator.namespace_spec(routes, entry);
        let action = match &context.idempotency_key {
            None => Action::Many(spec, ops),
            Some(of_request) => {
                let key_of = |write: &&IndexedWrite| {
                    let IdempotencyKey { key, fingerprint, quoted, .. } =
                        write.idempotency_key(of_request);
                    WriteKey {
                        scoped: ScopedIdempotencyKey { space: entry.id, key, fingerprint },
                        quoted,
                    }
                };
                Action::KeyedMany(spec, ops, writes.iter().map(key_of).collect())
            }
        };
        coordinator.proposal(routes, target, entry.id, action, context.key_of_user().as_ref())
    }
}

impl EntryWriter<'_> {
    /// Writes all operations in one entry, except those that this node rejects. Large results need several entries.
    async fn write(&mut self, writes: &[&IndexedWrite], grouped: &RoutingTable) {
        let Self { batch, context, .. } = *self;
        let Some(routes) = self.routing_table(writes).await else { return };
        if batch.check_grouping(&routes, grouped).is_err() {
            return self.regroup(writes).await;
        }
        let (admitted, mut ops) = self.admit(&routes, writes).await;
        let (mut open, mut writes_max) = (admitted.as_slice(), BATCH_ENTRY_OPS_MAX);
        while !open.is_empty() {
            let writes = open.get(..writes_max).unwrap_or(open);
            // The later entries, which are rare, are routed from their writes.
            let first = Some(std::mem::take(&mut ops)).filter(|ops| ops.len() == writes.len());
            let first = first.and_then(|ops| batch.route(&routes, writes, ops, context).ok());
            let first = first.map(|routed| (Arc::clone(&routes), routed));
            let before = self.results.len();
            match self.propose(writes, &routes, first).await {
                Ok(entry) => {
                    let locked = self.add_results(writes, &routes, entry);
                    self.write_parts(locked.chunks(1).collect(), &routes).await;
                }
                Err(ServiceError { kind: ErrorKind::Resharded, .. }) => {
                    return self.regroup(open).await;
                }
                Err(error) => self.fail(writes, error),
            }
            let done = self.results.len() - before;
            open = open.get(done..).unwrap_or_default();
            // A group that takes few writes at a time must not get all the others with each entry.
            if done > 0 {
                writes_max = 2 * done;
            }
        }
    }

    /// Returns the present table, or gives the writes the reason why there is none.
    async fn routing_table(&mut self, writes: &[&IndexedWrite]) -> Option<Arc<RoutingTable>> {
        let Batch { service, namespace, .. } = self.batch;
        let routes = service.coordinator.linearizable_routing_table(namespace, self.context).await;
        routes.map_err(|error| self.fail(writes, error)).ok()
    }

    /// Gives writes an error that does not come from their records.
    fn fail(&mut self, writes: &[&IndexedWrite], mut error: ServiceError) {
        if let Some(LostAttempt { reason, .. }) = &self.lost {
            error.kind = ErrorKind::OutcomeUnknown { reason: reason.clone() };
        }
        self.results.extend(writes.iter().map(|write| (write.at, Err(error.clone()))));
    }

    /// Divides writes among the present groups, and writes them.
    async fn regroup(&mut self, writes: &[&IndexedWrite]) {
        let Some(routes) = self.routing_table(writes).await else { return };
        let entry = routes.namespace(&self.batch.namespace).ok();
        let mut groups: BTreeMap<Option<GroupId>, Vec<&IndexedWrite>> = BTreeMap::new();
        for write in writes {
            let group = entry.and_then(|entry| group_of(&routes, entry, &write.key).ok());
            groups.entry(group).or_default().push(write);
        }
        let parts = groups.values().map(Vec::as_slice).collect();
        self.write_parts(parts, &routes).await;
    }

    /// Writes each part in an entry of its own.
    async fn write_parts(&mut self, parts: Vec<&[&IndexedWrite]>, routes: &RoutingTable) {
        let mut all = Vec::new();
        for writes in parts {
            all.push(self.batch.write_entry(writes, routes, self.context, self.lost.clone()));
        }
        self.results.extend(join_all(all).await.into_iter().flatten());
    }

    /// Returns the writes that this node does not reject, also as their group takes them.
    async fn admit<'w>(
        &mut self,
        routes: &RoutingTable,
        writes: &[&'w IndexedWrite],
    ) -> (Vec<&'w IndexedWrite>, Vec<KeyOp>) {
        let Self { batch: batch @ Batch { service, namespace, .. }, context, .. } = *self;
        let entry = routes.namespace(namespace).ok();
        let switched = entry.filter(|it| it.switch.is_some() && context.idempotency_key.is_some());
        let (mut admitted, mut ops) =
            (Vec::with_capacity(writes.len()), Vec::with_capacity(writes.len()));
        for &write in writes {
            let IndexedWrite { key, request: KeyRequest { op, .. }, .. } = write;
            let mut checked = switched.map_or(Ok(()), |entry| {
                service.coordinator.check_inherited(entry, &write.context(context))
            });
            if checked.is_ok() && matches!(op.expiry(), KeyExpiry::Lease(_)) {
                checked = service.check_remote_lease(routes, namespace, key, op, context).await;
            }
            match checked.and_then(|()| batch.key_op(routes, write)) {
                Ok(op) => {
                    ops.push(op);
                    admitted.push(write);
                }
                Err(error) => self.fail(&[write], error),
            }
        }
        (admitted, ops)
    }

    /// Proposes writes, which `first` may have routed already.
    async fn propose(
        &mut self,
        writes: &[&IndexedWrite],
        checked: &RoutingTable,
        first: Option<Routed>,
    ) -> Result<ProposalResult, ServiceError> {
        let Self { batch, context, .. } = *self;
        let router = |routes: &RoutingTable| {
            batch.check_grouping(routes, checked)?;
            let ops = writes.iter().map(|write| batch.key_op(routes, write));
            batch.route(routes, writes, ops.collect::<Result<_, _>>()?, context)
        };
        let coordinator = &batch.service.coordinator;
        execute_after(coordinator, context, &router, first, &mut self.lost, &batch.full_disks)
            .await?
            .proposal_result()
    }

    /// Adds the results of the first writes, and returns those among them whose keys are locked. The later ones must
    /// be proposed again.
    fn add_results<'w>(
        &mut self,
        writes: &[&'w IndexedWrite],
        routes: &RoutingTable,
        entry: ProposalResult,
    ) -> Vec<&'w IndexedWrite> {
        let Batch { service, namespace, .. } = self.batch;
        let ProposalResult { group, by, index, .. } = entry;
        let tags = routes.namespace(namespace).map(|it| TagGroups::of(&routes.catalog, it)).ok();
        let result_of = |write: &IndexedWrite, reply: KeyReply, index, replayed| {
            let tag_group = tags.map_or(group, |tags| tags.of_key(&write.key, group));
            let reply = check_reply(namespace, tag_group, reply).map_err(|error| {
                service
                    .coordinator
                    .add_quota_usage(error)
                    .with_group(group, None)
                    .with_replayed(replayed)
            })?;
            Ok(BatchOpResult { reply, group, tag_group, index, replayed })
        };
        let replies = match entry.reply {
            Reply::Many(replies) if (1..=writes.len()).contains(&replies.len()) => {
                for (write, reply) in writes.iter().zip(replies) {
                    self.results.push((write.at, result_of(write, reply, index, false)));
                }
                return Vec::new();
            }
            Reply::KeyedMany(replies) if (1..=writes.len()).contains(&replies.len()) => replies,
            _ => {
                self.fail(writes, entry.unexpected());
                return Vec::new();
            }
        };
        let mut locked = Vec::new();
        for (&write, reply) in writes.iter().zip(&replies) {
            let reply = match Reply::decode(reply) {
                // The entry has made no write, and the next one names a newer index.
                Ok(Reply::RecordsExpired) if self.lost.is_none() => break,
                Ok(Reply::Locked) => {
                    locked.push(write);
                    continue;
                }
                Ok(reply) => reply,
                Err(error) => {
                    self.fail(&[write], internal(group, &error.to_string()));
                    continue;
                }
            };
            if let Some(kind) = refusal(&reply, self.lost.is_some()) {
                self.fail(&[write], ServiceError::from(kind).with_group(group, Some(by)));
                continue;
            }
            let result =
                ProposalResult::new(group, by, index, reply).and_then(|own| match own.reply {
                    Reply::Key(reply) => result_of(write, reply, own.index, own.replayed),
                    _ => Err(own.unexpected()),
                });
            self.results.push((write.at, result));
        }
        locked
    }
}

/// Divides writes into those of each log entry.
fn entries<'a>(mut writes: &'a [&'a IndexedWrite]) -> Vec<&'a [&'a IndexedWrite]> {
    let mut entries = Vec::new();
    while !writes.is_empty() {
        let mut bytes = 0;
        let fitting = writes.iter().take(BATCH_ENTRY_OPS_MAX).take_while(|write| {
            bytes += write.key.len() + write.request.op.bytes();
            bytes <= BATCH_ENTRY_BYTES_MAX
        });
        let (entry, rest) = writes.split_at(fitting.count().max(1));
        entries.push(entry);
        writes = rest;
    }
    entries
}

/// Returns whether the result of a write may have a value of unknown length.
pub(super) fn returns_value(request: &KeyRequest) -> bool {
    match &request.op {
        WriteOp::Patch { patch } | WriteOp::PatchWithExpiry { patch, .. } => {
            !matches!(patch, Patch::Number(_))
        }
        WriteOp::Put { .. } | WriteOp::Delete => request.return_row != ReturnRow::Nothing,
    }
}
