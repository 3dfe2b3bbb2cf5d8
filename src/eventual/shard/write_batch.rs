//! Changes that are not flushed yet, over the visible rows.
//!
//! Several operations are flushed together. The later ones must see the effects of the earlier
//! ones, and no reader may see any before the flush. A replay applies the same records to the same
//! rows with the same code.
//!
//! Promises: [`WriteBatch::apply`] is a function of the rows and the record, without clock or
//! randomness, so the log determines the rows; only the expiry of idempotency records depends on
//! the time. The changes of a batch become visible all at once or never.
//! Relies on its owner to discard a batch after the first failure.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::digests::DigestDelta;
use super::idempotency::Retention;
use super::key_view::visit_rows;
use super::map_summaries::MapSummaries;
use super::rows::{self as own_rows, LocalHead, LossPointer};
use super::take_backs::Unchecked;
use super::types::ReadError;
use crate::limits::{SHARD_LOOK_ROWS, SHARD_SCAN_ROWS};
use tetrarch_model::eventual::fate::{StabilityAck, record_ack};
use tetrarch_model::eventual::{
    Cell, CellChange, CellReader, Content, DataType, Dot, Field, FieldKind, Head, Hlc,
    KeyedRequest, MapSummary, Member, Op, OpKind, Record, Removed, apply, rows,
};
use tetrarch_storage::{Effect, GroupId, State, StorageError};

impl From<StorageError> for ReadError {
    fn from(error: StorageError) -> Self {
        Self { reason: error.to_string() }
    }
}

impl From<tetrarch_model::codec::CodecError> for ReadError {
    fn from(error: tetrarch_model::codec::CodecError) -> Self {
        Self { reason: error.to_string() }
    }
}

/// The storage location of a shard's rows.
#[derive(Clone, Debug)]
pub(crate) struct ShardRows {
    pub(crate) state: State,
    pub(crate) group: GroupId,
    pub(crate) data_type: DataType,
    /// The member that originates operations here.
    pub(crate) member: Member,
}

impl ShardRows {
    /// Returns a visible row.
    pub(crate) fn get(&self, row: &[u8]) -> Result<Option<Bytes>, ReadError> {
        Ok(self.state.get(self.group, row)?.value)
    }

    /// Returns up to `limit` visible rows of a range.
    pub(crate) fn scan(
        &self,
        range: &Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let (from, to) = (Bound::Included(&range.start[..]), Bound::Excluded(&range.end[..]));
        Ok(self.state.scan(self.group, from, to, limit)?.0)
    }
}

/// Returns the bytes of a value.
pub(crate) fn content_bytes(content: &Content) -> u64 {
    content.value_bytes() as u64
}

/// Returns whether only one of the concurrent values in a cell is visible, so that the others are
/// lost.
pub(crate) fn is_ranked(data_type: DataType, field: &Field) -> bool {
    data_type.ranks() && field.kind == FieldKind::Register
}

/// Returns the timestamp of the newest value that a change removes. One that is gone counts as of the change's time.
fn newest_removed(cell: Option<&Cell>, change: &CellChange, changed_at: Hlc) -> Hlc {
    let is_marker =
        |dot: &Dot| cell.is_some_and(|cell| cell.open_removals().any(|open| open == *dot));
    let written_at = |dot: Dot| Some(cell?.live.get(&dot)?.hlc);
    let removed = change.removes.iter().filter(|removed| **removed != Removed::TRACKED);
    let values = removed.map(|removed| removed.dot).filter(|dot| !is_marker(dot));
    values.map(|dot| written_at(dot).unwrap_or(changed_at)).max().unwrap_or_default()
}

/// Changes over the visible rows.
#[derive(Debug)]
pub(crate) struct WriteBatch {
    pub(crate) shard_rows: ShardRows,
    pub(crate) rows: BTreeMap<Bytes, Option<Bytes>>,
    /// What is applied, and what is known of the other members.
    pub(crate) head: Head,
    /// The replica's local state.
    pub(crate) local_head: LocalHead,
    /// Which idempotency records expire.
    pub(crate) retention: Retention,
    /// The summaries of the worker, if the batch is its own and the keys are maps.
    pub(super) map_summaries: Option<Arc<Mutex<MapSummaries>>>,
    /// The number of duplicates that were found.
    pub(crate) duplicates: u64,
    /// What may have made a take-back due.
    pub(crate) unchecked: Unchecked,
    /// The changes of digests and statistics.
    pub(crate) delta: DigestDelta,
    /// Whether anything but stability acks was applied.
    pub(crate) is_news: bool,
    /// The number of operations that were applied.
    pub(crate) ops: u64,
    /// The last applied write of this data directory.
    pub(crate) accepted: Option<Dot>,
}

