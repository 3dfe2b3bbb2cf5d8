//! The events that a watch sends to its client.
//!
//! Promises: the names of kinds and reasons are part of the public API.

use std::sync::Arc;

use bytes::Bytes;

use tetrarch_model::{GroupId, Row};

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The key was written.
    Put,
    /// The key was deleted.
    Delete,
    /// The key was deleted with its lease.
    Expire,
}

impl Kind {
    /// Returns the kind of a recorded change; `None` for changes that are not shown.
    pub(crate) const fn of(note: u8) -> Option<Self> {
        match note {
            0 => Some(Self::Put),
            1 => Some(Self::Delete),
            2 => Some(Self::Expire),
            _ => None,
        }
    }

    /// Returns the name of the kind, which is part of the public API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Delete => "delete",
            Self::Expire => "expire",
        }
    }
}

/// The kinds of changes that a watch shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kinds {
    /// Writes.
    pub put: bool,
    /// Deletes.
    pub delete: bool,
    /// Deletions with a lease.
    pub expire: bool,
}

impl Kinds {
    /// All kinds.
    pub const ALL: Self = Self { put: true, delete: true, expire: true };

    pub(super) const fn contains(self, kind: Kind) -> bool {
        match kind {
            Kind::Put => self.put,
            Kind::Delete => self.delete,
            Kind::Expire => self.expire,
        }
    }
}

/// A change of a key, or a key of the initial state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watched {
    /// The kind of the change.
    pub kind: Kind,
    /// The key.
    pub key: Bytes,
    /// The key's group.
    pub group: GroupId,
    /// The group that the key's ETags name.
    pub tag_group: GroupId,
    /// The index of the log entry that changed the key.
    pub index: u64,
    /// Its number within the entry.
    pub seq: u32,
    /// The row after the change; `None` when there is none.
    pub row: Option<Row>,
    /// The row before the change, if it was requested.
    pub previous: Option<Row>,
    /// Whether the key is part of the initial state.
    pub initial: bool,
    /// The cursor after this change.
    pub cursor: Arc<str>,
}

/// An event of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEvent {
    /// A change.
    Change(Box<Watched>),
    /// The initial state is complete; the changes since follow.
    Synced {
        /// The cursor after the initial state.
        cursor: Arc<str>,
    },
    /// The changes since the last such event, or since `Synced`, are whole transactions. Only in units.
    Commit {
        /// The cursor after them.
        cursor: Arc<str>,
    },
    /// All changes up to this cursor are delivered.
    Bookmark {
        /// The cursor.
        cursor: Arc<str>,
    },
    /// The watch has ended.
    End {
        /// The reason.
        reason: EndReason,
        /// The cursor from which a new watch continues.
        cursor: Arc<str>,
    },
}

/// The reason why a watch ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// The next changes are no longer retained: the client was too slow for the history.
    HistoryTrimmed,
    /// The namespace was deleted.
    NamespaceDeleted,
    /// The history of the namespace was disabled.
    HistoryOff,
    /// The node is stopping: continue at another one.
    NodeStopping,
    /// A group could not be reached.
    Unavailable,
    /// A row cannot be decoded.
    Broken,
}

impl EndReason {
    /// Returns the name of the reason, which is part of the public API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::HistoryTrimmed => "too_slow",
            Self::NamespaceDeleted => "namespace_deleted",
            Self::HistoryOff => "watch_off",
            Self::NodeStopping => "node_stopping",
            Self::Unavailable => "unavailable",
            Self::Broken => "internal",
        }
    }
}
