//! The congestion window of a replication stream: how many bytes may wait for the subscriber's credit. Pure.
//!
//! Why it exists: a backlog of eventual writes would fill the buffers of a slow link, and all other messages between
//! the two nodes would wait behind it. So the window follows the delay, as in LEDBAT: it is what the link delivers in
//! twice its base delay plus [`STREAM_DELAY_TARGET`].
//!
//! To measure the base delay anew, all streams of a node let their messages drain at the same moments.

use std::collections::VecDeque;
use std::time::Duration;

use crate::stream::limits::{
    STREAM_BATCH_BYTES, STREAM_DELAY_TARGET, STREAM_DRAIN_EVERY, STREAM_WINDOW_BYTES_MIN,
};
use tetrarch_runtime::Instant;

/// The window of one stream.
#[derive(Debug)]
pub(super) struct SendWindow {
    /// Oldest first.
    in_flight: VecDeque<Sent>,
    sent: u64,
    credited: u64,
    limit: u64,
    /// What the subscriber allows.
    limit_max: u64,
    /// The shortest time until a credit since the last drain.
    base_delay: Duration,
    drains_at: Instant,
}

#[derive(Debug)]
struct Sent {
    at: Instant,
    /// The bytes of the stream up to the end of this message.
    end: u64,
    /// The bytes that were in flight with it.
    outstanding: u64,
}

impl SendWindow {
    pub(super) fn new(limit_max: u64) -> Self {
        let (in_flight, sent, credited, base_delay, drains_at) = Default::default();
        let limit = 2 * STREAM_BATCH_BYTES as u64;
        Self { in_flight, sent, credited, limit, limit_max, base_delay, drains_at }
    }

    /// Returns whether the subscriber has taken all that was sent.
    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns the bytes that wait for their credit.
    pub(super) const fn uncredited(&self) -> u64 {
        self.sent - self.credited
    }

    pub(super) fn has_space(&self, now: Instant) -> bool {
        self.is_empty() || self.uncredited() < self.limit_at(now).min(self.limit_max)
    }

    fn limit_at(&self, now: Instant) -> u64 {
        if now < self.drains_at { self.limit } else { STREAM_WINDOW_BYTES_MIN }
    }

    /// Returns the bytes of operations for one message. The one that measures the base delay is short.
    pub(super) fn batch_bytes(&self, now: Instant) -> usize {
        usize::try_from(self.limit_at(now) / 2).unwrap_or(usize::MAX).min(STREAM_BATCH_BYTES)
    }

    pub(super) fn record_sent(&mut self, now: Instant, bytes: u64) {
        if now >= self.drains_at {
            let period = u64::try_from(STREAM_DRAIN_EVERY.as_nanos()).unwrap_or(u64::MAX);
            self.drains_at = Instant((now.0 + 1).next_multiple_of(period));
            self.base_delay = Duration::MAX;
        }
        self.sent += bytes;
        self.in_flight.push_back(Sent {
            at: now,
            end: self.sent,
            outstanding: self.sent - self.credited,
        });
    }

    pub(super) fn record_credit(&mut self, now: Instant, bytes: u64) {
        self.credited = self.credited.saturating_add(bytes).min(self.sent);
        let taken = self.in_flight.partition_point(|sent| sent.end <= self.credited);
        for sent in self.in_flight.drain(..taken) {
            let delay = now.since(sent.at);
            self.base_delay = self.base_delay.min(delay);
            let allowed = 2 * self.base_delay + STREAM_DELAY_TARGET;
            let fitting =
                u128::from(sent.outstanding) * allowed.as_nanos() / delay.as_nanos().max(1);
            let fitting = u64::try_from(fitting).unwrap_or(u64::MAX).min(4 * sent.outstanding);
            // A stream that sends little learns nothing of what the link could carry.
            let least = if delay > allowed { STREAM_WINDOW_BYTES_MIN } else { self.limit };
            self.limit = fitting.max(least);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stream::limits::STREAM_WINDOW_BYTES;
    use crate::stream::rate_limit::time_of;

    #[test]
    fn backlog_uses_the_link_and_keeps_its_queue_short() {
        for (bytes_per_s, round_trip_ms) in
            [(375_000, 1), (375_000, 100), (5_000_000, 150), (100_000_000, 1)]
        {
            let round_trip = Duration::from_millis(round_trip_ms);
            let (mut window, mut credits) = (SendWindow::new(STREAM_WINDOW_BYTES), VecDeque::new());
            let (mut now, mut free_at, mut longest) = (Instant(0), Instant(0), Duration::ZERO);
            while now < Instant(0) + Duration::from_secs(100) {
                while window.has_space(now) {
                    let bytes = window.batch_bytes(now);
                    free_at = free_at.max(now) + time_of(bytes, bytes_per_s);
                    window.record_sent(now, bytes as u64);
                    credits.push_back((free_at + round_trip, bytes as u64));
                }
                if now > Instant(0) + Duration::from_secs(3) {
                    longest = longest.max(free_at.since(now));
                }
                let (at, bytes) = credits.pop_front().unwrap();
                now = at;
                window.record_credit(now, bytes);
            }
            assert!(window.credited > 95 * bytes_per_s, "{bytes_per_s}: {}", window.credited);
            assert!(longest < Duration::from_millis(400), "{bytes_per_s}: {longest:?}");
        }
    }
}
