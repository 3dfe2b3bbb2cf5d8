//! Locks a data directory for one process.
//!
//! Why it exists: two nodes in one directory would destroy each other's log. The lock is one of the
//! operating system (`flock`), so it ends with the process, however that ends. Programs that start
//! nodes must respect the lock as well, so it is in this package and not in storage.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::path::Path;

use crate::durable_files::create_dir_all_synced;

const FILE: &str = "LOCK";

/// A locked data directory; dropping it releases the lock.
#[derive(Debug)]
pub struct DirectoryLock {
    // Never read: the lock is held as long as the file is open.
    _file: File,
}

impl DirectoryLock {
    /// Locks the directory, and creates it if it is missing.
    ///
    /// # Errors
    ///
    /// `ResourceBusy` when another process holds the lock; otherwise the error of the operating
    /// system.
    pub fn take(root: &Path) -> io::Result<Self> {
        // For its owner only: it holds everything that clients store.
        create_dir_all_synced(root, 0o700)?;
        let file =
            OpenOptions::new().write(true).create(true).truncate(false).open(root.join(FILE))?;
        Self::lock(file)
    }

    /// Locks an existing directory without changing anything in it. Returns `None` if it has no lock
    /// file, so that no process can be using it.
    ///
    /// # Errors
    ///
    /// `ResourceBusy` when another process holds the lock; otherwise the error of the operating
    /// system, also when there is no such directory.
    pub fn take_unchanged(root: &Path) -> io::Result<Option<Self>> {
        std::fs::read_dir(root)?;
        match OpenOptions::new().read(true).open(root.join(FILE)) {
            Ok(file) => Self::lock(file).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn lock(file: File) -> io::Result<Self> {
        match file.try_lock() {
            Ok(()) => Ok(Self { _file: file }),
            Err(TryLockError::WouldBlock) => Err(io::Error::new(
                io::ErrorKind::ResourceBusy,
                "another process uses this directory; stop that process, or choose another --data-dir",
            )),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn directory_lock_is_exclusive_until_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let new = dir.path().join("parent/data");
        drop(DirectoryLock::take(&new).unwrap());
        assert_eq!(std::fs::metadata(&new).unwrap().permissions().mode() & 0o777, 0o700);
        let held = DirectoryLock::take(dir.path()).unwrap();
        assert_eq!(
            DirectoryLock::take(dir.path()).unwrap_err().kind(),
            io::ErrorKind::ResourceBusy
        );
        assert_eq!(
            DirectoryLock::take_unchanged(dir.path()).unwrap_err().kind(),
            io::ErrorKind::ResourceBusy
        );
        drop(held);
        DirectoryLock::take(dir.path()).unwrap();
    }

    #[test]
    fn read_only_lock_creates_no_file() {
        let dir = tempfile::tempdir().unwrap();
        assert!(DirectoryLock::take_unchanged(dir.path()).unwrap().is_none());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        let missing = DirectoryLock::take_unchanged(&dir.path().join("missing"));
        assert_eq!(missing.unwrap_err().kind(), io::ErrorKind::NotFound);
        drop(DirectoryLock::take(dir.path()).unwrap());
        let held = DirectoryLock::take_unchanged(dir.path()).unwrap();
        assert!(held.is_some() && DirectoryLock::take(dir.path()).is_err());
    }
}
