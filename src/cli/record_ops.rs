//! The operations that write one record of an import.
//!
//! A *record* is one key and its value in the input. Most records are one put. Counters, sets and maps are the CRDT
//! types of eventually consistent namespaces. A counter cannot be put, and neither can the counters and sets of a map,
//! or a set that is too large for one operation. They are written by patches. One operation can change only a limited
//! number of *cells*: the elements of a set, or the fields of a map.
//!
//! A record's *deadline* is the wall time at which it expires. It is written as a TTL, counted from the cluster's
//! present time, `now_ms`.
//!
//! Promises: the first operation of a record replaces all that its key holds, so writing a record again adds nothing
//! twice. Relies on its caller to send each operation only after the one before it was acknowledged.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::records::Record;
use super::source::DROP_EXPIRY;
use crate::limits::{IMPORT_PATCH_CELLS_MAX, IMPORT_PUT_CELLS_BYTES_MAX};
use tetrarch_client::{BatchOp, ops, to_text};
use tetrarch_model::eventual::limits::FIELD_BYTES_MAX;
use tetrarch_placement::limits::VALUE_BYTES_MAX;
use tetrarch_runtime::limits;
use tetrarch_wire::{Amount, FieldOp, FieldOps, Op};

/// What to do with a key that a record cannot copy.
pub(super) const USE_NS_EXPORT: &str =
    "copy into an empty namespace with `tetrarch ns export` and `tetrarch ns import --as-new`";

/// By how much the clock of an exporting cluster may be ahead, when a key has the longest TTL.
const EXPORT_CLOCK_AHEAD_MAX: Duration = Duration::from_secs(3_600);

/// What a record does to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Write,
    /// The record has expired, so the value that an earlier record of this input has written must go.
    Delete,
    /// The record has expired. What the key holds is not from this input, and stays.
    Skip,
}

/// Returns what a record does. `has_earlier` says whether the input has an earlier record of the same key.
pub(super) fn action(expires_at_ms: Option<u64>, has_earlier: bool, now_ms: u64) -> Action {
    match expires_at_ms {
        Some(at) if at <= now_ms && has_earlier => Action::Delete,
        Some(at) if at <= now_ms => Action::Skip,
        _ => Action::Write,
    }
}

/// Returns an operation as a line of a batch request.
fn line(op: Op) -> BatchOp {
    BatchOp { op, ..BatchOp::default() }
}

pub(super) fn delete_of(record: &Record) -> BatchOp {
    line(ops::delete(&record.key))
}

fn patch_of(record: &Record, change: Op) -> BatchOp {
    let (patch, patch64) = to_text(&record.key);
    line(Op { patch, patch64, ..change })
}

/// Returns the put of a record that has not expired. `now_ms` is needed only if the record has a deadline.
pub(super) fn put_of(record: &Record, now_ms: Option<u64>) -> BatchOp {
    let mut op = ops::put(&record.key, &record.value);
    op.content_type.clone_from(&record.content_type);
    op.ttl = match record.expires_at_ms {
        Some(_) => now_ms.and_then(|now_ms| ttl_text(record, now_ms)),
        None => record.ttl_ms.map(|ms| format!("{}ms", within_ttl_limits(ms))),
    };
    line(op)
}

/// Returns the `ttl` of a record with a deadline: the time left, such as `20000ms`. If the record has its full TTL,
/// which a renewal restores, it follows: `20000ms/60000ms`.
fn ttl_text(record: &Record, now_ms: u64) -> Option<String> {
    let left_ms = within_ttl_limits(record.expires_at_ms?.saturating_sub(now_ms));
    Some(match record.ttl_ms.map(within_ttl_limits) {
        Some(ttl_ms) if ttl_ms > left_ms => format!("{left_ms}ms/{ttl_ms}ms"),
        _ => format!("{left_ms}ms"),
    })
}

fn outlasts_longest_ttl(record: &Record, now_ms: u64) -> bool {
    let left_ms = record.expires_at_ms.map_or(0, |at| at.saturating_sub(now_ms));
    Duration::from_millis(left_ms) > limits::LEASE_TTL_MAX + EXPORT_CLOCK_AHEAD_MAX
}

fn within_ttl_limits(ms: u64) -> u128 {
    Duration::from_millis(ms).clamp(limits::LEASE_TTL_MIN, limits::LEASE_TTL_MAX).as_millis()
}

/// Whether a set or a map may have more cells than one put can write or replace. Its put is still tried, unless it is a
/// set above [`VALUE_BYTES_MAX`]. If the put is refused, [`fallback_ops_of`] gives the operations to send instead.
pub(super) fn is_large(record: &Record) -> bool {
    record.value.len() > IMPORT_PUT_CELLS_BYTES_MAX
}

