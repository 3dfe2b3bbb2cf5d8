//! Reads of a shard: keys, fates, losses, and the log.
//!
//! Every replica answers by itself, also when it is cut off. Promises: a single key's rows and the
//! vector returned with them are of one moment. A page of keys contains at least what its vector
//! covers. A scan from page to page skips no key that exists throughout.

use std::sync::Arc;

use bytes::Bytes;

use super::Shard;
use super::rows::{LossPointer, after};
use super::state_sync::lost_record;
use super::types::{
    ConflictPage, KeyPage, KeyPageRequest, LossTotals, ReadError, ShardWriteResult, WriteError,
    WriteFate, WriteRequest,
};
use super::write_batch::{decode_cell, is_ranked};
use crate::limits::{
    CONFLICT_PAGE_BYTES, KEY_CELLS_MAX, SHARD_LOOK_ROWS, SHARD_PAGE_ROWS_MAX, SHARD_SCAN_BYTES,
    SHARD_SCAN_ROWS,
};
use tetrarch_model::eventual::fate::{fate, losses};
use tetrarch_model::eventual::{
    Cell, Content, DataType, Dot, Fate, Field, FieldChange, FieldEdit, FieldKind, KeyChange,
    KeyContent, KeyView, LostRecord, Vector, read, rows,
};
use tetrarch_runtime::Moment;
use tetrarch_storage::state::Page;

