//! The Bloom filter of a base or an increment, which tells most keys that the file lacks without a read.
//!
//! The bits are stored, so their positions are part of the format and do not come from a library. The XXH3
//! hash of a key (128 bits) selects a block of 64 bytes by its upper half, and seven bits of that block by
//! the lowest 63 bits, nine at a time. So a lookup reads one cache line, which is in one of the filter's `pages`.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_128;

use super::pages::{Page, PageBudget, Pages};
use super::{HISTORY, Table};
use crate::StorageError;
use crate::limits::{
    BASE_FILTER_BITS_PER_KEY, FILTER_BITS_PER_KEY, FILTER_BYTES_MAX, FILTER_PAGE_BYTES,
    PAGE_ALIGNMENT_BYTES,
};

/// The row key of a base's filter. A base that was a whole checkpoint has a history with the two keys below it.
pub(super) const BASE_FILTER: &[u8] = &[HISTORY + 2];

const BLOCK_BYTES: usize = 64;
const BITS_PER_KEY: u32 = 7;

const _: () = assert!(PAGE_ALIGNMENT_BYTES.is_multiple_of(BLOCK_BYTES), "a block is in one page");

/// The hash of a key, for any number of filters.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyHash(u128);

impl KeyHash {
    pub(super) fn of(key: &[u8]) -> Self {
        Self(xxh3_128(key))
    }

    /// Returns the offset of the key's block in a filter of this length.
    fn block_start(self, bytes: usize) -> usize {
        let block = ((self.0 >> 64) * (bytes / BLOCK_BYTES) as u128) >> 64;
        usize::try_from(block).unwrap_or(0) * BLOCK_BYTES
    }

    /// Returns the offset and the mask of each bit, for a block at this offset.
    fn bits(self, start: usize) -> impl Iterator<Item = (usize, u8)> {
        (0..BITS_PER_KEY).map(move |number| {
            let bit = usize::try_from((self.0 >> (9 * number)) & 511).unwrap_or(0);
            (start + bit / 8, 1 << (bit % 8))
        })
    }

    /// Returns whether the block at an offset of some bytes has all bits of the key.
    fn is_in(self, bytes: &[u8], start: usize) -> bool {
        self.bits(start).all(|(at, mask)| bytes.get(at).is_none_or(|byte| byte & mask != 0))
    }
}

fn blocks_for(keys: u64, bits_per_key: u64) -> usize {
    let bytes = (keys.saturating_mul(bits_per_key) / 8).clamp(1, FILTER_BYTES_MAX);
    usize::try_from(bytes).unwrap_or(1).div_ceil(BLOCK_BYTES)
}

/// A filter to which keys are being added.
#[derive(Debug)]
pub(super) struct FilterBuilder(Vec<u8>);

impl FilterBuilder {
    pub(super) fn for_keys(keys: u64) -> Self {
        Self(vec![0; blocks_for(keys, FILTER_BITS_PER_KEY) * BLOCK_BYTES])
    }

    /// Creates the filter of a base with at most so many keys. It can be halved down to a few blocks.
    pub(super) fn for_base(keys_max: u64) -> Self {
        let blocks = blocks_for(keys_max, BASE_FILTER_BITS_PER_KEY);
        let step = blocks.next_power_of_two().div_ceil(16);
        Self(vec![0; blocks.next_multiple_of(step) * BLOCK_BYTES])
    }

    /// Halves the filter of a base while that leaves enough bits for its keys. The keys of two neighbouring
    /// blocks belong to one block of half as many.
    pub(super) fn shrink_to(&mut self, keys: u64) {
        let needed = blocks_for(keys, BASE_FILTER_BITS_PER_KEY) * BLOCK_BYTES;
        while self.0.len().is_multiple_of(2 * BLOCK_BYTES) && self.0.len() / 2 >= needed {
            self.halve();
        }
    }

