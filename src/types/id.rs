//! Ids of nodes, groups, namespaces and slots.
//!
//! Each is a number with a type of its own, so that the compiler rejects one in place of another.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number_id! {
    /// One server process with its data directory. Never reused, not even after the node was
    /// removed.
    NodeId
}
number_id! {
    /// The Raft instance of a linearizable shard. 0 is the system group.
    GroupId
}
number_id! {
    /// A user-visible set of keys.
    NamespaceId
}

impl GroupId {
    /// The group that replicates the catalog.
    pub const SYSTEM: Self = Self(0);
}

/// A random number that identifies a data directory for its whole life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Incarnation(pub u64);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A random number that identifies a cluster for its whole life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// One of the hash buckets of the keyspace: the unit that is moved between groups. The buckets are *shared* by all
/// namespaces without a home. They are followed by the slots of homes, each of which has one namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u16", into = "u16")]
pub struct Slot(u16);

impl Slot {
    /// The number of shared slots.
    pub const COUNT: u16 = 16_384;

    /// The number of slots for homes, and so the most homes of a cluster.
    pub const HOMES: u16 = 256;

    /// Returns the slot; `None` when the number is neither that of a shared slot nor that of a home.
    pub const fn new(number: u16) -> Option<Self> {
        if number < Self::COUNT + Self::HOMES { Some(Self(number)) } else { None }
    }

    /// Returns the slot of the home with a number, modulo [`Slot::HOMES`].
    pub const fn of_home(number: u64) -> Self {
        #[allow(clippy::cast_possible_truncation, reason = "the remainder is below 256")]
        Self(Self::COUNT + (number % Self::HOMES as u64) as u16)
    }

    /// Returns whether it is the slot of a home.
    pub const fn is_home(self) -> bool {
        self.0 >= Self::COUNT
    }

    /// Returns the shared slot of a hash.
    pub const fn of_hash(hash: u64) -> Self {
        #[allow(clippy::cast_possible_truncation, reason = "the remainder is below 16,384")]
        Self((hash % Self::COUNT as u64) as u16)
    }

    /// Returns the number of the slot.
    pub const fn get(self) -> u16 {
        self.0
    }
}

impl TryFrom<u16> for Slot {
    type Error = String;

    fn try_from(number: u16) -> Result<Self, String> {
        let end = Self::COUNT + Self::HOMES;
        Self::new(number).ok_or_else(|| format!("slot {number} is not below {end}"))
    }
}

impl From<Slot> for u16 {
    fn from(slot: Slot) -> Self {
        slot.0
    }
}

/// The slots from `first` to `last`, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SlotRange {
    /// The lowest slot.
    pub first: Slot,
    /// The highest slot.
    pub last: Slot,
}

impl SlotRange {
    /// Returns whether the range contains the slot.
    pub fn contains(&self, slot: Slot) -> bool {
        self.first <= slot && slot <= self.last
    }

    /// Returns whether two ranges have a slot in common.
    pub fn overlaps(&self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_stay_below_their_count() {
        assert!(!Slot::new(16_383).unwrap().is_home());
        assert!(Slot::new(16_384).unwrap().is_home());
        assert_eq!(Slot::new(16_639), Some(Slot::of_home(u64::MAX)));
        assert!(Slot::new(16_640).is_none());
        assert_eq!(Slot::of_hash(u64::MAX).get(), 16_383);
        assert!(Slot::try_from(20_000).unwrap_err().contains("16640"));
    }

    #[test]
    fn a_range_includes_both_ends() {
        let range = SlotRange { first: Slot::new(3).unwrap(), last: Slot::new(5).unwrap() };
        for (slot, inside) in [(2, false), (3, true), (5, true), (6, false)] {
            assert_eq!(range.contains(Slot::new(slot).unwrap()), inside, "slot {slot}");
        }
    }
}
