//! Limits of the writes that are forwarded together.

use crate::limits::MEMORY_UNRESERVED_BYTES;

/// The forwarded writes under way at a node from which further ones are batched. Fewer seldom arrive together.
pub(crate) const FORWARD_BATCH_FROM: usize = 4;

/// Most writes of a batch.
pub(crate) const FORWARD_BATCH_WRITES_MAX: usize = 64;

/// Most bytes of a batch with the values of its longest replies, so that the leader need not wait for memory.
pub(super) const FORWARD_BATCH_BYTES_MAX: usize = MEMORY_UNRESERVED_BYTES;

/// A batch has the earliest deadline of its writes. None loses more than its time divided by this.
pub(super) const FORWARD_BATCH_TIME_DIVISOR: u32 = 100;
