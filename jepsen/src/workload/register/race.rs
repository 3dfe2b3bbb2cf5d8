//! Races: all threads of a band use one new key, without pauses between operations.
//!
//! Why it exists: a follower may for a moment return a newer value than its leader has applied.
//! Only a client that reads at the follower, and directly after that at the leader, detects this,
//! while others write. So four of ten threads read, at a follower and at the leader in turn, and
//! six write. Promises: a race has a fixed number of operations, which count towards the rate
//! unless a fault has begun it.

use std::collections::{BTreeMap, BTreeSet};

/// The number of operations of a race.
pub(super) const OPS: u32 = 150;
/// The number of operations of a race that begins in a burst: all bands have one then, and on a
/// slow machine longer ones would leave no time for other operations.
pub(super) const OPS_AT_ONCE: u32 = 50;
/// One operation in so many, outside of races, begins a race.
const ONE_IN: u32 = 150;
/// Of so many threads, the first [`READERS`] read.
const THREADS: u64 = 5;
const READERS: u64 = 2;

/// The race of a band.
#[derive(Clone, Copy, Debug)]
struct Race {
    key: i64,
    left: u32,
    /// The next value to write. Races use negative values, which no other operation writes.
    fresh: i64,
}

/// The next operation of a thread in a race.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Read(i64),
    Write(i64, i64),
}

/// The races of all bands, and the leaders of their keys.
#[derive(Debug, Default)]
pub(super) struct Races {
    bands: BTreeMap<u64, Race>,
    /// For each key, the node that executed its last write.
    leaders: BTreeMap<i64, u32>,
    /// Whether a reader's last read was at a follower.
    at_follower: BTreeMap<u64, bool>,
    /// Readers whose next read is at the node that the generator chooses.
    staying: BTreeSet<u64>,
}

impl Races {
    /// Returns whether a band has no race and should begin one.
    pub(super) fn is_due(&self, band: u64, rng: &mut fastrand::Rng) -> bool {
        rng.u32(..ONE_IN) == 0 && !self.is_on(band)
    }

    /// Returns whether a band has a race.
    pub(super) fn is_on(&self, band: u64) -> bool {
        self.bands.get(&band).is_some_and(|race| race.left > 0)
    }

    /// Begins a race with so many operations on an unused key.
    pub(super) fn begin(&mut self, band: u64, key: i64, left: u32) {
        if let Some(before) = self.bands.insert(band, Race { key, left, fresh: 0 }) {
            self.leaders.remove(&before.key);
        }
    }

    /// Returns the next operation of a thread during a race.
    pub(super) fn next(&mut self, band: u64, thread: u64) -> Option<Step> {
        let race = self.bands.get_mut(&band).filter(|race| race.left > 0)?;
        race.left -= 1;
        if thread % THREADS < READERS {
            return Some(Step::Read(race.key));
        }
        race.fresh -= 1;
        Some(Step::Write(race.key, race.fresh))
    }

    /// Returns the key of the newest race, even if that is over.
    pub(super) fn key(&self, band: u64) -> Option<i64> {
        self.bands.get(&band).map(|race| race.key)
    }

    /// Records the node that executed a write.
    pub(super) fn led(&mut self, key: i64, node: u32) {
        if self.bands.values().any(|race| race.key == key) {
            self.leaders.insert(key, node);
        }
    }

    /// Returns whether the node that executed the last write of a key is known.
    pub(super) fn is_led(&self, key: i64) -> bool {
        self.leaders.contains_key(&key)
    }

    /// Leaves the node of a thread's next read to the generator.
    pub(super) fn stays(&mut self, thread: u64) {
        self.staying.insert(thread);
    }

    /// Returns the node at which a thread reads a key: a follower and the leader in turn, if these
    /// are known.
    pub(super) fn read_node(&mut self, thread: u64, key: i64, nodes: &[u32]) -> Option<u32> {
        if self.staying.remove(&thread) {
            return None;
        }
        let leader = *self.leaders.get(&key)?;
        let others: Vec<u32> = nodes.iter().copied().filter(|node| *node != leader).collect();
        let at_follower = self.at_follower.entry(thread).or_default();
        *at_follower = !*at_follower;
        if !*at_follower || others.len() == nodes.len() {
            return nodes.contains(&leader).then_some(leader);
        }
        // The same follower for all readers, which then wait there together.
        let index = usize::try_from(key).unwrap_or_default() % others.len().max(1);
        others.get(index).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_alternate_follower_and_leader() {
        let mut races = Races::default();
        assert_eq!(races.next(0, 1), None);
        races.begin(0, 7, OPS);
        assert_eq!(races.next(0, 1), Some(Step::Read(7)));
        assert_eq!(races.next(0, 2), Some(Step::Write(7, -1)));
        assert_eq!(races.read_node(1, 7, &[1, 2, 3]), None, "the leader is unknown");
        races.led(7, 2);
        let nodes: Vec<_> = (0..4).filter_map(|_| races.read_node(1, 7, &[1, 2, 3])).collect();
        assert_eq!(nodes, [3, 2, 3, 2]);
        assert_eq!(races.read_node(6, 7, &[1, 2, 3]), Some(3), "as the others");
        races.stays(6);
        assert_eq!(races.read_node(6, 7, &[1, 2, 3]), None, "it was sent somewhere");
        assert_eq!((0..OPS).filter_map(|_| races.next(0, 1)).count(), 148);
    }
}
