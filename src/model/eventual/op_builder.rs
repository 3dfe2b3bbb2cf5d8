//! Collects the changes of cells that make up one operation of an eventual namespace.
//!
//! An *operation* is one write, in the form in which it is replicated. It removes and puts *versions* in *cells*, each
//! of which is one value, set element or map field. A *dot* is the id of an operation, and a node's version vector
//! *covers* a dot if the node has that operation and all earlier ones of its origin.
//!
//! A version is removed as *seen* if the client knew it, and otherwise counts as a lost write. A *tracked* removal
//! leaves a *marker* (a tombstone), which is *open* until it is known whether a concurrent write has survived the
//! removal. The numbered rules are in `docs/internals/replication.md`.
//!
//! Promises: the operation removes only versions that its node's vector covers, or it is refused. It removes the open
//! markers of the cells that it changes, and leaves a marker for each removal, or for a counter the record of a reset.

use std::collections::{BTreeMap, BTreeSet};

use super::cell::{Cell, Content};
use super::cell_reader::CellReader;
use super::counter::CounterReset;
use super::dot::Dot;
use super::op::{CellChange, Field, FieldKind, OpKind, Put, Removed};
use super::removal::survivor;
use super::request::{DataType, KeyChange, KeyWrite, LocalError, OpOrigin, OpRejection};
use crate::eventual::limits::OP_CELLS_MAX;
use tetrarch_runtime::planted::{self, Bug};

/// An operation under construction.
pub(super) struct OpBuilder<'a> {
    pub(super) origin: OpOrigin<'a>,
    pub(super) write: &'a KeyWrite,
    /// At most one more than [`OP_CELLS_MAX`]. `CellChange::field` is filled in only by `finish`, or each path would be
    /// in memory twice.
    pub(super) changes: BTreeMap<Field, CellChange>,
    /// Fields with versions that should be removed, but that the vector does not cover yet.
    pub(super) incomplete: BTreeSet<Field>,
    /// The open markers of cells, which the operation removes if it changes the cell.
    markers: BTreeMap<Field, Vec<Removed>>,
    /// The cells in which it removes versions that content of another kind hides from reads. The client has not asked
    /// for these removals, so they are not tracked.
    pub(super) untracked: BTreeSet<Field>,
    /// The records for the counters that it removes.
    resets: BTreeMap<Field, CounterReset>,
}

impl<'a> OpBuilder<'a> {
    pub(super) fn new(origin: OpOrigin<'a>, write: &'a KeyWrite) -> Self {
        Self {
            origin,
            write,
            changes: BTreeMap::new(),
            incomplete: BTreeSet::new(),
            markers: BTreeMap::new(),
            untracked: BTreeSet::new(),
            resets: BTreeMap::new(),
        }
    }

    /// Rejects the operation, or drops its empty changes.
    fn check(&mut self) -> Result<(), OpRejection> {
        if self.changes.len() > OP_CELLS_MAX {
            return Err(OpRejection::TooMany { limit: OP_CELLS_MAX });
        }
        // A new version ranks above those that stay beside it, or is their sibling.
        let is_put = |field| self.changes.get(field).is_some_and(|change| change.put.is_some());
        if !self.incomplete.iter().all(is_put) {
            return Err(OpRejection::Incomplete);
        }
        self.changes.retain(|_, change| change.put.is_some() || !change.removes.is_empty());
        Ok(())
    }

    /// Notes the open markers of a cell that is about to be changed.
    fn note_markers(&mut self, field: &Field, cell: &Cell, seen: bool) {
        let known = cell.open_removals().filter(|dot| self.origin.vector.covers(*dot));
        let markers: Vec<Removed> = known.map(|dot| Removed { dot, seen }).collect();
        if !markers.is_empty() {
            self.markers.insert(field.clone(), markers);
        }
    }

