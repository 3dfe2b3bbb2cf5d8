//! Computes the maximum staleness of a local read.
//!
//! A replica requests from the leader's node the commit index and how long ago a quorum last
//! confirmed that leader. If the reply to a request sent at `t0` says "committed `c`, confirmed `a`
//! ago", then everything committed anywhere before `t0 - a` is at or below `c`: a newer leader
//! could not have existed then. Once this replica has applied `c`, a read here is no older than
//! `now - (t0 - a)`.
//!
//! Promises: the bound holds; it assumes only that the clocks of two nodes run at the same rate.
//! Relies on: `commit_reports`, which sends the requests, and `confirmations`.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;

use crate::limits::COMMIT_REPORTS_KEPT_MAX;
use tetrarch_runtime::clock::Instant;
use tetrarch_runtime::planted::{self, Bug};

/// The commit reports of one replica, and the staleness that follows from them.
#[derive(Debug, Default)]
pub struct StalenessTracker {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    confirmed: Option<Instant>,
    pending: VecDeque<(u64, Instant)>,
}

impl StalenessTracker {
    /// Records a commit report: everything committed before `instant` is at or below `committed`.
    pub fn record_report(&self, committed: u64, instant: Instant) {
        let mut inner = self.inner.lock();
        if inner.pending.len() == COMMIT_REPORTS_KEPT_MAX {
            // A replica that cannot keep up keeps the oldest report: it will reach that index
            // first.
            inner.pending.pop_back();
        }
        inner.pending.push_back((committed, instant));
    }

    /// Returns when a quorum last confirmed a leader, as far as this replica knows.
    pub fn newest(&self) -> Option<Instant> {
        let inner = self.inner.lock();
        inner.pending.iter().map(|(_, instant)| *instant).chain(inner.confirmed).max()
    }

    /// Returns the time of the oldest report that the replica has not reached.
    pub fn oldest_unapplied(&self) -> Option<Instant> {
        self.inner.lock().pending.front().map(|(_, instant)| *instant)
    }

    /// Returns the maximum staleness of a read that reflects `applied`; `None` when it is not
    /// known.
    pub fn age(&self, applied: Option<u64>, now: Instant) -> Option<Duration> {
        let mut inner = self.inner.lock();
        while let Some((committed, instant)) = inner.pending.front().copied() {
            if applied.is_none_or(|applied| applied < committed) {
                break;
            }
            inner.confirmed = inner.confirmed.max(Some(instant));
            inner.pending.pop_front();
        }
        let age = inner.confirmed.map(|instant| now.since(instant));
        if planted::active(Bug::AgeUnderstated) { age.map(|age| age / 16) } else { age }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn staleness_is_unbounded_without_report() {
        assert_eq!(StalenessTracker::default().age(Some(5), at(9)), None);
    }

    #[test]
    fn commit_report_counts_once_applied() {
        let staleness = StalenessTracker::default();
        staleness.record_report(10, at(1));
        staleness.record_report(20, at(2));
        assert_eq!(staleness.age(Some(9), at(5)), None);
        assert_eq!(staleness.age(Some(10), at(5)), Some(Duration::from_secs(4)));
        assert_eq!(staleness.age(Some(10), at(6)), Some(Duration::from_secs(5)));
        assert_eq!(staleness.age(Some(25), at(6)), Some(Duration::from_secs(4)));
    }

    #[test]
    fn lagging_replica_keeps_nearest_report() {
        let staleness = StalenessTracker::default();
        for i in 0..100 {
            staleness.record_report(10 + i, at(i));
        }
        assert_eq!(staleness.age(Some(10), at(200)), Some(Duration::from_secs(200)));
    }
}
