//! The file `protection` of a data directory, which says whether the node required TLS when it last ran.
//!
//! Why it exists: a node whose settings were lost or edited must not continue in plain text. Releases before 0.7.0
//! neither write nor read the file.

use serde::{Deserialize, Serialize};

use super::checked_file;
use tetrarch_storage::{Disk, StorageError};

/// The name of the file.
pub const FILE: &str = "protection";

/// How the node protected its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protection {
    /// It accepted connections without TLS.
    Plain,
    /// It required TLS.
    Tls,
}

impl Protection {
    /// Reads the file; `None` if there is none. A damaged one counts as [`Self::Tls`].
    ///
    /// # Errors
    ///
    /// When the file cannot be read.
    pub fn read(disk: &dyn Disk) -> Result<Option<Self>, StorageError> {
        let bytes = checked_file::read(disk, FILE)?;
        Ok(bytes.map(|bytes| checked_file::decode(FILE, &bytes).unwrap_or(Self::Tls)))
    }

    /// Writes the file durably, unless it already says this.
    ///
    /// # Errors
    ///
    /// When the disk fails or is full.
    pub fn save(self, disk: &dyn Disk) -> Result<(), StorageError> {
        if Self::read(disk)? == Some(self) {
            return Ok(());
        }
        checked_file::write(disk, FILE, &self)
    }
}
