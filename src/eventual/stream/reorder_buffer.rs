//! Buffers operations that arrived before those they depend on.
//!
//! In a mesh each node sends its own writes, so a write that removes another node's version may
//! arrive before that version. Promises: the returned operations follow the vector without a gap
//! and remove only what it covers. The buffer never exceeds its limits, nor do those of all
//! namespaces together. Relies on its user to end a stream whose operations did not fit, and to open it again.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Semaphore;

use super::peer_budget::Reservation;
use crate::stream::limits::{
    REORDER_BUFFER_BYTES_MAX, REORDER_BUFFER_OPS_MAX, REORDER_OWN_BYTES, REORDER_SHARED_BYTES_MAX,
};
use tetrarch_model::eventual::{Actor, CellChange, Op, OpKind, Vector};

/// The buffer is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReorderBufferFull;

/// The memory that the buffers of all namespaces of a node share.
#[derive(Debug)]
pub(super) struct ReorderBudget(Arc<Semaphore>);

impl Default for ReorderBudget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(REORDER_SHARED_BYTES_MAX)))
    }
}

/// The buffered operations of one namespace.
#[derive(Debug)]
pub(super) struct ReorderBuffer {
    waiting: BTreeMap<Actor, BTreeMap<u64, (Op, usize)>>,
    ops: usize,
    bytes: usize,
    /// The part of the bytes that comes from the budget.
    shared: Reservation,
}

/// Returns how many of the bytes of a buffer come from the budget.
const fn shared_part(bytes: usize) -> usize {
    bytes.saturating_sub(REORDER_OWN_BYTES)
}

impl ReorderBuffer {
    pub(super) fn new(budget: &ReorderBudget) -> Self {
        Self { waiting: BTreeMap::new(), ops: 0, bytes: 0, shared: Reservation::new(&budget.0) }
    }

    /// Returns the number of buffered operations.
    pub(super) const fn len(&self) -> usize {
        self.ops
    }

    /// Returns whether an operation is buffered.
    pub(super) fn has(&self, op: &Op) -> bool {
        self.waiting.get(&op.dot.actor).is_some_and(|ops| ops.contains_key(&op.dot.counter))
    }

    /// Buffers an operation.
    ///
    /// # Errors
    ///
    /// When there is no space; the operation is not kept.
    pub(super) fn add(&mut self, op: Op) -> Result<(), ReorderBufferFull> {
        if self.has(&op) {
            return Ok(());
        }
        let bytes = weight(&op);
        if self.ops >= REORDER_BUFFER_OPS_MAX || self.bytes + bytes > REORDER_BUFFER_BYTES_MAX {
            return Err(ReorderBufferFull);
        }
        if !self.shared.try_add(shared_part(self.bytes + bytes) - shared_part(self.bytes)) {
            return Err(ReorderBufferFull);
        }
        self.ops += 1;
        self.bytes += bytes;
        self.waiting.entry(op.dot.actor).or_default().insert(op.dot.counter, (op, bytes));
        Ok(())
    }

    /// Removes and returns the operations that can be applied now, in a valid order, and drops
    /// known ones. `paused` selects operations that must wait longer.
    pub(super) fn pop_ready(
        &mut self,
        vector: &Vector,
        mut paused: impl FnMut(&Op) -> bool,
    ) -> Vec<Op> {
        let mut have = vector.clone();
        let mut ready = Vec::new();
        let actors: Vec<Actor> = self.waiting.keys().copied().collect();
        loop {
            let before = ready.len();
            for &actor in &actors {
                self.take_of(actor, &mut have, &mut paused, &mut ready);
            }
            if ready.len() == before {
                break;
            }
        }
        self.waiting.retain(|_, ops| !ops.is_empty());
        self.shared.shrink_to(shared_part(self.bytes) as u64);
        let waiting: usize = self.waiting.values().map(BTreeMap::len).sum();
        assert!(
            waiting == self.ops,
            "the buffer has {waiting} operations, and counts {}",
            self.ops
        );
        ready
    }

    fn take_of(
        &mut self,
        actor: Actor,
        have: &mut Vector,
        paused: &mut impl FnMut(&Op) -> bool,
        ready: &mut Vec<Op>,
    ) {
        let Some(ops) = self.waiting.get_mut(&actor) else { return };
        while let Some(first) = ops.first_entry() {
            let op = &first.get().0;
            let is_known = have.covers(op.dot);
            if !is_known && (!is_applicable(have, op) || paused(op)) {
                return;
            }
            let (op, bytes) = first.remove();
            self.ops -= 1;
            self.bytes -= bytes;
            if !is_known {
                have.advance(op.dot);
                ready.push(op);
            }
        }
    }
}

/// Returns whether an operation is the next of its actor, and all that it removes is known.
pub(super) fn is_applicable(vector: &Vector, op: &Op) -> bool {
    let is_next = op.dot.counter == vector.of(op.dot.actor) + 1;
    is_next
        && match &op.kind {
            OpKind::Write { changes, .. } => {
                let mut removed = changes.iter().flat_map(|change| &change.removes);
                removed.all(|removed| vector.covers(removed.dot))
            }
            OpKind::StabilityAck { .. } => true,
        }
}

