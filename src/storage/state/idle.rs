//! Frees the memory of earlier writes when a node has become idle.
//!
//! Why it exists: memtables, histories and the log's cache shrink only when further writes exceed their limits. Without
//! such writes, a node would keep the memory of its last burst for ever.
//!
//! Promises: an idle node writes checkpoints, of the largest groups first, until few changes are left in memory and in
//! the working index. It writes none of a group with hardly any changes, and none while its disk is short of space,
//! which has rules of its own.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::Inner;
use super::group::Group;
use crate::StorageError;
use crate::budget::DiskPressure;
use crate::limits::{
    IDLE_AFTER, IDLE_APPLIED_BYTES, IDLE_CHECKPOINTS_MAX, IDLE_GROUP_KEPT_PART, IDLE_KEPT_PART,
};
use tetrarch_runtime::Instant;

/// Tells from the applied bytes whether a node is idle.
#[derive(Debug)]
pub(super) struct Activity {
    /// The bytes of rows that were applied since `since`.
    applied_bytes: AtomicUsize,
    since: Mutex<Instant>,
}

impl Activity {
    pub(super) const fn new(now: Instant) -> Self {
        Self { applied_bytes: AtomicUsize::new(0), since: Mutex::new(now) }
    }

    /// Counts the bytes of applied rows.
    pub(super) fn count(&self, bytes: usize) {
        self.applied_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns whether few bytes were applied for a while. The owner calls it at each tick.
    fn is_idle(&self, now: Instant) -> bool {
        let mut since = self.since.lock();
        if self.applied_bytes.load(Ordering::Relaxed) > IDLE_APPLIED_BYTES {
            self.applied_bytes.store(0, Ordering::Relaxed);
            *since = now;
        }
        now.since(*since) >= IDLE_AFTER
    }
}

impl Inner {
    /// Frees the memory of earlier writes if the node is idle. The caller holds no lock.
    pub(super) fn free_memory_if_idle(&self, groups: &[Arc<Group>]) -> Result<(), StorageError> {
        if !self.activity.is_idle(self.env.clock.now()) {
            return Ok(());
        }
        let kept_bytes = self.options.memtable_bytes / IDLE_KEPT_PART;
        self.options.log.evict_above(kept_bytes);
        if self.pressure() > DiskPressure::None {
            return Ok(());
        }
        let incremental = groups.iter().filter(|group| self.checkpoints.is_incremental(group.id));
        let mut sizes: Vec<_> = incremental.map(|group| (unwritten_bytes(group), group)).collect();
        let group_kept_bytes = (self.options.memtable_bytes / IDLE_GROUP_KEPT_PART) as u64;
        sizes.retain(|(bytes, _)| *bytes >= group_kept_bytes);
        sizes.sort_by_key(|(bytes, _)| Reverse(*bytes));
        let mut remaining: u64 = sizes.iter().map(|(bytes, _)| bytes).sum();
        for (bytes, group) in sizes.into_iter().take(IDLE_CHECKPOINTS_MAX) {
            if remaining <= kept_bytes as u64 {
                break;
            }
            remaining -= bytes;
            self.checkpoint_idle_group(group)?;
        }
        Ok(())
    }

    /// Writes a checkpoint, unless another thread moves the group's rows or the disk has no space for it.
    fn checkpoint_idle_group(&self, group: &Group) -> Result<(), StorageError> {
        let Some(_moving) = group.moving.try_lock() else { return Ok(()) };
        self.check()?;
        match self.check_space(self.checkpoint_bytes(group)).and_then(|()| self.checkpoint(group)) {
            Ok(_) | Err(StorageError::NoSpace { .. } | StorageError::NoGroup) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Returns about the memory that a checkpoint of a group would free. The working index caches its rows.
fn unwritten_bytes(group: &Group) -> u64 {
    let layers = group.layers.read();
    (layers.memtable_bytes() + layers.history.bytes()) as u64 + layers.delta.bytes
}
