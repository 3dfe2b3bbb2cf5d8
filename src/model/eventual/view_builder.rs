//! Builds the text of a set or a document from one cell at a time, and measures it beforehand.
//!
//! Why it exists: a decoded cell takes over a kilobyte, and a key can have 100,000. Promises: a builder
//! keeps only what a read shows, and [`ViewSize`] is not less than that. Concurrent writes may give
//! one path of a document several kinds of content; the text has the first of object, set, counter and
//! register.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::cell::Cell;
use super::document::value;
use super::dot::{Dot, Hlc};
use super::op::{Field, FieldKind};
use super::read::{FieldType, FieldTypes, KeyContent, KeyView};
use super::request::DataType;
use crate::json::Json;

/// The memory of a leaf or an element of a document while its text is built.
const LEAF_BYTES: usize = 256;

/// The same for an object, which has a table of its members.
const OBJECT_BYTES: usize = 768;

/// The longest text of a counter.
const COUNTER_BYTES: usize = 40;

/// The size of a set or a document.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ViewSize {
    /// The number of its cells with live versions.
    pub cells: usize,
    /// The most bytes of its text.
    pub text_bytes: usize,
    /// The bytes that its builder needs beside the text.
    pub tree_bytes: usize,
}

impl ViewSize {
    /// Counts a cell of a key of this type.
    pub fn add(&mut self, ty: DataType, field: &Field, cell: &Cell) {
        if cell.live.is_empty() {
            return;
        }
        self.cells += 1;
        let name = field.path.last().map_or(0, |name| name_bytes(name));
        let (content, node) = match field.kind {
            FieldKind::Element => (0, LEAF_BYTES),
            FieldKind::Exists => (2, OBJECT_BYTES),
            FieldKind::Counter => (COUNTER_BYTES, LEAF_BYTES),
            FieldKind::Register => (value(cell).map_or(0, Bytes::len), LEAF_BYTES),
        };
        self.text_bytes += name + 2 + content;
        if ty == DataType::Map {
            self.tree_bytes += node;
        }
    }

    /// Returns the memory that a read needs: the text is copied twice on its way into a response.
    pub const fn memory_bytes(&self) -> usize {
        3 * self.text_bytes + self.tree_bytes
    }
}

/// Returns the most bytes of a name as JSON.
fn name_bytes(name: &[u8]) -> usize {
    let of = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 2,
        0..0x20 => 6,
        _ => 1,
    };
    2 + name.iter().map(of).sum::<usize>()
}

/// A set or a document that is being read.
#[derive(Debug)]
pub struct ViewBuilder {
    ty: DataType,
    latest: Option<(Dot, Hlc)>,
    /// The text of a set so far, without its closing bracket.
    text: Vec<u8>,
    document: Node,
}

impl ViewBuilder {
    /// Creates the builder of a map, or for any other type of a set.
    pub fn new(ty: DataType) -> Self {
        Self { ty, latest: None, text: Vec::new(), document: Node::default() }
    }

    /// Adds the next cell, in the order of fields.
    pub fn add(&mut self, field: &Field, cell: &Cell) {
        let Some((dot, version)) = cell.winner() else { return };
        if self.latest.is_none_or(|(latest, hlc)| (hlc, latest) < (version.hlc, dot)) {
            self.latest = Some((dot, version.hlc));
        }
        if self.ty == DataType::Map {
            self.document.add(field, cell);
        } else if let Some(name) = field.path.last().filter(|_| field.kind == FieldKind::Element) {
            self.text.push(if self.text.is_empty() { b'[' } else { b',' });
            write_name(name, &mut self.text);
        }
    }

    /// Returns the key as a read returns it.
    pub fn finish(mut self) -> KeyView {
        let mut partial = false;
        if self.ty == DataType::Map {
            // The document was deleted concurrently with a write to one of its fields.
            partial = self.document.write(&mut self.text) && !self.document.exists;
        } else if !self.text.is_empty() {
            self.text.push(b']');
        }
        self.text.shrink_to_fit();
        let content = match self.text.is_empty() {
            true => KeyContent::Missing,
            false => KeyContent::Json(self.text.into()),
        };
        let field_types = self.document.field_types();
        KeyView { content, context: Vec::new(), partial, latest: self.latest, field_types }
    }
}

/// What a read shows of one path of a document.
#[derive(Debug, Default)]
struct Node {
    exists: bool,
    /// The text of the counter, or else of the register.
    value: Option<Bytes>,
    is_counter: bool,
    elements: BTreeSet<Bytes>,
    children: BTreeMap<Bytes, Box<Self>>,
}

impl Node {
    fn add(&mut self, field: &Field, cell: &Cell) {
        let mut path = field.path.iter();
        let element = if field.kind == FieldKind::Element { path.next_back() } else { None };
        let at = path.fold(self, |at, name| at.children.entry(name.clone()).or_default());
        match field.kind {
            FieldKind::Exists => at.exists = true,
            FieldKind::Counter => {
                if let Some(sum) = cell.sum() {
                    at.is_counter = true;
                    at.value = Some(sum.to_string().into());
                }
            }
            FieldKind::Register if at.value.is_some() => {}
            // A copy, because the value may share its memory with the other versions of its row.
            FieldKind::Register => at.value = value(cell).map(|it| Bytes::copy_from_slice(it)),
            FieldKind::Element => {
                at.elements.insert(element.cloned().unwrap_or_default());
            }
        }
    }

    /// Returns the counters and sets among the members of this node.
    fn field_types(&self) -> FieldTypes {
        let typed = self.children.iter().filter_map(|(name, child)| {
            let field_type = child.field_type()?;
            Some((String::from_utf8_lossy(name).into_owned(), field_type))
        });
        typed.collect()
    }

    /// Returns `None` for a plain value, and for an object of plain values. Only live cells make nodes, so a node with
    /// a child is an object.
    fn field_type(&self) -> Option<FieldType> {
        if self.exists || !self.children.is_empty() {
            let members = self.field_types();
            (!members.is_empty()).then_some(FieldType::Object(members))
        } else if self.elements.is_empty() {
            self.is_counter.then_some(FieldType::Counter)
        } else {
            Some(FieldType::Set)
        }
    }

    /// Writes the content of this node; returns whether there is any.
    fn write(&self, out: &mut Vec<u8>) -> bool {
        let start = out.len();
        let mut is_object = self.exists;
        out.push(b'{');
        for (name, child) in &self.children {
            let before = out.len();
            if before > start + 1 {
                out.push(b',');
            }
            write_name(name, out);
            out.push(b':');
            if child.write(out) {
                is_object = true;
            } else {
                out.truncate(before);
            }
        }
        if is_object {
            out.push(b'}');
            return true;
        }
        out.truncate(start);
        for name in &self.elements {
            out.push(if out.len() == start { b'[' } else { b',' });
            write_name(name, out);
        }
        if !self.elements.is_empty() {
            out.push(b']');
        } else if let Some(value) = &self.value {
            out.extend_from_slice(value);
        }
        out.len() > start
    }
}

fn write_name(name: &[u8], out: &mut Vec<u8>) {
    Json::Text(String::from_utf8_lossy(name).into_owned()).write(out);
}
