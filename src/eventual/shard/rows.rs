//! Rows that a shard keeps beside those of `model::eventual::rows`.
//!
//! The rows of the model are the same on every replica; these are a replica's own indexes and
//! counters. A replay of the log produces them as well.
//!
//! | kind | row | key behind the kind |
//! |---|---|---|
//! | `0x02` | [`LocalHead`] | |
//! | `0x03` | the number of [`Duplicate`] rows | |
//! | `0x04` | the last `Record::Clock` | |
//! | `0x18` | a cell with losses that are not recorded | that of the cell's row |
//! | `0x31` | an idempotency key by age, with its `KeyedRequest`; release 0.6.0 leaves the value empty | stamp 8, hash 8 |
//! | `0x38` | [`Duplicate`] | stamp 8, hash 8 |
//! | `0x39` | a key with a remembered request that has duplicates | hash of the key 8, hash 8 |
//! | `0x40` | a key, by each of its deadlines | deadline 8, key |
//!
//! Promises: no kind is also one of the model's, and none is ever reused.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use tetrarch_model::codec::{self, CodecError};
use tetrarch_model::eventual::rows::CELL;
use tetrarch_model::eventual::{Dot, Hlc, Vector, WriteFence};

/// Row of [`LocalHead`].
pub(crate) const OWN_KEY: &[u8] = &[0x02];
/// Row of the number of [`Duplicate`] rows.
pub(crate) const DUPLICATE_COUNT_KEY: &[u8] = &[0x03];
/// Row of what the replica knows of the time.
pub(crate) const CLOCK_KEY: &[u8] = &[0x04];
const OPEN: u8 = 0x18;
const ONCE_AGE: u8 = 0x31;
const DUPLICATE: u8 = 0x38;
const DUPLICATED: u8 = 0x39;
const DEADLINE: u8 = 0x40;

/// The local state of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalHead {
    /// Counters up to which an actor's operations came with state syncs: the log does not contain
    /// them.
    pub(crate) synced: Vector,
    /// Whether the last log entry says that the shard was closed.
    pub(crate) closed: bool,
    /// What incomplete state syncs have brought in part. The digest cannot be compared before all
    /// of it is applied.
    pub(crate) partial_sync: Vector,
    /// The last hybrid timestamp that any run has issued here.
    pub(crate) last_hlc: Hlc,
    /// The number of remembered idempotency keys.
    pub(crate) idempotency_records: u64,
    /// Bytes of the lost values that are kept.
    pub(crate) lost_bytes: u64,
    /// The last loss record whose value was dropped here; all before it have lost theirs, too.
    pub(crate) values_dropped_to: Bytes,
    /// The last write fence, set for a switch to the other mode.
    pub(crate) fence: Option<WriteFence>,
    /// No remembered idempotency key is older. Not stored: it only lets scans skip removed rows.
    #[serde(skip)]
    pub(crate) oldest_idempotency: Hlc,
}

/// The location of a loss record. Its key is
/// [`lost_at_key`](tetrarch_model::eventual::rows::lost_at_key).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LossPointer {
    /// The operation that removed the version unseen; `None` if the loss is recorded as outranked.
    pub(crate) swept_by: Option<Dot>,
    /// The row of the record.
    pub(crate) row: Bytes,
}

/// The request that used an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdempotencyRow {
    /// A hash of the request.
    pub(crate) body: u64,
    /// The operation.
    pub(crate) dot: Dot,
    /// The operation's hybrid timestamp.
    pub(crate) hlc: Hlc,
}

/// A request with an idempotency key that more than one node has executed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Duplicate {
    /// The key that was written.
    pub key: Bytes,
    /// The writes, in the order of their dots.
    pub writes: Vec<Dot>,
    /// The timestamp of the earliest write.
    pub hlc: Hlc,
}

macro_rules! coded {
    ($name:ident, $what:literal) => {
        impl $name {
            pub(crate) fn encode(&self) -> Bytes {
                codec::encode_whole(self, 64)
            }

            pub(crate) fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
                codec::decode_whole($what, bytes)
            }
        }
    };
}

coded!(LocalHead, "a replica's own row");
coded!(LossPointer, "the location of a lost write's record");
coded!(IdempotencyRow, "an idempotency key's request");
coded!(Duplicate, "a duplicate");

/// Returns the key of the row that lists a cell with losses which are not recorded.
pub(crate) fn open_key(cell_row: &[u8]) -> Bytes {
    with_kind(OPEN, cell_row)
}

