//! Executes batches of independent operations in an eventual namespace.
//!
//! Promises: operations on one key are executed in the order given, each with its own outcome. In a
//! request with an idempotency key each operation has its own key, derived from that of the request
//! and its number. Relies on the shard, which groups waiting operations into one entry of its log.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use xxhash_rust::xxh3::xxh3_64;

use super::{EventualNamespace, EventualRead, EventualWrite, EventualWriteResult};
use crate::BlockedKeys;
use crate::error::{ErrorKind, ServiceError};
use crate::limits::BATCH_PORTION;
use crate::memory::{ReadAllowance, Reservation, view_bytes};
use crate::request::Context;
use tetrarch_eventual::limits::KEY_CELLS_MAX;
use tetrarch_model::eventual::KeyChange;
use tetrarch_runtime::boxed;

/// An operation.
#[derive(Clone, Debug)]
pub struct EventualBatchOp {
    /// Its number in the whole request.
    pub number: u64,
    /// The key.
    pub key: Bytes,
    /// The operation on the key.
    pub step: EventualBatchStep,
}

/// The kind of an operation.
#[derive(Clone, Debug)]
pub enum EventualBatchStep {
    /// A read.
    Get,
    /// A write, with the bytes that distinguish it from another one under the same idempotency key.
    Write(EventualWrite, Bytes),
}

/// The result of an operation.
#[derive(Debug)]
pub enum EventualBatchResult {
    /// The result of a read.
    Got(EventualRead),
    /// The result of a write.
    Wrote(EventualWriteResult),
    /// The key to delete does not exist.
    Missing,
}

impl EventualBatchResult {
    /// Takes the memory of a large set or map.
    pub fn take_memory(&mut self) -> Option<Reservation> {
        match self {
            Self::Got(read) => read.memory.take(),
            Self::Wrote(written) => written.memory.take(),
            Self::Missing => None,
        }
    }
}

/// What the operations of a portion share.
struct Portion<'a> {
    allowance: &'a ReadAllowance,
    blocked_keys: &'a BlockedKeys,
    context: &'a Context,
    /// Whether one of them has asked for the memory of a large key.
    has_large_key: AtomicBool,
}

impl EventualNamespace {
    /// Executes a portion of at most [`BATCH_PORTION`] operations; returns the results in their
    /// order. A read whose value exceeds the allowance fails, and so does that of a large set or map
    /// if the allowance lets the caller repeat it.
    #[boxed]
    pub async fn run(
        &self,
        ops: Vec<EventualBatchOp>,
        allowance: &ReadAllowance,
        blocked_keys: &BlockedKeys,
        context: &Context,
    ) -> Vec<Result<EventualBatchResult, ServiceError>> {
        if ops.len() > BATCH_PORTION {
            let reason = format!("a portion has at most {BATCH_PORTION} operations");
            let error = ServiceError::from(ErrorKind::Invalid { reason });
            return ops.iter().map(|_| Err(error.clone())).collect();
        }
        let portion =
            Portion { allowance, blocked_keys, context, has_large_key: AtomicBool::new(false) };
        let mut results = Vec::with_capacity(ops.len());
        let mut stage: Vec<EventualBatchOp> = Vec::new();
        let mut keys: BTreeSet<Bytes> = BTreeSet::new();
        for op in ops {
            if !keys.insert(op.key.clone()) {
                results.extend(self.run_stage(std::mem::take(&mut stage), &portion).await);
                keys = BTreeSet::from([op.key.clone()]);
            }
            stage.push(op);
        }
        results.extend(self.run_stage(stage, &portion).await);
        results
    }

    /// Executes operations on different keys in parallel.
    async fn run_stage(
        &self,
        ops: Vec<EventualBatchOp>,
        portion: &Portion<'_>,
    ) -> Vec<Result<EventualBatchResult, ServiceError>> {
        let run = |op: EventualBatchOp| async move {
            let hash = portion.context.idempotency_key.as_ref().map(|_| xxh3_64(&op.key));
            hash.map_or(Ok(()), |hash| portion.blocked_keys.check(hash))?;
            let number = op.number;
            let result = self.run_op(op, portion).await;
            if let (Some(hash), Err(error)) = (hash, &result)
                && !portion.allowance.is_dropped(number)
            {
                portion.blocked_keys.record_failure(hash, error);
            }
            result
        };
        join_all(ops.into_iter().map(run)).await
    }

    /// Returns how long an operation may wait for the memory of a large key. Only the first one waits:
    /// the others might wait for the memory that their own portion holds.
    fn large_key_wait(&self, portion: &Portion<'_>) -> Duration {
        let is_later = portion.has_large_key.swap(true, Ordering::Relaxed);
        if is_later { Duration::ZERO } else { self.memory_wait(portion.context) }
    }

    async fn run_op(
        &self,
        op: EventualBatchOp,
        portion: &Portion<'_>,
    ) -> Result<EventualBatchResult, ServiceError> {
        let EventualBatchOp { number, key, step } = op;
        let Portion { allowance, context, .. } = *portion;
        match step {
            EventualBatchStep::Get => {
                let read = || self.get_small(&key, None, context);
                let bytes_of =
                    |got: &Option<EventualRead>| got.as_ref().map_or(0, |it| view_bytes(&it.view));
                if let Some(small) = allowance.read(number, read, bytes_of).await? {
                    return Ok(EventualBatchResult::Got(small));
                }
                allowance.postpone(number)?;
                let large =
                    self.get_large(&key, KEY_CELLS_MAX, self.large_key_wait(portion), context);
                Box::pin(large).await.map(EventualBatchResult::Got)
            }
            EventualBatchStep::Write(write, content) => {
                let idempotency_key = context.idempotency_key.clone();
                let idempotency_key = idempotency_key
                    .map(|idempotency_key| idempotency_key.part("op", number).of_content(&content));
                let context = Context { idempotency_key, ..context.clone() };
                if write.change == KeyChange::Delete {
                    let deleted = self.delete(key, write, &context).await?;
                    return Ok(
                        deleted.map_or(EventualBatchResult::Missing, EventualBatchResult::Wrote)
                    );
                }
                let shown = write.return_view.then(|| key.clone());
                let mut written = self.write_with_small_view(key, write, &context).await?;
                if let Some(key) = shown.filter(|_| written.result.after.is_none()) {
                    let wait = self.large_key_wait(portion);
                    Box::pin(self.add_large_view(&key, &mut written, wait, &context)).await;
                }
                Ok(EventualBatchResult::Wrote(written))
            }
        }
    }
}
