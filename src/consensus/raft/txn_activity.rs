//! Tells readers without a lock whether a replica takes part in transactions across groups.
//!
//! Invariant: the state machine notes a step of such a transaction before its rows are visible.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// What a replica has applied of transactions across groups.
#[derive(Debug, Default)]
pub(super) struct TxnActivity {
    has_open: AtomicBool,
    last_step: AtomicU64,
}

impl TxnActivity {
    /// Notes that entries up to an index may have changed the intents or decisions, and whether any are left.
    pub(super) fn note(&self, has_open: bool, index: u64) {
        self.has_open.store(has_open, Ordering::Release);
        self.last_step.store(index, Ordering::Release);
    }

    /// Returns whether the replica may have intents or decisions.
    pub(super) fn has_open(&self) -> bool {
        self.has_open.load(Ordering::Acquire)
    }

    /// Returns an index after which no applied entry has changed them.
    pub(super) fn last_step(&self) -> u64 {
        self.last_step.load(Ordering::Acquire)
    }
}
