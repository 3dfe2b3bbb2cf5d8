//! Tells which fields of a map are counters and sets: its JSON alone shows them as plain numbers and arrays.
//!
//! Promises: the result has the shape of the map, so it is never much longer.

use serde_json::{Map, Value};

use tetrarch_model::eventual::{FieldType, FieldTypes};

/// Returns the counters and sets of a map as JSON, such as `{"home":{"visits":"counter"},"tags":"set"}`.
pub(super) fn field_types(types: &FieldTypes) -> Value {
    let mut members = Map::new();
    for (name, field_type) in types {
        let member = match field_type {
            FieldType::Counter => "counter".into(),
            FieldType::Set => "set".into(),
            FieldType::Object(nested) => field_types(nested),
        };
        members.insert(name.clone(), member);
    }
    members.into()
}
