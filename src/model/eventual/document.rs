//! JSON documents as cells: one for each leaf, so that writes to different fields never conflict.
//!
//! A document stored as one value would lose a whole concurrent write. Stored as cells, it loses at
//! most a field that two clients wrote concurrently, and the loss names the field. Every object has
//! an `Exists` cell, so that it may be empty, and so that a deletion concurrent with a write to a
//! field can be recognised. An array is one register.
//!
//! Concurrent writes may give one path several kinds of content. A read returns the first of
//! object, set, counter and register; the others are hidden. A write to the field removes them as
//! unseen, so that none returns when the content above it goes.
//!
//! Promises: a read returns what was written, with members in the order of their names. Relies on
//! `local` for which versions may be removed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::cell::{Cell, Content};
use super::cell_reader::CellReader;
use super::deletion::delete_all;
use super::dot::Dot;
use super::make_op::{bounded, element, unsupported};
use super::map_summary::ELEMENT_BYTES;
use super::op::{Field, FieldKind};
use super::op_builder::OpBuilder;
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

/// The kind of content that a read returns for a node. It prefers the later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NodeKind {
    Missing,
    Register,
    Counter,
    Set,
    Object,
}

impl NodeKind {
    /// Returns the kind of content of which a cell is a part.
    pub(super) const fn of(cell: FieldKind) -> Self {
        match cell {
            FieldKind::Exists => Self::Object,
            FieldKind::Register => Self::Register,
            FieldKind::Counter => Self::Counter,
            FieldKind::Element => Self::Set,
        }
    }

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
        let shown = self.shape();
        for (field, cell) in self.own_cells(path) {
            self.remove_cell(&field, cell, shown, builder);
        }
        for (name, child) in &self.children {
            child.clear(&within(path, name), builder);
        }
    }

    /// Removes the content of this node that a change of what it shows could uncover. An object whose `Exists` cell is
    /// live stays an object until it is removed as a whole.
    fn remove_hidden(&self, path: &[Bytes], builder: &mut OpBuilder<'_>) {
        if path.is_empty() || is_live(self.exists.as_ref()) {
            return;
        }
        let shown = self.shape();
        for (field, cell) in self.own_cells(path) {
            if NodeKind::of(field.kind) < shown && is_live(Some(cell)) {
                self.remove_cell(&field, cell, shown, builder);
                builder.untracked.insert(field);
            }
        }
    }

    /// Returns the cells of this node, without those of its members.
    fn own_cells<'a>(&'a self, path: &'a [Bytes]) -> impl Iterator<Item = (Field, &'a Cell)> {
        let single = [
            (FieldKind::Exists, &self.exists),
            (FieldKind::Register, &self.register),
            (FieldKind::Counter, &self.counter),
        ];
        let single =
            single.into_iter().filter_map(|(kind, cell)| Some((field(path, kind), cell.as_ref()?)));
        let elements = self.elements.iter().map(|(name, cell)| {
            (Field { path: within(path, name), kind: FieldKind::Element }, cell)
        });
        single.chain(elements)
    }

    /// Removes a cell of this node. Only what a read returns counts as seen.
    fn remove_cell(
        &self,
        field: &Field,
        cell: &Cell,
        shown: NodeKind,
        builder: &mut OpBuilder<'_>,
    ) {
        builder.remove(field, cell, |dot| match field.kind {
            FieldKind::Register => self.shown_register(shown) == Some(dot),
            kind => NodeKind::of(kind) == shown,
        });
    }

    /// Returns the version of the register that a read returns, by itself or as the integer from which a counter counts.
    fn shown_register(&self, shown: NodeKind) -> Option<Dot> {
        match shown {
            NodeKind::Register => self.register.as_ref()?.winner().map(|(dot, _)| dot),
            NodeKind::Counter => self.counter.as_ref()?.base().map(|(dot, _)| dot),
            NodeKind::Missing | NodeKind::Set | NodeKind::Object => None,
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
        if let Some(integer) = std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok()) {
            builder.set_base(&field(path, FieldKind::Counter), integer);
        }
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
    } else {
        remove_hidden(path, here, builder);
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

fn remove_hidden(path: &[Bytes], here: Option<&DocumentTree>, builder: &mut OpBuilder<'_>) {
    if let Some(tree) = here {
        tree.remove_hidden(path, builder);
    }
}

/// Changes one field; returns how many bytes that may add.
fn edit(
    tree: &DocumentTree,
    change: &FieldChange,
    builder: &mut OpBuilder<'_>,
) -> Result<usize, OpRejection> {
    let here = tree.at(&change.path);
    for depth in 1..change.path.len() {
        let around = change.path.get(..depth).unwrap_or_default();
        let object = tree.at(around).filter(|parent| parent.shape() == NodeKind::Object);
        remove_hidden(around, object, builder);
    }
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
            remove_hidden(&change.path, here, builder);
            let cell = here.and_then(|tree| tree.counter.as_ref());
            builder.add(&field(&change.path, FieldKind::Counter), cell, *by)?;
            Ok(0)
        }
        FieldEdit::SetEdit { add, remove } => {
            expect(NodeKind::Set, &change.path, here)?;
            remove_hidden(&change.path, here, builder);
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
