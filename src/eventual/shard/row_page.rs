//! Pages of rows, limited by number and bytes.
//!
//! One row may hold a hundred long values, so a scan over all rows must not hold thousands of them
//! at once. Promises: a page stays within its limits, but has at least one row if there is any. Its
//! `next` is behind all of its rows and skips none. Relies on the pages of `storage::state`, which
//! stop reading when they are full.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use bytes::Bytes;

use super::rows::after;
use super::types::ReadError;
use super::write_batch::{ShardRows, WriteBatch};
use tetrarch_storage::state::{CheckpointRows, Page};

/// The limits of a page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageBounds {
    /// The maximum number of rows.
    pub(crate) rows: usize,
    /// The approximate maximum of bytes.
    pub(crate) bytes: usize,
}

/// A page of rows from the start of a range.
#[derive(Debug)]
pub(crate) struct RowPage {
    /// The rows, in order.
    pub(crate) rows: Vec<(Bytes, Bytes)>,
    /// Where the next page begins; `None` if there is none.
    pub(crate) next: Option<Bytes>,
}

/// Rows of a shard: the visible ones, or those of a checkpoint.
pub(crate) trait RowSource {
    /// Returns a row.
    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, ReadError>;

    /// Returns a page of rows.
    fn part(&self, range: &Range<Bytes>, bounds: PageBounds) -> Result<RowPage, ReadError>;
}

impl RowSource for CheckpointRows {
    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, ReadError> {
        Ok(Self::get(self, row)?)
    }

    fn part(&self, range: &Range<Bytes>, bounds: PageBounds) -> Result<RowPage, ReadError> {
        let (rows, more) = self.page(range, bounds.rows, bounds.bytes)?;
        let next = rows.last().filter(|_| more).map(|(row, _)| after(row));
        Ok(RowPage { rows, next })
    }
}

impl RowSource for ShardRows {
    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, ReadError> {
        Self::get(self, row)
    }

    fn part(&self, range: &Range<Bytes>, bounds: PageBounds) -> Result<RowPage, ReadError> {
        if range.is_empty() {
            return Ok(RowPage { rows: Vec::new(), next: None });
        }
        let page = Page {
            from: range.start.clone(),
            to: Some(range.end.clone()),
            reverse: false,
            at: None,
            limit: bounds.rows,
            bytes_max: bounds.bytes,
            keys_only: false,
        };
        let found = self.state.page(self.group, page)?;
        let found = found.map_err(|gone| ReadError { reason: gone.to_string() })?;
        let last = found.rows.last().filter(|_| found.more);
        let next = last.map(|(row, _)| after(row));
        Ok(RowPage { rows: found.rows, next })
    }
}

impl WriteBatch {
    /// Returns a page of rows as they will be. Changed rows are merged in as far as the visible
    /// ones were read.
    pub(crate) fn part(
        &self,
        range: &Range<Bytes>,
        bounds: PageBounds,
    ) -> Result<RowPage, ReadError> {
        let RowPage { rows, next } = self.shard_rows.part(range, bounds)?;
        let mut merged: BTreeMap<Bytes, Option<Bytes>> =
            rows.into_iter().map(|(row, value)| (row, Some(value))).collect();
        let up_to = next.as_ref().unwrap_or(&range.end);
        if range.start < *up_to {
            let here = (Bound::Included(&range.start), Bound::Excluded(up_to));
            let changed = self.rows.range::<Bytes, _>(here);
            merged.extend(changed.map(|(row, value)| (row.clone(), value.clone())));
        }
        let rows = merged.into_iter().filter_map(|(row, value)| Some((row, value?)));
        Ok(RowPage { rows: rows.collect(), next })
    }
}
