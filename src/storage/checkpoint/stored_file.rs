//! A file of a checkpoint, which stays on the disk as long as something uses it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::{Disk, OpenMode};

/// The name of the empty file that makes the next start check all files of a group.
pub(super) const SUSPECT: &str = "suspect";

/// A handle to a file; cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct StoredFile(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// Whether the last handle leaves the file: only while a durable checkpoint has it.
    is_kept: AtomicBool,
}

impl StoredFile {
    /// Creates the handle of a file that is removed with its last handle, unless it is kept.
    pub(super) fn new(disk: Arc<dyn Disk>, path: PathBuf, is_kept: bool) -> Self {
        Self(Arc::new(Shared { disk, path, is_kept: AtomicBool::new(is_kept) }))
    }

    pub(super) fn disk(&self) -> &dyn Disk {
        &*self.0.disk
    }

    /// Returns the path, relative to the data directory.
    pub(super) fn path(&self) -> &Path {
        &self.0.path
    }

    pub(super) fn set_kept(&self, is_kept: bool) {
        self.0.is_kept.store(is_kept, Ordering::Release);
    }

    /// Records that a read has found damage. The node stops, and its next start must find the damage
    /// before it serves, however large the files are.
    pub(super) fn suspect(&self) {
        if !self.0.is_kept.load(Ordering::Acquire) {
            return;
        }
        let path = self.path().with_file_name(SUSPECT);
        if let Err(error) = self.disk().open(&path, OpenMode::Create) {
            tracing::warn!(path = %path.display(), %error, "cannot record that a file is damaged");
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if !self.is_kept.load(Ordering::Acquire) {
            remove_quietly(&*self.disk, &self.path);
        }
    }
}

/// Removes a file that is no longer needed; if that fails, the next open removes it.
pub(super) fn remove_quietly(disk: &dyn Disk, path: &Path) {
    if let Err(error) = disk.remove(path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "cannot remove an unused checkpoint file; the next start removes it");
    }
}
