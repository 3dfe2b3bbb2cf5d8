//! Measures how old the entries of a group are, by this node's own clock.
//!
//! Why it exists: idempotency records and the history for watches are kept for a certain time, but
//! no entry carries a trustworthy time. So each node records about once a second how far a group
//! was applied. Such a sample proves that the entries up to its index were applied by then, and
//! hence are at least as old.
//!
//! Promises: an entry is never reported as older than it is here. The number of samples is bounded
//! ([`SAMPLES_MAX`]): when there are too many, every other one is dropped and the interval between
//! new ones doubles, so that a result lags by less than a hundredth of the longest age that is
//! requested, or by seconds. After a restart all entries count as new.

use std::collections::VecDeque;
use std::time::Duration;

use crate::maintenance::limits::{SAMPLE_TICK, SAMPLES_MAX};
use tetrarch_runtime::Moment;

/// The samples of one group.
#[derive(Debug, Default)]
pub struct EntryAges {
    samples: VecDeque<(Moment, u64)>,
    /// Minimum interval between two samples.
    interval: Duration,
}

impl EntryAges {
    /// Records that all entries up to `applied` are applied by `now`.
    pub fn record(&mut self, now: Moment, applied: u64) {
        // If nothing new was applied, the older sample is more precise.
        if self.samples.back().is_some_and(|(_, index)| *index >= applied) {
            return;
        }
        if self.samples.back().is_some_and(|(last, _)| now.since(*last) < self.interval) {
            return;
        }
        if self.samples.len() >= SAMPLES_MAX {
            let mut is_kept = false;
            self.samples.retain(|_| {
                is_kept = !is_kept;
                is_kept
            });
            self.interval = (self.interval * 2).max(SAMPLE_TICK * 2);
        }
        self.samples.push_back((now, applied));
    }

    /// Returns the newest index up to which all entries are at least `age` old.
    pub fn last_index_older_than(&self, now: Moment, age: Duration) -> Option<u64> {
        let young = self.samples.partition_point(|(moment, _)| now.since(*moment) >= age);
        let newest = young.checked_sub(1)?;
        self.samples.get(newest).map(|(_, index)| *index)
    }

    /// Drops samples that are no longer needed: all that are older than `age`, except the newest of
    /// them.
    pub fn trim(&mut self, now: Moment, age: Duration) {
        let old = self.samples.partition_point(|(moment, _)| now.since(*moment) >= age);
        self.samples.drain(..old.saturating_sub(1));
        if self.samples.len() < SAMPLES_MAX / 4 {
            self.interval /= 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment::default() + Duration::from_secs(seconds)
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
    fn thinned_samples_never_age_an_entry() {
        let mut ages = EntryAges::default();
        for second in 0..100_000 {
            // Entry n is applied in second n.
            ages.record(at(second), second);
            ages.trim(at(second), Duration::from_secs(3600));
            assert!(ages.samples.len() <= SAMPLES_MAX);
        }
        for age in [0, 1, 10, 100, 1000, 3600] {
            let index = older(&ages, 99_999, age).unwrap();
            assert!(index + age <= 99_999, "entry {index} is not {age} s old");
            assert!(index + age + 36 > 99_999, "entry {index} is much older than {age} s");
        }
        // With a shorter requested age, samples are taken more often again.
        for second in 100_000..101_000 {
            ages.record(at(second), second);
            ages.trim(at(second), Duration::from_secs(60));
        }
        assert_eq!(older(&ages, 100_999, 10), Some(100_989));
    }
}
