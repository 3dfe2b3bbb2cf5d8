//! The summaries of the large maps that clients patch at this node.
//!
//! Promises: they take at most [`MAP_SUMMARIES_BYTES_MAX`]. They are not stored: a patch of a map without a
//! summary reads all of its cells, and makes one. Relies on the write batch to report each changed cell.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::limits::MAP_SUMMARIES_BYTES_MAX;
use tetrarch_model::eventual::{Cell, Field, MapSummary};

/// Summaries by key, as of the worker's write batch.
#[derive(Debug, Default)]
pub(crate) struct MapSummaries {
    /// Each summary with its memory when it was inserted; updates do not add to that.
    by_key: BTreeMap<Bytes, (MapSummary, usize)>,
    bytes: usize,
}

impl MapSummaries {
    pub(super) fn get(&self, key: &[u8]) -> Option<MapSummary> {
        self.by_key.get(key).map(|(summary, _)| summary.clone())
    }

    /// Keeps a summary. Those of the following keys make space for it.
    pub(super) fn insert(&mut self, key: &[u8], summary: MapSummary) {
        self.remove(key);
        let bytes = size_of::<Bytes>() + key.len() + summary.memory_bytes();
        while self.bytes + bytes > MAP_SUMMARIES_BYTES_MAX {
            let following = self.by_key.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded));
            let evicted = following.chain(&self.by_key).next().map(|(key, _)| key.clone());
            let Some(evicted) = evicted else { return };
            self.remove(&evicted);
        }
        self.bytes += bytes;
        self.by_key.insert(Bytes::copy_from_slice(key), (summary, bytes));
    }

    fn remove(&mut self, key: &[u8]) {
        self.bytes -= self.by_key.remove(key).map_or(0, |(_, bytes)| bytes);
    }

    /// Takes the change of a cell into account.
    pub(super) fn update(
        &mut self,
        (key, field): (&[u8], &Field),
        before: Option<&Cell>,
        after: Option<&Cell>,
    ) {
        if let Some((summary, _)) = self.by_key.get_mut(key) {
            summary.update(field, before, after);
        }
    }
}
