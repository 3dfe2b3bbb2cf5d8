//! Stability acks and final losses of the model's replica.
//!
//! Promises: it uses the same pure functions as the server: `stable`, `stable_losses`,
//! `stable_removals`, `can_acknowledge`.

use tetrarch::model::eventual::{
    Cell, Dot, Field, LostRecord, Op, OpKind, Record, StableRemovals, Vector, can_acknowledge,
    stable, stable_losses, stable_removals,
};

use super::replica::{CellKey, Replica};
use super::rules::BrokenRule;

impl Replica {
    pub(crate) fn acknowledged_vector(&self) -> Option<Vector> {
        if self.broken == BrokenRule::SeesLate {
            return Some(Vector::default());
        }
        self.ack_version.filter(|version| *version == self.members.version)?;
        self.state.head.stability_acks.get(&self.actor.into()).map(|ack| ack.vector.clone())
    }

    pub fn acknowledge(&mut self, wall_ms: u64) -> Op {
        let vector = self.state.head.vector.clone();
        let (me, stability_acks) = (self.actor.into(), &self.state.head.stability_acks);
        if can_acknowledge(me, &vector, stability_acks, &self.members) {
            self.ack_version = Some(self.members.version);
        }
        self.next_op(OpKind::StabilityAck { vector, members: self.members.version }, wall_ms)
    }

    /// Returns the operations that every member has acknowledged.
    fn stable(&self) -> Option<Vector> {
        let head = &self.state.head;
        match self.broken {
            BrokenRule::FinalEarly => Some(head.vector.clone()),
            BrokenRule::AnyMembers => {
                let mut stability_acks = head.stability_acks.clone();
                stability_acks.values_mut().for_each(|ack| ack.members = self.members.version);
                stable(&head.vector, &stability_acks, &self.members)
            }
            _ => stable(&head.vector, &head.stability_acks, &self.members),
        }
    }

    fn removals(&self, at: (&[u8], &Field), cell: &Cell, floor: &Vector) -> StableRemovals {
        let Ok(found) = stable_removals(
            &self.state,
            at,
            cell,
            floor,
            (self.actor.into(), &self.members),
            &self.state.head,
        );
        found
    }

    /// Removes the markers of removals that have held; returns the operations.
    pub fn remove_markers(&mut self, wall_ms: u64) -> Vec<Op> {
        let is_early = self.broken == BrokenRule::HoldsEarly;
        let floor = if is_early { Some(self.state.head.vector.clone()) } else { self.stable() };
        let Some(floor) = floor else { return Vec::new() };
        let mut kinds = Vec::new();
        for (key, fields) in &self.state.cells {
            let held = |(field, cell)| self.removals((key, field), cell, &floor).held;
            let changes: Vec<_> = fields.iter().filter_map(held).collect();
            if !changes.is_empty() {
                kinds.push(OpKind::Write { key: key.clone(), changes, idempotency_key: None });
            }
        }
        kinds.into_iter().map(|kind| self.next_op(kind, wall_ms)).collect()
    }

    /// Records final losses; returns the new ones, which are flushed before they are shown (rule R4).
    pub fn settle_losses(&mut self) -> Vec<(CellKey, Dot)> {
        let Some(floor) = self.stable() else { return Vec::new() };
        let mut lost = Vec::new();
        for (key, fields) in &self.state.cells {
            for (field, cell) in fields {
                let losses = stable_losses(super::writes::type_of(key).ranks(), cell, &floor);
                for loss in losses.into_iter().chain(self.removals((key, field), cell, &floor).lost)
                {
                    let known = self.state.record(key, field, loss.loser);
                    if known.is_some_and(|known| known.swept || !loss.swept) {
                        continue;
                    }
                    let (dot, by) = (loss.loser, loss.by);
                    let mark = cell.removed_unseen.get(&dot).map(|mark| &mark.version);
                    let version = mark.or_else(|| cell.live.get(&dot)).expect("it is in the cell");
                    lost.push(LostRecord {
                        key: key.clone(),
                        field: field.clone(),
                        dot,
                        hlc: version.hlc,
                        by,
                        swept: loss.swept,
                        content: Some(version.content.clone()),
                    });
                }
            }
        }
        let new = lost.iter().map(|lost| ((lost.key.clone(), lost.field.clone()), lost.dot));
        let new = new.collect();
        if !lost.is_empty() {
            self.log(Record::Final(lost));
            self.flush();
        }
        new
    }
}