    /// Joins each pair of blocks in place, since a filter may be large.
    fn halve(&mut self) {
        let (blocks, _) = self.0.as_chunks_mut::<BLOCK_BYTES>();
        for number in 0..blocks.len() / 2 {
            let mut joined = [0; BLOCK_BYTES];
            for block in blocks.iter().skip(2 * number).take(2) {
                joined.iter_mut().zip(block).for_each(|(joined, byte)| *joined |= byte);
            }
            *blocks.get_mut(number).expect("the block is in the first half") = joined;
        }
        self.0.truncate(self.0.len() / 2);
    }

    pub(super) fn add(&mut self, key: &[u8]) {
        let hash = KeyHash::of(key);
        for (at, mask) in hash.bits(hash.block_start(self.0.len())) {
            if let Some(byte) = self.0.get_mut(at) {
                *byte |= mask;
            }
        }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

/// A stored filter; cheap to clone. The default one excludes no key.
#[derive(Clone, Debug, Default)]
pub(super) struct Filter(Option<Arc<StoredBits>>);

#[derive(Debug)]
struct StoredBits {
    pages: Pages<Box<[u8]>>,
    page_bytes: usize,
    bytes: usize,
}

impl Page for Box<[u8]> {
    fn decode(bytes: Vec<u8>) -> Self {
        bytes.into()
    }

    fn memory_bytes(&self) -> usize {
        self.len()
    }
}

impl Filter {
    /// Reads and checks the filter of a file without a history. A salvaged one has none.
    pub(super) fn read(table: &Table, budget: Arc<PageBudget>) -> Result<Self, StorageError> {
        let Some(number) = table.history_blocks().next() else { return Ok(Self::default()) };
        let block = table.entry(number)?;
        let page_bytes = budget.page_bytes(FILTER_PAGE_BYTES);
        let mut pages = Pages::new(Arc::clone(table.source()), budget, block.bytes());
        let mut bytes = 0;
        table.read_only_value(&block, page_bytes, &mut |at, page| {
            pages.push(at, page);
            bytes += page.len();
        })?;
        pages.shrink_to_fit();
        Ok(Self((bytes > 0).then(|| Arc::new(StoredBits { pages, page_bytes, bytes }))))
    }

    /// Returns false only if the file lacks the key.
    pub(super) fn may_have(&self, hash: KeyHash) -> bool {
        let Some(bits) = &self.0 else { return true };
        let start = hash.block_start(bits.bytes);
        let (number, start_in_page) = (start / bits.page_bytes, start % bits.page_bytes);
        // An unreadable page excludes no key, so the blocks decide. Its damage is recorded for the next start.
        bits.pages.with(number, |page| hash.is_in(page, start_in_page)).unwrap_or(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(keys: u32) -> FilterBuilder {
        let mut builder = FilterBuilder::for_keys(keys.into());
        (0..keys).for_each(|key| builder.add(&key.to_be_bytes()));
        builder
    }

    fn may_have(filter: &FilterBuilder, key: u32) -> bool {
        let hash = KeyHash::of(&key.to_be_bytes());
        hash.is_in(filter.bytes(), hash.block_start(filter.bytes().len()))
    }

    #[test]
    fn filter_has_its_keys_and_few_others() {
        let filter = filter(20_000);
        let has = |key: &u32| may_have(&filter, *key);
        assert!((0..20_000).all(|key| has(&key)));
        assert!((20_000..120_000).filter(has).count() < 1_000);
        assert!(Filter::default().may_have(KeyHash::of(b"any")));
    }

    #[test]
    fn filter_of_a_base_shrinks_and_keeps_its_keys() {
        for keys_max in [5_000, 9_999, 77_777, 3_000_001] {
            let mut builder = FilterBuilder::for_base(keys_max);
            (0..5_000u32).for_each(|key| builder.add(&key.to_be_bytes()));
            builder.shrink_to(5_000);
            assert!((5_000..10_200).contains(&builder.bytes().len()), "{keys_max}");
            let has = |key: &u32| may_have(&builder, *key);
            assert!((0..5_000).all(|key| has(&key)));
            assert!((5_000..15_000).filter(has).count() < 400);
        }
    }

    #[test]
    fn stored_bits_stay_the_same() {
        assert_eq!(crc32c::crc32c(filter(100).bytes()), 3_433_524_836);
    }
}
