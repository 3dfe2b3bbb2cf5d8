//! Reads one key within a limit of memory, and measures sets and maps that exceed it.
//!
//! Promises: the cells of a set or a map are never in memory together. A key and the vector that is
//! returned with it are of one moment.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::Shard;
use super::rows::after;
use super::types::ReadError;
use super::write_batch::decode_cell;
use crate::limits::{KEY_CELLS_MAX, SHARD_SCAN_GROWTH, SHARD_SCAN_ROWS, WRITE_VIEW_BYTES_MAX};
use tetrarch_model::eventual::{
    Cell, DataType, Field, KeyView, Vector, ViewBuilder, ViewSize, read, rows,
};

/// Returns up to so many rows of a range.
pub(super) type ScanRows<'a> =
    &'a dyn Fn(&Range<Bytes>, usize) -> Result<Vec<(Bytes, Bytes)>, ReadError>;

/// Returns whether a key of this type can have many cells.
pub(super) const fn has_many_cells(data_type: DataType) -> bool {
    matches!(data_type, DataType::Set | DataType::Map)
}

/// Visits the cells of a key in order, as long as `visit` returns true. Returns whether it always did.
pub(super) fn visit_cells(
    scan: ScanRows<'_>,
    key: &[u8],
    visit: impl FnMut(Field, Cell) -> bool,
) -> Result<bool, ReadError> {
    visit_rows(scan, rows::key_cells(key), SHARD_SCAN_ROWS, visit)
}

/// Does the same for a range of rows, of which it first reads `step`.
pub(super) fn visit_rows(
    scan: ScanRows<'_>,
    mut range: Range<Bytes>,
    mut step: usize,
    mut visit: impl FnMut(Field, Cell) -> bool,
) -> Result<bool, ReadError> {
    loop {
        let found = scan(&range, step)?;
        for (row, value) in &found {
            let (_, field, cell) = decode_cell(row, value)?;
            if !visit(field, cell) {
                return Ok(false);
            }
        }
        let Some((last, _)) = found.last().filter(|_| found.len() >= step) else {
            return Ok(true);
        };
        range.start = after(last);
        step = (step * SHARD_SCAN_GROWTH).min(SHARD_SCAN_ROWS);
    }
}

/// Returns the content of a key; `None` for a set or a map of a size that does not fit.
fn view_if(
    scan: ScanRows<'_>,
    unexpired: &dyn Fn(Cell) -> Cell,
    data_type: DataType,
    key: &[u8],
    fits: impl Fn(&ViewSize) -> bool,
) -> Result<Option<KeyView>, ReadError> {
    if !has_many_cells(data_type) {
        let mut cells = Vec::new();
        visit_cells(scan, key, |field, cell| {
            cells.push((field, unexpired(cell)));
            true
        })?;
        return Ok(Some(read(data_type, &cells)));
    }
    let (mut builder, mut size) = (ViewBuilder::new(data_type), ViewSize::default());
    let is_whole = visit_cells(scan, key, |field, cell| {
        size.add(data_type, &field, &cell);
        builder.add(&field, &cell);
        fits(&size)
    })?;
    Ok(is_whole.then(|| builder.finish()))
}

/// Returns the content of a key for the result of a write; `None` for a large set or map.
pub(super) fn view_of_write(
    scan: ScanRows<'_>,
    unexpired: &dyn Fn(Cell) -> Cell,
    data_type: DataType,
    key: &[u8],
) -> Result<Option<KeyView>, ReadError> {
    view_if(scan, unexpired, data_type, key, |size| {
        size.cells <= KEY_CELLS_MAX && size.text_bytes <= WRITE_VIEW_BYTES_MAX
    })
}

impl Shard {
    /// Returns the content of a key, and the vector of the same moment. Blocks.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    #[cfg(test)]
    pub(crate) fn read(&self, key: &[u8]) -> Result<(KeyView, Arc<Vector>), ReadError> {
        Ok(self.read_if(key, |_| true)?.expect("every size fits"))
    }

    /// Returns the content of a key, and its vector. Reads sets and maps on a blocking thread.
    /// `None` for one of a size that does not fit.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub async fn get_if(
        &self,
        key: &Bytes,
        fits: impl Fn(&ViewSize) -> bool + Send + 'static,
    ) -> Result<Option<(KeyView, Arc<Vector>)>, ReadError> {
        if !has_many_cells(self.data_type()) {
            return self.read_if(key, fits);
        }
        let (shard, key) = (self.clone(), key.clone());
        self.inner.env.tasks.blocking(move || shard.read_if(&key, fits)).await
    }

    pub(super) fn read_if(
        &self,
        key: &[u8],
        fits: impl Fn(&ViewSize) -> bool,
    ) -> Result<Option<(KeyView, Arc<Vector>)>, ReadError> {
        let live = self.inner.live.read();
        let scan = |range: &_, limit| self.inner.shard_rows.scan(range, limit);
        let view = view_if(&scan, &|cell| self.unexpired(cell), self.data_type(), key, fits)?;
        Ok(view.map(|view| (view, Arc::clone(&live.vector))))
    }

    /// Measures a set or a map, but stops beyond so many cells. Writes go on meanwhile.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub async fn measure(&self, key: &Bytes, cells_max: usize) -> Result<ViewSize, ReadError> {
        let (shard, key) = (self.clone(), key.clone());
        let measure = move || {
            let scan = |range: &_, limit| shard.inner.shard_rows.scan(range, limit);
            let mut size = ViewSize::default();
            visit_cells(&scan, &key, |field, cell| {
                size.add(shard.data_type(), &field, &cell);
                size.cells <= cells_max
            })?;
            Ok(size)
        };
        self.inner.env.tasks.blocking(measure).await
    }
}
