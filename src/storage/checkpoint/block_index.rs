//! The block index of a checkpoint file, which finds a block by a key, by its number or by an offset.
//!
//! The file has one list with the offset and the first key of each block. Opening the file reads that list in pieces,
//! and divides it into `pages`. Only a short *separator* of each page always stays in memory: the first
//! [`SEPARATOR_BYTES_MAX`] bytes of its first key. A search that these do not decide reads the rest of that key.
//!
//! Promises: the memory of a separator does not depend on the length of the keys, nor on where they differ.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::format::{self, HISTORY, INDEX_ENTRY_HEAD};
use super::index_page::IndexPage;
use super::pages::{PageBudget, Pages};
use super::reader::{CheckedRange, CheckpointHeader, Source};
use crate::StorageError;
use crate::limits::{
    CHECKPOINT_BLOCK_BYTES_MAX, CHECKPOINT_PART_BYTES_MAX, CHECKPOINT_WRITE_BYTES,
    INDEX_PAGE_BLOCKS_MAX, INDEX_PAGE_BYTES, SEPARATOR_BYTES_MAX,
};

/// What the index has of one block.
#[derive(Clone, Debug)]
pub(crate) struct BlockEntry {
    pub(super) number: usize,
    /// The offset of the block in the file.
    pub(super) at: u64,
    /// The offset after the block.
    pub(super) end: u64,
    /// It keeps a page of the index in memory, so a row must have a copy.
    pub(crate) first_key: Bytes,
}

impl BlockEntry {
    /// Returns the length of the block, including its head.
    pub(super) const fn bytes(&self) -> u64 {
        self.end.saturating_sub(self.at)
    }

    /// Returns whether the block is too large to have another key than its first one.
    pub(super) fn has_one_large_row(&self) -> bool {
        self.bytes() > self.several_rows_bytes_max()
    }

    /// Returns whether the block has one row that is large by its value alone, and so is no removal.
    pub(super) fn has_large_value(&self) -> bool {
        self.bytes() > self.several_rows_bytes_max() + self.first_key.len() as u64
    }

    fn several_rows_bytes_max(&self) -> u64 {
        format::long_block_bytes(self.first_key.len()).max(CHECKPOINT_BLOCK_BYTES_MAX) as u64
    }
}

/// What always stays in memory of a page.
#[derive(Debug)]
struct Separator {
    /// The beginning of the first key.
    prefix: Box<[u8]>,
    /// Where the index has all of that key.
    whole_key: CheckedRange,
    /// The number of the first block.
    first_block: usize,
    /// The offset of that block.
    first_offset: u64,
}

/// The block index of an open file.
#[derive(Debug)]
pub(super) struct BlockIndex {
    separators: Vec<Separator>,
    pages: Pages<IndexPage>,
    /// The number of all blocks.
    pub(super) blocks: usize,
    /// The number of blocks that hold rows; the blocks after them hold history.
    pub(super) row_blocks: usize,
    /// The offset at which the blocks of rows end.
    pub(super) rows_end: u64,
    /// The offset at which all blocks end.
    blocks_end: u64,
}

impl BlockIndex {
    /// Reads the index of a file, and checks it.
    pub(super) fn read(
        source: &Arc<Source>,
        header: &CheckpointHeader,
        budget: Arc<PageBudget>,
    ) -> Result<Self, StorageError> {
        let stored: Range<u64> = header.footer.index_offset..header.footer_offset;
        let mut builder = IndexBuilder {
            page_bytes: budget.page_bytes(INDEX_PAGE_BYTES),
            index: Self {
                separators: Vec::new(),
                pages: Pages::new(Arc::clone(source), budget, stored.end - stored.start),
                blocks: 0,
                row_blocks: 0,
                rows_end: stored.start,
                blocks_end: stored.start,
            },
            pending: Vec::new(),
            page_at: stored.start,
            page: 0..0,
            page_blocks: 0,
            is_valid: true,
        };
        let mut crc = 0;
        source.read_in_pieces(stored.clone(), CHECKPOINT_WRITE_BYTES, &mut |_at, piece| {
            crc = crc32c::crc32c_append(crc, piece);
            builder.add(piece);
        })?;
        let wrong = |reason| format::corrupt(&source.path, stored.start, reason);
        if crc != header.footer.index_crc {
            return Err(wrong("the index's checksum does not match"));
        }
        builder.finish().ok_or_else(|| {
            wrong("an index entry is longer than the index, or points beyond the blocks")
        })
    }

    /// Returns the bytes that the index takes in memory.
    pub(super) fn memory_bytes(&self) -> usize {
        self.pages.memory_bytes()
    }

    /// Returns the block with this number.
    pub(super) fn by_number(&self, number: usize) -> Result<BlockEntry, StorageError> {
        let begun = self.separators.partition_point(|page| page.first_block <= number);
        let entry = self.in_last_of(begun, |first_block, _page| number - first_block + 1)?;
        entry.ok_or_else(|| {
            format::corrupt(&self.pages.source().path, self.blocks_end, "a block is missing")
        })
    }

    /// Returns the last block that starts at or before an offset.
    pub(super) fn by_offset(&self, offset: u64) -> Result<Option<BlockEntry>, StorageError> {
        let begun = self.separators.partition_point(|page| page.first_offset <= offset);
        self.in_last_of(begun, |_first_block, page| page.count_up_to_offset(offset))
    }

