//! Detects a disk that cannot take new work.
//!
//! Why it exists: a disk may stall or be full long before a write fails. The log has no error to
//! return then, but the node should transfer its work to another node.
//!
//! Promises: the check never waits for the disk.

use super::Log;
use crate::limits::LOG_STALL_MAX;

/// A problem of the disk that holds the log and the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiskProblem {
    /// The next segment cannot be allocated.
    #[error("the disk has no room for the next log segment")]
    Full,
    /// The state cannot write its memtables.
    #[error("the disk has no room for the next checkpoint")]
    StateFull,
    /// Requests are waiting, and none has become durable for longer than [`LOG_STALL_MAX`].
    #[error("no write to the log has finished for more than {LOG_STALL_MAX:?}")]
    Stalled,
}

impl Log {
    /// Returns the current problem of the log, if there is one.
    pub fn disk_problem(&self) -> Option<DiskProblem> {
        let (is_full, waits_since) = {
            let queue = self.shared.queue.lock();
            (queue.full, queue.waits_since)
        };
        let is_stalled = |since| self.shared.clock.now().since(since) > LOG_STALL_MAX;
        let stalled = waits_since.is_some_and(is_stalled).then_some(DiskProblem::Stalled);
        stalled.or(is_full.then_some(DiskProblem::Full))
    }
}