impl Shard {
    /// Returns the content of a key, and the vector of the same moment.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub fn read(&self, key: &[u8]) -> Result<(KeyView, Arc<Vector>), ReadError> {
        let (cells, vector) = self.cells(key)?;
        Ok((read(self.data_type(), &cells), vector))
    }

    /// Returns the content of a key like [`Shard::read`], but reads types with many rows on a
    /// blocking thread. `None` when the key has more than [`KEY_CELLS_MAX`] elements or fields.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub async fn get(&self, key: &Bytes) -> Result<Option<(KeyView, Arc<Vector>)>, ReadError> {
        self.get_up_to(key, KEY_CELLS_MAX).await
    }

    /// Returns the content of a key like [`Shard::get`], if it has at most so many elements or fields.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub async fn get_up_to(
        &self,
        key: &Bytes,
        cells_max: usize,
    ) -> Result<Option<(KeyView, Arc<Vector>)>, ReadError> {
        if matches!(self.data_type(), DataType::Lww | DataType::Mv | DataType::Counter) {
            return self.read(key).map(Some);
        }
        let (shard, key) = (self.clone(), key.clone());
        let read = move || {
            let range = rows::key_cells(&key);
            let found = shard.inner.shard_rows.count(&range, cells_max + 1)?;
            if found > cells_max { Ok(None) } else { shard.read(&key).map(Some) }
        };
        self.inner.env.tasks.blocking(read).await
    }

    /// Returns whether a key holds a value. It reads only as many rows as it needs.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub fn exists(&self, key: &[u8]) -> Result<bool, ReadError> {
        let mut range = rows::key_cells(key);
        loop {
            let found = self.inner.shard_rows.scan(&range, SHARD_LOOK_ROWS)?;
            for (row, value) in &found {
                if !decode_cell(row, value)?.2.live.is_empty() {
                    return Ok(true);
                }
            }
            let Some((last, _)) = found.last().filter(|_| found.len() >= SHARD_LOOK_ROWS) else {
                return Ok(false);
            };
            range.start = after(last);
        }
    }

    #[allow(clippy::type_complexity, reason = "the cells of a key, as they are shown")]
    fn cells(&self, key: &[u8]) -> Result<(Vec<(Field, Cell)>, Arc<Vector>), ReadError> {
        let live = self.inner.live.read();
        let found = self.inner.shard_rows.scan(&rows::key_cells(key), usize::MAX)?;
        let vector = Arc::clone(&live.vector);
        drop(live);
        let cells: Result<_, _> = found
            .iter()
            .map(|(row, value)| decode_cell(row, value).map(|(_, f, c)| (f, c)))
            .collect();
        Ok((cells?, vector))
    }

    /// Returns a page of keys.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub async fn page(&self, request: KeyPageRequest) -> Result<KeyPage, ReadError> {
        let shard = self.clone();
        self.inner.env.tasks.blocking(move || shard.page_now(&request)).await
    }

    fn page_now(&self, request: &KeyPageRequest) -> Result<KeyPage, ReadError> {
        let vector = self.vector();
        let mut from = rows::cells_from(&request.from);
        let end =
            request.to.as_ref().map_or_else(|| rows::all_cells().end, |to| rows::cells_from(to));
        let mut to = end;
        let mut page = KeyPageBuilder {
            request,
            data_type: self.data_type(),
            page: Vec::new(),
            bytes: 0,
            key: None,
        };
        let mut looked = 0;
        loop {
            let rows = self.rows(&from, &to, request.reverse)?;
            let Some((last, _)) = rows.0.last() else {
                page.close();
                return Ok(page.done(vector, false));
            };
            if request.reverse {
                to = last.clone();
            } else {
                from = after(last);
            }
            looked += rows.0.len();
            for (row, value) in &rows.0 {
                let (key, field, cell) = decode_cell(row, value)?;
                if page.take(key, field, cell, row.len() + value.len()) {
                    return Ok(page.done(vector, true));
                }
            }
            if !rows.1 {
                page.close();
                return Ok(page.done(vector, false));
            }
            if looked >= SHARD_PAGE_ROWS_MAX && !page.page.is_empty() {
                return Ok(page.done(vector, true));
            }
        }
    }

    /// Returns some rows of a range, in order or in reverse, and whether there are more.
    #[allow(clippy::type_complexity, reason = "rows as the state gives them")]
    fn rows(
        &self,
        from: &Bytes,
        to: &Bytes,
        reverse: bool,
    ) -> Result<(Vec<(Bytes, Bytes)>, bool), ReadError> {
        let page = Page {
            from: from.clone(),
            to: Some(to.clone()),
            reverse,
            at: None,
            limit: SHARD_SCAN_ROWS,
            bytes_max: SHARD_SCAN_BYTES,
            keys_only: false,
        };
        let rows = self.inner.shard_rows.state.page(self.inner.shard_rows.group, page)?;
        let rows = rows.map_err(|gone| ReadError { reason: gone.to_string() })?;
        Ok((rows.rows, rows.more))
    }

    /// Returns the fate of a write to a key, as far as it is known here. Blocks.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub fn fate(&self, dot: Dot, key: &[u8]) -> Result<WriteFate, ReadError> {
        let (cells, vector) = self.cells(key)?;
        let recorded = self.losses_of(dot, key)?;
        let data_type = self.data_type();
        let mut best: Option<WriteFate> = None;
        for (field, cell) in &cells {
            let field_kind = (field.kind, is_ranked(data_type, field));
            let lost = recorded.iter().find(|lost| lost.field == *field);
            let (fate, is_final) = fate(dot, field_kind, Some(cell), lost, &vector);
            if rank(fate) > best.as_ref().map_or(0, |best| rank(best.fate)) {
                let (field, lost) = (Some(field.clone()), lost.cloned());
                best = Some(WriteFate { fate, is_final, field, lost });
            }
        }
        if best.as_ref().is_none_or(|best| rank(best.fate) < 2)
            && let Some(lost) = recorded.into_iter().next()
        {
            let (fate, field) = (Fate::Lost { by: lost.by }, Some(lost.field.clone()));
            return Ok(WriteFate { fate, is_final: true, field, lost: Some(lost) });
        }
        Ok(best.unwrap_or_else(|| {
            let kind = match data_type {
                DataType::Counter => FieldKind::Counter,
                DataType::Lww | DataType::Mv | DataType::Set | DataType::Map => FieldKind::Register,
            };
            let (fate, is_final) = fate(dot, (kind, data_type.ranks()), None, None, &vector);
            WriteFate { fate, is_final, field: None, lost: None }
        }))
    }

    /// Returns the recorded losses of a write at a key.
    fn losses_of(&self, dot: Dot, key: &[u8]) -> Result<Vec<LostRecord>, ReadError> {
        let mut range = rows::key_lost(key);
        let mut records = Vec::new();
        loop {
            let found = self.inner.shard_rows.scan(&range, SHARD_SCAN_ROWS)?;
            for (row, at) in &found {
                if rows::split_lost_at_key(row).is_some_and(|(_, _, lost)| lost == dot) {
                    records.push(lost_record(&self.inner.shard_rows, at)?);
                }
            }
            let Some((last, _)) = found.last().filter(|_| found.len() >= SHARD_SCAN_ROWS) else {
                return Ok(records);
            };
            range.start = after(last);
        }
    }

    /// Returns recorded losses of keys with a prefix, the oldest first.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub async fn conflicts(
        &self,
        cursor: Option<Bytes>,
        limit: usize,
        prefix: Bytes,
    ) -> Result<ConflictPage, ReadError> {
        let shard = self.clone();
        let page = move || {
            let all = rows::all_lost();
            let mut from = cursor.map_or(all.start.clone(), |row| after(&row).max(all.start));
            let mut page = ConflictPage::default();
            let (mut looked, mut bytes) = (0, 0);
            loop {
                let (found, more) = shard.rows(&from, &all.end, false)?;
                for (row, value) in &found {
                    looked += 1;
                    let lost = LostRecord::decode(value)?;
                    if lost.key.starts_with(&prefix) {
                        bytes += value.len();
                        page.records.push(lost);
                    }
                    let is_full =
                        page.records.len() >= limit.max(1) || bytes >= CONFLICT_PAGE_BYTES;
                    if is_full || looked >= SHARD_PAGE_ROWS_MAX {
                        page.next = Some(Bytes::copy_from_slice(row));
                        return Ok(page);
                    }
                }
                let Some((last, _)) = found.last().filter(|_| more) else { return Ok(page) };
                from = after(last);
            }
        };
        self.inner.env.tasks.blocking(page).await
    }

    /// Returns the totals of lost writes to keys with a prefix.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub async fn totals(&self, prefix: Bytes) -> Result<LossTotals, ReadError> {
        let shard = self.clone();
        self.inner.env.tasks.blocking(move || shard.totals_now(&prefix)).await
    }

    fn totals_now(&self, prefix: &[u8]) -> Result<LossTotals, ReadError> {
        let shard_rows = &self.inner.shard_rows;
        let mut totals = LossTotals::default();
        let mut range = rows::prefix_cells(prefix);
        loop {
            let (found, more) = self.rows(&range.start, &range.end, false)?;
            for (row, value) in &found {
                let (key, field, cell) = decode_cell(row, value)?;
                let ranked = is_ranked(shard_rows.data_type, &field);
                totals.cells += 1;
                if ranked {
                    totals.without_effect += cell.without_effect();
                }
                for loss in losses(ranked, &cell) {
                    let at = shard_rows.get(&rows::lost_at_key(&key, &field, loss.loser))?;
                    let known = at.as_ref().map(LossPointer::decode).transpose()?;
                    let is_open = known.is_none_or(|at| loss.swept && at.swept_by.is_none());
                    totals.open += u64::from(is_open);
                }
            }
            let Some((last, _)) = found.last().filter(|_| more) else { break };
            range.start = after(last);
        }
        if prefix.is_empty() {
            let all = self.inner.live.read().head.totals;
            return Ok(LossTotals { lost: all.lost, lost_bytes: all.lost_bytes, ..totals });
        }
        let mut range = rows::prefix_lost(prefix);
        loop {
            let found = shard_rows.scan(&range, SHARD_SCAN_ROWS)?;
            for (_, at) in &found {
                let lost = lost_record(shard_rows, at)?;
                totals.lost += 1;
                totals.lost_bytes +=
                    lost.content.as_ref().map_or(0, super::write_batch::content_bytes);
            }
            let Some((last, _)) = found.last().filter(|_| found.len() >= SHARD_SCAN_ROWS) else {
                break;
            };
            range.start = after(last);
        }
        Ok(totals)
    }

    /// Restores a lost value by a new write that has seen the present versions.
    ///
    /// # Errors
    ///
    /// [`WriteError::Restore`] when there is no such loss, or its value is no longer kept.
    pub async fn restore(
        &self,
        key: Bytes,
        dot: Dot,
        deadline: Moment,
    ) -> Result<ShardWriteResult, WriteError> {
        let unread = |error: ReadError| super::types::ShardStopped { reason: error.reason };
        let (shard, of_key) = (self.clone(), key.clone());
        let records = move || shard.losses_of(dot, &of_key);
        let records = self.inner.env.tasks.blocking(records).await.map_err(unread)?;
        let change = restored(self.data_type(), records);
        let change = change.map_err(|reason| WriteError::Restore { reason })?;
        let context = match self.data_type() {
            // The restored value stands beside the present ones: the client has read none of them.
            // In other types it replaces the present value.
            DataType::Mv => Some(Vec::new()),
            _ => None,
        };
        let request = WriteRequest {
            key,
            change,
            context,
            idempotency_key: None,
            return_view: false,
            deadline,
        };
        self.write(request).await
    }
}

