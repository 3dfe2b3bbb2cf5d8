//! The change of one row: what the package `model` computes and the package `storage` applies.
//!
//! Why it exists: neither of the two packages depends on the other, so their common types are below
//! both.

use bytes::Bytes;

/// The lowest kind of change that is a control record: a note in the history about its log entry, which changes no row. Its
/// content takes the place of the previous value.
pub const CONTROL_KIND_MIN: u8 = 0x80;

/// One change to a group's rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect {
    /// The row's key.
    pub key: Bytes,
    /// The new value; `None` removes the row.
    pub value: Option<Bytes>,
    /// Set on changes that the group's history records.
    pub history: Option<Recorded>,
}

/// The part of a recorded change that is not in [`Effect`]: the previous value and the kind of
/// change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recorded {
    /// The previous value; `None` when there was no row.
    pub before: Option<Bytes>,
    /// The kind of change, defined by the caller; opaque here.
    pub change_kind: u8,
}

impl Effect {
    /// Creates a change that the history does not record.
    pub const fn plain(key: Bytes, value: Option<Bytes>) -> Self {
        Self { key, value, history: None }
    }

    /// Returns whether this is a control record; see [`CONTROL_KIND_MIN`].
    pub fn is_control_record(&self) -> bool {
        self.history.as_ref().is_some_and(|recorded| recorded.change_kind >= CONTROL_KIND_MIN)
    }
}
