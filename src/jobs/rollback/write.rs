//! Writes the changes of a step.
//!
//! Promises: each write has the condition that its key is as in the plan. A key that has its earlier state counts as
//! done, so a step may be repeated after an unknown outcome. The deadline is [strict](tetrarch_service::strict_deadline).
//! A key that was created and deleted since the plan is not written; if that happens during the write, it is reported.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};

use super::cursor::{Plan, gone};
use super::deletions::Deletions;
use super::limits::{ROLLBACK_READS_PARALLEL_MAX, ROLLBACK_SAME_DEADLINE_MS};
use super::{RollbackChange, RollbackStatus, RollbackStep};
use crate::Jobs;
use tetrarch_model::{KeyExpiry, Row, WriteOp};
use tetrarch_runtime::boxed;
use tetrarch_service::scan::delete::error_to_report;
use tetrarch_service::{
    BatchOp, Condition, Context, ErrorCode, ErrorKind, KeyRequest, KeyStep, ReadMode, ServiceError,
    Session, Step, TxnRequest,
};

impl RollbackChange {
    fn step(&self) -> KeyStep {
        let precondition = self.tag.map_or(Condition::Missing, |tag| Condition::Any(vec![tag]));
        let request = KeyRequest { precondition, ..self.op.clone().into() };
        KeyStep { key: self.key.clone(), step: Step::Write(request) }
    }

    /// Returns the status of the change if its key has this row, with this time left.
    fn status_at(&self, row: Option<&Row>, left_ms: Option<u64>) -> RollbackStatus {
        if row.map(|row| row.write_index) == self.tag.map(|tag| tag.at) {
            return RollbackStatus::Planned;
        }
        let is_done = match (&self.op, row) {
            (WriteOp::Put { value, content_type, expiry }, Some(row)) => {
                let has_expiry = match expiry {
                    KeyExpiry::None => row.lease.is_none(),
                    KeyExpiry::Lease(id) => row.lease == Some(*id),
                    // An earlier try has given it at least this deadline. Other clients may have written it too.
                    KeyExpiry::Ttl(ms) | KeyExpiry::Resumed { left_ms: ms, .. }
                        if left_ms.is_some_and(|left| left + ROLLBACK_SAME_DEADLINE_MS < *ms) =>
                    {
                        false
                    }
                    _ => row.lease.is_some_and(|id| id.is_own()),
                };
                has_expiry && row.value == *value && row.content_type == *content_type
            }
            (op, row) => *op == WriteOp::Delete && row.is_none(),
        };
        if is_done { RollbackStatus::Done } else { RollbackStatus::Conflict }
    }
}

impl RollbackStep {
    fn planned(&mut self) -> impl Iterator<Item = &mut RollbackChange> {
        self.changes.iter_mut().filter(|change| change.is_planned())
    }

    fn first_with(&self, status: RollbackStatus) -> Option<&RollbackChange> {
        self.changes.iter().find(|change| change.status == status)
    }
}

impl Jobs {
    /// Writes the planned changes of a step, and sets their status.
    ///
    /// # Errors
    ///
    /// `precondition_failed` for a conflict of an atomic rollback. [`ServiceError::outcome`] shows whether this call
    /// has written anything.
    #[boxed]
    pub async fn apply_rollback(
        &self,
        name: &str,
        step: &mut RollbackStep,
        context: &Context,
    ) -> Result<(), ServiceError> {
        if step.first_with(RollbackStatus::Planned).is_none() {
            return Ok(());
        }
        let context = self.coordinator.with_strict_deadline(context)?;
        let context = Context { idempotency_key: None, ..context };
        self.wait_for_undo_time(&step.plan, &context).await?;
        let routes = self.coordinator.linearizable_routing_table(name, &context).await?;
        if routes.writable(name)?.id != step.plan.scope.namespace {
            return Err(gone("the namespace was replaced"));
        }
        let is_atomic = step.is_atomic == Some(true);
        let mut deletions = Deletions::new(&self.service, name, step, &context);
        deletions.search().await?;
        for change in step.planned().filter(|change| deletions.found.contains(&change.key)) {
            change.status = RollbackStatus::Conflict;
        }
        let writes: Vec<KeyStep> = step.planned().map(|change| change.step()).collect();
        let is_refused = writes.is_empty() || (is_atomic && !deletions.found.is_empty());
        // The longest value with its key is too long for a transaction.
        let mut result = match is_atomic && writes.len() > 1 {
            _ if is_refused => Ok(()),
            true => self.roll_back_at_once(name, step, writes, &context).boxed().await,
            false => self.roll_back_each(name, step, writes, &context).boxed().await,
        };
        let has_written = step.first_with(RollbackStatus::Done).is_some();
        if result.is_ok() {
            result = deletions.search().await;
        }
        if result.is_ok() {
            result = self.read_doubtful(name, step, &deletions.found, &context).boxed().await;
        }
        result.map_err(|error| if has_written { partly_written(error) } else { error })?;
        if is_atomic {
            return check_all_done(step);
        }
        // Such a key was created and deleted again.
        step.planned().for_each(|change| change.status = RollbackStatus::Conflict);
        Ok(())
    }

