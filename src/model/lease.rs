//! Leases: keys and lock queue places that depend on a lease are removed when it ends.
//!
//! A lease belongs to its *owner group*: the group that owns the slot in its id. Only that group's
//! leader counts down its time to live. If keys or locks of another group depend on the lease, that
//! group stores a row for a *remote* lease, which has no time to live. A key with a time to live of
//! its own has a *single-key* lease, created and removed with it, which the [TTL index](crate::ttl_index) keeps
//! out of memory.
//!
//! Promises: no id is given twice; [`LeaseRow::decode`] of [`LeaseRow::encode`] returns the same
//! row. There is no clock here: only leaders measure time.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec::{self, CodecError};
use super::id::Slot;
use super::ttl_index::TtlEntry;

/// The id of a lease: 14 bits slot, 1 bit for single-key leases, 49 bits to distinguish it from
/// others.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct LeaseId(pub u64);

const SLOT_SHIFT: u32 = 50;
const OWN_BIT: u64 = 1 << 49;
const NUMBER_MASK: u64 = OWN_BIT - 1;

impl LeaseId {
    /// Returns the id of a lease for a client. `number` is random; its low 49 bits are used.
    pub const fn new(slot: Slot, number: u64) -> Self {
        #[allow(clippy::cast_lossless, reason = "From is not const")]
        Self(((slot.get() as u64) << SLOT_SHIFT) | (number & NUMBER_MASK))
    }

    /// Returns the id of the lease of one key with a time to live.
    pub const fn own(slot: Slot, number: u64) -> Self {
        Self(Self::new(slot, number).0 | OWN_BIT)
    }

    /// Returns the slot whose owner is the lease's owner group.
    pub const fn slot(self) -> Slot {
        Slot::of_hash(self.0 >> SLOT_SHIFT)
    }

    /// Returns whether it is the lease of one key with a time to live.
    pub const fn is_own(self) -> bool {
        self.0 & OWN_BIT != 0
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

/// What `granted` of a resumed lease has beyond its full TTL. No log index and no stated time is this high.
const RESUMED: u64 = 1 << 56;

impl LeaseRow {
    /// Returns the row of a *resumed* lease: a copy that has only some time left, until a renewal gives it the full TTL
    /// of this one. Needs catalog format 6. Older backup tools read it as a lease whose TTL is the time left.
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
        let (ttl_ms, renewed, borrowed) = (row.ttl_ms, row.renewed, row.remote);
        Self { id, ttl_ms, renewed, remote: borrowed, single_key: id.is_own() }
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

    proptest! {
        #[test]
        fn an_id_contains_its_slot_and_reads_back(slot in 0..Slot::COUNT, number: u64, own: bool) {
            let slot = Slot::new(slot).unwrap();
            let id = if own { LeaseId::own(slot, number) } else { LeaseId::new(slot, number) };
            prop_assert_eq!((id.slot(), id.is_own()), (slot, own));
            prop_assert_eq!(id.to_string().parse::<LeaseId>(), Ok(id));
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
