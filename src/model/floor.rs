//! Floors: the number above which the revisions, fencing tokens and ETags of a restored namespace lie.
//!
//! Why it exists: these numbers are log indexes, and the cluster that gets a backup has other indexes than
//! the one that made it. Nobody knows how far the old cluster has counted after the backup. So a restored
//! namespace counts from the time of the restore, in microseconds since 1970. That is above every log
//! index, and it grows faster than a group commits: it is also above the numbers of every earlier restore.
//!
//! A request carries the floor of its namespace. The group adds its [`IndexOffset`] to the log index, and
//! first raises the offset if the sum would not be above the floor. Namespaces without a floor use the
//! index alone.
//!
//! Promises: the numbers of a group only grow, and stay below 2^53. Relies on: clocks that are wrong by
//! less than the time between two restores of one namespace.

use bytes::Bytes;

use super::codec::{self, CodecError};

/// The lowest floor. Every log index is below it.
pub const FLOOR_MIN: u64 = 1 << 49;

/// The highest floor. It leaves room for every log index below 2^53.
pub const FLOOR_MAX: u64 = (1 << 53) - FLOOR_MIN;

/// The least distance of a floor from the highest known number if the clock cannot be used: a million
/// writes a second over twelve days.
pub const FLOOR_MARGIN: u64 = 1 << 40;

/// Returns a floor above the highest number that is `known` to be given out, and above those that
/// followed it. `None` if it would exceed [`FLOOR_MAX`].
pub fn floor_above(known: u64, wall_ms: u64) -> Option<u64> {
    let (known, now) = (known.max(FLOOR_MIN), wall_ms.saturating_mul(1_000));
    if now > known && now <= FLOOR_MAX {
        return Some(now);
    }
    // This clock or an earlier one is wrong. The remainder still puts a later restore of the same backup
    // above this one, unless it wraps around in between.
    known.checked_add(FLOOR_MARGIN + now % FLOOR_MARGIN).filter(|floor| *floor <= FLOOR_MAX)
}

/// What a group adds to its log indexes in namespaces with a floor. It has no row while it is 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexOffset(pub u64);

impl IndexOffset {
    /// Returns the lowest offset with which the entry at `index` gets a number above `floor`.
    pub const fn above(floor: u64, index: u64) -> Self {
        Self(floor.saturating_add(1).saturating_sub(index))
    }

    /// Returns the number of the entry at `index`.
    pub const fn number(self, index: u64) -> u64 {
        self.0.saturating_add(index)
    }

    /// Returns the row's bytes.
    pub fn encode(self) -> Bytes {
        codec::seal(&self.0, &[])
    }

    /// Decodes the row.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        codec::open_whole("index offset", bytes).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    #[test]
    fn a_floor_is_the_time_while_that_is_above_all_known_numbers() {
        for known in [0, FLOOR_MIN - 1, NOW_MS * 1_000 - 1] {
            assert_eq!(floor_above(known, NOW_MS), Some(NOW_MS * 1_000));
        }
    }

    #[test]
    fn floors_of_a_wrong_clock_have_a_margin_and_grow() {
        let known = NOW_MS * 1_000;
        for wall_ms in [0, NOW_MS - 86_400_000, NOW_MS - 1, FLOOR_MAX] {
            let floor = floor_above(known, wall_ms).unwrap();
            assert!((known + FLOOR_MARGIN..known + 2 * FLOOR_MARGIN).contains(&floor));
            assert_eq!(floor_above(known, wall_ms + 1), Some(floor + 1_000));
        }
        assert_eq!(floor_above(FLOOR_MAX, NOW_MS), None);
    }

    proptest! {
        #[test]
        fn a_floor_is_above_the_known_and_leaves_room(known in 0..1_u64 << 54, wall_ms: u64) {
            if let Some(floor) = floor_above(known, wall_ms) {
                prop_assert!(floor > known && floor > FLOOR_MIN && floor + FLOOR_MIN <= 1 << 53);
            }
        }
    }
}
