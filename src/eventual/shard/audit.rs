//! Digests over all rows: computed at open, and compared with those in memory.
//!
//! A wrong digest would report equal replicas as different, or different ones as equal. Promises:
//! an audit compares digests and rows of one moment, and blocks no writer. While writes continue it
//! tries again a few times, and then leaves the comparison to the next audit.

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::Shard;
use super::digests::{DigestDelta, ShardDigests};
use super::row_page::{PageBounds, RowSource};
use super::rows::LossPointer;
use super::types::{Audit, ReadError};
use super::write_batch::{ShardRows, decode_cell};
use crate::limits::{AUDIT_TRIES, SHARD_SCAN_BYTES, SHARD_SCAN_ROWS};
use tetrarch_model::eventual::rows;
use tetrarch_runtime::boxed;

/// Passes all visible rows of a range to `visit`, with one page in memory at a time. Returns their number.
fn for_each_row(
    shard_rows: &ShardRows,
    range: Range<Bytes>,
    mut visit: impl FnMut(&Bytes, &Bytes) -> Result<(), ReadError>,
) -> Result<u64, ReadError> {
    let bounds = PageBounds { rows: SHARD_SCAN_ROWS, bytes: SHARD_SCAN_BYTES };
    let mut count = 0;
    let mut next = Some(range.start);
    while let Some(start) = next {
        let page = shard_rows.part(&(start..range.end.clone()), bounds)?;
        for (row, value) in &page.rows {
            visit(row, value)?;
        }
        count += page.rows.len() as u64;
        next = page.next;
    }
    Ok(count)
}

/// Returns the digests over the visible rows, and the number of rows.
pub(crate) fn compute_digests(shard_rows: &ShardRows) -> Result<(ShardDigests, u64), ReadError> {
    let mut delta = DigestDelta::default();
    let cells = for_each_row(shard_rows, rows::all_cells(), |row, value| {
        let (key, field, cell) = decode_cell(row, value)?;
        delta.add_cell(row.len() + value.len(), &key, &field, &cell);
        for (dot, mark) in &cell.removed_unseen {
            if let Some(at) = shard_rows.get(&rows::lost_at_key(&key, &field, *dot))? {
                let swept_by = LossPointer::decode(&at)?.swept_by;
                delta.count_loss(false, (&key, &field, *dot), swept_by);
            } else if mark.by == *dot && mark.version.is_marker() {
                delta.count_open_removal(true);
            }
        }
        Ok(())
    })?;
    let losses = for_each_row(shard_rows, rows::prefix_lost(&[]), |row, at| {
        let (key, field, dot) = rows::split_lost_at_key(row)
            .ok_or_else(|| ReadError { reason: "the key of a loss row is malformed".to_owned() })?;
        delta.count_lost(&key, &field);
        delta.count_loss(true, (&key, &field, dot), LossPointer::decode(at)?.swept_by);
        Ok(())
    })?;
    let mut digests = ShardDigests::default();
    digests.add(&delta);
    Ok((digests, cells + losses))
}

impl Shard {
    /// Computes the digests of all rows and compares them with those in memory; `None` if writes
    /// were made during every pass.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    #[boxed]
    pub async fn audit(&self) -> Result<Option<Audit>, ReadError> {
        let shard = self.clone();
        let found = self.inner.env.tasks.blocking(move || shard.audit_now()).await?;
        if let Some(Audit { wrong, rows }) = &found {
            let count = wrong.len() as u64;
            self.inner.counts.bad_buckets.store(count, Ordering::Relaxed);
            let (namespace, rows) = (self.namespace(), *rows);
            if count > 0 {
                tracing::error!(
                    %namespace, rows, buckets = count,
                    "the digests of an eventual namespace do not match its rows; restart the \
                     node to compute them again"
                );
            } else {
                tracing::debug!(%namespace, rows, "the digests match the rows");
            }
        }
        Ok(found)
    }

    /// Returns whether the last audit found digests that do not match the rows.
    pub fn is_distrusted(&self) -> bool {
        self.inner.counts.bad_buckets.load(Ordering::Relaxed) > 0
    }

    fn audit_now(&self) -> Result<Option<Audit>, ReadError> {
        for _try in 0..AUDIT_TRIES {
            // The rows are deleted after the shard has stopped.
            if self.inner.stop.is_cancelled() {
                return Ok(None);
            }
            let before = self.log_tail();
            let (found, rows) = compute_digests(&self.inner.shard_rows)?;
            let live = self.inner.live.read();
            if live.index == before && !self.inner.stop.is_cancelled() {
                return Ok(Some(Audit { wrong: live.digests.differ(&found), rows }));
            }
        }
        Ok(None)
    }
}
