//! Receives a checkpoint from another node into temporary files.
//!
//! Promises: `finish` returns a checkpoint only if every checksum matches, it belongs to the
//! expected group, and it is synced. Only `State::install` makes it current. Dropping a receiver,
//! or a received checkpoint that was not installed, removes its files. The sender does not choose their names.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::bundle::MAGIC;
use super::directory::{LINK, TEMPORARY_FILE, directory, list};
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

/// The beginning of the received bytes.
struct Head<'a> {
    /// `None` for a whole checkpoint.
    manifest: Option<Manifest>,
    /// The bytes of files that follow.
    rest: &'a [u8],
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
        let Some(Head { manifest, rest }) = self.split_head(&head)? else {
            self.head = Some(head);
            return Ok(());
        };
        self.manifest = manifest;
        self.write_files(rest)
    }

    /// Returns what the first bytes say of the checkpoint: the length of its files, and the metadata of its applied index.
    /// That is 0 and nothing for a whole one, and `None` if the bytes are too few.
    pub fn announced(&self, head: &[u8]) -> Result<Option<(u64, Bytes)>, StorageError> {
        let Some(Head { manifest, .. }) = self.split_head(head)? else { return Ok(None) };
        let manifest = manifest.unwrap_or_default();
        let bytes = manifest.files().map(|file| file.bytes).fold(0, u64::saturating_add);
        Ok(Some((bytes, manifest.metadata)))
    }

    /// Returns `None` if the bytes end before the first file.
    fn split_head<'a>(&self, head: &'a [u8]) -> Result<Option<Head<'a>>, StorageError> {
        let path = directory(self.group);
        match head.split_first_chunk::<BUNDLE_HEAD>() {
            Some(([magic @ .., a, b, c, d], rest)) if magic == MAGIC => {
                let len = part_length(&path, 0, u32::from_le_bytes([*a, *b, *c, *d]))?;
                let Some((manifest, rest)) = rest.split_at_checked(len) else { return Ok(None) };
                Ok(Some(Head { manifest: Some(Manifest::decode(&path, manifest)?), rest }))
            }
            Some(_) => Ok(Some(Head { manifest: None, rest: head })),
            None => Ok(None),
        }
    }

    /// Returns the bytes of the files that the group has, also damaged ones. Links to the log do not count: others may
    /// use the same segments. Blocks.
    pub(crate) fn replaced_bytes(&self) -> Result<u64, StorageError> {
        let (disk, dir) = (&*self.files.disk, directory(self.group));
        let _guard = self.files.guard_directory(self.group);
        let mut bytes = 0;
        for name in list(disk, &dir)? {
            if name.extension().is_some_and(|kind| kind == LINK) {
                continue;
            }
            let path = dir.join(name);
            match disk.open(&path, OpenMode::Read).and_then(|file| file.len()) {
                Ok(len) => bytes += len,
                // A merge has removed it meanwhile.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(StorageError::io("measure checkpoint", path, error)),
            }
        }
        Ok(bytes)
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