    /// Returns the last block whose first key is at most `key`.
    pub(super) fn by_key(&self, key: &[u8]) -> Result<Option<BlockEntry>, StorageError> {
        let (mut begun, mut above) = (0, self.separators.len());
        while begun < above {
            let middle = begun.midpoint(above);
            if self.begins_up_to(middle, key)? {
                begun = middle + 1;
            } else {
                above = middle;
            }
        }
        self.in_last_of(begun, |_first_block, page| page.count_up_to(key))
    }

    /// Returns whether the first key of a page is at most `key`.
    fn begins_up_to(&self, page: usize, key: &[u8]) -> Result<bool, StorageError> {
        let Separator { prefix, whole_key, .. } = self.separator(page);
        if prefix.len() == whole_key.len() || !key.starts_with(prefix) {
            return Ok(**prefix <= *key);
        }
        match self.pages.kept(page) {
            Some(kept) => Ok(kept.key(0) <= key),
            None => Ok(*self.pages.source().read_again(*whole_key)? <= *key),
        }
    }

    /// Returns a block of the last of so many pages. `count` gets the number of the page's first block and the page,
    /// and returns how many of its blocks there are up to the wanted one.
    fn in_last_of(
        &self,
        pages: usize,
        count: impl FnOnce(usize, &IndexPage) -> usize,
    ) -> Result<Option<BlockEntry>, StorageError> {
        let Some(last) = pages.checked_sub(1) else { return Ok(None) };
        let first_block = self.separator(last).first_block;
        let page_end = self.separators.get(pages).map_or(self.blocks_end, |next| next.first_offset);
        self.pages.with(last, |page| {
            let position = count(first_block, page).checked_sub(1)?;
            Some(BlockEntry {
                number: first_block + position,
                at: page.offset(position)?,
                end: page.offset(position + 1).unwrap_or(page_end),
                first_key: page.shared_key(position),
            })
        })
    }

    fn separator(&self, page: usize) -> &Separator {
        self.separators.get(page).expect("each page has a separator")
    }
}

/// Divides a stored index into pages while it is read.
struct IndexBuilder {
    index: BlockIndex,
    /// The bytes at which a page is full.
    page_bytes: usize,
    /// Bytes of the index, from the unfinished page on.
    pending: Vec<u8>,
    /// The offset of the unfinished page in the file.
    page_at: u64,
    /// Where `pending` has the complete entries of that page.
    page: Range<usize>,
    /// The number of these entries.
    page_blocks: usize,
    is_valid: bool,
}

impl IndexBuilder {
    /// Adds the next bytes of the index.
    fn add(&mut self, piece: &[u8]) {
        if !self.is_valid {
            return;
        }
        self.pending.extend_from_slice(piece);
        while let Some((offset, key_len)) = format::index_entry(self.unparsed()) {
            self.is_valid = key_len <= CHECKPOINT_PART_BYTES_MAX && offset <= self.index.blocks_end;
            if !self.is_valid || self.unparsed().len() - INDEX_ENTRY_HEAD < key_len {
                break;
            }
            self.add_entry(offset, key_len);
        }
        self.pending.drain(..self.page.start);
        self.page = 0..self.page.len();
    }

    fn unparsed(&self) -> &[u8] {
        self.pending.split_at(self.page.end).1
    }

    /// Adds the entry with which the unparsed bytes begin.
    fn add_entry(&mut self, offset: u64, key_len: usize) {
        let key_at = self.page.end + INDEX_ENTRY_HEAD;
        let key = key_at..key_at + key_len;
        if self.index.row_blocks == self.index.blocks {
            if self.pending.get(key.clone()) < Some(&[HISTORY][..]) {
                self.index.row_blocks += 1;
            } else {
                // Rows and history would have no common prefix.
                self.end_page();
                self.index.rows_end = offset;
            }
        }
        if self.page_blocks == 0 {
            let key = self.pending.get(key.clone()).unwrap_or_default();
            let prefix: Box<[u8]> = key.get(..SEPARATOR_BYTES_MAX).unwrap_or(key).into();
            self.index.pages.charge(size_of::<Separator>() + prefix.len());
            self.index.separators.push(Separator {
                prefix,
                whole_key: CheckedRange::of(self.page_at + INDEX_ENTRY_HEAD as u64, key),
                first_block: self.index.blocks,
                first_offset: offset,
            });
        }
        self.page.end = key.end;
        self.page_blocks += 1;
        self.index.blocks += 1;
        if self.page_blocks == INDEX_PAGE_BLOCKS_MAX || self.page.len() >= self.page_bytes {
            self.end_page();
        }
    }

    fn end_page(&mut self) {
        if self.page_blocks == 0 {
            return;
        }
        let bytes = self.pending.get(self.page.clone()).unwrap_or_default();
        // A page of long keys leads to few blocks for its size.
        if bytes.len() >= INDEX_PAGE_BYTES {
            self.index.pages.push_unread(self.page_at, bytes);
        } else {
            self.index.pages.push(self.page_at, bytes);
        }
        self.page_at += bytes.len() as u64;
        self.page.start = self.page.end;
        self.page_blocks = 0;
    }

    /// Returns the index, unless an entry is not valid or not complete.
    fn finish(mut self) -> Option<BlockIndex> {
        self.end_page();
        self.index.separators.shrink_to_fit();
        self.index.pages.shrink_to_fit();
        (self.is_valid && self.unparsed().is_empty()).then_some(self.index)
    }
}
