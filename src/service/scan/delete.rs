//! Deletes a range of keys: scans it, and deletes each key.
//!
//! Promises: every key of the scan's view is deleted, or an error says that some are not; keys that
//! are written after the view may remain or be deleted. Not atomic. Each delete is conditional, so that one with
//! an unknown outcome cannot remove a key that the client writes after a successful repetition. The deadline is
//! [strict](crate::strict_deadline). With an idempotency key, no try deletes a key that was written after the [`Cutoff`] of the
//! first one; without one, a repetition has a new view. All [steps](super::steps) of a deletion have one cutoff, and each
//! goes on after the last key of the one before. A deletion that has begun never goes on in another namespace with the
//! same name. Relies on batches for the deletes.

mod cutoff;

pub(crate) use cutoff::key_of_count;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};

use self::cutoff::{Cutoff, check_same_namespace};
use super::merge::MergeScan;
use super::range::after;
use super::steps::{DELETION_STEP, StepEnd, StepScope, Stepping};
use super::{Item, KeyRange, Scan, ScanRequest, item};
use crate::cursor::{CursorScope, query_hash};
use crate::error::{ErrorKind, Outcome, ServiceError};
use crate::limits::{BATCH_PORTION, CHANGED_DELETES_PARALLEL_MAX, SCAN_PAGE_BYTES_MAX};
use crate::replica_read::namespace_groups::NamespaceGroups;
use crate::replica_read::{RowFields, scan_error};
use crate::session::Session;
use crate::{
    BatchOp, Comparison, Condition, Context, EntityTag, KeyRequest, KeyStep, KeyTest, ReadMode,
    Service, Step, TxnRequest, across_resharding,
};
use tetrarch_model::{Cmp, GroupId, KeyReply, NamespaceId, WriteOp};
use tetrarch_runtime::boxed;

/// Returns the error to report of several: the first with an unknown outcome, or else the first.
pub fn error_to_report(errors: Vec<ServiceError>) -> Option<ServiceError> {
    // The last of equal ones would be returned in the other order.
    let errors = errors.into_iter().rev();
    errors.max_by_key(|error| error.outcome() != Outcome::NotApplied)
}

/// Returns the error for a partial deletion, which must not read as if nothing had been done.
pub(crate) fn partial_failure(deleted: u64, error: ServiceError) -> ServiceError {
    if deleted == 0 {
        return error;
    }
    // The count lacks deletes with an unknown outcome, and those of earlier tries.
    let reason =
        format!("at least {deleted} keys are deleted, then the request failed: {error}; retry it");
    ServiceError { kind: ErrorKind::OutcomeUnknown { reason }, ..error }
}

/// The result of deleting a range.
#[derive(Clone, Debug, Default)]
pub struct RangeDeleted {
    /// The number of deleted keys, including those of earlier steps.
    pub keys: u64,
    /// The cursor of the next step; `None` if the deletion is complete.
    pub next: Option<String>,
    /// The session that a read must carry to not see the deleted keys.
    pub seen: Session,
    /// Whether an earlier request with the idempotency key has completed the deletion, and has counted the keys.
    pub replayed: bool,
}

impl RangeDeleted {
    fn record(&mut self, group: GroupId, index: u64, reply: Option<&KeyReply>) {
        self.seen.note(group, index);
        self.keys += u64::from(matches!(reply, Some(KeyReply::Deleted { existed: true, .. })));
    }
}

/// Returns the hash of the request that a step of a deletion belongs to.
pub(crate) fn query_of_deletion(range: &KeyRange, context: &Context) -> u64 {
    let (from, to) = range.bounds();
    let key = context.idempotency_key.as_ref().map_or(&[][..], |key| &key.key);
    query_hash(&[from, to.map_or(&[], |to| to), key])
}

/// The content of a deletion's cursor.
#[derive(Default, Serialize, Deserialize)]
struct PausedDeletion {
    /// The first key that is left.
    from: Bytes,
    deleted: u64,
    /// The number of the note that has the cutoff.
    cutoff_note: Option<u64>,
}

