//! Finds the removals that lose against a concurrent write (rule R9).
//!
//! A removal takes away only the versions that its node knows, so a concurrent write stays. It has no
//! version of its own that could be recorded as lost. So a *tracked* removal leaves a marker among the
//! cell's removed-unseen versions, which reads ignore. The marker is *open* while it names itself as
//! its remover. It then counts like a version that ranks below all others:
//!
//! * The next write to the cell removes it: as seen if the cell held nothing, otherwise as unseen.
//! * While the cell has a live version, the removal is outranked, and so lost.
//! * When every member has acknowledged the removal, all concurrent writes have arrived. If none of them
//!   is live, one member removes the marker as seen, by an operation. No tombstone stays.
//!
//! The deletion of a whole set or map has one marker, in the cell [`Field::whole_key`], for which all cells
//! of the key count as one.
//!
//! Promises: markers change no value that a read returns.

use super::cell::{Cell, Content, RemovedUnseen, Version};
use super::cell_reader::CellReader;
use super::dot::{Actor, Dot, Hlc, Vector};
use super::fate::{Loss, Member, Members};
use super::op::{CellChange, Field, FieldKind, Removed};
use super::record::Head;
use super::rows::key_cells;

impl Content {
    /// The content of a removal's marker, and of its record as lost. A lost element is recorded without
    /// content, so that this is unambiguous there.
    pub const REMOVAL: Self = Self::Element;
}

impl Removed {
    /// The entry that makes a change a tracked removal. Every vector covers its dot, and no version has it.
    pub const TRACKED: Self = Self {
        dot: Dot { actor: Actor { node: 0, short_incarnation: 0, run: 0 }, counter: 0 },
        seen: true,
    };
}

impl CellChange {
    /// Returns whether the change is a removal that leaves a marker.
    pub fn is_tracked(&self) -> bool {
        self.removes.last().is_some_and(|removed| removed.dot.counter == 0)
    }
}

impl Field {
    /// Returns the cell that has the marker of the deletion of a whole set or map.
    pub const fn whole_key() -> Self {
        Self { path: Vec::new(), kind: FieldKind::Exists }
    }
}

impl RemovedUnseen {
    /// Returns the open marker of a removal.
    pub(super) const fn marker(dot: Dot, hlc: Hlc) -> Self {
        Self { by: dot, version: Version { hlc, ancestor_writes: 0, content: Content::REMOVAL } }
    }

    /// Returns whether this is the marker of a removal, open or not.
    pub(super) fn is_marker(&self) -> bool {
        self.version.is_marker()
    }
}

impl Version {
    /// Returns whether this is the marker of a removal. An element has the same content, but a history.
    pub fn is_marker(&self) -> bool {
        self.content == Content::REMOVAL && self.ancestor_writes == 0
    }
}

impl Cell {
    /// Returns the removals whose markers are open.
    pub fn open_removals(&self) -> impl Iterator<Item = Dot> + '_ {
        let open = self.removed_unseen.iter().filter(|(dot, mark)| mark.by == **dot);
        open.filter(|(_, mark)| mark.is_marker()).map(|(dot, _)| *dot)
    }
}

/// Returns the write that outranks the open removals of a cell, if there is one.
///
/// # Errors
///
/// When the cells cannot be read.
pub fn survivor<V: CellReader>(
    view: &V,
    (key, field): (&[u8], &Field),
    cell: &Cell,
) -> Result<Option<Dot>, V::Error> {
    if !cell.live.is_empty() || *field != Field::whole_key() {
        return Ok(cell.winner().map(|(dot, _)| dot));
    }
    let mut latest = None;
    view.visit_cells(key, key_cells(key), |_, cell| {
        latest = latest.max(cell.winner().map(|(dot, version)| (version.hlc, dot)));
        true
    })?;
    Ok(latest.map(|(_, dot)| dot))
}

/// The open removals of a cell whose fate can no longer change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StableRemovals {
    /// Those that have lost against a write to another cell of the key.
    pub lost: Vec<Loss>,
    /// The change with which this member removes the markers of those that have held, and unused records of resets.
    /// It may also reissue a used record.
    pub held: Option<CellChange>,
}

/// Decides the open removals of a cell without live versions; [`stable_losses`](super::stable_losses) has
/// those of other cells. A marker, and the [reissue](Cell::resets_to_reissue) of a reset's record, is left to the member that
/// made it, or else to the first member. The cells of the key must be of one moment, which they are not during a state
/// sync.
///
/// Any member removes the needless record of a reset: an import of rows can leave it at a single replica.
///
/// # Errors
///
/// When the cells cannot be read.
pub fn stable_removals<V: CellReader>(
    view: &V,
    (key, field): (&[u8], &Field),
    cell: &Cell,
    stable: &Vector,
    (me, members): (Member, &Members),
    head: &Head,
) -> Result<StableRemovals, V::Error> {
    let mut found = StableRemovals::default();
    let mut held = Vec::new();
    let open: Vec<Dot> = cell.open_removals().filter(|dot| stable.covers(*dot)).collect();
    if !open.is_empty() && cell.live.is_empty() {
        match survivor(view, (key, field), cell)? {
            Some(by) if stable.covers(by) => {
                found.lost.extend(open.into_iter().map(|loser| Loss { loser, by, swept: false }));
            }
            Some(_) => {}
            None => held = open,
        }
    }
    let is_mine =
        |dot: &Dot| members.all.get(&dot.actor.into()).or(members.all.first()) == Some(&me);
    held.retain(is_mine);
    // A record may be unused because of another reset, which a replica must then have first.
    if cell.resets().all(|(dot, _)| stable.covers(dot)) {
        let needless = cell.unused_resets().filter(|(dot, reset)| reset.is_confirmed(*dot, head));
        held.extend(needless.map(|(dot, _)| dot));
    }
    let used = cell.resets_to_reissue().find(|(dot, _)| is_mine(dot) && head.vector.covers(*dot));
    held.extend(used.map(|(dot, _)| dot));
    let put = used.map(|(_, reset)| reset.reissued());
    let removes: Vec<Removed> = held.into_iter().map(|dot| Removed { dot, seen: true }).collect();
    found.held = (!removes.is_empty()).then(|| CellChange { field: field.clone(), removes, put });
    Ok(found)
}
