//! Leases: keys and lock queue places that depend on a lease are removed when it ends.
//!
//! A lease belongs to its *owner group*: the Raft group that owns the *slot*, or hash bucket, in its id. That is one of
//! the *shared* slots, or the slot of a *home*, a namespace with a group of its own. Only that group's leader counts
//! down its time to live. If keys or locks of another group depend on the lease, that group stores a row for a *remote*
//! lease, which has no time to live. A key with a time to live of its own has a *single-key* lease (`own` in names),
//! created and removed with it, which the [TTL index](crate::ttl_index) keeps out of memory.
//!
//! Promises: no id is given twice; [`LeaseRow::decode`] of [`LeaseRow::encode`] returns the same
//! row. There is no clock here: only leaders measure time.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec::{self, CodecError};
use super::floor::FLOOR_MAX;
use super::id::Slot;
use super::recovery::{RECOVERIES_MAX, first_index_after};
use super::ttl_index::TtlEntry;

/// The id of a lease. It has the slot, a bit for single-key leases, and a number of 49 bits:
///
/// ```text
/// in a shared slot   slot (14)                                   single-key (1)   number (49)
/// in a home          home (8)   single-key (1)   number (5)      HOME_MARK (6)    number (44)
/// ```
///
/// The ids of one slot are ordered by that bit, and then by their numbers.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct LeaseId(pub u64);

const SLOT_SHIFT: u32 = 50;
const OWN_BIT: u64 = 1 << 49;
const NUMBER_MASK: u64 = OWN_BIT - 1;

/// The bits of a number that keep their place in the id of a home.
const LOW_BITS: u32 = 44;
const LOW_MASK: u64 = (1 << LOW_BITS) - 1;

/// The bits that are all set only in the id of a home. In a shared slot they would stand for a single-key lease with a
/// number that is never reached, neither by log indexes nor by the numbers from which a restore continues.
const HOME_MARK: u64 = OWN_BIT | (NUMBER_MASK & !LOW_MASK);
const HOME_SHIFT: u32 = 56;
const HOME_OWN_BIT: u64 = 1 << 55;

const _: () = assert!(first_index_after(RECOVERIES_MAX + 1) <= HOME_MARK & NUMBER_MASK);
const _: () = assert!(FLOOR_MAX >> 4 < HOME_MARK & NUMBER_MASK);

impl LeaseId {
    /// Returns the id of a lease for a client. `number` is random; its low 49 bits are used.
    #[allow(clippy::cast_lossless, reason = "From is not const")]
    pub const fn new(slot: Slot, number: u64) -> Self {
        let number = number & NUMBER_MASK;
        if !slot.is_home() {
            return Self(((slot.get() as u64) << SLOT_SHIFT) | number);
        }
        let home = ((slot.get() - Slot::COUNT) as u64) << HOME_SHIFT;
        let high_bits = (number >> LOW_BITS) << SLOT_SHIFT;
        Self(home | high_bits | HOME_MARK | (number & LOW_MASK))
    }

    /// Returns the id of the lease of one key with a time to live.
    pub const fn own(slot: Slot, number: u64) -> Self {
        let own_bit = if slot.is_home() { HOME_OWN_BIT } else { OWN_BIT };
        Self(Self::new(slot, number).0 | own_bit)
    }

    /// Returns whether it is a lease of a home. Only keys and locks of that home can depend on it.
    pub const fn is_of_home(self) -> bool {
        self.0 & HOME_MARK == HOME_MARK
    }

    /// Returns the slot whose owner is the lease's owner group.
    pub const fn slot(self) -> Slot {
        if self.is_of_home() {
            Slot::of_home(self.0 >> HOME_SHIFT)
        } else {
            Slot::of_hash(self.0 >> SLOT_SHIFT)
        }
    }

    /// Returns whether it is the lease of one key with a time to live.
    pub const fn is_own(self) -> bool {
        let own_bit = if self.is_of_home() { HOME_OWN_BIT } else { OWN_BIT };
        self.0 & own_bit != 0
    }