/// Returns the approximate memory that an operation takes.
fn weight(op: &Op) -> usize {
    const SMALL: usize = 128;
    match &op.kind {
        OpKind::Write { key, changes, .. } => {
            let of_change = |change: &CellChange| {
                let path: usize = change.field.path.iter().map(Bytes::len).sum();
                let put = change.put.as_ref().map_or(0, |put| put.content.value_bytes());
                SMALL + path + put + change.removes.len() * SMALL / 2
            };
            SMALL + key.len() + changes.iter().map(of_change).sum::<usize>()
        }
        OpKind::StabilityAck { vector, .. } => SMALL + vector.0.len() * SMALL / 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_model::eventual::{Dot, Field, Hlc, Removed};

    fn actor(node: u64) -> Actor {
        Actor { node, short_incarnation: 1, run: 1 }
    }

    fn dot(node: u64, counter: u64) -> Dot {
        Dot { actor: actor(node), counter }
    }

    fn op(node: u64, counter: u64, removes: &[Dot]) -> Op {
        let removes = removes.iter().map(|&dot| Removed { dot, seen: true }).collect();
        let change = CellChange { field: Field::default(), removes, put: None };
        let kind = OpKind::Write {
            key: Bytes::from_static(b"k"),
            changes: vec![change],
            idempotency_key: None,
        };
        Op { dot: dot(node, counter), hlc: Hlc(1), kind }
    }

    fn dots(ops: &[Op]) -> Vec<Dot> {
        ops.iter().map(|op| op.dot).collect()
    }

    fn empty() -> ReorderBuffer {
        ReorderBuffer::new(&ReorderBudget::default())
    }

    /// Adds operations until one is refused, and returns the bytes of the buffer.
    fn fill(buffer: &mut ReorderBuffer) -> usize {
        while buffer.add(op(1, buffer.len() as u64 + 1, &[])).is_ok() {}
        buffer.bytes
    }

    #[test]
    fn buffers_share_a_budget_beyond_their_own_bytes() {
        const SHARED: usize = 64 * 1024;
        let budget = ReorderBudget(Arc::new(Semaphore::new(SHARED)));
        let (mut first, mut second) = (ReorderBuffer::new(&budget), ReorderBuffer::new(&budget));
        let (first_bytes, second_bytes) = (fill(&mut first), fill(&mut second));
        assert!(first_bytes > SHARED && second_bytes > REORDER_OWN_BYTES / 2);
        assert!(first_bytes + second_bytes <= SHARED + 2 * REORDER_OWN_BYTES);
        first.pop_ready(&Vector::default(), |_| false);
        assert_eq!(fill(&mut second), first_bytes);
        drop(second);
        assert_eq!(budget.0.available_permits(), SHARED);
    }

    #[test]
    fn operations_are_released_after_dependencies() {
        let mut reorder_buffer = empty();
        reorder_buffer.add(op(2, 1, &[dot(1, 2)])).unwrap();
        reorder_buffer.add(op(1, 2, &[])).unwrap();
        reorder_buffer.add(op(2, 2, &[])).unwrap();
        reorder_buffer.add(op(2, 2, &[])).unwrap();
        assert_eq!(reorder_buffer.len(), 3);
        let mut vector = Vector::default();
        assert!(reorder_buffer.pop_ready(&vector, |_| false).is_empty());
        vector.advance(dot(1, 1));
        let ready = reorder_buffer.pop_ready(&vector, |_| false);
        assert_eq!(dots(&ready), [dot(1, 2), dot(2, 1), dot(2, 2)]);
        assert_eq!((reorder_buffer.len(), reorder_buffer.bytes), (0, 0));
    }

    #[test]
    fn buffer_drops_known_and_holds_paused_operations() {
        let mut reorder_buffer = empty();
        for counter in 1..=3 {
            reorder_buffer.add(op(1, counter, &[])).unwrap();
        }
        let mut vector = Vector::default();
        vector.advance(dot(1, 1));
        assert!(reorder_buffer.pop_ready(&vector, |op| op.dot.counter == 2).is_empty());
        assert_eq!(reorder_buffer.len(), 2);
        assert_eq!(dots(&reorder_buffer.pop_ready(&vector, |_| false)), [dot(1, 2), dot(1, 3)]);
    }

    #[test]
    fn full_buffer_refuses_and_keeps_content() {
        let mut reorder_buffer = ReorderBuffer { ops: REORDER_BUFFER_OPS_MAX, ..empty() };
        assert_eq!(reorder_buffer.add(op(1, 1, &[])), Err(ReorderBufferFull));
        let mut reorder_buffer = ReorderBuffer { bytes: REORDER_BUFFER_BYTES_MAX, ..empty() };
        assert_eq!(reorder_buffer.add(op(1, 1, &[])), Err(ReorderBufferFull));
        assert!(reorder_buffer.pop_ready(&Vector::default(), |_| false).is_empty());
    }
}
