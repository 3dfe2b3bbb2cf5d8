//! Collects the block index of a checkpoint file while its blocks are written.
//!
//! Why it exists: the index follows the blocks in the file, and grows with them. So what exceeds a limit waits in a
//! temporary file.
//!
//! Promises: the temporary file is removed with the writer. It shrinks while its bytes are moved, so that the disk
//! needs space for the index only once.

use std::io;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};

use super::directory::TEMPORARY_FILE;
use super::files::Files;
use super::format;
use super::stored_file::StoredFile;
use crate::limits::{CHECKPOINT_SYNC_BYTES, CHECKPOINT_WRITE_BYTES, INDEX_WRITER_BUDGET_PART};
use crate::{DiskFile, GroupId, OpenMode, StorageError};

/// The index of a file that is being written.
#[derive(Debug, Default)]
pub(super) struct IndexWriter {
    /// What creates the temporary file, in the directory of this group. Without it, all entries stay in memory.
    files: Option<(Arc<Files>, GroupId)>,
    /// The first entries.
    spilled: Option<SpilledEntries>,
    /// The entries after these.
    recent: BytesMut,
}

#[derive(Debug)]
struct SpilledEntries {
    file: Arc<dyn DiskFile>,
    stored: StoredFile,
    bytes: u64,
    crc: u32,
}

impl IndexWriter {
    /// Creates a writer that takes a bounded amount of memory.
    pub(super) fn bounded(files: Arc<Files>, group: GroupId) -> Self {
        Self { files: Some((files, group)), ..Self::default() }
    }

    /// Adds the entry of the next block.
    pub(super) fn add(&mut self, offset: u64, first_key: &[u8]) -> Result<(), StorageError> {
        self.recent.put_u64_le(offset);
        self.recent.put_u32_le(format::length(first_key.len()));
        self.recent.put_slice(first_key);
        let Some((files, group)) = &self.files else { return Ok(()) };
        if self.recent.len() < files.index_bytes_max / INDEX_WRITER_BUDGET_PART {
            return Ok(());
        }
        let spilled = match &mut self.spilled {
            Some(spilled) => spilled,
            none => none.insert(SpilledEntries::create(files, *group)?),
        };
        let appended = spilled.append(&self.recent);
        appended.map_err(|e| StorageError::write("write block index", spilled.stored.path(), e))?;
        self.recent.clear();
        Ok(())
    }

    /// Returns the checksum of all entries.
    pub(super) fn crc(&self) -> u32 {
        crc32c::crc32c_append(self.spilled.as_ref().map_or(0, |spilled| spilled.crc), &self.recent)
    }

    /// Returns whether the temporary file has entries.
    pub(super) const fn has_spilled(&self) -> bool {
        self.spilled.is_some()
    }

    /// Moves the entries of the temporary file to an offset of another file; returns their length.
    pub(super) fn move_spilled(&mut self, target: &dyn DiskFile, at: u64) -> io::Result<u64> {
        let Some(spilled) = self.spilled.take() else { return Ok(0) };
        let mut buffer = vec![0; CHECKPOINT_WRITE_BYTES];
        // Only its end can be cut from a file, so the last piece is moved first.
        for piece in (0..spilled.bytes.div_ceil(CHECKPOINT_WRITE_BYTES as u64)).rev() {
            let start = piece * CHECKPOINT_WRITE_BYTES as u64;
            let len = spilled.file.read_at(start, &mut buffer)?;
            if len as u64 != (spilled.bytes - start).min(CHECKPOINT_WRITE_BYTES as u64) {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            spilled.file.set_len(start)?;
            target.write_at(at + start, buffer.split_at(len).0)?;
            if start > 0 && start.is_multiple_of(CHECKPOINT_SYNC_BYTES) {
                target.sync()?;
            }
        }
        Ok(spilled.bytes)
    }

    /// Returns the entries that follow those of the temporary file.
    pub(super) fn recent(&self) -> &[u8] {
        &self.recent
    }
}

impl SpilledEntries {
    fn create(files: &Files, group: GroupId) -> Result<Self, StorageError> {
        let stored = files.new_file(group, TEMPORARY_FILE)?;
        let file = stored.disk().open(stored.path(), OpenMode::Create);
        let file = file.map_err(|e| StorageError::write("create block index", stored.path(), e))?;
        Ok(Self { file, stored, bytes: 0, crc: 0 })
    }

    fn append(&mut self, entries: &[u8]) -> io::Result<()> {
        let before = self.bytes;
        self.file.write_at(before, entries)?;
        self.bytes += entries.len() as u64;
        self.crc = crc32c::crc32c_append(self.crc, entries);
        // The system would otherwise write many bytes at once, and hold up the syncs of the log.
        if before / CHECKPOINT_SYNC_BYTES < self.bytes / CHECKPOINT_SYNC_BYTES {
            self.file.sync()?;
        }
        Ok(())
    }
}
