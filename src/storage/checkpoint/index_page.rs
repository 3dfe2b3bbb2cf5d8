//! A page of a block index: the offsets and first keys of consecutive blocks.
//!
//! A search reads few cache lines, because it compares keys by their *head*: the eight bytes after the prefix that all
//! keys of the page have in common, as a number.

use std::ops::Range;

use bytes::Bytes;

use super::format::{self, INDEX_ENTRY_HEAD};
use super::pages::Page;
use crate::window::key_head;

/// The entries of some blocks, in ascending order.
#[derive(Debug)]
pub(super) struct IndexPage {
    /// The entries as the file has them.
    stored: Bytes,
    /// For each block, its offset in the file and where its first key is in `stored`.
    blocks: Vec<(u64, Range<u32>)>,
    heads: Vec<u64>,
    /// The length of the common prefix.
    common: usize,
}

impl Page for IndexPage {
    fn decode(stored: Vec<u8>) -> Self {
        let (mut blocks, mut position) = (Vec::new(), 0);
        while let Some((offset, key_len)) = stored.get(position..).and_then(format::index_entry) {
            let key_at = position + INDEX_ENTRY_HEAD;
            position = key_at + key_len;
            blocks.push((offset, format::length(key_at)..format::length(position)));
        }
        blocks.shrink_to_fit();
        let mut page = Self { stored: stored.into(), blocks, heads: Vec::new(), common: 0 };
        let (first, last) = (page.key(0), page.key(page.blocks.len().saturating_sub(1)));
        page.common = first.iter().zip(last).take_while(|(a, b)| a == b).count();
        let head = |position| key_head(page.key(position), page.common);
        page.heads = (0..page.blocks.len()).map(head).collect();
        page
    }

    fn memory_bytes(&self) -> usize {
        self.stored.len() + size_of_val(&*self.blocks) + size_of_val(&*self.heads)
    }
}

impl IndexPage {
    /// Returns the first key of the block at a position in the page.
    pub(super) fn key(&self, position: usize) -> &[u8] {
        self.blocks.get(position).map_or(&[], |(_, key)| self.stored_at(key))
    }

    /// Returns that key without a copy. It keeps the page in memory.
    pub(super) fn shared_key(&self, position: usize) -> Bytes {
        self.stored.slice_ref(self.key(position))
    }

    /// Returns the offset of the block at a position; `None` after the last one.
    pub(super) fn offset(&self, position: usize) -> Option<u64> {
        self.blocks.get(position).map(|(offset, _)| *offset)
    }

    /// Returns the number of blocks that start at or before an offset.
    pub(super) fn count_up_to_offset(&self, wanted: u64) -> usize {
        self.blocks.partition_point(|(offset, _)| *offset <= wanted)
    }

    /// Returns the number of blocks whose first key is at most `key`, which must not be below that of the first.
    pub(super) fn count_up_to(&self, key: &[u8]) -> usize {
        if !key.starts_with(self.key(0).split_at(self.common).0) {
            return self.blocks.len();
        }
        let wanted = key_head(key, self.common);
        let from = self.heads.partition_point(|head| *head < wanted);
        let to = self.heads.partition_point(|head| *head <= wanted);
        let equal = self.blocks.get(from..to).unwrap_or_default();
        from + equal.partition_point(|(_, first)| self.stored_at(first) <= key)
    }

    fn stored_at(&self, range: &Range<u32>) -> &[u8] {
        self.stored.get(range.start as usize..range.end as usize).unwrap_or_default()
    }
}
