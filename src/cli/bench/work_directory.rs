//! The directory in which a benchmark runs its nodes.
//!
//! Promises: it is new and has a random name, so the benchmark deletes nothing that was there before. After a failure it
//! stays with the logs of the nodes, and a note names it.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::{CommandError, print};

/// A directory that this process has created.
#[derive(Debug)]
pub(super) struct WorkDirectory(PathBuf);

impl WorkDirectory {
    /// Creates it in the directory that the user has named.
    pub(super) fn create(parent: &Path) -> Result<Self, CommandError> {
        let failed = |error| CommandError::file("written", parent, &error);
        fs::create_dir_all(parent).map_err(failed)?;
        let created = tempfile::Builder::new()
            .prefix("nodes-")
            .permissions(fs::Permissions::from_mode(0o700))
            .tempdir_in(parent);
        Ok(Self(created.map_err(failed)?.keep()))
    }

    pub(super) fn path(&self) -> PathBuf {
        self.0.clone()
    }

    /// Removes it, after a success or an interruption.
    pub(super) fn remove(&self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            print::note(format!("warning: {} cannot be removed: {error}", self.0.display()));
        }
    }
}

impl Drop for WorkDirectory {
    fn drop(&mut self) {
        // This removes only an empty directory.
        if fs::remove_dir(&self.0).is_err() && self.0.exists() {
            print::note(format!("The files of the nodes stay in {}", self.0.display()));
        }
    }
}
