//! Divides the rows of a group into the chunks of a backup.

use bytes::{Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

use tetrarch_storage::checkpoint::encode_row;

use crate::limits::{CHUNK_BYTES_MAX, CHUNK_BYTES_MIN, CHUNK_CUT_ONE_IN};

/// Divides rows into chunks. Where one ends depends on its last key alone, so that a changed row changes
/// only its own chunk.
#[derive(Debug, Default)]
pub(super) struct Chunker(BytesMut);

impl Chunker {
    /// Adds a row; returns a chunk if it ends here.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) -> Option<Bytes> {
        encode_row(&mut self.0, key, value);
        let ends = self.0.len() >= CHUNK_BYTES_MIN && xxh3_64(key).is_multiple_of(CHUNK_CUT_ONE_IN);
        (ends || self.0.len() >= CHUNK_BYTES_MAX).then(|| self.0.split().freeze())
    }

    pub(super) fn rest(self) -> Option<Bytes> {
        (!self.0.is_empty()).then(|| self.0.freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunks(rows: &[(Vec<u8>, Vec<u8>)]) -> Vec<Bytes> {
        let mut chunker = Chunker::default();
        let mut chunks: Vec<Bytes> =
            rows.iter().filter_map(|(key, value)| chunker.add(key, value)).collect();
        chunks.extend(chunker.rest());
        chunks
    }

    #[test]
    fn a_new_key_changes_few_chunks() {
        let row = |n: u32| (format!("key/{n:08}").into_bytes(), vec![7; 100]);
        let mut rows: Vec<_> = (0..60_000).map(|n| row(n * 2)).collect();
        let before = chunks(&rows);
        assert!(before.len() > 10, "{}", before.len());
        rows.insert(30_000, row(60_001));
        let after = chunks(&rows);
        let new = after.iter().filter(|chunk| !before.contains(chunk)).count();
        assert!((1..=2).contains(&new), "{new} of {}", after.len());
    }
}
