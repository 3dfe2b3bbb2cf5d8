//! Opens a shard whose checkpoint lacks ranges of rows.
//!
//! Promises: a counter, a set or a document is whole or absent, since a part of one would be a value
//! that it never had. A register in a lost range has a value only if the log has written it. Records of
//! lost writes and of idempotency keys are removed altogether if some of them, or their counts, are lost.
//! Relies on its caller to [fill](OfflineShard::fill) the lost ranges before a merge, which would take
//! their cells for removed ones.

use std::ops::Range;

use bytes::Bytes;

use super::OfflineShard;
use crate::limits::{SHARD_SCAN_ROWS, SNAPSHOT_PAGE_BYTES};
use crate::shard::open::{RecordAssembler, ShardLog, replay};
use crate::shard::row_page::{PageBounds, RowSource};
use crate::shard::rows::{self as own_rows, DUPLICATE_COUNT_KEY};
use crate::shard::types::{LogStart, ReadError};
use crate::shard::write_batch::{ShardRows, WriteBatch, decode_cell};
use tetrarch_model::NamespaceId;
use tetrarch_model::eventual::{DataType, Field, Head, Member, Record, Vector, is_piece, rows};
use tetrarch_storage::State;
use tetrarch_storage::log::OfflineLog;

/// Takes a batch, a row key and the row.
type OnRow<'a> = dyn FnMut(&mut WriteBatch, &Bytes, &Bytes) -> Result<(), ReadError> + 'a;

impl OfflineShard {
    /// Opens a shard like [`OfflineShard::open`], although the rows in `lost` are missing. Also returns
    /// the ranges of cells that are lost, widened to whole keys.
    ///
    /// # Errors
    ///
    /// When the rows or the log cannot be read.
    pub fn open_damaged(
        state: &State,
        log: &OfflineLog,
        namespace: NamespaceId,
        data_type: DataType,
        member: Member,
        lost: &[Range<Bytes>],
    ) -> Result<(Self, Vec<Range<Bytes>>), ReadError> {
        let group = crate::storage_group_id(namespace);
        let shard = Self(ShardRows { state: state.clone(), group, data_type, member });
        let heads = Bytes::new()..rows::all_cells().start;
        let is_head_lost = within(lost, &heads).next().is_some();
        shard.remove_records(lost, is_head_lost)?;
        if is_head_lost {
            shard.rebuild_head(log)?;
        }
        shard.rebuild_open_cells(lost)?;
        shard.rebuild_deadlines(lost)?;
        replay(&shard.0, log)?;
        let all = rows::all_cells();
        let mut cells: Vec<Range<Bytes>> = within(lost, &all).collect();
        if !matches!(data_type, DataType::Lww | DataType::Mv) {
            for range in &mut cells {
                *range = whole_keys(range);
                shard.change_rows(&shard, range, &mut |batch, row, value| {
                    let (key, field, _cell) = decode_cell(row, value)?;
                    batch.put_cell((&key, &field), Some(value), None)
                })?;
            }
        }
        Ok((shard, cells))
    }

    /// Adds the cells of a range that another shard has and this one lacks.
    ///
    /// # Errors
    ///
    /// When rows cannot be read or written.
    pub fn fill(&self, other: &Self, cells: &Range<Bytes>) -> Result<(), ReadError> {
        self.change_rows(other, cells, &mut |batch, row, value| {
            let (key, field, cell) = decode_cell(row, value)?;
            if batch.get(row)?.is_some() {
                return Ok(());
            }
            batch.put_cell((&key, &field), None, Some(cell))
        })
    }