fn is_large_array(record: &Record) -> bool {
    is_large(record) && record.value.starts_with(b"[")
}

/// Whether an operation adds to a counter.
pub(super) fn is_addition(line: &BatchOp) -> bool {
    let mut fields = line.op.fields.iter().flat_map(BTreeMap::values);
    line.op.add.is_some() || fields.any(|field| field.add.is_some())
}

/// Returns the operations of a record that has not expired, or why it cannot be written. `data_type` is that of an
/// eventual namespace.
pub(super) fn ops_of(
    record: &Record,
    data_type: Option<&str>,
    now_ms: Option<u64>,
) -> Result<Vec<BatchOp>, String> {
    match (data_type, &record.field_types) {
        (Some(name @ ("counter" | "set" | "map")), _) if record.expires() => {
            Err(format!("a {name} cannot expire; {DROP_EXPIRY}"))
        }
        _ if now_ms.is_some_and(|now_ms| outlasts_longest_ttl(record, now_ms)) => Err(format!(
            "expires_at_ms is beyond the longest TTL, 366 days: check that it is in milliseconds; {DROP_EXPIRY}"
        )),
        (Some("counter"), _) => {
            let add = Some(amount(&String::from_utf8_lossy(&record.value))?);
            Ok(vec![delete_of(record), patch_of(record, Op { add, ..Op::default() })])
        }
        (Some("set"), _) if record.value.len() > VALUE_BYTES_MAX => large_set_ops(record),
        (Some("map"), Some(field_types)) => map_ops(record, field_types),
        (Some("map"), None) if record.is_eventual_row && may_have_typed_fields(&record.value) => Err(
            "a scan does not tell which of its fields are counters and sets: import the output of `kv export`, or add \
             \"field_types\":{} if all are plain"
                .to_owned(),
        ),
        _ => Ok(vec![put_of(record, now_ms)]),
    }
}

/// Whether the JSON of a map has a field that looks like a counter or a set.
fn may_have_typed_fields(map: &[u8]) -> bool {
    fn may_be_typed(field: &Value) -> bool {
        match field {
            Value::Object(fields) => fields.values().any(may_be_typed),
            Value::Array(elements) => elements.iter().all(Value::is_string),
            other => other.is_number(),
        }
    }
    // The node refuses what is no JSON.
    serde_json::from_slice(map).is_ok_and(|fields| may_be_typed(&fields))
}

/// Returns the operations for a large set or map whose put was refused for its size. They delete the key first.
pub(super) fn fallback_ops_of(record: &Record, data_type: Option<&str>) -> Option<Vec<BatchOp>> {
    match (data_type, &record.field_types) {
        (Some("set"), _) if is_large_array(record) => large_set_ops(record).ok(),
        (Some("map"), Some(field_types)) if is_large(record) => {
            let mut operations = map_ops(record, field_types).ok()?;
            operations.insert(0, delete_of(record));
            Some(operations)
        }
        _ => None,
    }
}

fn amount(text: &str) -> Result<Amount, String> {
    match text.parse::<i128>().map(i64::try_from) {
        Ok(Ok(number)) => Ok(Amount::Text(number.to_string())),
        Ok(Err(_)) => {
            Err(format!("one node cannot add {text}, which exceeds 64 bits: {USE_NS_EXPORT}"))
        }
        Err(_) => Err("the value of a counter must be an integer".to_owned()),
    }
}

fn elements(array: &[u8]) -> Result<Vec<String>, String> {
    serde_json::from_slice(array)
        .map_err(|error| format!("a set must be a JSON array of strings: {error}"))
}

fn large_set_ops(record: &Record) -> Result<Vec<BatchOp>, String> {
    let elements = elements(&record.value)?;
    if elements.iter().any(|element| element.len() >= FIELD_BYTES_MAX) {
        return Err(format!("an element of a set must be shorter than {FIELD_BYTES_MAX} bytes"));
    }
    let mut operations = vec![delete_of(record)];
    for chunk in elements.chunks(IMPORT_PATCH_CELLS_MAX) {
        operations.push(patch_of(record, Op { set_add: Some(chunk.to_vec()), ..Op::default() }));
    }
    Ok(operations)
}

/// Puts the plain fields of a map, and then adds its counters and sets.
fn map_ops(record: &Record, field_types: &Value) -> Result<Vec<BatchOp>, String> {
    let mut patches = FieldPatches::default();
    let plain = patches.take_fields(&record.value, field_types, &[])?;
    let mut operations = vec![line(ops::put(&record.key, plain.get().as_bytes()))];
    for fields in patches.patches {
        operations.push(patch_of(record, Op { fields: Some(fields), ..Op::default() }));
    }
    Ok(operations)
}

