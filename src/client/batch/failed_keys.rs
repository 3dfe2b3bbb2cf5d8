//! Keeps the order of the operations on a key when an application repeats a batch under its own idempotency key.
//!
//! If `put k` has timed out and a later `delete k` succeeded, the repeated run would make the put and only replay the
//! deletion. So the batch ends before the request with the deletion.

use std::collections::HashSet;

use bytes::Bytes;

use super::attempts::is_transient;
use super::{BatchOp, BatchResult, ClientError, Outcome, key_of};
use crate::limits::CLIENT_BATCH_FAILED_KEYS_MAX;

/// The keys with an operation that a repeated run may still make.
#[derive(Default)]
pub(super) struct FailedKeys {
    keys: HashSet<Bytes>,
    has_unknown: bool,
}

impl FailedKeys {
    pub(super) fn record(&mut self, ops: &[BatchOp], results: &[BatchResult]) {
        for (op, result) in ops.iter().zip(results).filter(|(_, it)| is_transient(it.status)) {
            self.keys.insert(key_of(&op.op).unwrap_or_default());
            self.has_unknown |= result.outcome == Outcome::Unknown;
        }
    }

    /// Checks that a request with these keys may be sent.
    pub(super) fn check(&self, keys: &HashSet<Bytes>) -> Result<(), ClientError> {
        if self.keys.len() < CLIENT_BATCH_FAILED_KEYS_MAX && self.keys.is_disjoint(keys) {
            return Ok(());
        }
        let detail = "the rest of the batch was not sent, because it must follow operations that \
                      have failed: run the batch again with the same idempotency key";
        let error = ClientError::not_applied(503, "unavailable", detail);
        Err(if self.has_unknown { ClientError::Unsure { last: Box::new(error) } } else { error })
    }
}
