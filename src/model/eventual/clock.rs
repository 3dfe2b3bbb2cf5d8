//! The hybrid logical clock (HLC): timestamps that follow the wall clock.
//!
//! Among concurrent writes the later one should win, as far as clocks can tell, and a write must
//! rank above what its client had seen. A write that replaces a version does not compare
//! timestamps. So a wrong clock can only win among concurrent writes, and each loss is recorded.
//! For the same reason the clock may go back, which it must when a wall clock is corrected.
//!
//! Promises: a tick is at most twice the allowed drift ahead of the wall clock. It is above all
//! earlier ticks unless the wall clock was set back by more than the drift, and within the drift
//! above all observed timestamps. Relies on its owner for the wall time, and to keep the last
//! timestamp across restarts.

use super::dot::Hlc;
use tetrarch_runtime::planted::{self, Bug};

/// A hybrid clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HybridClock {
    last: Hlc,
    drift_ms: u64,
}

impl HybridClock {
    /// Creates a clock that has reached `last`. Timestamps of other nodes can move it ahead of the
    /// wall clock by at most `drift_ms`.
    pub const fn new(last: Hlc, drift_ms: u64) -> Self {
        Self { last, drift_ms }
    }

    /// Returns the next timestamp.
    pub fn tick(&mut self, wall_ms: u64) -> Hlc {
        self.follow_correction(wall_ms);
        // The 2^64 timestamps do not run out: the milliseconds alone last until the year 10,889.
        self.last = Hlc(self.last.0.saturating_add(1)).max(Hlc::at_ms(wall_ms));
        self.last
    }

    /// Observes a timestamp of another node. Returns whether it was too far ahead of the wall clock
    /// and therefore ignored.
    pub fn observe(&mut self, hlc: Hlc, wall_ms: u64) -> bool {
        self.follow_correction(wall_ms);
        let ahead = hlc.ms() > wall_ms.saturating_add(self.drift_ms);
        if !ahead {
            self.last = self.last.max(hlc);
        }
        ahead
    }

    /// Goes back to the wall clock if only a wall clock that was ahead explains the lead.
    fn follow_correction(&mut self, wall_ms: u64) {
        if self.last.ms() > wall_ms.saturating_add(self.drift_ms.saturating_mul(2))
            && !planted::active(Bug::ClockStaysAhead)
        {
            self.last = Hlc::at_ms(wall_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_rise_when_the_wall_clock_goes_back() {
        let mut clock = HybridClock::new(Hlc::default(), 500);
        let first = clock.tick(1000);
        let second = clock.tick(900);
        assert!(first < second);
        assert_eq!((first.ms(), second.ms()), (1000, 1000));
        assert_eq!(clock.tick(1001), Hlc::at_ms(1001));
    }

    #[test]
    fn a_write_ranks_above_what_was_observed() {
        let mut clock = HybridClock::new(Hlc::default(), 500);
        assert!(!clock.observe(Hlc::at_ms(1400), 1000));
        assert!(clock.tick(1000) > Hlc::at_ms(1400));
    }

    #[test]
    fn far_future_timestamp_does_not_advance_the_clock() {
        let mut clock = HybridClock::new(Hlc::at_ms(1000), 500);
        assert!(clock.observe(Hlc::at_ms(1501), 1000));
        assert_eq!(clock.last, Hlc::at_ms(1000));
        assert!(clock.observe(Hlc(u64::MAX), Hlc(u64::MAX).ms()) || clock.last.0 == u64::MAX);
    }

    #[test]
    fn a_restarted_clock_continues_from_its_last_timestamp() {
        let mut clock = HybridClock::new(Hlc::at_ms(5000), 500);
        assert!(clock.tick(4000) > Hlc::at_ms(5000));
    }

    #[test]
    fn clock_goes_back_with_a_corrected_wall_clock() {
        let mut clock = HybridClock::new(Hlc::default(), 500);
        let ahead = clock.tick(1_000_000);
        assert_eq!(clock.tick(2000).ms(), 2000);
        let mut restarted = HybridClock::new(ahead, 500);
        assert!(!restarted.observe(Hlc::at_ms(2400), 2000));
        assert_eq!(restarted.tick(2000), Hlc(Hlc::at_ms(2400).0 + 1));
    }
}
