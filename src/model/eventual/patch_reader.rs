//! Reads the cells of a map on which a patch depends.
//!
//! Those are all cells of the fields that it replaces or removes, and for each other path that it names
//! enough cells to tell the kind of content. Promises: the patch gives the same operation, or the same
//! rejection, as with all cells of the map.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::cell_reader::CellReader;
use super::document::DocumentTree;
use super::make_op::{bounded, element};
use super::map_summary::MapSummary;
use super::op::{Field, FieldKind};
use super::request::{FieldChange, FieldEdit};
use super::rows::path_cells;
use crate::json::Json;

/// The part of a map that was read for a patch.
pub(super) struct PatchReader<'a, V> {
    view: &'a V,
    key: &'a [u8],
    pub(super) tree: DocumentTree,
    summary: MapSummary,
    /// The paths of which the tree has all cells.
    complete: BTreeSet<Vec<Bytes>>,
    /// The paths that the tree shows to be objects.
    objects: BTreeSet<Vec<Bytes>>,
}

impl<'a, V: CellReader> PatchReader<'a, V> {
    /// Reads all of a small map, and summarizes a large one that has no summary.
    pub(super) fn new(view: &'a V, key: &'a [u8]) -> Result<Self, V::Error> {
        let (mut tree, mut complete) = (DocumentTree::default(), BTreeSet::new());
        let summary = if let Some(summary) = view.summary(key) {
            summary
        } else {
            let mut cells = 0;
            let summary = MapSummary::measure(view, key, |field, cell| {
                cells += 1;
                if cells <= V::SMALL_CELLS_MAX {
                    tree.insert(field, cell);
                }
            })?;
            if cells <= V::SMALL_CELLS_MAX {
                complete.insert(Vec::new());
            } else {
                view.keep_summary(key, summary.clone());
            }
            summary
        };
        Ok(Self { view, key, tree, summary, complete, objects: BTreeSet::new() })
    }

    /// Returns the length of the map, or a greater one that still fits.
    pub(super) fn bytes(self, fits: impl Fn(usize) -> bool) -> Result<usize, V::Error> {
        if self.summary.is_exact || fits(self.summary.bytes) {
            return Ok(self.summary.bytes);
        }
        let exact = MapSummary::measure(self.view, self.key, |_, _| {})?;
        self.view.keep_summary(self.key, MapSummary { sets: self.summary.sets, ..exact });
        Ok(exact.bytes)
    }

    /// Reads the cells for a merge patch of the object at a path.
    pub(super) fn read_for_merge(
        &mut self,
        path: &mut Vec<Bytes>,
        members: &[(String, Json)],
    ) -> Result<(), V::Error> {
        self.read_kind(path)?;
        if self.is_complete(path) {
            return Ok(());
        }
        for (name, value) in members {
            path.push(Bytes::from(name.clone()));
            match value {
                Json::Object(members) => self.read_for_merge(path, members)?,
                _ => self.read_all(path)?,
            }
            path.pop();
        }
        Ok(())
    }

    /// Reads the cells for the change of one field.
    pub(super) fn read_for_edit(&mut self, change: &FieldChange) -> Result<(), V::Error> {
        let path = change.path.as_slice();
        for around in prefixes(path).take(path.len()) {
            self.read_kind(around)?;
        }
        match &change.edit {
            FieldEdit::Put(_) | FieldEdit::Delete => self.read_all(path),
            FieldEdit::SetEdit { add, remove } if self.is_only_a_set(path)? => {
                // An invalid name has no cell.
                for field in add.iter().chain(remove).flat_map(|name| element(path, name)) {
                    self.read_cell(field)?;
                }
                Ok(())
            }
            FieldEdit::Add(_) | FieldEdit::SetEdit { .. } => self.read_kind(path),
        }
    }

    /// Returns whether a path is known to hold elements or nothing.
    fn is_only_a_set(&mut self, path: &[Bytes]) -> Result<bool, V::Error> {
        if !self.summary.sets.iter().any(|set| set == path) {
            return Ok(false);
        }
        for kind in [FieldKind::Exists, FieldKind::Register, FieldKind::Counter] {
            if self.read_cell(Field { path: path.to_vec(), kind })? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads the cells of a path that tell its kind. If it is an object only by its members, those are all its cells, since
    /// a write removes what the members hide. The whole map hides nothing.
    fn read_kind(&mut self, path: &[Bytes]) -> Result<(), V::Error> {
        if self.is_complete(path) || self.objects.contains(path) {
            return Ok(());
        }
        let mut cells = 0;
        let mut has_member = false;
        let exists = self.read_cell(Field { path: path.to_vec(), kind: FieldKind::Exists })?;
        if !exists {
            self.view.visit_cells(self.key, path_cells(self.key, path), |field, cell| {
                has_member |= !cell.live.is_empty() && field.node_path().len() > path.len();
                cells += 1;
                self.tree.insert(field, cell);
                !(has_member && path.is_empty())
            })?;
        }
        if exists || has_member {
            self.objects.insert(path.to_vec());
            return Ok(());
        }
        self.complete.insert(path.to_vec());
        if cells > V::SMALL_CELLS_MAX {
            self.summary.add_set(path);
            self.view.keep_summary(self.key, self.summary.clone());
        }
        Ok(())
    }

    /// Reads all cells at and below a path.
    fn read_all(&mut self, path: &[Bytes]) -> Result<(), V::Error> {
        if !self.is_complete(path) {
            self.view.visit_cells(self.key, path_cells(self.key, path), |field, cell| {
                self.tree.insert(field, cell);
                true
            })?;
        }
        Ok(())
    }

    /// Reads one cell; returns whether it is live.
    fn read_cell(&mut self, field: Field) -> Result<bool, V::Error> {
        let Some(cell) = self.view.cell(self.key, &field)? else { return Ok(false) };
        let is_live = !cell.live.is_empty();
        self.tree.insert(field, cell);
        Ok(is_live)
    }

    /// Returns whether the tree has all cells of a path. One that is too long has none.
    fn is_complete(&self, path: &[Bytes]) -> bool {
        bounded(path).is_err() || prefixes(path).any(|around| self.complete.contains(around))
    }
}

/// Returns the prefixes of a path, from the empty one to the path itself.
fn prefixes(path: &[Bytes]) -> impl Iterator<Item = &[Bytes]> {
    (0..=path.len()).filter_map(|depth| path.get(..depth))
}
