//! A key with its metadata, as scans, watches and JSON envelopes carry it.
//!
//! Promises: a field that the server left out is `None`, never zero. Unknown fields are ignored. A row
//! without a key, or with invalid base64, fails to deserialize: it is never left out or taken for one without a value.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::encoding::{from_base64, to_text};
use tetrarch_wire::Sibling;

/// A key with the fields that were requested.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Fields")]
pub struct Row {
    /// The key.
    pub key: Bytes,
    /// Its value.
    pub value: Option<Bytes>,
    /// The entity tag of the newest write.
    pub etag: Option<String>,
    /// The revision of the newest write.
    pub revision: Option<u64>,
    /// The revision at which the key was created.
    pub created: Option<u64>,
    /// The number of writes since its creation, from 1.
    pub version: Option<u64>,
    /// The time of the write, by the clock of the node that accepted it (RFC 3339).
    pub modified: Option<String>,
    /// The value's media type.
    pub content_type: Option<String>,
    /// The lease whose end removes the key.
    pub lease: Option<String>,
    /// In an eventual namespace: when the value expires, in milliseconds since 1970.
    pub expires_at_ms: Option<u64>,
    /// The concurrent values of a key in an eventual namespace, if there are several.
    pub siblings: Option<Vec<Sibling>>,
    /// The causal context of the values shown, for a write that replaces them.
    pub context: Option<String>,
    /// The receipt of the write that is shown.
    pub receipt: Option<String>,
}

/// An item of a scan.
#[allow(
    clippy::large_enum_variant,
    reason = "nearly all of them are rows, which a box would slow down"
)]
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Fields")]
pub enum Item {
    /// A key.
    Row(Row),
    /// The common prefix, up to the delimiter, of one or more keys.
    Prefix(Bytes),
}

/// The JSON fields of a row, each of which may be missing.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Fields {
    key: Option<String>,
    key64: Option<String>,
    value: Option<String>,
    value64: Option<String>,
    etag: Option<String>,
    revision: Option<u64>,
    created: Option<u64>,
    version: Option<u64>,
    modified: Option<String>,
    content_type: Option<String>,
    lease: Option<String>,
    expires_at_ms: Option<u64>,
    siblings: Option<Vec<Sibling>>,
    context: Option<String>,
    receipt: Option<String>,
    prefix: Option<String>,
    prefix64: Option<String>,
}

/// Why fields are no row.
pub(super) type Malformed = &'static str;

/// Returns the bytes of whichever form of a field is present.
fn field_bytes(text: Option<String>, base64: Option<String>) -> Result<Option<Bytes>, Malformed> {
    match (text, base64) {
        (Some(text), _) => Ok(Some(text.into())),
        (None, Some(base64)) => from_base64(&base64).map(Some).ok_or("a field is not base64"),
        (None, None) => Ok(None),
    }
}

impl TryFrom<Fields> for Item {
    type Error = Malformed;

    fn try_from(mut fields: Fields) -> Result<Self, Malformed> {
        match field_bytes(fields.prefix.take(), fields.prefix64.take())? {
            Some(prefix) => Ok(Self::Prefix(prefix)),
            None => Row::try_from(fields).map(Self::Row),
        }
    }
}

impl TryFrom<Fields> for Row {
    type Error = Malformed;

    fn try_from(fields: Fields) -> Result<Self, Malformed> {
        Ok(Self {
            key: field_bytes(fields.key, fields.key64)?.ok_or("a row has no key")?,
            value: field_bytes(fields.value, fields.value64)?,
            etag: fields.etag,
            revision: fields.revision,
            created: fields.created,
            version: fields.version,
            modified: fields.modified,
            content_type: fields.content_type,
            lease: fields.lease,
            expires_at_ms: fields.expires_at_ms,
            siblings: fields.siblings,
            context: fields.context,
            receipt: fields.receipt,
        })
    }
}

impl Row {
    /// The row in the JSON form of the API.
    pub fn to_json(&self) -> Value {
        let mut fields = Map::new();
        let mut text = |name: &str, bytes: &[u8]| {
            let (text, base64) = to_text(bytes);
            let name = if text.is_some() { name.to_owned() } else { format!("{name}64") };
            fields.insert(name, json!(text.or(base64)));
        };
        text("key", &self.key);
        if let Some(value) = &self.value {
            text("value", value);
        }
        let mut some = |name: &str, value: Value| {
            if !value.is_null() {
                fields.insert(name.to_owned(), value);
            }
        };
        some("etag", json!(self.etag));
        some("revision", json!(self.revision));
        some("created", json!(self.created));
        some("version", json!(self.version));
        some("modified", json!(self.modified));
        some("content_type", json!(self.content_type));
        some("lease", json!(self.lease));
        some("expires_at_ms", json!(self.expires_at_ms));
        some("siblings", json!(self.siblings));
        some("context", json!(self.context));
        some("receipt", json!(self.receipt));
        Value::Object(fields)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_reads_back_as_written() {
        let row = Row {
            key: Bytes::from_static(b"\xff"),
            value: Some(Bytes::from_static(b"v")),
            revision: Some(7),
            ..Row::default()
        };
        let written = row.to_json();
        assert_eq!(written, json!({"key64": "_w", "value": "v", "revision": 7}));
        assert_eq!(serde_json::from_value::<Item>(written).unwrap(), Item::Row(row));
    }

    #[test]
    fn a_common_prefix_is_not_a_row() {
        let item: Item = serde_json::from_str(r#"{"prefix":"a/"}"#).unwrap();
        assert_eq!(item, Item::Prefix(Bytes::from_static(b"a/")));
    }
}
