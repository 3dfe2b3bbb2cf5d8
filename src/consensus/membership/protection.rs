//! The empty file of a data directory whose name says whether the node required TLS when it last ran.
//!
//! Why it exists: a node whose settings were lost or edited must not continue in plain text. Releases before 0.7.0
//! neither write nor read the file.
//!
//! Promises: the file has no content that could be damaged. After a crash amid a change, TLS counts as required.

use std::io;
use std::path::Path;

use super::checked_file;
use tetrarch_storage::{Disk, OpenMode, StorageError};

/// How the node protected its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protection {
    /// It accepted connections without TLS.
    Plain,
    /// It required TLS.
    Tls,
}

impl Protection {
    /// Returns the name of the file.
    pub const fn file(self) -> &'static str {
        match self {
            Self::Plain => "protection.none",
            Self::Tls => "protection.tls",
        }
    }

    /// Looks for the file; `None` if there is none.
    ///
    /// # Errors
    ///
    /// When the directory cannot be read.
    pub fn read(disk: &dyn Disk) -> Result<Option<Self>, StorageError> {
        for protection in [Self::Tls, Self::Plain] {
            if disk.exists(Path::new(protection.file())).map_err(protection.failed("look for"))? {
                return Ok(Some(protection));
            }
        }
        Ok(None)
    }

    /// Creates the file durably, and removes the other one.
    ///
    /// # Errors
    ///
    /// When the disk fails.
    pub fn save(self, disk: &dyn Disk) -> Result<(), StorageError> {
        let path = Path::new(self.file());
        if !disk.exists(path).map_err(self.failed("look for"))? {
            disk.open(path, OpenMode::Create).map_err(self.failed("create"))?;
            disk.sync_dir(Path::new("")).map_err(self.failed("sync the directory of"))?;
        }
        let other = if self == Self::Tls { Self::Plain } else { Self::Tls };
        checked_file::remove(disk, other.file())
    }

    fn failed(self, action: &'static str) -> impl FnOnce(io::Error) -> StorageError {
        move |source| StorageError::io(action, self.file(), source)
    }
}
