//! Deletes a set or a map, in parts if it is too large for one operation.
//!
//! A part is an untracked removal of some cells. The usual deletion of
//! what is left follows the parts. Only that operation has the idempotency key and the marker, so a
//! retry continues an interrupted deletion, and a deletion has one fate.
//!
//! Promises: a part removes at least one cell and leaves at least one. The memory that a deletion
//! needs does not grow with the key.

use bytes::Bytes;

use super::cell::Cell;
use super::cell_reader::CellReader;
use super::document::DocumentTree;
use super::limits::OP_CELLS_MAX;
use super::op::{Field, FieldKind, OpKind};
use super::op_builder::OpBuilder;
use super::request::{DataType, KeyChange, KeyWrite, LocalError, OpOrigin, OpRejection};
use super::rows::{key_cells, path_cells};

/// The live cells after a part that tell whether its last register is hidden by other content. The
/// first of them may be an element of the same name, which does not tell.
const LOOKAHEAD_CELLS: usize = 2;

/// The most bytes of a removed dot in an operation, and of a change without its names and dots.
const ENTRY_BYTES_MAX: usize = 32;

/// The size at which a part ends.
#[derive(Clone, Copy, Debug)]
pub struct PartLimits {
    /// The number of cells, which must be well below [`OP_CELLS_MAX`].
    pub cells: usize,
    /// The bytes of the key and the changes.
    pub bytes: usize,
}

/// A part of a deletion.
#[derive(Clone, Debug)]
pub struct DeletionPart {
    /// The operation.
    pub kind: OpKind,
    /// The path at which the next part begins.
    pub next: Vec<Bytes>,
}

/// Adds the removal of all cells of a set or a map to the operation.
pub(super) fn delete_all<V: CellReader>(
    view: &V,
    builder: &mut OpBuilder<'_>,
) -> Result<(), LocalError<V::Error>> {
    let key = &builder.write.key;
    let (mut tree, mut cells) = (DocumentTree::default(), 0);
    let fits = view.visit_cells(key, key_cells(key), |field, cell| {
        if cell.has_content() {
            cells += 1;
            tree.insert(field, cell);
        }
        cells <= OP_CELLS_MAX
    });
    if !fits.map_err(LocalError::View)? {
        return Err(OpRejection::TooMany { limit: OP_CELLS_MAX }.into());
    }
    tree.clear(&[], builder);
    Ok(())
}

/// Returns the part of a deletion that begins at a path. Returns `None` if no more than one part is left
/// from there on, and for other writes.
///
/// # Errors
///
/// When the part has versions that cannot be removed yet, or the cells cannot be read.
pub fn deletion_part<V: CellReader>(
    ty: DataType,
    view: &V,
    origin: OpOrigin<'_>,
    write: &KeyWrite,
    from: &[Bytes],
    limits: PartLimits,
) -> Result<Option<DeletionPart>, LocalError<V::Error>> {
    if write.change != KeyChange::Delete {
        return Ok(None);
    }
    let key = &write.key;
    let mut tree = DocumentTree::default();
    let mut next = None;
    let mut live_beyond = 0;
    let mut last_path = None;
    let (mut cells, mut bytes) = (0, key.len());
    view.visit_cells(key, path_cells(key, from).start..key_cells(key).end, |field, cell| {
        if cell.has_content() {
            cells += 1;
            bytes += removal_bytes_max(&field, &cell);
            // A part that ended among the cells of one path could uncover a hidden one.
            let begins_path = last_path.as_ref().is_some_and(|last| *last != field.path);
            let is_full = cells > limits.cells || bytes > limits.bytes;
            if next.is_some() || (begins_path && is_full) {
                next.get_or_insert_with(|| field.clone());
                live_beyond += usize::from(!cell.live.is_empty());
            }
            last_path = Some(field.path.clone());
            tree.insert(field, cell);
        }
        live_beyond < LOOKAHEAD_CELLS
    })
    .map_err(LocalError::View)?;
    let Some(next) = next else { return Ok(None) };
    let write = KeyWrite { idempotency_key: None, ..write.clone() };
    let mut builder = OpBuilder::new(OpOrigin { tracks_removals: false, ..origin }, &write);
    tree.clear(&[], &mut builder);
    builder.end_before(&next);
    Ok(Some(DeletionPart { kind: builder.finish(ty, view)?, next: next.path }))
}

fn removal_bytes_max(field: &Field, cell: &Cell) -> usize {
    let names: usize = field.path.iter().map(|name| name.len() + 2).sum();
    let removed = 1 + cell.live.len() + cell.open_removals().count();
    // A subtotal in the record of a reset takes a dot and an integer.
    let earlier: usize = cell.resets().map(|(_, reset)| 1 + reset.subtotals.len()).sum();
    let subtotals = if field.kind == FieldKind::Counter { cell.live.len() + earlier } else { 0 };
    names + (removed + 2 * subtotals) * ENTRY_BYTES_MAX
}
