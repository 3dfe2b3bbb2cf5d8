//! Deadlines after which a request has no effect: for changes of the catalog, the deletion of a prefix, and a batch
//! whose client states a deadline in this node's clock.
//!
//! ```text
//!   client --(1)--> this node --(2)--> leader --> queue --> log
//! ```
//!
//! An ordinary timeout begins anew wherever the request is read, so a request that waited in the socket of a
//! frozen node or on a slow link can be executed long after its client has given up, and undo what the client
//! did next. Promises: a command with a strict deadline is in the leader's log before its timeout has passed,
//! counted from its arrival at this machine, or never. (1) The time for which this node was frozen counts
//! against the requests that it reads next. (2) A forwarded command expires at a time of the leader's monotonic
//! clock, which this node asks for first. No wall clock is read. Relies on the leader's queue, which takes
//! commands in their order and none after its deadline.

mod limits;

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::limits::{FREEZE_BACKLOG_CHECKS, FREEZE_CHECK_EVERY, FREEZE_MIN};
use super::error::{ErrorKind, ServiceError};
use super::request::{Context, Lateness};
use super::{Coordinator, Service};
use tetrarch_runtime::{Env, Instant, boxed};

const NANOS_PER_MS: u64 = 1_000_000;

/// A time of the monotonic clock of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessTime {
    /// A random number: the clock begins anew with each process.
    process: u64,
    nanos: u64,
}

impl ProcessTime {
    pub(crate) fn plus(self, time: Duration) -> Self {
        self.at(Instant(self.nanos) + time)
    }

    /// Returns another time of the same process.
    #[must_use]
    pub const fn at(self, instant: Instant) -> Self {
        Self { nanos: instant.0, ..self }
    }

    /// Returns the instant if this is a time of the same process as `clock`.
    pub fn in_process_of(self, clock: Self) -> Option<Instant> {
        (self.process == clock.process).then_some(Instant(self.nanos))
    }

    /// Parses the text that clients see: the process in hex, a colon, and milliseconds.
    pub fn parse(text: &str) -> Option<Self> {
        let (process, ms) = text.split_once(':')?;
        let process = u64::from_str_radix(process, 16).ok()?;
        let nanos = ms.parse::<u64>().ok()?.checked_mul(NANOS_PER_MS)?;
        Some(Self { process, nanos })
    }
}

impl fmt::Display for ProcessTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}:{}", self.process, self.nanos / NANOS_PER_MS)
    }
}

/// The clock of this process as other nodes see it, and when the process was frozen.
#[derive(Debug, Default)]
pub struct ProcessClock {
    process: OnceLock<u64>,
    /// The moment of the last check for a freeze; 0 before the first one.
    checked_at: AtomicU64,
    /// For how many nanoseconds the process was frozen before the last checks.
    frozen: AtomicU64,
    /// When the last freeze ended.
    thawed_at: AtomicU64,
}

impl ProcessClock {
    /// Reads the clock in which other nodes and clients state strict deadlines.
    pub fn now(&self, env: &Env) -> ProcessTime {
        let process = *self.process.get_or_init(|| env.rng.next());
        ProcessTime { process, nanos: env.clock.now().0 }
    }

    /// Returns a number that changes with the process, after a freeze, and when the wall clock jumps. So a virtual
    /// machine that is resumed from a snapshot has another one than its original.
    pub fn continuity_id(&self, env: &Env) -> u64 {
        let ProcessTime { process, nanos } = self.now(env);
        let started_s = env.clock.wall_ms().wrapping_sub(nanos / NANOS_PER_MS) / 1_000;
        process ^ started_s ^ self.thawed_at.load(Ordering::Acquire).rotate_left(32)
    }

    /// Returns the moment that another node has named; `None` if it means another process.
    pub(crate) fn instant(&self, time: ProcessTime) -> Option<Instant> {
        (self.process.get() == Some(&time.process)).then_some(Instant(time.nanos))
    }

    /// Returns for how long a request that is read now may have waited while the process was frozen.
    fn frozen_for(&self, now: Instant) -> Duration {
        // After a freeze, a request may be read before the next check.
        let unchecked = freeze_between(Instant(self.checked_at.load(Ordering::Acquire)), now);
        unchecked + Duration::from_nanos(self.frozen.load(Ordering::Acquire))
    }

