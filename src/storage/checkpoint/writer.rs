//! Writes a checkpoint file in bounded memory.
//!
//! Blocks are collected for larger writes, because a system call for each would cost more than the
//! block. Promises: after `finish` the file is complete and synced, but its name is not. A block that is
//! larger than both [`CHECKPOINT_BLOCK_BYTES_MAX`] and [`format::long_block_bytes`] has one row.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};

use super::format::{self, BLOCK_HEAD, Footer, HISTORY, ROW_HEAD, RowTotals};
use super::index_writer::IndexWriter;
use super::linked_file::{Extent, LinkedSegment, Links};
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
    /// The bytes that the file has.
    written: u64,
    synced: u64,
    /// The bytes that follow these.
    pending: BytesMut,
    /// Where the unfinished block starts in `pending`.
    block_start: Option<usize>,
    /// The bytes up to which that block takes further rows.
    block_bytes_max: usize,
    index: IndexWriter,
    has_long_blocks: bool,
    totals: RowTotals,
    in_history: bool,
    block_bytes: usize,
    /// Whether synced bytes stay in the page cache.
    is_cached: bool,
    links: Links,
    /// The bytes of all extents, which count for offsets and are not written.
    linked: u64,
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
            .map_err(|e| StorageError::write("create checkpoint", &path, e))?;
        let header = format::encode_header(format::SHORT_BLOCKS_VERSION, group, &applied);
        let pending = BytesMut::from(&header[..]);
        Ok(Self {
            file,
            path,
            group,
            applied,
            written: 0,
            synced: 0,
            pending,
            block_start: None,
            block_bytes_max: 0,
            index: IndexWriter::default(),
            has_long_blocks: false,
            totals: RowTotals::default(),
            in_history: false,
            block_bytes: CHECKPOINT_BLOCK_BYTES,
            is_cached: true,
            links: Links::default(),
            linked: 0,
        })
    }

    /// Sets what collects the block index, before the first row.
    pub(super) fn set_index(&mut self, index: IndexWriter) {
        self.index = index;
    }

    /// Gives long keys larger blocks, before the first row. Releases up to 0.6.0 cannot read the file.
    pub(super) fn allow_long_blocks(&mut self) {
        let header = format::encode_header(format::VERSION, self.group, &self.applied);
        assert_eq!(self.offset(), header.len() as u64, "the version is set before the first row");
        self.pending = BytesMut::from(&header[..]);
        self.has_long_blocks = true;
    }

    /// Sets the target size of blocks, within its limits.
    pub(crate) fn set_block_bytes(&mut self, bytes: usize) {
        self.block_bytes = bytes.clamp(CHECKPOINT_BLOCK_BYTES, CHECKPOINT_BLOCK_BYTES_MAX);
    }

    /// Drops the bytes from the page cache once they are synced, for a file that is seldom read.
    pub(crate) const fn bypass_cache(&mut self) {
        self.is_cached = false;
    }

    /// Sets the segments to which the file has links, in ascending order.
    pub(super) fn set_segments(&mut self, segments: Vec<LinkedSegment>) {
        self.links.segments = segments;
    }

    /// Omits the end of the last row, which equals an extent, if the file links to that segment.
    pub(crate) fn omit_end(&mut self, extent: Extent) -> Result<(), StorageError> {
        let segments = &self.links.segments;
        if segments.binary_search_by_key(&extent.segment, |segment| segment.number).is_err() {
            return Ok(());
        }
        let kept = self.pending.len().saturating_sub(extent.len as usize);
        assert!(self.block_start.is_some_and(|start| start < kept), "an extent is part of a row");
        self.seal_block();
        self.pending.truncate(kept);
        self.links.extents.push((self.written + kept as u64, extent));
        self.linked += u64::from(extent.len);
        self.end_block()
    }

    /// Adds a row. Keys must ascend and be below [`HISTORY`].
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        self.push_parts(key, &[value])
    }

    /// Adds a row whose value is the concatenation of some parts.
    pub(crate) fn push_parts(&mut self, key: &[u8], value: &[&[u8]]) -> Result<(), StorageError> {
        assert!(!self.in_history, "a row is written after the history of {}", self.path.display());
        let start = self.put(key, value)?;
        self.totals.add(key, self.pending.split_at(start).1);
        Ok(())
    }

    /// Adds a row of the history, after all other rows. Keys must ascend and start at [`HISTORY`].
    pub(crate) fn push_history(&mut self, key: &[u8], value: &[&[u8]]) -> Result<(), StorageError> {
        assert!(key >= &[HISTORY][..], "keys of the history start at HISTORY");
        if !self.in_history {
            self.in_history = true;
            self.end_block()?;
        }
        self.put(key, value).map(drop)
    }

    /// Adds the Bloom filter as the only row after the others, without a copy of all its bits.
    pub(super) fn push_filter(&mut self, key: &[u8], bits: &[u8]) -> Result<(), StorageError> {
        assert!(!self.in_history && key >= &[HISTORY][..], "a filter takes the place of a history");
        self.in_history = true;
        self.end_block()?;
        self.index.add(self.offset(), key)?;
        let lengths = [key.len(), bits.len()].map(|len| format::length(len).to_le_bytes());
        let row_start = [lengths.as_flattened(), key].concat();
        self.pending.put_u32_le(format::length(row_start.len() + bits.len()));
        self.pending.put_u32_le(crc32c::crc32c_append(crc32c::crc32c(&row_start), bits));
        self.pending.put_slice(&row_start);
        for piece in bits.chunks(CHECKPOINT_WRITE_BYTES) {
            self.pending.put_slice(piece);
            self.end_block()?;
        }
        Ok(())
    }

    /// Adds a row to a block; returns where its value starts in `pending`.
    fn put(&mut self, key: &[u8], value: &[&[u8]]) -> Result<usize, StorageError> {
        let value_bytes: usize = value.iter().map(|part| part.len()).sum();
        let end = self.pending.len() + ROW_HEAD + key.len() + value_bytes;
        if self.block_start.is_some_and(|start| end - start > self.block_bytes_max) {
            self.end_block()?;
        }
        if self.block_start.is_none() {
            self.index.add(self.offset(), key)?;
            self.block_bytes_max = match self.has_long_blocks {
                true => self.block_bytes.max(format::long_block_bytes(key.len())),
                false => self.block_bytes,
            };
            self.block_start = Some(self.pending.len());
            self.pending.put_bytes(0, BLOCK_HEAD);
        }
        self.pending.put_u32_le(format::length(key.len()));
        self.pending.put_u32_le(format::length(value_bytes));
        self.pending.put_slice(key);
        for part in value {
            self.pending.put_slice(part);
        }
        Ok(self.pending.len() - value_bytes)
    }

    /// Writes the footer and syncs the file.
    pub(crate) fn finish(mut self) -> Result<CheckpointFile, StorageError> {
        self.end_block()?;
        let footer = Footer {
            index_offset: self.offset(),
            totals: self.totals,
            index_crc: self.index.crc(),
        };
        if self.index.has_spilled() {
            self.write_pending(self.pending.len())?;
            let moved = self.index.move_spilled(&*self.file, self.written);
            self.written +=
                moved.map_err(|e| StorageError::write("write checkpoint", &self.path, e))?;
        }
        self.pending.put_slice(self.index.recent());
        self.pending.put_slice(&format::encode_footer(&footer));
        self.pending.put_slice(&self.links.encode());
        self.write_pending(self.pending.len())?;
        self.sync()?;
        Ok(CheckpointFile { path: self.path, group: self.group, applied: self.applied })
    }

    fn offset(&self) -> u64 {
        self.written + self.linked + self.pending.len() as u64
    }

    /// Completes the head of the unfinished block, if there is one.
    #[allow(clippy::indexing_slicing, reason = "a started block has its head")]
    fn seal_block(&mut self) {
        let Some(start) = self.block_start.take() else { return };
        let (mut head, payload) = self.pending[start..].split_at_mut(BLOCK_HEAD);
        head.put_u32_le(format::length(payload.len()));
        head.put_u32_le(crc32c::crc32c(payload));
    }

    /// Seals the unfinished block, and writes the pending bytes if they are many.
    fn end_block(&mut self) -> Result<(), StorageError> {
        self.seal_block();
        match self.pending.len() / CHECKPOINT_WRITE_BYTES {
            0 => Ok(()),
            parts => self.write_pending(parts * CHECKPOINT_WRITE_BYTES),
        }
    }

    fn write_pending(&mut self, len: usize) -> Result<(), StorageError> {
        self.file
            .write_at(self.written, self.pending.split_at(len).0)
            .map_err(|e| StorageError::write("write checkpoint", &self.path, e))?;
        self.written += len as u64;
        self.pending.advance(len);
        if self.written - self.synced >= CHECKPOINT_SYNC_BYTES {
            self.sync()?;
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.synced = self.written;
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
