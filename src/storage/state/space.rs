//! Measures the [disk budget](crate::budget), and admits work by it.
//!
//! Promises: the pressure follows from the present figures, so it ends when space is free. It is measured at each
//! tick, and before writes can have used the available space. An admission makes no system call.

mod copies;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, ReentrantMutex};

use self::copies::CopySpace;
use super::group::{Group, Layers};
use super::{Inner, State};
use crate::budget::{DiskBudget, DiskPressure, Purpose, Refusal};
use crate::checkpoint::Checkpoint;
use crate::limits::{
    BASE_RESERVE_PART, BASE_RESERVE_SEGMENTS, CHECKPOINT_SPARE_BYTES, GARBAGE_ERROR_PART,
    HISTORY_KEPT_BYTES_MIN, LOG_SEGMENT_BYTES, MEASURE_AFTER_PART, NEGLIGIBLE_SEGMENT_PART,
};
use crate::log::Log;
use crate::{GroupId, StorageError};

/// What is known of the disk between two measurements.
#[derive(Debug, Default)]
pub(super) struct Space {
    pressure: Mutex<DiskPressure>,
    has_copy: AtomicBool,
    /// The bytes of rows that were applied since the last measurement.
    pub(super) applied: AtomicU64,
    /// The number of these bytes at which the next one is due.
    due_at: AtomicU64,
    /// The part of the reserve that is for a compaction.
    reserved_base: AtomicU64,
    copies: CopySpace,
    /// The bytes that running merges have written.
    pub(super) merged: AtomicU64,
    /// Held while a base is written: the reserve has space for one at a time. Reentrant, because a compaction
    /// begins with a checkpoint, which may write the base.
    pub(super) base_turn: ReentrantMutex<()>,
}

/// Returns about how many bytes rows take in a file: small ones take more than in memory.
pub(super) const fn file_bytes(row_bytes: u64) -> u64 {
    row_bytes / 4 * 5
}

/// Returns about the bytes that a compaction of a group would write, if its files have so much garbage.
fn live_bytes(layers: &Layers, garbage: u64) -> u64 {
    let files = layers.base.as_ref().map_or(0, Checkpoint::rows_files_bytes);
    let garbage = garbage.saturating_sub(files / GARBAGE_ERROR_PART);
    files.saturating_sub(garbage) + layers.changed_bytes()
}

impl State {
    /// Returns about the bytes of a group's rows without the obsolete ones.
    pub fn live_bytes(&self, group: GroupId) -> u64 {
        let Some(group) = self.0.inner.find(group) else { return 0 };
        let garbage = group.compaction.lock().garbage;
        live_bytes(&group.layers.read(), garbage)
    }

    /// Sets whether a resharding runs, for which no history is given up.
    pub fn set_copying(&self, has_copy: bool) {
        self.0.inner.space.has_copy.store(has_copy, Ordering::Relaxed);
    }

    /// Measures the disk.
    pub fn disk_budget(&self) -> DiskBudget {
        self.0.inner.measure()
    }

    /// Returns the pressure of the disk that has this state and its log.
    pub fn disk_pressure(&self, log: &Log) -> DiskPressure {
        self.0.inner.pressure().max(log.pressure())
    }

    /// Checks that the storage takes a new entry of so many bytes. `elsewhere` is the pressure of other disks
    /// that must take it too.
    ///
    /// # Errors
    ///
    /// See [`Refusal`].
    pub fn admit(
        &self,
        log: &Log,
        elsewhere: DiskPressure,
        bytes: usize,
        purpose: impl FnOnce() -> Purpose,
    ) -> Result<(), Refusal> {
        let own = self.disk_pressure(log);
        let pressure = own.max(elsewhere);
        if pressure > DiskPressure::Short
            && (pressure >= purpose().refused_at() || !log.has_space(bytes))
        {
            return Err(Refusal::DiskFull);
        }
        // On a full disk, only deletions may shrink the memtables.
        if log.is_overloaded() || (self.is_overloaded() && own < DiskPressure::Full) {
            return Err(Refusal::Overloaded);
        }
        Ok(())
    }

    /// Returns the bytes of a group's files: those of its rows, and those of its history.
    pub fn disk_bytes(&self, group: GroupId) -> (u64, u64) {
        let Some(group) = self.0.inner.find(group) else { return (0, 0) };
        let layers = group.layers.read();
        let files = layers.base.as_ref();
        files.map_or((0, 0), |files| (files.rows_files_bytes(), files.history_files_bytes()))
    }

    /// Returns the bytes of a log or a history that are not worth giving up for space.
    pub fn negligible_bytes(&self) -> u64 {
        self.0.inner.negligible_bytes()
    }
}

impl Inner {
    /// Returns the bytes that can still be written, beside the checkpoints that are being received. A disk that does not
    /// tell has space until a write fails.
    pub(super) fn free_bytes(&self) -> u64 {
        self.disk.free_bytes().unwrap_or(u64::MAX).saturating_sub(self.space.copies.reserved())
    }

