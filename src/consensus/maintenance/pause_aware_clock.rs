//! The clock by which leases expire. It does not count a long pause, and delays expiry after a short one.
//!
//! Why it exists: after a pause (SIGSTOP, a frozen machine, a debugger) the clock of a node jumps.
//! Renewals that were sent to the node in time are unread in its sockets, and must be applied before any
//! lease ends. So the time for expiry stands still during an update that is late by more than [`MAINTENANCE_LATE`].
//!
//! An overloaded node stalls like that again and again, and a long TTL must not grow by the sum. So a stall of up to
//! [`MAINTENANCE_STALL_MAX`] does count, and the time for expiry then catches up at twice the speed.
//!
//! Promises: the clock never runs faster than the node's monotonic clock, and the time for expiry is never ahead of
//! it. The clock never stands still for ever: of two pauses in a row, the second counts as one interval.

use std::time::Duration;

use crate::maintenance::limits::{MAINTENANCE_LATE, MAINTENANCE_STALL_MAX, MAINTENANCE_TICK};
use tetrarch_runtime::Instant;

/// A clock that advances while the maintenance driver runs.
#[derive(Clone, Copy, Debug)]
pub struct PauseAwareClock {
    seen: Instant,
    time: Instant,
    /// How far the time for expiry is behind.
    delay: Duration,
    was_paused: bool,
}

impl PauseAwareClock {
    /// Creates a clock that starts at `now`.
    pub fn new(now: Instant) -> Self {
        Self { seen: now, time: Instant::default(), delay: Duration::ZERO, was_paused: false }
    }

    /// Sets the time that the clock had at its newest update, without a delay of expiry.
    pub fn set(&mut self, time: Instant) {
        (self.time, self.delay) = (time, Duration::ZERO);
    }

    /// Returns the time up to which leases may expire.
    pub fn expiry_time(&self) -> Instant {
        Instant::default() + self.time.since(Instant::default() + self.delay)
    }

    /// Updates the clock at `now`; returns the time by which leases are measured.
    pub fn update(&mut self, now: Instant) -> Instant {
        let gap = now.since(self.seen);
        self.seen = self.seen.max(now);
        let is_paused = gap > MAINTENANCE_STALL_MAX;
        if gap <= MAINTENANCE_TICK + MAINTENANCE_LATE {
            self.delay = self.delay.saturating_sub(gap);
        } else if !is_paused {
            self.delay = MAINTENANCE_STALL_MAX.min(self.delay + gap);
        }
        let counted = match (is_paused, self.was_paused) {
            (false, _) => gap,
            (true, false) => Duration::ZERO,
            (true, true) => MAINTENANCE_TICK,
        };
        self.was_paused = is_paused;
        self.time = self.time + counted;
        self.time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant(77);

    #[test]
    fn time_without_pauses_is_counted() {
        let mut clock = PauseAwareClock::new(START);
        let mut now = START;
        for _ in 0..10 {
            now = now + MAINTENANCE_TICK;
            clock.update(now);
        }
        assert_eq!(clock.update(now), Instant::default() + MAINTENANCE_TICK * 10);
        let time = clock.update(START);
        assert_eq!(time, Instant::default() + MAINTENANCE_TICK * 10, "never backwards");
    }

    #[test]
    fn stalls_delay_expiry_and_do_not_add_up() {
        let (mut clock, mut now) = (PauseAwareClock::new(START), START);
        let mut pass = |times, ms| {
            for _ in 0..times {
                now = now + Duration::from_millis(ms);
                clock.update(now);
            }
            clock.expiry_time().since(Instant::default()).as_millis()
        };
        assert_eq!(
            [pass(1, 2_000), pass(1, 100), pass(60, 1_000), pass(60, 100)],
            [0, 200, 57_100, 68_100]
        );
    }

    #[test]
    fn pause_does_not_count() {
        let mut clock = PauseAwareClock::new(START);
        let before = clock.update(START + MAINTENANCE_TICK);
        let late = START + MAINTENANCE_TICK + Duration::from_secs(30);
        assert_eq!(clock.update(late), before);
        assert_eq!(
            clock.update(late + MAINTENANCE_TICK),
            before + MAINTENANCE_TICK,
            "the clock runs again"
        );
    }

    #[test]
    fn clock_advances_despite_late_updates() {
        let mut clock = PauseAwareClock::new(START);
        let slow = MAINTENANCE_STALL_MAX + Duration::from_millis(1);
        let mut now = START;
        for _ in 0..11 {
            now = now + slow;
            clock.update(now);
        }
        assert_eq!(clock.update(now), Instant::default() + MAINTENANCE_TICK * 10);
    }
}
