//! Deletes a range of keys of an eventual namespace, once for each idempotency key.
//!
//! ```text
//!   first try:   note the start ---> delete all keys             ---> note their number and the end
//!   repetition:  get that start ---> delete the keys from before ---> note their number and the end
//!                or get that number, and delete nothing
//! ```
//!
//! A *note* is a write that changes no key, and leaves an idempotency record at every node that receives it.
//!
//! Promises: a node that has the notes of a finished deletion deletes nothing. After an interruption it keeps the keys
//! that were created since the first try, by their timestamps. A later [step](crate::scan::steps) deletes what the node of
//! the first one had, at any node and whatever the clocks say. Relies on the writes of a node arriving in their order.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::EventualNamespace;
use super::keys::read_failed;
use crate::error::ServiceError;
use crate::request::{Context, IdempotencyKey};
use crate::scan::KeyRange;
use crate::scan::delete::{key_of_count, partial_failure, query_of_deletion};
use crate::scan::steps::{EVENTUAL_DELETION_STEP, StepScope, Stepping};
use tetrarch_eventual::{ShardWriteResult, WriteError};
use tetrarch_model::eventual::{Hlc, Vector};
use tetrarch_runtime::boxed;

/// The result of the deletion of a range.
#[derive(Debug)]
pub struct DeletedRange {
    /// The number of keys that the try which finished has deleted, in all its steps so far.
    pub deleted: u64,
    /// The cursor of the next step; `None` if the deletion is complete.
    pub next: Option<String>,
    /// The writes that this node has, including the deletions.
    pub vector: Arc<Vector>,
    /// Whether an earlier request with the same idempotency key has finished the deletion.
    pub replayed: bool,
}

/// The versions that were written before a deletion began.
#[derive(Debug)]
pub(super) struct Cutoff {
    /// The timestamp of its start.
    pub(super) time: Hlc,
    /// The writes that its node had then. A retry does not know them.
    pub(super) known: Arc<Vector>,
}

/// The note with which a deletion began.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Start {
    time: Hlc,
    /// Whether an earlier try has made it.
    is_retry: bool,
}

impl Start {
    /// Returns the cutoff, given the writes that the node of the first step had.
    fn cutoff(self, received: &Arc<Vector>) -> Cutoff {
        let known = if self.is_retry { Arc::default() } else { Arc::clone(received) };
        Cutoff { time: self.time, known }
    }
}

/// The content of a deletion's cursor.
#[derive(Default, Serialize, Deserialize)]
struct PausedDeletion {
    /// The first key that is left.
    from: Bytes,
    deleted: u64,
    /// `None` without an idempotency key.
    start: Option<Start>,
    /// The writes that the node of the first step had.
    received: Option<Arc<Vector>>,
}

impl EventualNamespace {
    /// Deletes all keys of a range that exist on this node.
    ///
    /// # Errors
    ///
    /// When some keys were not deleted.
    #[boxed]
    pub async fn delete_range(
        &self,
        mut range: KeyRange,
        stepping: &Stepping,
        context: &Context,
    ) -> Result<DeletedRange, ServiceError> {
        if self.was_switched {
            self.coordinator.check_deletion_before_switch(self.id, context)?;
        }
        let query = query_of_deletion(&range, context);
        let scope = StepScope { kind: EVENTUAL_DELETION_STEP, namespace: self.scope(), query };
        let PausedDeletion { from, deleted: earlier, mut start, received } =
            scope.decode(stepping)?.unwrap_or_default();
        let idempotency_key = context.key_of_user();
        let context =
            &Context { idempotency_key: None, ..self.coordinator.with_strict_deadline(context)? };
        let step_end = stepping.end(&self.coordinator, context);
        self.wait_for_vector(received.as_deref(), context).await?;
        let mut has_begun = start.is_some();
        if let Some(idempotency_key) = &idempotency_key {
            if !has_begun {
                let note = self.note(self.hashes(idempotency_key)?, context).await?;
                start = Some(Start { time: note.hlc, is_retry: note.replayed });
                has_begun = note.replayed;
            }
            let of_number = self.hash_of_number(idempotency_key)?;
            if has_begun
                && let Some(deleted) = self.shard.remembered(of_number).map_err(read_failed)?
            {
                let vector = self.shard.vector();
                return Ok(DeletedRange { deleted, next: None, vector, replayed: true });
            }
        }
        range.advance_to(from);
        let received = received.unwrap_or_else(|| self.shard.vector());
        let before = start.filter(|_| has_begun).map(|start| start.cutoff(&received));
        let (of_step, left) = self.delete_keys(range, before.as_ref(), step_end, context).await?;
        let deleted = of_step.saturating_add(earlier);
        let paused =
            left.map(|from| PausedDeletion { from, deleted, start, received: Some(received) });
        let next = paused.map(|paused| scope.encode(&paused));
        if let (None, Some(idempotency_key)) = (&next, &idempotency_key) {
            let end = self.note_end(idempotency_key, deleted, context).await;
            end.map_err(|error| partial_failure(of_step, error))?;
        }
        Ok(DeletedRange { deleted, next, vector: self.shard.vector(), replayed: false })
    }

    /// Returns the hash of the note that has the number of deleted keys in place of the hash of a request.
    fn hash_of_number(&self, idempotency_key: &IdempotencyKey) -> Result<u64, ServiceError> {
        Ok(self.hashes(&idempotency_key.part("number", 0))?.0)
    }

    /// Returns whether this node knows that a request with this idempotency key has begun.
    ///
    /// # Errors
    ///
    /// When the records cannot be read.
    pub fn has_begun(&self, context: &Context) -> Result<bool, ServiceError> {
        let Some(idempotency_key) = context.key_of_user() else { return Ok(false) };
        let (hash, _) = self.hashes(&idempotency_key)?;
        Ok(self.shard.remembered(hash).map_err(read_failed)?.is_some())
    }

    async fn note(
        &self,
        hashes: (u64, u64),
        context: &Context,
    ) -> Result<ShardWriteResult, ServiceError> {
        let noted = self.shard.note_request(hashes, context.deadline).await;
        noted.map_err(|error| self.write_error(error))
    }

    async fn note_end(
        &self,
        idempotency_key: &IdempotencyKey,
        deleted: u64,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let number = (self.hash_of_number(idempotency_key)?, deleted);
        match self.shard.note_request(number, context.deadline).await {
            // A concurrent try has noted its own number.
            Ok(_) | Err(WriteError::IdempotencyMismatch) => {}
            Err(error) => return Err(self.write_error(error)),
        }
        // After a mode switch, a linearizable namespace looks for this record.
        self.note(self.hashes(&key_of_count(idempotency_key))?, context).await.map(drop)
    }
}
