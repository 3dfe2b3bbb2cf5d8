//! Merges the cells of two replicas: the effect of a state sync on one cell.
//!
//! When the log no longer reaches back far enough, replicas exchange cells instead of operations. A
//! cell together with its owner's vector tells what happened to every dot: it is live, it was
//! removed unseen, or it is gone, which means covered by the vector and neither of the two. A dot
//! that is gone is either superseded, or finally lost and recorded.
//!
//! Promises: the live versions merge commutatively, associatively and idempotently. A sync may be
//! interrupted anywhere, as long as the reader's vector joins the source's only after the last cell
//! (rule R1). Until then the reader holds dots above its own vector. They are treated like any
//! other, except that its own writes do not remove them (rule R3).
//!
//! Relies on its caller for three conditions, which the model in `tests/model` has shown to be
//! necessary:
//!
//! * While a sync runs, no operation that the source's vector covers is applied from a stream (rule
//!   R7): its effect comes with the state. An operation that arrived after its key was merged, or
//!   was skipped as equal, would bring back for ever what the source knows to be removed. The
//!   node's own writes continue, as do operations that the source does not have. So an operation
//!   may be held back while later ones of the same log are not: each is applied only when all that
//!   it removes is covered.
//! * The source's vector is read before its first cell; it need not be pinned otherwise.
//! * Buckets are skipped only if both digests are equal, that of live versions and that of lost
//!   writes.
//!
//! The caller also copies the source's records of lost writes along with the cells, and calls
//! [`drop_recorded`]: a source that has recorded a removed version as finally lost no longer keeps
//! it in the cell.

use super::cell::{Cell, Content, RemovedUnseen};
use super::dot::{Dot, Vector};
use tetrarch_runtime::planted::{self, Bug};

/// Returns the reader's cell, which has applied `mine_to`, merged with the source's, which has
/// applied `theirs_to`. `None` stands for an empty cell.
pub fn merge_cell(
    mine: Option<Cell>,
    mine_to: &Vector,
    theirs: Option<Cell>,
    theirs_to: &Vector,
) -> Option<Cell> {
    let (mine, theirs) = (mine.unwrap_or_default(), theirs.unwrap_or_default());
    let mut merged = Cell { writes: mine.writes.clone(), ..Cell::default() };
    // Keep the reader's versions that the source has too, or does not know.
    for (dot, version) in &mine.live {
        if theirs.live.contains_key(dot) || !theirs_to.covers(*dot) {
            merged.live.insert(*dot, version.clone());
        }
    }
    for (dot, mark) in &mine.removed_unseen {
        let known = theirs.removed_unseen.contains_key(dot) || theirs.live.contains_key(dot);
        if known || !theirs_to.covers(*dot) {
            merged.removed_unseen.insert(*dot, mark.clone());
        }
    }
    // Add the source's versions that are new to the reader. A version that the reader knows and no
    // longer has was removed here, and stays removed. But if a version that is live here was
    // removed unseen at the source, the source's entry is taken.
    for (dot, version) in theirs.live {
        if !mine_to.covers(dot) || planted::active(Bug::EventualSyncUnion) {
            merged.live.insert(dot, version);
        }
    }
    for (dot, mark) in theirs.removed_unseen {
        let known = mine.removed_unseen.contains_key(&dot);
        if known || !mine_to.covers(dot) || mine.live.contains_key(&dot) {
            keep_removed(&mut merged, dot, mark);
        }
    }
    for (actor, count) in theirs.writes {
        let known = merged.writes.entry(actor).or_default();
        *known = (*known).max(count);
    }
    newest_totals(&mut merged);
    merged.present()
}

/// Removes the entries of `removed_unseen` that are recorded as lost.
pub fn drop_recorded(cell: Option<Cell>, is_recorded: impl Fn(Dot) -> bool) -> Option<Cell> {
    let mut cell = cell?;
    cell.removed_unseen.retain(|dot, _| !is_recorded(*dot));
    cell.present()
}

/// Records that a version was removed unseen. If two operations removed it, the lower dot is kept,
/// whichever arrived first.
pub(super) fn keep_removed(cell: &mut Cell, dot: Dot, mark: RemovedUnseen) {
    match cell.removed_unseen.get_mut(&dot) {
        // Both entries hold the same version, but one may have dropped its value.
        Some(known) => known.by = first_remover(dot, known.by, mark.by),
        None => drop(cell.removed_unseen.insert(dot, mark)),
    }
}

/// Returns the lower of two operations that removed `dot`. An open marker names itself instead of one.
pub(super) fn first_remover(dot: Dot, one: Dot, other: Dot) -> Dot {
    [one, other].into_iter().filter(|by| *by != dot).min().unwrap_or(dot)
}

/// Keeps only the newest running total of each actor. An interrupted sync, or a stream after it,
/// may bring an older one as well, which must not be added.
pub(super) fn newest_totals(cell: &mut Cell) {
    let totals = |(dot, version): (&Dot, &super::Version)| {
        matches!(version.content, Content::Counter(_)).then_some(*dot)
    };
    let mut newest: Option<Dot> = None;
    let mut older = Vec::new();
    for dot in cell.live.iter().filter_map(totals) {
        // In the order of dots those of one actor are adjacent, the newest last.
        older.extend(newest.filter(|before| before.actor == dot.actor));
        newest = Some(dot);
    }
    for dot in older {
        cell.live.remove(&dot);
    }
}
