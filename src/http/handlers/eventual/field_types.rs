//! Tells which fields of a map are counters and sets: its JSON alone shows them as plain numbers and arrays.
//!
//! Promises: the result has the shape of the map, so it is never much longer.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use serde_json::{Map, Value};

use tetrarch_model::eventual::{KeyContent, KeyView};

/// Returns the counters and sets of a map, such as `{"home":{"visits":"counter"},"tags":"set"}`.
pub(super) fn field_types(view: &KeyView) -> Value {
    let KeyContent::Json(document) = &view.content else { return Map::new().into() };
    types_in(document, document, &view.crdt_offsets).into()
}

/// Does that for an object, which is a slice of the document.
fn types_in(object: &[u8], document: &[u8], crdt_offsets: &[usize]) -> Map<String, Value> {
    let members: BTreeMap<String, &RawValue> = serde_json::from_slice(object).unwrap_or_default();
    let mut types = Map::new();
    for (name, member) in members {
        let text = member.get();
        let offset = text.as_ptr().addr() - document.as_ptr().addr();
        if crdt_offsets.binary_search(&offset).is_ok() {
            types.insert(name, if text.starts_with('[') { "set" } else { "counter" }.into());
        } else if text.starts_with('{') {
            let nested = types_in(text.as_bytes(), document, crdt_offsets);
            types.extend((!nested.is_empty()).then(|| (name, nested.into())));
        }
    }
    types
}
