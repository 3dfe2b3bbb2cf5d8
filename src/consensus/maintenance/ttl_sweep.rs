//! The leader's pass through the TTL index of a group: what to read next, and which keys have expired.
//!
//! The pass keeps its position, because removed rows slow down a scan until they are compacted. It goes back only
//! for keys that were indexed behind it, and for those whose expiry has failed or was postponed.
//!
//! Promises: it holds at most [`TTL_READ_AHEAD_MAX`] entries. Every entry of the index is returned after its
//! deadline, and again until it is gone. Relies on: [`TtlSweep::rewind`] after entries were added.

use std::collections::BTreeSet;
use std::ops::Range;

use super::limits::{TTL_EXPIRE_MAX, TTL_READ_AHEAD_MAX, TTL_READ_AHEAD_MS, TTL_RETRY_MS};
use tetrarch_model::LeaseId;
use tetrarch_model::ttl_index::TtlEntry;

/// The first entries of a range of the index.
#[derive(Clone, Debug, Default)]
pub struct TtlPage {
    /// The entries, in their order.
    pub entries: Vec<TtlEntry>,
    /// Whether more may follow in the range.
    pub more: bool,
}

/// The state of the pass. All times are those of the lease clock, in milliseconds.
#[derive(Debug, Default)]
pub struct TtlSweep {
    /// Where the next read begins.
    position: TtlEntry,
    /// The range that is being read.
    reading: Option<Range<TtlEntry>>,
    /// Entries that were read, and not yet proposed.
    read: BTreeSet<TtlEntry>,
    /// The first entry of the step in flight.
    proposed: Option<TtlEntry>,
    /// When to go back for entries that a step has left, and to where.
    retry: Option<(u64, TtlEntry)>,
    /// How overdue the last key of the newest step was, unless the pass has caught up since.
    lag_ms: u64,
}

impl TtlSweep {
    /// Makes the pass read the entries from a position on again.
    pub fn rewind(&mut self, to: TtlEntry) {
        self.position = self.position.min(to);
    }

    /// Returns the range to read now. The next one waits for [`Self::read_finished`].
    pub fn next_read(&mut self, now_ms: u64) -> Option<Range<TtlEntry>> {
        if let Some((_, to)) = self.retry.take_if(|(due_ms, _)| *due_ms <= now_ms) {
            self.rewind(to);
        }
        let is_needed = self.reading.is_none()
            && self.position.deadline_ms <= now_ms
            && self.read.range(..self.position).nth(TTL_EXPIRE_MAX - 1).is_none();
        is_needed.then(|| {
            let end = TtlEntry::first_at(now_ms + TTL_READ_AHEAD_MS);
            self.reading.insert(std::mem::replace(&mut self.position, end)..end).clone()
        })
    }

    /// Takes the result of a read; `None` if it has failed.
    pub fn read_finished(&mut self, range: &Range<TtlEntry>, page: Option<TtlPage>) {
        if self.reading.take_if(|reading| reading == range).is_none() {
            return;
        }
        let Some(TtlPage { entries, more }) = page else { return self.rewind(range.start) };
        if more {
            let after =
                |last: &TtlEntry| TtlEntry { id: LeaseId(last.id.0.saturating_add(1)), ..*last };
            self.rewind(entries.last().map_or(range.start, after));
        }
        self.read.extend(entries);
        if let Some(&surplus) = self.read.iter().nth(TTL_READ_AHEAD_MAX) {
            drop(self.read.split_off(&surplus));
            self.rewind(surplus);
        }
    }

    /// Returns the expired keys for one step, each as its lease with the renewal from which it counts.
    pub fn take_expired(&mut self, now_ms: u64) -> Vec<(LeaseId, u64)> {
        let due = self.read.range(..TtlEntry::first_at(now_ms + 1)).copied();
        let due: Vec<TtlEntry> = due.take(TTL_EXPIRE_MAX).collect();
        self.read.retain(|entry| Some(entry) > due.last());
        self.proposed = due.first().copied();
        if let Some(last) = due.last() {
            self.lag_ms = now_ms - last.deadline_ms;
        } else if self.reading.is_none() && self.position.deadline_ms > now_ms {
            self.lag_ms = 0;
        }
        due.iter().map(|entry| (entry.id, entry.renewed())).collect()
    }

    /// Returns how far the pass is behind.
    pub fn lag_ms(&self) -> u64 {
        self.lag_ms
    }

    /// Notes what has become of the keys of the step in flight.
    pub fn step_finished(&mut self, now_ms: u64, result: StepResult) {
        let Some(first) = self.proposed.take() else { return };
        match result {
            StepResult::AllExpired => {}
            StepResult::Unfinished => self.rewind(first),
            StepResult::SomeLeft => {
                let (_, to) = self.retry.get_or_insert((now_ms + TTL_RETRY_MS, first));
                *to = first.min(*to);
            }
        }
    }
}

/// What has become of the keys of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepResult {
    /// All are gone.
    AllExpired,
    /// Some were written meanwhile, or wait for a transaction.
    SomeLeft,
    /// The step has failed, or did not get to all of them.
    Unfinished,
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_runtime::Rng;

    /// Reads fail or are short, steps fail or leave keys, and keys are indexed behind the pass during a read.
    #[test]
    fn every_entry_expires_and_none_early() {
        let rng = Rng::seeded(1);
        let (mut sweep, mut index) = (TtlSweep::default(), BTreeSet::<TtlEntry>::new());
        let (mut ids, mut most_read) = (0.., 0);
        for now_ms in (1_000..60_000).step_by(100) {
            let has_fault = || now_ms < 50_000 && rng.below(4) == 0;
            let read = sweep.next_read(now_ms).map(|range| {
                let limit = if has_fault() { 3 } else { TTL_EXPIRE_MAX };
                let entries: Vec<_> = index.range(range.clone()).take(limit).copied().collect();
                (range, TtlPage { more: entries.len() == limit, entries })
            });
            let new = if now_ms == 5_000 { 10_000 } else { usize::from(has_fault()) };
            for id in ids.by_ref().take(new).map(LeaseId) {
                let entry =
                    TtlEntry { deadline_ms: now_ms + rng.below(2_000) - 500, id, ttl_ms: 0 };
                index.insert(entry);
                sweep.rewind(entry);
            }
            if let Some((range, page)) = read {
                sweep.read_finished(&range, (!has_fault()).then_some(page));
            }
            most_read = most_read.max(sweep.read.len());
            let (mut expired, mut result) = (sweep.take_expired(now_ms), StepResult::AllExpired);
            if has_fault() {
                expired.retain(|_| rng.below(2) == 0);
                result = if has_fault() { StepResult::Unfinished } else { StepResult::SomeLeft };
            }
            for (id, renewed) in expired {
                let deadline_ms = tetrarch_model::lease_clock::stated_start_ms(renewed).unwrap();
                assert!(deadline_ms <= now_ms, "{id} expires early");
                index.remove(&TtlEntry { deadline_ms, id, ttl_ms: 0 });
            }
            sweep.step_finished(now_ms, result);
        }
        assert_eq!((index, sweep.lag_ms()), (BTreeSet::new(), 0));
        assert!((TTL_EXPIRE_MAX..=TTL_READ_AHEAD_MAX).contains(&most_read), "{most_read}");
    }
}
