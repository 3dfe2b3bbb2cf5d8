//! Detects a disk that cannot take new work.
//!
//! Why it exists: a disk may stall or be full long before a write fails. The log has no error to
//! return then, but the node should transfer its work to another node.
//!
//! Promises: the check never waits for the disk.

use std::time::Duration;

use super::Log;
use crate::budget::DiskPressure;
use crate::limits::LOG_STALL_MAX;

/// A problem of the disk that holds the log and the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiskProblem {
    /// Writes have no space.
    #[error("the disk is full, and the node takes only deletions and lease renewals")]
    Full,
    /// Nothing has space.
    #[error("the disk is full and its reserve is used up, so the node waits for free space")]
    Exhausted,
    /// Requests are waiting, and none has become durable for longer than [`LOG_STALL_MAX`].
    #[error("no write to the log has finished for more than {LOG_STALL_MAX:?}")]
    Stalled,
}

impl Log {
    /// Returns the time of the longest write since the last call, or of the running one; `None` if there was none.
    pub fn take_write_time(&self) -> Option<Duration> {
        let mut queue = self.shared.queue.lock();
        let running = queue.waits_since.map(|since| self.shared.clock.now().since(since));
        queue.longest_write.take().max(running)
    }

    /// Returns the current problem of a disk with this pressure, if there is one.
    pub fn disk_problem(&self, pressure: DiskPressure) -> Option<DiskProblem> {
        let waits_since = self.shared.queue.lock().waits_since;
        let is_stalled = |since| self.shared.clock.now().since(since) > LOG_STALL_MAX;
        match pressure {
            DiskPressure::Exhausted => Some(DiskProblem::Exhausted),
            _ if waits_since.is_some_and(is_stalled) => Some(DiskProblem::Stalled),
            _ => (pressure == DiskPressure::Full).then_some(DiskProblem::Full),
        }
    }
}
