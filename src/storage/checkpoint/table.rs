//! Reads rows from a checkpoint file in place.
//!
//! Why it exists: the newest checkpoint holds almost all rows of a group, sorted and with
//! checksums. Copying them into the working index would take the space twice and add sled's write
//! amplification. So reads that find no newer row use the checkpoint.
//!
//! Promises: a row is returned only if the checksum of its block matches. Memory holds only the
//! first key of each block, and one buffer per thread for lookups. A lookup is one read of one
//! block. Blocks are not cached here, because the operating system does that; copying and checking
//! one takes half a microsecond.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::block_search::BlockSearch;
use super::format::{self, BLOCK_HEAD, HISTORY, RowTotals};
use super::open_files::OpenFiles;
use super::reader::{self, CheckpointHeader};
use super::stored_file::StoredFile;
use super::{Applied, linked_file};
use crate::limits::{
    CHECKPOINT_BLOCK_BYTES_MAX, CHECKPOINT_READ_BUFFER_BYTES_MAX, HISTORY_READ_AHEAD_BYTES,
    PREFETCH_BLOCK_BYTES_MAX, READ_AHEAD_STEP_BYTES,
};
use crate::{Disk, DiskFile, GroupId, StorageError};
use tetrarch_runtime::buffers;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The rows of one block, in key order.
pub(crate) type Block = Vec<(Bytes, Bytes)>;

/// An open checkpoint file with its block index.
#[derive(Debug)]
pub(crate) struct Table {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    /// The file's handle, if it is in a checkpoint's directory.
    stored: Option<StoredFile>,
    header: CheckpointHeader,
    index: Vec<Start>,
    /// Number of blocks that hold rows; the blocks after them hold history.
    row_blocks: usize,
    /// The block index as it was read, which contains the first keys.
    keys: Bytes,
    search: BlockSearch,
}

/// The position of a block in the file, and its first key.
#[derive(Debug)]
struct Start {
    offset: u64,
    key_at: usize,
    key_len: usize,
}

impl Table {
    /// Opens the file, checks header and footer, and reads the index.
    pub(crate) fn open(disk: &dyn Disk, path: &Path) -> Result<Self, StorageError> {
        Self::of(reader::open(disk, path)?, path)
    }

    /// Opens a file of a checkpoint, which stays as long as the table.
    pub(super) fn stored(file: &StoredFile, files: &Arc<OpenFiles>) -> Result<Self, StorageError> {
        let own = files.file(file.clone());
        let (complete, _) = linked_file::complete(file.shared_disk(), file.path(), own)?;
        let table = Self::of(complete, file.path())?;
        Ok(Self { stored: Some(file.clone()), ..table })
    }

    /// Creates a table from a file that is open, or opens itself when it is read.
    pub(super) fn of(file: Arc<dyn DiskFile>, path: &Path) -> Result<Self, StorageError> {
        let header = reader::read_header(&*file, path)?;
        let at = header.footer.index_offset;
        let wrong = |reason: &str| format::corrupt(path, at, reason);
        let len = usize::try_from(header.footer_offset - at)
            .map_err(|_too_large| wrong("the index does not fit into memory"))?;
        let keys = reader::read_exactly(&*file, path, at, len)?;
        if crc32c::crc32c(&keys) != header.footer.index_crc {
            return Err(wrong("the index's checksum does not match"));
        }
        let (mut index, mut bytes) = (Vec::new(), keys.clone());
        while !bytes.is_empty() {
            if bytes.len() < 12 {
                return Err(wrong("the index ends within an entry"));
            }
            let offset = bytes.get_u64_le();
            let key_len = format::part_length(path, at, bytes.get_u32_le())?;
            if bytes.len() < key_len || offset > at {
                return Err(wrong(
                    "an index entry is longer than the index, or points beyond the blocks",
                ));
            }
            index.push(Start { offset, key_at: keys.len() - bytes.len(), key_len });
            bytes.advance(key_len);
        }
        index.shrink_to_fit();
        let (search, path, stored) = (BlockSearch::default(), path.to_owned(), None);
        let mut table = Self { file, path, stored, header, index, row_blocks: 0, keys, search };
        table.prepare_search();
        Ok(table)
    }

