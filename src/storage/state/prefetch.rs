//! Lets the system read the rows of a batch from the disk at once, before the batch is applied.
//!
//! Why it exists: a write reads the row that it replaces. If the page cache lacks the rows, a batch would
//! wait for the disk once for each of them. A prefetch of cached rows only costs time, so two rows of each
//! batch are probed first.
//!
//! Promises: a prefetch changes no result. It ignores errors, which the read itself then meets.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::State;
use crate::GroupId;
use crate::limits::{PREFETCH_BATCHES, PREFETCH_KEYS_MAX, PREFETCH_KEYS_MIN};

impl State {
    /// Starts to read the rows of these keys into the page cache, if the group's recent batches had rows that
    /// it lacked. Otherwise it takes only the first few keys from the iterator.
    pub fn prefetch(&self, group: GroupId, mut keys: impl Iterator<Item = Bytes>) {
        let inner = &*self.0.inner;
        let Some(found) = inner.find(group) else { return };
        // A clone of the checkpoint could outlast a merge, and this thread would then remove its large inputs.
        let layers = found.layers.read();
        let Some(checkpoint) = &layers.base else { return };
        let first: Vec<Bytes> = keys.by_ref().take(PREFETCH_KEYS_MIN).collect();
        if first.len() < PREFETCH_KEYS_MIN {
            return;
        }
        let is_cached =
            |key: &Bytes| checkpoint.likely_table(key).is_none_or(|table| table.is_cached(key));
        // The first key of each command may be the same one, which guards the others.
        let batches = match [first.first(), first.last()].into_iter().flatten().all(is_cached) {
            true => found.prefetched_batches.load(Ordering::Relaxed),
            false => PREFETCH_BATCHES,
        };
        let Some(left) = batches.checked_sub(1) else { return };
        found.prefetched_batches.store(left, Ordering::Relaxed);
        inner.metrics.prefetches.inc();
        for key in first.into_iter().chain(keys).take(PREFETCH_KEYS_MAX) {
            if let Some(table) = checkpoint.likely_table(&key) {
                table.prefetch(&key);
            }
        }
    }
}
