//! What the client knows of the monotonic clocks of the nodes, in which it states the deadline of a batch.
//!
//! The summary of a batch shows the clock of the process that has executed it, as `PROCESS:MILLISECONDS`. That clock has
//! gone on while the response travelled, so the reading plus the time since its arrival is early rather than late.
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
}

/// The last reading of each process, oldest first.
#[derive(Debug, Default)]
pub(crate) struct NodeClocks(Mutex<VecDeque<Reading>>);

impl NodeClocks {
    /// Stores the `clock` of a summary. Returns whether the client had no recent reading of that process.
    pub(super) fn record(&self, clock: &str, now: Instant) -> bool {
        let Some((process, time)) = parse(clock) else { return false };
        let mut readings = self.0.lock();
        let position = readings.iter().position(|reading| reading.process == process);
        let earlier = position.and_then(|position| readings.remove(position));
        if readings.len() >= CLIENT_NODE_CLOCKS_MAX {
            readings.pop_front();
        }
        readings.push_back(Reading { process, time, received_at: now });
        earlier.is_none_or(|earlier| now.since(earlier.received_at) > CLIENT_NODE_CLOCK_FRESH)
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

    #[test]
    fn deadline_is_stated_in_each_clock_and_allows_for_drift() {
        let clocks = NodeClocks::default();
        assert_eq!(clocks.header(at(1)), NO_PROCESS);
        assert!(clocks.record("a:500", at(0)));
        assert!(!clocks.record("a:70000", at(5)));
        assert!(clocks.record("b:0", at(6)));
        assert!(!clocks.record("no clock", at(6)));
        assert_eq!(clocks.header(at(7)), "a:71998,b:999");
        assert!(clocks.record("b:0", at(100)));
    }

    #[test]
    fn oldest_readings_are_dropped() {
        let clocks = NodeClocks::default();
        for process in 0..=CLIENT_NODE_CLOCKS_MAX {
            clocks.record(&format!("{process:x}:0"), at(0));
        }
        let header = clocks.header(at(0));
        assert!(header.starts_with("1:0,"), "{header}");
        assert_eq!(header.split(',').count(), CLIENT_NODE_CLOCKS_MAX);
    }
}
