//! What the client knows of the monotonic clocks of the nodes, in which it states the deadline of a batch.
//!
//! The summary of a batch shows the clock of the process that has executed it, as `PROCESS:MILLISECONDS`. That clock
//! has gone on while the response travelled, so the reading plus the time since its arrival is early rather than late.
//!
//! Promises: no deadline is later than the client's own timeout, unless the rates of the two clocks differ by more than
//! [`CLIENT_CLOCK_DRIFT_MAX`].

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;

use crate::limits::{CLIENT_CLOCK_DRIFT_MAX, CLIENT_NODE_CLOCK_FRESH, CLIENT_NODE_CLOCKS_MAX};
use tetrarch_runtime::Instant;

/// A deadline that names no process. A node refuses it, and shows its clock.
const NO_PROCESS: &str = "0:0";

#[derive(Debug)]
struct Reading {
    process: u64,
    time: Duration,
    received_at: Instant,
    /// Since when the client has had a recent reading of the process.
    fresh_since: Instant,
}

/// When a batch began, and when its last request was sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchTimes {
    pub(super) began: Instant,
    pub(super) sent_at: Instant,
}

/// The last reading of each process, oldest first.
#[derive(Debug, Default)]
pub(crate) struct NodeClocks(Mutex<VecDeque<Reading>>);

impl NodeClocks {
    /// Stores the `clock` of a summary. Returns whether its request was sent without a recent reading of that process,
    /// which happens at most once for each process and batch.
    pub(super) fn record(&self, clock: &str, times: BatchTimes, now: Instant) -> bool {
        let Some((process, time)) = parse(clock) else { return false };
        let mut readings = self.0.lock();
        let position = readings.iter().position(|reading| reading.process == process);
        let earlier = position.and_then(|position| readings.remove(position));
        if readings.len() >= CLIENT_NODE_CLOCKS_MAX {
            readings.pop_front();
        }
        let is_recent =
            |earlier: &Reading| times.began.since(earlier.received_at) <= CLIENT_NODE_CLOCK_FRESH;
        let fresh_since = earlier.filter(is_recent).map_or(now, |earlier| earlier.fresh_since);
        readings.push_back(Reading { process, time, received_at: now, fresh_since });
        fresh_since > times.sent_at
    }

    /// Returns the value of `KV-Batch-Deadline` for a request that must have no effect after this instant.
    pub(super) fn header(&self, deadline: Instant) -> String {
        let mut times = Vec::new();
        for reading in self.0.lock().iter() {
            let ahead = deadline.since(reading.received_at).mul_f64(1.0 - CLIENT_CLOCK_DRIFT_MAX);
            times.push(format!("{:x}:{}", reading.process, (reading.time + ahead).as_millis()));
        }
        if times.is_empty() { NO_PROCESS.to_owned() } else { times.join(",") }
    }
}

fn parse(clock: &str) -> Option<(u64, Duration)> {
    let (process, ms) = clock.split_once(':')?;
    Some((u64::from_str_radix(process, 16).ok()?, Duration::from_millis(ms.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(0) + Duration::from_secs(seconds)
    }

    fn sent(began: u64, sent_at: u64) -> BatchTimes {
        BatchTimes { began: at(began), sent_at: at(sent_at) }
    }

    #[test]
    fn deadline_is_stated_in_each_clock_and_allows_for_drift() {
        let clocks = NodeClocks::default();
        assert_eq!(clocks.header(at(1)), NO_PROCESS);
        for (clock, seconds) in [("a:500", 0), ("a:70000", 5), ("b:0", 6), ("no clock", 6)] {
            clocks.record(clock, sent(0, 0), at(seconds));
        }
        assert_eq!(clocks.header(at(7)), "a:71998,b:999");
    }

    #[test]
    fn a_batch_lacks_the_clock_of_a_process_at_most_once() {
        let clocks = NodeClocks::default();
        assert!(clocks.record("a:0", sent(0, 0), at(1)));
        assert!(clocks.record("a:0", sent(0, 0), at(2)), "a concurrent batch");
        assert!(!clocks.record("a:0", sent(0, 2), at(50)), "a slow retry");
        assert!(clocks.record("a:0", sent(100, 100), at(101)), "after a pause");
    }

    #[test]
    fn oldest_readings_are_dropped() {
        let clocks = NodeClocks::default();
        for process in 0..=CLIENT_NODE_CLOCKS_MAX {
            clocks.record(&format!("{process:x}:0"), sent(0, 0), at(0));
        }
        let header = clocks.header(at(0));
        assert!(header.starts_with("1:0,"), "{header}");
        assert_eq!(header.split(',').count(), CLIENT_NODE_CLOCKS_MAX);
    }
}
