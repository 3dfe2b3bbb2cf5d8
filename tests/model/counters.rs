//! The exact values of the counters of a history: the sum of the additions that no deletion has seen.
//!
//! It uses only what each client's node knew. Release 0.5.0 promises less: a deletion by that release, or one beside its
//! additions, can bring back a subtotal. Such a counter has no exact value.

use std::collections::BTreeMap;

use bytes::Bytes;
use tetrarch::model::eventual::{CellChange, DataType, Dot, OpKind, Vector};

use super::history::World;
use super::writes::type_of;

/// The writes of clients to one counter.
#[derive(Default)]
pub struct Writes {
    pub additions: Vec<(Dot, i64)>,
    /// For each deletion, the vector of its node.
    pub deletions: Vec<Vector>,
    has_released_deletion: bool,
}

/// Returns the exact values; `None` for a counter that does not exist.
pub fn exact_values(world: &World, known: &Vector) -> BTreeMap<Bytes, Option<i64>> {
    let mut counters: BTreeMap<Bytes, Writes> = BTreeMap::new();
    for (dot, knew) in world.knew.iter().filter(|(dot, _)| known.covers(**dot)) {
        let OpKind::Write { key, changes, .. } = &world.ops[dot].kind else { continue };
        if type_of(key) != DataType::Counter {
            continue;
        }
        let writes = counters.entry(key.clone()).or_default();
        if let Some(by) = world.added.get(dot) {
            writes.additions.push((*dot, *by));
        } else {
            writes.deletions.push(knew.clone());
            writes.has_released_deletion |=
                changes.iter().any(|change| lacks_record(world, change));
        }
    }
    let values = counters.into_iter().filter(|(_, writes)| writes.is_exact(world));
    values.map(|(key, writes)| (key, writes.value())).collect()
}

/// Returns whether a change removes an addition, and leaves no record of that.
fn lacks_record(world: &World, change: &CellChange) -> bool {
    let mut removed = change.removes.iter();
    change.put.is_none() && removed.any(|removed| world.added.contains_key(&removed.dot))
}

impl Writes {
    fn is_exact(&self, world: &World) -> bool {
        let mut released = self.additions.iter().filter(|(dot, _)| world.released.contains(dot));
        let is_seen_by_all = |dot: Dot| self.deletions.iter().all(|knew| knew.covers(dot));
        !self.has_released_deletion && released.all(|(dot, _)| is_seen_by_all(*dot))
    }

    /// Returns the sum of the additions that no deletion has seen; `None` if there are none.
    pub fn value(&self) -> Option<i64> {
        let is_seen = |dot: Dot| self.deletions.iter().any(|knew| knew.covers(dot));
        let unseen = self.additions.iter().filter(|(dot, _)| !is_seen(*dot));
        unseen.map(|(_, by)| *by).reduce(|sum, by| sum + by)
    }
}
