//! Finds the keys that expire while the [pass through the TTL index](super::ttl_sweep) works off a backlog.
//!
//! Why it exists: reading an entry is much cheaper than expiring its key. So a second read position can stay at the
//! present, and let a few keys of each TTL overtake the backlog. TTLs with the same binary logarithm are one *class*.
//!
//! Promises: a key overtakes unless [`TTL_OVERTAKING_MAX`] later keys of its class are found before the next steps, or
//! its part of the index is skipped. Relies on the pass for all other keys: nothing here is retried.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::limits::{
    MAINTENANCE_TICK, TTL_OVERTAKING_LAG_MAX_MS, TTL_OVERTAKING_MAX, TTL_OVERTAKING_SKIP_MS,
};
use super::ttl_sweep::TtlPage;
use tetrarch_model::ttl_index::TtlEntry;

/// The second read position, and the expired keys that it has found. Times are those of the lease clock.
#[derive(Debug, Default)]
pub(super) struct Overtaking {
    /// Where the next read begins.
    position: TtlEntry,
    /// The range that is being read.
    reading: Option<Range<TtlEntry>>,
    /// The latest expired keys of each class.
    classes: BTreeMap<u32, BTreeSet<TtlEntry>>,
}

impl Overtaking {
    /// Reads the entries from a position on again.
    pub(super) fn rewind(&mut self, to: TtlEntry) {
        self.position = self.position.min(to);
    }

    /// Returns the range to read now, ahead of the position of the pass.
    pub(super) fn next_read(&mut self, pass: TtlEntry, now_ms: u64) -> Option<Range<TtlEntry>> {
        self.position = self.position.max(pass);
        let unread_ms = now_ms.saturating_sub(self.position.deadline_ms);
        if self.reading.is_some() || u128::from(unread_ms) < MAINTENANCE_TICK.as_millis() {
            return None;
        }
        let range = self.position..TtlEntry::first_at(now_ms + 1);
        self.position = range.end;
        self.reading = Some(range.clone());
        Some(range)
    }

    /// Takes the result of a read, if that was of this position; `None` if it has failed.
    pub(super) fn read_finished(&mut self, range: &Range<TtlEntry>, page: Option<TtlPage>) {
        if self.reading.take_if(|reading| reading == range).is_none() {
            return;
        }
        let Some(page) = page else { return self.rewind(range.start) };
        if let Some(mut next) = page.next(range) {
            // Otherwise the time to read a burst would delay the keys after it.
            if range.end.deadline_ms - range.start.deadline_ms > TTL_OVERTAKING_LAG_MAX_MS {
                let skipped_to = range.start.deadline_ms + TTL_OVERTAKING_SKIP_MS;
                next = next.max(TtlEntry::first_at(skipped_to));
            }
            self.rewind(next);
        }
        for entry in page.entries {
            let class = self.classes.entry(entry.ttl_ms.max(1).ilog2()).or_default();
            class.insert(entry);
            if class.len() > TTL_OVERTAKING_MAX {
                class.pop_first();
            }
        }
    }

    /// Takes up to `max` keys, one of each class in turn.
    pub(super) fn take(&mut self, max: usize) -> Vec<TtlEntry> {
        let mut taken = Vec::new();
        while taken.len() < max && !self.classes.is_empty() {
            let classes = self.classes.values_mut().take(max - taken.len());
            taken.extend(classes.filter_map(BTreeSet::pop_last));
            self.classes.retain(|_, class| !class.is_empty());
        }
        taken
    }
}