    /// Waits until this node dates writes after the plan, so that a rollback to that time undoes all of them.
    async fn wait_for_undo_time(&self, plan: &Plan, context: &Context) -> Result<(), ServiceError> {
        let env = self.service.env();
        while let Some(behind_ms) = plan.undo_at_ms.checked_sub(env.cluster_time().ms) {
            let wait = Duration::from_millis(behind_ms.saturating_add(1));
            if wait <= context.deadline.since(env.clock.now()) / 2 {
                tokio::time::sleep(wait).await;
            } else if plan.options.ignore_clocks {
                break;
            } else {
                let reason = format!(
                    "the clock of this node is {behind_ms} ms behind the time at which the rollback was planned: \
                     retry at another node, or start the rollback again"
                );
                return Err(ErrorKind::Unavailable { reason }.into());
            }
        }
        Ok(())
    }

    /// Writes a transaction. If a condition fails, all changes stay planned.
    async fn roll_back_at_once(
        &self,
        name: &str,
        step: &mut RollbackStep,
        then: Vec<KeyStep>,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let request = TxnRequest { then, ..TxnRequest::default() };
        match self.service.txn(name, request, context.clone()).boxed().await {
            Ok(done) => {
                step.seen = done.seen.unwrap_or_default();
                step.seen.note(done.group, done.index);
                step.planned().for_each(|change| change.status = RollbackStatus::Done);
                Ok(())
            }
            Err(ServiceError { kind: ErrorKind::PreconditionFailed { .. }, .. }) => Ok(()),
            Err(error) => Err(ServiceError { op: None, ..error }),
        }
    }

    /// Writes a batch. A change whose condition fails stays planned.
    async fn roll_back_each(
        &self,
        name: &str,
        step: &mut RollbackStep,
        writes: Vec<KeyStep>,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let ops = (0..).zip(writes).map(|(number, write)| BatchOp::new(number, write)).collect();
        let results = self.service.batch(name).run(ops, context.clone()).await;
        let (mut seen, mut errors) = (Session::default(), Vec::new());
        let goes_on = step.is_atomic != Some(true);
        for (change, result) in step.planned().zip(results) {
            match result {
                Ok(done) => {
                    seen.note(done.group, done.index);
                    change.status = RollbackStatus::Done;
                }
                Err(ServiceError { kind: ErrorKind::PreconditionFailed { .. }, .. }) => {}
                Err(ServiceError { kind: ErrorKind::NoLease { .. }, .. }) => {
                    change.status = RollbackStatus::Expired;
                }
                Err(error) if goes_on && is_about_the_key(&error) => change.refuse(&error),
                Err(error) => errors.push(error),
            }
        }
        step.seen = seen;
        error_to_report(errors).map_or(Ok(()), Err)
    }

    /// Sets the status of the changes that are still planned, which an earlier try may have made, and of the keys that
    /// were deleted since the plan.
    async fn read_doubtful(
        &self,
        name: &str,
        step: &mut RollbackStep,
        deleted: &BTreeSet<Bytes>,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let (mut reads, began) = (Vec::new(), step.compared_at);
        for change in &mut step.changes {
            let was_deleted = deleted.contains(&change.key);
            if !was_deleted && !change.is_planned() {
                continue;
            }
            reads.push(async move {
                let read = self
                    .service
                    .get(name, change.key.clone(), ReadMode::Linearizable, context.clone())
                    .boxed();
                let read = read.await?;
                let since_plan =
                    tetrarch_service::ceil_ms(self.service.env().clock.now().since(began));
                let left_ms = read.expires_in_ms.map(|ms| ms + since_plan);
                change.status = match change.status_at(read.row.as_ref(), left_ms) {
                    status if !was_deleted => status,
                    RollbackStatus::Done => RollbackStatus::Overwritten,
                    _ if change.is_planned() => RollbackStatus::Conflict,
                    _ => change.status,
                };
                Ok::<_, ServiceError>((read.group, read.index))
            });
        }
        let seen: Vec<_> =
            stream::iter(reads).buffer_unordered(ROLLBACK_READS_PARALLEL_MAX).try_collect().await?;
        seen.into_iter().for_each(|(group, index)| step.seen.note(group, index));
        Ok(())
    }
}

/// Returns whether a write was refused for a reason that a retry would meet again, and that other keys may not have.
fn is_about_the_key(error: &ServiceError) -> bool {
    matches!(
        error.error_code(),
        ErrorCode::TooLarge
            | ErrorCode::KeyTooLong
            | ErrorCode::QuotaExceeded
            | ErrorCode::LeaseKeysExceeded
    )
}

/// Fails unless an atomic step is complete, and names a key that has changed.
fn check_all_done(step: &RollbackStep) -> Result<(), ServiceError> {
    let unwritten = step.first_with(RollbackStatus::Planned);
    // If there is no conflict, another client has given some keys their earlier state.
    let restored =
        step.first_with(RollbackStatus::Overwritten).or(step.first_with(RollbackStatus::Done));
    let changed = unwritten.map(|first| restored.unwrap_or(first));
    let Some(change) = step.first_with(RollbackStatus::Conflict).or(changed) else { return Ok(()) };
    let reason = format!(
        "the key {:?} has changed since the rollback was planned: check it, and start the rollback again",
        String::from_utf8_lossy(&change.key)
    );
    Err(ErrorKind::Rejected { code: ErrorCode::PreconditionFailed, reason }.into())
}

fn partly_written(mut error: ServiceError) -> ServiceError {
    let reason = format!("some keys are rolled back, then the request failed: {error}; retry it");
    error.kind = ErrorKind::OutcomeUnknown { reason };
    error
}