/// The patches that add the counters and sets of a map.
#[derive(Debug, Default)]
struct FieldPatches {
    patches: Vec<FieldOps>,
    /// The counters and elements in the last patch.
    cells: usize,
}

impl FieldPatches {
    /// Adds an operation that changes this many cells to the last patch, or to a new one if they do not fit.
    fn push(&mut self, path: &[&str], op: FieldOp, cells: usize) {
        let path = json!(path).to_string();
        match self.patches.last_mut() {
            Some(last) if self.cells + cells <= IMPORT_PATCH_CELLS_MAX => {
                last.insert(path, op);
                self.cells += cells;
            }
            _ => {
                self.patches.push(FieldOps::from([(path, op)]));
                self.cells = cells;
            }
        }
    }

    /// Takes the counters and sets of the object at a path; returns the rest of it, with numbers as they were written.
    fn take_fields(
        &mut self,
        object: &[u8],
        field_types: &Value,
        parent: &[&str],
    ) -> Result<Box<RawValue>, String> {
        let mut members: BTreeMap<String, Box<RawValue>> = serde_json::from_slice(object)
            .map_err(|error| format!("field_types needs a JSON object in the value: {error}"))?;
        for (name, field_type) in field_types.as_object().into_iter().flatten() {
            // The user may have removed the field from the value.
            let Some(member) = members.remove(name) else { continue };
            let path = [parent, &[name.as_str()]].concat();
            if field_type.is_object() {
                let rest = self.take_fields(member.get().as_bytes(), field_type, &path)?;
                members.insert(name.clone(), rest);
            } else {
                self.take_field(member.get(), field_type, &path)
                    .map_err(|reason| format!("field {}: {reason}", path.join(".")))?;
            }
        }
        to_raw_value(&members).map_err(|error| error.to_string())
    }

    fn take_field(&mut self, text: &str, field_type: &Value, path: &[&str]) -> Result<(), String> {
        match field_type.as_str() {
            Some("counter") => {
                self.push(path, FieldOp { add: Some(amount(text)?), ..FieldOp::default() }, 1);
            }
            Some("set") => {
                // All chunks but the last fill a patch, so no patch has a path twice.
                for chunk in elements(text.as_bytes())?.chunks(IMPORT_PATCH_CELLS_MAX) {
                    let op = FieldOp { set_add: Some(chunk.to_vec()), ..FieldOp::default() };
                    self.push(path, op, chunk.len());
                }
            }
            _ => return Err(format!("its type is {field_type}, not \"counter\" or \"set\"")),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ops(data_type: &str, value: &str, field_types: Option<Value>) -> Result<Value, String> {
        let value = value.to_owned().into();
        let record = Record { key: "k".into(), value, field_types, ..Record::default() };
        ops_of(&record, Some(data_type), None).map(|ops| json!(ops))
    }

    #[test]
    fn a_map_is_put_without_its_counters_and_sets() {
        let value = r#"{"a.b":{"n":-2,"price":2.50},"tags":["x"]}"#;
        let types = json!({"a.b": {"n": "counter"}, "tags": "set", "removed": "set"});
        let fields = json!({r#"["a.b","n"]"#: {"add": "-2"}, r#"["tags"]"#: {"set_add": ["x"]}});
        let expected = json!([
            {"put": "k", "value": r#"{"a.b":{"price":2.50}}"#},
            {"patch": "k", "fields": fields},
        ]);
        assert_eq!(ops("map", value, Some(types)), Ok(expected));
    }

    #[test]
    fn a_large_set_is_put_if_a_put_can_hold_it() {
        let set = |count: usize| json!(vec!["x".repeat(100); count]).to_string();
        assert_eq!(ops("set", &set(1_000), None), Ok(json!([{"put": "k", "value": set(1_000)}])));
        assert_eq!(ops("set", &set(11_000), None).unwrap()[0], json!({"delete": "k"}));
    }

    #[test]
    fn what_cannot_be_copied_is_refused_before_any_write() {
        for (data_type, value, field_types, reason) in [
            ("counter", "9223372036854775808", None, "ns export"),
            ("counter", "1.5", None, "must be an integer"),
            ("map", r#"{"n":"1"}"#, Some(json!({"n": "counter"})), "field n: "),
            ("map", r#"{"n":[1]}"#, Some(json!({"n": "set"})), "array of strings"),
            ("map", r#"{"n":1}"#, Some(json!({"n": "list"})), "its type is"),
        ] {
            let error = ops(data_type, value, field_types).unwrap_err();
            assert!(error.contains(reason), "{value}: {error}");
        }
    }
}
