//! Gives the writes of a namespace other dots, so that another namespace can take them.
//!
//! Why it exists: namespaces of releases up to 0.3.0 may have the same actors, each of which counts its writes in
//! every namespace from 1. So a copy of one cannot be merged as it is with the writes of another.
//!
//! Promises: the same source and target always give the same dots, so that a copy can be merged repeatedly. Dots
//! of different actors stay different, except with a probability of 2^-32. The order of a node's own writes and
//! all timestamps stay as they are.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use crate::NamespaceId;
use crate::eventual::cell::{Cell, Content, RemovedUnseen};
use crate::eventual::dot::{Actor, Dot, Vector};
use crate::eventual::fate::{LostRecord, Member, StabilityAck};
use crate::eventual::op::{Op, OpKind};
use tetrarch_runtime::CollectBTree;

/// The way from the dots of one namespace to those of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renaming {
    source: NamespaceId,
    target: NamespaceId,
}

impl Renaming {
    /// Creates the renaming for a copy of `source` that is merged into `target`.
    pub const fn new(source: NamespaceId, target: NamespaceId) -> Self {
        Self { source, target }
    }

    fn incarnation(self, node: u64, incarnation: u32) -> u32 {
        let parts = [self.source.0, self.target.0, node, u64::from(incarnation)];
        let bytes: Vec<u8> = parts.iter().flat_map(|part| part.to_le_bytes()).collect();
        #[allow(clippy::cast_possible_truncation, reason = "any 32 bits of the hash will do")]
        let incarnation = xxh3_64(&bytes) as u32;
        incarnation
    }

    /// Returns the new name of an actor.
    pub fn actor(self, actor: Actor) -> Actor {
        let short_incarnation = self.incarnation(actor.node, actor.short_incarnation);
        Actor { short_incarnation, ..actor }
    }

    fn dot(self, dot: Dot) -> Dot {
        Dot { actor: self.actor(dot.actor), ..dot }
    }

    /// Returns a vector with the new names.
    pub fn vector(self, vector: Vector) -> Vector {
        Vector(
            vector.0.into_iter().map(|(actor, count)| (self.actor(actor), count)).collect_btree(),
        )
    }

    /// Renames the dots in an operation.
    pub fn op(self, op: &mut Op) {
        op.dot = self.dot(op.dot);
        match &mut op.kind {
            OpKind::Write { changes, .. } => {
                for removed in changes.iter_mut().flat_map(|change| &mut change.removes) {
                    removed.dot = self.dot(removed.dot);
                }
                for put in changes.iter_mut().filter_map(|change| change.put.as_mut()) {
                    self.content(&mut put.content);
                }
            }
            OpKind::StabilityAck { vector, .. } => *vector = self.vector(std::mem::take(vector)),
        }
    }

    fn content(self, content: &mut Content) {
        if let Content::Reset(reset) = content {
            for (dot, _) in &mut reset.subtotals {
                *dot = self.dot(*dot);
            }
        }
    }

    /// Renames the dots in a cell.
    pub fn cell(self, cell: &mut Cell) {
        for mark in cell.removed_unseen.values_mut() {
            self.content(&mut mark.version.content);
        }
        let Cell { live, removed_unseen, writes } = std::mem::take(cell);
        let removed = |mark: RemovedUnseen| RemovedUnseen { by: self.dot(mark.by), ..mark };
        *cell = Cell {
            live: live.into_iter().map(|(dot, version)| (self.dot(dot), version)).collect_btree(),
            removed_unseen: removed_unseen
                .into_iter()
                .map(|(dot, mark)| (self.dot(dot), removed(mark)))
                .collect_btree(),
            writes: writes.into_iter().map(|(actor, n)| (self.actor(actor), n)).collect_btree(),
        };
    }

    /// Renames the dots in the record of a lost write.
    pub fn lost(self, record: &mut LostRecord) {
        record.dot = self.dot(record.dot);
        record.by = self.dot(record.by);
    }

    /// Returns the newest stability acks with the new names.
    pub fn acks(self, acks: BTreeMap<Member, StabilityAck>) -> BTreeMap<Member, StabilityAck> {
        let renamed = acks.into_values().map(|ack| {
            let dot = self.dot(ack.dot);
            let ack = StabilityAck { dot, vector: self.vector(ack.vector), ..ack };
            (Member::from(dot.actor), ack)
        });
        renamed.collect_btree()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renaming_is_stable_and_distinct_per_pair() {
        let actor = Actor { node: 3, short_incarnation: 9, run: 1 };
        let to = |target| Renaming::new(NamespaceId(1), NamespaceId(target)).actor(actor);
        assert_eq!(to(2), to(2));
        assert!(to(2) != actor && to(2) != to(3));
        assert_eq!((to(2).node, to(2).run), (actor.node, actor.run));
        // What the new names are is stored: a change would merge a copy twice.
        assert_eq!(to(2).short_incarnation, 2_142_211_205);
    }
}
