//! The shard's worker: applies queued commands to a write batch, flushes it, makes it visible, and
//! answers.
//!
//! A single writer orders the operations, and one sync for all queued commands makes small writes
//! cheap. Promises: nothing is visible or answered before its records are flushed (rule R4), and
//! then a whole batch at once. After the first failure the worker takes no more commands, and the
//! node stops.
//!
//! An actor ends when this data directory cannot be sure of its last counter: at a start, unless
//! `resumption` succeeds, and as soon as other nodes know more of its operations.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::actors::{is_applicable, latest_actor, next_actor};
use super::commit_batch::{CommitBatch, CommitCallback};
use super::expiry::ExpiryCursors;
use super::local_write::{Progress, WriteStep};
use super::map_summaries::MapSummaries;
use super::stability::StabilityScan;
use super::state_sync::ReceivedPage;
use super::take_backs::Passes;
use super::types::{ReadError, ReceiveResult, ShardStopped, WriteError};
use super::write_batch::{SealedBatch, WriteBatch, content_bytes};
use super::{QueuedBytes, ShardInner, stopped};
use crate::limits::{EVENTUAL_BATCH_BYTES, EVENTUAL_BATCH_MAX, MAX_DRIFT_MS};
use tetrarch_model::eventual::{
    Actor, CellChange, DataType, Dot, FieldEdit, HybridClock, KeyChange, KeyedRequest, Member, Op,
    OpKind, Record, StateSyncDone, Vector, WriteFence,
};
use tetrarch_runtime::{Instant, causes};
use tetrarch_storage::StorageError;
use tetrarch_storage::checkpoint::Applied;
use tetrarch_storage::log::Entry;

/// A command to the worker.
#[derive(Debug)]
pub(crate) enum ShardCommand {
    /// A client's write.
    Write(Box<WriteStep>, oneshot::Sender<Result<Progress, WriteError>>, QueuedBytes),
    /// Operations of other nodes.
    Receive(Vec<Op>, oneshot::Sender<Result<ReceiveResult, ShardStopped>>),
    /// A page of a state sync, to be merged from a row on. The answer is the row at which to
    /// continue.
    Merge(Arc<ReceivedPage>, Bytes, oneshot::Sender<Result<Option<Bytes>, ShardStopped>>),
    /// The idempotency records of a state sync.
    MergeRequests(Vec<KeyedRequest>, oneshot::Sender<Result<(), ShardStopped>>),
    /// The end of a state sync.
    FinishStateSync(StateSyncDone, oneshot::Sender<Result<(), ShardStopped>>),
    /// Ends the writes of this node's clients.
    FenceWrites(WriteFence, oneshot::Sender<Result<(), ShardStopped>>),
    /// Does nothing. Its answer shows that the earlier commands are flushed and visible.
    Barrier(oneshot::Sender<Result<(), ShardStopped>>),
    /// Checks whether take-backs, a stability ack or final losses are due.
    Tick,
    /// Removes some expired values.
    Expire,
}

impl ShardCommand {
    fn bytes(&self) -> usize {
        match self {
            Self::Write(step, _, _) => step.request.key.len() + change_bytes(&step.request.change),
            Self::Receive(ops, _) => ops.iter().map(op_bytes).sum(),
            Self::Merge(..) | Self::MergeRequests(..) | Self::Tick | Self::Expire => {
                EVENTUAL_BATCH_BYTES
            }
            Self::FinishStateSync(..) | Self::FenceWrites(..) | Self::Barrier(_) => 0,
        }
    }
}

