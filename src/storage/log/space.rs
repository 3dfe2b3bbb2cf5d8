//! What callers need to limit the space of the log.

use std::sync::atomic::Ordering;

use super::Log;
use super::format::SECTOR;
use super::shared::Shared;
use crate::GroupId;
use crate::budget::DiskPressure;
use crate::limits::LOG_SPARSE_PART;

/// Returns the size of the largest entry, if it may take one of so many parts of a segment.
pub(super) fn entry_bytes_max(segment_bytes: u64, parts: u64) -> usize {
    usize::try_from(segment_bytes / parts - SECTOR).unwrap_or(usize::MAX)
}

/// Returns how far the next segment is filled when the present one is written up to an offset. It is complete
/// well before it is needed, and the zeros are spread over many batches.
pub(super) const fn prepared_bytes(offset: u64) -> u64 {
    offset + offset / 2
}

/// The figures of the log in the disk budget, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogSpace {
    /// The size of a segment.
    pub(crate) segment: u64,
    /// What the next segment has not taken from the disk yet.
    pub(crate) unallocated: u64,
    /// The files other than the present segment and the next.
    pub(crate) surplus: u64,
}

impl LogSpace {
    pub(super) fn of(shared: &Shared) -> Self {
        let (segment, spares) =
            (shared.options.segment_bytes, shared.spares.load(Ordering::Relaxed));
        let offset = segment.saturating_sub(shared.segment_space.load(Ordering::Relaxed));
        let older = shared.log_index.lock().segments.len().saturating_sub(1);
        let unallocated = match spares {
            0 if shared.queue.lock().full => segment,
            0 => segment.saturating_sub(prepared_bytes(offset)),
            _ => 0,
        };
        Self { segment, unallocated, surplus: (older + spares.saturating_sub(1)) as u64 * segment }
    }
}

impl Log {
    /// Returns the size of new segments: that of the options, unless an older entry needs more.
    pub fn segment_bytes(&self) -> u64 {
        self.shared.options.segment_bytes
    }

    /// Returns the bytes that the present segment has left, if the disk has no space for the next.
    fn last_space(&self) -> Option<u64> {
        let queue = self.shared.queue.lock();
        let free_space = self.shared.segment_space.load(Ordering::Relaxed);
        queue.full.then(|| free_space.saturating_sub(queue.queue_bytes as u64))
    }

    /// Returns the pressure of the disk, as far as the writer has met it.
    pub(crate) fn pressure(&self) -> DiskPressure {
        match self.last_space() {
            None => DiskPressure::None,
            Some(free_space) if free_space > self.shared.chunk_max() as u64 => DiskPressure::Full,
            Some(_) => DiskPressure::Exhausted,
        }
    }

    /// Returns whether entries of so many bytes leave space for votes and purges.
    pub fn has_space(&self, bytes: usize) -> bool {
        self.last_space()
            .is_none_or(|free_space| free_space > (bytes + self.shared.chunk_max() / 2) as u64)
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
        let has_space = !self.shared.queue.lock().full
            || self.shared.segment_space.load(Ordering::Relaxed)
                > self.segment_bytes() / LOG_SPARSE_PART;
        if can_shrink && has_space {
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
