//! Limits of the encoded events and the frames of watches.

use std::time::Duration;

/// The time for which a watch waits for the memory of an event; after it the watch ends.
pub(super) const WATCH_MEMORY_WAIT: Duration = Duration::from_secs(10);

/// The approximate memory of an event or a row beside its key and value.
pub(super) const WATCH_EVENT_OVERHEAD: usize = 512;

/// The most bytes of encoded events that are kept for watches that have not read them yet.
pub(super) const WATCH_RECENT_BYTES: usize = 8 * 1024 * 1024;

/// The longest time for which such events are kept.
pub(super) const WATCH_RECENT_KEPT: Duration = Duration::from_secs(1);

/// The most bytes that a connection gets at a time.
pub(super) const WATCH_FRAME_BYTES: usize = 32 * 1024;

/// The same while the frames of all watches use up their share of the memory budget.
pub(super) const WATCH_FRAME_BYTES_MIN: usize = 1024;

/// The factor by which a frame grows when a further event does not fit.
pub(super) const WATCH_FRAME_GROWTH: usize = 4;

/// The longest error document that is sent to an `EventSource`. It has one cursor at most.
pub(super) const PROBLEM_BYTES_MAX: usize = 4 << 20;
