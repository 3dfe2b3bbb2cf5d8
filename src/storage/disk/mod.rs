//! File access behind a trait that a simulated disk can implement.
//!
//! Why it exists: only a disk that loses unsynced writes, tears the last write and reports that it
//! is full can show that no acknowledged write is lost. All durable files of a node are accessed
//! through this trait, except those of sled, which never holds the only copy of a row.
//!
//! Promises: bytes are durable once `sync` has returned `Ok`, if the disk reports syncs truthfully.
//! A created, renamed or removed name is durable after `sync_dir` of its directory. All paths are
//! relative to the disk's root. All calls block.

mod offline;
pub mod real;
#[cfg(any(test, feature = "testing"))]
pub mod sim;
#[cfg(any(test, feature = "testing"))]
mod torn_writes;

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use offline::OfflineDisk;
pub use real::RealDisk;
#[cfg(any(test, feature = "testing"))]
pub use sim::SimDisk;

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file for reading.
    Read,
    /// Opens an existing file for reading and writing.
    ReadWrite,
    /// Creates the file, or truncates it if it exists, for reading and writing.
    Create,
}

/// The directory tree of a node.
pub trait Disk: Send + Sync + 'static {
    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames a file; replaces the file at `to` if there is one.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Gives a file a second name (a hard link); fails if that name is taken.
    fn link(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Removes a name of a file, and the file with its last name.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Creates a directory and its parents; no error if it exists.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory; fails if it is not empty.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;

    /// Returns the names in a directory, sorted; none if the directory does not exist.
    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>>;

    /// Makes the names in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Returns whether the path is a file or directory.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Returns the bytes that can still be written; `u64::MAX` if unknown.
    fn free_bytes(&self) -> io::Result<u64>;
}

tetrarch_runtime::debug_as_name!(Disk);

/// An open file. Each call names its offset, so that readers and the writer share one handle.
pub trait DiskFile: Send + Sync + 'static {
    /// Writes all of `bytes` at `offset`, and extends the file if needed.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Reads up to `buffer.len()` bytes at `offset`; fewer only at the end of the file. An async worker hands
    /// over its other tasks before it waits for the disk, if the system tells that.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Returns whether the byte at `offset` is in the page cache; true if the system cannot tell.
    fn is_cached(&self, _offset: u64) -> bool {
        true
    }

    /// Starts to read bytes into the page cache, and does not wait for them. The system may ignore the call.
    fn prefetch(&self, _offset: u64, _len: u64) {}

    /// Makes the contents durable, with the metadata that is needed to read them (`fdatasync`).
    fn sync(&self) -> io::Result<()>;

    /// Drops the file's clean pages from the page cache, so that the next read returns the bytes on
    /// the disk. After a failed sync these differ from the cached ones. The system may ignore the
    /// call.
    fn forget(&self) -> io::Result<()> {
        Ok(())
    }

    /// Extends the file with zeros for which the disk reserves space, without writing them. Returns false
    /// if the file system cannot do that.
    fn allocate(&self, _len: u64) -> io::Result<bool> {
        Ok(false)
    }

    /// Returns whether the file has more than one name.
    fn is_linked(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Returns the length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Returns whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
}

tetrarch_runtime::debug_as_name!(DiskFile);
