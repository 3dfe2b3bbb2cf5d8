//! The invariants that must hold at any moment, whatever faults there are; one file each.
//!
//! Why it exists: an invariant over all replicas detects a bug when and where it happens, while a
//! client would have to read the right key at the right node. Three more invariants are checked
//! elsewhere: that acknowledged entries are on a majority of disks (`World::acknowledged`, at each
//! acknowledgement), that flushed entries exist after any crash (`World::opened`, at each start), and
//! that no voter deletes its log (`World::driven`, after each write to a log). The oracle checks that no idempotent request is applied twice.
//!
//! Promises: a check that fails says what has changed, where, and what it was before. Relies on:
//! `observer`.

mod committed_on_quorum;
mod committed_stays;
mod election_safety;
pub mod homes;
mod leader_completeness;
mod log_matching;
mod marks_ordered;
mod monotonic;
mod slot_owned_once;
mod state_machine_safety;

#[cfg(test)]
mod tests;

use super::observer::View;

/// A property of all replicas together.
pub trait Invariant: Send {
    /// Returns a description.
    fn name(&self) -> &'static str;

    /// Checks the present state.
    ///
    /// # Errors
    ///
    /// A description of the violation.
    fn check(&mut self, view: &View<'_>) -> Result<(), String>;
}

/// Returns all invariants.
pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::<election_safety::ElectionSafety>::default(),
        Box::<log_matching::LogMatching>::default(),
        Box::<committed_stays::CommittedStays>::default(),
        Box::<committed_on_quorum::CommittedOnQuorum>::default(),
        Box::<leader_completeness::LeaderCompleteness>::default(),
        Box::<state_machine_safety::StateMachineSafety>::default(),
        Box::<marks_ordered::MarksOrdered>::default(),
        Box::<monotonic::Monotonic>::default(),
        Box::<slot_owned_once::SlotOwnedOnce>::default(),
    ]
}
