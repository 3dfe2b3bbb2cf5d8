//! Short byte strings that live only as long as a request, as slices of one buffer for each thread.
//!
//! Why it exists: a request makes about ten of them, and a `Bytes` that is cloned costs two allocations.
//!
//! Relies on its callers not to store the bytes: each slice keeps [`TRANSIENT_BUFFER_BYTES`] in memory.

use std::cell::{Cell, RefCell};

use bytes::{Bytes, BytesMut};

use crate::buffers;
use crate::limits::{TRANSIENT_BUFFER_BYTES, TRANSIENT_BYTES_MAX};

thread_local! {
    static BUFFER: RefCell<BytesMut> = RefCell::default();
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Returns a copy of some bytes.
pub fn copy(bytes: &[u8]) -> Bytes {
    if bytes.len() > TRANSIENT_BYTES_MAX {
        let mut buffer = buffers::with_capacity(bytes.len());
        buffer.extend_from_slice(bytes);
        return buffers::freeze(buffer);
    }
    BUFFER.with_borrow_mut(|buffer| {
        if !buffer.try_reclaim(bytes.len()) {
            *buffer = BytesMut::with_capacity(TRANSIENT_BUFFER_BYTES);
        }
        buffer.extend_from_slice(bytes);
        buffer.split().freeze()
    })
}

/// Returns what `write` adds to an empty vector, which is about `estimate` bytes.
pub fn written(estimate: usize, write: impl FnOnce(Vec<u8>) -> Vec<u8>) -> Bytes {
    let is_short = estimate <= TRANSIENT_BYTES_MAX;
    let mut vector = if is_short { SCRATCH.take() } else { buffers::with_capacity(estimate) };
    vector.reserve(estimate);
    let mut vector = write(vector);
    if !is_short || vector.len() > TRANSIENT_BYTES_MAX {
        return buffers::freeze(vector);
    }
    let bytes = copy(&vector);
    vector.clear();
    SCRATCH.set(vector);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_of_any_length_outlive_later_ones() {
        let of = |fill: u8| vec![fill; usize::from(fill) * 37 % (2 * TRANSIENT_BYTES_MAX)];
        let both = |fill: u8| {
            let write = |mut vector: Vec<u8>| {
                vector.extend(of(fill));
                vector
            };
            (fill, [copy(&of(fill)), written(usize::from(fill) * 4, write)])
        };
        let kept: Vec<_> = (0..=255).map(both).filter(|(fill, _)| fill % 64 < 32).collect();
        assert!(kept.iter().all(|(fill, both)| *both == [of(*fill), of(*fill)]));
    }
}
