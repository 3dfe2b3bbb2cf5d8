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
//! The layout `etcd` has *short* floors, below [`FLOOR_MIN`], since some of its clients keep only 14 digits. They
//! follow a slower clock, which begins in 2025.
//!
//! Promises: the numbers of a group only grow, and stay below 2^53. Relies on: clocks that are wrong by
//! less than the time between two restores of one namespace.

use bytes::Bytes;

use super::codec::{self, CodecError};

/// The lowest floor that is not short. Every log index is below it.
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

/// The highest number that Lua's cjson encodes exactly, with `%.14g`.
pub const SHORT_REVISION_MAX: u64 = 99_999_999_999_999;

/// The time from which short floors count, in milliseconds since 1970: the beginning of 2025.
const SHORT_START_MS: u64 = 1_735_689_600_000;

/// How fast short floors grow: a namespace must stay below 100,000 revisions a second on average between two
/// restores. 14 digits last until 2056.
const SHORT_PER_MS: u64 = 100;

/// The margin close to [`SHORT_REVISION_MAX`]: the billion that etcd's manual suggests for a restore.
const SHORT_MARGIN_MIN: u64 = 1_000_000_000;

/// Returns whether a floor is a short one; 0 is no floor.
pub const fn is_short_floor(floor: u64) -> bool {
    0 < floor && floor < FLOOR_MIN
}

/// Returns the short floor that stands for a time.
pub const fn short_floor_at(wall_ms: u64) -> u64 {
    wall_ms.saturating_sub(SHORT_START_MS).saturating_mul(SHORT_PER_MS)
}

/// Returns the time that a floor of either kind stands for, in milliseconds since 1970.
pub const fn time_of_floor(floor: u64) -> u64 {
    if is_short_floor(floor) { SHORT_START_MS + floor / SHORT_PER_MS } else { floor / 1_000 }
}

/// Does what [`floor_above`] does, for the layout `etcd`. `None` if `known` is too high for a short floor.
pub fn short_floor_above(known: u64, wall_ms: u64) -> Option<u64> {
    let now = short_floor_at(wall_ms);
    if now > known && now <= SHORT_REVISION_MAX {
        return Some(now);
    }
    let capacity_left = SHORT_REVISION_MAX.checked_sub(known).unwrap_or(u64::MAX);
    let margin = (capacity_left / 4).clamp(SHORT_MARGIN_MIN, FLOOR_MARGIN);
    let floor = known.checked_add(margin + wall_ms.saturating_mul(SHORT_PER_MS) % margin)?;
    is_short_floor(floor).then_some(floor)
}

/// Returns the number above which the ETags of a namespace with this floor lie. It is never a log index.
pub const fn etag_floor(floor: u64) -> u64 {
    if is_short_floor(floor) { FLOOR_MIN + floor } else { floor }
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
        codec::encode(&self.0, &[])
    }

    /// Decodes the row.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        codec::decode_whole("index offset", bytes).map(Self)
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

    #[test]
    fn a_later_short_floor_is_above_the_writes_after_an_earlier_one() {
        // A right clock, one in 1970, one in 2096, and a source that is ahead of the clock.
        for (known, wall_ms) in [(7, NOW_MS), (7, 0), (7, 4_000_000_000_000), (1 << 45, NOW_MS)] {
            let first = short_floor_above(known, wall_ms).unwrap();
            assert_eq!(short_floor_above(known, wall_ms + 1_000), Some(first + 100_000));
            assert!(first > known + SHORT_MARGIN_MIN);
        }
        assert_eq!(short_floor_above(7, NOW_MS).map(time_of_floor), Some(NOW_MS));
        assert_eq!(short_floor_above(NOW_MS * 1_000, NOW_MS), None);
    }

    proptest! {
        #[test]
        fn a_short_floor_has_14_digits_whatever_the_clock(
            known in 0..SHORT_REVISION_MAX - 2 * SHORT_MARGIN_MIN,
            wall_ms in 0..4 * NOW_MS,
        ) {
            let floor = short_floor_above(known, wall_ms).unwrap();
            prop_assert!(known < floor && floor <= SHORT_REVISION_MAX);
        }

        #[test]
        fn a_floor_is_above_the_known_and_leaves_capacity(known in 0..1_u64 << 54, wall_ms: u64) {
            if let Some(floor) = floor_above(known, wall_ms) {
                prop_assert!(floor > known && floor > FLOOR_MIN && floor + FLOOR_MIN <= 1 << 53);
            }
        }
    }
}
