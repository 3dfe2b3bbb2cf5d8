//! Measures how old the entries of a group are, by this node's own clock.
//!
//! Why it exists: idempotency records and the history for watches are kept for a certain time, but
//! no entry carries a trustworthy time. So each node records about once a second how far a group
//! was applied. Such a sample proves that the entries up to its index were applied by then, and
//! hence are at least as old.
//!
//! Promises: an entry is never reported as older than it is here. The number of samples is bounded
//! ([`SAMPLES_MAX`]): when there are too many, they are thinned in proportion to their age. So a
//! result lags by a 64th of the requested age or by a second, however long other histories are.
//! After a restart all entries count as new.

use std::collections::VecDeque;
use std::time::Duration;

use crate::maintenance::limits::{SAMPLE_GAP_DIVISOR, SAMPLES_MAX};
use tetrarch_runtime::Instant;

/// The samples of one group.
#[derive(Debug, Default)]
pub struct EntryAges {
    samples: VecDeque<(Instant, u64)>,
}

impl EntryAges {
    /// Records that all entries up to `applied` are applied by `now`.
    pub fn record(&mut self, now: Instant, applied: u64) {
        // If nothing new was applied, the older sample is more precise.
        if self.samples.back().is_some_and(|(_, index)| *index >= applied) {
            return;
        }
        if self.samples.len() >= SAMPLES_MAX {
            self.thin(now);
        }
        self.samples.push_back((now, applied));
    }

    /// Drops each sample whose neighbours are close to each other, compared with their age.
    fn thin(&mut self, now: Instant) {
        let mut all = std::mem::take(&mut self.samples).into_iter().peekable();
        while let Some(sample) = all.next() {
            let neighbours = self.samples.back().zip(all.peek());
            let is_needed = neighbours.is_none_or(|((older, _), (newer, _))| {
                newer.since(*older) > now.since(*newer) / SAMPLE_GAP_DIVISOR
            });
            if is_needed {
                self.samples.push_back(sample);
            }
        }
    }

    /// Returns the newest index up to which all entries are at least `age` old.
    pub fn last_index_older_than(&self, now: Instant, age: Duration) -> Option<u64> {
        let young = self.samples.partition_point(|(instant, _)| now.since(*instant) >= age);
        let newest = young.checked_sub(1)?;
        self.samples.get(newest).map(|(_, index)| *index)
    }

    /// Drops samples that are no longer needed: all that are older than `age`, except the newest of
    /// them.
    pub fn trim(&mut self, now: Instant, age: Duration) {
        let old = self.samples.partition_point(|(instant, _)| now.since(*instant) >= age);
        self.samples.drain(..old.saturating_sub(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    fn older(ages: &EntryAges, now: u64, age: u64) -> Option<u64> {
        ages.last_index_older_than(at(now), Duration::from_secs(age))
    }

    #[test]
    fn entry_age_follows_first_covering_sample() {
        let mut ages = EntryAges::default();
        assert_eq!(older(&ages, 100, 1), None);
        ages.record(at(10), 5);
        ages.record(at(20), 5);
        ages.record(at(30), 9);
        assert_eq!(older(&ages, 19, 10), None);
        assert_eq!(older(&ages, 20, 10), Some(5), "idle seconds do not make it younger");
        assert_eq!(older(&ages, 39, 10), Some(5));
        assert_eq!(older(&ages, 40, 10), Some(9));
        ages.trim(at(40), Duration::from_secs(10));
        assert_eq!(ages.samples.len(), 1);
        assert_eq!(older(&ages, 40, 10), Some(9));
    }

    #[test]
    fn short_and_long_ages_stay_precise_together() {
        let longest = tetrarch_placement::limits::HISTORY_MS_MAX / 1000;
        let (mut ages, now) = (EntryAges::default(), longest + 20_000);
        for second in (0..longest).step_by(600).chain(longest..=now) {
            // Entry n is applied in second n.
            ages.record(at(second), second);
            ages.trim(at(second), Duration::from_secs(longest));
            assert!(ages.samples.len() <= SAMPLES_MAX);
        }
        for age in [0, 1, 60, 300, 900, 3600, 86_400, longest] {
            let real_age = now - older(&ages, now, age).unwrap();
            assert!((age..=age + age / 64).contains(&real_age), "{real_age} s for {age} s");
        }
    }
}
