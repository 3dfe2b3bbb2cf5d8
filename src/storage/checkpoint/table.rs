//! Reads rows from a checkpoint file in place.
//!
//! Why it exists: the newest checkpoint holds almost all rows of a group, sorted and with
//! checksums. Copying them into the working index would take the space twice and add sled's write
//! amplification. So reads that find no newer row use the checkpoint.
//!
//! Promises: a row is returned only if the checksum of its block matches. Memory holds only as much of the
//! `block_index` as a budget allows, and one buffer per thread for lookups. A lookup is one read of one
//! block, if its page of the index is in memory. Blocks are not cached here, because the operating system
//! does that; copying and checking one takes half a microsecond.

use std::cell::RefCell;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::block_index::{BlockEntry, BlockIndex};
use super::format::{self, BLOCK_HEAD, ROW_HEAD, RowTotals};
use super::open_files::OpenFiles;
use super::pages::PageBudget;
use super::reader::{self, CheckpointHeader, Source};
use super::stored_file::StoredFile;
use super::{Applied, linked_file};
use crate::limits::{
    BLOCK_INDEXES_BYTES, CHECKPOINT_READ_BUFFER_BYTES_MAX, CHECKPOINT_WRITE_BYTES,
    HISTORY_READ_AHEAD_BYTES, PREFETCH_BLOCK_BYTES_MAX, READ_AHEAD_STEP_BYTES,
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
    source: Arc<Source>,
    header: CheckpointHeader,
    index: BlockIndex,
}

impl Table {
    /// Opens the file, checks header and footer, and reads the index.
    pub(crate) fn open(disk: &dyn Disk, path: &Path) -> Result<Self, StorageError> {
        Self::of(reader::open(disk, path)?, path)
    }

    /// Opens a file of a checkpoint, which stays as long as the table. Its index uses the budget.
    pub(super) fn stored(
        stored: &StoredFile,
        files: &Arc<OpenFiles>,
        budget: Arc<PageBudget>,
    ) -> Result<Self, StorageError> {
        let own = files.file(stored.clone());
        let (file, _) = linked_file::complete(stored.shared_disk(), stored.path(), own)?;
        Self::read(
            Source { file, path: stored.path().into(), stored: Some(stored.clone()) },
            budget,
        )
    }

    /// Creates a table from a file that is open, or opens itself when it is read.
    pub(super) fn of(file: Arc<dyn DiskFile>, path: &Path) -> Result<Self, StorageError> {
        let source = Source { file, path: path.into(), stored: None };
        Self::read(source, PageBudget::new(BLOCK_INDEXES_BYTES))
    }

    fn read(source: Source, budget: Arc<PageBudget>) -> Result<Self, StorageError> {
        let source = Arc::new(source);
        let header = reader::read_header(&*source.file, &source.path)?;
        let index = BlockIndex::read(&source, &header, budget)?;
        Ok(Self { source, header, index })
    }

    pub(super) const fn source(&self) -> &Arc<Source> {
        &self.source
    }

    /// Returns the number of blocks that hold rows.
    #[allow(clippy::misnamed_getters, reason = "the index counts the blocks of the history too")]
    pub(crate) const fn blocks(&self) -> usize {
        self.index.row_blocks
    }

