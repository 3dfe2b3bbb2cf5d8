//! The write of a client: admits it, passes it to the worker, and makes its operation there.
//!
//! The deletion of a set or a map that is too large for one operation takes several steps. Each is admitted
//! and flushed by itself, so other writes go on between them. Promises: after the first part, no error
//! says that the deletion had no effect.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::commit_batch::CommitBatch;
use super::key_view::view_of_write;
use super::rows::IdempotencyRow;
use super::types::{ReadError, ShardWriteResult, WriteError, WriteRequest};
use super::worker::{ShardCommand, ShardWorker};
use super::{QueuedBytes, Shard, stopped};
use crate::limits::{DELETION_PART_CELLS, EVENTUAL_QUEUE_BYTES, SYNC_WRITE_WAIT_MAX};
use tetrarch_model::eventual::{
    CellReader, DataType, DeletionPart, Field, KeyChange, KeyWrite, LocalError, Op, OpKind,
    OpOrigin, OpRejection, PartLimits, Record, deletion_part, encode_op, local,
};
use tetrarch_runtime::Instant;
use tetrarch_storage::budget::{DiskPressure, Purpose, Refusal};

/// A write, or the rest of a deletion in parts.
#[derive(Clone, Debug)]
pub(crate) struct WriteStep {
    pub(super) request: WriteRequest,
    /// The path at which a deletion continues.
    resume_at: Option<Vec<Bytes>>,
    /// Whether it changes no key, and only leaves the record of its idempotency key.
    is_note: bool,
}

/// The result of a step.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly all results are of the large variant")]
pub(crate) enum Progress {
    /// The write is made.
    Done(ShardWriteResult),
    /// The cells before this path are deleted.
    DeletedTo(Vec<Bytes>),
}

/// The result of a step for its client. A [`ReadError`] around it stops the shard.
type StepResult = Result<Progress, WriteError>;

impl Shard {
    /// Makes a write; returns when it is flushed and visible. One that removes versions from an unfinished state
    /// sync waits for its end, for at most [`SYNC_WRITE_WAIT_MAX`].
    ///
    /// # Errors
    ///
    /// See [`WriteError`].
    pub async fn write(&self, request: WriteRequest) -> Result<ShardWriteResult, WriteError> {
        let mut step = WriteStep { request, resume_at: None, is_note: false };
        loop {
            match self.write_step(&step).await {
                Ok(Progress::Done(result)) => return Ok(result),
                Ok(Progress::DeletedTo(path)) => step.resume_at = Some(path),
                Err(error) if step.resume_at.is_none() => return Err(error),
                Err(error) => return Err(WriteError::PartlyDeleted { reason: error.to_string() }),
            }
        }
    }

    /// Makes a write that changes no key, and leaves the record of an idempotency key at all nodes. A request with many
    /// writes notes its progress in this way.
    ///
    /// # Errors
    ///
    /// See [`WriteError`].
    pub async fn note_request(
        &self,
        idempotency_key: (u64, u64),
        deadline: Instant,
    ) -> Result<ShardWriteResult, WriteError> {
        let request = WriteRequest {
            key: Bytes::new(),
            // Like a deletion, it may use the reserve of a full disk.
            change: KeyChange::Delete,
            context: None,
            idempotency_key: Some(idempotency_key),
            return_view: false,
            quota: None,
            deadline,
        };
        match self.write_once(&WriteStep { request, resume_at: None, is_note: true }).await? {
            Progress::Done(result) => Ok(result),
            Progress::DeletedTo(_) => unreachable!("a note has no parts"),
        }
    }

    /// Waits until each write that has begun here is visible or has failed.
    pub(crate) async fn wait_for_begun_writes(&self) {
        // A shard that has stopped makes no more writes.
        drop(self.request(ShardCommand::Barrier).await);
    }

    async fn write_step(&self, step: &WriteStep) -> StepResult {
        let result = self.write_once(step).await;
        if !matches!(result, Err(WriteError::Refused(OpRejection::Incomplete))) {
            return result;
        }
        let awaited = self.inner.live.read().local_head.partial_sync.clone();
        let now = self.inner.env.clock.now();
        // The other half is for the write.
        let wait = (step.request.deadline.since(now) / 2).min(SYNC_WRITE_WAIT_MAX);
        self.wait_for(&awaited, now + wait).await;
        self.write_once(step).await
    }

