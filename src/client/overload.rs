//! What the client does when a node answers `overloaded`: the retry budget, and the throttle of bulk writes.
//!
//! Promises: no other error uses the budget or the throttle, so neither delays a failover. The budget never ends a
//! call whose outcome a retry could settle.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Mutex, MutexGuard};

use super::call::Call;
use super::error::OVERLOADED;
use super::{Answer, Client, ClientError};
use crate::limits::{
    CLIENT_BATCH_BYTES_MAX, CLIENT_OVERLOAD_PAUSE, CLIENT_RETRY_BUDGET, CLIENT_SUCCESSES_PER_RETRY,
    CLIENT_THROTTLE_BYTES_MIN, CLIENT_THROTTLE_TIMEOUT_MIN,
};
use tetrarch_wire::Outcome;

/// A token bucket for retries. It holds the number of successes that would fill it again.
#[derive(Debug, Default)]
pub(super) struct RetryBudget(AtomicUsize);

impl RetryBudget {
    pub(super) fn deposit(&self) {
        self.0.try_update(Relaxed, Relaxed, |used| used.checked_sub(1)).ok();
    }

    /// Takes the token for one retry; returns `false` if there is none.
    pub(super) fn withdraw(&self) -> bool {
        let max = CLIENT_RETRY_BUDGET * CLIENT_SUCCESSES_PER_RETRY;
        let take = |used| Some(used + CLIENT_SUCCESSES_PER_RETRY).filter(|used| *used <= max);
        self.0.try_update(Relaxed, Relaxed, take).is_ok()
    }
}

/// Limits the size and the concurrency of bulk writes after a refusal.
#[derive(Debug)]
pub(super) struct Throttle {
    /// The most bytes of a request; `usize::MAX` at full speed.
    bytes_max: AtomicUsize,
    /// Held by the only bulk write that may run below full speed.
    turn: Mutex<()>,
}

impl Client {
    /// Returns a client for imports, which slows down instead of failing for as long as the cluster is
    /// [overloaded](ClientError::is_overload), whatever its timeout is. It and its clones then pause, and send smaller
    /// batches, one at a time. The callback of the retry policy is told so.
    #[must_use]
    pub fn with_throttle(self) -> Self {
        let throttle = Throttle { bytes_max: AtomicUsize::new(usize::MAX), turn: Mutex::new(()) };
        Self { throttle: Some(Arc::new(throttle)), ..self }
    }

    /// Sends a call and retries it where that is safe, until it succeeds or the timeout passes.
    pub(super) async fn call(&self, call: Call<'_>) -> Result<Answer, ClientError> {
        match self.throttle {
            None => self.call_within_timeout(call).await,
            Some(_) => Box::pin(self.call_throttled(call)).await,
        }
    }

    async fn call_throttled(&self, mut call: Call<'_>) -> Result<Answer, ClientError> {
        let _turn = if call.is_divisible { self.wait_for_turn().await } else { None };
        let bytes = call.body.as_ref().filter(|_| call.is_divisible).map(Bytes::len);
        call.timeout.get_or_insert(self.bulk_timeout());
        loop {
            match self.call_within_timeout(call.clone()).await {
                Err(error) if error.is_overload() => {
                    self.slow_down(bytes, &error).await;
                    if call.is_divisible || error.outcome() != Outcome::NotApplied {
                        return Err(error);
                    }
                }
                done => return done.inspect(|_| self.speed_up()),
            }
        }
    }

    /// Returns whether a call that certainly had no effect ends with this error, because the throttle takes over or
    /// the budget is empty. Otherwise the budget pays for the retry.
    pub(super) fn ends_for_overload(&self, call: &Call<'_>, error: &ClientError) -> bool {
        error.code() == Some(OVERLOADED)
            && error.outcome() == Outcome::NotApplied
            && (self.throttles(error) || (call.is_budgeted() && !self.inner.budget.withdraw()))
    }

    /// Whether the client slows down after this error, instead of failing.
    pub(super) fn throttles(&self, error: &ClientError) -> bool {
        self.throttle.is_some() && error.is_overload()
    }

    /// Returns the most bytes that the throttle allows in a request.
    pub(super) fn throttled_bytes(&self) -> usize {
        self.throttle.as_ref().map_or(usize::MAX, |throttle| throttle.bytes_max.load(Relaxed))
    }

    /// Returns the timeout of a bulk write. Under overload each try needs time to wait for its namespace's turn.
    pub(super) fn bulk_timeout(&self) -> Duration {
        let timeout = self.inner.options.timeout;
        if self.throttled_bytes() < usize::MAX {
            timeout.max(CLIENT_THROTTLE_TIMEOUT_MIN)
        } else {
            timeout
        }
    }

    /// Waits until a bulk write may be sent.
    pub(super) async fn wait_for_turn(&self) -> Option<MutexGuard<'_, ()>> {
        let throttle = self.throttle.as_ref().filter(|_| self.throttled_bytes() < usize::MAX)?;
        Some(throttle.turn.lock().await)
    }

    /// Reports a refusal and pauses. After a bulk write of so many bytes, the next ones have half as many.
    pub(super) async fn slow_down(&self, bytes: Option<usize>, error: &ClientError) {
        if let (Some(throttle), Some(bytes)) = (&self.throttle, bytes) {
            throttle.bytes_max.fetch_min((bytes / 2).max(CLIENT_THROTTLE_BYTES_MIN), Relaxed);
        }
        let mut note = error.clone();
        if let ClientError::Refused { problem, .. } = &mut note {
            problem.detail.insert_str(0, "slowing down while the cluster is overloaded: ");
        }
        self.notify_retry(&note);
        tokio::time::sleep(self.with_jitter(CLIENT_OVERLOAD_PAUSE)).await;
    }

    /// Lets bulk writes grow by a quarter. At the size of a whole batch they are concurrent again.
    pub(super) fn speed_up(&self) {
        let Some(throttle) = &self.throttle else { return };
        let grow = |max: usize| {
            Some(if max < CLIENT_BATCH_BYTES_MAX { max + max / 4 } else { usize::MAX })
        };
        throttle.bytes_max.try_update(Relaxed, Relaxed, grow).ok();
    }

    /// Lengthens a pause by up to a half, so that calls which were refused together do not return together.
    pub(super) fn with_jitter(&self, pause: Duration) -> Duration {
        let micros = u64::try_from(pause.as_micros() / 2).unwrap_or(u64::MAX);
        pause.saturating_add(Duration::from_micros(self.inner.env.rng.below(micros.max(1))))
    }
}
