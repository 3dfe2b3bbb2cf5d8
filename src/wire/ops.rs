//! Operations as JSON, in transactions and in the lines of a batch.
//!
//! Why it exists: one form of an operation serves both. The first field of an operation names its
//! kind and its key: `put`, `delete`, `get`, `patch`, or one of these with `64` and a key in
//! base64url.
//!
//! Promises: unknown fields are refused, since a misspelt condition would otherwise be ignored.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// A number in an operation: a JSON number, or text if JSON parsers would round it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(untagged, expecting = "expected a number or a string")]
pub enum Amount {
    /// A JSON number.
    #[cfg_attr(feature = "openapi", schema(value_type = f64))]
    Number(serde_json::Number),
    /// Decimal text such as `"12.50"`.
    Text(String),
}

/// An operation on one field of a map: exactly one of these, but `set_add` and `set_remove` may occur
/// together.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct FieldOp {
    /// Sets the field to this JSON.
    #[serde(default, deserialize_with = "present")]
    #[cfg_attr(feature = "openapi", schema(value_type = Value, required = false))]
    pub put: Option<serde_json::Value>,
    /// `true`: deletes the field and everything below it.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub delete: Option<bool>,
    /// Adds to the field, which must be a counter.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub add: Option<Amount>,
    /// Elements to add to the field, which must be a set.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub set_add: Option<Vec<String>>,
    /// Elements to remove from the field, which must be a set.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub set_remove: Option<Vec<String>>,
}

/// Operations by field: `a.b` is the field `b` of the object `a`. A name that contains a dot or a
/// bracket is written as a JSON array, `["a.b"]`.
pub type FieldOps = BTreeMap<String, FieldOp>;

/// The body of a PATCH with `application/kv-op+json`: exactly one field, but `set_add` and
/// `set_remove` may occur together. Only eventual namespaces support those two and `fields`; of the
/// others they support `add` only.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct KvOp {
    /// Adds to the stored number; a missing key counts as 0.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub add: Option<Amount>,
    /// Keeps the larger of the two numbers.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub max: Option<Amount>,
    /// Keeps the smaller of the two numbers.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub min: Option<Amount>,
    /// Appends text to the value; a missing key counts as empty.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub append: Option<String>,
    /// Elements to add to the set.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub set_add: Option<Vec<String>>,
    /// Elements to remove from the set.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub set_remove: Option<Vec<String>>,
    /// Operations on fields of the map, by path: `a.b`, or `["a.b"]` for a name with a dot.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, value_type = Option<BTreeMap<String, FieldOp>>))]
    pub fields: Option<FieldOps>,
}

/// One operation: exactly one of `put`, `put64`, `delete`, `delete64`, `get`, `get64`, `patch` and
/// `patch64`, and the fields that belong to it.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Op {
    /// Sets this key to `value` or `value64`.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, min_length = 1, max_length = 4096))]
    pub put: Option<String>,
    /// Like `put`, with the key in base64url.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, min_length = 2, max_length = 5464))]
    pub put64: Option<String>,
    /// Deletes this key.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, min_length = 1, max_length = 4096))]
    pub delete: Option<String>,
    /// Like `delete`, with the key in base64url.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, min_length = 2, max_length = 5464))]
    pub delete64: Option<String>,
    /// Reads this key.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, min_length = 1, max_length = 4096))]
    pub get: Option<String>,
    /// Like `get`, with the key in base64url.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, min_length = 2, max_length = 5464))]
    pub get64: Option<String>,
    /// Changes the value of this key by `merge`, `json`, `add`, `max`, `min` or `append`.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, min_length = 1, max_length = 4096))]
    pub patch: Option<String>,
    /// Like `patch`, with the key in base64url.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, min_length = 2, max_length = 5464))]
    pub patch64: Option<String>,
    /// For a put: the value, as text.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub value: Option<String>,
    /// For a put: the value, in base64 or base64url.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub value64: Option<String>,
    /// For a put: the media type that is stored with the value.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, max_length = 255))]
    pub content_type: Option<String>,
    /// For a put: the lease to attach the key to.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, pattern = "^[0-9a-fA-F]{16}$"))]
    pub lease: Option<String>,
    /// For a put or a patch: how long the key lives, such as `30s`. `keep` keeps its TTL or lease, and `keep,30s`
    /// also gives a TTL to a key without either. `none` removes both.
    #[serde(default)]
    #[cfg_attr(
        feature = "openapi",
        schema(
            nullable = false,
            pattern = "^(none|keep|(keep,|[0-9]{1,15}(ms|s|m|h)/)?[0-9]{1,15}(ms|s|m|h))$"
        )
    )]
    pub ttl: Option<String>,
    /// For a patch: a JSON Merge Patch.
    #[serde(default, deserialize_with = "present")]
    #[cfg_attr(feature = "openapi", schema(nullable = false, value_type = Option<BTreeMap<String, Value>>))]
    pub merge: Option<serde_json::Value>,
    /// For a patch: the operations of a JSON Patch.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, value_type = Option<Vec<Value>>))]
    pub json: Option<Vec<serde_json::Value>>,
    /// For a patch: adds to the stored number.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub add: Option<Amount>,
    /// For a patch: keeps the larger of the two numbers.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub max: Option<Amount>,
    /// For a patch: keeps the smaller of the two numbers.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub min: Option<Amount>,
    /// For a patch: text to append.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub append: Option<String>,
    /// For a patch: elements to add to the set.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub set_add: Option<Vec<String>>,
    /// For a patch: elements to remove from the set.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub set_remove: Option<Vec<String>>,
    /// For a patch: operations on fields of the map, by path: `a.b`, or `["a.b"]` for a name with a
    /// dot.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, value_type = Option<BTreeMap<String, FieldOp>>))]
    pub fields: Option<FieldOps>,
}

/// The result of one operation of a transaction.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OpResult {
    /// `put`, `delete`, `get` or `patch`.
    pub op: String,
    /// The key, if it is UTF-8.
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    pub key64: Option<String>,
    /// The key's ETag: after a put or patch the new one, after a get the current one.
    pub etag: Option<String>,
    /// Whether a put or patch created the key.
    pub created: Option<bool>,
    /// Whether the key to delete or read existed.
    pub existed: Option<bool>,
    /// The row that a get read, or that a patch wrote.
    pub row: Option<super::Envelope>,
}

/// The response to a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TxnReply {
    /// Whether all conditions held, so that `then` was executed and not `else`.
    pub succeeded: bool,
    /// One result for each operation, in order.
    pub results: Vec<OpResult>,
    /// The revision of the transaction in `group`.
    pub revision: u64,
    /// The group that executed it; of several, the one that decided it.
    pub group: u64,
    /// Its position in the group's log.
    pub index: u64,
}

/// Deserializes a field that is present, even if it is `null`, which a Merge Patch may be.
pub(super) fn present<'de, T, D>(deserializer: D) -> Result<Option<T>, D::Error>
where
    T: Deserialize<'de>,
    D: serde::Deserializer<'de>,
{
    T::deserialize(deserializer).map(Some)
}
