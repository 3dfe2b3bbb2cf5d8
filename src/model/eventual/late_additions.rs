//! Decides whether an addition that includes deleted ones can still arrive, from whichever cluster or export file.
//!
//! An addition carries the whole subtotal of its *actor*, one run of a node. The *record* of a counter's reset lets
//! reads subtract what was deleted; see [`counter`](super::counter). A *stability ack* is an operation in which a node
//! says what it has received. Imports carry the acks of other clusters along.
//!
//! Promises: a record counts as needless only on the word of the data directories whose additions it names, never by
//! its age or size. A directory that has gone back to a copy can break that word, which is detected at an import.

use std::collections::BTreeMap;

use super::cell::{Cell, Content};
use super::counter::{CounterReset, series_start};
use super::dot::{Actor, Dot};
use super::fate::{Member, StabilityAck};
use super::identity::is_seed;
use super::record::Head;

impl CounterReset {
    /// Returns whether this replica has all additions that are concurrent with the reset `own` and need its record.
    pub(super) fn is_confirmed(&self, own: Dot, head: &Head) -> bool {
        let has_confirmed = |actor: Actor| {
            let ack = head.stability_acks.get(&actor.into());
            let is_complete = |ack: &StabilityAck| head.vector.of(actor) >= ack.vector.of(actor);
            // A mode switch makes all its writes before those of clients.
            is_seed(actor) || ack.is_some_and(|ack| ack.vector.covers(own) && is_complete(ack))
        };
        match self.base {
            // The first addition of any actor counts from a base too.
            Some(_) => head.vector.0.keys().copied().all(has_confirmed),
            None => self.subtotals.iter().all(|(seen, _)| has_confirmed(seen.actor)),
        }
    }
}

/// An addition that its own data directory has forgotten, because it went back to a copy from the middle of the series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForgottenAddition {
    /// The first addition that its subtotal includes.
    first: Dot,
}

impl ForgottenAddition {
    /// Returns the version with this dot as such an addition, if a later run has acknowledged only the start of its
    /// series.
    pub fn detect(
        dot: Dot,
        content: &Content,
        ancestor_writes: u64,
        stability_acks: &BTreeMap<Member, StabilityAck>,
    ) -> Option<Self> {
        let Content::Counter(_) = content else { return None };
        let ack = stability_acks.get(&dot.actor.into())?;
        let first = Dot { counter: series_start(dot, ancestor_writes), ..dot };
        let is_forgotten =
            ack.dot.actor != dot.actor && ack.vector.covers(first) && !ack.vector.covers(dot);
        is_forgotten.then_some(Self { first })
    }

    /// Returns whether it includes additions that were deleted from a cell. The record of that reset is no help: it may
    /// be gone, or another node may be removing it.
    pub fn includes_deleted(self, cell: &Cell) -> bool {
        !cell.live.keys().any(|live| live.actor == self.first.actor && *live >= self.first)
    }
}
