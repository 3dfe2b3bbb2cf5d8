//! Frees the memory of long values at the pace at which a history takes new ones.
//!
//! Why it exists: a checkpoint makes dozens of mebibytes of history unnecessary at once. The allocator would
//! return them to the system, and the next values would then cause a page fault for every 4 KiB.
//!
//! Promises: after an apply, these chunks take only memory that the histories may take before they are
//! written. A chunk is freed at the second tick at the latest.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use super::history::Chunk;
use crate::limits::HISTORY_PACED_CHANGE_BYTES_MIN;

/// Chunks that history files have, and that wait to be freed.
#[derive(Debug, Default)]
pub(super) struct StoredChunks(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    /// The oldest chunk first.
    chunks: VecDeque<Arc<Chunk>>,
    bytes: usize,
    /// The bytes that were added since the last tick.
    added: usize,
}

impl StoredChunks {
    /// Takes the chunks with long values. It frees the others at once, which would delay an apply.
    pub(super) fn add(&self, mut chunks: Vec<Arc<Chunk>>) {
        chunks
            .retain(|chunk| chunk.bytes() >= chunk.since(0).len() * HISTORY_PACED_CHANGE_BYTES_MIN);
        let bytes: usize = chunks.iter().map(|chunk| chunk.bytes()).sum();
        let mut waiting = self.0.lock();
        waiting.bytes += bytes;
        waiting.added += bytes;
        waiting.chunks.extend(chunks);
    }

    /// Frees the oldest chunks until at most so many bytes are left.
    pub(super) fn free_above(&self, bytes_max: usize) {
        loop {
            let mut waiting = self.0.lock();
            if waiting.bytes <= bytes_max {
                return;
            }
            let chunk = waiting.chunks.pop_front().expect("only chunks have bytes");
            waiting.bytes -= chunk.bytes();
            drop(waiting);
        }
    }

    /// Frees the chunks that were here at the last tick.
    pub(super) fn tick(&self) {
        let added = std::mem::take(&mut self.0.lock().added);
        self.free_above(added);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Recorded;
    use crate::state::history::History;

    #[test]
    fn chunk_is_freed_for_room_or_by_the_second_tick() {
        let chunks = [5_000, 5_000, 100].map(|bytes| {
            let (mut history, value) = (History::default(), Some(vec![0; bytes].into()));
            history.record(
                1,
                "key".into(),
                value,
                Recorded { before: None, change_kind: 0 },
                false,
            );
            history.freeze().remove(0)
        });
        let (stored, weak) = (StoredChunks::default(), chunks.each_ref().map(Arc::downgrade));
        let kept = || weak.each_ref().map(std::sync::Weak::strong_count);
        stored.add(chunks.into());
        stored.tick();
        assert_eq!(kept(), [1, 1, 0]);
        stored.free_above(9_000);
        assert_eq!(kept(), [0, 1, 0]);
        stored.tick();
        assert_eq!(kept(), [0, 0, 0]);
    }
}
