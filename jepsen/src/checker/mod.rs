//! The checkers of histories.
//!
//! Promises: a checker reads only the history, and never returns `valid` for a check that it could
//! not finish.

pub mod access;
pub(crate) mod anomalies;
pub mod coverage;
pub mod cut_off;
pub mod cycles;
pub mod eventual;
pub mod linear;
pub mod liveness;
pub mod logs;
pub mod moves;
pub mod recovery;
pub mod repeats;
pub mod replicas;
pub mod verdict;
pub mod verification;
pub mod voters;
pub(crate) mod write_order;

use std::time::Duration;

use crate::checker::verdict::Verdict;
use crate::history::History;

/// The limits of a checker.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// The time after which it returns `unknown`.
    pub time: Duration,
}

impl Default for Budget {
    fn default() -> Self {
        Self { time: Duration::from_secs(120) }
    }
}

/// Checks a history.
pub trait Checker: Send + Sync {
    /// Returns the name of the checker in results.
    fn name(&self) -> &'static str;

    /// Checks the history and returns the verdict.
    fn check(&self, history: &History, budget: Budget) -> Verdict;
}