    /// Returns the numbers of the blocks that hold history.
    pub(crate) const fn history_blocks(&self) -> std::ops::Range<usize> {
        self.index.row_blocks..self.index.blocks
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
    pub(super) fn index_bytes(&self) -> usize {
        self.index.memory_bytes()
    }

    /// Returns the offset at which the blocks of rows end.
    pub(crate) const fn rows_end(&self) -> u64 {
        self.index.rows_end
    }

    /// Returns the bytes of the blocks after the rows.
    pub(crate) const fn history_bytes(&self) -> u64 {
        self.header.footer.index_offset.saturating_sub(self.rows_end())
    }

    /// Returns the block with a number, which is below `blocks` or one of `history_blocks`.
    pub(super) fn entry(&self, number: usize) -> Result<BlockEntry, StorageError> {
        self.index.by_number(number)
    }

    /// Returns the block of rows at an offset below `rows_end`. The header counts for the first block.
    pub(crate) fn entry_at(&self, offset: u64) -> Result<Option<BlockEntry>, StorageError> {
        let block = self.index.by_offset(offset.max(self.header.first_block))?;
        Ok(block.filter(|block| block.number < self.blocks()))
    }

    /// Returns the last block of rows whose first key is at most `key`. No other block can have that key.
    pub(super) fn entry_of(&self, key: &[u8]) -> Result<Option<BlockEntry>, StorageError> {
        match self.index.by_key(key)? {
            Some(block) if block.number >= self.blocks() => self.last_entry(),
            block => Ok(block),
        }
    }

    /// Returns the last block of rows.
    pub(super) fn last_entry(&self) -> Result<Option<BlockEntry>, StorageError> {
        self.blocks().checked_sub(1).map(|last| self.entry(last)).transpose()
    }

    /// Returns the number of the block of the history that holds `key` if any block does.
    pub(crate) fn history_block_of(&self, key: &[u8]) -> Result<usize, StorageError> {
        Ok(self.index.by_key(key)?.map_or(0, |block| block.number).max(self.blocks()))
    }

    /// Returns the keys of a block, without reading a large row.
    pub(super) fn keys_of(&self, block: &BlockEntry) -> Result<Vec<Bytes>, StorageError> {
        if block.has_one_large_row() {
            return Ok(vec![Bytes::copy_from_slice(&block.first_key)]);
        }
        Ok(self.rows_of(block)?.into_iter().map(|(key, _)| key).collect())
    }

    /// Returns about the length of a key's value, without reading a large one.
    pub(crate) fn value_bytes(&self, key: &[u8]) -> Result<Option<usize>, StorageError> {
        let Some(block) = self.block_to_read(key)? else { return Ok(None) };
        if block.has_one_large_row() {
            return self.length_of(&block).map(Some);
        }
        Ok(self.value_in(&block, key)?.map(|value| value.len()))
    }

    /// Returns the encoded rows of a block from a key on.
    pub(super) fn payload_from(
        &self,
        block: &BlockEntry,
        from: &[u8],
    ) -> Result<Bytes, StorageError> {
        let payload = self.payload(block)?;
        let (mut wanted, mut rest) = (payload.len(), &payload[..]);
        while !rest.is_empty()
            && format::split_row(&self.source.path, block.at, &mut rest)?.0 < from
        {
            wanted = rest.len();
        }
        Ok(payload.slice(payload.len() - wanted..))
    }

    /// Removes the first row from encoded rows of the block at an offset, and returns it.
    pub(super) fn take_row(
        &self,
        at: u64,
        payload: &mut Bytes,
    ) -> Result<(Bytes, Bytes), StorageError> {
        format::decode_row(&self.source.path, at, payload)
    }

    /// Creates an error for a block whose content is not valid.
    pub(crate) fn corrupt(&self, number: usize, reason: &str) -> StorageError {
        match self.entry(number) {
            Ok(block) => format::corrupt(&self.source.path, block.at, reason),
            Err(error) => error,
        }
    }

    /// Returns the block that a lookup reads, unless the index shows that the key is absent.
    fn block_to_read(&self, key: &[u8]) -> Result<Option<BlockEntry>, StorageError> {
        Ok(self.entry_of(key)?.filter(|block| !block.has_one_large_row() || block.first_key == key))
    }

    /// Returns whether a lookup of a key probably does not wait for the disk. The lookup reports a damaged index.
    pub(crate) fn is_cached(&self, key: &[u8]) -> bool {
        let Ok(Some(block)) = self.block_to_read(key) else { return true };
        self.source.file.is_cached(block.at)
    }

    /// Starts to read the block of a key into the page cache. The lookup reports a damaged index.
    pub(crate) fn prefetch(&self, key: &[u8]) {
        if let Ok(Some(block)) = self.block_to_read(key) {
            self.source.file.prefetch(block.at, block.bytes().min(PREFETCH_BLOCK_BYTES_MAX));
        }
    }

    /// Returns the value of a key.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.block_to_read(key)?.map_or(Ok(None), |block| self.value_in(&block, key))
    }

    /// Starts to read the surroundings of the block of a key if the page cache lacks it. The lookup reports a
    /// damaged index.
    pub(crate) fn read_ahead(&self, key: &[u8]) {
        let Ok(Some(BlockEntry { at, .. })) = self.index.by_key(key) else { return };
        if !self.source.file.is_cached(at) {
            let start = at - at % HISTORY_READ_AHEAD_BYTES;
            for offset in (start..start + HISTORY_READ_AHEAD_BYTES).step_by(READ_AHEAD_STEP_BYTES) {
                self.source.file.prefetch(offset, READ_AHEAD_STEP_BYTES as u64);
            }
        }
    }

    /// Returns the value of a key if the block with this number has it.
    pub(crate) fn get_in(&self, number: usize, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.value_in(&self.entry(number)?, key)
    }

