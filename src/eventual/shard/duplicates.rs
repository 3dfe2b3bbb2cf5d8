//! Duplicates: requests with an idempotency key that more than one node has executed.
//!
//! A node cannot recognise the repetition of a write that it has not received, and asking the other
//! nodes would end its availability. But each operation carries the hashes of its key and request, so
//! a replica finds the duplicate when it applies the second operation. Both effects remain: the later
//! operations of a counter's node carry totals that include them.
//!
//! Promises: a replica that applies both operations while it has the record of the first reports
//! them. The rows are this replica's own: no digest covers them, and no state sync brings them.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::row_page::{PageBounds, RowSource};
use super::rows::{self as own_rows, DUPLICATE_COUNT_KEY, Duplicate, IdempotencyRow};
use super::types::ReadError;
use super::write_batch::WriteBatch;
use super::{Shard, ShardInner};
use crate::limits::{
    CONFLICT_PAGE_BYTES, DUPLICATE_WRITES_MAX, DUPLICATES_MAX, EVENTUAL_IDEMPOTENCY_KEEP_MS,
    SHARD_SCAN_ROWS,
};
use tetrarch_model::codec;
use tetrarch_model::eventual::Member;
use tetrarch_runtime::boxed;

/// A page of duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DuplicatePage {
    /// The duplicates, the oldest first.
    pub duplicates: Vec<Duplicate>,
    /// Where the next page begins; `None` on the last page.
    pub next: Option<Bytes>,
}

impl WriteBatch {
    /// Records a duplicate if two records of one idempotency key are of the same request.
    pub(crate) fn check_duplicate(
        &mut self,
        key: &Bytes,
        hash: u64,
        first: &IdempotencyRow,
        second: &IdempotencyRow,
    ) -> Result<(), ReadError> {
        if first.body != second.body || self.is_reuse(first, second) {
            return Ok(());
        }
        let mut writes = vec![first.dot, second.dot];
        writes.sort_unstable();
        let found = Duplicate { key: key.clone(), writes, hlc: first.hlc.min(second.hlc) };
        if self.retention.stores_duplicates {
            self.store_duplicate(own_rows::duplicate_key(first.hlc, hash), found.clone())?;
        }
        self.duplicates.push(found);
        Ok(())
    }

    /// Returns whether the second write is a new request with a key that had expired at its node.
    fn is_reuse(&self, first: &IdempotencyRow, second: &IdempotencyRow) -> bool {
        let origin = Member::from(second.dot.actor);
        // Timestamps alone do not show it, since the clocks of two nodes may differ by any amount.
        let ack = self.head.stability_acks.get(&origin);
        let had_first = origin == Member::from(first.dot.actor)
            || origin == self.shard_rows.member
            || ack.is_some_and(|ack| ack.vector.covers(first.dot));
        let is_late = first.hlc.ms().abs_diff(second.hlc.ms()) > EVENTUAL_IDEMPOTENCY_KEEP_MS;
        first.dot.actor == second.dot.actor || (had_first && is_late)
    }

    fn store_duplicate(&mut self, row: Bytes, mut found: Duplicate) -> Result<(), ReadError> {
        match self.get(&row)?.as_ref().map(Duplicate::decode).transpose()? {
            Some(known) => {
                found.hlc = found.hlc.min(known.hlc);
                found.writes.extend(known.writes);
                found.writes.sort_unstable();
                found.writes.dedup();
                found.writes.truncate(DUPLICATE_WRITES_MAX);
            }
            None => self.make_space_for_duplicate()?,
        }
        self.put_row(row, Some(found.encode()));
        Ok(())
    }

    /// Counts a new row, or removes the oldest one for it.
    fn make_space_for_duplicate(&mut self) -> Result<(), ReadError> {
        let count: u64 = match self.get(DUPLICATE_COUNT_KEY)? {
            Some(row) => codec::decode_whole("the number of duplicates", &row)?,
            None => 0,
        };
        if count < DUPLICATES_MAX {
            let row = codec::encode_whole(&(count + 1), 8);
            self.put_row(Bytes::from_static(DUPLICATE_COUNT_KEY), Some(row));
        } else if let Some((oldest, _)) = self.scan(&own_rows::all_duplicates(), 1)?.pop() {
            self.put_row(Bytes::copy_from_slice(&oldest), None);
        }
        Ok(())
    }
}

impl ShardInner {
    /// Counts the duplicates of a flushed batch, and logs the first of them.
    pub(super) fn report_duplicates(&self, duplicates: &[Duplicate]) {
        let Some(Duplicate { writes, .. }) = duplicates.first() else { return };
        self.counts.duplicates.fetch_add(duplicates.len() as u64, Ordering::Relaxed);
        let receipts: Vec<String> = writes.iter().map(ToString::to_string).collect();
        tracing::warn!(
            namespace = %self.namespace, count = duplicates.len(), first = receipts.join(" "),
            "requests with an idempotency key took effect at more than one node: \
             `tetrarch ns conflicts --duplicates` lists them"
        );
    }
}

impl Shard {
    /// Returns up to `limit` duplicates of keys with a prefix, from a position on.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    #[boxed]
    pub async fn duplicates(
        &self,
        from: Option<Bytes>,
        limit: usize,
        prefix: Bytes,
    ) -> Result<DuplicatePage, ReadError> {
        let shard_rows = self.inner.shard_rows.clone();
        let read = move || {
            let (mut page, mut bytes) = (DuplicatePage::default(), 0);
            let bounds = PageBounds { rows: SHARD_SCAN_ROWS, bytes: CONFLICT_PAGE_BYTES };
            let all = own_rows::all_duplicates();
            let mut next = Some(from.unwrap_or_default().max(all.start));
            while let Some(from) = next {
                let found = shard_rows.part(&(from..all.end.clone()), bounds)?;
                for (row, value) in &found.rows {
                    let duplicate = Duplicate::decode(value)?;
                    if !duplicate.key.starts_with(&prefix) {
                        continue;
                    }
                    if page.duplicates.len() >= limit.max(1) || bytes >= CONFLICT_PAGE_BYTES {
                        page.next = Some(Bytes::copy_from_slice(row));
                        return Ok(page);
                    }
                    bytes += value.len();
                    page.duplicates.push(duplicate);
                }
                next = found.next;
            }
            Ok(page)
        };
        self.inner.env.tasks.blocking(read).await
    }
}
