//! What callers need to limit the space of the log.

use std::sync::atomic::Ordering;

use super::Log;
use super::format::SECTOR;
use crate::GroupId;
use crate::limits::{LOG_ENTRY_PART, LOG_SPARSE_PART};

/// Returns the smallest size of a segment that takes an entry of so many bytes.
pub const fn segment_bytes_for(entry_bytes: u64) -> u64 {
    (LOG_ENTRY_PART * (entry_bytes + SECTOR)).next_multiple_of(SECTOR)
}

/// Returns the size of the largest entry, if it may take one of so many parts of a segment.
pub(super) fn entry_bytes_max(segment_bytes: u64, parts: u64) -> usize {
    usize::try_from(segment_bytes / parts - SECTOR).unwrap_or(usize::MAX)
}

impl Log {
    /// Returns the size of new segments: that of the options, unless an older entry needs more.
    pub fn segment_bytes(&self) -> u64 {
        self.shared.options.segment_bytes
    }

    /// Returns whether the disk has no room for the next segment, but the present one still has room for
    /// an entry of so many bytes that frees space.
    pub fn takes_only_deletions(&self, bytes: usize) -> bool {
        let queue = self.shared.queue.lock();
        let needed = (queue.queue_bytes + bytes + self.shared.chunk_max()) as u64;
        queue.full
            && queue.poisoned.is_none()
            && self.shared.segment_room.load(Ordering::Relaxed) > needed
    }

    /// Returns the first index of a group's newest durable entries that have at most so many bytes together;
    /// `None` if it has no entries.
    pub fn tail_start(&self, group: GroupId, bytes: u64) -> Option<u64> {
        let log_index = self.shared.log_index.lock();
        let found = log_index.groups.get(&group)?;
        let mut total = 0;
        let tail = found.locations.iter().rev().take_while(|location| {
            total += u64::from(location.len);
            total <= bytes
        });
        Some(found.last()? + 1 - tail.count() as u64)
    }

    /// Sets whether the writer gives space back, at the price of slower writes when they become many again:
    /// it copies few live records out of old segments, and keeps one spare file. The caller repeats the call
    /// while that is wanted, since each step needs a batch.
    pub fn set_shrinking(&self, is_shrinking: bool) {
        self.shared.is_shrinking.store(is_shrinking, Ordering::Relaxed);
        if !is_shrinking {
            return;
        }
        let can_shrink = self.shared.spares.load(Ordering::Relaxed) > 1
            || self.shared.log_index.lock().is_sparse();
        // Repeated records must not fill the last segment of a full disk.
        let has_room = !self.shared.queue.lock().full
            || self.shared.segment_room.load(Ordering::Relaxed)
                > self.segment_bytes() / LOG_SPARSE_PART;
        if can_shrink && has_room {
            let now = self.shared.clock.now();
            // Only a batch can raise the floor, so a record is written again.
            self.write_deferred(|queue| {
                let committed = queue
                    .groups
                    .iter()
                    .find_map(|(id, group)| Some((*id, group.state().committed?)));
                if let Some((id, committed)) = committed {
                    queue.save_committed(id, committed, now);
                }
            });
        }
    }
}