    async fn write_once(&self, step: &WriteStep) -> StepResult {
        let (inner, request) = (&*self.inner, &step.request);
        let deadline = request.deadline;
        let bytes = request.bytes();
        let waiting = QueuedBytes { sum: Arc::clone(&inner.waiting), bytes };
        let queued = inner.waiting.fetch_add(bytes, Ordering::Relaxed);
        let purpose =
            || if request.change.only_removes() { Purpose::Reserved } else { Purpose::Write };
        let admitted = inner.shard_rows.state.admit(&inner.log, DiskPressure::None, bytes, purpose);
        if queued > EVENTUAL_QUEUE_BYTES || admitted.is_err() {
            inner.counts.refused.fetch_add(1, Ordering::Relaxed);
            let is_full = admitted == Err(Refusal::DiskFull);
            return Err(if is_full { WriteError::DiskFull } else { WriteError::Overloaded });
        }
        let (answer, answered) = oneshot::channel();
        let command = ShardCommand::Write(Box::new(step.clone()), answer, waiting);
        match inner.queue.try_send(command) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => {
                inner.counts.refused.fetch_add(1, Ordering::Relaxed);
                return Err(WriteError::Overloaded);
            }
            Err(mpsc::error::TrySendError::Closed(_)) => return Err(stopped().into()),
        }
        let remaining = deadline.since(inner.env.clock.now());
        match tokio::time::timeout(remaining, answered).await {
            Ok(Ok(result)) => result,
            // The worker ended with the write under way.
            Ok(Err(_gone)) => Err(WriteError::TimeUp),
            Err(_elapsed) => Err(WriteError::TimeUp),
        }
    }
}

impl ShardWorker {
    /// Adds the operation of a step to the batch.
    pub(super) fn write(
        &mut self,
        WriteStep { request, resume_at, is_note }: WriteStep,
        batch: &mut CommitBatch,
    ) -> Result<StepResult, ReadError> {
        let WriteRequest {
            key,
            change,
            mut context,
            idempotency_key,
            return_view,
            quota,
            deadline,
        } = request;
        if self.inner.env.clock.now() >= deadline {
            return Ok(Err(WriteError::TimeUp));
        }
        if let Some((hash, body)) = idempotency_key {
            match batch.writes.check_idempotency(hash, body)? {
                Ok(None) => {}
                Ok(Some(IdempotencyRow { dot, hlc, .. })) => {
                    let shown = self.key_after_write(batch, &key, return_view)?;
                    let result = ShardWriteResult { dot, hlc, replayed: true, ..shown };
                    return Ok(Ok(Progress::Done(result)));
                }
                Err(error) => return Ok(Err(error)),
            }
        }
        if let Err(error) = batch.writes.check_write(&self.inner.settings.read(), &key) {
            return Ok(Err(error));
        }
        if is_note {
            self.choose_actor(&batch.writes.head.vector);
            let kind = OpKind::Write { key: key.clone(), changes: Vec::new(), idempotency_key };
            let op = self.own_op(batch, kind);
            return self.record_write(op, &key, false, batch);
        }
        if let Some(seen) = &mut context {
            batch.writes.add_duplicates(&key, seen)?;
        }
        if quota.is_some_and(|quota| self.usage_with(batch).reaches(quota))
            && !change.only_removes()
        {
            return Ok(Err(WriteError::Quota));
        }
        let value_bytes_max = self.inner.settings.read().limits.value_bytes_max;
        let write = KeyWrite { key, change, context, idempotency_key, value_bytes_max };
        if let Some(from) = resume_at
            && let Some(result) = self.delete_part(&write, &from, batch)?
        {
            return Ok(result);
        }
        let result = self.write_whole(&write, return_view, quota, deadline, batch)?;
        if let Err(WriteError::TooLarge { .. } | WriteError::Refused(OpRejection::TooMany { .. })) =
            &result
        {
            return Ok(self.delete_part(&write, &[], batch)?.unwrap_or(result));
        }
        Ok(result)
    }

