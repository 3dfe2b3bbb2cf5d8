//! The clock by which leases expire: it counts only the time during which the maintenance driver
//! ran.
//!
//! Why it exists: after a pause (SIGSTOP, a frozen machine, a debugger) the clock of a node jumps.
//! Renewals that were sent to the node in time are unread in its sockets, and ending leases by the
//! jumped clock would punish clients that did everything right. So leases are timed by a clock that
//! stands still during a pause: an update that is late by more than [`MAINTENANCE_LATE`] adds
//! nothing to it, and the sockets are read before the next update, one interval later.
//!
//! Promises: the clock never runs faster than the node's monotonic clock, so a lease that has
//! expired by it has really expired. The clock never stands still for ever: of two late updates in
//! a row, the second counts as one interval.

use std::time::Duration;

use crate::maintenance::limits::{MAINTENANCE_LATE, MAINTENANCE_TICK};
use tetrarch_runtime::Moment;

/// A clock that advances while the maintenance driver runs.
#[derive(Clone, Copy, Debug)]
pub struct PauseAwareClock {
    seen: Moment,
    time: Moment,
    was_late: bool,
}

impl PauseAwareClock {
    /// Creates a clock that starts at `now`.
    pub fn new(now: Moment) -> Self {
        Self { seen: now, time: Moment::default(), was_late: false }
    }

    /// Sets the time that the clock had at its newest update.
    pub fn set(&mut self, time: Moment) {
        self.time = time;
    }

    /// Updates the clock at `now`; returns the time by which leases are measured.
    pub fn update(&mut self, now: Moment) -> Moment {
        let gap = now.since(self.seen);
        self.seen = self.seen.max(now);
        let is_late = gap > MAINTENANCE_TICK + MAINTENANCE_LATE;
        let counted = match (is_late, self.was_late) {
            (false, _) => gap,
            (true, false) => Duration::ZERO,
            (true, true) => MAINTENANCE_TICK,
        };
        self.was_late = is_late;
        self.time = self.time + counted;
        self.time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Moment = Moment(77);

    #[test]
    fn time_without_pauses_is_counted() {
        let mut clock = PauseAwareClock::new(START);
        let mut now = START;
        for _ in 0..10 {
            now = now + MAINTENANCE_TICK;
            clock.update(now);
        }
        assert_eq!(clock.update(now), Moment::default() + MAINTENANCE_TICK * 10);
        let time = clock.update(START);
        assert_eq!(time, Moment::default() + MAINTENANCE_TICK * 10, "never backwards");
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
        let slow = MAINTENANCE_TICK + MAINTENANCE_LATE + Duration::from_millis(1);
        let mut now = START;
        for _ in 0..11 {
            now = now + slow;
            clock.update(now);
        }
        assert_eq!(clock.update(now), Moment::default() + MAINTENANCE_TICK * 10);
    }
}
