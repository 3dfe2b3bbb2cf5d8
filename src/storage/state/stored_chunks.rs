//! Frees the memory of long values at the pace at which a history takes new ones, and reuses the blocks of short ones.
//!
//! Why it exists: a checkpoint makes dozens of mebibytes of history unnecessary at once. The allocator would
//! return them to the system, and the next values would then cause a page fault for every 4 KiB.
//!
//! Promises: after an apply, these chunks take only memory that the histories may take before they are
//! written. A chunk is freed at the second tick at the latest, and so is a block once the writes have ended.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use super::chunk::{Block, Chunk};
use crate::limits::{HISTORY_BLOCK_BYTES, HISTORY_PACED_CHANGE_BYTES_MIN, HISTORY_SPARE_TICKS};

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
    blocks: Vec<Block>,
    /// The number of blocks that the next tick keeps.
    wanted_blocks: usize,
}

impl StoredChunks {
    /// Takes the chunks with long values, and the blocks of the others. It frees the rest of these at once, which
    /// would delay an apply.
    pub(super) fn add(&self, chunks: Vec<Arc<Chunk>>) {
        let is_long = |it: &Arc<Chunk>| it.bytes() >= it.len() * HISTORY_PACED_CHANGE_BYTES_MIN;
        let (chunks, short): (Vec<_>, Vec<_>) = chunks.into_iter().partition(is_long);
        let unshared = short.into_iter().filter_map(Arc::into_inner);
        let blocks: Vec<_> = unshared.flat_map(Chunk::into_blocks).collect();
        let bytes: usize = chunks.iter().map(|chunk| chunk.bytes()).sum();
        let mut waiting = self.0.lock();
        waiting.bytes += bytes;
        waiting.added += bytes;
        waiting.chunks.extend(chunks);
        waiting.wanted_blocks += blocks.len();
        waiting.blocks.extend(blocks);
    }

    /// Returns a block for new changes, if there is one.
    pub(super) fn take_block(&self) -> Option<Block> {
        let mut waiting = self.0.lock();
        waiting.wanted_blocks += HISTORY_SPARE_TICKS;
        waiting.blocks.pop()
    }

    /// Frees the oldest chunks, and then blocks, until at most so many bytes are left.
    pub(super) fn free_above(&self, bytes_max: usize) {
        let blocks = self.free_blocks_above(bytes_max / HISTORY_BLOCK_BYTES);
        self.free_chunks_above(bytes_max - blocks * HISTORY_BLOCK_BYTES);
    }

    /// Returns the number of blocks that are left.
    fn free_blocks_above(&self, blocks_max: usize) -> usize {
        let mut waiting = self.0.lock();
        let left = waiting.blocks.len().min(blocks_max);
        let _freed: Vec<_> = waiting.blocks.drain(left..).collect();
        drop(waiting);
        left
    }

    fn free_chunks_above(&self, bytes_max: usize) {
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

    /// Frees the chunks that were here at the last tick, and the blocks that will not be needed soon.
    pub(super) fn tick(&self) {
        let added = std::mem::take(&mut self.0.lock().added);
        self.free_chunks_above(added);
        let wanted = std::mem::take(&mut self.0.lock().wanted_blocks);
        self.free_blocks_above(wanted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Change;

    fn chunk(bytes: usize) -> Arc<Chunk> {
        let (mut chunk, key, after) = (Chunk::default(), "key".into(), Some(vec![0; bytes].into()));
        chunk
            .push(&Change { index: 1, seq: 0, key, before: None, after, change_kind: 0 }, &|| None);
        Arc::new(chunk)
    }

    #[test]
    fn blocks_are_kept_while_they_are_taken() {
        let stored = StoredChunks::default();
        let after_tick = || {
            stored.tick();
            stored.0.lock().blocks.len()
        };
        stored.add((0..100).map(|_| chunk(100)).collect());
        stored.free_above(50 * HISTORY_BLOCK_BYTES);
        assert_eq!(after_tick(), 50);
        assert!(stored.take_block().is_some());
        assert_eq!([after_tick(), after_tick()], [HISTORY_SPARE_TICKS, 0]);
    }

    #[test]
    fn chunk_is_freed_for_space_or_by_the_second_tick() {
        let chunks = [5_000, 5_000, 100].map(chunk);
        let (stored, weak) = (StoredChunks::default(), chunks.each_ref().map(Arc::downgrade));
        let kept = || weak.each_ref().map(std::sync::Weak::strong_count);
        stored.add(chunks.into());
        stored.tick();
        assert_eq!(kept(), [1, 1, 0]);
        stored.free_above(9_000 + HISTORY_BLOCK_BYTES);
        assert_eq!(kept(), [0, 1, 0]);
        stored.tick();
        assert_eq!(kept(), [0, 0, 0]);
    }
}
