//! Counters of eventual namespaces (a CRDT), and resets that remove exactly the additions that they have seen.
//!
//! An *actor* is a node as the origin of writes. A *dot* is the id of a write: its actor and a sequence number. A
//! *cell* stores one counter, as the *versions* that writes have left in it. See rule R11 in
//! `docs/internals/replication.md`.
//!
//! A counter has one live version for each actor, with the *subtotal* of all that this actor has added in an unbroken
//! *series*. A reset removes the versions that it knows. But an actor that has not received the reset continues its series,
//! and that version includes the removed additions again. So a reset leaves a record of the subtotals that it has seen,
//! and a read subtracts them from the versions that continue them. This is an observed-reset counter.
//!
//! The record is stored in `Cell::removed_unseen`, not among the live versions, so a key with only a record does not
//! exist. It stays until the next reset takes it over, or until no version needs it and [none that would can
//! arrive](super::late_additions).
//!
//! Promises: the value depends on the cell alone. A version that does not say where its series began is never reduced,
//! so the operations of releases up to 0.5.0 keep their meaning.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::cell::{Cell, Content, Version};
use super::dot::{Actor, Dot, Vector};
use super::op::CellChange;

/// Marks an `ancestor_writes` that says where a series began: it is then this offset plus the sequence number of the
/// series' first dot. Every release stores that field unchanged, and none reads it for a counter.
const SERIES_OFFSET: u64 = 1 << 48;

/// Returns the sequence number of the first addition that a version includes. `own` is the dot of the version.
pub(super) fn series_start(own: Dot, ancestor_writes: u64) -> u64 {
    ancestor_writes.checked_sub(SERIES_OFFSET).unwrap_or(own.counter)
}

/// The record of a reset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CounterReset {
    /// For each actor, the last addition that was seen and the subtotal with it.
    pub subtotals: Vec<(Dot, i64)>,
    /// The integer that the same operation has put in the counter's place. Concurrent additions count from it.
    pub base: Option<i64>,
    /// Whether it replaces an equal record that an addition has needed; see [`Cell::resets_to_reissue`].
    pub is_reissued: bool,
}

impl Content {
    /// Returns the record, if it is that of a reset.
    pub const fn reset(&self) -> Option<&CounterReset> {
        match self {
            Self::Reset(reset) => Some(reset),
            _ => None,
        }
    }
}

impl CellChange {
    /// Returns whether the change adds a live version. The record of a reset is not one.
    pub fn adds_version(&self) -> bool {
        self.put.as_ref().is_some_and(|put| put.content.reset().is_none())
    }
}

impl Version {
    const fn subtotal(&self) -> Option<i64> {
        match self.content {
            Content::Counter(subtotal) => Some(subtotal),
            _ => None,
        }
    }

    /// Returns the `ancestor_writes` of the next version of its series.
    pub(super) fn continued_series(&self, own: Dot) -> u64 {
        SERIES_OFFSET + series_start(own, self.ancestor_writes)
    }

    /// Returns whether this version, which has the dot `own`, includes an earlier addition.
    fn includes(&self, own: Dot, earlier: Dot) -> bool {
        earlier.actor == own.actor
            && (series_start(own, self.ancestor_writes)..own.counter).contains(&earlier.counter)
    }
}

impl Cell {
    /// Returns the records of resets, with the dots of their operations.
    pub fn resets(&self) -> impl Iterator<Item = (Dot, &CounterReset)> {
        let marks = self.removed_unseen.iter();
        marks.filter_map(|(dot, mark)| Some((*dot, mark.version.content.reset()?)))
    }

    /// Returns the records that do not change the value now.
    pub fn unused_resets(&self) -> impl Iterator<Item = (Dot, &CounterReset)> {
        self.resets().filter(|(_, reset)| !self.live.iter().any(|live| reset.changes(live)))
    }

    /// Returns the records that affect the value now.
    pub fn used_resets(&self) -> impl Iterator<Item = (Dot, &CounterReset)> {
        self.resets().filter(|(_, reset)| self.live.iter().any(|live| reset.changes(live)))
    }

    /// Returns the value of a counter; `None` if it has no live version.
    pub fn sum(&self) -> Option<i128> {
        if self.live.is_empty() {
            return None;
        }
        let added: i128 = self.live.iter().map(|live| self.added_since_reset(live)).sum();
        let base = self.base().map_or(0, |(_, base)| base);
        Some(i128::from(base) + added)
    }

    /// Returns whether the value includes an addition that this replica has applied: no reset has seen it.
    pub(super) fn counts(&self, addition: Dot) -> bool {
        let mut live = self.live.iter();
        let series =
            live.find(|(dot, version)| **dot == addition || version.includes(**dot, addition));
        series.is_some_and(|(dot, version)| {
            let mut all_seen = self.resets().flat_map(|(_, reset)| reset.seen());
            !all_seen.any(|seen| seen >= addition && version.includes(*dot, seen))
        })
    }

    /// Returns the part of a live subtotal that no reset has seen.
    fn added_since_reset(&self, (dot, version): (&Dot, &Version)) -> i128 {
        let all_seen = self.resets().flat_map(|(_, reset)| &reset.subtotals);
        let last_seen = all_seen.filter(|(seen, _)| version.includes(*dot, *seen)).max();
        let removed = last_seen.map_or(0, |(_, subtotal)| *subtotal);
        i128::from(version.subtotal().unwrap_or(0)) - i128::from(removed)
    }

    /// Returns the latest write that has replaced the counter by an integer, and that integer.
    pub(super) fn base(&self) -> Option<(Dot, i64)> {
        let with_base = self.removed_unseen.iter().filter_map(|(dot, mark)| {
            let base = mark.version.content.reset()?.base?;
            Some((mark.version.hlc, *dot, base))
        });
        with_base.max().map(|(_, dot, base)| (dot, base))
    }

    /// Returns whether a removal of the cell can change what reads return, now or after a concurrent addition.
    pub(super) fn has_content(&self) -> bool {
        !self.live.is_empty() || self.base().is_some()
    }

    /// Returns the record of a reset at a node with this vector. It takes over the records that the vector covers.
    pub(super) fn next_reset(&self, vector: &Vector) -> CounterReset {
        let known = self.resets().filter(|(dot, _)| vector.covers(*dot));
        let earlier = known.flat_map(|(_, reset)| reset.subtotals.iter().copied());
        let live = self.live.iter().filter_map(|(dot, version)| Some((*dot, version.subtotal()?)));
        let mut last: BTreeMap<Actor, (Dot, i64)> = BTreeMap::new();
        for seen in earlier.chain(live) {
            let kept = last.entry(seen.0.actor).or_insert(seen);
            *kept = seen.max(*kept);
        }
        CounterReset { subtotals: last.into_values().collect(), base: None, is_reissued: false }
    }
}

impl CounterReset {
    /// Returns the last addition of each actor that the reset has seen.
    pub(super) fn seen(&self) -> impl Iterator<Item = Dot> {
        self.subtotals.iter().map(|(dot, _)| *dot)
    }

    /// Returns whether the record changes what a live version counts.
    fn changes(&self, live: (&Dot, &Version)) -> bool {
        self.base.is_some() || self.reduces(live)
    }

    /// Returns whether a live version includes additions that the reset has seen.
    fn reduces(&self, (dot, version): (&Dot, &Version)) -> bool {
        self.seen().any(|seen| version.includes(*dot, seen))
    }
}
