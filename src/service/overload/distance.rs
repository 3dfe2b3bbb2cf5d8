//! Learns the round trip to the most distant node, which admission control must not mistake for queueing delay. Pure.
//!
//! Pings measure it. While requests wait, a longer round trip may be a new route, or the queue that those requests
//! cause in the network. So it is then accepted only *on trial*. That raises the *windows*, the limits on the bytes in
//! flight, which lengthens a queue but not a route:
//!
//! ```text
//!   known    measured   after the windows have grown
//!   1 ms     250 ms     250 ms: a longer route; it stays
//!   1 ms     250 ms     600 ms: a queue; back to 1 ms, and no trial for a while
//! ```
//!
//! Promises: a longer route is known within seconds, also under load. A queue adds to the distance at most once.

use std::time::Duration;

use tetrarch_runtime::Instant;
use tetrarch_runtime::planted::{self, Bug};

use super::limits::{DISTANCE_INTERVAL, DISTANCE_QUIET, DISTANCE_TRIAL_MIN, DISTANCE_TRIAL_PAUSE};

/// A round trip. While it is on trial, a queue may have lengthened it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Distance {
    pub(super) round_trip: Duration,
    pub(super) is_on_trial: bool,
}

/// The distance as far as it is known.
#[derive(Debug, Default)]
pub(super) struct DistanceEstimate {
    confirmed: Duration,
    on_trial: Option<Duration>,
    next_measurement: Instant,
    next_trial: Instant,
    /// Until then pings may have met the queue of requests that had to wait.
    loaded_until: Instant,
}

impl DistanceEstimate {
    /// Records that a request has to wait.
    pub(super) fn record_wait(&mut self, now: Instant) {
        self.loaded_until = now + DISTANCE_QUIET;
    }

    /// Returns the distance, and measures it if that is due.
    pub(super) fn get(&mut self, now: Instant, measure: impl FnOnce() -> Duration) -> Distance {
        if now >= self.next_measurement {
            self.next_measurement = now + DISTANCE_INTERVAL;
            self.record(now, measure());
        }
        Distance {
            round_trip: self.on_trial.unwrap_or(self.confirmed),
            is_on_trial: self.on_trial.is_some(),
        }
    }

    fn record(&mut self, now: Instant, measured: Duration) {
        if now >= self.loaded_until || measured <= self.confirmed {
            self.confirmed = measured;
            self.on_trial = None;
        } else if let Some(on_trial) = self.on_trial {
            if measured > on_trial + on_trial / 4 {
                self.on_trial = None;
                self.next_trial = now + DISTANCE_TRIAL_PAUSE;
            }
        } else if measured >= self.confirmed + DISTANCE_TRIAL_MIN
            && now >= self.next_trial
            && !planted::active(Bug::ReadsShareOneWindow)
        {
            self.on_trial = Some(measured);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the distance in each second under load, given the milliseconds that pings take at a known distance.
    fn under_load(ping_ms: impl Fn(u64) -> u64) -> Vec<u64> {
        let mut estimate = DistanceEstimate::default();
        let mut known_ms = 0;
        let second = |second| {
            let now = Instant::default() + Duration::from_secs(second);
            estimate.record_wait(now);
            let distance = estimate.get(now, || Duration::from_millis(ping_ms(known_ms)));
            known_ms = u64::try_from(distance.round_trip.as_millis()).unwrap();
            known_ms
        };
        (0..60).map(second).collect()
    }

    #[test]
    fn route_is_learned_under_load_and_a_queue_is_not() {
        assert_eq!(under_load(|_| 250), [250; 60]);
        assert_eq!(under_load(|_| 50), [0; 60]);
        let with_queue = under_load(|known_ms| 250 + 2 * known_ms);
        assert_eq!(with_queue.iter().max(), Some(&250));
        assert!(with_queue.iter().filter(|known_ms| **known_ms == 0).count() > 50);
    }
}