    /// Removes the records of lost writes and of idempotency keys, if they are not whole.
    fn remove_records(&self, lost: &[Range<Bytes>], is_head_lost: bool) -> Result<(), ReadError> {
        let losses = rows::all_lost().start..rows::prefix_lost(b"").end;
        let keys = Bytes::from_static(&[rows::IDEMPOTENCY])..own_rows::all_duplicated().end;
        let is_damaged = |range| is_head_lost || within(lost, range).next().is_some();
        let remove: &mut OnRow<'_> = &mut |batch, row, _value| {
            batch.put_row(row.clone(), None);
            Ok(())
        };
        if is_damaged(&losses) {
            self.change_rows(self, &losses, remove)?;
            let mut batch = self.new_batch()?;
            batch.local_head.lost_bytes = 0;
            self.store(batch)?;
        }
        if is_damaged(&keys) {
            self.change_rows(self, &keys, remove)?;
            let mut batch = self.new_batch()?;
            batch.local_head.idempotency_records = 0;
            batch.put_row(Bytes::from_static(DUPLICATE_COUNT_KEY), None);
            self.store(batch)?;
        }
        Ok(())
    }

    /// Computes the vector and the clock of the checkpoint from the log and from the cells.
    fn rebuild_head(&self, log: &OfflineLog) -> Result<(), ReadError> {
        let logged = logged_head(log, self.0.group, self.0.state.applied_index(self.0.group))?;
        let mut batch = self.new_batch()?;
        batch.head.vector.join(&logged.vector);
        batch.head.hlc = batch.head.hlc.max(logged.hlc);
        self.store(batch)?;
        self.change_rows(self, &rows::all_cells(), &mut |batch, row, value| {
            for (dot, version) in decode_cell(row, value)?.2.live {
                batch.head.hlc = batch.head.hlc.max(version.hlc);
                if !batch.head.vector.covers(dot) {
                    batch.local_head.partial_sync.join(&Vector([(dot.actor, dot.counter)].into()));
                }
            }
            Ok(())
        })
    }

    /// Makes the list of the cells with unrecorded losses agree with the cells.
    fn rebuild_open_cells(&self, lost: &[Range<Bytes>]) -> Result<(), ReadError> {
        self.change_rows(self, &own_rows::all_open(), &mut |batch, row, _value| {
            if batch.get(&own_rows::opened_cell(row))?.is_none() {
                batch.put_row(row.clone(), None);
            }
            Ok(())
        })?;
        if within(lost, &own_rows::all_open()).next().is_none() {
            return Ok(());
        }
        self.change_rows(self, &rows::all_cells(), &mut |batch, row, value| {
            let (key, field, cell) = decode_cell(row, value)?;
            if cell.live.len() > 1 || !cell.removed_unseen.is_empty() {
                batch.put_cell((&key, &field), None, Some(cell))?;
            }
            Ok(())
        })
    }

    /// Makes the index of deadlines agree with the cells.
    fn rebuild_deadlines(&self, lost: &[Range<Bytes>]) -> Result<(), ReadError> {
        self.change_rows(self, &own_rows::all_deadlines(), &mut |batch, row, _value| {
            let cell = rows::cell_key(&own_rows::key_of_deadline(row), &Field::default());
            if batch.get(&cell)?.is_none() {
                batch.put_row(row.clone(), None);
            }
            Ok(())
        })?;
        if within(lost, &own_rows::all_deadlines()).next().is_none() {
            return Ok(());
        }
        self.change_rows(self, &rows::all_cells(), &mut |batch, row, value| {
            let (key, _field, cell) = decode_cell(row, value)?;
            batch.index_deadlines(&key, None, Some(&cell));
            Ok(())
        })
    }

    /// Passes the rows that `source` has in a range to `f`, which changes this shard.
    fn change_rows(
        &self,
        source: &Self,
        range: &Range<Bytes>,
        f: &mut OnRow<'_>,
    ) -> Result<(), ReadError> {
        let bounds = PageBounds { rows: SHARD_SCAN_ROWS, bytes: SNAPSHOT_PAGE_BYTES };
        let mut range = range.clone();
        loop {
            let page = source.0.part(&range, bounds)?;
            let mut batch = self.new_batch()?;
            for (row, value) in &page.rows {
                f(&mut batch, row, value)?;
            }
            self.store(batch)?;
            let Some(next) = page.next else { return Ok(()) };
            range.start = next;
        }
    }

    /// Makes a batch visible, and leaves the applied index, at which the log continues.
    fn store(&self, batch: WriteBatch) -> Result<(), ReadError> {
        let ShardRows { state, group, .. } = &self.0;
        let index = state.applied_index(*group) + 1;
        state.apply(*group, |applying| {
            applying.put_effects(index, batch.seal().effects);
            Ok(())
        })?;
        Ok(())
    }
}

/// Returns the vector and the clock of the log up to an index.
fn logged_head(log: &OfflineLog, group: u64, last: u64) -> Result<Head, ReadError> {
    let start = log.state(group).purged.as_ref().map(LogStart::of_mark).transpose()?;
    let LogStart { mut index, vector } = start.unwrap_or_default();
    let (mut head, mut pieces) = (Head { vector, ..Head::default() }, RecordAssembler::default());
    while index < last {
        let entries = log.entries(group, index + 1, last + 1)?;
        let reason = format!("its vector is lost, and entry {} of the log is missing", index + 1);
        index = entries.last().ok_or(ReadError { reason })?.index;
        for entry in entries {
            let long = pieces.take_piece(&entry.bytes)?;
            match if is_piece(&entry.bytes) { long } else { Some(Record::decode(&entry.bytes)?) } {
                Some(Record::Op(op)) => {
                    head.vector.join(&Vector([(op.dot.actor, op.dot.counter)].into()));
                    head.hlc = head.hlc.max(op.hlc);
                }
                Some(Record::Reached(reached)) => {
                    head.vector.join(&reached.vector);
                    head.hlc = head.hlc.max(reached.hlc);
                }
                _ => {}
            }
        }
    }
    Ok(head)
}

/// Returns the parts of the ranges that are within `bounds`.
fn within(ranges: &[Range<Bytes>], bounds: &Range<Bytes>) -> impl Iterator<Item = Range<Bytes>> {
    let cut = |range: &Range<Bytes>| {
        (&range.start).max(&bounds.start).clone()..(&range.end).min(&bounds.end).clone()
    };
    ranges.iter().map(cut).filter(|range| !range.is_empty())
}

/// Widens a range of cells to all cells of the keys at its ends.
fn whole_keys(range: &Range<Bytes>) -> Range<Bytes> {
    // A range may begin directly behind a cell.
    let cell = |row: &[u8]| {
        rows::split_cell_key(row).or_else(|| rows::split_cell_key(row.strip_suffix(&[0])?))
    };
    let start = cell(&range.start).map(|(key, _)| rows::cells_from(&key));
    let end = cell(&range.end).map(|(key, _)| rows::key_cells(&key).end);
    start.unwrap_or_else(|| range.start.clone())..end.unwrap_or_else(|| range.end.clone())
}
