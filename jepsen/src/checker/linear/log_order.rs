//! Proves linearizability from the log positions in the server's responses.
//!
//! Why it exists: a search tries to find any order; here the server's responses name one, and
//! checking it takes one pass, however many operations overlap. The proof does not trust the
//! server: [`Finding::Proved`] means that there is a complete order, that a register which executes
//! it gives every response of the history, and that no operation comes before one that had returned
//! when it was called. That is the definition of linearizability, whatever the server's numbers
//! mean.
//!
//! The order: by index; at the same index, changes before reads, since a read reflects everything
//! up to its index; and reads by their calls. An unanswered write has no position: it is inserted
//! directly before the first response that requires it. That is the latest possible position, and
//! since the write has no return, nothing requires an earlier end: if it fits at all, it fits
//! there. An unanswered write that no response requires did not happen.
//!
//! Without a proof, the result is either silent (responses without a position, two groups, or
//! several unanswered writes of one value, so that one had to be chosen), or a contradiction: the
//! history may then be linearizable in another order, but the server's positions are wrong.

use std::collections::HashMap;

use super::ops::{Action, NIL, Op, ValueId};
use super::search::Fast;

/// The result of checking the server's positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// The history of the key is linearizable.
    Proved,
    /// The order is impossible: at this operation, for this reason, together with another one.
    Contradicted {
        /// The operation that does not fit.
        op: Op,
        /// The operation that it contradicts, if it is a single one.
        with: Option<Op>,
        /// The reason.
        why: Contradiction,
    },
    /// There are no positions, or too few.
    Silent(&'static str),
}

/// Why an order is impossible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contradiction {
    /// The register had this value at that position.
    Value(ValueId),
    /// The other operation comes before it in the order, but was called after it had returned.
    RealTime,
}

/// Checks the claimed order of these operations, which must be simplified.
pub(super) fn check(ops: &[Op]) -> Finding {
    let (mut claimed, floating): (Vec<Op>, Vec<Op>) =
        ops.iter().partition(|op| op.end == Some(op.ret));
    let mut groups = claimed.iter().map(|op| op.log_position.map(|position| position.group));
    match groups.next() {
        None => return Finding::Silent("there are no responses"),
        Some(first) if groups.any(|group| group != first) => {
            return Finding::Silent("the responses are from several groups");
        }
        Some(None) => return Finding::Silent("the responses have no log positions"),
        Some(Some(_)) => {}
    }
    claimed.sort_by_key(|op| {
        let index = op.log_position.map_or(0, |position| position.index);
        (index, matches!(op.action, Action::Read(_)), op.call)
    });
    let same = |pair: &[Op]| match pair {
        [one, two] => {
            one.log_position == two.log_position && !matches!(two.action, Action::Read(_))
        }
        _ => false,
    };
    // The order of two changes at one position was chosen here, not claimed by the server.
    let chosen = claimed.windows(2).any(same);
    let mut unplaced = UnplacedWrites::of(&floating);
    match replay(&claimed, &mut unplaced) {
        Finding::Contradicted { .. } if chosen || unplaced.chosen => {
            Finding::Silent("the log positions determine no unique order")
        }
        finding => finding,
    }
}

/// Executes the claimed order, with the unanswered writes that it requires.
fn replay(claimed: &[Op], unplaced: &mut UnplacedWrites) -> Finding {
    let mut order = Vec::with_capacity(claimed.len());
    let mut state = NIL;
    for op in claimed {
        let found = op.action.apply(state).or_else(|| {
            let needed = op.action.observes()?;
            let count = unplaced.put(needed, state, &mut order)?;
            (count > 0).then(|| op.action.apply(needed)).flatten()
        });
        let Some(next) = found else {
            let with = order.iter().rev().find(|op: &&Op| op.action.changes()).copied();
            let why = Contradiction::Value(state);
            return Finding::Contradicted { op: *op, with, why };
        };
        order.push(*op);
        state = next;
    }
    in_real_time(&order)
}

/// Checks that no operation in this order comes before one that had returned when it was called.
fn in_real_time(order: &[Op]) -> Finding {
    let mut latest: Option<Op> = None;
    for op in order {
        let answered = op.end == Some(op.ret);
        if let Some(before) = latest.filter(|before| answered && before.call > op.ret) {
            let why = Contradiction::RealTime;
            return Finding::Contradicted { op: *op, with: Some(before), why };
        }
        if latest.is_none_or(|before| before.call < op.call) {
            latest = Some(*op);
        }
    }
    Finding::Proved
}

/// Unanswered writes, by the value that they write.
struct UnplacedWrites {
    by_value: HashMap<ValueId, Vec<Op>, Fast>,
    /// Whether there was more than one to choose from.
    chosen: bool,
}

impl UnplacedWrites {
    fn of(ops: &[Op]) -> Self {
        let mut by_value: HashMap<ValueId, Vec<Op>, Fast> = HashMap::default();
        // The earliest call last, since the last one is taken first: operations should take effect
        // in the order of their calls.
        for op in ops.iter().rev() {
            if let Some(value) = op.action.produces() {
                by_value.entry(value).or_default().push(*op);
            }
        }
        let chosen = by_value.values().any(|ops| ops.len() > 1);
        Self { by_value, chosen }
    }

    /// Appends the writes that lead from a state to the required one; returns their number, or
    /// `None` if there are none.
    fn put(&mut self, needed: ValueId, state: ValueId, order: &mut Vec<Op>) -> Option<usize> {
        // It is removed before the write that it requires is searched, so that a cycle of cas
        // operations ends.
        let op = self.by_value.get_mut(&needed)?.pop()?;
        let before = match op.action {
            Action::Cas(old, _) if old != state => self.put(old, state, order)?,
            _ => 0,
        };
        order.push(op);
        Some(before + 1)
    }
}
