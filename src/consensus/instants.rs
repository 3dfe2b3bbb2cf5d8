//! Converts openraft's instants into moments of the node's clock.
//!
//! Why it exists: openraft reports when a quorum last confirmed a leader as an instant of tokio's
//! clock, which stands still while the machine is suspended. After a suspension, a leader would
//! take an old confirmation for a recent one.
//!
//! Promises: the moment returned for an instant is never later than that instant. It is exact
//! unless the machine was suspended between the instant and the reading before it; after a
//! suspension it is exact again with the next reading. Relies on `reads::commit_reports` for
//! regular readings.

use std::collections::VecDeque;

use openraft::Instant as _;
use parking_lot::Mutex;

use super::raft::types::Instant;
use crate::limits::CLOCK_READINGS_MAX;
use tetrarch_runtime::{Clock, Moment};

/// Simultaneous readings of both clocks, the newest last.
#[derive(Debug, Default)]
pub struct Instants(Mutex<VecDeque<(Moment, Instant)>>);

impl Instants {
    /// Reads both clocks.
    pub fn read(&self, clock: &dyn Clock) {
        // The order matters: time that passes between the two readings makes moments earlier, never
        // later.
        let moment = clock.now();
        self.note(moment, Instant::now());
    }

    fn note(&self, moment: Moment, instant: Instant) {
        let mut readings = self.0.lock();
        if readings.len() == CLOCK_READINGS_MAX {
            readings.pop_front();
        }
        readings.push_back((moment, instant));
    }

    /// Returns a moment that was no later than the instant; `None` when the instant is older than
    /// all readings.
    pub fn moment(&self, instant: Instant) -> Option<Moment> {
        let readings = self.0.lock();
        let (moment, read) = readings.iter().rev().find(|(_, read)| *read <= instant)?;
        Some(*moment + (instant - *read))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn instant_before_suspension_is_old() {
        let (instants, begin) = (Instants::default(), Instant::now());
        let (at, tick) = (|s| Moment(0) + Duration::from_secs(s), Duration::from_secs(1));
        instants.note(at(100), begin + tick);
        assert_eq!(instants.moment(begin), None, "older than all readings");
        assert_eq!(instants.moment(begin + tick * 3), Some(at(102)));
        // The machine was suspended for a minute, which tokio's clock did not count.
        instants.note(at(164), begin + tick * 5);
        assert_eq!(instants.moment(begin + tick * 3), Some(at(102)), "before it");
        assert_eq!(instants.moment(begin + tick * 6), Some(at(165)), "after it");
    }

    #[test]
    fn readings_are_bounded() {
        let (instants, begin) = (Instants::default(), Instant::now());
        for i in 0..=u64::try_from(CLOCK_READINGS_MAX).unwrap() {
            instants.note(Moment(i), begin + Duration::from_nanos(i));
        }
        assert_eq!(instants.moment(begin), None);
        assert_eq!(instants.moment(begin + Duration::from_nanos(1)), Some(Moment(1)));
    }
}
