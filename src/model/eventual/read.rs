//! Computes the value of a key from its cells, by the rule of its type.
//!
//! Cells keep everything that no operation has removed; the type decides what of it a read returns.
//! Promises: equal cells give the same value at every replica.

use bytes::Bytes;

use super::cell::{Cell, Version};
use super::dot::{Dot, Hlc};
use super::op::Field;
use super::request::DataType;
use super::view_builder::ViewBuilder;

/// A key as a read returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyView {
    /// The content.
    pub content: KeyContent,
    /// For a register, the versions that were returned: the context of the next write.
    pub context: Vec<Dot>,
    /// Whether the key is a document that was deleted while some of its fields were written.
    pub partial: bool,
    /// The latest version, whether it was returned or not.
    pub latest: Option<(Dot, Hlc)>,
    /// For a document, its counters and sets.
    pub field_types: FieldTypes,
}

/// The members of an object that are counters or sets, or contain some, in the order of their names.
pub type FieldTypes = Vec<(String, FieldType)>;

/// What a field of a document is, where its JSON does not show that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FieldType {
    /// A counter, which looks like a number.
    Counter,
    /// A set, which looks like an array.
    Set,
    /// An object that contains counters or sets.
    Object(FieldTypes),
}

/// The content of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyContent {
    /// The key does not exist.
    Missing,
    /// One value.
    Value(Sibling),
    /// Several concurrent values that no client has merged yet, the latest first.
    Siblings(Vec<Sibling>),
    /// A counter, as decimal text.
    Text(String),
    /// A set or a document.
    Json(Bytes),
}

/// A value of a register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sibling {
    /// The write that put it.
    pub dot: Dot,
    /// The time of the write.
    pub hlc: Hlc,
    /// The value.
    pub value: Bytes,
    /// Its media type.
    pub content_type: Option<String>,
    /// When it expires, in milliseconds since 1970.
    pub deadline_ms: Option<u64>,
    /// The length of its TTL in milliseconds.
    pub ttl_ms: Option<u64>,
}

/// Returns the value of a key. `cells` are all of its cells, in the order of fields.
pub fn read(ty: DataType, cells: &[(Field, Cell)]) -> KeyView {
    let live = || cells.iter().flat_map(|(_, cell)| &cell.live);
    let latest = live().map(|(dot, version)| (*dot, version.hlc)).max_by_key(|(d, h)| (*h, *d));
    let mut shown = KeyView {
        content: KeyContent::Missing,
        context: Vec::new(),
        partial: false,
        latest,
        field_types: Vec::new(),
    };
    match ty {
        DataType::Lww | DataType::Mv => {
            let cell = cells.iter().find(|(field, _)| *field == Field::default());
            let mut siblings = cell.map(|(_, cell)| siblings(cell)).unwrap_or_default();
            if ty == DataType::Lww {
                siblings.truncate(1);
            }
            shown.context = siblings.iter().map(|sibling| sibling.dot).collect();
            shown.content = match siblings.pop() {
                None => KeyContent::Missing,
                Some(only) if siblings.is_empty() => KeyContent::Value(only),
                Some(last) => {
                    siblings.push(last);
                    KeyContent::Siblings(siblings)
                }
            };
        }
        DataType::Counter => {
            if let Some(sum) = cells.iter().find_map(|(_, cell)| cell.sum()) {
                shown.content = KeyContent::Text(sum.to_string());
            }
        }
        DataType::Set | DataType::Map => {
            let mut builder = ViewBuilder::new(ty);
            for (field, cell) in cells {
                builder.add(field, cell);
            }
            return builder.finish();
        }
    }
    shown
}

/// Returns the values of a register, the latest first.
pub fn siblings(cell: &Cell) -> Vec<Sibling> {
    let sibling = |(dot, version): (&Dot, &Version)| {
        let (value, content_type) = version.content.value()?;
        Some(Sibling {
            dot: *dot,
            hlc: version.hlc,
            value: value.clone(),
            content_type: content_type.map(str::to_owned),
            deadline_ms: version.content.deadline_ms(),
            ttl_ms: version.content.ttl_ms(version.hlc),
        })
    };
    let mut siblings: Vec<Sibling> = cell.live.iter().filter_map(sibling).collect();
    siblings.sort_by_key(|sibling| std::cmp::Reverse((sibling.hlc, sibling.dot)));
    siblings
}
