//! Reads of a shard: pages of keys, fates, losses, and the log.
//!
//! Every replica answers by itself, also when it is cut off. Promises:
//! A page of keys contains at least what its vector
//! covers. A scan from page to page skips no key that exists throughout.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Shard;
use super::key_view::{has_many_cells, visit_cells, visit_rows};
use super::rows::{LossPointer, after};
use super::state_sync::lost_record;
use super::types::{
    ConflictPage, KeyPage, KeyPageRequest, LossTotals, ReadError, ShardWriteResult, WriteError,
    WriteFate, WriteRequest,
};
use super::write_batch::{decode_cell, is_ranked};
use crate::limits::{
    CONFLICT_PAGE_BYTES, PAGE_KEY_ROWS_MAX, SHARD_LOOK_ROWS, SHARD_PAGE_ROWS_MAX, SHARD_SCAN_BYTES,
    SHARD_SCAN_GROWTH, SHARD_SCAN_ROWS,
};
use tetrarch_model::eventual::fate::{fate, losses};
use tetrarch_model::eventual::{
    Cell, Content, DataType, Dot, Fate, Field, FieldChange, FieldEdit, FieldKind, KeyChange,
    KeyContent, KeyView, LostRecord, Ttl, Vector, ViewSize, read, rows,
};
use tetrarch_runtime::limits::{LEASE_TTL_MAX, LEASE_TTL_MIN};
use tetrarch_runtime::{Instant, boxed};
use tetrarch_storage::state::Page;

/// Rows, and whether their range has more.
pub(super) type Rows = (Vec<(Bytes, Bytes)>, bool);

