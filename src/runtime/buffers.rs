//! Reuses the buffers of large values within the process.
//!
//! Why it exists: the allocator returns large blocks to the system soon after they are freed. The next value then
//! costs a page fault for every 4 KiB, which takes longer than copying it.
//!
//! Promises: the pool keeps nothing until a node sets its limit, and frees a buffer that is not reused for
//! [`BUFFER_POOL_TICKS`] ticks. Before it allocates a new buffer, it frees as many bytes of other lengths.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::limits::{
    BUFFER_POOL_BUDGET_PART, BUFFER_POOL_BYTES_MAX, BUFFER_POOL_TICKS, POOLED_BYTES,
};

static POOL: Pool = Pool::new();

/// Returns an empty vector with at least this capacity.
pub fn with_capacity(bytes: usize) -> Vec<u8> {
    let mut buffer = POOL.take(bytes);
    buffer.clear();
    buffer
}

/// Returns a vector of this length with arbitrary bytes, all of which the caller must overwrite.
pub fn with_length(bytes: usize) -> Vec<u8> {
    let mut buffer = POOL.take(bytes);
    buffer.resize(bytes, 0);
    buffer
}

/// Converts a vector. A large one returns to the pool when its last slice is dropped.
pub fn freeze(buffer: Vec<u8>) -> Bytes {
    match POOLED_BYTES.contains(&buffer.capacity()) {
        true => Bytes::from_owner(Pooled(buffer)),
        false => buffer.into(),
    }
}

/// Lets the pool keep a part of a node's memory budget, in addition to that.
pub fn set_limit(memory_budget: usize) {
    POOL.set_limit(memory_budget);
}

/// Frees the buffers that have not been reused for long. A node calls it once a second.
pub fn tick() {
    POOL.tick();
}

struct Pooled(Vec<u8>);

impl AsRef<[u8]> for Pooled {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        POOL.put(std::mem::take(&mut self.0));
    }
}

struct Pool(Mutex<Spare>);

struct Spare {
    /// Each with the tick at which it was returned; the oldest first.
    buffers: VecDeque<(u64, Vec<u8>)>,
    bytes: usize,
    bytes_max: usize,
    ticks: u64,
}

impl Spare {
    /// Removes the oldest buffers until at most so many bytes are left. The caller frees them outside the lock.
    fn shrink_to(&mut self, bytes_max: usize) -> Vec<Vec<u8>> {
        let mut removed = Vec::new();
        while self.bytes > bytes_max
            && let Some((_, buffer)) = self.buffers.pop_front()
        {
            self.bytes -= buffer.capacity();
            removed.push(buffer);
        }
        removed
    }
}

impl Pool {
    const fn new() -> Self {
        Self(Mutex::new(Spare { buffers: VecDeque::new(), bytes: 0, bytes_max: 0, ticks: 0 }))
    }

    fn set_limit(&self, memory_budget: usize) {
        self.0.lock().bytes_max =
            BUFFER_POOL_BYTES_MAX.min(memory_budget / BUFFER_POOL_BUDGET_PART);
    }

    fn take(&self, bytes: usize) -> Vec<u8> {
        if !POOLED_BYTES.contains(&bytes) {
            return Vec::with_capacity(bytes);
        }
        let mut spare = self.0.lock();
        let fits = |(_, it): &(u64, Vec<u8>)| (bytes..=bytes + bytes / 8).contains(&it.capacity());
        let newest = spare.buffers.iter().rposition(fits);
        if let Some((_, buffer)) = newest.and_then(|at| spare.buffers.remove(at)) {
            spare.bytes -= buffer.capacity();
            return buffer;
        }
        let left = spare.bytes.saturating_sub(bytes);
        let removed = spare.shrink_to(left);
        drop(spare);
        drop(removed);
        // A value is a little longer or shorter in each of its forms: body, command, entry and row.
        Vec::with_capacity(bytes + bytes / 64)
    }

    fn put(&self, buffer: Vec<u8>) {
        let mut spare = self.0.lock();
        let Spare { ticks, bytes_max, .. } = *spare;
        spare.bytes += buffer.capacity();
        spare.buffers.push_back((ticks, buffer));
        let _removed = spare.shrink_to(bytes_max);
        drop(spare);
    }

    fn tick(&self) {
        let mut spare = self.0.lock();
        spare.ticks += 1;
        let recent = spare.buffers.iter().filter(|(at, _)| at + BUFFER_POOL_TICKS > spare.ticks);
        let left = recent.map(|(_, buffer)| buffer.capacity()).sum();
        let _removed = spare.shrink_to(left);
        drop(spare);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1024 * 1024;

    #[test]
    fn buffer_is_reused_for_a_similar_length() {
        let pool = Pool::new();
        pool.set_limit(usize::MAX);
        let mut buffer = pool.take(MIB);
        buffer.push(7);
        pool.put(buffer);
        assert!(pool.take(100).is_empty());
        assert_eq!(pool.take(MIB + 100), [7]);
        assert_eq!(pool.0.lock().bytes, 0);
    }

    #[test]
    fn pool_is_bounded_and_shrinks() {
        let pool = Pool::new();
        pool.set_limit(usize::MAX);
        let bytes = || pool.0.lock().bytes;
        for _ in 0..2 * BUFFER_POOL_BYTES_MAX / MIB {
            pool.put(Vec::with_capacity(MIB));
        }
        assert_eq!(bytes(), BUFFER_POOL_BYTES_MAX);
        let _other_length = pool.take(3 * MIB);
        assert_eq!(bytes(), BUFFER_POOL_BYTES_MAX - 3 * MIB);
        for _ in 1..BUFFER_POOL_TICKS {
            pool.tick();
        }
        pool.put(Vec::with_capacity(MIB));
        pool.tick();
        assert_eq!(bytes(), MIB);
    }

    #[test]
    fn slice_keeps_its_bytes_while_other_buffers_are_reused() {
        set_limit(usize::MAX);
        let filled = |byte| {
            let mut buffer = with_capacity(MIB);
            assert!(buffer.is_empty());
            buffer.resize(MIB, byte);
            freeze(buffer)
        };
        let kept = filled(1).slice(..10);
        (2..5).for_each(|byte| drop(filled(byte)));
        assert_eq!((&*kept, with_length(MIB - 1).len()), (&[1; 10][..], MIB - 1));
    }
}
