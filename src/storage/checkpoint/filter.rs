//! The Bloom filter of an increment, which tells most keys that the file lacks without a read.
//!
//! The bits are stored, so their positions are part of the format and do not come from a library. The XXH3
//! hash of a key (128 bits) selects a block of 64 bytes by its upper half, and seven bits of that block by
//! the lowest 63 bits, nine at a time. So a lookup reads one cache line.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::Table;
use crate::StorageError;
use crate::limits::{FILTER_BITS_PER_KEY, FILTER_BYTES_MAX};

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

/// A filter to which keys are being added.
#[derive(Debug)]
pub(super) struct FilterBuilder(Vec<u8>);

impl FilterBuilder {
    pub(super) fn for_keys(keys: u64) -> Self {
        let bytes = (keys.saturating_mul(FILTER_BITS_PER_KEY) / 8).clamp(1, FILTER_BYTES_MAX);
        Self(vec![0; usize::try_from(bytes).unwrap_or(1).next_multiple_of(BLOCK_BYTES)])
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
    /// Reads the filter of an increment. A salvaged one has none.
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
    fn stored_bits_stay_the_same() {
        assert_eq!(crc32c::crc32c(&filter(100).0), 3_433_524_836);
    }
}