    /// Makes a write as one operation.
    fn write_whole(
        &mut self,
        write: &KeyWrite,
        return_view: bool,
        quota: Option<u64>,
        deadline: Instant,
        batch: &mut CommitBatch,
    ) -> Result<StepResult, ReadError> {
        let now_ms = match self.inner.time_of_write(write, &batch.writes.head) {
            Ok(now_ms) => now_ms,
            Err(error) => return Ok(Err(error)),
        };
        let lead_ms = write
            .context
            .as_ref()
            .map_or(0, |_| now_ms.saturating_sub(self.inner.certain_time_ms()));
        let origin = OpOrigin { now_ms, lead_ms, ..self.origin(batch) };
        let mut kind = match local(self.inner.shard_rows.data_type, &batch.writes, origin, write) {
            Ok(kind) => kind,
            Err(error) => return refusal(error),
        };
        self.limit_open_removals(&mut kind, quota);
        let op = self.own_op(batch, kind);
        let (bytes, max) = (encode_op(&op).len(), self.inner.log.eventual_entry_bytes_max());
        let failure = if bytes > max {
            let (bytes, max) = (bytes as u64, max as u64);
            Some(WriteError::TooLarge { what: "the whole operation", bytes, max })
        } else {
            // If the process was frozen meanwhile, the timestamp would win over the client's next write.
            (self.inner.env.clock.now() >= deadline).then_some(WriteError::TimeUp)
        };
        if let Some(error) = failure {
            // The dot was never used; the next operation gets it.
            self.last_counter -= 1;
            return Ok(Err(error));
        }
        self.record_write(op, &write.key, return_view, batch)
    }

    /// Adds the operation that completes a write to the batch.
    fn record_write(
        &self,
        op: Op,
        key: &[u8],
        return_view: bool,
        batch: &mut CommitBatch,
    ) -> Result<StepResult, ReadError> {
        let (dot, hlc) = (op.dot, op.hlc);
        batch.record(&Record::Op(op))?;
        let shown = self.key_after_write(batch, key, return_view)?;
        Ok(Ok(Progress::Done(ShardWriteResult { dot, hlc, ..shown })))
    }

    /// Makes the part of a deletion that begins at a path; returns `None` if there is no such part.
    fn delete_part(
        &mut self,
        write: &KeyWrite,
        from: &[Bytes],
        batch: &mut CommitBatch,
    ) -> Result<Option<StepResult>, ReadError> {
        // The other half is space for the dot, the time and the markers of the key.
        let bytes = self.inner.log.eventual_entry_bytes_max() / 2;
        let limits = PartLimits { cells: DELETION_PART_CELLS, bytes };
        let (data_type, origin) = (self.inner.shard_rows.data_type, self.origin(batch));
        match deletion_part(data_type, &batch.writes, origin, write, from, limits) {
            Ok(None) => Ok(None),
            Ok(Some(DeletionPart { kind, next })) => {
                let op = self.own_op(batch, kind);
                batch.record(&Record::Op(op))?;
                Ok(Some(Ok(Progress::DeletedTo(next))))
            }
            Err(error) => refusal(error).map(Some),
        }
    }

    /// Chooses the actor of the next operation, and returns it with what this node has applied.
    pub(super) fn origin<'a>(&mut self, batch: &'a CommitBatch) -> OpOrigin<'a> {
        let head = &batch.writes.head;
        let actor = self.choose_actor(&head.vector);
        let ack = head.stability_acks.get(&self.inner.shard_rows.member);
        let settings = self.inner.settings.read();
        let can_confirm = self.confirmed_members == Some(settings.members.version);
        OpOrigin {
            observed: ack.filter(|_| can_confirm).map(|ack| &ack.vector),
            tracks_removals: true,
            is_syncing: batch.writes.is_syncing(),
            ..OpOrigin::new(actor, &head.vector)
        }
    }

    /// Returns a result that describes the key as it is in the write batch.
    fn key_after_write(
        &self,
        batch: &CommitBatch,
        key: &[u8],
        show: bool,
    ) -> Result<ShardWriteResult, ReadError> {
        let data_type = self.inner.shard_rows.data_type;
        let siblings = match data_type {
            DataType::Lww | DataType::Mv => batch.writes.cell(key, &Field::default())?,
            DataType::Counter | DataType::Set | DataType::Map => None,
        };
        let unexpired = |cell| self.inner.unexpired(cell, None);
        let after = match show {
            true => view_of_write(
                &|range, max| batch.writes.scan(range, max),
                &unexpired,
                data_type,
                key,
            )?,
            false => None,
        };
        Ok(ShardWriteResult {
            dot: Default::default(),
            hlc: Default::default(),
            replayed: false,
            vector: Arc::default(),
            siblings: siblings.map_or(0, |cell| unexpired(cell).live.len()),
            after,
        })
    }
}

fn refusal(error: LocalError<ReadError>) -> Result<StepResult, ReadError> {
    match error {
        LocalError::Refused(rejection) => Ok(Err(rejection.into())),
        LocalError::View(error) => Err(error),
    }
}
