//! Flushes memtables and change histories to disk in the background, and stalls writes when that falls behind.
//!
//! Applying a log entry writes only to memory: rows to the memtable of its group, and recorded changes to its history.
//! When all groups together exceed their budget, the largest group is flushed first. Its rows can go to two places: an
//! *incremental checkpoint*, a durable file of the changes since the last checkpoint, which stores the history too; or
//! the *working index*, an on-disk tree between the memtables and the checkpoint, which takes several times the space.
//!
//! ```text
//! only the histories exceed their budget                      the rows stay, and the history goes to files
//! many changes, flushed history, or little free disk space    incremental checkpoint
//! few changes, checkpoints are whole, or one does not fit     working index
//! neither fits, or rows already wait for a checkpoint to fit  the rows stay in memory
//! ```
//!
//! Rows stay in memory because a failed write of the index stops the node. The disk then counts as full. At
//! `memtable_bytes_max` the index is tried all the same: applies would otherwise wait for ever.
//!
//! Write stalls bound the memory. Above half of `memtable_bytes_max`, each apply is delayed, the longer the fuller the
//! memtables are. At that limit, or while the histories that wait for the disk exceed theirs, it waits for a flush.
//!
//! One thread flushes: the working index is fastest with one writer, and a limit on memory needs one place that decides
//! what to flush next. Without a thread (simulation), `apply` flushes inline.
//!
//! Invariants: a frozen (immutable) memtable leaves memory only when all its rows are in a lower layer. A failure stops
//! the node and is never retried. Relies on the group's `moving` lock, which excludes another checkpoint or a snapshot
//! install of the same group meanwhile.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::checkpoint_plan::{CheckpointForm, CheckpointPlan};
use super::group::Group;
use super::{Handle, Inner};
use crate::StorageError;
use crate::budget::DiskPressure;
use crate::changed_row::tagged;
use crate::limits::{APPLY_DELAY_MAX, INCREMENT_BYTES_MIN, INDEX_BYTES_PER_BYTE};
use crate::window::Window;
use tetrarch_runtime::causes;