/// Returns the bytes of a requested change.
pub fn change_bytes(change: &KeyChange) -> usize {
    let names = |names: &[Bytes]| names.iter().map(|name| name.len() + 32).sum::<usize>();
    match change {
        KeyChange::Put { value, .. }
        | KeyChange::PutWithTtl { value, .. }
        | KeyChange::Merge(value) => value.len(),
        KeyChange::SetEdit { add, remove } => names(add) + names(remove),
        KeyChange::Fields(fields) => fields
            .iter()
            .map(|field| {
                names(&field.path)
                    + match &field.edit {
                        FieldEdit::Put(value) => value.len(),
                        FieldEdit::SetEdit { add, remove } => names(add) + names(remove),
                        FieldEdit::Delete | FieldEdit::Add(_) => 0,
                    }
            })
            .sum(),
        KeyChange::Delete | KeyChange::Add(_) => 0,
    }
}

fn op_bytes(op: &Op) -> usize {
    match &op.kind {
        OpKind::Write { key, changes, .. } => {
            let bytes = |change: &CellChange| {
                let value = change.put.as_ref().map_or(0, |put| content_bytes(&put.content));
                128 + usize::try_from(value).unwrap_or(usize::MAX)
            };
            key.len() + changes.iter().map(bytes).sum::<usize>()
        }
        OpKind::StabilityAck { vector, .. } => vector.0.len() * 32,
    }
}

/// The only writer of a shard.
pub(crate) struct ShardWorker {
    pub(crate) inner: Arc<ShardInner>,
    queue: mpsc::Receiver<ShardCommand>,
    clock: HybridClock,
    /// The last counter that the present actor has used.
    pub(super) last_counter: u64,
    pub(crate) last_ack_at: Option<Instant>,
    /// Where the check for final losses continues.
    pub(crate) stability_scan: Option<StabilityScan>,
    /// The version of the member list under which this node's stability acks confirm losses.
    pub(crate) confirmed_members: Option<u64>,
    map_summaries: Option<Arc<Mutex<MapSummaries>>>,
    pub(super) expiry_cursors: ExpiryCursors,
    pub(super) passes: Passes,
}

impl ShardWorker {
    pub(crate) fn new(inner: Arc<ShardInner>, queue: mpsc::Receiver<ShardCommand>) -> Self {
        let (stamp, seen, issued) = {
            let live = inner.live.read();
            (live.local_head.last_hlc, live.head.hlc, live.vector.of(*inner.actor.lock()))
        };
        let mut clock = HybridClock::new(stamp, MAX_DRIFT_MS);
        clock.observe(seen, inner.time_ms());
        Self {
            map_summaries: (inner.shard_rows.data_type == DataType::Map).then(Arc::default),
            inner,
            queue,
            clock,
            last_counter: issued,
            last_ack_at: None,
            stability_scan: None,
            confirmed_members: None,
            expiry_cursors: ExpiryCursors::default(),
            passes: Passes::default(),
        }
    }

    /// Runs until the shard is closed or fails.
    pub(crate) async fn run(mut self) {
        let _ended = self.inner.ended.clone().drop_guard();
        let stop = self.inner.stop.clone();
        loop {
            let first = tokio::select! {
                biased;
                () = stop.cancelled() => break,
                command = self.queue.recv() => command,
            };
            let Some(first) = first else { break };
            if self.run_batch(first).await.is_break() {
                return;
            }
        }
        self.queue.close();
        // The next start continues the highest run, which may be that of a copy or another namespace.
        let latest = latest_actor(&self.vector(), self.inner.shard_rows.member);
        let is_latest = latest == Some(*self.inner.actor.lock());
        if is_latest && self.inner.is_clean_stop.load(Ordering::Acquire) {
            let mut batch = self.batch();
            let closed = batch.record(&Record::Closed);
            if closed.is_ok() {
                // If this fails the next start takes a new actor, which is as good.
                drop(self.commit(batch).await);
            }
        }
    }

