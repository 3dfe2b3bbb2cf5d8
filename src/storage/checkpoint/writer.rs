//! Writes a checkpoint file in bounded memory.
//!
//! Blocks are collected for larger writes, because a system call for each would cost more than the
//! block. Promises: after `finish` the file is complete and synced, but its name is not. A block that is
//! larger than [`CHECKPOINT_BLOCK_BYTES_MAX`] has one row.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};

use super::format::{self, BLOCK_HEAD, Footer, HISTORY, ROW_HEAD, RowTotals};
use super::{Applied, CheckpointFile};
use crate::limits::{
    CHECKPOINT_BLOCK_BYTES, CHECKPOINT_BLOCK_BYTES_MAX, CHECKPOINT_SYNC_BYTES,
    CHECKPOINT_WRITE_BYTES,
};
use crate::{Disk, DiskFile, GroupId, OpenMode, StorageError};
use tetrarch_runtime::planted::{self, Bug};

/// A checkpoint that is being written.
#[derive(Debug)]
pub(crate) struct Writer {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    group: GroupId,
    applied: Applied,
    offset: u64,
    synced: u64,
    pending: BytesMut,
    block: BytesMut,
    // One entry for each block: about one byte for every forty bytes of rows.
    index: BytesMut,
    totals: RowTotals,
    in_history: bool,
    block_bytes: usize,
    /// Whether synced bytes stay in the page cache.
    is_cached: bool,
}

impl Writer {
    /// Creates the file and writes the header.
    pub(crate) fn create(
        disk: &dyn Disk,
        path: PathBuf,
        group: GroupId,
        applied: Applied,
    ) -> Result<Self, StorageError> {
        let file = disk
            .open(&path, OpenMode::Create)
            .map_err(|e| StorageError::io("create checkpoint", &path, e))?;
        let block = BytesMut::with_capacity(CHECKPOINT_BLOCK_BYTES + BLOCK_HEAD);
        let (pending, index, totals) = (BytesMut::new(), BytesMut::new(), RowTotals::default());
        let (offset, synced, in_history) = (0, 0, false);
        let mut writer = Self {
            file,
            path,
            group,
            applied,
            offset,
            synced,
            pending,
            block,
            index,
            totals,
            in_history,
            block_bytes: CHECKPOINT_BLOCK_BYTES,
            is_cached: true,
        };
        let header = format::encode_header(group, &writer.applied);
        writer.write(&header)?;
        writer.start_block();
        Ok(writer)
    }

    /// Sets the target size of blocks, within its limits.
    pub(crate) fn set_block_bytes(&mut self, bytes: usize) {
        self.block_bytes = bytes.clamp(CHECKPOINT_BLOCK_BYTES, CHECKPOINT_BLOCK_BYTES_MAX);
    }

    /// Drops the bytes from the page cache once they are synced, for a file that is seldom read.
    pub(crate) const fn bypass_cache(&mut self) {
        self.is_cached = false;
    }

    /// Adds a row. Keys must ascend and be below [`HISTORY`].
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        self.totals.add(key, value);
        self.put(key, value)
    }

    /// Adds a row of the history, after all other rows. Keys must ascend and start at [`HISTORY`].
    pub(crate) fn push_history(&mut self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        assert!(key >= &[HISTORY][..], "keys of the history start at HISTORY");
        if !self.in_history {
            self.in_history = true;
            if self.block.len() > BLOCK_HEAD {
                self.end_block()?;
            }
        }
        self.put(key, value)
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        if self.block.len() > BLOCK_HEAD
            && self.block.len() + ROW_HEAD + key.len() + value.len() > self.block_bytes
        {
            self.end_block()?;
        }
        if self.block.len() == BLOCK_HEAD {
            self.index.put_u64_le(self.offset);
            self.index.put_u32_le(format::length(key.len()));
            self.index.put_slice(key);
        }
        self.block.put_u32_le(format::length(key.len()));
        self.block.put_u32_le(format::length(value.len()));
        self.block.put_slice(key);
        self.block.put_slice(value);
        Ok(())
    }

    /// Writes the footer and syncs the file.
    pub(crate) fn finish(mut self) -> Result<CheckpointFile, StorageError> {
        if self.block.len() > BLOCK_HEAD {
            self.end_block()?;
        }
        let index = std::mem::take(&mut self.index);
        let footer = Footer {
            index_offset: self.offset,
            totals: self.totals,
            index_crc: crc32c::crc32c(&index),
        };
        self.write(&index)?;
        self.write(&format::encode_footer(&footer))?;
        self.write_pending()?;
        self.sync()?;
        Ok(CheckpointFile {
            path: self.path,
            group: self.group,
            applied: self.applied,
            bytes: self.offset,
        })
    }

    fn start_block(&mut self) {
        self.block.clear();
        self.block.put_bytes(0, BLOCK_HEAD);
    }

    #[allow(clippy::indexing_slicing, reason = "a started block has its head")]
    fn end_block(&mut self) -> Result<(), StorageError> {
        let mut block = std::mem::take(&mut self.block);
        let payload = &block[BLOCK_HEAD..];
        let (len, crc) = (format::length(payload.len()), crc32c::crc32c(payload));
        block[..4].copy_from_slice(&len.to_le_bytes());
        block[4..BLOCK_HEAD].copy_from_slice(&crc.to_le_bytes());
        self.write(&block)?;
        self.block = block;
        self.start_block();
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.pending.put_slice(bytes);
        self.offset += bytes.len() as u64;
        if self.pending.len() >= CHECKPOINT_WRITE_BYTES { self.write_pending() } else { Ok(()) }
    }

    fn write_pending(&mut self) -> Result<(), StorageError> {
        let start = self.offset - self.pending.len() as u64;
        self.file
            .write_at(start, &self.pending)
            .map_err(|e| StorageError::io("write checkpoint", &self.path, e))?;
        self.pending.clear();
        if self.offset - self.synced >= CHECKPOINT_SYNC_BYTES {
            self.sync()?;
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.synced = self.offset;
        if planted::active(Bug::PurgedBeforeSync) && self.path.extension() == Some("rows".as_ref())
        {
            return Ok(());
        }
        self.file.sync().map_err(|e| StorageError::io("sync checkpoint", &self.path, e))?;
        if !self.is_cached {
            // This is only advice.
            drop(self.file.forget());
        }
        Ok(())
    }
}
