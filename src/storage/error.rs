//! Errors of storage, one variant for each reaction of the node.
//!
//! None of these is ever retried in place: after a failed sync, a later successful one proves
//! nothing.

use std::io;
use std::path::PathBuf;

/// An error of storage.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// Bytes on disk differ from what was written. The node refuses to start, or stops.
    #[error("{path}: corrupt at offset {offset}: {reason}", path = path.display())]
    Corrupt {
        /// The file, relative to the data directory.
        path: PathBuf,
        /// The offset in the file, in bytes.
        offset: u64,
        /// What was expected and what was found.
        reason: String,
    },
    /// The operating system returned an error. `action` is a verb phrase, such as "read log
    /// segment".
    #[error("cannot {action} {path}", path = path.display())]
    Io {
        /// The failed action.
        action: &'static str,
        /// The file, relative to the data directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The disk is full: free some space and restart the node.
    #[error("the disk is full ({action} {path}): make room, then restart the node", path = path.display())]
    Full {
        /// The failed action.
        action: &'static str,
        /// The file, relative to the data directory.
        path: PathBuf,
        /// Whether the action created or wrote a file.
        is_write: bool,
    },
    /// An earlier write or sync failed; nothing is accepted until the node is restarted.
    #[error("poisoned by an earlier failure: {reason}")]
    Poisoned {
        /// The first failure.
        reason: String,
    },
    /// The working index (sled) failed. It never holds the only copy of a row, so a restart
    /// rebuilds it.
    #[error("the working index failed: {reason}")]
    Index {
        /// The error text of sled.
        reason: String,
    },
    /// The disk has no space for a copy of a group's rows. Nothing has failed.
    #[error(
        "a copy of the rows needs {needed} bytes, and the node's disk has {free} left: make room, \
         or ask another node"
    )]
    NoSpace {
        /// The bytes that the copy needs, with some to spare.
        needed: u64,
        /// The free bytes.
        free: u64,
    },
    /// The group has no rows here: no entry was applied to it, or it was deleted.
    #[error("the group has no rows on this node")]
    NoGroup,
    /// The file was written by a newer version of the program.
    #[error("{path}: format version {found}, this binary reads up to {known}", path = path.display())]
    Version {
        /// The file, relative to the data directory.
        path: PathBuf,
        /// The version in the file.
        found: u8,
        /// The newest version that this program reads.
        known: u8,
    },
}

impl StorageError {
    /// Returns whether a text has the message of [`StorageError::Corrupt`]. Other nodes send only that.
    pub fn is_corruption_in(text: &str) -> bool {
        text.contains(": corrupt at offset ")
    }

    /// Wraps an error of the operating system; a full disk becomes [`StorageError::Full`].
    pub fn io(action: &'static str, path: impl Into<PathBuf>, source: io::Error) -> Self {
        let path = path.into();
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::Full { action, path, is_write: false }
            }
            _ => Self::Io { action, path, source },
        }
    }

    /// Wraps an error of creating or writing a file, like [`Self::io`].
    pub(crate) fn write(action: &'static str, path: impl Into<PathBuf>, source: io::Error) -> Self {
        match Self::io(action, path, source) {
            Self::Full { action, path, .. } => Self::Full { action, path, is_write: true },
            other => other,
        }
    }

    /// Returns whether the disk had no space for a write. The file is useless then, but unlike after a
    /// failed sync nothing is in doubt.
    pub(crate) fn is_refused_write(&self) -> bool {
        matches!(self, Self::Full { is_write: true, .. })
    }
}

impl From<StorageError> for io::Error {
    fn from(error: StorageError) -> Self {
        let kind = match &error {
            StorageError::Io { source, .. } => source.kind(),
            StorageError::Full { .. } | StorageError::NoSpace { .. } => io::ErrorKind::StorageFull,
            StorageError::NoGroup => io::ErrorKind::NotFound,
            StorageError::Corrupt { .. } | StorageError::Version { .. } => {
                io::ErrorKind::InvalidData
            }
            StorageError::Poisoned { .. } | StorageError::Index { .. } => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corruption_is_recognized_by_its_message() {
        let corrupt = StorageError::Corrupt { path: "a".into(), offset: 1, reason: "b".into() };
        assert!(StorageError::is_corruption_in(&format!("refused: {corrupt}")));
        assert!(!StorageError::is_corruption_in(&StorageError::NoGroup.to_string()));
    }
}
