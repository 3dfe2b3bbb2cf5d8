//! The TTL index of a group: its keys with a TTL, on disk and in the order of their deadlines.
//!
//! Each key with a TTL has a lease of its own, a *single-key lease*. A group can have too many of them to keep in
//! memory, so they are stored by deadline, and the leader reads only those that are due soon.
//!
//! A write cannot add its key to the index itself: the replicated state machine has no clock, so the write does not
//! know its deadline. Its lease therefore begins in memory, like any lease. Soon afterwards the leader says in another
//! log entry from which time the TTL counts, which moves the lease from memory into the index. A renewal moves it back.
//! Times are those of the group's *lease clock*, which the leader advances and records in the log, not of a wall clock.
//!
//! ```text
//! entry 40   put k with a TTL of 60 s                      the lease is in memory
//! entry 43   "the TTL written at 40 counts from 100 s"     the index has the row (deadline 160 s, lease)
//! at 160 s   the leader finds the row due, and proposes the expiry of k
//! ```
//!
//! Invariants: the index has exactly one row for each single-key lease whose own row states a start time, and a summary
//! row counts them.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::apply::{ApplyError, View};
use super::codec::{self, CodecError};
use super::lease::{LeaseId, LeaseRow};
use super::lease_clock::{ClockRecord, renewed_at, stated_start_ms};
use super::rows::{TTL_INDEX, TTL_SUMMARY_KEY, numbered, split_numbered};

/// The command by which a leader records the lease clock, and adds keys to the index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexTtls {
    /// The record. If it has no effect, the whole command has none.
    pub record: ClockRecord,
    /// The keys.
    pub starts: Vec<TtlStart>,
}

/// The time from which the TTL of a key counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TtlStart {
    /// The lease of the key.
    pub id: LeaseId,
    /// The log index of its write or renewal. A lease that was renewed since is left alone.
    pub renewed: u64,
    /// A time of the lease clock at which that entry had been applied.
    pub start_ms: u64,
}

/// A row of the index. Entries are ordered like their rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TtlEntry {
    /// The time of the lease clock at which the key expires.
    pub deadline_ms: u64,
    /// The lease of the key.
    pub id: LeaseId,
    /// The TTL.
    pub ttl_ms: u64,
}

const WHAT_ENTRY: &str = "row of the TTL index";

impl TtlEntry {
    /// Returns the entry of a lease, if it is in the index.
    pub fn of(id: LeaseId, row: &LeaseRow) -> Option<Self> {
        let start_ms = stated_start_ms(row.renewed).filter(|_| id.is_own())?;
        Some(Self { deadline_ms: start_ms.saturating_add(row.ttl_ms), id, ttl_ms: row.ttl_ms })
    }

    /// Returns the position before all entries with this deadline.
    pub fn first_at(deadline_ms: u64) -> Self {
        Self { deadline_ms, ..Self::default() }
    }

    /// Returns [`LeaseRow::renewed`] of its lease.
    pub const fn renewed(&self) -> u64 {
        renewed_at(self.deadline_ms.saturating_sub(self.ttl_ms))
    }

    /// Returns the key of the row.
    pub fn key(&self) -> Bytes {
        numbered(TTL_INDEX, self.deadline_ms, &self.id.0.to_be_bytes())
    }

    /// Returns the value of the row.
    pub fn value(&self) -> Bytes {
        codec::encode(&self.ttl_ms, &[])
    }

    /// Decodes a row.
    pub fn decode(key: &[u8], value: &Bytes) -> Result<Self, CodecError> {
        let parts = split_numbered(TTL_INDEX, key)
            .and_then(|(deadline_ms, id)| Some((deadline_ms, id.try_into().ok()?)));
        let (deadline_ms, id) =
            parts.ok_or(CodecError::Length { what: WHAT_ENTRY, expected: 17, found: key.len() })?;
        let ttl_ms = codec::decode_whole(WHAT_ENTRY, value)?;
        Ok(Self { deadline_ms, id: LeaseId(u64::from_be_bytes(id)), ttl_ms })
    }
}

/// The row that describes the index. An empty index has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TtlSummary {
    /// The newest reading of the lease clock. Unlike the clock's own row, this one precedes the leases in the stream
    /// of a backup, which so need not keep them in memory.
    pub time_ms: u64,
    /// The number of keys, by the binary logarithm of their TTL in milliseconds.
    keys: BTreeMap<u32, u64>,
}

impl TtlSummary {
    /// Reads the summary from the rows of a group.
    ///
    /// # Errors
    ///
    /// When the row cannot be read.
    pub fn read(view: &dyn View) -> Result<Self, ApplyError> {
        Ok(view.get(TTL_SUMMARY_KEY)?.as_ref().map(Self::decode).transpose()?.unwrap_or_default())
    }

    /// Decodes the row.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        codec::decode_whole("summary of the TTL index", bytes)
    }

    /// Returns the row; `None` if the index is empty.
    pub fn row(&self) -> Option<Bytes> {
        (!self.keys.is_empty()).then(|| codec::encode(self, &[]))
    }

    /// Returns the number of keys in the index.
    pub fn keys(&self) -> u64 {
        self.keys.values().sum()
    }

    /// Returns the shortest TTL in the index, rounded down to a power of two.
    pub fn shortest_ttl_ms(&self) -> Option<u64> {
        self.keys.keys().next().and_then(|exponent| 1_u64.checked_shl(*exponent))
    }

    /// Counts an entry that is added.
    pub fn add(&mut self, entry: &TtlEntry) {
        *self.keys.entry(entry.ttl_ms.max(1).ilog2()).or_default() += 1;
    }

    /// Counts an entry that is removed.
    pub fn remove(&mut self, entry: &TtlEntry) {
        let exponent = entry.ttl_ms.max(1).ilog2();
        match self.keys.get_mut(&exponent) {
            Some(keys) if *keys > 1 => *keys -= 1,
            _ => drop(self.keys.remove(&exponent)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn entries_read_back_and_are_ordered_like_their_rows(numbers: [(u8, u64); 2], ttl_ms: u64) {
            let [one, other] = numbers
                .map(|(late, id)| TtlEntry { deadline_ms: 1 << (late % 12), id: LeaseId(id), ttl_ms });
            prop_assert_eq!(TtlEntry::decode(&one.key(), &one.value()), Ok(one));
            prop_assert_eq!(one.key().cmp(&other.key()), one.cmp(&other));
            prop_assert!(TtlEntry::decode(&one.key()[..16], &one.value()).is_err());
        }
    }
}