/// Returns the key of the cell's row that belongs to an [`open_key`].
pub(crate) fn opened_cell(open_row: &[u8]) -> Bytes {
    with_kind(CELL, open_row)
}

fn with_kind(kind: u8, row: &[u8]) -> Bytes {
    let mut other = BytesMut::from(row);
    if let Some(first) = other.first_mut() {
        *first = kind;
    }
    other.freeze()
}

/// Returns the range of all [`open_key`] rows.
pub(crate) fn all_open() -> Range<Bytes> {
    Bytes::from_static(&[OPEN])..Bytes::from_static(&[OPEN + 1])
}

/// Returns the key of an idempotency key's row by age.
pub(crate) fn idempotency_age_key(hlc: Hlc, hash: u64) -> Bytes {
    let mut key = BytesMut::with_capacity(17);
    key.put_u8(ONCE_AGE);
    key.put_u64(hlc.0);
    key.put_u64(hash);
    key.freeze()
}

/// Splits a [`idempotency_age_key`] into timestamp and hash.
pub(crate) fn split_idempotency_age_key(row: &[u8]) -> Option<(Hlc, u64)> {
    let (hlc, rest) = row.get(1..)?.split_first_chunk::<8>()?;
    let hash = rest.first_chunk::<8>()?;
    Some((Hlc(u64::from_be_bytes(*hlc)), u64::from_be_bytes(*hash)))
}

/// Returns the range of the [`idempotency_age_key`] rows from a timestamp on, the oldest first.
pub(crate) fn idempotency_ages_from(hlc: Hlc) -> Range<Bytes> {
    idempotency_age_key(hlc, 0)..Bytes::from_static(&[ONCE_AGE + 1])
}

/// Returns the key of the [`Duplicate`] that belongs to an idempotency record.
pub(crate) fn duplicate_key(hlc: Hlc, hash: u64) -> Bytes {
    with_kind(DUPLICATE, &idempotency_age_key(hlc, hash))
}

/// Returns the range of all [`Duplicate`] rows.
pub(crate) fn all_duplicates() -> Range<Bytes> {
    Bytes::from_static(&[DUPLICATE])..Bytes::from_static(&[DUPLICATE + 1])
}

/// Returns the key of the row which says that a request to a key has duplicates.
pub(crate) fn duplicated_key(key: &[u8], hash: u64) -> Bytes {
    let mut row = BytesMut::with_capacity(17);
    row.put_u8(DUPLICATED);
    row.put_u64(xxh3_64(key));
    row.put_u64(hash);
    row.freeze()
}

/// Returns the hash of the idempotency key in a [`duplicated_key`].
pub(crate) fn hash_of_duplicated(row: &[u8]) -> u64 {
    u64::from_be_bytes(*row.last_chunk().expect("the row ends with a hash"))
}

/// Returns the range of the [`duplicated_key`] rows of a key, and of others with the same hash.
pub(crate) fn duplicated_of(key: &[u8]) -> Range<Bytes> {
    duplicated_key(key, 0)..after(&duplicated_key(key, u64::MAX))
}

/// Returns the range of all [`duplicated_key`] rows.
pub(crate) fn all_duplicated() -> Range<Bytes> {
    Bytes::from_static(&[DUPLICATED])..Bytes::from_static(&[DUPLICATED + 1])
}

/// Returns the key of the row that lists a key under one of its deadlines.
pub(crate) fn deadline_key(deadline_ms: u64, key: &[u8]) -> Bytes {
    let mut row = BytesMut::with_capacity(9 + key.len());
    row.put_u8(DEADLINE);
    row.put_u64(deadline_ms);
    row.put_slice(key);
    row.freeze()
}

/// Returns the key that a [`deadline_key`] row lists.
pub(crate) fn key_of_deadline(row: &[u8]) -> Bytes {
    Bytes::copy_from_slice(row.get(9..).unwrap_or_default())
}

/// Returns the position between the [`deadline_key`] rows that are due at a time and the later ones.
pub(crate) fn deadlines_after(time_ms: u64) -> Bytes {
    deadline_key(time_ms.saturating_add(1), b"")
}

/// Returns the range of all [`deadline_key`] rows.
pub(crate) fn all_deadlines() -> Range<Bytes> {
    Bytes::from_static(&[DEADLINE])..Bytes::from_static(&[DEADLINE + 1])
}

/// Returns the smallest key behind a row's key.
pub(crate) fn after(row: &[u8]) -> Bytes {
    let mut next = BytesMut::with_capacity(row.len() + 1);
    next.put_slice(row);
    next.put_u8(0);
    next.freeze()
}
