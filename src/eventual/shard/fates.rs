//! The fates of writes to a shard, the list and the totals of its lost writes, and their restoration.
//!
//! A *shard* is one node's copy of an eventual namespace. The *fate* of a write is what has become of it, such as
//! current, superseded or lost. It is *lost* if a write that had not seen it replaces or outranks it. A loss is *open*
//! until every node has confirmed it, and is then recorded. A *dot* is the id of a write, and a *cell* holds the
//! concurrent versions of one value, set element or map field.
//!
//! Promises: every replica answers by itself, also when it is cut off. A fate is computed from one consistent state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Shard;
use super::key_view::visit_cells;
use super::rows::{LossPointer, after};
use super::state_sync::lost_record;
use super::types::{
    ConflictPage, LossTotals, ReadError, ShardWriteResult, WriteError, WriteFate, WriteRequest,
};
use super::write_batch::{decode_cell, is_ranked};
use crate::limits::{CONFLICT_PAGE_BYTES, SHARD_PAGE_ROWS_MAX, SHARD_SCAN_ROWS};
use tetrarch_model::eventual::fate::{fate, losses};
use tetrarch_model::eventual::{
    Content, DataType, Dot, Fate, Field, FieldChange, FieldEdit, FieldKind, HiddenFinder,
    KeyChange, LostRecord, Ttl, rows,
};
use tetrarch_runtime::limits::{LEASE_TTL_MAX, LEASE_TTL_MIN};
use tetrarch_runtime::{Instant, boxed};

impl Shard {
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
        let mut hidden = HiddenFinder::default();
        visit_cells(
            &|range, limit| self.inner.shard_rows.scan(range, limit),
            key,
            |field, cell| {
                deletes_key |=
                    field == Field::whole_key() && cell.open_removals().any(|open| open == dot);
                latest = latest.max(cell.winner().map(|(dot, version)| (version.hlc, dot)));
                if data_type == DataType::Map {
                    hidden.add(&field, &cell);
                }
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
        // If no cell shows the write as lost (rank 2), a recorded loss still decides: its cell may be gone.
        if best.as_ref().is_none_or(|best| rank(best.fate) < 2)
            && let Some(lost) = recorded.into_iter().next()
        {
            let (fate, field) = (Fate::Lost { by: lost.by }, Some(lost.field.clone()));
            return Ok(WriteFate { fate, is_final: true, field, lost: Some(lost) });
        }
        // The deletion of a set or a map has lost if any element or field has survived it.
        let survivor = latest.filter(|_| deletes_key).map(|(_, by)| by);
        let hidden_by = hidden.finish().into_iter().find(|one| one.dot == dot).map(|one| one.by);
        if let (Some(best), Some(by)) = (&mut best, survivor.or(hidden_by))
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
        // The key of the last deleted set or map, and the number of its deletions that are not recorded as lost. They
        // count as open losses if a live cell of that key follows: the cell with the deletions sorts first.
        let mut deleted = (Bytes::new(), 0);
        let (mut hidden, mut map) = (HiddenFinder::default(), Bytes::new());
        loop {
            let (found, more) = self.rows_up_to(&range, false, SHARD_SCAN_ROWS)?;
            for (row, value) in &found {
                let (key, field, cell) = decode_cell(row, value)?;
                let ranked = is_ranked(shard_rows.data_type, &field);
                totals.cells += 1;
                if shard_rows.data_type == DataType::Map {
                    if map != key {
                        totals.open += hidden.finish().len() as u64;
                        map = key.clone();
                    }
                    hidden.add(&field, &cell);
                }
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
        totals.open += hidden.finish().len() as u64;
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
            Some(
                Content::Counter(_) | Content::Element | Content::ValueDropped | Content::Reset(_),
            ) => {}
        }
    }
    match (is_any, fields.is_empty()) {
        (false, _) => Err("no such loss is on record"),
        (true, true) => {
            Err("the lost write is a removal or an addition; repeat it if it is still wanted")
        }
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