    /// Checks whether the process was frozen. `freezes` has the results of the last checks.
    fn check(&self, now: Instant, freezes: &mut [Duration; FREEZE_BACKLOG_CHECKS]) {
        freezes.rotate_left(1);
        freezes[0] = freeze_between(Instant(self.checked_at.load(Ordering::Acquire)), now);
        if !freezes[0].is_zero() {
            self.thawed_at.store(now.0, Ordering::Release);
        }
        self.frozen.store((Instant::default() + freezes.iter().sum()).0, Ordering::Release);
        self.checked_at.store(now.0.max(1), Ordering::Release);
    }
}

/// Returns the time since a check, if the next one is so late that the process was frozen.
fn freeze_between(checked_at: Instant, now: Instant) -> Duration {
    let gap = now.since(checked_at);
    if checked_at.0 > 0 && gap >= FREEZE_MIN { gap } else { Duration::ZERO }
}

impl Service {
    /// Notices when this process was frozen: by SIGSTOP, a suspended machine, or swapping. Runs for ever.
    #[boxed]
    pub async fn detect_freezes(self) {
        let mut freezes = [Duration::ZERO; FREEZE_BACKLOG_CHECKS];
        loop {
            self.coordinator.process_clock.check(self.env().clock.now(), &mut freezes);
            tokio::time::sleep(FREEZE_CHECK_EVERY).await;
        }
    }

    /// Returns for how long a request that is read now may have waited while this process was frozen.
    pub fn frozen_for(&self, now: Instant) -> Duration {
        self.coordinator.process_clock.frozen_for(now)
    }
}

impl Coordinator {
    /// Returns the context with a strict deadline.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the timeout may have passed while this process was frozen.
    pub fn with_strict_deadline(&self, context: &Context) -> Result<Context, ServiceError> {
        let Lateness::Tolerated { frozen_for } = context.lateness else {
            return Ok(context.clone());
        };
        let now = self.env.clock.now();
        let remaining = context.deadline.since(now).saturating_sub(frozen_for);
        if remaining.is_zero() && !frozen_for.is_zero() {
            let reason = format!(
                "this node was frozen for {} ms, so the timeout of the request may have passed before it \
                 was read: retry it",
                frozen_for.as_millis()
            );
            return Err(ErrorKind::Unavailable { reason }.into());
        }
        Ok(Context { deadline: now + remaining, lateness: Lateness::Refused, ..context.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freeze_counts_from_its_end_until_the_backlog_is_read() {
        let (clock, mut freezes) = (ProcessClock::default(), Default::default());
        let mut now = Instant(1);
        assert_eq!(clock.frozen_for(now + FREEZE_MIN), Duration::ZERO, "nothing checks yet");
        clock.check(now, &mut freezes);
        assert_eq!(clock.frozen_for(now + FREEZE_CHECK_EVERY), Duration::ZERO);
        let long = Duration::from_secs(10);
        now = now + long;
        assert_eq!(clock.frozen_for(now), long, "before the next check");
        clock.check(now, &mut freezes);
        now = now + FREEZE_MIN;
        for _ in 1..FREEZE_BACKLOG_CHECKS {
            clock.check(now, &mut freezes);
            assert_eq!(clock.frozen_for(now), long + FREEZE_MIN, "a short one hides no long one");
            now = now + FREEZE_CHECK_EVERY;
        }
        for expected in [FREEZE_MIN, Duration::ZERO] {
            clock.check(now, &mut freezes);
            assert_eq!(clock.frozen_for(now), expected);
            now = now + FREEZE_CHECK_EVERY;
        }
    }

    #[test]
    fn text_of_a_time_is_parsed_and_nothing_else() {
        let time = ProcessTime { process: 0xab, nanos: 12 * NANOS_PER_MS };
        assert_eq!(time.to_string(), "ab:12");
        assert_eq!(ProcessTime::parse("ab:12"), Some(time));
        for malformed in ["", "ab", "ab:", ":1", "x:1", "1:-1", "1:1.5", "1:18446744073709551615"] {
            assert_eq!(ProcessTime::parse(malformed), None, "{malformed}");
        }
    }

    #[test]
    fn time_of_another_process_means_nothing() {
        let env = Env::tokio();
        let (earlier, present) = (ProcessClock::default(), ProcessClock::default());
        let (old, new) = (earlier.now(&env), present.now(&env));
        assert_eq!(present.instant(old), None);
        assert_eq!(present.instant(new.plus(FREEZE_MIN)), Some(Instant(new.nanos) + FREEZE_MIN));
    }
}
