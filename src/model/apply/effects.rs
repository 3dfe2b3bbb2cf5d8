//! The changed rows of one log entry, in the order of their first changes.
//!
//! Promises: a row is found without a search as a rule, and in logarithmic time whatever keys a client chooses. No
//! result depends on a hash.

use std::collections::BTreeMap;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use tetrarch_runtime::Effect;

/// Most effects that are searched one by one: most entries change one or two rows, and need no table.
const SEARCHED_EFFECTS_MAX: usize = 8;

/// Fewest buckets for each effect. At most one key in sixteen then finds its bucket taken.
const BUCKETS_PER_EFFECT: usize = 8;

/// The content of an unused bucket.
const FREE: u32 = u32::MAX;

/// At most one effect for each row.
#[derive(Clone, Default)]
pub(super) struct Effects {
    list: Vec<Effect>,
    /// Positions in `list` by the hash of the key; empty while the list is short.
    buckets: Vec<u32>,
    /// The positions of the keys whose bucket was taken.
    overflow: BTreeMap<Bytes, usize>,
}

impl Effects {
    /// Creates no effects, in the memory of an earlier list.
    pub(super) fn reusing(mut list: Vec<Effect>) -> Self {
        list.clear();
        Self { list, ..Self::default() }
    }

    pub(super) fn reserve(&mut self, effects: usize) {
        self.list.reserve(effects);
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Effect> {
        self.list.get(self.position(key)?)
    }

    pub(super) fn get_mut(&mut self, key: &[u8]) -> Option<&mut Effect> {
        self.position(key).and_then(|position| self.list.get_mut(position))
    }

    /// Adds the first change to a row.
    pub(super) fn add(&mut self, effect: Effect) {
        let mut indexed = self.list.len();
        self.list.push(effect);
        if self.list.len() <= SEARCHED_EFFECTS_MAX {
            return;
        }
        if self.buckets.len() < self.list.len() * BUCKETS_PER_EFFECT {
            let buckets = (self.list.capacity() * BUCKETS_PER_EFFECT).next_power_of_two();
            (self.buckets, self.overflow, indexed) = (vec![FREE; buckets], BTreeMap::new(), 0);
        }
        for (position, Effect { key, .. }) in self.list.iter().enumerate().skip(indexed) {
            let bucket = self.bucket(key);
            match self.buckets.get_mut(bucket).filter(|bucket| **bucket == FREE) {
                Some(bucket) => *bucket = u32::try_from(position).expect("entries are bounded"),
                None => _ = self.overflow.insert(key.clone(), position),
            }
        }
    }

    pub(super) fn into_vec(self) -> Vec<Effect> {
        self.list
    }

    fn position(&self, key: &[u8]) -> Option<usize> {
        if self.buckets.is_empty() {
            return self.list.iter().position(|effect| effect.key == key);
        }
        let first = *self.buckets.get(self.bucket(key))? as usize;
        if self.list.get(first)?.key == key { Some(first) } else { self.overflow.get(key).copied() }
    }

    #[allow(clippy::cast_possible_truncation, reason = "only the low bits count")]
    fn bucket(&self, key: &[u8]) -> usize {
        xxh3_64(key) as usize & (self.buckets.len() - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_effect_is_found_while_the_table_grows() {
        let keys: Vec<Bytes> = (0..250).map(|key| format!("key {key}").into()).collect();
        let mut effects = Effects::default();
        for (count, key) in keys.iter().enumerate() {
            assert!(effects.get(key).is_none());
            effects.add(Effect::plain(key.clone(), None));
            assert!((0..=count).all(|at| effects.position(&keys[at]) == Some(at)));
        }
        assert!(!effects.overflow.is_empty());
    }
}
