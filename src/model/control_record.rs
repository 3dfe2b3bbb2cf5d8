//! The control records in the change history that link the parts of a transaction across groups.
//!
//! Each Raft group has its own history, and such a transaction changes keys in several of them, at unrelated log
//! indexes. A reader that wants whole transactions must know which entries belong together. So the entry in which the
//! primary group decides (commits) the transaction, and each entry in which a participant finishes (applies) its part,
//! add a control record:
//!
//! ```text
//! group B   20: stores the intent, and locks the keys   no record
//! group A   11: decides                                 Decided  { parts: the intent at 20 in B }
//! group B   23: finishes                                Finished { intent at 20, decided at 11 in A }
//! ```
//!
//! Such a record is the last recorded change of its entry. It has the empty key of its namespace, which no client can
//! write, and so is retained as long as the changes that it describes. It is only in the history, and is no row.
//!
//! Invariants: each finish that a `Decided` record counts leaves a `Finished` record. Records name log indexes and
//! slots, not groups, because these keep their meaning in a resharding.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError};
use crate::id::{NamespaceId, Slot};
use crate::rows::data_key;

/// Kind of a change in the change history: a [`TxnControlRecord`], which takes the place of the previous value.
pub const CHANGE_TXN_CONTROL: u8 = tetrarch_runtime::CONTROL_KIND_MIN;

/// Returns the row key under which the history has the control records of a namespace.
pub fn control_key(namespace: NamespaceId) -> Bytes {
    data_key(namespace, b"")
}

/// Returns the range of row keys that has only [`control_key`].
pub fn control_rows(namespace: NamespaceId) -> (Bytes, Bytes) {
    (control_key(namespace), data_key(namespace, &[0]))
}

/// The role of a log entry in a transaction across groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnControlRecord {
    /// The primary has committed a transaction, or members of a batch.
    Decided {
        /// Wall clock of the coordinator.
        at_ms: u64,
        /// The intents that remain to be finished. Those of a batch at its primary have the index of this entry.
        parts: Vec<DecidedPart>,
        /// See [`TxnControlRecord::open_from`].
        open_from: u64,
    },
    /// A group has applied its part, which may have changed nothing.
    Finished {
        /// Wall clock of the coordinator at the `Prepare`.
        at_ms: u64,
        /// A slot of the primary.
        primary: Slot,
        /// The index of the intent.
        intent: u64,
        /// See [`Committed::decided_at`].
        decided_at: Option<u64>,
        /// Whether the history has the changes of the part.
        is_recorded: bool,
        /// See [`TxnControlRecord::open_from`].
        open_from: u64,
    },
}

/// The intents in one group that one entry of the primary has committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecidedPart {
    /// A slot of the group.
    pub slot: Slot,
    /// The index of the intents.
    pub intent: u64,
    /// Their number, which is above 1 only in a batch.
    pub finishes: u8,
}

impl TxnControlRecord {
    /// Returns the encoded control record.
    pub fn encode(&self) -> Bytes {
        codec::encode(self, &[])
    }

    /// Decodes a control record.
    ///
    /// # Errors
    ///
    /// When it is damaged.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        codec::decode_whole("mark of a transaction", bytes)
    }

    /// Returns the time of the entry's changes.
    pub const fn at_ms(&self) -> u64 {
        let (Self::Decided { at_ms, .. } | Self::Finished { at_ms, .. }) = self;
        *at_ms
    }

    /// Returns the index of the namespace's oldest intent in the group after the entry, or else that of the entry.
    pub const fn open_from(&self) -> u64 {
        let (Self::Decided { open_from, .. } | Self::Finished { open_from, .. }) = self;
        *open_from
    }
}

/// How a transaction was committed. Without an index it is encoded as a `bool`, as in catalog format 3.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct Committed {
    /// Whether the branch is `then`.
    pub succeeded: bool,
    /// The index of the deciding entry at the primary, if and only if that entry has a control record.
    pub decided_at: Option<u64>,
}

#[derive(Serialize, Deserialize)]
enum Stored {
    Else,
    Then,
    ElseAt(u64),
    ThenAt(u64),
}

impl From<bool> for Committed {
    fn from(succeeded: bool) -> Self {
        Self { succeeded, decided_at: None }
    }
}

impl From<Stored> for Committed {
    fn from(stored: Stored) -> Self {
        match stored {
            Stored::Else => Self::from(false),
            Stored::Then => Self::from(true),
            Stored::ElseAt(index) => Self { succeeded: false, decided_at: Some(index) },
            Stored::ThenAt(index) => Self { succeeded: true, decided_at: Some(index) },
        }
    }
}

impl From<Committed> for Stored {
    fn from(committed: Committed) -> Self {
        match (committed.succeeded, committed.decided_at) {
            (false, None) => Self::Else,
            (true, None) => Self::Then,
            (false, Some(index)) => Self::ElseAt(index),
            (true, Some(index)) => Self::ThenAt(index),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outcome_without_an_index_is_encoded_as_a_bool() {
        for succeeded in [false, true] {
            assert_eq!(
                codec::encode(&Committed::from(succeeded), &[]),
                codec::encode(&succeeded, &[])
            );
            for decided_at in [None, Some(300)] {
                let outcome = Committed { succeeded, decided_at };
                let read: Committed =
                    codec::decode_whole("outcome", &codec::encode(&outcome, &[])).unwrap();
                assert_eq!(read, outcome);
            }
        }
    }
}