/// Returns the change that restores the values of a write; in a map, of all fields that it lost.
fn restored(data_type: DataType, records: Vec<LostRecord>) -> Result<KeyChange, &'static str> {
    let mut fields = Vec::new();
    let mut is_any = false;
    for lost in records {
        is_any = true;
        match lost.content {
            None => return Err("its value is no longer kept"),
            Some(Content::Value { value, content_type }) if data_type != DataType::Map => {
                return Ok(KeyChange::Put { value, content_type });
            }
            Some(Content::Value { value, .. }) => {
                fields.push(FieldChange { path: lost.field.path, edit: FieldEdit::Put(value) });
            }
            Some(Content::Counter(_) | Content::Element | Content::ValueDropped) => {}
        }
    }
    match (is_any, fields.is_empty()) {
        (false, _) => Err("no such loss is on record"),
        (true, true) => Err("the lost write has no value"),
        (true, false) => Ok(KeyChange::Fields(fields)),
    }
}

/// Ranks fates. If several cells decide on one write, the highest rank counts.
const fn rank(fate: Fate) -> u8 {
    match fate {
        Fate::Lost { .. } => 2,
        Fate::Current => 1,
        Fate::Unknown | Fate::Superseded | Fate::Merged => 0,
    }
}

/// A page of keys that is being filled.
struct KeyPageBuilder<'a> {
    request: &'a KeyPageRequest,
    data_type: DataType,
    page: Vec<(Bytes, KeyView)>,
    bytes: usize,
    /// The key whose cells are being gathered.
    key: Option<(Bytes, Vec<(Field, Cell)>)>,
}

