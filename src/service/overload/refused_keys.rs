//! Keeps the order of the writes to a key in a batch that is partly refused for overload.
//!
//! Why it exists: if `put k` is refused and a later `delete k` succeeds, a retry of the batch with its idempotency key
//! makes the put and only replays the deletion. So the later write is refused too.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use super::REFUSAL;
use super::limits::REFUSED_KEYS_MAX;
use crate::{ErrorKind, ServiceError};

/// Short hashes of the keys of a batch's refused writes. A collision only refuses another write.
#[derive(Debug, Default)]
pub struct RefusedKeys(Mutex<BTreeSet<u64>>);

impl RefusedKeys {
    /// Remembers a key if admission control has refused its write.
    pub(crate) fn note(&self, key_hash: u64, error: &ServiceError) {
        if matches!(&error.kind, ErrorKind::Overloaded { reason } if reason == REFUSAL) {
            self.0.lock().insert(key_hash % REFUSED_KEYS_MAX);
        }
    }

    /// Refuses an operation on such a key.
    pub(crate) fn check(&self, key_hash: u64) -> Result<(), ServiceError> {
        match self.0.lock().contains(&(key_hash % REFUSED_KEYS_MAX)) {
            true => Err(ErrorKind::Overloaded { reason: REFUSAL.to_owned() }.into()),
            false => Ok(()),
        }
    }
}