    fn prepare_search(&mut self) {
        let is_row = |start: &Start| self.first_key(start) < &[HISTORY][..];
        self.row_blocks = self.index.partition_point(is_row);
        self.search = BlockSearch::new(self.rows(), |start| self.first_key(start));
    }

    /// Returns the blocks that hold rows.
    fn rows(&self) -> &[Start] {
        self.index.get(..self.row_blocks).unwrap_or_default()
    }

    fn first_key(&self, start: &Start) -> &[u8] {
        self.keys.get(start.key_at..start.key_at + start.key_len).unwrap_or_default()
    }

    /// Returns the number of blocks that hold rows.
    pub(crate) fn blocks(&self) -> usize {
        self.row_blocks
    }

    /// Returns the numbers of the blocks that hold history.
    pub(crate) fn history_blocks(&self) -> std::ops::Range<usize> {
        self.row_blocks..self.index.len()
    }

    /// Returns the applied index of the checkpoint, with its `mark`.
    pub(crate) fn applied(&self) -> &Applied {
        &self.header.applied
    }

    pub(super) const fn group(&self) -> GroupId {
        self.header.group
    }

    /// Returns the length of the file.
    pub(crate) const fn bytes(&self) -> u64 {
        self.header.footer_offset + format::FOOTER_BYTES as u64
    }

    pub(crate) const fn totals(&self) -> RowTotals {
        self.header.footer.totals
    }

    /// Returns the bytes that the block index takes in memory.
    pub(super) const fn index_bytes(&self) -> usize {
        self.keys.len() + self.index.len() * (size_of::<Start>() + size_of::<u64>())
    }

    /// Returns the first key of a block.
    pub(crate) fn first_key_of(&self, number: usize) -> &[u8] {
        self.index.get(number).map_or(&[], |start| self.first_key(start))
    }

    /// Returns the offset of a block in the file.
    pub(super) fn offset_of(&self, number: usize) -> u64 {
        self.bounds(number).0
    }

    /// Returns the keys of a block, without reading a large row.
    pub(super) fn keys_of(&self, number: usize) -> Result<Vec<Bytes>, StorageError> {
        if self.has_one_large_row(number) {
            return Ok(vec![Bytes::copy_from_slice(self.first_key_of(number))]);
        }
        Ok(self.block(number)?.into_iter().map(|(key, _)| key).collect())
    }

    /// Returns the offset at which the blocks of rows end.
    pub(crate) fn rows_end(&self) -> u64 {
        self.index
            .get(self.row_blocks)
            .map_or(self.header.footer.index_offset, |start| start.offset)
    }

    /// Returns the bytes of the blocks after the rows.
    pub(crate) fn history_bytes(&self) -> u64 {
        self.header.footer.index_offset.saturating_sub(self.rows_end())
    }

    /// Returns the number of the block of rows at an offset.
    pub(crate) fn block_at(&self, offset: u64) -> usize {
        self.rows().partition_point(|start| start.offset <= offset).saturating_sub(1)
    }

    /// Returns the number of the block of the history that holds `key` if any block does.
    pub(crate) fn history_block_of(&self, key: &[u8]) -> usize {
        let after = self.index.partition_point(|start| self.first_key(start) <= key);
        after.saturating_sub(1).max(self.row_blocks)
    }

    /// Returns whether a block is too large to have another key than its first one.
    pub(super) fn has_one_large_row(&self, number: usize) -> bool {
        let (at, end) = self.bounds(number);
        end.saturating_sub(at) > CHECKPOINT_BLOCK_BYTES_MAX as u64
    }

    /// Returns whether a block has one row that is large by its value alone, and so is no removal.
    pub(super) fn has_large_value(&self, number: usize) -> bool {
        let (at, end) = self.bounds(number);
        end.saturating_sub(at)
            > (CHECKPOINT_BLOCK_BYTES_MAX + self.first_key_of(number).len()) as u64
    }

    /// Returns about the length of a key's value, without reading a large one.
    pub(crate) fn value_bytes(&self, key: &[u8]) -> Result<Option<usize>, StorageError> {
        let number = self.block_of(key);
        if number < self.row_blocks
            && self.has_one_large_row(number)
            && self.first_key_of(number) == key
        {
            return Ok(Some(self.block_extent(number)?.1));
        }
        Ok(self.get(key)?.map(|value| value.len()))
    }

