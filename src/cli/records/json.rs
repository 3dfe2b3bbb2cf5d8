//! A record as a JSON object: a line of NDJSON, or the named cells of a row of TSV.
//!
//! Promises: the fields `key` and `value` are text, or base64 with the suffix `64` or `_b64`. Fields that are not stored
//! are reported. A record with concurrent values is malformed, since a write would keep only one.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Map, Value, json};

use super::expiry::{Expiry, expiry_of, is_expiry_name};
use super::{OCTETS, Record, seems_tsv};
use crate::omissions::{Omissions, UNKNOWN};
use tetrarch_client::from_base64;

/// The reason for which a member of NDJSON is reported; `None` if it is stored, or is metadata that
/// a write sets anew.
fn loss(name: &str) -> Option<&'static str> {
    match name {
        "key" | "key64" | "key_b64" | "value" | "value64" | "value_b64" | "content_type"
        | "lease" | "etag" | "revision" | "created" | "version" | "modified" | "context"
        | "receipt" | "field_types" | "siblings" => None,
        _ if is_expiry_name(name) => None,
        "namespace" => Some("all keys are written to the namespace of --ns"),
        "flags" => Some("if the input is from Consul, --format consul decodes its base64"),
        "mod_revision" => Some("if the input is from etcd, --format etcd decodes its base64"),
        _ => Some(UNKNOWN),
    }
}

/// Returns what may help with a line that is not JSON, as the end of a sentence.
fn advice_for(line: &[u8]) -> &'static str {
    if seems_tsv(line) {
        "; if a tab separates key and value, use --format tsv"
    } else if line.trim_ascii().contains(&b'\r') {
        "; lines that end with a lone carriage return must come from a file, not from a pipe"
    } else {
        ""
    }
}

pub(super) fn ndjson(
    line: &[u8],
    number: u64,
    omissions: &mut Omissions,
) -> Result<Record, String> {
    let object: Value = serde_json::from_slice(line)
        .map_err(|error| format!("not JSON: {error}{}", advice_for(line)))?;
    let fields = object.as_object();
    let fields =
        fields.ok_or("not a JSON object; each record must be an object on its own line")?;
    let record = attributes(fields, number, omissions)?;
    Ok(Record { key: bytes_of(&object, "key")?, value: bytes_of(&object, "value")?, ..record })
}

/// Reads all of a record but its key and value.
pub(super) fn attributes(
    fields: &Map<String, Value>,
    line: u64,
    omissions: &mut Omissions,
) -> Result<Record, String> {
    let content_type = match fields.get("content_type") {
        None | Some(Value::Null) => None,
        Some(Value::String(text)) => Some(text.clone()),
        Some(_) => return Err("content_type is not a string".to_owned()),
    };
    let field_types = fields.get("field_types").filter(|types| !types.is_null()).cloned();
    if field_types.as_ref().is_some_and(|types| !types.is_object()) {
        return Err("field_types is not an object".to_owned());
    }
    if fields.get("siblings").and_then(Value::as_array).is_some_and(|all| !all.is_empty()) {
        let advice = "put the one to keep into value, and remove the field siblings";
        return Err(format!("the key has concurrent values: {advice}"));
    }
    for name in fields.keys() {
        if let Some(why) = loss(name) {
            omissions.ignore(line, name, why);
        }
    }
    let (expiry, expiry_error) = match expiry_of(fields) {
        Ok(expiry) => (expiry, None),
        Err(reason) => (Expiry::default(), Some(reason)),
    };
    Ok(Record {
        content_type: content_type.filter(|text| text != OCTETS),
        expires_at_ms: expiry.at_ms,
        ttl_ms: expiry.ttl_ms,
        expiry_error,
        field_types,
        is_eventual_row: fields.contains_key("context"),
        ..Record::default()
    })
}

/// The bytes of a field, given as text, or in base64 with the suffix `64` or `_b64` in its name.
pub(crate) fn bytes_of(object: &Value, name: &str) -> Result<Bytes, String> {
    let names = [name.to_owned(), format!("{name}64"), format!("{name}_b64")];
    let mut given = names.iter().filter_map(|name| Some((name, object.get(name)?)));
    let missing = || format!("there is neither {name} nor {name}_b64");
    let (found, content) = given.next().ok_or_else(missing)?;
    if let Some((other, _)) = given.next() {
        return Err(format!("there are both {found} and {other}"));
    }
    match content {
        Value::String(text) if found == name => Ok(Bytes::from(text.clone())),
        Value::String(text) => from_base64(text).ok_or_else(|| format!("{found} is not base64")),
        _ => Err(format!("{found} is not a string")),
    }
}

/// Formats a record as an NDJSON line, without the newline.
pub(crate) fn record_json(record: &Record) -> Value {
    let mut object = Map::new();
    for (name, bytes) in [("key", &record.key), ("value", &record.value)] {
        match std::str::from_utf8(bytes) {
            Ok(text) => object.insert(name.to_owned(), json!(text)),
            Err(_) => object.insert(format!("{name}_b64"), json!(STANDARD.encode(bytes))),
        };
    }
    if let Some(content_type) = &record.content_type {
        object.insert("content_type".to_owned(), json!(content_type));
    }
    if let Some(at) = record.expires_at_ms {
        object.insert("expires_at_ms".to_owned(), json!(at));
    }
    if let Some(ms) = record.ttl_ms {
        object.insert("ttl_ms".to_owned(), json!(ms));
    }
    if let Some(types) = &record.field_types {
        object.insert("field_types".to_owned(), types.clone());
    }
    Value::Object(object)
}