    /// Measures the disk, and sets the pressure. The caller holds no lock of a group but `moving`.
    pub(super) fn measure(&self) -> DiskBudget {
        self.space.applied.store(0, Ordering::Relaxed);
        let log = self.options.log.space().unwrap_or_default();
        let mut budget = DiskBudget {
            log: log.unallocated + log.segment,
            reclaimable: log.surplus + self.space.merged.load(Ordering::Relaxed),
            headroom: self.options.headroom_bytes,
            has_copy: self.space.has_copy.load(Ordering::Relaxed),
            refused_copy: self.space.copies.refused(self.env.clock.now()),
            base_max: BASE_RESERVE_SEGMENTS
                * self.options.log.segment_bytes().unwrap_or(LOG_SEGMENT_BYTES),
            ..DiskBudget::default()
        };
        budget.reclaimable += self.history_index.disk_bytes();
        let mut used = log.surplus + self.history_index.disk_bytes();
        for group in self.all_groups() {
            let compaction = group.compaction.lock();
            let layers = group.layers.read();
            let (files, history) = layers
                .base
                .as_ref()
                .map_or((0, 0), |base| (base.rows_files_bytes(), base.history_files_bytes()));
            let base = live_bytes(&layers, compaction.garbage);
            budget.largest_base = budget.largest_base.max(base);
            budget.unwritten_rows += file_bytes(layers.changed_bytes()) + layers.long_key_bytes();
            budget.unwritten_history += file_bytes(layers.history.file_bytes() as u64);
            budget.reclaimable += history.saturating_sub(HISTORY_KEPT_BYTES_MIN);
            budget.refused_base =
                budget.refused_base.into_iter().chain(compaction.base_without_space()).min();
            used += files + history;
        }
        // Read last, so that a checkpoint that ends meanwhile is not left out of both figures.
        budget.free = self.free_bytes();
        if self.has_current_formats() {
            budget.base_max =
                budget.base_max.max(budget.free.saturating_add(used) / BASE_RESERVE_PART);
        }
        let due_at = budget.available().max(self.negligible_bytes()) / MEASURE_AFTER_PART;
        self.space.due_at.store(due_at, Ordering::Relaxed);
        self.space.reserved_base.store(budget.reserved_base(), Ordering::Relaxed);
        *self.space.pressure.lock() = budget.pressure();
        budget
    }

    /// On a full disk, takes the deleted rows of frozen memtables and of the working index out of the budget. They
    /// stay there until a checkpoint, which would otherwise wait for space that it does not need.
    pub(super) fn count_deletions(&self, group: &Group) -> Result<(), StorageError> {
        if self.pressure() >= DiskPressure::Full
            && let Some(_moving) = group.moving.try_lock()
        {
            let bytes = group.layers.read().count_deleted_bytes(&*self.engine, group.id)?;
            group.layers.write().deleted_bytes = bytes;
        }
        Ok(())
    }

    /// Measures the disk if many bytes were applied since the last time.
    pub(super) fn measure_if_due(&self) {
        if self.space.applied.load(Ordering::Relaxed) > self.space.due_at.load(Ordering::Relaxed) {
            self.measure();
        }
    }

    /// Returns the pressure of the last measurement, or a higher one while rows cannot leave the memory.
    pub(super) fn pressure(&self) -> DiskPressure {
        if !self.has_waiting_rows() {
            return *self.space.pressure.lock();
        }
        let bytes = self.memtable_bytes.load(Ordering::Relaxed);
        match bytes < self.options.memtable_bytes_max / 4 * 3 {
            true => DiskPressure::Full,
            false => DiskPressure::Exhausted,
        }
    }

    /// Sets the pressure until the next measurement.
    #[cfg(test)]
    pub(super) fn set_pressure(&self, pressure: DiskPressure) {
        *self.space.pressure.lock() = pressure;
    }

    /// Returns the bytes that the last measurement has reserved for a compaction.
    pub(super) fn reserved_base(&self) -> u64 {
        self.space.reserved_base.load(Ordering::Relaxed)
    }

    pub(super) fn negligible_bytes(&self) -> u64 {
        let segment = self.options.log.segment_bytes().unwrap_or(u64::MAX);
        HISTORY_KEPT_BYTES_MIN.min(segment / NEGLIGIBLE_SEGMENT_PART)
    }

    /// Returns the bytes that a checkpoint or a merge leaves free for the log.
    pub(super) fn spare_bytes(&self) -> u64 {
        CHECKPOINT_SPARE_BYTES.min(self.options.log.segment_bytes().unwrap_or(0) / 2)
    }

    /// Fails unless a file of so many bytes fits. It may use the reserve, but for some space for the log. A small
    /// file leaves less: it may be what frees a full disk.
    pub(super) fn check_space(&self, bytes: u64) -> Result<(), StorageError> {
        let (needed, free) =
            (bytes.saturating_add(self.spare_bytes().min(bytes)), self.free_bytes());
        if free < needed { Err(StorageError::NoSpace { needed, free }) } else { Ok(()) }
    }
}