    /// Returns the encoded rows of a block from a key on.
    pub(super) fn payload_from(&self, number: usize, from: &[u8]) -> Result<Bytes, StorageError> {
        let (at, payload) = self.payload(number)?;
        let (mut wanted, mut rest) = (payload.len(), &payload[..]);
        while !rest.is_empty() && format::split_row(&self.path, at, &mut rest)?.0 < from {
            wanted = rest.len();
        }
        Ok(payload.slice(payload.len() - wanted..))
    }

    /// Removes the first row from encoded rows of a block, and returns it.
    pub(super) fn take_row(
        &self,
        number: usize,
        payload: &mut Bytes,
    ) -> Result<(Bytes, Bytes), StorageError> {
        format::decode_row(&self.path, self.bounds(number).0, payload)
    }

    /// Creates an error for a block whose content is not valid.
    pub(crate) fn corrupt(&self, number: usize, reason: &str) -> StorageError {
        format::corrupt(&self.path, self.bounds(number).0, reason)
    }

    /// Returns the number of the block that holds `key` if any block does.
    pub(crate) fn block_of(&self, key: &[u8]) -> usize {
        self.search.count_up_to(key, self.rows(), |start| self.first_key(start)).saturating_sub(1)
    }

    /// Returns the number of the block that a lookup reads, unless the index shows that the key is absent.
    fn block_to_read(&self, key: &[u8]) -> Option<usize> {
        let number = self.block_of(key);
        let has_only_other = self.has_one_large_row(number) && self.first_key_of(number) != key;
        (number < self.row_blocks && !has_only_other).then_some(number)
    }

    /// Returns whether a lookup of a key probably does not wait for the disk.
    pub(crate) fn is_cached(&self, key: &[u8]) -> bool {
        self.block_to_read(key).is_none_or(|number| self.file.is_cached(self.bounds(number).0))
    }

    /// Starts to read the block of a key into the page cache.
    pub(crate) fn prefetch(&self, key: &[u8]) {
        if let Some((at, end)) = self.block_to_read(key).map(|number| self.bounds(number)) {
            self.file.prefetch(at, end.saturating_sub(at).min(PREFETCH_BLOCK_BYTES_MAX));
        }
    }

