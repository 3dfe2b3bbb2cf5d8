//! Computes the least and the most time that a written value with a TTL or a lease can have left.
//!
//! The lower bound is exact: a TTL runs at the earliest from the invocation of its write or renewal. The upper bound
//! allows for the *lease clock*, by which a Raft group counts TTLs. Only a leader advances it, in steps of one
//! *interval*. The test does not see when a group had a leader, so the clock may have stood still during each fault,
//! shortly after it, while any request was slow, and while the clients paused, when no request would have shown an
//! overloaded machine.

use super::span::{MILLISECOND, SECOND, Span, acknowledged, intersection, merged};
use super::writes::Version;
use crate::history::faults::{CLIENT_PAUSE, Outcome, is_fault, windows};
use crate::history::{History, Operation};

/// How much a reported time left may be too high.
const ESTIMATE_ERROR: u64 = 500 * MILLISECOND;
/// How much a reported time left may be too low, since it is rounded to milliseconds.
const ROUNDING: u64 = 5 * MILLISECOND;
/// The least time that a restore or a rollback gives to a key.
pub(super) const COPIED_TTL_MIN: u64 = SECOND;
/// How long after a fault its groups may still change their leaders.
const AFTERMATH: u64 = 5 * SECOND;
/// A request that takes longer may have waited for a leader.
const SLOW_REQUEST: u64 = SECOND;
/// The intervals of the lease clock that a TTL may gain without a fault: one at its start, and two if a leader hands
/// its group over.
const INTERVALS_WITHOUT_FAULT: u64 = 3;
/// The intervals that it may gain with each fault: the leader is replaced, and later returns.
const INTERVALS_PER_FAULT: u64 = 3;

/// The times at which lease clocks may have stood still.
#[derive(Debug)]
pub(super) struct LeaseClocks {
    faults: Vec<Span>,
    stopped: Vec<Span>,
}

/// The range of a reported time left.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) least: u64,
    pub(super) most: u64,
}

impl Bounds {
    /// Returns the kind of the anomaly, if a reported time is outside of the bounds.
    pub(super) fn violation(self, left: u64) -> Option<&'static str> {
        if left + ROUNDING < self.least {
            Some("ttl-too-short")
        } else if left > self.most {
            Some("ttl-too-long")
        } else {
            None
        }
    }
}

impl std::fmt::Display for Bounds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} to {} ms", self.least / MILLISECOND, self.most / MILLISECOND)
    }
}

impl LeaseClocks {
    pub(super) fn of(history: &History, operations: &[Operation<'_>]) -> Self {
        let mut faults = Vec::new();
        let mut pauses = Vec::new();
        for window in windows(history) {
            if window.name == CLIENT_PAUSE {
                pauses.push(Span { from: window.begin, until: window.end });
            }
            // Wall clocks have no effect on lease clocks.
            if is_fault(&window.name)
                && window.name != "clock"
                && window.outcome != Outcome::Skipped
            {
                let from = window.attempted.unwrap_or(window.begin);
                faults.push(Span { from, until: window.end + AFTERMATH });
            }
        }
        let requests = operations.iter().filter(|operation| !is_command(operation));
        let slow = requests.map(Span::of).filter(|span| span.length() > SLOW_REQUEST);
        let stopped = merged(slow.chain(pauses).chain(faults.iter().copied()).collect());
        Self { faults, stopped }
    }

    /// Returns the bounds for a version at some time within a window; `None` if it has no TTL.
    pub(super) fn bounds(&self, version: &Version<'_>, window: Span) -> Option<Bounds> {
        let least = version.earliest_deadline(window.from)?.saturating_sub(window.until);
        let most = self.latest_deadline(version, window)?.saturating_sub(window.from);
        let most = most.max(COPIED_TTL_MIN).min(version.ttl?);
        Some(Bounds { least, most: most + ESTIMATE_ERROR })
    }

    /// Returns the latest deadline that a version can have had within a window; `None` if it has no TTL.
    pub(super) fn latest_deadline(&self, version: &Version<'_>, window: Span) -> Option<u64> {
        let ttl = version.ttl?;
        let interval = SECOND.max(ttl / 20);
        let start = version.starts.iter().rfind(|start| start.invoke.time <= window.until)?;
        let running = Span { from: start.invoke.time, until: window.until };
        let faults = self.faults.iter().filter_map(|fault| fault.overlap(running)).count() as u64;
        let stopped: u64 =
            intersection(&[running], &self.stopped).into_iter().map(Span::length).sum();
        let gained = interval * (INTERVALS_WITHOUT_FAULT + INTERVALS_PER_FAULT * faults);
        let mut deadline = acknowledged(start).saturating_add(ttl + stopped + gained);
        // A rollback reads the time left, and starts it again with its write.
        for rollback in version.rollbacks.iter().filter(|back| back.invoke.time > running.from) {
            let took = acknowledged(rollback) - rollback.invoke.time;
            deadline = deadline.saturating_add(took).saturating_add(COPIED_TTL_MIN + interval);
        }
        Some(deadline)
    }
}

/// Returns whether an operation runs `tetrarch backup`, which may be slow although every group has a leader.
fn is_command(operation: &Operation<'_>) -> bool {
    ["list", "restore"].contains(&operation.invoke.f.as_str())
}