impl KeyPageBuilder<'_> {
    /// Adds a row. Returns whether the page is full; the row is then not part of it.
    fn take(&mut self, key: Bytes, field: Field, cell: Cell, bytes: usize) -> bool {
        if self.key.as_ref().is_some_and(|(gathered, _)| *gathered != key) {
            self.close();
        }
        if self.key.is_none() {
            let is_full =
                self.page.len() >= self.request.limit || self.bytes >= self.request.bytes_max;
            if is_full && !self.page.is_empty() {
                return true;
            }
            self.key = Some((key, Vec::new()));
        }
        if let Some((_, cells)) = &mut self.key {
            cells.push((field, cell));
            self.bytes += bytes;
        }
        false
    }

    /// Ends the present key: all of its cells are gathered.
    fn close(&mut self) {
        let Some((key, mut cells)) = self.key.take() else { return };
        if self.request.reverse {
            cells.reverse();
        }
        let shown = read(self.data_type, &cells);
        if shown.content != KeyContent::Missing {
            self.page.push((key, shown));
        }
    }

    fn done(self, vector: Arc<Vector>, more: bool) -> KeyPage {
        let next = self.page.last().filter(|_| more).map(|(key, _)| key.clone());
        KeyPage { keys: self.page, next, vector }
    }
}
