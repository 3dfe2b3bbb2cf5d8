//! What a patch must know about a whole map, so that it need not read all cells.
//!
//! Promises: a summary that is updated with each changed cell never has fewer bytes than the map, and
//! names no set that has members of an object beside its elements.

use bytes::Bytes;

use super::cell::Cell;
use super::cell_reader::CellReader;
use super::document::value;
use super::limits::SUMMARY_SETS_MAX;
use super::op::{Field, FieldKind};
use super::rows::key_cells;

/// The quotes, colon and comma of a member of an object.
const MEMBER_BYTES: usize = 4;
/// The quotes and comma of an element of a set.
pub(super) const ELEMENT_BYTES: usize = 3;

/// The length and the large sets of a map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MapSummary {
    /// At least the estimated length of the map's text, to which the limit of values applies.
    pub(super) bytes: usize,
    /// Whether measuring again would give the same length.
    pub(super) is_exact: bool,
    /// Paths below which no cells but their own elements are live.
    pub(super) sets: Vec<Vec<Bytes>>,
}

impl MapSummary {
    /// Reads all cells of a map, one at a time, and passes them on.
    pub(super) fn measure<V: CellReader>(
        view: &V,
        key: &[u8],
        mut each: impl FnMut(Field, Cell),
    ) -> Result<Self, V::Error> {
        let (mut bytes, mut counted) = (0, Vec::<Bytes>::new());
        view.visit_cells(key, key_cells(key), |field, cell| {
            if !cell.live.is_empty() {
                // The cells below a name are adjacent, so that each name counts once.
                let path = field.node_path();
                let shared = path.iter().zip(&counted).take_while(|(a, b)| a == b).count();
                let new = path.get(shared..).unwrap_or_default();
                if !new.is_empty() {
                    counted.truncate(shared);
                    counted.extend_from_slice(new);
                }
                bytes += names_bytes(new) + content_bytes(&field, &cell);
            }
            each(field, cell);
            true
        })?;
        Ok(Self { bytes, is_exact: true, sets: Vec::new() })
    }

    /// Takes the change of a cell into account.
    pub fn update(&mut self, field: &Field, before: Option<&Cell>, after: Option<&Cell>) {
        let [before, after] = [before, after].map(|cell| {
            cell.filter(|cell| !cell.live.is_empty()).map(|cell| content_bytes(field, cell))
        });
        self.bytes = self.bytes + after.unwrap_or(0) - before.unwrap_or(0);
        // Whether the names of the path appear or disappear too depends on other cells.
        self.is_exact &= before.is_some() == after.is_some();
        if before.is_none() && after.is_some() {
            let path = field.node_path();
            self.bytes += names_bytes(path);
            self.sets.retain(|set| path.len() <= set.len() || !path.starts_with(set));
        }
    }

    /// Notes that a path has no live cells below it but its elements.
    pub(super) fn add_set(&mut self, path: &[Bytes]) {
        self.sets.retain(|set| set != path);
        self.sets.truncate(SUMMARY_SETS_MAX - 1);
        // Copies, because a name may share the memory of its request.
        self.sets.insert(0, path.iter().map(|name| Bytes::copy_from_slice(name)).collect());
    }

    /// Estimates the memory of the summary.
    pub fn memory_bytes(&self) -> usize {
        let names = self.sets.iter().flatten().map(|name| name.len() + 2 * size_of::<Bytes>());
        size_of::<Self>() + names.sum::<usize>()
    }
}

impl Field {
    /// Returns the path of the object, set, counter or register to which the cell belongs.
    pub(super) fn node_path(&self) -> &[Bytes] {
        match self.path.split_last() {
            Some((_, set)) if self.kind == FieldKind::Element => set,
            _ => &self.path,
        }
    }
}

fn names_bytes(names: &[Bytes]) -> usize {
    names.iter().map(|name| name.len() + MEMBER_BYTES).sum()
}

fn content_bytes(field: &Field, cell: &Cell) -> usize {
    match field.kind {
        FieldKind::Register => value(cell).map_or(0, Bytes::len),
        FieldKind::Element => field.path.last().map_or(0, Bytes::len) + ELEMENT_BYTES,
        FieldKind::Exists | FieldKind::Counter => 0,
    }
}
