//! Who wrote an operation: the runs of a data directory, and the order of their operations.

use tetrarch_model::eventual::{Actor, Member, Op, OpKind, Vector};

/// Returns whether an operation can be applied next: no gap precedes it, and all that it removes is
/// known.
pub(crate) fn is_applicable(vector: &Vector, op: &Op) -> bool {
    let is_next = op.dot.counter == vector.of(op.dot.actor) + 1;
    let knows = match &op.kind {
        OpKind::Write { changes, .. } => changes
            .iter()
            .flat_map(|change| &change.removes)
            .all(|removed| vector.covers(removed.dot)),
        OpKind::StabilityAck { .. } => true,
    };
    is_next && knows
}

/// Returns a new run of the same data directory, which no node has heard of. That holds for an old
/// copy of the directory, too, unless two copies start within a second.
pub(crate) fn next_actor(vector: &Vector, actor: Actor, wall_ms: u64) -> Actor {
    let member = Member::from(actor);
    let mine = vector.0.keys().filter(|known| Member::from(**known) == member);
    let last = mine.map(|known| known.run).max().unwrap_or(0).max(actor.run);
    let now = u32::try_from(wall_ms / 1000).unwrap_or(u32::MAX);
    Actor { run: last.saturating_add(1).max(now), ..actor }
}