    /// Returns the value of a key if a block has it. The value keeps no other row in memory.
    fn value_in(&self, block: &BlockEntry, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let (at, len) = (block.at, self.length_of(block)?);
        if len > CHECKPOINT_READ_BUFFER_BYTES_MAX {
            // Such a block has one row.
            let rows = self.payload(block)?;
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
            let (found, value) = format::split_row(&self.source.path, at, &mut rows)?;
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
        self.rows_of(&self.entry(number)?)
    }

    /// Returns the rows of a block.
    pub(super) fn rows_of(&self, block: &BlockEntry) -> Result<Block, StorageError> {
        let mut payload = self.payload(block)?;
        let mut rows = Vec::new();
        while !payload.is_empty() {
            rows.push(self.take_row(block.at, &mut payload)?);
        }
        Ok(rows)
    }

    /// Reads the value of a block's only row in bounded memory, and calls `visit` with the offset and the bytes of each
    /// page of it. The pages are valid only if no error is returned.
    pub(super) fn read_only_value(
        &self,
        block: &BlockEntry,
        page_bytes: usize,
        visit: &mut dyn FnMut(u64, &[u8]),
    ) -> Result<(), StorageError> {
        let Source { file, path, .. } = &*self.source;
        let head_bytes = BLOCK_HEAD + ROW_HEAD + block.first_key.len();
        let mut read = || {
            let mut head = reader::read_exactly(&**file, path, block.at, head_bytes)?;
            let (stored_len, stored_crc) = (head.get_u32_le(), head.get_u32_le());
            let mut crc = crc32c::crc32c(&head);
            let value = block.at + head_bytes as u64..block.end;
            let piece_bytes = CHECKPOINT_WRITE_BYTES.next_multiple_of(page_bytes);
            self.source.read_in_pieces(value, piece_bytes, &mut |at, piece| {
                crc = crc32c::crc32c_append(crc, piece);
                let offsets = (at..).step_by(page_bytes);
                offsets.zip(piece.chunks(page_bytes)).for_each(|(at, page)| visit(at, page));
            })?;
            let payload_bytes = self.length_of(block)?.saturating_sub(BLOCK_HEAD);
            self.compare(block.at, (stored_len, stored_crc), (payload_bytes, crc))
        };
        read().map_err(|error| self.source.record_damage(error))
    }

    /// Reads the whole file and checks every checksum, the order of keys and the totals.
    pub(crate) fn verify(&self) -> Result<(), StorageError> {
        self.verify_until(&|| false)
    }

    /// Checks the file like [`Table::verify`], unless `is_cancelled` ends that.
    pub(super) fn verify_until(&self, is_cancelled: &dyn Fn() -> bool) -> Result<(), StorageError> {
        let mut totals = RowTotals::default();
        let mut last: Option<Bytes> = None;
        for number in 0..self.index.blocks {
            if is_cancelled() {
                return Ok(());
            }
            let block = self.entry(number)?;
            for (key, value) in self.rows_to_verify(&block)? {
                if last.as_ref().is_some_and(|last| *last >= key) {
                    return Err(self.corrupt(number, "keys do not ascend"));
                }
                if number < self.blocks() {
                    totals.add(&key, &value);
                }
                last = Some(key);
            }
        }
        if totals != self.header.footer.totals {
            let at = self.header.footer_offset;
            return Err(format::corrupt(
                &self.source.path,
                at,
                "the rows do not match the totals in the footer",
            ));
        }
        Ok(())
    }

    /// Checks a block and returns its rows. A large value after the rows, such as a filter, counts for no totals and
    /// is returned as an empty one.
    fn rows_to_verify(&self, block: &BlockEntry) -> Result<Block, StorageError> {
        if block.number < self.blocks() || block.bytes() <= CHECKPOINT_WRITE_BYTES as u64 {
            return self.rows_of(block);
        }
        self.read_only_value(block, CHECKPOINT_WRITE_BYTES, &mut |_at, _page| {})?;
        Ok(vec![(block.first_key.clone(), Bytes::new())])
    }

    /// Returns the length of a block including its head, if that is a possible one.
    fn length_of(&self, block: &BlockEntry) -> Result<usize, StorageError> {
        let len = u32::try_from(block.bytes()).unwrap_or(u32::MAX);
        format::part_length(&self.source.path, block.at, len)
    }

    /// Reads the block at `at` into a buffer of its length; returns its payload if the checksum matches.
    fn read_checked<'a>(&self, at: u64, buffer: &'a mut [u8]) -> Result<&'a [u8], StorageError> {
        let read = reader::fill(&*self.source.file, &self.source.path, at, buffer);
        read.and_then(|()| self.checked(at, buffer)).map_err(|e| self.source.record_damage(e))
    }

    /// Returns the payload of a block if its checksum matches.
    fn checked<'a>(&self, at: u64, block: &'a [u8]) -> Result<&'a [u8], StorageError> {
        let Some((mut head, payload)) = block.split_at_checked(BLOCK_HEAD) else {
            return Err(format::corrupt(&self.source.path, at, "a block is shorter than its head"));
        };
        let stored = (head.get_u32_le(), head.get_u32_le());
        self.compare(at, stored, (payload.len(), crc32c::crc32c(payload)))?;
        Ok(payload)
    }

    /// Compares the length and the checksum in the head of the block at `at` with those of its payload.
    fn compare(
        &self,
        at: u64,
        (stored_len, stored_crc): (u32, u32),
        (len, crc): (usize, u32),
    ) -> Result<(), StorageError> {
        let wrong = |reason: &str| format::corrupt(&self.source.path, at, reason);
        if format::length(len) != stored_len {
            return Err(wrong("the block's length does not match the index"));
        }
        if crc != stored_crc {
            return Err(wrong("the block's checksum does not match"));
        }
        Ok(())
    }

    fn payload(&self, block: &BlockEntry) -> Result<Bytes, StorageError> {
        let mut bytes = buffers::with_length(self.length_of(block)?);
        self.read_checked(block.at, &mut bytes)?;
        Ok(buffers::freeze(bytes).split_off(BLOCK_HEAD))
    }
}

#[cfg(test)]
mod paged_tests;
#[cfg(test)]
mod tests;
