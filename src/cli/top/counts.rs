//! Counts the requests and bytes of the busiest keys in bounded memory.
//!
//! Promises: no count is too high, and none is too low by more than [`Ranking::error`].

use std::cmp::Reverse;
use std::collections::HashMap;

use serde::Serialize;

use crate::limits::{TOP_ENTRIES_MAX, TOP_KEY_BYTES_MAX};

#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Counts {
    pub(super) requests: u64,
    pub(super) refused: u64,
    pub(super) bytes_in: u64,
    pub(super) bytes_out: u64,
}

/// Returns the number by which a list is sorted.
pub(super) type Measure = fn(&Counts) -> u64;

pub(super) const MEASURES: [(&str, Measure); 2] = [
    ("requests", |counts| counts.requests),
    ("bytes", |counts| counts.bytes_in + counts.bytes_out),
];

impl Counts {
    pub(super) const fn add(&mut self, other: Self) {
        self.requests += other.requests;
        self.refused += other.refused;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
    }
}

#[derive(Debug, Default)]
pub(super) struct Ranking {
    entries: HashMap<Vec<u8>, Counts>,
    /// For each of the [`MEASURES`], the most that was forgotten of one key.
    pub(super) error: [u64; 2],
}

impl Ranking {
    pub(super) fn add(&mut self, key: &[u8], counts: Counts) {
        let key = key.get(..TOP_KEY_BYTES_MAX).unwrap_or(key);
        if let Some(entry) = self.entries.get_mut(key) {
            return entry.add(counts);
        }
        if self.entries.len() >= TOP_ENTRIES_MAX {
            self.evict();
        }
        self.entries.insert(key.to_vec(), counts);
    }

    /// Keeps the keys that are in the first quarter by any measure.
    fn evict(&mut self) {
        let floors = MEASURES.map(|(_, of)| {
            let mut all = Vec::from_iter(self.entries.values().map(of));
            (of, *all.select_nth_unstable_by_key(TOP_ENTRIES_MAX / 4, |it| Reverse(*it)).1)
        });
        self.entries.retain(|_, counts| floors.iter().any(|(of, floor)| of(counts) > *floor));
        self.error.iter_mut().zip(floors).for_each(|(error, (_, floor))| *error += floor);
    }

    pub(super) fn top(&self, of: Measure, limit: usize) -> Vec<(&Vec<u8>, &Counts)> {
        let mut all = Vec::from_iter(&self.entries);
        all.sort_unstable_by_key(|(key, counts)| (Reverse(of(counts)), *key));
        all.truncate(limit);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_keys_outlast_many_others_in_bounded_memory() {
        let (mut ranking, one) = (Ranking::default(), Counts { requests: 1, ..Counts::default() });
        ranking.add(b"large", Counts { bytes_out: 9, ..one });
        for number in 0..3 * TOP_ENTRIES_MAX {
            ranking.add(&number.to_be_bytes(), one);
            if number % 1_000 == 0 {
                ranking.add(b"frequent", one);
            }
            assert!(ranking.entries.len() <= TOP_ENTRIES_MAX);
        }
        let first = MEASURES.map(|(_, of)| ranking.top(of, 1)[0].0.as_slice());
        assert_eq!((first, ranking.error), ([&b"frequent"[..], b"large"], [3, 0]));
    }
}
