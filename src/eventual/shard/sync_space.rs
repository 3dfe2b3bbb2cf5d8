//! Keeps a state sync from filling the disk.
//!
//! A sync adds about as many bytes as the source has more than this replica. It begins only if they fit, reserves them,
//! and ends if the disk becomes tight all the same. The next attempt needs only the rows that still differ.
//!
//! Promises: a sync that adds nothing is never refused, since it may be what frees the disk. Relies on: the subscriber,
//! which tries again after a pause.

use super::Shard;
use crate::limits::SNAPSHOT_PAGE_BYTES;
use crate::stream::limits::STATE_SYNC_REFUSAL_KEPT;
use tetrarch_storage::budget::{CopyReservation, Purpose};

/// The disk space of a running state sync.
#[derive(Debug)]
pub(crate) struct SyncSpace<'a> {
    shard: &'a Shard,
    /// The [`Shard::row_bytes`] of the source; `None` if it has not told them.
    source_bytes: Option<u64>,
    /// The bytes that were still to come at the last check.
    growth: u64,
    reservation: CopyReservation,
}

impl Shard {
    /// Returns the bytes of the rows, without the markers of deletions.
    pub(crate) fn row_bytes(&self) -> u64 {
        let stats = self.stats();
        stats.bytes.saturating_sub(stats.marker_bytes)
    }

    /// Returns about the bytes that a state sync adds. Of a source of unknown size, only the next page counts.
    fn growth_to(&self, source_bytes: Option<u64>) -> u64 {
        let added = |bytes: u64| bytes.saturating_sub(self.row_bytes());
        source_bytes.map_or(SNAPSHOT_PAGE_BYTES as u64, added)
    }

    /// Reserves the space for a state sync; `None` if the disk lacks it.
    pub(crate) fn reserve_for_sync(&self, source_bytes: Option<u64>) -> Option<SyncSpace<'_>> {
        let (inner, growth) = (&*self.inner, self.growth_to(source_bytes));
        let state = &inner.shard_rows.state;
        let missing = if growth == 0 { 0 } else { state.missing_for_rows(&inner.log, growth) };
        if missing > 0 && self.missing_sync_bytes().is_none() {
            tracing::warn!(
                namespace = %inner.namespace,
                missing,
                "the disk has no room for a state sync: enlarge the disk or delete data; the sync then goes on by itself"
            );
        }
        *inner.refused_sync.lock() = (missing > 0).then(|| (missing, inner.env.clock.now()));
        if missing > 0 {
            return None;
        }
        let reservation = state.reserve_for_copy(growth);
        Some(SyncSpace { shard: self, source_bytes, growth, reservation })
    }

    /// Returns the bytes that the disk lacks, if a state sync waits for space.
    pub fn missing_sync_bytes(&self) -> Option<u64> {
        let (missing, refused_at) = (*self.inner.refused_sync.lock())?;
        let age = self.inner.env.clock.now().since(refused_at);
        (age < STATE_SYNC_REFUSAL_KEPT).then_some(missing)
    }
}

impl SyncSpace<'_> {
    /// Releases the space of the rows that have arrived; returns whether the next page may be merged.
    pub(crate) fn admits_page(&mut self) -> bool {
        let growth = self.shard.growth_to(self.source_bytes);
        self.reservation.release(self.growth.saturating_sub(growth));
        self.growth = growth;
        let inner = &*self.shard.inner;
        growth == 0 || inner.shard_rows.state.disk_pressure(&inner.log) < Purpose::Copy.refused_at()
    }
}
