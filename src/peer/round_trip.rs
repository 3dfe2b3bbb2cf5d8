//! Measures the round-trip time of a connection with its pings. Pure.
//!
//! Promises: one ping is timed at a time, so a pause of either node spoils one sample, which the
//! median ignores. Relies on the other node to repeat the id of a ping in its reply.

use std::time::Duration;

use crate::limits::PEER_ROUND_TRIP_SAMPLES;
use tetrarch_runtime::Moment;

/// The id of a ping or a reply that is not timed.
pub(super) const UNTIMED: u64 = 0;

/// The id of the ping that is timed.
const TIMED: u64 = 1;

/// The latest round-trip times of a connection.
#[derive(Debug, Default)]
pub(super) struct RoundTrips {
    sent: Option<Moment>,
    samples: Vec<Duration>,
    median: Option<Duration>,
}

impl RoundTrips {
    /// Returns the id for a ping that is sent now.
    pub(super) const fn ping(&mut self, now: Moment) -> u64 {
        if self.sent.is_some() {
            return UNTIMED;
        }
        self.sent = Some(now);
        TIMED
    }

    /// Records the reply to a ping.
    pub(super) fn pong(&mut self, id: u64, now: Moment) {
        let Some(sent) = self.sent.take_if(|_| id == TIMED) else { return };
        if self.samples.len() == PEER_ROUND_TRIP_SAMPLES {
            self.samples.remove(0);
        }
        self.samples.push(now.since(sent));
        let mut sorted = self.samples.clone();
        sorted.sort_unstable();
        self.median = sorted.get((sorted.len() - 1) / 2).copied();
    }

    pub(super) fn shortest(&self) -> Option<Duration> {
        self.samples.iter().copied().min()
    }

    pub(super) const fn median(&self) -> Option<Duration> {
        self.median
    }
}
