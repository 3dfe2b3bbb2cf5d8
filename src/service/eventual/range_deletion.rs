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
//! that were created since the first try, by their timestamps. Relies on the writes of a node arriving in their order.

use std::sync::Arc;

use super::EventualNamespace;
use super::keys::read_failed;
use crate::error::ServiceError;
use crate::request::{Context, IdempotencyKey};
use crate::scan::KeyRange;
use crate::scan::delete::{key_of_count, partial_failure};
use tetrarch_eventual::{ShardWriteResult, WriteError};
use tetrarch_model::eventual::Vector;
use tetrarch_runtime::boxed;

/// The result of the deletion of a range.
#[derive(Debug)]
pub struct DeletedRange {
    /// The number of keys that the try which finished has deleted.
    pub deleted: u64,
    /// The writes that this node has, including the deletions.
    pub vector: Arc<Vector>,
    /// Whether an earlier request with the same idempotency key has finished the deletion.
    pub replayed: bool,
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
        range: KeyRange,
        context: &Context,
    ) -> Result<DeletedRange, ServiceError> {
        if self.was_switched {
            self.coordinator.check_deletion_before_switch(self.id, context)?;
        }
        let idempotency_key = context.key_of_user();
        let context =
            &Context { idempotency_key: None, ..self.coordinator.with_strict_deadline(context)? };
        self.wait_for_vector(None, context).await?;
        let result =
            |deleted, replayed| DeletedRange { deleted, vector: self.shard.vector(), replayed };
        let Some(idempotency_key) = idempotency_key else {
            return Ok(result(self.delete_keys(range, None, context).await?, false));
        };
        let start = self.note(self.hashes(&idempotency_key)?, context).await?;
        // This note has the number in place of the hash of a request.
        let (of_number, _) = self.hashes(&idempotency_key.part("number", 0))?;
        if start.replayed
            && let Some(deleted) = self.shard.remembered(of_number).map_err(read_failed)?
        {
            return Ok(result(deleted, true));
        }
        let deleted = self.delete_keys(range, start.replayed.then_some(start.hlc), context).await?;
        let end = self.note_end(&idempotency_key, (of_number, deleted), context).await;
        end.map_err(|error| partial_failure(deleted, error))?;
        Ok(result(deleted, false))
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
        number: (u64, u64),
        context: &Context,
    ) -> Result<(), ServiceError> {
        match self.shard.note_request(number, context.deadline).await {
            // A concurrent try has noted its own number.
            Ok(_) | Err(WriteError::IdempotencyMismatch) => {}
            Err(error) => return Err(self.write_error(error)),
        }
        // After a mode switch, a linearizable namespace looks for this record.
        self.note(self.hashes(&key_of_count(idempotency_key))?, context).await.map(drop)
    }
}