    async fn run_batch(&mut self, first: ShardCommand) -> ControlFlow<()> {
        let refuses_writes = self.inner.settings.read().replica_state.check_write().is_err();
        self.inner.has_ended_writes.fetch_and(refuses_writes, Ordering::AcqRel);
        let mut batch = self.batch();
        let (mut bytes, mut count) = (0, 0);
        let mut next = Some(first);
        while let Some(command) = next {
            bytes += command.bytes();
            count += 1;
            if let Err(error) = self.handle(command, &mut batch) {
                return self.fail(batch, &error.reason);
            }
            // The command of a deletion is short, but its record names all cells of the key.
            let is_full =
                batch.bytes.max(bytes) >= EVENTUAL_BATCH_BYTES || count >= EVENTUAL_BATCH_MAX;
            next = if is_full { None } else { self.queue.try_recv().ok() };
        }
        if let Err(error) = self.inner.store_time(&mut batch) {
            return self.fail(batch, &error.reason);
        }
        match self.commit(batch).await {
            Ok(()) => {
                self.inner.has_ended_writes.store(refuses_writes, Ordering::Release);
                ControlFlow::Continue(())
            }
            Err(_stop) => ControlFlow::Break(()),
        }
    }

    /// Stops the node when rows cannot be read or decoded: a replica that guesses is worse than
    /// none.
    fn fail(&mut self, batch: CommitBatch, reason: &str) -> ControlFlow<()> {
        let stop = ShardStopped { reason: reason.to_owned() };
        let namespace = self.inner.namespace;
        self.inner.env.tasks.fail(format!("the shard of namespace {namespace} failed: {reason}"));
        for answer in batch.answers {
            answer(&Err(stop.clone()));
        }
        ControlFlow::Break(())
    }

    fn batch(&self) -> CommitBatch {
        let retention = self.inner.retention();
        let live = self.inner.live.read();
        let (head, local_head) = (live.head.clone(), live.local_head.clone());
        let mut writes = WriteBatch::new(self.inner.shard_rows.clone(), head, local_head);
        writes.retention = retention;
        writes.retention.has_unchecked_duplicates = self.passes.are_pending();
        writes.map_summaries.clone_from(&self.map_summaries);
        CommitBatch::new(writes, live.index + 1, self.inner.log.eventual_entry_bytes_max())
    }

    fn handle(&mut self, command: ShardCommand, batch: &mut CommitBatch) -> Result<(), ReadError> {
        // A command after a check for final losses may have made more of them final.
        batch.is_settled = false;
        match command {
            ShardCommand::Write(step, answer, _waiting) => {
                let result = self.write(*step, batch)?;
                batch.answers.push(Box::new(move |shown| {
                    let result = result.and_then(|mut progress| {
                        // The record may be on disk, and then the next start applies it.
                        let vector = shown.as_ref().map_err(|_stop| WriteError::TimeUp)?;
                        if let Progress::Done(wrote) = &mut progress {
                            let dot = wrote.dot;
                            assert!(vector.covers(dot), "{dot} is acknowledged at {vector}");
                            wrote.vector = Arc::clone(vector);
                        }
                        Ok(progress)
                    });
                    drop(answer.send(result));
                }));
            }
            ShardCommand::Receive(ops, answer) => {
                let received = self.receive(ops, batch)?;
                self.take_back_new(batch)?;
                batch.answers.push(reply_callback(answer, received));
            }
            ShardCommand::Merge(incoming, from, answer) => {
                // A client may read these versions, and then write: its write must rank above them.
                self.clock.observe(incoming.hlc, self.inner.time_ms());
                let rest = incoming.merge_into(batch, &from)?;
                batch.answers.push(reply_callback(answer, rest));
            }
            ShardCommand::MergeRequests(requests, answer) => {
                self.request_pass(batch);
                batch.merge_requests(requests)?;
                batch.answers.push(reply_callback(answer, ()));
            }
            ShardCommand::FinishStateSync(reached, answer) => {
                self.clock.observe(reached.hlc, self.inner.time_ms());
                batch.record(&Record::Reached(reached))?;
                self.request_pass(batch);
                self.continue_pass(batch)?;
                batch.answers.push(reply_callback(answer, ()));
            }
            ShardCommand::FenceWrites(fence, answer) => {
                batch.fence(fence)?;
                batch.answers.push(reply_callback(answer, ()));
            }
            ShardCommand::Barrier(answer) => batch.answers.push(reply_callback(answer, ())),
            ShardCommand::Expire => self.expire(batch)?,
            ShardCommand::Tick => {
                // First, or the ack could make a duplicate's loss final.
                self.continue_pass(batch)?;
                self.send_stability_ack(batch)?;
                self.record_stable_losses(batch)?;
                batch.is_settled &= !self.passes.are_pending();
            }
        }
        Ok(())
    }