    /// Returns the value of a key.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.block_to_read(key).map_or(Ok(None), |number| self.get_in(number, key))
    }

    /// Starts to read the surroundings of a block if the page cache lacks it.
    pub(crate) fn read_ahead(&self, number: usize) {
        let at = self.bounds(number).0;
        if !self.file.is_cached(at) {
            let start = at - at % HISTORY_READ_AHEAD_BYTES;
            for offset in (start..start + HISTORY_READ_AHEAD_BYTES).step_by(READ_AHEAD_STEP_BYTES) {
                self.file.prefetch(offset, READ_AHEAD_STEP_BYTES as u64);
            }
        }
    }

    /// Returns the value of a key if a block has it. The value keeps no other row in memory.
    pub(crate) fn get_in(&self, number: usize, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let (at, len) = self.block_extent(number)?;
        if len > CHECKPOINT_READ_BUFFER_BYTES_MAX {
            // Such a block has one row.
            let (at, rows) = self.payload(number)?;
            return Ok(self.find(at, key, &rows)?.map(|value| rows.slice_ref(value)));
        }
        BUFFER.with_borrow_mut(|buffer| {
            if buffer.len() < len {
                buffer.resize(len, 0);
            }
            let rows = self.read_checked(at, buffer.get_mut(..len).unwrap_or_default())?;
            Ok(self.find(at, key, rows)?.map(Bytes::copy_from_slice))
        })
    }

    /// Searches the rows of the block at `at` for a key.
    fn find<'a>(
        &self,
        at: u64,
        key: &[u8],
        mut rows: &'a [u8],
    ) -> Result<Option<&'a [u8]>, StorageError> {
        while !rows.is_empty() {
            let (found, value) = format::split_row(&self.path, at, &mut rows)?;
            match found.cmp(key) {
                std::cmp::Ordering::Equal => return Ok(Some(value)),
                std::cmp::Ordering::Greater => return Ok(None),
                std::cmp::Ordering::Less => {}
            }
        }
        Ok(None)
    }

    /// Returns the rows of a block; `number` is below `blocks`, or one of `history_blocks`.
    pub(crate) fn block(&self, number: usize) -> Result<Block, StorageError> {
        let (at, mut payload) = self.payload(number)?;
        let mut rows = Vec::new();
        while !payload.is_empty() {
            rows.push(format::decode_row(&self.path, at, &mut payload)?);
        }
        Ok(rows)
    }

    /// Reads the whole file and checks every checksum, the order of keys and the totals.
    pub(crate) fn verify(&self) -> Result<(), StorageError> {
        self.verify_until(&|| false)
    }

    /// Checks the file like [`Table::verify`], unless `is_cancelled` ends that.
    pub(super) fn verify_until(&self, is_cancelled: &dyn Fn() -> bool) -> Result<(), StorageError> {
        let mut totals = RowTotals::default();
        let mut last: Option<Bytes> = None;
        for number in 0..self.index.len() {
            if is_cancelled() {
                return Ok(());
            }
            for (key, value) in self.block(number)? {
                if last.as_ref().is_some_and(|last| *last >= key) {
                    let at = self.bounds(number).0;
                    return Err(format::corrupt(&self.path, at, "keys do not ascend"));
                }
                if number < self.row_blocks {
                    totals.add(&key, &value);
                }
                last = Some(key);
            }
        }
        if totals != self.header.footer.totals {
            let at = self.header.footer_offset;
            return Err(format::corrupt(
                &self.path,
                at,
                "the rows do not match the totals in the footer",
            ));
        }
        Ok(())
    }

    /// Returns start and end of a block in the file.
    fn bounds(&self, number: usize) -> (u64, u64) {
        let start = self.index.get(number).map_or(self.header.first_block, |start| start.offset);
        let next = self.index.get(number + 1).map(|next| next.offset);
        (start, next.unwrap_or(self.header.footer.index_offset))
    }

    /// Returns the offset of a block, and its length including its head.
    fn block_extent(&self, number: usize) -> Result<(u64, usize), StorageError> {
        let (at, end) = self.bounds(number);
        let wrong = |reason: &str| format::corrupt(&self.path, at, reason);
        let len = u32::try_from(end.saturating_sub(at))
            .map_err(|_too_large| wrong("a block is too long"))?;
        Ok((at, format::part_length(&self.path, at, len)?))
    }

    /// Reads the block at `at` into a buffer of its length; returns its payload if the checksum matches.
    fn read_checked<'a>(&self, at: u64, buffer: &'a mut [u8]) -> Result<&'a [u8], StorageError> {
        let read = reader::fill(&*self.file, &self.path, at, buffer);
        let mut checked = read.and_then(|()| self.checked(at, buffer));
        if let (Err(StorageError::Corrupt { reason, .. }), Some(stored)) =
            (&mut checked, &self.stored)
        {
            if stored.paths().len() > 1 {
                reason.push_str(
                    "; the damage may be in a .segment file whose name begins with the same number",
                );
            }
            stored.suspect();
        }
        checked
    }

    /// Returns the payload of a block if its checksum matches.
    fn checked<'a>(&self, at: u64, block: &'a [u8]) -> Result<&'a [u8], StorageError> {
        let wrong = |reason: &str| format::corrupt(&self.path, at, reason);
        let Some((mut head, payload)) = block.split_at_checked(BLOCK_HEAD) else {
            return Err(wrong("a block is shorter than its head"));
        };
        let (found, crc) = (head.get_u32_le(), head.get_u32_le());
        if format::length(payload.len()) != found {
            return Err(wrong("the block's length does not match the index"));
        }
        if crc32c::crc32c(payload) != crc {
            return Err(wrong("the block's checksum does not match"));
        }
        Ok(payload)
    }

    fn payload(&self, number: usize) -> Result<(u64, Bytes), StorageError> {
        let (at, len) = self.block_extent(number)?;
        let mut bytes = buffers::with_length(len);
        self.read_checked(at, &mut bytes)?;
        Ok((at, buffers::freeze(bytes).split_off(BLOCK_HEAD)))
    }
}

#[cfg(test)]
mod tests;
