//! Measures the round-trip time of a connection with its pings. Pure.
//!
//! Promises: one ping is timed at a time, so a pause of either node spoils one sample, which the
//! median ignores. Relies on the other node to repeat the id of a ping in its reply.

use std::time::Duration;

use crate::limits::{PEER_LAG_IGNORED, PEER_LAG_TICKS, PEER_ROUND_TRIP_SAMPLES};
use tetrarch_runtime::Instant;

/// The id of a ping or a reply that is not timed.
pub(super) const UNTIMED: u64 = 0;

/// The id of the ping that is timed.
const TIMED: u64 = 1;

/// The latest round-trip times of a connection.
#[derive(Debug, Default)]
pub(super) struct RoundTrips {
    sent: Option<Instant>,
    samples: Vec<Duration>,
    median: Option<Duration>,
}

impl RoundTrips {
    /// Returns the id for a ping that is sent now.
    pub(super) const fn ping(&mut self, now: Instant) -> u64 {
        if self.sent.is_some() {
            return UNTIMED;
        }
        self.sent = Some(now);
        TIMED
    }

    /// Records the reply to a ping.
    pub(super) fn pong(&mut self, id: u64, now: Instant) {
        let Some(sent) = self.sent.take_if(|_| id == TIMED) else { return };
        if self.samples.len() == PEER_ROUND_TRIP_SAMPLES {
            self.samples.remove(0);
        }
        self.samples.push(now.since(sent));
        let mut sorted = self.samples.clone();
        sorted.sort_unstable();
        self.median = sorted.get((sorted.len() - 1) / 2).copied();
    }

    /// Returns the shortest and the longest time, once there are enough samples to show how they vary.
    pub(super) fn range(&self) -> Option<(Duration, Duration)> {
        let samples = self.samples.get(..PEER_ROUND_TRIP_SAMPLES)?;
        Some((*samples.iter().min()?, *samples.iter().max()?))
    }

    pub(super) const fn median(&self) -> Option<Duration> {
        self.median
    }
}

/// The longest recent wait of this node's tasks for a processor. Pings wait too, which is no distance.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SchedulingLag(Duration);

impl SchedulingLag {
    /// Records how late a tick of a timer was handled.
    pub(super) fn record(&mut self, late: Duration) {
        self.0 = late.saturating_sub(PEER_LAG_IGNORED).max(self.0 - self.0 / PEER_LAG_TICKS);
    }

    /// Returns the shortest round trip to a node. It grows from zero, and only by what load cannot explain. A ping
    /// and its reply each wait to be written and to be read. The lag of the other node shows only in the jitter.
    pub(super) fn shortest(
        self,
        before: Option<Duration>,
        (least, most): (Duration, Duration),
    ) -> Duration {
        let waited = most.saturating_sub(least).max(4 * self.0);
        before.unwrap_or_default().clamp(least.saturating_sub(waited), least)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_makes_no_node_distant_but_a_longer_route_does() {
        let (ms, mut lag) = (Duration::from_millis, SchedulingLag::default());
        let steady = |time| (ms(time), ms(time));
        lag.record(PEER_LAG_IGNORED);
        assert_eq!(lag.shortest(Some(ms(1)), steady(6)), ms(6));
        lag.record(PEER_LAG_IGNORED + ms(5));
        assert_eq!(lag.shortest(Some(ms(1)), steady(20)), ms(1));
        assert_eq!(lag.shortest(Some(ms(1)), steady(80)), ms(60));
        assert_eq!(lag.shortest(Some(ms(80)), steady(9)), ms(9));
        assert_eq!(lag.shortest(None, steady(9)), ms(0));
        (0..4 * PEER_LAG_TICKS).for_each(|_| lag.record(Duration::ZERO));
        assert!(lag.shortest(Some(ms(1)), steady(20)) > ms(19));
    }

    #[test]
    fn busy_peer_is_not_distant_for_an_idle_node() {
        let ms = Duration::from_millis;
        let estimate = |before, times: &[u64]| {
            let mut trips = RoundTrips::default();
            for time in times {
                let id = trips.ping(Instant(0));
                trips.pong(id, Instant(0) + ms(*time));
            }
            trips.range().map(|range| SchedulingLag::default().shortest(before, range))
        };
        assert_eq!(estimate(None, &[30]), None);
        assert_eq!(estimate(Some(ms(1)), &[30, 8, 12, 21, 9]), Some(ms(1)));
        assert_eq!(estimate(None, &[31, 30, 32, 30, 31]), Some(ms(28)));
        assert_eq!(estimate(Some(ms(30)), &[31, 30, 90, 45, 31]), Some(ms(30)));
    }
}