impl Shard {
    /// Returns whether a key holds a value. It reads only as many rows as it needs.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub fn exists(&self, key: &[u8]) -> Result<bool, ReadError> {
        let scan = |range: &_, limit| self.inner.shard_rows.scan(range, limit);
        let is_removed = |_, cell: Cell| self.unexpired(cell).live.is_empty();
        Ok(!visit_rows(&scan, rows::key_cells(key), SHARD_LOOK_ROWS, is_removed)?)
    }

    /// Returns a page of keys.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub async fn page(&self, request: KeyPageRequest) -> Result<KeyPage, ReadError> {
        self.page_within(request, usize::MAX).await
    }

    /// Returns a page of keys that ends at a set or a map whose read needs more memory than this.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub async fn page_within(
        &self,
        request: KeyPageRequest,
        key_bytes_max: usize,
    ) -> Result<KeyPage, ReadError> {
        let shard = self.clone();
        self.inner.env.tasks.blocking(move || shard.page_now(&request, key_bytes_max)).await
    }

    fn page_now(
        &self,
        request: &KeyPageRequest,
        key_bytes_max: usize,
    ) -> Result<KeyPage, ReadError> {
        let vector = self.vector();
        let mut from = rows::cells_from(&request.from);
        let mut to =
            request.to.as_ref().map_or_else(|| rows::all_cells().end, |to| rows::cells_from(to));
        let mut page = KeyPageBuilder {
            request,
            data_type: self.data_type(),
            page: Vec::new(),
            bytes: 0,
            text_bytes: 0,
            key: None,
            size: ViewSize::default(),
        };
        let mut looked = 0;
        let mut step = request.limit.saturating_add(1).clamp(SHARD_LOOK_ROWS, SHARD_SCAN_ROWS);
        loop {
            let mut rows =
                self.rows_after_removed(from.clone()..to.clone(), request.reverse, step)?;
            step = (step * SHARD_SCAN_GROWTH).min(SHARD_SCAN_ROWS);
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
                if page.take(key, field, self.unexpired(cell), row.len() + value.len()) {
                    return Ok(page.done(vector, true));
                }
                let Some(key) = page.take_large_key(key_bytes_max) else { continue };
                let Some((view, _)) =
                    self.read_if(&key, |it| it.memory_bytes() <= key_bytes_max)?
                else {
                    return Ok(KeyPage {
                        keys: page.page,
                        next: Some(key),
                        next_is_large: true,
                        vector,
                    });
                };
                let cells = rows::key_cells(&key);
                (from, to) = if request.reverse { (from, cells.start) } else { (cells.end, to) };
                page.push(key, view);
                rows.1 = from < to;
                break;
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

    /// Returns some rows of a range, in order or in reverse.
    pub(super) fn rows_up_to(
        &self,
        range: &Range<Bytes>,
        reverse: bool,
        limit: usize,
    ) -> Result<Rows, ReadError> {
        if range.is_empty() {
            return Ok((Vec::new(), false));
        }
        let page = Page {
            from: range.start.clone(),
            to: Some(range.end.clone()),
            reverse,
            at: None,
            limit,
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
        let live = self.inner.live.read();
        let vector = Arc::clone(&live.vector);
        let recorded = self.losses_of(dot, key)?;
        let data_type = self.data_type();
        let mut best: Option<WriteFate> = None;
        let (mut deletes_key, mut latest) = (false, None);
        visit_cells(
            &|range, limit| self.inner.shard_rows.scan(range, limit),
            key,
            |field, cell| {
                deletes_key |=
                    field == Field::whole_key() && cell.open_removals().any(|open| open == dot);
                latest = latest.max(cell.winner().map(|(dot, version)| (version.hlc, dot)));
                let field_kind = (field.kind, is_ranked(data_type, &field));
                let lost = recorded.iter().find(|lost| lost.field == field);
                let (fate, is_final) = fate(dot, field_kind, Some(&cell), lost, &vector);
                if rank(fate) > best.as_ref().map_or(0, |best| rank(best.fate)) {
                    best =
                        Some(WriteFate { fate, is_final, field: Some(field), lost: lost.cloned() });
                }
                true
            },
        )?;
        drop(live);
        if best.as_ref().is_none_or(|best| rank(best.fate) < 2)
            && let Some(lost) = recorded.into_iter().next()
        {
            let (fate, field) = (Fate::Lost { by: lost.by }, Some(lost.field.clone()));
            return Ok(WriteFate { fate, is_final: true, field, lost: Some(lost) });
        }
        // Every cell of a set or a map outranks the deletion of the key.
        if let (Some(best), Some((_, by)), true) = (&mut best, latest, deletes_key)
            && best.fate == Fate::Current
        {
            best.fate = Fate::Lost { by };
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
    #[boxed]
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
                let (found, more) =
                    shard.rows_up_to(&(from..all.end.clone()), false, SHARD_SCAN_ROWS)?;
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
    #[boxed]
    pub async fn totals(&self, prefix: Bytes) -> Result<LossTotals, ReadError> {
        let shard = self.clone();
        self.inner.env.tasks.blocking(move || shard.totals_now(&prefix)).await
    }

    fn totals_now(&self, prefix: &[u8]) -> Result<LossTotals, ReadError> {
        let shard_rows = &self.inner.shard_rows;
        let mut totals = LossTotals::default();
        let mut range = rows::prefix_cells(prefix);
        // A set or a map, and its deletions that are not recorded as lost. Their cell comes first.
        let mut deleted = (Bytes::new(), 0);
        loop {
            let (found, more) = self.rows_up_to(&range, false, SHARD_SCAN_ROWS)?;
            for (row, value) in &found {
                let (key, field, cell) = decode_cell(row, value)?;
                let ranked = is_ranked(shard_rows.data_type, &field);
                totals.cells += 1;
                if ranked {
                    totals.without_effect += cell.without_effect();
                }
                if !cell.live.is_empty() && deleted.0 == key {
                    totals.open += std::mem::take(&mut deleted.1);
                } else if cell.live.is_empty() && field == Field::whole_key() {
                    deleted = (key.clone(), 0);
                    for dot in cell.open_removals() {
                        let at = shard_rows.get(&rows::lost_at_key(&key, &field, dot))?;
                        deleted.1 += u64::from(at.is_none());
                    }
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
    #[boxed]
    pub async fn restore(
        &self,
        key: Bytes,
        dot: Dot,
        quota: Option<u64>,
        deadline: Instant,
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
            quota,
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
        let ttl_ms = lost.content.as_ref().and_then(|content| content.ttl_ms(lost.hlc));
        match lost.content {
            None => return Err("its value is no longer kept"),
            Some(Content::Value { value, content_type }) if data_type != DataType::Map => {
                return Ok(KeyChange::Put { value, content_type });
            }
            Some(
                Content::Expiring { value, content_type, .. }
                | Content::ExpiringWithTtl { value, content_type, .. },
            ) => {
                // The TTL begins again: an expired value would only delete the present one.
                let ttl = Duration::from_millis(ttl_ms.unwrap_or(0));
                let ms = u64::try_from(ttl.clamp(LEASE_TTL_MIN, LEASE_TTL_MAX).as_millis());
                return Ok(KeyChange::put(value, content_type, ms.ok().map(Ttl::of_ms)));
            }
            Some(Content::Value { value, .. }) => {
                fields.push(FieldChange { path: lost.field.path, edit: FieldEdit::Put(value) });
            }
            Some(Content::Counter(_) | Content::Element | Content::ValueDropped) => {}
        }
    }
    match (is_any, fields.is_empty()) {
        (false, _) => Err("no such loss is on record"),
        (true, true) => Err("the lost write is a removal; repeat it if it is still wanted"),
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
    /// The bytes of the rows that were gathered, or of the texts if those are more.
    bytes: usize,
    text_bytes: usize,
    /// The key whose cells are being gathered.
    key: Option<(Bytes, Vec<(Field, Cell)>)>,
    /// The size of those cells, if the key is a set or a map.
    size: ViewSize,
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
            self.size = ViewSize::default();
        }
        if let Some((_, cells)) = &mut self.key {
            if has_many_cells(self.data_type) {
                self.size.add(self.data_type, &field, &cell);
            }
            if !cell.live.is_empty() {
                cells.push((field, cell));
                self.bytes += bytes;
            }
        }
        false
    }

    /// Gives up gathering the present key if its cells are too many or too long, and returns it.
    fn take_large_key(&mut self, bytes_max: usize) -> Option<Bytes> {
        let is_large = self.size.cells > PAGE_KEY_ROWS_MAX || self.size.memory_bytes() > bytes_max;
        self.key.take_if(|_| is_large).map(|(key, _)| key)
    }

    /// Ends the present key: all of its cells are gathered.
    fn close(&mut self) {
        let Some((key, mut cells)) = self.key.take() else { return };
        if self.request.reverse {
            cells.reverse();
        }
        self.push(key, read(self.data_type, &cells));
    }

    fn push(&mut self, key: Bytes, shown: KeyView) {
        if let KeyContent::Json(text) = &shown.content {
            self.text_bytes += text.len();
            self.bytes = self.bytes.max(self.text_bytes);
        }
        if shown.content != KeyContent::Missing {
            self.page.push((key, shown));
        }
    }

    fn done(self, vector: Arc<Vector>, more: bool) -> KeyPage {
        let next = self.page.last().filter(|_| more).map(|(key, _)| key.clone());
        KeyPage { keys: self.page, next, next_is_large: false, vector }
    }
}
