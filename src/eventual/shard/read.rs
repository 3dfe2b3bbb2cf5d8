//! Reads of a shard: whether a key exists, and pages of keys.
//!
//! Every replica answers by itself, also when it is cut off. Promises:
//! A page of keys contains at least what its vector
//! covers. A scan from page to page skips no key that exists throughout.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::Shard;
use super::key_view::{has_many_cells, visit_rows};
use super::rows::after;
use super::types::{KeyPage, KeyPageRequest, ReadError};
use super::write_batch::decode_cell;
use crate::limits::{
    PAGE_KEY_ROWS_MAX, SHARD_LOOK_ROWS, SHARD_PAGE_ROWS_MAX, SHARD_SCAN_BYTES, SHARD_SCAN_GROWTH,
    SHARD_SCAN_ROWS,
};
use tetrarch_model::eventual::{
    Cell, DataType, Field, Hlc, KeyContent, KeyView, Vector, ViewSize, read, rows,
};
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

    /// Returns whether a key has a version from before a time, or one that a vector covers.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub async fn has_version_before(
        &self,
        key: &Bytes,
        time: Hlc,
        known: Arc<Vector>,
    ) -> Result<bool, ReadError> {
        let (shard_rows, cells) = (self.inner.shard_rows.clone(), rows::key_cells(key));
        let search = move || {
            let scan = |range: &_, limit| shard_rows.scan(range, limit);
            let is_newer = |_, cell: Cell| {
                cell.live.iter().all(|(dot, version)| version.hlc > time && !known.covers(*dot))
            };
            Ok(!visit_rows(&scan, cells, SHARD_LOOK_ROWS, is_newer)?)
        };
        self.inner.env.tasks.blocking(search).await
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