    /// Removes the open markers of the changed cells, and tracks the operation's own removals (rule R9).
    fn track_removals<V: CellReader>(&mut self, ty: DataType, view: &V) -> Result<(), V::Error> {
        let (key, is_delete) = (&self.write.key, self.write.change == KeyChange::Delete);
        if self.changes.is_empty() && !is_delete {
            return Ok(());
        }
        let whole = match ty {
            DataType::Lww | DataType::Mv => Field::default(),
            DataType::Counter => Field { path: Vec::new(), kind: FieldKind::Counter },
            DataType::Set | DataType::Map => Field::whole_key(),
        };
        let mut tracked: Vec<Field> = Vec::new();
        if self.origin.tracks_removals && is_delete {
            tracked.push(whole.clone());
        } else if self.origin.tracks_removals {
            let removals = self.changes.iter().filter(|(_, change)| change.put.is_none());
            tracked.extend(removals.map(|(field, _)| field.clone()));
        }
        let has_many_cells = whole == Field::whole_key();
        if (has_many_cells || is_delete)
            && let Some(cell) = view.cell(key, &whole)?
            && cell.open_removals().any(|dot| self.origin.vector.covers(dot))
        {
            // While the node catches up by copying rows, a version that has survived the removal may be gone already,
            // although the operation that removed it has not arrived.
            let is_unsure = has_many_cells && self.origin.is_syncing;
            let seen = !is_unsure && survivor(view, (key, &whole), &cell)?.is_none();
            self.note_markers(&whole, &cell, seen);
            self.changes.entry(whole).or_default();
        }
        for (field, mut markers) in std::mem::take(&mut self.markers) {
            if let Some(change) = self.changes.get_mut(&field) {
                markers.retain(|marker| change.removes.iter().all(|named| named.dot != marker.dot));
                change.removes.extend(markers);
            }
        }
        tracked.retain(|field| !self.resets.contains_key(field) && !self.untracked.contains(field));
        for field in tracked {
            self.changes.entry(field).or_default().removes.push(Removed::TRACKED);
        }
        Ok(())
    }

    /// Returns the operation, or rejects it.
    pub(super) fn finish<V: CellReader>(
        mut self,
        ty: DataType,
        view: &V,
    ) -> Result<OpKind, LocalError<V::Error>> {
        self.check()?;
        self.track_removals(ty, view).map_err(LocalError::View)?;
        for (field, reset) in self.resets {
            if let Some(change) = self.changes.get_mut(&field) {
                change.put =
                    Some(Put { content: Content::Reset(reset), lineage: 0, write_count: 0 });
            }
        }
        let with_field = |(field, change)| CellChange { field, ..change };
        Ok(OpKind::Write {
            key: self.write.key.clone(),
            changes: self.changes.into_iter().map(with_field).collect(),
            idempotency_key: self.write.idempotency_key,
        })
    }

    /// Drops the changes from a field on.
    pub(super) fn end_before(&mut self, field: &Field) {
        self.changes.split_off(field);
        self.incomplete.split_off(field);
    }

    pub(super) fn change(&mut self, field: &Field) -> &mut CellChange {
        if self.changes.len() > OP_CELLS_MAX && !self.changes.contains_key(field) {
            // The operation will be rejected; it must not grow until then.
            self.changes.pop_last();
        }
        self.changes.entry(field.clone()).or_default()
    }

    /// Removes all versions of a cell. If one of them may not be removed yet, and nothing is put in their
    /// place, the write fails.
    pub(super) fn remove(&mut self, field: &Field, cell: &Cell, seen: impl Fn(Dot) -> bool) {
        if cell.live.keys().any(|dot| !self.origin.vector.covers(*dot)) {
            self.incomplete.insert(field.clone());
        }
        self.clear(field, cell, seen);
        if field.kind == FieldKind::Counter && self.origin.records_resets && cell.has_content() {
            self.record_reset(field, cell);
        }
    }

    /// Replaces the records of a counter's resets by that of this one.
    fn record_reset(&mut self, field: &Field, cell: &Cell) {
        let vector = self.origin.vector;
        let removes = &mut self.change(field).removes;
        for (dot, _) in cell.resets().filter(|(dot, _)| vector.covers(*dot)) {
            let earlier = Removed { dot, seen: true };
            if !removes.contains(&earlier) {
                removes.push(earlier);
            }
        }
        if !removes.is_empty() {
            self.resets.insert(field.clone(), cell.next_reset(vector));
        }
    }

    /// Makes concurrent additions count from an integer, if the operation resets this counter.
    pub(super) fn set_base(&mut self, counter: &Field, base: i64) {
        if let Some(reset) = self.resets.get_mut(counter) {
            reset.base = Some(base);
        }
    }

    /// Removes the versions of a cell that may be removed. Repeating it makes no difference.
    pub(super) fn clear(&mut self, field: &Field, cell: &Cell, seen: impl Fn(Dot) -> bool) {
        self.note_markers(field, cell, cell.live.is_empty());
        let removes: Vec<Removed> = cell
            .live
            .keys()
            .filter(|dot| self.origin.vector.covers(**dot))
            .map(|dot| Removed { dot: *dot, seen: seen(*dot) })
            .collect();
        if !removes.is_empty() {
            self.change(field).removes = removes;
        }
    }