/// Longest time that the flusher and waiting appliers sleep before they check again. It only guards
/// against a lost wake-up, since `FlushSignals` wakes both.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Inner {
    pub(super) fn is_above_budget(&self) -> bool {
        self.has_full_memtables() || self.has_history_above(self.history_flush_bytes())
    }

    fn has_full_memtables(&self) -> bool {
        self.memtable_bytes.load(Ordering::Relaxed) > self.options.memtable_bytes
    }

    /// Returns whether the memtables are too large, and the disk has no free space for them.
    pub(super) fn has_waiting_rows(&self) -> bool {
        self.is_flush_refused.load(Ordering::Relaxed) && self.has_full_memtables()
    }

    /// Returns whether histories are written to the disk when their memory is full, instead of dropped.
    pub(super) fn stores_history(&self) -> bool {
        self.checkpoints.has_increments() && !self.lacks_space.load(Ordering::Relaxed)
    }

    /// Returns whether more than so many bytes of history wait to be written.
    pub(super) fn has_history_above(&self, bytes: usize) -> bool {
        self.history_bytes.load(Ordering::Relaxed) > bytes && self.stores_history()
    }

    pub(super) fn check_failure(&self) -> Result<(), StorageError> {
        let reason = self.failure.lock().clone();
        reason.map_or(Ok(()), |reason| Err(StorageError::Poisoned { reason }))
    }

    pub(super) fn check(&self) -> Result<(), StorageError> {
        self.check_failure()?;
        if self.stopping.load(Ordering::Acquire) {
            return Err(StorageError::Index { reason: "the state is closed".to_owned() });
        }
        Ok(())
    }

    /// Records the first failure and stops the node.
    pub(super) fn fail(&self, error: &StorageError) {
        let reason = causes(error);
        self.failure.lock().get_or_insert(reason.clone());
        self.env.tasks.fail(reason);
        self.wake_all();
    }

    pub(super) fn wait_out_write_stall(&self) -> Result<(), StorageError> {
        self.check()?;
        let max = self.options.memtable_bytes_max;
        let above = self.memtable_bytes.load(Ordering::Relaxed).saturating_sub(max / 2);
        let has_full_history = || self.has_history_above(self.history_stall_bytes());
        if !self.background || (above == 0 && !has_full_history()) {
            return Ok(());
        }
        self.metrics.apply_waits.inc();
        let delay = APPLY_DELAY_MAX.mul_f64((above as f64 / (max / 2) as f64).min(1.0));
        let mut guard = self.signals.lock.lock();
        self.signals.work.notify_one();
        self.signals.stall_ended.wait_for(&mut guard, delay);
        while self.memtable_bytes.load(Ordering::Relaxed) >= max || has_full_history() {
            self.check()?;
            self.signals.work.notify_one();
            self.signals.stall_ended.wait_for(&mut guard, RECHECK_INTERVAL);
        }
        Ok(())
    }

    pub(super) fn request_flush(&self) -> Result<(), StorageError> {
        if self.background {
            self.signals.work.notify_one();
            return Ok(());
        }
        while self.is_above_budget() && self.flush_largest()? {}
        Ok(())
    }

    /// Runs the flusher until the state is closed.
    pub(super) fn flush_in_background(&self) {
        while self.check().is_ok() {
            match if self.is_above_budget() { self.flush_largest() } else { Ok(false) } {
                Ok(true) => {}
                Ok(false) => {
                    if self.pressure() >= DiskPressure::Full {
                        self.measure();
                    }
                    let mut guard = self.signals.lock.lock();
                    if !self.stopping.load(Ordering::Acquire) {
                        // Each apply asks for a flush but frees no disk space, so a refused flush ignores these
                        // requests.
                        let signal = if self.has_waiting_rows() {
                            &self.signals.stall_ended
                        } else {
                            &self.signals.work
                        };
                        signal.wait_for(&mut guard, RECHECK_INTERVAL);
                    }
                }
                Err(error) => self.fail_unless_closed(&error),
            }
        }
    }

    pub(super) fn wake_all(&self) {
        // Under the lock, so that no thread is between its check and its wait.
        let _guard = self.signals.lock.lock();
        self.signals.work.notify_all();
        self.signals.stall_ended.notify_all();
    }

    /// Flushes the group with the largest memtables, or the longest history if only the histories are too large. It
    /// skips groups whose rows another thread is moving, or that wait for free disk space; returns false if it has
    /// skipped all.
    pub(super) fn flush_largest(&self) -> Result<bool, StorageError> {
        let is_for_history = !self.has_full_memtables() && self.is_above_budget();
        let size = |group: &Group| match is_for_history {
            true if !self.checkpoints.is_incremental(group.id) => 0,
            true => group.history_bytes.load(Ordering::Relaxed),
            false => group.layers.read().memtable_bytes(),
        };
        let sizes = self.all_groups().into_iter().map(|group| (size(&group), group));
        let mut sizes: Vec<_> = sizes.filter(|(bytes, _)| *bytes > 0).collect();
        sizes.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
        let (mut is_refused, mut moving_bytes) = (false, 0);
        for (rank, (bytes, group)) in sizes.into_iter().enumerate() {
            // While another thread writes a long history, each change of the other groups would get a file of its own.
            if is_for_history && !self.has_history_above(self.history_flush_bytes() + moving_bytes)
            {
                break;
            }
            self.limit_increments(&group)?;
            // Writes may have used up the free disk space since the last tick, and the working index needs much more.
            if !is_refused && self.check_space(self.checkpoint_bytes(&group)).is_err() {
                self.give_up_for_space(&self.all_groups())?;
            }
            let Some(_moving) = group.moving.try_lock() else {
                moving_bytes += bytes;
                continue;
            };
            if self.flush(&group, is_for_history)? {
                // The disk may have space for small groups while it has none for large ones.
                if rank == 0 {
                    self.is_flush_refused.store(false, Ordering::Relaxed);
                }
                return Ok(true);
            }
            is_refused = true;
            self.is_flush_refused.store(true, Ordering::Relaxed);
        }
        if is_refused && !self.lacks_space.swap(true, Ordering::Relaxed) {
            self.wake_all();
        }
        Ok(false)
    }

    /// Frees the memtables or the history of a group; returns false if its rows wait for free disk space. The caller
    /// holds `moving`.
    pub(super) fn flush(&self, group: &Group, is_for_history: bool) -> Result<bool, StorageError> {
        let CheckpointPlan { form, bytes } = self.plan_checkpoint(group);
        let frees_space = matches!(form, CheckpointForm::Base | CheckpointForm::VectorIncrement);
        let least = INCREMENT_BYTES_MIN.min(self.options.memtable_bytes / 2);
        // The working index takes several times the disk space of a checkpoint.
        let is_due = is_for_history
            || bytes >= least as u64
            || self.pressure() > DiskPressure::None
            || group.layers.read().has_flushed_history();
        if self.checkpoints.is_incremental(group.id) && is_due {
            // History files too must leave the space that the rows need later.
            let written = self.check_space(bytes).and_then(|()| match is_for_history {
                true => self.flush_history(group),
                false => self.checkpoint(group).map(drop),
            });
            match written {
                Ok(()) => return Ok(true),
                // The index would take the disk space that deletions are freeing for the checkpoint.
                Err(StorageError::NoSpace { .. })
                    if (self.has_waiting_rows() || frees_space) && self.can_keep_rows() =>
                {
                    return Ok(false);
                }
                Err(StorageError::NoSpace { .. }) => {
                    self.lacks_space.store(true, Ordering::Relaxed);
                }
                // Rows were changed before the first entry.
                Err(StorageError::NoGroup) => {}
                Err(error) => return Err(error),
            }
        }
        if is_for_history {
            self.wake_all();
            return Ok(true);
        }
        if self.waits_for_index_space(group) {
            return Ok(false);
        }
        group.layers.write().freeze();
        self.flush_frozen(group).map(|()| true)
    }

    /// Returns whether the disk is too full to add a group's memtables to the working index, and they can stay in
    /// memory.
    pub(super) fn waits_for_index_space(&self, group: &Group) -> bool {
        let bytes = group.layers.read().memtable_row_bytes() as u64 * INDEX_BYTES_PER_BYTE;
        self.can_keep_rows() && self.free_bytes() < bytes
    }

    fn can_keep_rows(&self) -> bool {
        self.memtable_bytes.load(Ordering::Relaxed) < self.options.memtable_bytes_max
    }

    /// Flushes all frozen tables of a group, oldest first. The caller holds `moving`.
    pub(super) fn flush_frozen(&self, group: &Group) -> Result<(), StorageError> {
        let started = self.env.clock.now();
        let mut stored = Vec::new();
        loop {
            let (table, mut delta) = {
                let layers = group.layers.read();
                let Some(table) = layers.frozen.front().cloned() else { break };
                (table, layers.delta)
            };
            for (key, value) in table.range(&Window::all()) {
                stored.clear();
                for part in tagged(value.as_ref()) {
                    stored.extend_from_slice(part);
                }
                if let Some(previous) = self.engine.insert(group.id, &key, &stored)? {
                    delta.subtract(&key, &previous);
                }
                delta.add(&key, &stored);
            }
            {
                let mut layers = group.layers.write();
                (layers.delta, layers.deleted_bytes) = (delta, 0);
                let oldest = layers.frozen.pop_front();
                assert!(
                    oldest.is_some_and(|oldest| Arc::ptr_eq(&oldest, &table)),
                    "group {}: the memtable that leaves memory is not the one that was flushed",
                    group.id
                );
            }
            self.memtable_bytes.fetch_sub(table.bytes(), Ordering::Relaxed);
            // Dropping a large map takes milliseconds, so it happens after the lock is released.
            drop(table);
            self.wake_all();
        }
        let took = self.env.clock.now().since(started);
        self.metrics.flush_seconds.observe(took.as_secs_f64());
        Ok(())
    }
}

impl Handle {
    /// Ends the background threads and waits for them.
    pub(super) fn stop_threads(&self) {
        self.inner.stopping.store(true, Ordering::Release);
        self.inner.wake_all();
        self.inner.wake_mergers();
        for thread in std::mem::take(&mut *self.threads.lock()) {
            // `Tasks::thread` has already reported the panic.
            if thread.join().is_err() {
                tracing::error!("a thread of the state ended by a panic");
            }
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.stop_threads();
    }
}
