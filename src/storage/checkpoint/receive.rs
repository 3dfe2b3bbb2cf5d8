//! Receives a checkpoint from another node into a temporary file.
//!
//! Promises: `finish` returns a checkpoint only if every checksum matches, it belongs to the
//! expected group, and it is synced. Only `State::install` makes it current. Dropping a receiver,
//! or a received checkpoint that was not installed, removes its file.

use std::path::PathBuf;
use std::sync::Arc;

use super::format::corrupt;
use super::{Checkpoint, Table, reader};
use crate::{Disk, DiskFile, GroupId, StorageError};

/// A checkpoint that is being received.
#[derive(Debug)]
pub struct CheckpointReceiver {
    disk: Arc<dyn Disk>,
    file: Arc<dyn DiskFile>,
    path: Option<PathBuf>,
    group: GroupId,
    offset: u64,
}

impl CheckpointReceiver {
    /// Creates the temporary file at `path`.
    pub(super) fn create(
        disk: Arc<dyn Disk>,
        path: PathBuf,
        group: GroupId,
    ) -> Result<Self, StorageError> {
        let file = disk
            .open(&path, crate::OpenMode::Create)
            .map_err(|e| StorageError::io("create received checkpoint", &path, e))?;
        Ok(Self { disk, file, path: Some(path), group, offset: 0 })
    }

    /// Appends the next bytes of the file. Blocks.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        let path = self.path.clone().unwrap_or_default();
        self.file
            .write_at(self.offset, bytes)
            .map_err(|e| StorageError::io("write received checkpoint", path, e))?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    /// Returns the number of bytes received so far.
    pub fn bytes(&self) -> u64 {
        self.offset
    }

    /// Verifies every checksum and makes the file durable. Blocks.
    pub fn finish(mut self) -> Result<Checkpoint, StorageError> {
        let path = self.path.clone().unwrap_or_default();
        self.file.sync().map_err(|e| StorageError::io("sync received checkpoint", &path, e))?;
        let inspected = reader::inspect(&*self.disk, &path)?;
        Table::open(&*self.disk, &path)?.verify()?;
        if inspected.group != self.group {
            let reason = format!(
                "the checkpoint is of group {}, expected group {}",
                inspected.group, self.group
            );
            return Err(corrupt(&path, 0, &reason));
        }
        self.path = None;
        Ok(Checkpoint::received(self.disk.clone(), inspected))
    }
}

impl Drop for CheckpointReceiver {
    fn drop(&mut self) {
        if let Some(path) = self.path.take() {
            super::remove_quietly(&*self.disk, &path);
        }
    }
}
