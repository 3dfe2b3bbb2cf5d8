//! Decides whether the disk has space for a checkpoint or the rows of another node, and keeps it during the transfer.
//!
//! Promises: reserved bytes count as used, for other transfers and for this node's own files. The log and the histories
//! make space for a refused checkpoint if they have enough, and the other groups are compacted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::file_bytes;
use crate::budget::{CopyFit, CopyReservation, DiskBudget, Purpose};
use crate::limits::{REFUSED_COPY_KEPT, REFUSED_ROWS_MEASURE_EVERY};
use crate::log::Log;
use crate::{GroupId, State, StorageError};
use tetrarch_runtime::Instant;

/// The space that checkpoints of other nodes have, or wait for.
#[derive(Debug, Default)]
pub(super) struct CopySpace {
    reserved: Arc<AtomicU64>,
    /// The free bytes that the last refused one needs, and when it was refused.
    refused: Mutex<Option<(u64, Instant)>>,
    /// The last measurement that had no space for rows, and its time.
    without_space: Mutex<Option<(DiskBudget, Instant)>>,
    /// Only simulations set it.
    prefers_in_place: AtomicBool,
}

impl CopySpace {
    pub(super) fn reserved(&self) -> u64 {
        self.reserved.load(Ordering::Relaxed)
    }

    /// Returns the free bytes for which a checkpoint waits.
    pub(super) fn refused(&self, now: Instant) -> Option<u64> {
        let (bytes, refused_at) = (*self.refused.lock())?;
        (now.since(refused_at) < REFUSED_COPY_KEPT).then_some(bytes)
    }
}

impl State {
    /// Returns where a checkpoint of so many bytes fits. `may_replace` says whether the group can give up its files
    /// first. Blocks.
    ///
    /// # Errors
    ///
    /// When the directory of the group cannot be read.
    pub fn fit_of_copy(
        &self,
        group: GroupId,
        bytes: u64,
        may_replace: bool,
    ) -> Result<CopyFit, StorageError> {
        let inner = &*self.0.inner;
        let copies = &inner.space.copies;
        let old = if may_replace { self.receive(group)?.replaced_bytes()? } else { 0 };
        let budget = inner.measure();
        match budget.fit_of_copy(bytes, old, inner.spare_bytes().min(bytes)) {
            CopyFit::Beside if old > 0 && copies.prefers_in_place.load(Ordering::Relaxed) => {
                Ok(CopyFit::InPlace)
            }
            fit @ CopyFit::Lacking { needed, available } => {
                if needed - available <= budget.reclaimable {
                    *copies.refused.lock() = Some((needed - old, inner.env.clock.now()));
                }
                for other in self.groups().into_iter().filter(|other| *other != group) {
                    self.compact_for_copy(other);
                }
                Ok(fit)
            }
            fit => Ok(fit),
        }
    }

    /// Returns the bytes that the disk lacks for rows of this size from another node. Unlike a checkpoint, they pass through
    /// the log and the memtables, so they must not make the disk tight.
    pub fn missing_for_rows(&self, log: &Log, row_bytes: u64) -> u64 {
        let inner = &*self.0.inner;
        let is_tight = || self.disk_pressure(log) >= Purpose::Copy.refused_at();
        if row_bytes <= inner.negligible_bytes() && !is_tight() {
            return 0;
        }
        let (copies, now) = (&inner.space.copies, inner.env.clock.now());
        let bytes = file_bytes(row_bytes).max(row_bytes);
        let recent = copies.without_space.lock().filter(|(budget, at)| {
            now.since(*at) < REFUSED_ROWS_MEASURE_EVERY && budget.missing_for_copy(bytes) > 0
        });
        let (budget, measured_at) = recent.unwrap_or_else(|| (inner.measure(), now));
        let missing = budget.missing_for_copy(bytes);
        if missing == 0 {
            // A write may have failed although bytes are free.
            return if is_tight() { bytes } else { 0 };
        }
        *copies.without_space.lock() = Some((budget, measured_at));
        if missing <= budget.reclaimable_for_copy() {
            *copies.refused.lock() = Some((budget.free + missing, now));
        }
        missing
    }

    /// Keeps so many free bytes for a copy that is about to be received.
    pub fn reserve_for_copy(&self, bytes: u64) -> CopyReservation {
        let copies = &self.0.inner.space.copies;
        *copies.refused.lock() = None;
        CopyReservation::new(Arc::clone(&copies.reserved), bytes)
    }

    /// Checks that the next bytes of a received checkpoint leave space for the log, and for all that is still reserved.
    ///
    /// # Errors
    ///
    /// [`StorageError::NoSpace`].
    pub fn check_space_for(&self, bytes: u64) -> Result<(), StorageError> {
        self.0.inner.check_space(bytes)
    }

    /// Lets each received checkpoint replace the old one in place, as on a disk that is more than half full.
    #[cfg(feature = "testing")]
    pub fn prefer_copies_in_place(&self) {
        self.0.inner.space.copies.prefers_in_place.store(true, Ordering::Relaxed);
    }
}
