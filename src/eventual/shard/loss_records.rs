//! How a write batch stores cells and records losses.
//!
//! A version that was removed unseen stays in its cell until its loss is final; then the loss has a
//! record of its own. The digests count it once, wherever it is. Promises: the digests change as
//! the rows do. Relies on every change of a cell or a loss record being made here. Therefore a
//! removed-unseen version that is not live as well has no record, and a write to a cell with many
//! of them looks up few.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::rows::{self as own_rows, LossPointer};
use super::types::ReadError;
use super::write_batch::{WriteBatch, content_bytes, is_ranked};
use crate::limits::{LOST_VALUE_BYTES, REMOVED_UNSEEN_VALUE_BYTES};
use tetrarch_model::eventual::fate::losses;
use tetrarch_model::eventual::{Cell, Content, Dot, Field, Loss, LostRecord, drop_recorded, rows};
use tetrarch_runtime::CollectBTree;

/// Returns the losses of a cell, and the open removals that nothing in the cell outranks.
fn possible_losses(ranked: bool, cell: &Cell) -> impl Iterator<Item = Loss> + '_ {
    let open = cell.open_removals().filter(|_| cell.live.is_empty());
    losses(ranked, cell).chain(open.map(|loser| Loss { loser, by: loser, swept: false }))
}

impl WriteBatch {
    /// Replaces a cell, without the removed-unseen versions whose loss is recorded.
    pub(crate) fn put_cell(
        &mut self,
        location: (&Bytes, &Field),
        before: Option<&Bytes>,
        cell: Option<Cell>,
    ) -> Result<(), ReadError> {
        let old = before.map(Cell::decode).transpose()?;
        if let (Some(bytes), Some(old)) = (before, &old) {
            self.uncount_cell(location, bytes, old)?;
        }
        self.count_cell(location, old.as_ref(), cell, &BTreeSet::new())
    }

    /// Subtracts a cell from the digests before it is replaced.
    fn uncount_cell(
        &mut self,
        (key, field): (&Bytes, &Field),
        bytes: &Bytes,
        cell: &Cell,
    ) -> Result<(), ReadError> {
        let row_bytes = rows::cell_key(key, field).len() + bytes.len();
        self.delta.count_cell(false, row_bytes, (key, field), cell);
        self.count_records(true, (key, field), cell)
    }

    /// Stores a cell whose predecessor was subtracted. A removed-unseen version of the old cell
    /// that was not live as well is not recorded as such: the record would have replaced it. So
    /// only the others are looked up, and those in `since`, which were recorded meanwhile. While a
    /// member is away a cell may have many.
    fn count_cell(
        &mut self,
        (key, field): (&Bytes, &Field),
        old: Option<&Cell>,
        cell: Option<Cell>,
        since: &BTreeSet<Dot>,
    ) -> Result<(), ReadError> {
        let row = rows::cell_key(key, field);
        let ranked = is_ranked(self.shard_rows.data_type, field);
        let stood = |dot: &Dot| {
            old.is_some_and(|old| {
                old.removed_unseen.contains_key(dot) && !old.live.contains_key(dot)
            }) && !since.contains(dot)
        };
        let (mut swept, mut is_open) = (BTreeSet::new(), false);
        for loss in cell.iter().flat_map(|cell| possible_losses(ranked, cell)) {
            if loss.swept && stood(&loss.loser) {
                is_open = true;
                continue;
            }
            match self.find_loss(key, field, loss.loser)? {
                Some(LossPointer { swept_by: Some(_), .. }) => drop(swept.insert(loss.loser)),
                Some(_) => is_open |= loss.swept,
                None => is_open = true,
            }
        }
        let mut cell = drop_recorded(cell, |dot| swept.contains(&dot));
        if let Some(cell) = &mut cell {
            cell.drop_values(REMOVED_UNSEEN_VALUE_BYTES);
        }
        is_open |= cell.as_ref().is_some_and(has_open_reset);
        let was_open = old.is_some_and(|old| {
            possible_losses(ranked, old).next().is_some() || has_open_reset(old)
        });
        if is_open || was_open {
            self.put_row(own_rows::open_key(&row), is_open.then(Bytes::new));
        }
        let (none, location) = (BTreeMap::new(), (&key[..], field));
        let before = old.map_or(&none, |old| &old.removed_unseen);
        let after = cell.as_ref().map_or(&none, |cell| &cell.removed_unseen);
        self.delta.count_removed(location, before, after);
        if let Some(summaries) = &self.map_summaries {
            summaries.lock().update(location, old, cell.as_ref());
        }
        self.index_deadlines(key, old, cell.as_ref());
        let value = cell.as_ref().map(Cell::encode);
        if let (Some(cell), Some(bytes)) = (&cell, &value) {
            self.delta.count_cell(true, row.len() + bytes.len(), location, cell);
            self.count_records(false, (key, field), cell)?;
        }
        self.put_row(row, value);
        Ok(())
    }

