//! Finds replicas of a group that have diverged, and keeps the evidence.
//!
//! ```text
//!   append or snapshot --> log_check: does the leader have what was applied here? --> quarantine --.
//!   background, or an operator --> pass --> digests of each replica, at one index --> difference --+--> findings
//! ```
//!
//! Promises: nothing is repaired or overwritten, since the majority may be wrong. A replica that does not answer is
//! never called equal. Relies on: a deterministic state machine.

mod background;
pub(crate) mod digests;
mod findings;
pub(crate) mod leader_changes;
mod limits;
pub(crate) mod log_check;
mod pass;
#[cfg(test)]
mod tests;

pub use background::run;
pub use digests::NoDigest;
pub use findings::{Divergence, Finding};
pub(crate) use findings::{Findings, Verdict, record_verdict};
pub use pass::{Difference, Pass};
