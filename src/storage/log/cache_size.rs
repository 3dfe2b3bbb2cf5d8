//! The size of the log's cache: the newest entries of all groups, kept in memory so that they are applied and sent to
//! followers without a read of the disk.
//!
//! Those readers are behind by about the writes that are under way. With long values these are many bytes but few
//! entries, so only a cache of few entries may use its whole limit.

use bytes::Bytes;

use crate::limits::{LOG_CACHE_FEW_ENTRIES, LOG_CACHE_MANY_ENTRIES_PART};

/// Counts the entries in memory, and their bytes.
#[derive(Debug, Default)]
pub(super) struct CacheSize {
    entries: usize,
    bytes: usize,
}

impl CacheSize {
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) const fn add(&mut self, entry: &Bytes) {
        self.entries += 1;
        self.bytes += entry.len();
    }

    pub(super) const fn remove(&mut self, entry: &Bytes) {
        self.entries -= 1;
        self.bytes -= entry.len();
    }

    /// Returns whether a cache with this limit must evict entries.
    pub(super) const fn exceeds(&self, bytes_max: usize) -> bool {
        match self.entries > LOG_CACHE_FEW_ENTRIES {
            true => self.bytes > bytes_max / LOG_CACHE_MANY_ENTRIES_PART,
            false => self.bytes > bytes_max,
        }
    }
}
