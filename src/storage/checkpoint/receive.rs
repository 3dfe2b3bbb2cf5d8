//! Receives a checkpoint from another node into temporary files.
//!
//! Promises: `finish` returns a checkpoint only if every checksum matches, it belongs to the
//! expected group, and it is synced. Only `State::install` makes it current. Dropping a receiver,
//! or a received checkpoint that was not installed, removes its files. The sender does not choose their names.

use std::path::Path;
use std::sync::Arc;

use super::bundle::MAGIC;
use super::directory::{TEMPORARY_FILE, directory};
use super::files::Files;
use super::format::{corrupt, part_length};
use super::manifest::Manifest;
use super::stored_file::StoredFile;
use super::{Checkpoint, Parts};
use crate::limits::CHECKPOINT_SYNC_BYTES;
use crate::{DiskFile, GroupId, OpenMode, StorageError};

/// Bytes of a bundle before its manifest.
const BUNDLE_HEAD: usize = MAGIC.len() + 4;

/// A checkpoint that is being received.
#[derive(Debug)]
pub struct CheckpointReceiver {
    files: Arc<Files>,
    group: GroupId,
    /// The first bytes, until they show what follows.
    head: Option<Vec<u8>>,
    /// `None` for a whole checkpoint.
    manifest: Option<Manifest>,
    /// The files that are complete.
    done: Vec<StoredFile>,
    open: Option<OpenFile>,
    bytes: u64,
}

#[derive(Debug)]
struct OpenFile {
    file: Arc<dyn DiskFile>,
    stored: StoredFile,
    offset: u64,
    len: u64,
}

impl CheckpointReceiver {
    pub(super) const fn new(files: Arc<Files>, group: GroupId) -> Self {
        Self {
            files,
            group,
            head: Some(Vec::new()),
            manifest: None,
            done: Vec::new(),
            open: None,
            bytes: 0,
        }
    }

    /// Appends the next bytes. Blocks.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.bytes += bytes.len() as u64;
        let Some(mut head) = self.head.take() else { return self.write_files(bytes) };
        head.extend_from_slice(bytes);
        let path = directory(self.group);
        match head.split_first_chunk::<BUNDLE_HEAD>() {
            Some(([magic @ .., a, b, c, d], rest)) if magic == MAGIC => {
                let len = part_length(&path, 0, u32::from_le_bytes([*a, *b, *c, *d]))?;
                if let Some((manifest, rest)) = rest.split_at_checked(len) {
                    self.manifest = Some(Manifest::decode(&path, manifest)?);
                    return self.write_files(rest);
                }
            }
            Some(_) => return self.write_files(&head),
            None => {}
        }
        self.head = Some(head);
        Ok(())
    }

    fn write_files(&mut self, mut bytes: &[u8]) -> Result<(), StorageError> {
        while !bytes.is_empty() {
            let mut open = self.open.take().map_or_else(|| self.create(), Ok)?;
            let free_space = usize::try_from(open.len - open.offset).unwrap_or(usize::MAX);
            let (now, later) = bytes.split_at(free_space.min(bytes.len()));
            let written = open.file.write_at(open.offset, now);
            written.map_err(|e| {
                StorageError::write("write received checkpoint", open.stored.path(), e)
            })?;
            let before = open.offset;
            (open.offset, bytes) = (before + now.len() as u64, later);
            // One sync of a large file would hold up those of the log.
            if open.offset == open.len
                || before / CHECKPOINT_SYNC_BYTES < open.offset / CHECKPOINT_SYNC_BYTES
            {
                open.sync()?;
            }
            match open.offset == open.len {
                true => self.done.push(open.stored),
                false => self.open = Some(open),
            }
        }
        Ok(())
    }

    /// Creates the next file.
    fn create(&self) -> Result<OpenFile, StorageError> {
        let len = match &self.manifest {
            None => u64::MAX,
            Some(manifest) => {
                let entry = manifest.files().nth(self.done.len());
                entry.ok_or_else(|| self.wrong("bytes follow the last file"))?.bytes
            }
        };
        let stored = self.files.new_file(self.group, TEMPORARY_FILE)?;
        let file = stored.disk().open(stored.path(), OpenMode::Create);
        let file =
            file.map_err(|e| StorageError::write("create received checkpoint", stored.path(), e))?;
        Ok(OpenFile { file, stored, offset: 0, len })
    }

    /// Verifies every checksum and makes the files durable. Blocks.
    pub fn finish(mut self) -> Result<Checkpoint, StorageError> {
        let parts = match (self.manifest.take(), self.open.take()) {
            (None, Some(open)) => {
                open.sync()?;
                Parts::whole(self.files.open_rows(open.stored, false)?)
            }
            (Some(manifest), None) if manifest.files().count() == self.done.len() => {
                let mut done = std::mem::take(&mut self.done).into_iter();
                let mut next = |_name: &Path| done.next().expect("each file was received");
                self.files.open_parts(&manifest, &mut next, &mut |_index, error| Err(error))?
            }
            _ => return Err(self.wrong("the checkpoint is not complete")),
        };
        if parts.group != self.group {
            let (found, expected) = (parts.group, self.group);
            return Err(self
                .wrong(&format!("the checkpoint is of group {found}, expected group {expected}")));
        }
        let checkpoint = Checkpoint::new(parts);
        checkpoint.verify(&|| false)?;
        Ok(checkpoint)
    }

    fn wrong(&self, reason: &str) -> StorageError {
        corrupt(&directory(self.group), self.bytes, reason)
    }
}

impl OpenFile {
    fn sync(&self) -> Result<(), StorageError> {
        self.file
            .sync()
            .map_err(|e| StorageError::io("sync received checkpoint", self.stored.path(), e))
    }
}
