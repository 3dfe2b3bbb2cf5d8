//! The time of a node, behind one trait.
//!
//! Why it exists: tests and simulations must control the time, which is impossible in code that
//! reads `std::time::Instant::now`. Monotonic time is our own [`Instant`] (nanoseconds since an arbitrary start), so
//! that tests can create any value. Wall time is in milliseconds since the Unix epoch and is used
//! for display only.
//!
//! Promises: `now` never decreases, and it continues while the machine is suspended. Leases, bounds
//! on staleness and deadlines need that, because time continues for the clients and nodes that rely
//! on them. Tokio's timers and instants stop during a suspension, so an expired timer proves
//! nothing about the time. Code that waits for an [`Instant`] reads the clock again after a timer, or
//! uses [`sleep_until`]. Relies on: `CLOCK_BOOTTIME`.

use std::ops::Add;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

use super::limits::CLOCK_LOOK_MAX;
#[cfg(any(test, feature = "testing"))]
pub use crate::testing::{ManualClock, TokioClock};

/// A point of monotonic time: nanoseconds since the arbitrary start of its clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(pub u64);

impl Instant {
    /// Returns the time from `earlier` to `self`; zero when `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)))
    }
}

/// The clock of a node.
pub trait Clock: Send + Sync + 'static {
    /// Returns the monotonic time.
    fn now(&self) -> Instant;

    /// Returns the wall time in milliseconds since the Unix epoch. For display, never for
    /// decisions.
    fn wall_ms(&self) -> u64;
}

crate::debug_as_name!(Clock);

/// Waits until the clock has reached a moment. After a suspension it reads the clock within
/// [`CLOCK_LOOK_MAX`], however long the suspension was.
pub async fn sleep_until(clock: &dyn Clock, until: Instant) {
    loop {
        let remaining = until.since(clock.now());
        if remaining.is_zero() {
            return;
        }
        tokio::time::sleep(remaining.min(CLOCK_LOOK_MAX)).await;
    }
}

/// The system's monotonic clock that includes the time of suspension.
#[cfg(any(target_os = "linux", target_os = "android"))]
const MONOTONIC: ClockId = ClockId::Boottime;
/// The monotonic clock of other systems; on macOS it includes the time of suspension.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const MONOTONIC: ClockId = ClockId::Monotonic;

fn monotonic() -> Instant {
    let time = clock_gettime(MONOTONIC);
    let (seconds, nanos) = (u64::try_from(time.tv_sec), u64::try_from(time.tv_nsec));
    Instant(seconds.unwrap_or(0) * 1_000_000_000 + nanos.unwrap_or(0))
}

#[allow(clippy::disallowed_methods, reason = "this is the one place that reads the wall clock")]
pub(crate) fn wall_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
}

/// The machine's clocks.
#[derive(Debug)]
pub struct SystemClock {
    start: Instant,
}

impl SystemClock {
    /// The clock whose instants mean the same in all processes of the machine.
    pub const SHARED: Self = Self { start: Instant(0) };
}

impl Default for SystemClock {
    fn default() -> Self {
        Self { start: monotonic() }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        Instant(monotonic().0.saturating_sub(self.start.0))
    }

    fn wall_ms(&self) -> u64 {
        wall_ms()
    }
}

/// The machine's clocks, with an adjustable error of the wall clock.
#[derive(Debug, Default)]
pub struct ShiftedClock {
    machine: SystemClock,
    ahead_ms: std::sync::atomic::AtomicI64,
}

impl ShiftedClock {
    /// Sets how far the wall clock is ahead of the machine's.
    pub fn shift(&self, ahead_ms: i64) {
        self.ahead_ms.store(ahead_ms, std::sync::atomic::Ordering::SeqCst);
    }
}

impl Clock for ShiftedClock {
    fn now(&self) -> Instant {
        self.machine.now()
    }

    fn wall_ms(&self) -> u64 {
        let ahead_ms = self.ahead_ms.load(std::sync::atomic::Ordering::SeqCst);
        self.machine.wall_ms().saturating_add_signed(ahead_ms)
    }
}

/// Returns a duration in whole milliseconds.
pub fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manual_clock_moves_only_when_advanced() {
        let clock = ManualClock::default();
        let start = clock.now();
        clock.advance(Duration::from_millis(5));
        assert_eq!(clock.now().since(start), Duration::from_millis(5));
        assert_eq!(start.since(clock.now()), Duration::ZERO);
        assert_eq!(clock.wall_ms(), 5);
    }

    #[test]
    fn the_time_of_suspension_counts() {
        let clock = SystemClock { start: Instant(0) };
        let system = || {
            let time = clock_gettime(ClockId::Boottime);
            let (seconds, nanos) = (time.tv_sec.cast_unsigned(), time.tv_nsec.cast_unsigned());
            Instant(seconds * 1_000_000_000 + nanos)
        };
        let (before, now, after) = (system(), clock.now(), system());
        assert!(before <= now && now <= after, "now() reads CLOCK_BOOTTIME");
        assert_eq!(MONOTONIC, ClockId::Boottime);
    }

    #[tokio::test(start_paused = true)]
    async fn a_sleeping_task_notices_a_suspension_at_once() {
        let (clock, began) = (ManualClock::default(), tokio::time::Instant::now());
        let minute = Duration::from_secs(60);
        let mut sleeper = std::pin::pin!(sleep_until(&clock, clock.now() + minute));
        assert!(futures_util::poll!(&mut sleeper).is_pending());
        // Tokio's timers have not advanced.
        clock.advance(minute);
        sleeper.await;
        assert!(began.elapsed() <= CLOCK_LOOK_MAX + Duration::from_millis(1));
    }

    #[test]
    fn the_system_clock_does_not_go_backwards() {
        let clock = SystemClock::default();
        let a = clock.now();
        let b = clock.now();
        assert!(b >= a);
        assert!(clock.wall_ms() > 1_600_000_000_000, "wall time is after 2020");
    }
}
