//! The leader's pass through the TTL index of a group: what to read next, and which keys have expired.
//!
//! The pass keeps its position, because removed rows slow down a scan until they are compacted. It goes back only
//! for keys that were indexed behind it, and for those whose expiry has failed or was postponed. While it is behind,
//! half of each step is for keys that expire meanwhile, which `ttl_overtaking` finds.
//!
//! Promises: the pass holds at most [`TTL_READ_AHEAD_MAX`] entries. Every entry of the index is returned after
//! its deadline, and again until it is gone. Relies on: [`TtlSweep::rewind`] after entries were added.

use std::collections::BTreeSet;
use std::ops::Range;

use super::limits::{
    TTL_BACKLOG_LAG_MS, TTL_EXPIRE_MAX, TTL_READ_AHEAD_MAX, TTL_READ_AHEAD_MS, TTL_RETRY_MS,
};
use super::ttl_overtaking::Overtaking;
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

impl TtlPage {
    /// Returns where the rest of the range begins, if there may be one.
    pub(super) fn next(&self, range: &Range<TtlEntry>) -> Option<TtlEntry> {
        let after =
            |last: &TtlEntry| TtlEntry { id: LeaseId(last.id.0.saturating_add(1)), ..*last };
        self.more.then(|| self.entries.last().map_or(range.start, after))
    }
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
    /// The entries of the step in flight.
    proposed: Vec<TtlEntry>,
    /// When to go back for entries that a step has left, and to where.
    retry: Option<(u64, TtlEntry)>,
    /// How overdue the last key of the newest step was, unless the pass has caught up since.
    lag_ms: u64,
    overtaking: Overtaking,
}

impl TtlSweep {
    /// Makes the pass read the entries from a position on again.
    pub fn rewind(&mut self, to: TtlEntry) {
        self.go_back(to);
        self.overtaking.rewind(to);
    }

    fn go_back(&mut self, to: TtlEntry) {
        self.position = self.position.min(to);
    }

    /// Returns a range to read now. At most two wait for [`Self::read_finished`].
    pub fn next_read(&mut self, now_ms: u64) -> Option<Range<TtlEntry>> {
        if let Some((_, to)) = self.retry.take_if(|(due_ms, _)| *due_ms <= now_ms) {
            self.go_back(to);
        }
        let is_needed = self.reading.is_none()
            && self.position.deadline_ms <= now_ms
            && self.read.range(..self.position).nth(TTL_EXPIRE_MAX - 1).is_none();
        if is_needed {
            let end = TtlEntry::first_at(now_ms + TTL_READ_AHEAD_MS);
            self.reading = Some(std::mem::replace(&mut self.position, end)..end);
            return self.reading.clone();
        }
        if self.lag_ms < TTL_BACKLOG_LAG_MS {
            return None;
        }
        let pass = self.reading.as_ref().map_or(self.position, |reading| reading.start);
        self.overtaking.next_read(pass, now_ms)
    }

    /// Takes the result of a read; `None` if it has failed.
    pub fn read_finished(&mut self, range: &Range<TtlEntry>, page: Option<TtlPage>) {
        if self.reading.take_if(|reading| reading == range).is_none() {
            return self.overtaking.read_finished(range, page);
        }
        let Some(page) = page else { return self.go_back(range.start) };
        if let Some(next) = page.next(range) {
            self.go_back(next);
        }
        self.read.extend(page.entries);
        if let Some(&surplus) = self.read.iter().nth(TTL_READ_AHEAD_MAX) {
            drop(self.read.split_off(&surplus));
            self.go_back(surplus);
        }
    }

    /// Returns the expired keys for one step, each as its lease with the renewal from which it counts.
    pub fn take_expired(&mut self, now_ms: u64) -> Vec<(LeaseId, u64)> {
        // They come first, since an entry of the log may not get to all keys.
        let mut due = self.overtaking.take(TTL_EXPIRE_MAX / 2);
        // A new reading may have set the clock back.
        due.retain(|entry| entry.deadline_ms <= now_ms);
        for entry in &due {
            self.read.remove(entry);
        }
        let oldest = self.read.range(..TtlEntry::first_at(now_ms + 1)).copied();
        let oldest: Vec<TtlEntry> = oldest.take(TTL_EXPIRE_MAX - due.len()).collect();
        self.read.retain(|entry| Some(entry) > oldest.last());
        if let Some(last) = oldest.last() {
            self.lag_ms = now_ms - last.deadline_ms;
        } else if self.reading.is_none() && self.position.deadline_ms > now_ms {
            self.lag_ms = 0;
        }
        due.extend(oldest);
        self.proposed = due;
        self.proposed.iter().map(|entry| (entry.id, entry.renewed())).collect()
    }

    /// Returns how far the pass is behind.
    pub fn lag_ms(&self) -> u64 {
        self.lag_ms
    }

    /// Notes what has become of the keys of the step in flight.
    pub fn step_finished(&mut self, now_ms: u64, result: StepResult) {
        let proposed = std::mem::take(&mut self.proposed);
        let Some(&first) = proposed.iter().min() else { return };
        match result {
            // A read during the step may have found them again. They would cause a retry, and that the next one.
            StepResult::AllExpired => proposed.iter().for_each(|entry| _ = self.read.remove(entry)),
            StepResult::Unfinished => self.go_back(first),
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

    /// Each round reads one page at each position and makes one step, which is 20,000 keys a second.
    #[test]
    fn later_keys_do_not_wait_for_a_burst() {
        const BURST: u64 = 160_000;
        let entry = |id, deadline_ms, ttl_ms| TtlEntry { deadline_ms, id: LeaseId(id), ttl_ms };
        let burst = (0..BURST).map(|id| entry(id, 100_000 + id * 500 / BURST, 60_000));
        // One has the TTL of the burst.
        let later = [entry(BURST, 100_800, 60_000), entry(BURST + 1, 103_000, 3_000)];
        let mut index: BTreeSet<TtlEntry> = burst.chain(later).collect();
        let (mut sweep, mut now_ms) = (TtlSweep::default(), 100_000);
        while later.iter().any(|entry| index.contains(entry)) {
            let ranges: Vec<_> = std::iter::from_fn(|| sweep.next_read(now_ms)).collect();
            for range in ranges {
                let entries: Vec<_> =
                    index.range(range.clone()).take(TTL_EXPIRE_MAX).copied().collect();
                sweep.read_finished(
                    &range,
                    Some(TtlPage { more: entries.len() == TTL_EXPIRE_MAX, entries }),
                );
            }
            sweep.take_expired(now_ms);
            for entry in &sweep.proposed {
                assert!(entry.deadline_ms <= now_ms, "{entry:?} expires early");
                index.remove(entry);
            }
            sweep.step_finished(now_ms, StepResult::AllExpired);
            now_ms += 100;
            let is_late =
                |entry: &TtlEntry| index.contains(entry) && now_ms > entry.deadline_ms + 2_000;
            assert!(!later.iter().any(is_late), "a key is late at {now_ms}");
        }
        assert!(index.len() as u64 > BURST / 2, "the burst is no backlog: {}", index.len());
    }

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
