//! The warnings of a watch, mirror, lease keeper or lock waiter that retries in the background.
//!
//! Promises: a cause is logged at once, and then at most once a minute.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::{Client, ClientError};
use crate::limits::CLIENT_WARN_EVERY;
use tetrarch_runtime::{Env, Instant};

#[derive(Debug)]
pub(super) struct FailureLog {
    /// What a failure means, such as `lease 7 is not renewed`.
    effect: String,
    env: Env,
    /// When each recent cause was logged.
    logged_at: Mutex<BTreeMap<String, Instant>>,
}

impl FailureLog {
    pub(super) fn new(client: &Client, effect: String) -> Self {
        Self { effect, env: client.inner.env.clone(), logged_at: Mutex::default() }
    }

    /// Logs an error unless its cause was logged recently. Returns whether it did.
    pub(super) fn warn(&self, error: &ClientError) -> bool {
        let now = self.env.clock.now();
        let cause = cause_of(error);
        let mut logged_at = self.logged_at.lock();
        logged_at.retain(|_, time| now.since(*time) < CLIENT_WARN_EVERY);
        if logged_at.contains_key(&cause) {
            return false;
        }
        logged_at.insert(cause, now);
        drop(logged_at);
        tracing::warn!(%error, "{}", self.effect);
        true
    }
}

/// Returns a text that errors with the same cause share, whatever their endpoint and time.
pub(super) fn cause_of(error: &ClientError) -> String {
    match error {
        ClientError::Unsure { last } => cause_of(last),
        ClientError::Strange { status, .. } => status.to_string(),
        ClientError::Unreachable { reason, .. }
        | ClientError::NoAnswer { reason, .. }
        | ClientError::CutOff { reason, .. } => reason.replace(char::is_numeric, ""),
        _ => error.code().unwrap_or_default().to_owned(),
    }
}