    /// Counts a loss only once if it has both a removed-unseen version and a record. The record
    /// counts when the cell is subtracted, and no longer when the cell is added. Both exist only
    /// where the version is live as well. Also counts the open removals that have no record.
    fn count_records(
        &mut self,
        count: bool,
        (key, field): (&Bytes, &Field),
        cell: &Cell,
    ) -> Result<(), ReadError> {
        for dot in cell.open_removals() {
            if self.find_loss(key, field, dot)?.is_none() {
                self.delta.count_open_removal(!count);
            }
        }
        for dot in cell.live.keys().filter(|dot| cell.removed_unseen.contains_key(*dot)) {
            if let Some(LossPointer { swept_by, .. }) = self.find_loss(key, field, *dot)? {
                self.delta.count_loss(count, (key, field, *dot), swept_by);
            }
        }
        Ok(())
    }

    /// Records losses, and drops their removed-unseen versions.
    pub(crate) fn record_losses(&mut self, lost: &[LostRecord]) -> Result<(), ReadError> {
        for of_cell in lost.chunk_by(|a, b| a.key == b.key && a.field == b.field) {
            let Some(LostRecord { key, field, .. }) = of_cell.first() else { continue };
            let before = self.get(&rows::cell_key(key, field))?;
            let cell = before.as_ref().map(Cell::decode).transpose()?;
            if let (Some(before), Some(cell)) = (&before, &cell) {
                self.uncount_cell((key, field), before, cell)?;
            }
            for lost in of_cell {
                self.record_loss(lost)?;
            }
            if let Some(cell) = cell {
                let since = of_cell.iter().map(|lost| lost.dot).collect_btree();
                self.count_cell((key, field), Some(&cell), Some(cell.clone()), &since)?;
            }
        }
        Ok(())
    }

    /// Records a loss, unless it is on record. A record as removed unseen replaces one as
    /// outranked.
    fn record_loss(&mut self, lost: &LostRecord) -> Result<(), ReadError> {
        let LostRecord { key, field, dot, .. } = lost;
        // Rows of release 0.3.0 may record an open marker, which it had imported, as a loss.
        if lost.by == *dot {
            return Ok(());
        }
        let known = self.find_loss(key, field, *dot)?;
        if known.as_ref().is_some_and(|known| known.swept_by.is_some() || !lost.swept) {
            return Ok(());
        }
        let row = rows::lost_key(lost.hlc, *dot, field);
        let bytes = lost.content.as_ref().map_or(0, content_bytes);
        let mut lost = lost.clone();
        if known.is_some() {
            self.delta.count_loss(false, (key, field, *dot), None);
            lost.content = self
                .get(&row)?
                .as_ref()
                .map(LostRecord::decode)
                .transpose()?
                .and_then(|known| known.content);
        } else {
            self.delta.count_lost(key, field);
            self.head.totals.lost += 1;
            self.head.totals.lost_bytes += bytes;
            if row <= self.local_head.values_dropped_to {
                lost.content.take_if(|content| *content != Content::REMOVAL);
            } else {
                self.local_head.lost_bytes += bytes;
            }
        }
        let swept_by = lost.swept.then_some(lost.by);
        let at = LossPointer { swept_by, row: row.clone() };
        self.put_row(rows::lost_at_key(&lost.key, &lost.field, lost.dot), Some(at.encode()));
        self.delta.count_loss(true, (&lost.key, &lost.field, lost.dot), swept_by);
        self.put_row(row, Some(lost.encode()));
        self.drop_old_values()
    }

    /// Drops the oldest lost values while they have too many bytes.
    fn drop_old_values(&mut self) -> Result<(), ReadError> {
        while self.local_head.lost_bytes > LOST_VALUE_BYTES {
            let from =
                own_rows::after(&self.local_head.values_dropped_to).max(rows::all_lost().start);
            let oldest = self.scan(&(from..rows::all_lost().end), 1)?;
            let Some((row, bytes)) = oldest.into_iter().next() else { return Ok(()) };
            let mut lost = LostRecord::decode(&bytes)?;
            let value = lost.content.take_if(|content| *content != Content::REMOVAL);
            let freed = value.as_ref().map_or(0, content_bytes);
            self.local_head.lost_bytes = self.local_head.lost_bytes.saturating_sub(freed);
            let row = Bytes::copy_from_slice(&row);
            self.local_head.values_dropped_to = row.clone();
            self.put_row(row, Some(lost.encode()));
        }
        Ok(())
    }
}

/// Returns whether the record of a counter's reset may have to be removed or reissued.
fn has_open_reset(cell: &Cell) -> bool {
    cell.unused_resets().chain(cell.resets_to_reissue()).next().is_some()
}