    /// Returns the next higher id that is of a home if and only if this one is.
    pub fn next(self) -> Option<Self> {
        let next = Self(self.0.checked_add(1)?);
        if self.is_of_home() {
            Some(Self(next.0 | HOME_MARK))
        } else if next.is_of_home() {
            (next.0 | LOW_MASK).checked_add(1).map(Self)
        } else {
            Some(next)
        }
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The text is not a lease id of 16 lower-case hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a lease id is 16 lower-case hex digits")]
pub struct LeaseIdError;

impl FromStr for LeaseId {
    type Err = LeaseIdError;

    fn from_str(text: &str) -> Result<Self, LeaseIdError> {
        let hex = |byte: &u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(byte);
        if text.len() != 16 || !text.as_bytes().iter().all(hex) {
            return Err(LeaseIdError);
        }
        u64::from_str_radix(text, 16).map(Self).map_err(|_too_large| LeaseIdError)
    }
}

/// The row that a group stores for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRow {
    /// Time to live from `renewed` on, in milliseconds; 0 for a remote lease.
    pub ttl_ms: u64,
    /// Log index of the grant; for a remote lease, of the first key or lock that depended on it. A
    /// [resumed](Self::resumed) lease has its full TTL here.
    pub granted: u64,
    /// Log index of the last grant or renewal, or its [time](crate::lease_clock::renewed_at). It equals `granted`
    /// until the first renewal.
    pub renewed: u64,
    /// Whether another group owns the lease.
    pub remote: bool,
    /// The number of keys and lock queue places of this group that depend on it.
    pub keys: u64,
}

const WHAT: &str = "lease";

/// The offset that marks a resumed lease: its `granted` is this plus its full TTL. No log index and no stated time is
/// this high.
const RESUMED: u64 = 1 << 56;

impl LeaseRow {
    /// Returns the row of a *resumed* lease: a copy that has only some time left, until a renewal gives it the full TTL
    /// of this one.
    #[must_use]
    pub const fn resumed(self, left_ms: u64) -> Self {
        Self { ttl_ms: left_ms, granted: RESUMED.saturating_add(self.full_ttl_ms()), ..self }
    }

    /// Returns whether the lease is [resumed](Self::resumed), and was not renewed since.
    pub const fn is_resumed(&self) -> bool {
        self.granted >= RESUMED
    }

    /// Returns the time to live that a renewal gives, in milliseconds.
    pub const fn full_ttl_ms(&self) -> u64 {
        if self.is_resumed() { self.granted - RESUMED } else { self.ttl_ms }
    }

    /// Returns the row after a renewal at a log index.
    #[must_use]
    pub const fn renewed_at(self, index: u64) -> Self {
        let granted = if self.is_resumed() { 0 } else { self.granted };
        Self { ttl_ms: self.full_ttl_ms(), granted, renewed: index, ..self }
    }

    /// Returns the row's bytes.
    pub fn encode(&self) -> Bytes {
        codec::encode(self, &[])
    }

    /// Decodes the row.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        codec::decode_whole(WHAT, bytes)
    }
}

/// The user who owns a lease: the first 16 bytes of the SHA-256 of the user's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseUser(pub [u8; 16]);

impl LeaseUser {
    /// Returns the bytes of the row that names this user as the owner of a lease.
    pub fn encode(&self) -> Bytes {
        codec::encode(self, &[])
    }
}

/// The state of a lease that the leader needs to count down its time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseState {
    /// The lease.
    pub id: LeaseId,
    /// Time to live after each renewal, in milliseconds; 0 for a remote lease.
    pub ttl_ms: u64,
    /// Log index of the last grant or renewal.
    pub renewed: u64,
    /// Whether another group owns the lease.
    pub remote: bool,
    /// Whether it is the lease of one key with a time to live.
    pub single_key: bool,
}

impl LeaseState {
    /// Returns the state of a lease that replicas hold in memory. They hold none of the TTL index, and none of a key
    /// that a resharding has copied before its lease.
    pub fn in_memory(id: LeaseId, row: &LeaseRow) -> Option<Self> {
        let is_on_disk = TtlEntry::of(id, row).is_some() || (id.is_own() && row.remote);
        (!is_on_disk).then(|| Self::of(id, row))
    }

