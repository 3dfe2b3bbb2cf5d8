//! JSON documents as cells: one for each leaf, so that writes to different fields never conflict.
//!
//! A document stored as one value would lose a whole concurrent write. Stored as cells, it loses at
//! most a field that two clients wrote concurrently, and the loss names the field. Every object has
//! an `Exists` cell, so that it may be empty, and so that a deletion concurrent with a write to a
//! field can be recognised. An array is one register.
//!
//! Concurrent writes may give one path several kinds of content. A read returns the first of
//! object, set, counter and register; the others stay until the field is written or removed.
//!
//! Promises: a read returns what was written, with members in the order of their names. Relies on
//! `local` for which versions may be removed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::cell::{Cell, Content};
use super::cell_reader::CellReader;
use super::deletion::delete_all;
use super::make_op::{OpBuilder, bounded, element, unsupported};
use super::map_summary::ELEMENT_BYTES;
use super::op::{Field, FieldKind};
use super::patch_reader::PatchReader;
use super::request::{DataType, FieldChange, FieldEdit, KeyChange, LocalError, OpRejection};
use crate::eventual::limits::OP_CELLS_MAX;
use crate::json::Json;
use tetrarch_runtime::CollectBTree;

/// The cells of a document as a tree; each node is an object or a leaf.
#[derive(Debug, Default)]
pub(super) struct DocumentTree {
    exists: Option<Cell>,
    register: Option<Cell>,
    counter: Option<Cell>,
    elements: BTreeMap<Bytes, Cell>,
    children: BTreeMap<Bytes, Self>,
}

/// The kind of content that a read returns for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeKind {
    Missing,
    Object,
    Set,
    Counter,
    Register,
}

impl NodeKind {
    const fn name(self) -> &'static str {
        match self {
            Self::Missing => "nothing",
            Self::Object => "an object",
            Self::Set => "a set",
            Self::Counter => "a counter",
            Self::Register => "a value",
        }
    }
}

impl DocumentTree {
    /// Adds a cell of the document.
    pub(super) fn insert(&mut self, mut field: Field, cell: Cell) {
        let own = if field.kind == FieldKind::Element { field.path.pop() } else { None };
        let at = field.path.into_iter().fold(self, |at, name| at.children.entry(name).or_default());
        match field.kind {
            FieldKind::Exists => at.exists = Some(cell),
            FieldKind::Register => at.register = Some(cell),
            FieldKind::Counter => at.counter = Some(cell),
            FieldKind::Element => drop(at.elements.insert(own.unwrap_or_default(), cell)),
        }
    }

    fn shape(&self) -> NodeKind {
        let is_object = is_live(self.exists.as_ref())
            || self.children.values().any(|child| child.shape() != NodeKind::Missing);
        if is_object {
            NodeKind::Object
        } else if self.elements.values().any(|cell| is_live(Some(cell))) {
            NodeKind::Set
        } else if is_live(self.counter.as_ref()) {
            NodeKind::Counter
        } else if is_live(self.register.as_ref()) {
            NodeKind::Register
        } else {
            NodeKind::Missing
        }
    }

    fn at(&self, path: &[Bytes]) -> Option<&Self> {
        path.iter().try_fold(self, |at, name| at.children.get(name))
    }

    /// Removes everything in this node.
    pub(super) fn clear(&self, path: &[Bytes], builder: &mut OpBuilder<'_>) {
        let cells = [
            (FieldKind::Exists, &self.exists),
            (FieldKind::Register, &self.register),
            (FieldKind::Counter, &self.counter),
        ];
        let is_shown = self.shape() == NodeKind::Register;
        for (kind, cell) in cells {
            let Some(cell) = cell else { continue };
            let winner = cell.winner().map(|(dot, _)| dot);
            let is_value = kind == FieldKind::Register;
            builder.remove(&field(path, kind), cell, |dot| {
                !is_value || (is_shown && winner == Some(dot))
            });
        }
        for (name, cell) in &self.elements {
            let mut element = field(path, FieldKind::Element);
            element.path.push(name.clone());
            builder.remove(&element, cell, |_| true);
        }
        for (name, child) in &self.children {
            child.clear(&within(path, name), builder);
        }
    }
}

