//! The lease checkpoints of a group, at its leader: from when each lease counts, and which to add or remove.
//!
//! A lease stores only the log index of its newest renewal, so a new leader could not tell how old it is. A *lease
//! checkpoint* is a stored pair of a log index and a time of the group's lease clock. A lease counts from the first
//! checkpoint at or after its renewal, so one checkpoint serves many leases:
//!
//! ```text
//! checkpoint          leases renewed at
//! (index 20, 80 s)    -                   unused: it can be removed
//! (index 40, 100 s)   38 and 40           both count from 100 s
//! -                   45                  missing: one for index 45 is to be added
//! ```
//!
//! Invariants: a new checkpoint has a time at which its entry was already applied. A checkpoint is reported as unused
//! only when no lease counts from it. Unused ones are removed, so there are at most about as many checkpoints as
//! leases.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use crate::maintenance::limits::LEASE_CHECKPOINTS_FORGET_MAX;
use tetrarch_model::ClockRecord;
use tetrarch_model::lease_clock::stated_start_ms;
use tetrarch_runtime::{CollectBTree, Instant};

/// The stored checkpoints, and the renewals from which the leases count.
#[derive(Debug, Default)]
pub struct LeaseCheckpoints {
    /// The time of each checkpoint in milliseconds, by its log index.
    stored: BTreeMap<u64, u64>,
    /// For the log index of each renewal: when it counts as applied, and the number of its leases.
    renewals: BTreeMap<u64, (Instant, usize)>,
    unused: BTreeSet<u64>,
}

impl LeaseCheckpoints {
    /// Creates the state of these stored checkpoints, without any lease.
    pub fn of(stored: BTreeMap<u64, u64>) -> Self {
        Self { unused: stored.keys().copied().collect_btree(), stored, renewals: BTreeMap::new() }
    }

    /// Adds a lease that is seen at `time`, and returns the time from which it counts.
    pub fn add(&mut self, renewed: u64, time: Instant) -> Instant {
        if let Some(start_ms) = stated_start_ms(renewed) {
            return Instant::default() + Duration::from_millis(start_ms);
        }
        let mut start = time;
        if let Some((index, time_ms)) = self.stored.range(renewed..).next() {
            self.unused.remove(index);
            start = Instant::default() + Duration::from_millis(*time_ms);
        }
        self.renewals.entry(renewed).or_insert((start, 0)).1 += 1;
        start
    }

    /// Removes a lease that was added with this renewal.
    pub fn remove(&mut self, renewed: u64) {
        let Some((_, leases)) = self.renewals.get_mut(&renewed) else { return };
        *leases -= 1;
        if *leases == 0 {
            self.renewals.remove(&renewed);
            self.note_if_unused(renewed);
        }
    }

    /// Notes the first checkpoint at or after an index as unused, if no lease counts from it.
    fn note_if_unused(&mut self, index: u64) {
        let Some((&mark, _)) = self.stored.range(index..).next() else { return };
        let before = self.stored.range(..mark).next_back();
        let after = before.map_or(Bound::Unbounded, |(before, _)| Bound::Excluded(*before));
        if self.renewals.range((after, Bound::Included(mark))).next().is_none() {
            self.unused.insert(mark);
        }
    }

    /// Returns the checkpoint for the leases that have none, with its time rounded up.
    pub fn missing(&self) -> Option<(u64, u64)> {
        let (&newest, (start, _)) = self.renewals.last_key_value()?;
        let is_marked = self.stored.range(newest..).next().is_some();
        (!is_marked).then(|| (newest, start.0.div_ceil(NANOS_PER_MS)))
    }

    /// Returns as many unused checkpoints as one record removes.
    pub fn unused(&self) -> Vec<u64> {
        self.unused.iter().take(LEASE_CHECKPOINTS_FORGET_MAX).copied().collect()
    }

    /// Makes the changes of a record that the group has stored.
    pub fn apply(&mut self, record: &ClockRecord) {
        for index in &record.unused_checkpoints {
            self.stored.remove(index);
            self.unused.remove(index);
        }
        if let Some((index, time_ms)) = record.mark {
            self.stored.insert(index, time_ms);
            self.note_if_unused(index);
        }
    }
}

/// The nanoseconds of an [`Instant`] in a millisecond.
pub const NANOS_PER_MS: u64 = 1_000_000;