impl WriteBatch {
    /// Creates a batch without changes.
    pub(crate) fn new(shard_rows: ShardRows, head: Head, local_head: LocalHead) -> Self {
        let (rows, delta) = (BTreeMap::new(), DigestDelta::default());
        Self {
            shard_rows,
            rows,
            head,
            local_head,
            delta,
            is_news: false,
            ops: 0,
            accepted: None,
            retention: Retention::default(),
            map_summaries: None,
            duplicates: 0,
            unchecked: Unchecked::default(),
        }
    }

    /// Returns a row as it will be.
    pub(crate) fn get(&self, row: &[u8]) -> Result<Option<Bytes>, ReadError> {
        match self.rows.get(row) {
            Some(changed) => Ok(changed.clone()),
            None => self.shard_rows.get(row),
        }
    }

    /// Returns up to `limit` rows of a range as they will be.
    pub(crate) fn scan(
        &self,
        range: &Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        let mut found = Vec::new();
        let mut from = range.start.clone();
        let step = limit.clamp(1, SHARD_SCAN_ROWS);
        while found.len() < limit && from < range.end {
            let visible = self.shard_rows.scan(&(from.clone()..range.end.clone()), step)?;
            // Changed rows are merged in as far as the visible ones were read.
            let full = visible.len() >= step;
            let up_to = visible.last().filter(|_| full).map(|(row, _)| own_rows::after(row));
            let mut up_to = up_to.unwrap_or_else(|| range.end.clone());
            let mut merged: BTreeMap<Bytes, Option<Bytes>> =
                visible.into_iter().map(|(row, value)| (row, Some(value))).collect();
            let changed =
                self.rows.range::<Bytes, _>((Bound::Included(&from), Bound::Excluded(&up_to)));
            // Only as many as are wanted: the batch of a replay has thousands, and each operation scans.
            let mut added = 0;
            for (row, value) in changed {
                merged.insert(row.clone(), value.clone());
                added += usize::from(value.is_some());
                if added >= step {
                    up_to = own_rows::after(row);
                    merged.split_off(&up_to);
                    break;
                }
            }
            found.extend(merged.into_iter().filter_map(|(row, value)| Some((row, value?))));
            from = up_to;
        }
        found.truncate(limit);
        Ok(found)
    }

    pub(crate) fn put_row(&mut self, row: Bytes, value: Option<Bytes>) {
        self.rows.insert(row, value);
    }

    /// Returns whether a state sync has brought rows that the vector does not cover yet.
    pub(crate) fn is_syncing(&self) -> bool {
        !self.local_head.partial_sync.0.is_empty()
    }

    /// Returns where a loss is recorded, if it is.
    pub(crate) fn find_loss(
        &self,
        key: &[u8],
        field: &Field,
        dot: Dot,
    ) -> Result<Option<LossPointer>, ReadError> {
        let at = self.get(&rows::lost_at_key(key, field, dot))?;
        Ok(at.as_ref().map(LossPointer::decode).transpose()?)
    }

    /// Applies a record.
    pub(crate) fn apply(&mut self, record: &Record) -> Result<(), ReadError> {
        self.local_head.closed = matches!(record, Record::Closed);
        match record {
            Record::Op(op) => self.apply_op(op)?,
            Record::Merge(merge) => {
                for (key, field, cell) in &merge.cells {
                    let row = rows::cell_key(key, field);
                    let before = self.get(&row)?;
                    self.put_cell((key, field), before.as_ref(), cell.clone())?;
                }
                self.record_losses(&merge.lost)?;
                self.local_head.partial_sync.join(&merge.vector);
                self.is_news = true;
            }
            Record::Reached(reached) => {
                for (actor, counter) in &reached.vector.0 {
                    // Of all other actors the log contains every operation.
                    if *counter > self.head.vector.of(*actor) {
                        self.local_head.synced.0.insert(*actor, *counter);
                    }
                }
                self.head.vector.join(&reached.vector);
                for ack in reached.stability_acks.values() {
                    record_ack(&mut self.head.stability_acks, ack.clone());
                }
                self.head.hlc = self.head.hlc.max(reached.hlc);
                self.is_news = true;
            }
            Record::Final(losses) => self.record_losses(losses)?,
            Record::Requests(requests) => {
                for request in requests {
                    self.store_idempotency(request.clone())?;
                }
            }
            Record::Closed => {}
            Record::Clock(state) => {
                let row = tetrarch_model::codec::encode_whole(state, 64);
                self.put_row(Bytes::from_static(own_rows::CLOCK_KEY), Some(row));
            }
            Record::Gate(gate) => self.local_head.fence = Some(*gate),
            Record::Piece { .. } => {
                let reason = "a part of a record cannot be applied alone".to_owned();
                return Err(ReadError { reason });
            }
        }
        if self.head.vector.includes(&self.local_head.partial_sync) {
            self.local_head.partial_sync = Default::default();
        }
        Ok(())
    }

