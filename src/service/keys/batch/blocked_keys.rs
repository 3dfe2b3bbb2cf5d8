//! Keeps the order of the operations on a key in a batch, after one of them has failed for a transient reason.
//!
//! Suppose that `put k` fails and a later `delete k` succeeds. The put can still come last in two ways: its outcome is
//! unknown and it arrives late, or the client retries the batch with its idempotency key, which makes the put and only
//! replays the deletion. In both cases the later operation is therefore not started.
//!
//! Promises: other keys are not affected, until [`BATCH_BLOCKED_KEYS_MAX`] keys wait for a retry; then all are.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use crate::limits::{BATCH_BLOCKED_KEYS_MAX, BATCH_UNCERTAIN_KEY_MAX};
use crate::{ErrorKind, Outcome, ServiceError};
use tetrarch_runtime::Instant;

/// The keys on which a batch starts no operation, by their xxh3 hashes.
#[derive(Debug, Default)]
pub struct BlockedKeys(Mutex<Blocked>);

#[derive(Debug, Default)]
struct Blocked {
    /// Without an idempotency key: until when the write of each key may take effect. They are few, since a portion
    /// waits for the outcomes of its writes.
    uncertain: BTreeMap<u64, Instant>,
    /// With one: the keys that wait for the retry of the batch.
    awaiting_retry: BTreeSet<u64>,
    /// The latest refusal of such a key, which tells the client how to retry.
    refusal: Option<ServiceError>,
}

impl BlockedKeys {
    /// Records the failure of an operation in a batch with an idempotency key.
    pub fn record_failure(&self, key_hash: u64, error: &ServiceError) {
        let is_refusal = match error.outcome() {
            Outcome::NotApplied if matches!(error.error_code().status(), 429 | 503 | 504) => true,
            Outcome::Unknown => false,
            Outcome::NotApplied | Outcome::Applied => return,
        };
        let mut blocked = self.0.lock();
        blocked.refusal = is_refusal.then(|| error.clone());
        if blocked.awaiting_retry.len() < BATCH_BLOCKED_KEYS_MAX {
            blocked.awaiting_retry.insert(key_hash);
        }
    }

    /// Records an unknown outcome in a batch without one.
    pub(super) fn record_unknown(&self, key_hash: u64, now: Instant) {
        self.0.lock().uncertain.insert(key_hash, now + BATCH_UNCERTAIN_KEY_MAX);
    }

    /// Unblocks the keys whose writes can no longer take effect; returns whether any key is still blocked.
    pub(super) fn expire(&self, now: Instant) -> bool {
        let mut blocked = self.0.lock();
        blocked.uncertain.retain(|_, until| *until > now);
        !blocked.uncertain.is_empty() || !blocked.awaiting_retry.is_empty()
    }

    /// Refuses an operation on a blocked key.
    pub(crate) fn check(&self, key_hash: u64) -> Result<(), ServiceError> {
        let Blocked { uncertain, awaiting_retry, refusal } = &*self.0.lock();
        if awaiting_retry.len() < BATCH_BLOCKED_KEYS_MAX
            && !awaiting_retry.contains(&key_hash)
            && !uncertain.contains_key(&key_hash)
        {
            return Ok(());
        }
        let reason = "not started: an earlier operation on the key has an unknown outcome";
        Err(refusal
            .clone()
            .unwrap_or_else(|| ErrorKind::Unavailable { reason: reason.into() }.into()))
    }
}
