//! The numbers with which a recovered group goes on: revisions, fencing tokens and those in ETags.
//!
//! Promises: they are above all that the lost nodes can have given out. They follow the clock, as at a
//! restore, and every namespace gets a [floor](tetrarch_model::floor): the directories may be older than a
//! restore, and need not have any trace of it. They do not add the jump of the log index, which would take
//! them days ahead of the clock, and so above a later restore.

use tetrarch_model::floor::{
    FLOOR_MIN, IndexOffset, floor_above, is_short_floor, short_floor_above, time_of_floor,
};
use tetrarch_model::recovery::UNSEEN_ENTRIES_MAX;

/// How far the numbers that a recovery has chosen itself may be ahead of its clock: a second.
const OWN_LEAD_MAX: u64 = 1_000_000;

/// Returns a number above those that the lost cluster can have given out after `known`.
pub(super) fn number_above(known: u64, wall_ms: u64) -> u64 {
    let lead = known.checked_sub(wall_ms.saturating_mul(1_000));
    if known >= FLOOR_MIN && lead.is_some_and(|lead| lead < OWN_LEAD_MAX) {
        return known + 1;
    }
    // The highest floor leaves space for this margin at every recovery.
    floor_above(known, wall_ms).unwrap_or(known + UNSEEN_ENTRIES_MAX)
}

/// Does that for the layout `etcd`; `None` if `known` is too high for a short floor.
pub(super) fn short_number_above(known: u64, wall_ms: u64) -> Option<u64> {
    let lead_ms = time_of_floor(known).checked_sub(wall_ms);
    if is_short_floor(known) && lead_ms.is_some_and(|lead| lead < OWN_LEAD_MAX / 1_000) {
        return Some(known + 1);
    }
    short_floor_above(known, wall_ms)
}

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
    pub(super) fn counter(self, counter: u64, floor: u64) -> u64 {
        number_above(counter.max(floor), self.wall_ms)
    }

    /// Returns the new offset of a group that had `stored` at the index `applied`.
    pub(super) fn offset(
        self,
        stored: Option<IndexOffset>,
        applied: u64,
        floor: u64,
    ) -> IndexOffset {
        let known = stored.map_or(0, |offset| offset.number(applied)).max(floor);
        IndexOffset::above(number_above(known, self.wall_ms), self.index)
    }

    /// Returns the new number of the newest single-key lease. These numbers follow a sixteenth of the floor.
    pub(super) fn newest_key_lease(self, stored: u64, floor: u64) -> u64 {
        number_above((stored << 4).max(floor), self.wall_ms) >> 4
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
        let number = |stored| start.offset(stored, 900, FLOOR).number(start.index);
        let counter = |counter| start.counter(counter, FLOOR) + 1;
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
                let newest = start(wall_ms).newest_key_lease(stored, FLOOR);
                assert!((given..1 << 49).contains(&newest), "{newest}");
            }
        }
    }

    #[test]
    fn a_number_of_this_recovery_is_not_taken_for_a_wrong_clock() {
        // The plan has chosen the floor, and the salvage has counted on, in the same millisecond.
        for number in first_numbers(start(RESTORED_MS)) {
            assert!((FLOOR + 1..FLOOR + 1_000).contains(&number), "{number}");
        }
    }
}
