//! The ages of a shard's operations, by the monotonic clock.
//!
//! A timestamp comes from a wall clock, and may be wrong by any amount. So an operation is as old as
//! the oldest version vector of this replica that covers it. Promises: no age is too high, except
//! one that only a timestamp can tell, because the operation is from before the shard was opened.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::ShardInner;
use crate::limits::{
    EVENTUAL_IDEMPOTENCY_AGE_STEP, EVENTUAL_IDEMPOTENCY_KEEP_MS, EVENTUAL_LOG_AGE_MS,
    EVENTUAL_LOG_AGE_STEP, EVENTUAL_LOG_DATES_AFTER, MAX_DRIFT_MS,
};
use tetrarch_model::eventual::{Op, Vector};
use tetrarch_runtime::{Clock, Instant};

/// The version vectors of the recent past, the oldest first. All that a vector covers was applied by
/// its moment.
#[derive(Debug)]
pub(crate) struct VectorHistory {
    vectors: VecDeque<(Instant, Arc<Vector>)>,
    step: Duration,
    keep: Duration,
}

impl VectorHistory {
    fn new(now: Instant, vector: &Arc<Vector>, step: Duration, keep_ms: u64) -> Self {
        let vectors = [(now, Arc::clone(vector))].into();
        Self { vectors, step, keep: Duration::from_millis(keep_ms) }
    }

    fn record(&mut self, now: Instant, vector: &Arc<Vector>) {
        match self.vectors.back_mut() {
            Some((until, last)) if now < *until => *last = Arc::clone(vector),
            _ => self.vectors.push_back((now + self.step, Arc::clone(vector))),
        }
        while self.vectors.get(1).is_some_and(|(at, _)| now.since(*at) > self.keep) {
            self.vectors.pop_front();
        }
    }

    /// Returns the operations that were applied more than `age_ms` ago.
    pub(super) fn older_than(&self, age_ms: u64, now: Instant) -> Option<Arc<Vector>> {
        let age = Duration::from_millis(age_ms);
        let old = self.vectors.partition_point(|(at, _)| now.since(*at) > age);
        self.vectors.get(old.checked_sub(1)?).map(|(_, vector)| Arc::clone(vector))
    }
}

/// When a shard has applied its operations.
#[derive(Debug)]
pub(crate) struct Ages {
    /// The vectors of the time for which idempotency records are kept.
    pub(super) of_records: VectorHistory,
    /// The vectors of the time for which the log is kept.
    of_log: VectorHistory,
    opened: Instant,
    opened_ms: u64,
    opened_with: Arc<Vector>,
}

impl Ages {
    /// Creates the ages of a shard that is opened with this vector.
    pub(crate) fn new(clock: &dyn Clock, vector: &Arc<Vector>) -> Self {
        let history = |step, keep_ms| VectorHistory::new(clock.now(), vector, step, keep_ms);
        Self {
            of_records: history(EVENTUAL_IDEMPOTENCY_AGE_STEP, EVENTUAL_IDEMPOTENCY_KEEP_MS),
            of_log: history(EVENTUAL_LOG_AGE_STEP, EVENTUAL_LOG_AGE_MS),
            opened: clock.now(),
            opened_ms: clock.wall_ms(),
            opened_with: Arc::clone(vector),
        }
    }

    /// Records the present vector.
    pub(crate) fn record(&mut self, now: Instant, vector: &Arc<Vector>) {
        self.of_records.record(now, vector);
        self.of_log.record(now, vector);
    }
}

/// What decides, at one moment, which operations are too old for the log.
#[derive(Debug)]
pub(super) struct LogAge {
    /// The operations that were applied too long ago.
    expired: Option<Arc<Vector>>,
    /// The operations whose age only their timestamps tell.
    dated: Option<Arc<Vector>>,
    /// Earlier timestamps are too old.
    kept_ms: u64,
    /// Later timestamps are wrong.
    future_ms: u64,
}

impl LogAge {
    /// Returns whether an operation is too old; `None` if it is dated in the future, and so has no age.
    pub(super) fn is_old(&self, op: &Op) -> Option<bool> {
        let is_in =
            |vector: &Option<Arc<Vector>>| vector.as_ref().is_some_and(|v| v.covers(op.dot));
        if is_in(&self.expired) || !is_in(&self.dated) {
            return Some(is_in(&self.expired));
        }
        (op.hlc.ms() <= self.future_ms).then_some(op.hlc.ms() < self.kept_ms)
    }
}

impl ShardInner {
    /// Returns the time by which this node dates operations, and judges their dates.
    pub(crate) fn time_ms(&self) -> u64 {
        self.clocks.time_ms(&*self.env.clock)
    }

    /// Returns what decides now which operations are too old for the log.
    pub(super) fn log_age(&self) -> LogAge {
        let (time_ms, now) = (self.time_ms(), self.env.clock.now());
        let ages = &self.live.read().ages;
        let open_for = now.since(ages.opened);
        // A wall clock that has jumped forward makes nothing older.
        let steady_ms = ages.opened_ms.saturating_add(open_for.as_millis().try_into().unwrap_or(0));
        LogAge {
            expired: ages.of_log.older_than(EVENTUAL_LOG_AGE_MS, now),
            dated: (open_for >= EVENTUAL_LOG_DATES_AFTER).then(|| Arc::clone(&ages.opened_with)),
            kept_ms: time_ms.min(steady_ms).saturating_sub(EVENTUAL_LOG_AGE_MS),
            future_ms: time_ms.saturating_add(MAX_DRIFT_MS),
        }
    }
}
