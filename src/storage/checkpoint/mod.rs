//! Checkpoints: one sorted file with checksums per group and applied index.
//!
//! Why it exists: checkpoints and the log are the only durable copy of a node's data. The log is
//! purged only up to a durable checkpoint. The same file is the snapshot that is sent to a
//! follower.
//!
//! Promises: a file under its final name is complete and durable. A [`Checkpoint`] handle keeps its
//! file in place. An older file is removed once a newer durable one exists and no handle is left.
//! Relies on: `Disk`, whose rename is atomic.

mod change_page;
mod examine;
mod format;
mod open_files;
mod patched_file;
mod reader;
mod receive;
mod row_stream;
mod salvage;
mod store;
mod table;
mod writer;

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Disk, GroupId, StorageError};

pub use change_page::{ChangePage, KeyChange, decode_changes, encode_change};
pub use examine::{ExaminedCheckpoint, examine};
pub(crate) use format::HISTORY;
pub use format::RowTotals;
pub use reader::CheckpointReader;
pub use receive::CheckpointReceiver;
pub use row_stream::{RowPart, RowReader, RowStream, RowStreamError, decode_rows, encode_row};
pub use salvage::{SalvagedCheckpoint, salvage};
pub(crate) use store::CheckpointStore;
pub(crate) use table::Table;
pub(crate) use writer::Writer;

/// The index up to which a group's log has been applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The index of the last applied entry.
    pub index: u64,
    /// Data that the caller stores with the index (log id, membership); opaque here.
    pub metadata: Bytes,
}

/// A complete file, under its temporary or final name.
#[derive(Clone, Debug)]
pub(crate) struct CheckpointFile {
    pub(crate) path: PathBuf,
    pub(crate) group: GroupId,
    pub(crate) applied: Applied,
    pub(crate) bytes: u64,
    pub(crate) totals: RowTotals,
}

/// A handle to a durable checkpoint; cheap to clone. The file is kept as long as a handle exists.
#[derive(Clone, Debug)]
pub struct Checkpoint(Arc<CheckpointInner>);

#[derive(Debug)]
struct CheckpointInner {
    disk: Arc<dyn Disk>,
    file: CheckpointFile,
    // Changes once: from the temporary to the final path, when a received file is installed.
    path: Mutex<PathBuf>,
    // Whether to remove the file with the last handle: set when a newer checkpoint is durable, and
    // for a received file until it is installed.
    deletes_on_drop: AtomicBool,
}

impl Checkpoint {
    fn at_path(disk: Arc<dyn Disk>, file: CheckpointFile) -> Self {
        Self::new(disk, file, false)
    }

    fn received(disk: Arc<dyn Disk>, file: CheckpointFile) -> Self {
        Self::new(disk, file, true)
    }

    fn new(disk: Arc<dyn Disk>, file: CheckpointFile, deletes_on_drop: bool) -> Self {
        let path = Mutex::new(file.path.clone());
        Self(Arc::new(CheckpointInner {
            disk,
            file,
            path,
            deletes_on_drop: AtomicBool::new(deletes_on_drop),
        }))
    }

    /// Returns the group of the rows.
    pub fn group(&self) -> GroupId {
        self.0.file.group
    }

    /// Returns the index up to which the rows reflect the log, with its `mark`.
    pub fn applied(&self) -> &Applied {
        &self.0.file.applied
    }

    /// Returns the length of the file.
    pub fn bytes(&self) -> u64 {
        self.0.file.bytes
    }

    /// Returns the number of rows.
    pub fn rows(&self) -> u64 {
        self.0.file.totals.rows
    }

    /// Returns the sum of the rows' hashes, which does not depend on their order. It is equal on
    /// replicas with equal rows.
    pub fn digest(&self) -> u64 {
        self.0.file.totals.digest
    }

    /// Returns number, digest and bytes of the rows.
    pub fn totals(&self) -> RowTotals {
        self.0.file.totals
    }

    /// Returns the path of the file, relative to the data directory.
    pub fn path(&self) -> PathBuf {
        self.0.path.lock().clone()
    }

    /// Opens the file to read its bytes from the start.
    pub fn open(&self) -> Result<CheckpointReader, StorageError> {
        let file = reader::open(&*self.0.disk, &self.path())?;
        Ok(CheckpointReader::new(self.clone(), file))
    }

    fn table(&self) -> Result<Table, StorageError> {
        Table::open(&*self.0.disk, &self.path())
    }

    fn delete_on_drop(&self) {
        self.0.deletes_on_drop.store(true, Ordering::Release);
    }

    fn set_path(&self, path: PathBuf) {
        *self.0.path.lock() = path;
        self.0.deletes_on_drop.store(false, Ordering::Release);
    }
}

impl Drop for CheckpointInner {
    fn drop(&mut self) {
        if self.deletes_on_drop.load(Ordering::Acquire) {
            remove_quietly(&*self.disk, &self.path.lock());
        }
    }
}

/// Removes a file that is no longer needed; if that fails, the next open removes it.
fn remove_quietly(disk: &dyn Disk, path: &Path) {
    if let Err(error) = disk.remove(path) {
        tracing::warn!(path = %path.display(), %error, "cannot remove an unused checkpoint file; the next start removes it");
    }
}
