//! Operations as they are logged and sent.
//!
//! The delta of every type is its operation: which dots of which cells it removes, and what it puts
//! in their place under its own dot.
//!
//! Promises: decoding returns what was encoded; enums grow at the end only. Relies on `codec` for
//! the encoding. The dot comes first, so that a stream can skip operations that its reader has
//! without decoding the rest.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::cell::Content;
use super::dot::{Dot, Hlc, Vector};

/// One write or stability ack, with its dot and time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Op {
    /// Its dot: the actor and the operation's number among the actor's operations.
    pub dot: Dot,
    /// The time by its origin's hybrid clock.
    pub hlc: Hlc,
    /// The effect of the operation.
    pub kind: OpKind,
}

/// The effect of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpKind {
    /// Changes cells of one key atomically.
    Write {
        /// The key.
        key: Bytes,
        /// One change for each cell, in the order of fields.
        changes: Vec<CellChange>,
        /// Hashes of the client's idempotency key and of the request's body, to recognise a
        /// repeated request.
        idempotency_key: Option<(u64, u64)>,
    },
    /// Reports what its origin had applied when it was written. Final losses are derived from these
    /// acks.
    StabilityAck {
        /// The operations that the origin had applied, without this one.
        vector: Vector,
        /// The version of the member list that the origin used.
        members: u64,
    },
}

/// A change of one cell.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellChange {
    /// The cell within the key.
    pub field: Field,
    /// The removed versions: only dots that its origin's vector covered (rule R3). The last entry may
    /// be [`Removed::TRACKED`].
    pub removes: Vec<Removed>,
    /// The new version, under the operation's dot.
    pub put: Option<Put>,
}

/// A version that an operation removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removed {
    /// The dot of the version.
    pub dot: Dot,
    /// Whether the client had seen the version, or a read at that moment would have returned it. If
    /// not, the version is lost.
    pub seen: bool,
}

/// A new version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// Its content.
    pub content: Content,
    /// The number of writes in its history, itself included: one more than the largest number of
    /// any version that was seen.
    pub lineage: u64,
    /// For a register, the number of its actor's writes to this cell so far, so that counting the
    /// write twice makes no difference. For an addition with an idempotency key, the bits of its amount. Otherwise 0.
    pub write_count: u64,
}

/// The position of a cell within a key: the names from the outermost object to the innermost, and
/// the kind of cell.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Field {
    /// The path; empty for the key itself. The last name of a set's element is the element.
    pub path: Vec<Bytes>,
    /// The kind of cell.
    pub kind: FieldKind,
}

/// The kind of a cell. New kinds go to the end.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum FieldKind {
    /// Marks that the key, or the object at the path, exists, although it may be empty.
    Exists,
    /// A value.
    #[default]
    Register,
    /// A counter: one running total per actor.
    Counter,
    /// An element of a set.
    Element,
}