    // --- operations of others -------------------------------------------------------------------

    fn receive(
        &mut self,
        ops: Vec<Op>,
        batch: &mut CommitBatch,
    ) -> Result<ReceiveResult, ReadError> {
        let mut received = ReceiveResult::default();
        let wall_ms = self.inner.time_ms();
        for op in ops {
            let vector = &batch.writes.head.vector;
            if vector.covers(op.dot) {
                received.known += 1;
            } else if !is_applicable(vector, &op) {
                received.early.push(op);
            } else {
                if self.clock.observe(op.hlc, wall_ms) {
                    self.inner.counts.skewed.fetch_add(1, Ordering::Relaxed);
                }
                received.applied += 1;
                batch.record(&Record::Op(op))?;
            }
        }
        Ok(received)
    }

    // --- operations of our own ------------------------------------------------------------------

    /// Returns the actor of the next operation: a new one if other nodes know more of the present
    /// one than this data directory.
    pub(crate) fn choose_actor(&mut self, vector: &Vector) -> Actor {
        self.end_resumption(vector);
        let mut actor = self.inner.actor.lock();
        let is_forked = self.inner.actor_forked.swap(false, Ordering::AcqRel);
        if is_forked || vector.of(*actor) > self.last_counter {
            let next = next_actor(vector, *actor, &self.inner.env);
            tracing::warn!(
                namespace = %self.inner.namespace, was = %*actor, now = %next,
                "other nodes know writes of this data directory that it lacks: it is an old copy, \
                 or its disk lost flushed writes; the node continues as a new actor"
            );
            self.inner.counts.forks.fetch_add(1, Ordering::Relaxed);
            *actor = next;
            self.last_counter = vector.of(next);
        }
        *actor
    }

    pub(crate) fn own_op(&mut self, batch: &CommitBatch, kind: OpKind) -> Op {
        let actor = *self.inner.actor.lock();
        self.last_counter += 1;
        let dot = Dot { actor, counter: self.last_counter };
        let applied = batch.writes.head.vector.of(actor);
        assert!(dot.counter == applied + 1, "the own operation {dot} follows counter {applied}");
        let member = self.inner.shard_rows.member;
        assert!(Member::from(actor) == member, "{member:?} writes as the foreign actor {actor}");
        Op { dot, hlc: self.clock.tick(self.inner.time_ms()), kind }
    }

    // --- the end of a batch ---------------------------------------------------------------------

    /// Flushes a batch, makes it visible, and answers its commands.
    async fn commit(&mut self, batch: CommitBatch) -> Result<(), ShardStopped> {
        let CommitBatch { writes, entries, answers, has_ack, is_settled, .. } = batch;
        self.expiry_cursors.rewind_for(&writes);
        let shown = match entries.last().map(|entry| entry.index) {
            None => {
                assert!(writes.ops == 0, "{} operations have no log entry", writes.ops);
                if is_settled {
                    self.inner.live.write().check_stability = false;
                }
                Ok(self.vector())
            }
            Some(last) => match self.flush(entries).await {
                Ok(()) => self.publish(last, writes.seal(), has_ack, is_settled).await,
                Err(stop) => Err(stop),
            },
        };
        for answer in answers {
            answer(&shown);
        }
        shown.map(drop)
    }

