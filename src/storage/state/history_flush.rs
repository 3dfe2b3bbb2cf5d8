//! Moves the history of a group from memory to files, without a checkpoint of its rows.
//!
//! Why it exists: every write adds to the history, but a memtable has a frequently changed row once. A checkpoint for
//! each part of the history would write these rows again, and empty the memtable that their next writes read.
//!
//! The files are added to the checkpoint in the group's layers, where readers and the retention find them. Their index
//! is above that of the checkpoint, so no manifest names them, and no follower gets them, until the next checkpoint.
//!
//! Promises: after an unclean stop such files are removed, and applying the log records their changes again. A write
//! that finds no space leaves the changes in memory. Relies on: a log that is purged only up to a checkpoint, and on a
//! clean stop that writes a checkpoint for such files.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::group::Group;
use super::history_format::FrozenHistory;
use super::{Inner, StateOptions};
use crate::StorageError;
use crate::checkpoint::{Checkpoint, HistoryFile};
use crate::limits::{HISTORY_BACKLOG_BYTES, HISTORY_FLUSH_FILES, HISTORY_FLUSH_GROUPS};

/// Returns the bytes of all histories above which one is flushed, if so many groups have a history in memory, and the
/// node has so many history files.
pub(super) fn flush_threshold(options: &StateOptions, groups: usize, files: usize) -> usize {
    let least = options.history_flush_bytes;
    let for_groups = least.saturating_mul(groups) / HISTORY_FLUSH_GROUPS;
    let for_files = least.saturating_mul(files) / HISTORY_FLUSH_FILES;
    least.max(for_groups).max(for_files).min(options.history_bytes / 2)
}

impl Inner {
    /// Returns the bytes of all histories above which one is flushed.
    pub(super) fn history_flush_bytes(&self) -> usize {
        self.history_flush_bytes.load(Ordering::Relaxed)
    }

    /// Returns the bytes of all histories above which applies wait for the flusher.
    pub(super) fn history_stall_bytes(&self) -> usize {
        self.options.history_bytes.min(self.history_flush_bytes() + HISTORY_BACKLOG_BYTES)
    }

    /// Adapts both to the present groups and files.
    pub(super) fn update_history_threshold(&self, groups: &[Arc<Group>]) {
        let (mut with_history, mut files) = (0, 0);
        for group in groups {
            let layers = group.layers.read();
            with_history += usize::from(layers.history.len() > 0);
            files += layers.base.as_ref().map_or(0, |base| base.parts().history.len());
        }
        let threshold = flush_threshold(&self.options, with_history, files);
        self.history_flush_bytes.store(threshold, Ordering::Relaxed);
    }

    /// Writes the history that a group has in memory to files. A group without history files in its checkpoint gets a
    /// new checkpoint instead: only a manifest lets a start remove the files that it does not name. The caller holds
    /// `moving`.
    pub(super) fn flush_history(&self, group: &Group) -> Result<(), StorageError> {
        let mut layers = group.layers.write();
        let index = layers.index();
        let takes_files = |base: &Checkpoint| {
            !base.parts().floors.is_in_base && base.history_stored_up_to() < index
        };
        let Some(base) = layers.base.clone().filter(takes_files) else {
            drop(layers);
            return self.checkpoint(group).map(drop);
        };
        let history = FrozenHistory::of(&mut layers.history, self.has_times());
        layers.active.end_sharing();
        drop(layers);

        let files = match self.write_history_files(group, &history, index) {
            Err(error) if error.is_refused_write() => {
                let (needed, free) = (self.checkpoint_bytes(group), self.free_bytes());
                return Err(StorageError::NoSpace { needed, free });
            }
            written => written.inspect_err(|error| self.fail(error))?,
        };
        // Only the blocks of chunks that are not shared can be reused.
        drop(history);
        let extended = base.with_later_history(files);
        let stored = {
            let mut layers = group.layers.write();
            layers.base = Some(extended);
            let stored = layers.history.release(index);
            self.count_history(group, &layers);
            stored
        };
        self.stored_chunks.add(stored);
        self.metrics.history_flushes.inc();
        self.wake_all();
        Ok(())
    }

    /// Writes and syncs the files of a history that was frozen at an applied index.
    pub(super) fn write_history_files(
        &self,
        group: &Group,
        history: &FrozenHistory,
        index: u64,
    ) -> Result<Vec<Arc<HistoryFile>>, StorageError> {
        let changes = history.chunks.iter().flat_map(|chunk| chunk.since(history.floor));
        let (expiry, now_ms) = (self.expiry(group, history.floor), self.env.cluster_time().ms);
        let files = self.store_history(group.id, changes, &expiry, index, now_ms)?;
        let written: u64 = files.iter().map(|file| file.written_bytes()).sum();
        self.metrics.checkpoint_written_bytes.inc_by(written);
        Ok(files)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threshold_grows_with_many_groups_or_files() {
        let mib = |groups, files| flush_threshold(&StateOptions::default(), groups, files) >> 20;
        assert_eq!([mib(0, 0), mib(24, 3_000), mib(100, 0), mib(1_000, 0)], [12, 12, 50, 128]);
        assert_eq!([mib(3, 6 << 10), mib(3, 32 << 10), mib(3, 128 << 10)], [24, 128, 128]);
    }
}
