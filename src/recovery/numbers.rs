//! The numbers with which a recovered group goes on: revisions, fencing tokens and those in ETags.
//!
//! Promises: they are above all that the lost nodes can have given out. Without a
//! [floor](tetrarch_model::floor) they follow the new log index. With one they follow the clock, as at a
//! restore: the jump of the index would take them days ahead of it, and so above a later restore.

use tetrarch_model::floor::{IndexOffset, floor_above};
use tetrarch_model::recovery::UNSEEN_ENTRIES_MAX;

/// The start of the new cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewStart {
    /// The first index of its logs.
    pub(super) index: u64,
    /// The wall clock, in milliseconds since 1970.
    pub(super) wall_ms: u64,
}

impl NewStart {
    /// Returns the new counter of an ordered namespace.
    pub(super) fn counter(self, counter: u64, floor: Option<u64>) -> u64 {
        match floor {
            Some(floor) => self.above(counter.max(floor)),
            // A batch takes many revisions in one entry, so the counter may be above the index.
            None => self.index.max(counter + UNSEEN_ENTRIES_MAX),
        }
    }

    /// Returns the new offset of a group that had `stored` at the index `applied`; `None` if it needs none.
    /// `floor` is the highest one in the catalog.
    pub(super) fn offset(
        self,
        stored: Option<IndexOffset>,
        applied: u64,
        floor: Option<u64>,
    ) -> Option<IndexOffset> {
        let known = stored.map(|offset| offset.number(applied)).max(floor)?;
        Some(IndexOffset::above(self.above(known), self.index))
    }

    /// Returns the new number of the newest single-key lease, for a group that needs an offset. These numbers
    /// follow a sixteenth of the floor, far above the new log index.
    pub(super) fn newest_key_lease(self, stored: u64, floor: Option<u64>) -> u64 {
        self.above((stored << 4).max(floor.unwrap_or(0))) >> 4
    }

    fn above(self, known: u64) -> u64 {
        // The highest floor leaves room for this margin at every recovery.
        floor_above(known, self.wall_ms).unwrap_or(known + UNSEEN_ENTRIES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_model::recovery::first_index_after;

    const RESTORED_MS: u64 = 1_800_000_000_000;
    const FLOOR: u64 = RESTORED_MS * 1_000;

    fn start(wall_ms: u64) -> NewStart {
        NewStart { index: first_index_after(1), wall_ms }
    }

    /// Returns the first numbers of a surviving group, of a lost one, and of their ordered namespaces.
    fn first_numbers(start: NewStart) -> [u64; 4] {
        let number = |stored| start.offset(stored, 900, Some(FLOOR)).unwrap().number(start.index);
        let counter = |counter| start.counter(counter, Some(FLOOR)) + 1;
        [number(Some(IndexOffset::above(FLOOR, 5))), number(None), counter(FLOOR + 900), counter(0)]
    }

    #[test]
    fn a_recovered_namespace_stays_below_its_next_restore() {
        let next_restore = floor_above(0, RESTORED_MS + 61_000).unwrap();
        for number in first_numbers(start(RESTORED_MS + 60_000)) {
            assert!((FLOOR + 60_000_000..next_restore).contains(&number), "{number}");
        }
    }

    #[test]
    fn a_wrong_clock_takes_no_number_back() {
        for number in first_numbers(start(0)) {
            assert!(number > FLOOR + 900 + UNSEEN_ENTRIES_MAX, "{number}");
        }
    }

    #[test]
    fn ids_of_single_key_leases_do_not_come_again() {
        let given = (FLOOR >> 4) + 1_000_000;
        // A surviving group, and a lost one.
        for stored in [(FLOOR >> 4) + 900, 0] {
            for wall_ms in [RESTORED_MS + 60_000, 0] {
                let newest = start(wall_ms).newest_key_lease(stored, Some(FLOOR));
                assert!((given..1 << 49).contains(&newest), "{newest}");
            }
        }
    }

    #[test]
    fn without_a_floor_numbers_follow_the_index() {
        let start = start(RESTORED_MS);
        assert_eq!(start.offset(None, 900, None), None);
        assert_eq!(start.counter(900, None), start.index);
        assert!(start.counter(3 * start.index, None) > 3 * start.index + 1_000_000);
    }
}
