//! Reduces a history to a small part that is not linearizable.
//!
//! Promises: the result is not linearizable, and proves that the whole history is not: it is a
//! prefix (in which operations without a return are open) without operations whose removal cannot
//! make a linearizable history impossible. A read can always be removed; a write only if no
//! remaining operation read its value, because otherwise that read would appear to be the error.

use std::collections::HashSet;

use super::ops::{Action, OPEN, Op, ValueId, simplified};
use super::search::{Fast, Limit, Outcome};
use super::{jit, wgl};

/// The maximum number of steps of one attempt.
const STEPS: u64 = 1 << 20;

/// Reduces a history that was refuted, at this position if it is known. Returns the result so far
/// when `stop` says that the time is over.
pub(super) fn smallest(
    ops: &[Op],
    refuted_at: Option<usize>,
    stop: &(dyn Fn() -> bool + Sync),
) -> Vec<Op> {
    let end = refuted_at.or_else(|| shortest(ops, stop));
    let mut kept = end.map_or_else(|| ops.to_vec(), |end| until(ops, end));
    kept.retain(|op| op.ret != OPEN || !matches!(op.action, Action::Read(_)));
    // The position comes from a search that may have taken more steps than are allowed here.
    if refuted_at.is_none() && !is_refuted(&kept, stop) {
        kept = ops.to_vec();
    }
    let mut chunk = kept.len().div_ceil(2);
    loop {
        let before = kept.len();
        let mut from = 0;
        while from < kept.len() && !stop() {
            let fewer = without(&kept, from, from + chunk);
            if fewer.len() < kept.len() && is_refuted(&fewer, stop) {
                kept = fewer;
            } else {
                from += chunk;
            }
        }
        if stop() || (chunk == 1 && kept.len() == before) {
            return kept;
        }
        if chunk > 1 {
            chunk = chunk.div_ceil(2);
        }
    }
}

/// Returns whether these operations are certainly not linearizable.
pub(super) fn is_refuted(ops: &[Op], stop: &(dyn Fn() -> bool + Sync)) -> bool {
    let ops = simplified(ops);
    match wgl::check(&ops, &mut Limit::new(STEPS, stop)) {
        Outcome::Refuted(_) => true,
        Outcome::Linearizable => false,
        Outcome::Unfinished => {
            matches!(jit::check(&ops, &mut Limit::new(STEPS, stop)), Outcome::Refuted(_))
        }
    }
}

/// Returns the history up to and including this position.
fn until(ops: &[Op], end: usize) -> Vec<Op> {
    let mut ops: Vec<Op> = ops.iter().filter(|op| op.call <= end).copied().collect();
    for op in &mut ops {
        if op.ret > end {
            op.ret = OPEN;
        }
    }
    ops
}

/// Returns the end of the shortest refuted prefix: every longer prefix is refuted too.
fn shortest(ops: &[Op], stop: &(dyn Fn() -> bool + Sync)) -> Option<usize> {
    let mut ends: Vec<usize> = ops.iter().map(|op| op.ret).filter(|ret| *ret != OPEN).collect();
    ends.sort_unstable();
    let first = ends.partition_point(|end| !is_refuted(&until(ops, *end), stop));
    ends.get(first).copied()
}

/// Returns the operations without those in a range that may be removed.
fn without(ops: &[Op], from: usize, to: usize) -> Vec<Op> {
    let inside = |position: usize| (from..to).contains(&position);
    let mut gone: Vec<bool> = ops
        .iter()
        .enumerate()
        .map(|(position, op)| inside(position) && matches!(op.action, Action::Read(_)))
        .collect();
    loop {
        let seen: HashSet<ValueId, Fast> = ops
            .iter()
            .zip(&gone)
            .filter(|(_, gone)| !**gone)
            .filter_map(|(op, _)| op.action.observes())
            .collect();
        let mut more = false;
        for (position, (op, gone)) in ops.iter().zip(&mut gone).enumerate() {
            let unseen = op.action.produces().is_some_and(|value| !seen.contains(&value));
            if inside(position) && !*gone && unseen {
                *gone = true;
                more = true;
            }
        }
        if !more {
            break;
        }
    }
    ops.iter().zip(gone).filter(|(_, gone)| !gone).map(|(op, _)| *op).collect()
}
