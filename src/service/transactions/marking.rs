//! Tracks whether the entry that decides a transaction or a batch has a mark in the history.
//!
//! Each `Finish` must name that entry if and only if it has one. The catalog may change meanwhile, so the answer is
//! that of the last routing. Relies on a decision that is routed again only after it surely had no effect.

use std::sync::atomic::{AtomicBool, Ordering};

use tetrarch_model::NamespaceSpec;
use tetrarch_model::control_record::Committed;

/// Whether the last routed command leaves a mark.
#[derive(Debug, Default)]
pub(super) struct Marking(AtomicBool);

impl Marking {
    /// Notes a routing, and returns the namespace for its command. Transactions that only read leave no marks.
    pub(super) fn route(&self, space: NamespaceSpec, writes: bool) -> NamespaceSpec {
        let recorded = space.recorded && writes;
        self.0.store(recorded, Ordering::Relaxed);
        NamespaceSpec { recorded, ..space }
    }

    /// Returns the outcome that the primary has stored when it applied the last routed command at `index`.
    pub(super) fn outcome(&self, succeeded: bool, index: u64) -> Committed {
        Committed { succeeded, decided_at: self.0.load(Ordering::Relaxed).then_some(index) }
    }
}