    /// Returns the state that a row describes.
    pub const fn of(id: LeaseId, row: &LeaseRow) -> Self {
        let (ttl_ms, renewed, remote) = (row.ttl_ms, row.renewed, row.remote);
        Self { id, ttl_ms, renewed, remote, single_key: id.is_own() }
    }
}

/// The change that a log entry made to a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseEvent {
    /// The lease exists, with this state.
    Renewed(LeaseState),
    /// The lease has ended, or is no longer held in memory.
    Ended(LeaseId),
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The first number that no single-key lease gets.
    const NUMBER_END: u64 = HOME_MARK & NUMBER_MASK;

    fn id_of(slot: Slot, number: u64, own: bool) -> LeaseId {
        if own { LeaseId::own(slot, number) } else { LeaseId::new(slot, number) }
    }

    #[test]
    fn the_next_id_skips_those_of_the_other_kind() {
        let home = Slot::of_home(7);
        assert_eq!(LeaseId::new(home, LOW_MASK).next(), Some(LeaseId::new(home, LOW_MASK + 1)));
        let last = LeaseId::own(Slot::of_hash(3), NUMBER_END - 1);
        assert_eq!(last.next(), Some(LeaseId::new(Slot::of_hash(4), 0)));
        assert_eq!(LeaseId(u64::MAX).next(), None);
    }

    proptest! {
        #[test]
        fn an_id_contains_its_slot_and_reads_back(
            slot in prop_oneof![0..Slot::COUNT, Slot::COUNT..Slot::COUNT + Slot::HOMES],
            number in 0..NUMBER_END,
            own: bool,
        ) {
            let slot = Slot::new(slot).unwrap();
            let id = id_of(slot, number, own);
            prop_assert_eq!((id.slot(), id.is_own(), id.is_of_home()), (slot, own, slot.is_home()));
            prop_assert_eq!(id.to_string().parse::<LeaseId>(), Ok(id));
        }

        #[test]
        fn released_ids_keep_their_meaning(slot in 0..Slot::COUNT, random: u64, own: bool) {
            let number = if own { random % NUMBER_END } else { random };
            let released =
                (u64::from(slot) << 50) | (u64::from(own) << 49) | (number & ((1 << 49) - 1));
            let id = id_of(Slot::new(slot).unwrap(), number, own);
            prop_assert_eq!((id.0, id.slot().get(), id.is_own()), (released, slot, own));
        }

        #[test]
        fn ids_of_a_home_are_ordered_like_their_numbers(home: u64, one: (bool, u64), other: (bool, u64)) {
            let [one, other] = [one, other].map(|(own, number)| (own, number & NUMBER_MASK));
            let id = |(own, number)| id_of(Slot::of_home(home), number, own);
            prop_assert_eq!(id(one).cmp(&id(other)), one.cmp(&other));
        }

        #[test]
        fn any_bytes_are_a_lease_row_or_an_error(bytes: Vec<u8>) {
            drop(LeaseRow::decode(&Bytes::from(bytes)));
        }
    }

    #[test]
    fn a_lease_row_reads_back_as_written() {
        let row = LeaseRow { ttl_ms: 9, granted: 3, renewed: 4, remote: true, keys: 7 };
        assert_eq!(LeaseRow::decode(&row.encode()), Ok(row));
    }

    #[test]
    fn resumed_lease_gets_its_full_ttl_with_a_renewal() {
        let row = LeaseRow { ttl_ms: 20, granted: 3, renewed: 3, remote: false, keys: 1 };
        let resumed = row.resumed(9).resumed(6);
        assert_eq!((resumed.ttl_ms, resumed.full_ttl_ms()), (6, 20));
        assert_eq!(resumed.renewed_at(8), LeaseRow { granted: 0, renewed: 8, ..row });
    }

    #[test]
    fn invalid_lease_ids_are_refused() {
        for text in ["", "1", "+000000000000001", "00000000000000AB", "00000000000000000"] {
            assert_eq!(text.parse::<LeaseId>(), Err(LeaseIdError), "{text}");
        }
    }
}
