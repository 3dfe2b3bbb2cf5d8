//! The Bloom filter of a base or an increment, which tells most keys that the file lacks without a read.
//!
//! The bits are stored, so their positions are part of the format and do not come from a library. The XXH3
//! hash of a key (128 bits) selects a block of 64 bytes by its upper half, and seven bits of that block by
//! the lowest 63 bits, nine at a time. So a lookup reads one cache line.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::{HISTORY, Table};
use crate::StorageError;
use crate::limits::{BASE_FILTER_BITS_PER_KEY, FILTER_BITS_PER_KEY, FILTER_BYTES_MAX};

/// The row key of a base's filter. A base that was a whole checkpoint has a history with the two keys below it.
pub(super) const BASE_FILTER: &[u8] = &[HISTORY + 2];

const BLOCK_BYTES: usize = 64;
const BITS_PER_KEY: u32 = 7;

/// The hash of a key, for any number of filters.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyHash(u128);

impl KeyHash {
    pub(super) fn of(key: &[u8]) -> Self {
        Self(xxh3_128(key))
    }

    /// Returns the offset and the mask of each bit in a filter of this length.
    fn bits(self, bytes: usize) -> impl Iterator<Item = (usize, u8)> {
        let block = ((self.0 >> 64) * (bytes / BLOCK_BYTES) as u128) >> 64;
        let start = usize::try_from(block).unwrap_or(0) * BLOCK_BYTES;
        (0..BITS_PER_KEY).map(move |number| {
            let bit = usize::try_from((self.0 >> (9 * number)) & 511).unwrap_or(0);
            (start + bit / 8, 1 << (bit % 8))
        })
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
            let pairs = self.0.chunks(2 * BLOCK_BYTES).map(|pair| pair.split_at(BLOCK_BYTES));
            self.0 = pairs.flat_map(|(a, b)| a.iter().zip(b).map(|(a, b)| a | b)).collect();
        }
    }

    pub(super) fn add(&mut self, key: &[u8]) {
        for (at, mask) in KeyHash::of(key).bits(self.0.len()) {
            if let Some(byte) = self.0.get_mut(at) {
                *byte |= mask;
            }
        }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

/// A stored filter. An empty one excludes no key.
#[derive(Clone, Debug, Default)]
pub(super) struct Filter(pub(super) Bytes);

impl Filter {
    /// Reads the filter of a file without a history. A salvaged one has none.
    pub(super) fn read(table: &Table) -> Result<Self, StorageError> {
        let Some(number) = table.history_blocks().next() else { return Ok(Self::default()) };
        Ok(Self(table.block(number)?.pop().map(|(_, bits)| bits).unwrap_or_default()))
    }

    pub(super) fn may_have(&self, hash: KeyHash) -> bool {
        hash.bits(self.0.len()).all(|(at, mask)| self.0.get(at).is_none_or(|byte| byte & mask != 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(keys: u32) -> Filter {
        let mut builder = FilterBuilder::for_keys(keys.into());
        (0..keys).for_each(|key| builder.add(&key.to_be_bytes()));
        Filter(Bytes::copy_from_slice(builder.bytes()))
    }

    #[test]
    fn filter_has_its_keys_and_few_others() {
        let filter = filter(20_000);
        let has = |key: &u32| filter.may_have(KeyHash::of(&key.to_be_bytes()));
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
            let filter = Filter(Bytes::copy_from_slice(builder.bytes()));
            let has = |key: &u32| filter.may_have(KeyHash::of(&key.to_be_bytes()));
            assert!((0..5_000).all(|key| has(&key)));
            assert!((5_000..15_000).filter(has).count() < 400);
        }
    }

    #[test]
    fn stored_bits_stay_the_same() {
        assert_eq!(crc32c::crc32c(&filter(100).0), 3_433_524_836);
    }
}