    fn vector(&self) -> Arc<Vector> {
        Arc::clone(&self.inner.live.read().vector)
    }

    async fn flush(&self, entries: Vec<Entry>) -> Result<(), ShardStopped> {
        let (done, flushed) = oneshot::channel();
        let group = self.inner.shard_rows.group;
        // The worker may have ended with its runtime; the log needs no receiver.
        self.inner.log.append(group, entries, Box::new(move |result| drop(done.send(result))));
        match flushed.await {
            Ok(Ok(())) => Ok(()),
            // A log that fails stops the node by itself.
            Ok(Err(error)) => Err(ShardStopped { reason: error.to_string() }),
            Err(_gone) => Err(stopped()),
        }
    }

    async fn publish(
        &self,
        last: u64,
        sealed: SealedBatch,
        has_ack: bool,
        is_settled: bool,
    ) -> Result<Arc<Vector>, ShardStopped> {
        let inner = &self.inner;
        if inner.shard_rows.state.is_overloaded() {
            let state = inner.shard_rows.state.clone();
            let free_space = inner.env.tasks.blocking(move || state.wait_out_write_stall()).await;
            free_space.map_err(|error| self.storage_failed(&error))?;
        }
        let vector = Arc::new(sealed.head.vector.clone());
        let mut live = inner.live.write();
        assert!(last > live.index, "the log entry {last} is applied after {}", live.index);
        sealed.assert_continues(&live.head, &live.local_head);
        let SealedBatch { effects, head, local_head, delta, is_news, ops, accepted, .. } = sealed;
        inner.removed_ranges.lock().cut_out(&effects);
        let applied = inner.shard_rows.state.apply(inner.shard_rows.group, |applying| {
            applying.put_effects(last, effects);
            applying.set_applied(Applied { index: last, metadata: Bytes::new() });
            Ok(())
        });
        applied.map_err(|error| self.storage_failed(&error))?;
        let mut log_positions = inner.log_positions.lock();
        if live.local_head.partial_sync.0.is_empty()
            && (!local_head.partial_sync.0.is_empty()
                || local_head.synced != live.local_head.synced)
        {
            log_positions.begin_sync(live.index, &live.vector);
        }
        log_positions.skip(&local_head.synced);
        log_positions.record(last, &vector);
        drop(log_positions);
        live.digests.add(&delta);
        live.head = head;
        live.local_head = local_head;
        live.vector = Arc::clone(&vector);
        live.accepted.0.extend(accepted.map(|dot| (dot.actor, dot.counter)));
        live.ages.record(inner.env.clock.now(), &vector);
        live.index = last;
        live.needs_ack = is_news || (live.needs_ack && !has_ack);
        live.check_stability = !is_settled;
        drop(live);
        inner.counts.duplicates.fetch_add(sealed.duplicates, Ordering::Relaxed);
        inner.counts.ops.fetch_add(ops, Ordering::Relaxed);
        inner.counts.batches.fetch_add(1, Ordering::Relaxed);
        inner.visible_vector.send_replace(Arc::clone(&vector));
        Ok(vector)
    }

    fn storage_failed(&self, error: &StorageError) -> ShardStopped {
        // A node that stops closes its state first; an error is expected then.
        if !self.inner.stop.is_cancelled() && !self.inner.env.tasks.is_stopping() {
            self.inner.env.tasks.fail(format!("cannot write eventual rows: {}", causes(error)));
        }
        ShardStopped { reason: error.to_string() }
    }
}

fn reply_callback<T: Send + 'static>(
    answer: oneshot::Sender<Result<T, ShardStopped>>,
    result: T,
) -> CommitCallback {
    Box::new(move |shown| {
        // The caller may have given up.
        drop(answer.send(shown.as_ref().map(|_| result).map_err(Clone::clone)));
    })
}
