//! Checks linearizability by its definition: tries every order of every selection of operations.
//!
//! Why it exists: it is simple, and shares nothing with the algorithms but the type of an
//! operation. It is only fast enough for a few operations.

use crate::checker::linear::ops::{Action, NIL, OPEN, Op};

/// Returns whether some order with all returned operations, and any of the others, explains all
/// results.
pub(super) fn is_linearizable(ops: &[Op]) -> bool {
    let mut order = Vec::new();
    try_orders(ops, &mut order)
}

fn try_orders(ops: &[Op], order: &mut Vec<usize>) -> bool {
    let complete = (0..ops.len()).all(|number| order.contains(&number) || ops[number].ret == OPEN);
    if complete && explains(ops, order) {
        return true;
    }
    for number in 0..ops.len() {
        if !order.contains(&number) {
            order.push(number);
            if explains(ops, order) && try_orders(ops, order) {
                return true;
            }
            order.pop();
        }
    }
    false
}

/// Returns whether an order is possible for a register and agrees with real time.
fn explains(ops: &[Op], order: &[usize]) -> bool {
    let mut state = NIL;
    for number in order {
        match ops[*number].action {
            Action::Read(value) if value != state => return false,
            Action::Read(_) => {}
            Action::Write(value) => state = value,
            Action::Cas(old, _) if old != state => return false,
            Action::Cas(_, new) => state = new,
        }
    }
    // No operation may come after one that was called only after it had returned; operations that
    // are not in the order count as last.
    let position =
        |number: usize| order.iter().position(|other| *other == number).unwrap_or(usize::MAX);
    (0..ops.len()).all(|one| {
        (0..ops.len()).all(|two| {
            ops[one].ret >= ops[two].call
                || position(two) == usize::MAX
                || position(one) < position(two)
        })
    })
}
