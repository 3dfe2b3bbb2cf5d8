//! Records of an eventual shard: log entries, the head row, records of lost writes.
//!
//! Every change of a row is a record in the shard's log, so that replaying the log restores its
//! state. Promises: decoding returns what was encoded; enums grow at the end only. In the record of
//! an operation the dot comes first, so that a stream can skip operations that its reader has
//! without decoding the rest ([`dot_of`]).

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::cell::Cell;
use super::dot::{Dot, Hlc, Vector};
use super::fate::{LostRecord, Member, StabilityAck};
use super::keyed_request::KeyedRequest;
use super::op::{Field, Op};
use crate::codec::{self, CodecError};

/// One entry of an eventual shard's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// An operation of any origin.
    Op(Op),
    /// A part of a state sync: the merged cells.
    Merge(MergedCells),
    /// A state sync is complete (rule R1): only now the vector advances.
    Reached(StateSyncDone),
    /// Losses that have become final: the removed versions leave their cells, and the records of
    /// the losses stay.
    Final(Vec<LostRecord>),
    /// The shard was closed cleanly. If this is the last record, its actor may continue.
    Closed,
    /// A part of a record that is too long for one log entry. A record whose last part is missing
    /// was never flushed completely, and counts as not written.
    Piece {
        /// The number of parts before this one.
        at: u64,
        /// The number of parts after this one.
        left: u64,
        /// The bytes.
        bytes: Bytes,
    },
    /// This replica accepts no more writes of its own, as of an epoch of the catalog.
    Gate(WriteFence),
    /// What this replica knows of the time. Written only while the catalog allows TTLs.
    Clock(ClockState),
    /// A part of a state sync: the idempotency records of writes that come with its rows. Needs catalog format 7.
    Requests(Vec<KeyedRequest>),
}

/// The times that a replica keeps over a restart (rule R10), in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockState {
    /// The last trusted time, plus the running time since.
    pub steady_ms: u64,
    /// The same, plus the downtimes that the wall clock has shown.
    pub with_downtime_ms: u64,
    /// The time of the clock that is followed.
    pub wall_ms: u64,
    /// The time after the oldest step that is not accepted yet; `steady_ms` without one.
    pub step_ms: u64,
    /// The running time since that step.
    pub step_age_ms: u64,
}

/// The epoch of the catalog up to which a replica stays closed, whatever its own catalog says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteFence {
    /// The epoch by which it was closed: an older catalog does not open it.
    pub epoch: u64,
    /// Whether it is closed for reads as well.
    pub sealed: bool,
}

/// Some cells of a state sync.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergedCells {
    /// The operations that the source had applied when it read them.
    pub vector: Vector,
    /// The cells after the merge; `None` for a removed one.
    pub cells: Vec<(Bytes, Field, Option<Cell>)>,
    /// The source's records of lost writes to these keys.
    pub lost: Vec<LostRecord>,
}

/// The end of a state sync.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateSyncDone {
    /// The operations that the source had applied when the sync began.
    pub vector: Vector,
    /// The stability acks that the source knew then.
    pub stability_acks: BTreeMap<Member, StabilityAck>,
    /// The highest timestamp that the source knew.
    pub hlc: Hlc,
}

/// The state of a shard besides its cells.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The operations that are applied.
    pub vector: Vector,
    /// The newest stability ack of each member.
    pub stability_acks: BTreeMap<Member, StabilityAck>,
    /// The highest timestamp that was assigned or observed.
    pub hlc: Hlc,
    /// Totals of lost writes.
    pub totals: Totals,
}

/// Totals of lost writes, including those whose records were removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// Number of lost writes.
    pub lost: u64,
    /// Bytes of their values.
    pub lost_bytes: u64,
}

/// Estimated length of a record's byte strings, to allocate the buffer once.
const VALUE_BYTES_GUESS: usize = 256;

macro_rules! coded {
    ($name:ident, $what:literal) => {
        impl $name {
            /// Returns the encoded bytes.
            pub fn encode(&self) -> Bytes {
                codec::encode_whole(self, VALUE_BYTES_GUESS)
            }

            /// Decodes the bytes.
            ///
            /// # Errors
            ///
            /// When no known release wrote them.
            pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
                codec::decode_whole($what, bytes)
            }
        }
    };
}

coded!(Record, "a record of an eventual log");
coded!(Head, "the head of an eventual shard");
coded!(LostRecord, "a record of a lost write");
coded!(KeyedRequest, "the writes of an idempotency key");
coded!(Cell, "a cell");
coded!(Op, "an operation");

/// Returns the bytes of an operation's record.
pub fn encode_op(op: &Op) -> Bytes {
    /// [`Record::Op`] with a borrowed operation.
    #[derive(Serialize)]
    enum Borrowed<'a> {
        Op(&'a Op),
    }
    codec::encode_whole(&Borrowed::Op(op), VALUE_BYTES_GUESS)
}

/// Returns whether a record is a part of a longer one.
pub fn is_piece(record: &[u8]) -> bool {
    /// The variant number of [`Record::Piece`].
    const PIECE: u8 = 5;
    record.starts_with(&[codec::VERSION, PIECE])
}

/// Returns the dot of the operation in a record; `None` if it is a record of another kind.
pub fn dot_of(record: &[u8]) -> Option<Dot> {
    /// The variant number of [`Record::Op`].
    const OP: u8 = 0;
    let rest = record.strip_prefix(&[codec::VERSION, OP])?;
    postcard::take_from_bytes::<Dot>(rest).ok().map(|(dot, _)| dot)
}