    /// Counts versions as seen that the client knows although they were removed unseen meanwhile.
    pub(super) fn clear_checkpoints(
        &mut self,
        field: &Field,
        cell: &Cell,
        seen: impl Fn(Dot) -> bool,
    ) {
        let swept = cell.removed_unseen.keys().filter(|dot| !cell.live.contains_key(*dot));
        let known = swept.filter(|dot| self.origin.vector.covers(**dot) && seen(**dot));
        let removes: Vec<Removed> = known.map(|dot| Removed { dot: *dot, seen: true }).collect();
        if !removes.is_empty() {
            self.change(field).removes.extend(removes);
        }
    }

    /// Puts a content whose history consists of the versions that were seen.
    pub(super) fn put(&mut self, field: &Field, cell: Option<&Cell>, content: Content) {
        let is_value = content.is_value();
        let actor = self.origin.actor;
        if let Some(cell) = cell {
            self.note_markers(field, cell, cell.live.is_empty());
        }
        let change = self.change(field);
        let lineage = |removed: &Removed| {
            let swept = || cell?.removed_unseen.get(&removed.dot).map(|mark| &mark.version);
            cell?.live.get(&removed.dot).or_else(swept).map(|version| version.ancestor_writes)
        };
        let under = change.removes.iter().filter(|removed| removed.seen).filter_map(lineage).max();
        let before = cell.and_then(|cell| cell.writes.get(&actor)).copied().unwrap_or(0);
        change.put = Some(Put {
            content,
            lineage: under.unwrap_or(0) + 1,
            write_count: if is_value { before + 1 } else { 0 },
        });
    }

    /// Adds to a counter.
    pub(super) fn add(
        &mut self,
        field: &Field,
        cell: Option<&Cell>,
        by: i64,
    ) -> Result<(), OpRejection> {
        let actor = self.origin.actor;
        let mut total = 0_i64;
        let mut series = None;
        for (dot, version) in cell.iter().flat_map(|cell| &cell.live) {
            if let (true, Content::Counter(known)) = (dot.actor == actor, &version.content) {
                total = total.checked_add(*known).ok_or(OpRejection::Overflow)?;
                series = Some(version.continued_series(*dot));
                self.change(field).removes.push(Removed { dot: *dot, seen: true });
            }
        }
        if let Some(cell) = cell.filter(|_| series.is_none()) {
            self.follow_unseen_removals(field, cell);
        }
        let total = if planted::active(Bug::EventualTotalLost) { 0 } else { total };
        let total = total.checked_add(by).ok_or(OpRejection::Overflow)?;
        self.put(field, cell, Content::Counter(total));
        let is_keyed = self.write.idempotency_key.is_some();
        if self.origin.records_resets
            && let Some(put) = &mut self.change(field).put
        {
            put.lineage = series.unwrap_or(put.lineage);
            put.write_count = if is_keyed { by.cast_unsigned() } else { 0 };
        }
        Ok(())
    }

    /// Orders an addition after the operation that has removed this node's last subtotal unseen. Other replicas wait
    /// for an operation that `removes` names. If the addition arrived first, it would replace that subtotal before its
    /// loss is noted.
    fn follow_unseen_removals(&mut self, field: &Field, cell: &Cell) {
        for (dot, mark) in &cell.removed_unseen {
            let is_own_subtotal = dot.actor == self.origin.actor
                && matches!(mark.version.content, Content::Counter(_));
            // An open marker is named anyway.
            let has_marker = cell.open_removals().any(|open| open == mark.by);
            if is_own_subtotal && !has_marker && self.origin.vector.covers(mark.by) {
                self.change(field).removes.push(Removed { dot: mark.by, seen: false });
            }
        }
    }

    /// Adds an element, or marks that an object exists.
    pub(super) fn present(&mut self, field: &Field, cell: Option<&Cell>) {
        if let Some(cell) = cell {
            self.clear(field, cell, |_| true);
        }
        self.put(field, cell, Content::Element);
    }

    /// Returns whether the operation puts anything.
    pub(super) fn puts(&self) -> bool {
        self.changes.values().any(|change| change.put.is_some())
    }

    pub(super) fn fits(&self, what: &'static str, bytes: usize) -> Result<(), OpRejection> {
        let limit = self.write.value_bytes_max;
        let fits = u64::try_from(bytes).is_ok_and(|bytes| bytes <= limit);
        if fits { Ok(()) } else { Err(OpRejection::TooLarge { what, limit }) }
    }
}