    fn apply_op(&mut self, op: &Op) -> Result<(), ReadError> {
        let is_own = Member::from(op.dot.actor) == self.shard_rows.member;
        match &op.kind {
            OpKind::Write { key, changes, idempotency_key } => {
                let (mut partial_removals, mut replaced_up_to) = (Vec::new(), Hlc::default());
                for delta in changes {
                    let row = rows::cell_key(key, &delta.field);
                    let before = self.get(&row)?;
                    let cell = before.as_ref().map(Cell::decode).transpose()?;
                    if idempotency_key.is_some() && delta.field.kind == FieldKind::Register {
                        replaced_up_to =
                            replaced_up_to.max(newest_removed(cell.as_ref(), delta, op.hlc));
                    }
                    let cell = apply(cell, op.dot, op.hlc, delta);
                    let mut live = cell.iter().flat_map(|cell| cell.live.keys());
                    let removes_values =
                        delta.field.kind != FieldKind::Counter && !delta.removes.is_empty();
                    if removes_values && live.any(|dot| *dot != op.dot) {
                        partial_removals.push(delta);
                    }
                    self.put_cell((key, &delta.field), before.as_ref(), cell)?;
                    if delta.field.kind == FieldKind::Counter && !delta.adds_version() && !is_own {
                        self.unchecked.reset_keys.insert(key.clone());
                    }
                }
                if !partial_removals.is_empty() {
                    self.note_removals(key, *idempotency_key, &partial_removals)?;
                }
                if let Some(request) = KeyedRequest::of(op, replaced_up_to) {
                    self.store_idempotency(request)?;
                }
                self.is_news = true;
            }
            OpKind::StabilityAck { vector, members } => {
                let (vector, members) = (vector.clone(), *members);
                let ack = StabilityAck { dot: op.dot, hlc: op.hlc, vector, members };
                record_ack(&mut self.head.stability_acks, ack);
            }
        }
        self.ops += 1;
        self.head.vector.advance(op.dot);
        self.head.hlc = self.head.hlc.max(op.hlc);
        if matches!(op.kind, OpKind::Write { idempotency_key: Some(_), .. }) {
            self.remove_old_records()?;
        }
        if is_own {
            self.local_head.last_hlc = op.hlc;
            if matches!(op.kind, OpKind::Write { .. }) {
                self.accepted = Some(op.dot);
            }
        }
        Ok(())
    }

    /// Ends the batch; returns its changes.
    pub(crate) fn seal(mut self) -> SealedBatch {
        self.put_row(Bytes::from_static(rows::HEAD_KEY), Some(self.head.encode()));
        self.put_row(Bytes::from_static(own_rows::OWN_KEY), Some(self.local_head.encode()));
        let effects = self.rows.into_iter().map(|(row, value)| Effect::plain(row, value)).collect();
        let Self { head, local_head, delta, is_news, ops, accepted, duplicates, .. } = self;
        SealedBatch { effects, head, local_head, delta, is_news, ops, accepted, duplicates }
    }
}

/// A finished batch that is to become visible.
#[derive(Debug)]
pub(crate) struct SealedBatch {
    pub(crate) effects: Vec<Effect>,
    pub(crate) head: Head,
    pub(crate) local_head: LocalHead,
    pub(crate) delta: DigestDelta,
    pub(crate) is_news: bool,
    pub(crate) ops: u64,
    pub(crate) accepted: Option<Dot>,
    pub(crate) duplicates: u64,
}

impl CellReader for WriteBatch {
    type Error = ReadError;

    fn cell(&self, key: &[u8], field: &Field) -> Result<Option<Cell>, ReadError> {
        let row = self.get(&rows::cell_key(key, field))?;
        Ok(row.as_ref().map(Cell::decode).transpose()?)
    }

    fn cells_of(&self, key: &[u8]) -> Result<Vec<(Field, Cell)>, ReadError> {
        let found = self.scan(&rows::key_cells(key), usize::MAX)?;
        found.iter().map(|(row, value)| decode_cell(row, value).map(|(_, f, c)| (f, c))).collect()
    }

    fn visit_cells(
        &self,
        _key: &[u8],
        rows: Range<Bytes>,
        visit: impl FnMut(Field, Cell) -> bool,
    ) -> Result<bool, ReadError> {
        visit_rows(&|range, limit| self.scan(range, limit), rows, SHARD_LOOK_ROWS, visit)
    }

    fn summary(&self, key: &[u8]) -> Option<MapSummary> {
        self.map_summaries.as_ref()?.lock().get(key)
    }

    fn keep_summary(&self, key: &[u8], summary: MapSummary) {
        if let Some(summaries) = &self.map_summaries {
            summaries.lock().insert(key, summary);
        }
    }
}

/// Decodes the key, field and cell of a row.
pub(crate) fn decode_cell(row: &[u8], value: &Bytes) -> Result<(Bytes, Field, Cell), ReadError> {
    #[cfg(test)]
    crate::tests::CELLS_SCANNED.with(|count| count.set(count.get() + 1));
    let (key, field) = rows::split_cell_key(row)
        .ok_or_else(|| ReadError { reason: "the key of a cell's row is malformed".to_owned() })?;
    Ok((key, field, Cell::decode(value)?))
}
