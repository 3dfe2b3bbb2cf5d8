//! Reduces a failing simulation to few faults.
//!
//! Why it exists: of thirty faults, often only two are relevant. Without a fault, all other choices
//! of the seed stay the same.
//!
//! Promises: the result fails too, with the same kind of violation, and does not fail without any
//! single one of its faults, unless the tries were used up.

use super::child::RunSpec;
use super::run::Outcome;
use super::sweep::Sweep;

/// Returns the beginning of the violation's text.
fn kind(outcome: &Outcome) -> Option<String> {
    let text = outcome.violation.as_deref()?;
    Some(text.split(':').next().unwrap_or(text).to_owned())
}

/// Removes as many faults as possible, in at most so many tries.
pub fn shrink(
    sweep: &Sweep,
    spec: &RunSpec,
    failed: &Outcome,
    tries: usize,
) -> (Vec<usize>, Outcome) {
    let wanted = kind(failed);
    let plan = spec.plan();
    let mut left: Vec<usize> = plan.faults.iter().map(|fault| fault.number).collect();
    let mut best = failed.clone();
    let mut tried = 0;
    let mut portion = left.len().div_ceil(2).max(1);
    loop {
        let mut at = 0;
        let mut is_smaller = false;
        while at < left.len() && tried < tries {
            let mut fewer = left.clone();
            fewer.drain(at..(at + portion).min(left.len()));
            tried += 1;
            let spec = RunSpec { faults: Some(fewer.clone()), trace: None, ..spec.clone() };
            let outcome = sweep.one(&spec);
            if kind(&outcome) == wanted {
                (left, best, is_smaller) = (fewer, outcome, true);
            } else {
                at += portion;
            }
        }
        if tried >= tries || portion == 1 && !is_smaller {
            return (left, best);
        }
        portion = (portion / 2).max(1);
    }
}
