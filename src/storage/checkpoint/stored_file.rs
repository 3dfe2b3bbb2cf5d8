//! A file of a checkpoint, which stays on the disk as long as something uses it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::directory::link_path;
use super::files::DirectoryGuard;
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
    /// The segments to which the file has links, which are removed with it.
    segments: Mutex<Vec<u64>>,
    /// Keeps the directory for a file that may not exist yet.
    _directory: Option<Arc<DirectoryGuard>>,
}

impl StoredFile {
    /// Creates the handle of a file that a durable checkpoint has.
    pub(super) fn kept(disk: Arc<dyn Disk>, path: PathBuf) -> Self {
        let (is_kept, segments) = (AtomicBool::new(true), Mutex::default());
        Self(Arc::new(Shared { disk, path, is_kept, segments, _directory: None }))
    }

    /// Creates the handle of a file that does not exist yet. It is removed with its last handle, unless it is kept.
    pub(super) fn future(disk: Arc<dyn Disk>, path: PathBuf, guard: Arc<DirectoryGuard>) -> Self {
        let (is_kept, segments) = (AtomicBool::new(false), Mutex::default());
        Self(Arc::new(Shared { disk, path, is_kept, segments, _directory: Some(guard) }))
    }

    pub(super) fn disk(&self) -> &dyn Disk {
        &*self.0.disk
    }

    pub(super) fn shared_disk(&self) -> &Arc<dyn Disk> {
        &self.0.disk
    }

    /// Sets the segments to which the file may have links.
    pub(super) fn set_segments(&self, segments: impl Iterator<Item = u64>) {
        *self.0.segments.lock() = segments.collect();
    }

    /// Returns the paths of the file and of its links.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        self.0.paths()
    }

    /// Returns the path, relative to the data directory.
    pub(super) fn path(&self) -> &Path {
        &self.0.path
    }

    pub(super) fn is_kept(&self) -> bool {
        self.0.is_kept.load(Ordering::Acquire)
    }

    pub(super) fn set_kept(&self, is_kept: bool) {
        self.0.is_kept.store(is_kept, Ordering::Release);
    }

    /// Records that a read has found damage. The node stops, and its next start must find the damage
    /// before it serves, however large the files are.
    pub(super) fn suspect(&self) {
        if !self.is_kept() {
            return;
        }
        let path = self.path().with_file_name(SUSPECT);
        if let Err(error) = self.disk().open(&path, OpenMode::Create) {
            tracing::warn!(path = %path.display(), %error, "cannot record that a file is damaged");
        }
    }
}

impl Shared {
    fn paths(&self) -> Vec<PathBuf> {
        let segments = self.segments.lock();
        let links = segments.iter().map(|segment| link_path(&self.path, *segment));
        std::iter::once(self.path.clone()).chain(links).collect()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if !self.is_kept.load(Ordering::Acquire) {
            self.paths().iter().for_each(|path| remove_quietly(&*self.disk, path));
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
