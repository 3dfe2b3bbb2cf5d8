//! Read access to the cells that a write may change.

use std::ops::Range;

use bytes::Bytes;

use super::cell::Cell;
use super::limits::SMALL_MAP_CELLS_MAX;
use super::map_summary::MapSummary;
use super::op::Field;
use super::rows::cell_key;

/// The cells of a replica. The provided methods suffice for a reader of small keys.
pub trait CellReader {
    /// The error of a failed read.
    type Error;

    /// The most cells of a map, or of a set in a map, that are read again instead of summarized.
    const SMALL_CELLS_MAX: usize = SMALL_MAP_CELLS_MAX;

    /// Returns one cell.
    ///
    /// # Errors
    ///
    /// When it cannot be read.
    fn cell(&self, key: &[u8], field: &Field) -> Result<Option<Cell>, Self::Error>;

    /// Returns all cells of a key, in the order of fields.
    ///
    /// # Errors
    ///
    /// When they cannot be read.
    fn cells_of(&self, key: &[u8]) -> Result<Vec<(Field, Cell)>, Self::Error>;

    /// Visits the cells in a range of the rows of a key, in order, as long as `visit` returns true.
    /// Returns whether it always did.
    ///
    /// # Errors
    ///
    /// When they cannot be read.
    fn visit_cells(
        &self,
        key: &[u8],
        rows: Range<Bytes>,
        mut visit: impl FnMut(Field, Cell) -> bool,
    ) -> Result<bool, Self::Error> {
        let mut cells = self.cells_of(key)?.into_iter();
        Ok(cells.all(|(field, cell)| !rows.contains(&cell_key(key, &field)) || visit(field, cell)))
    }

    /// Returns the summary of a map, if the reader has kept it.
    fn summary(&self, _key: &[u8]) -> Option<MapSummary> {
        None
    }

    /// Offers the summary of a map. A reader that keeps it must [update](MapSummary::update) it with
    /// each change of the map's cells.
    fn keep_summary(&self, _key: &[u8], _summary: MapSummary) {}
}