/// One step of a deletion.
struct DeletionStep<'a> {
    /// The namespace in which the deletion has begun.
    begun_in: Option<NamespaceId>,
    remaining: KeyRange,
    cutoff: Option<Cutoff>,
    end: StepEnd<'a>,
    deleted: RangeDeleted,
}

/// A key as the scan has found it.
struct FoundKey {
    key: Bytes,
    tag: EntityTag,
    created: u64,
}

impl FoundKey {
    fn delete_if(&self, precondition: Condition) -> KeyStep {
        let step = Step::Write(KeyRequest { precondition, ..WriteOp::Delete.into() });
        KeyStep { key: self.key.clone(), step }
    }

    /// Returns a transaction that deletes the key with any value, unless it was deleted and created again.
    fn delete_unless_recreated(&self) -> TxnRequest {
        let test = KeyTest::Created(Cmp::Eq, self.created);
        let compare = vec![Comparison { key: self.key.clone(), test }];
        TxnRequest { compare, then: vec![self.delete_if(Condition::None)], or_else: Vec::new() }
    }
}

impl Service {
    /// Deletes the keys of a range.
    ///
    /// # Errors
    ///
    /// When some keys were not deleted; the error says how many are.
    #[boxed]
    pub async fn delete_range(
        &self,
        name: &str,
        range: KeyRange,
        stepping: Stepping,
        context: Context,
    ) -> Result<RangeDeleted, ServiceError> {
        let context = self.coordinator.with_strict_deadline(&context)?;
        let end = stepping.end(&self.coordinator, &context);
        let query = query_of_deletion(&range, &context);
        let scope = |namespace| StepScope { kind: DELETION_STEP, namespace, query };
        let mut earlier = PausedDeletion::default();
        let mut begun_in = None;
        if stepping.cursor.is_some() {
            let namespace = self.query_context.namespace_groups(name, context.deadline).await?;
            earlier = scope(namespace.scope()).decode(&stepping)?.unwrap_or_default();
            begun_in = Some(namespace.id);
        }
        let cutoff = across_resharding!(
            self.coordinator,
            &context,
            self.first_cutoff(name, &range, earlier.cutoff_note, &context).await
        )?;
        // The conditions make the single deletes safe to repeat.
        let context = Context { idempotency_key: None, ..context };
        let begun_in = begun_in.or(cutoff.as_ref().map(Cutoff::namespace));
        let deleted = RangeDeleted::default();
        let mut step = DeletionStep { begun_in, remaining: range, cutoff, end, deleted };
        step.remaining.advance_to(earlier.from);
        let paused_in = across_resharding!(
            self.coordinator,
            &context,
            self.delete_step(name, &mut step, &context).await
        );
        let DeletionStep { remaining, cutoff, mut deleted, .. } = step;
        let of_step = deleted.keys;
        let failed = |error| partial_failure(of_step, error);
        deleted.keys = of_step.saturating_add(earlier.deleted);
        if let Some(namespace) = paused_in.map_err(failed)? {
            let from = remaining.bounds().0.clone();
            let mut paused = PausedDeletion { from, deleted: deleted.keys, cutoff_note: None };
            if let Some(cutoff) = &cutoff {
                let note = self.keep_cutoff(name, cutoff, &context).await;
                paused.cutoff_note = Some(note.map_err(failed)?);
            }
            deleted.next = Some(scope(namespace).encode(&paused));
        } else if let Some(cutoff) = cutoff
            // All keys are deleted, whether or not their number can be stored.
            && let Ok(Some(keys)) = self.earlier_count(name, &cutoff, deleted.keys, &context).await
        {
            (deleted.keys, deleted.replayed) = (keys, true);
        }
        Ok(deleted)
    }