/// Adds the requested change of a document to the operation.
pub(super) fn change<V: CellReader>(
    view: &V,
    builder: &mut OpBuilder<'_>,
) -> Result<(), LocalError<V::Error>> {
    let write = builder.write;
    let new_reader = || PatchReader::new(view, &write.key).map_err(LocalError::View);
    let (reader, added) = match &write.change {
        KeyChange::Put { value, .. } => {
            let document = object(value, builder)?;
            let mut tree = DocumentTree::default();
            for (field, cell) in view.cells_of(&write.key).map_err(LocalError::View)? {
                tree.insert(field, cell);
            }
            tree.clear(&[], builder);
            put(&mut Vec::new(), Some(&tree), &Json::Object(document), builder)?;
            return Ok(());
        }
        KeyChange::Delete => return delete_all(view, builder),
        KeyChange::Merge(patch) => {
            let members = object(patch, builder)?;
            let mut reader = new_reader()?;
            reader.read_for_merge(&mut Vec::new(), &members).map_err(LocalError::View)?;
            merge(&mut Vec::new(), Some(&reader.tree), &members, builder)?;
            (reader, patch.len())
        }
        KeyChange::Fields(fields) => {
            one_each(fields)?;
            let (mut reader, mut bytes) = (new_reader()?, 0);
            for change in fields {
                bounded(&change.path)?;
                reader.read_for_edit(change).map_err(LocalError::View)?;
                bytes += edit(&reader.tree, change, builder)?;
            }
            (reader, bytes)
        }
        KeyChange::Add(_) | KeyChange::SetEdit { .. } | KeyChange::PutWithTtl { .. } => {
            return Err(unsupported(DataType::Map, "put a JSON object, or patch its fields").into());
        }
    };
    // A patch that only removes is accepted at any size.
    if builder.puts() {
        let fits = |bytes: usize| builder.fits("document", bytes + added);
        fits(reader.bytes(|bytes| fits(bytes).is_ok()).map_err(LocalError::View)?)?;
    }
    Ok(())
}

/// Puts a value where everything has been removed.
fn put(
    path: &mut Vec<Bytes>,
    here: Option<&DocumentTree>,
    value: &Json,
    builder: &mut OpBuilder<'_>,
) -> Result<(), OpRejection> {
    bounded(path)?;
    if let Json::Object(members) = value {
        let cell = here.and_then(|tree| tree.exists.as_ref());
        builder.present(&field(path, FieldKind::Exists), cell);
        for (name, value) in members {
            path.push(Bytes::from(name.clone()));
            put(path, here.and_then(|tree| tree.children.get(name.as_bytes())), value, builder)?;
            path.pop();
        }
    } else {
        let cell = here.and_then(|tree| tree.register.as_ref());
        let mut text = Vec::with_capacity(value.bytes());
        value.write(&mut text);
        let content = Content::Value { value: text.into(), content_type: None };
        builder.put(&field(path, FieldKind::Register), cell, content);
    }
    Ok(())
}

/// Applies a JSON merge patch (RFC 7396).
fn merge(
    path: &mut Vec<Bytes>,
    here: Option<&DocumentTree>,
    members: &[(String, Json)],
    builder: &mut OpBuilder<'_>,
) -> Result<(), OpRejection> {
    bounded(path)?;
    if here.is_none_or(|tree| tree.shape() != NodeKind::Object) {
        clear(path, here, builder);
        let cell = here.and_then(|tree| tree.exists.as_ref());
        builder.present(&field(path, FieldKind::Exists), cell);
    }
    for (name, value) in members {
        let child = here.and_then(|tree| tree.children.get(name.as_bytes()));
        path.push(Bytes::from(name.clone()));
        match value {
            Json::Null => clear(path, child, builder),
            Json::Object(members) => merge(path, child, members, builder)?,
            value => {
                clear(path, child, builder);
                put(path, child, value, builder)?;
            }
        }
        path.pop();
    }
    Ok(())
}

fn clear(path: &[Bytes], here: Option<&DocumentTree>, builder: &mut OpBuilder<'_>) {
    if let Some(tree) = here {
        tree.clear(path, builder);
    }
}

