//! The batch numbers that a node reports to its peers, and the batches that do not count for them.
//!
//! Why it exists: peers recognise an old copy of a data directory by a batch number below one that they have seen.
//! But a node writes batches before its peers have accepted it, for eventual namespaces. If those counted, an old
//! copy would look new after enough writes and a restart.
//!
//! Promises: a provisional batch is as durable as any other. It raises no reported number, in this process or a later
//! one, until a batch that is not provisional follows. Batches of releases up to 0.3.0 are never provisional.

use std::sync::atomic::Ordering;

use super::Log;

impl Log {
    /// Sets whether the batches are provisional that are written from now on. What is queued after a call with
    /// `false` is never in a provisional batch.
    pub fn set_provisional(&self, is_provisional: bool) {
        self.shared.is_provisional.store(is_provisional, Ordering::Release);
    }

    /// Returns the number of the last durable batch that is not provisional. It never decreases, not even over
    /// restarts.
    pub fn flushed_lsn(&self) -> u64 {
        self.shared.flushed.load(Ordering::Acquire)
    }

    /// Returns what [`Log::flushed_lsn`] was when the log was opened.
    pub fn recovered_lsn(&self) -> u64 {
        self.shared.recovered
    }
}