    /// Deletes the remaining keys until the step ends. Returns their namespace if some may be left.
    async fn delete_step(
        &self,
        name: &str,
        step: &mut DeletionStep<'_>,
        context: &Context,
    ) -> Result<Option<CursorScope>, ServiceError> {
        let DeletionStep { begun_in, remaining, cutoff, end, deleted } = step;
        let (cutoff, deadline) = (cutoff.as_ref(), context.deadline);
        let mut namespace = self.query_context.namespace_groups(name, deadline).await?;
        let mut merge = self.scan_heads(&namespace, remaining, context).await?;
        let bytes = merge.bytes_max(BATCH_PORTION, SCAN_PAGE_BYTES_MAX);
        let _memory = self.reserve_for_scan(bytes, context).await?;
        loop {
            let taken = merge.take(BATCH_PORTION, SCAN_PAGE_BYTES_MAX, deadline).await;
            let taken = match taken.map_err(scan_error) {
                // A node with a full disk drops the history of the view. A newer one has all remaining keys.
                Err(ServiceError { kind: ErrorKind::CursorGone { .. }, .. })
                    if self.coordinator.env.clock.now() < deadline =>
                {
                    merge = self.scan_heads(&namespace, remaining, context).await?;
                    continue;
                }
                taken => taken?,
            };
            if !self.query_context.is_current(&namespace, merge.epoch(), deadline).await? {
                namespace = self.query_context.namespace_groups(name, deadline).await?;
                merge = self.scan_heads(&namespace, remaining, context).await?;
                continue;
            }
            check_same_namespace(*begun_in.get_or_insert(namespace.id), namespace.id)?;
            if cutoff.is_some() {
                // The view has the deletes of earlier tries.
                merge.view().into_iter().for_each(|(group, index)| deleted.seen.note(group, index));
            }
            let (mut keys, mut last) = (Vec::with_capacity(taken.len()), None);
            for merged in taken {
                let Item::Key { key, group, row: Some(row), .. } = item(merged, namespace.tags)?
                else {
                    let reason = "a scan found a key without its row".to_owned();
                    return Err(ErrorKind::Internal { reason }.into());
                };
                last = Some(key.clone());
                if cutoff.is_none_or(|it| it.covers(namespace.tags.slot(&key), row.write_index)) {
                    let tag = EntityTag { group, at: row.write_index };
                    keys.push(FoundKey { key, tag, created: row.created });
                }
            }
            let Some(last) = last else { return Ok(None) };
            self.delete_keys(name, &keys, cutoff.is_some(), context, deleted).await?;
            remaining.advance_to(after(&last));
            if end.has_passed() {
                return Ok(Some(namespace.scope()));
            }
        }
    }

    /// Starts a linearizable scan of a range, without the values.
    async fn scan_heads(
        &self,
        namespace: &NamespaceGroups,
        range: &KeyRange,
        context: &Context,
    ) -> Result<MergeScan, ServiceError> {
        let request = &ScanRequest {
            range: range.clone(),
            fields: RowFields::Heads,
            read: ReadMode::Linearizable,
            ..ScanRequest::default()
        };
        let scan = Scan { query_context: &self.query_context, namespace, request };
        scan.begin(BATCH_PORTION, context).await
    }

    /// Deletes keys in a batch, on the condition of their ETags. A key that has changed stays if there is a
    /// cutoff, and otherwise needs a transaction.
    async fn delete_keys(
        &self,
        name: &str,
        keys: &[FoundKey],
        has_cutoff: bool,
        context: &Context,
        deleted: &mut RangeDeleted,
    ) -> Result<(), ServiceError> {
        let steps = keys.iter().map(|key| key.delete_if(Condition::Any(vec![key.tag])));
        let ops = (0..).zip(steps).map(|(number, step)| BatchOp::new(number, step)).collect();
        let results = self.batch(name).run(ops, context.clone()).await;
        let (mut changed, mut errors) = (Vec::new(), Vec::new());
        for (key, result) in keys.iter().zip(results) {
            match result {
                Ok(result) => deleted.record(result.group, result.index, Some(&result.reply)),
                Err(ServiceError { kind: ErrorKind::PreconditionFailed { .. }, .. }) => {
                    changed.extend((!has_cutoff).then(|| key.delete_unless_recreated()));
                }
                Err(error) => errors.push(error),
            }
        }
        let txns = stream::iter(changed).map(|txn| self.txn(name, txn, context.clone()));
        let mut results = txns.buffer_unordered(CHANGED_DELETES_PARALLEL_MAX);
        while let Some(result) = results.next().await {
            match result {
                Ok(txn) => deleted.record(txn.group, txn.index, txn.reply.results.first()),
                Err(error) => errors.push(error),
            }
        }
        error_to_report(errors).map_or(Ok(()), Err)
    }
}