/// Changes one field; returns how many bytes that may add.
fn edit(
    tree: &DocumentTree,
    change: &FieldChange,
    builder: &mut OpBuilder<'_>,
) -> Result<usize, OpRejection> {
    let here = tree.at(&change.path);
    if change.edit == FieldEdit::Delete {
        clear(&change.path, here, builder);
        return Ok(0);
    }
    for (depth, _) in change.path.iter().enumerate() {
        let around = change.path.get(..depth).unwrap_or_default();
        let parent = tree.at(around);
        expect(NodeKind::Object, around, parent)?;
        if parent.is_none_or(|parent| parent.shape() == NodeKind::Missing) {
            let cell = parent.and_then(|parent| parent.exists.as_ref());
            builder.present(&field(around, FieldKind::Exists), cell);
        }
    }
    match &change.edit {
        FieldEdit::Put(value) => {
            let json = parsed(value, builder)?;
            clear(&change.path, here, builder);
            put(&mut change.path.clone(), here, &json, builder)?;
            Ok(value.len())
        }
        FieldEdit::Add(by) => {
            expect(NodeKind::Counter, &change.path, here)?;
            let cell = here.and_then(|tree| tree.counter.as_ref());
            builder.add(&field(&change.path, FieldKind::Counter), cell, *by)?;
            Ok(0)
        }
        FieldEdit::SetEdit { add, remove } => {
            expect(NodeKind::Set, &change.path, here)?;
            if add.len() + remove.len() > OP_CELLS_MAX {
                return Err(OpRejection::TooMany { limit: OP_CELLS_MAX });
            }
            let known = |name: &Bytes| here.and_then(|tree| tree.elements.get(name));
            for name in remove {
                if let Some(cell) = known(name) {
                    builder.remove(&element(&change.path, name)?, cell, |_| true);
                }
            }
            for name in add {
                builder.present(&element(&change.path, name)?, known(name));
            }
            Ok(add.iter().map(|name| name.len() + ELEMENT_BYTES).sum())
        }
        FieldEdit::Delete => Ok(0),
    }
}

/// Rejects a change of a field that holds another kind of content.
fn expect(kind: NodeKind, path: &[Bytes], here: Option<&DocumentTree>) -> Result<(), OpRejection> {
    let found = here.map_or(NodeKind::Missing, DocumentTree::shape);
    if found == kind || found == NodeKind::Missing {
        return Ok(());
    }
    let names: Vec<_> = path.iter().map(|name| String::from_utf8_lossy(name)).collect();
    Err(OpRejection::Holds { path: format!("/{}", names.join("/")), holds: found.name() })
}

/// Rejects fields that occur twice, or together with a field that contains them.
fn one_each(fields: &[FieldChange]) -> Result<(), OpRejection> {
    let malformed = |reason: &str| OpRejection::Malformed { reason: reason.to_owned() };
    let paths: BTreeSet<&[Bytes]> =
        fields.iter().map(|change| change.path.as_slice()).collect_btree();
    // In sorted order a path comes right before the paths that begin with it.
    let nested = paths.iter().zip(paths.iter().skip(1)).any(|(a, b)| b.starts_with(a));
    if nested || paths.len() < fields.len() {
        return Err(malformed("a field occurs twice, or together with a field that contains it"));
    }
    if paths.contains(&[][..]) {
        return Err(malformed("the name of a field must not be empty"));
    }
    for path in paths {
        if path.iter().any(|name| std::str::from_utf8(name).is_err()) {
            return Err(malformed("the name of a field must be UTF-8 text"));
        }
    }
    Ok(())
}

fn parsed(text: &Bytes, builder: &OpBuilder<'_>) -> Result<Json, OpRejection> {
    builder.fits("value", text.len())?;
    let json = Json::parse(text)
        .map_err(|error| OpRejection::Malformed { reason: format!("invalid JSON: {error}") })?;
    if leaves(&json) > OP_CELLS_MAX {
        return Err(OpRejection::TooMany { limit: OP_CELLS_MAX });
    }
    Ok(json)
}

/// Returns the fewest cells that a value changes, as a document or as a merge patch.
fn leaves(json: &Json) -> usize {
    match json {
        Json::Null => 0,
        Json::Object(members) => members.iter().map(|(_, value)| leaves(value)).sum(),
        _ => 1,
    }
}

fn object(text: &Bytes, builder: &OpBuilder<'_>) -> Result<Vec<(String, Json)>, OpRejection> {
    match parsed(text, builder)? {
        Json::Object(members) => Ok(members),
        _ => Err(OpRejection::Malformed { reason: "a document must be a JSON object".to_owned() }),
    }
}

fn field(path: &[Bytes], kind: FieldKind) -> Field {
    Field { path: path.to_vec(), kind }
}

fn within(path: &[Bytes], name: &Bytes) -> Vec<Bytes> {
    path.iter().chain([name]).cloned().collect()
}

fn is_live(cell: Option<&Cell>) -> bool {
    cell.is_some_and(|cell| !cell.live.is_empty())
}

/// Returns the value that a register shows.
pub(super) fn value(cell: &Cell) -> Option<&Bytes> {
    let (_, winner) = cell.winner()?;
    winner.content.value().map(|(value, _)| value)
}
