//! Executes batches of independent operations in an eventual namespace.
//!
//! Promises: operations on one key are executed in the order given, each with its own outcome. In a
//! request with an idempotency key each operation has its own key, derived from that of the request
//! and its number. Relies on the shard, which groups waiting operations into one entry of its log.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::error::{ErrorKind, ServiceError};
use crate::limits::BATCH_PORTION;
use crate::memory::{ReadAllowance, view_bytes};
use crate::request::Context;
use tetrarch_model::eventual::KeyChange;

use super::{EventualNamespace, EventualRead, EventualWrite, EventualWriteResult};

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
#[derive(Clone, Debug)]
pub enum EventualBatchResult {
    /// The result of a read.
    Got(EventualRead),
    /// The result of a write.
    Wrote(EventualWriteResult),
    /// The key to delete does not exist.
    Missing,
}

impl EventualNamespace {
    /// Executes a portion of at most [`BATCH_PORTION`] operations; returns the results in their
    /// order. A read whose value exceeds the allowance fails.
    pub async fn run(
        &self,
        ops: Vec<EventualBatchOp>,
        allowance: &ReadAllowance,
        context: &Context,
    ) -> Vec<Result<EventualBatchResult, ServiceError>> {
        if ops.len() > BATCH_PORTION {
            let reason = format!("a portion has at most {BATCH_PORTION} operations");
            return vec![Err(ErrorKind::Invalid { reason }.into()); ops.len()];
        }
        let mut results = Vec::with_capacity(ops.len());
        let mut stage: Vec<EventualBatchOp> = Vec::new();
        let mut keys: BTreeSet<Bytes> = BTreeSet::new();
        for op in ops {
            if !keys.insert(op.key.clone()) {
                results
                    .extend(self.run_stage(std::mem::take(&mut stage), allowance, context).await);
                keys = BTreeSet::from([op.key.clone()]);
            }
            stage.push(op);
        }
        results.extend(self.run_stage(stage, allowance, context).await);
        results
    }

    /// Executes operations on different keys in parallel.
    async fn run_stage(
        &self,
        ops: Vec<EventualBatchOp>,
        allowance: &ReadAllowance,
        context: &Context,
    ) -> Vec<Result<EventualBatchResult, ServiceError>> {
        join_all(ops.into_iter().map(|op| self.run_op(op, allowance, context))).await
    }

    async fn run_op(
        &self,
        op: EventualBatchOp,
        allowance: &ReadAllowance,
        context: &Context,
    ) -> Result<EventualBatchResult, ServiceError> {
        let EventualBatchOp { number, key, step } = op;
        match step {
            EventualBatchStep::Get => {
                let read = || self.get(&key, None, context);
                let got = allowance.read(number, read, |got| view_bytes(&got.view)).await;
                got.map(EventualBatchResult::Got)
            }
            EventualBatchStep::Write(write, content) => {
                let idempotency_key = context.idempotency_key.clone();
                let idempotency_key = idempotency_key
                    .map(|idempotency_key| idempotency_key.part("op", number).of_content(&content));
                let context = Context { idempotency_key, ..context.clone() };
                let result = match write.change {
                    KeyChange::Delete => self.delete(key, write, &context).await?,
                    _ => Some(self.write(key, write, &context).await?),
                };
                Ok(result.map_or(EventualBatchResult::Missing, EventualBatchResult::Wrote))
            }
        }
    }
}
