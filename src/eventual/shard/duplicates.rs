//! Lists duplicates: requests with an idempotency key that more than one node has executed.
//!
//! The list is for operators. The later executions are taken back by `take_backs`, which does not depend on it.
//!
//! Promises: a replica that learns of a second execution while it has the record of the first lists both. The rows are
//! this replica's own: no digest covers them.

use bytes::Bytes;

use super::Shard;
use super::row_page::{PageBounds, RowSource};
use super::rows::{self as own_rows, DUPLICATE_COUNT_KEY, Duplicate, IdempotencyRow};
use super::types::ReadError;
use super::write_batch::WriteBatch;
use crate::limits::{CONFLICT_PAGE_BYTES, DUPLICATE_WRITES_MAX, DUPLICATES_MAX, SHARD_SCAN_ROWS};
use tetrarch_model::codec;
use tetrarch_model::eventual::KeyedRequest;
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
    /// Lists the executions of a request. `first` is its record, whose write release 0.6.0 has not put among them.
    pub(crate) fn list_duplicate(
        &mut self,
        request: &KeyedRequest,
        first: &IdempotencyRow,
    ) -> Result<(), ReadError> {
        let mut writes: Vec<_> = request.executions().map(|execution| execution.dot).collect();
        if request.writes.iter().all(|write| write.dot != first.dot) {
            writes.push(first.dot);
        }
        if writes.len() < 2 {
            return Ok(());
        }
        self.duplicates += 1;
        writes.sort_unstable();
        let hlc = request.executions().map(|execution| execution.hlc).fold(first.hlc, Ord::min);
        let found = Duplicate { key: request.key.clone(), writes, hlc };
        self.store_duplicate(own_rows::duplicate_key(first.hlc, request.hash), found)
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
