//! The body of a transaction, with all kinds of conditions.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{Amount, Op};

/// One condition of a transaction: a key (`key` or `key64`) and exactly one of `exists`, `etag`,
/// `value`, `value64`, `revision`, `version` and `created`; or only `lock`, `lease` and `token`.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Condition {
    /// The key.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, min_length = 1, max_length = 4096))]
    pub key: Option<String>,
    /// The key in base64url.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, min_length = 2, max_length = 5464))]
    pub key64: Option<String>,
    /// Whether the key exists.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub exists: Option<bool>,
    /// The ETag that the key must have, with its quotes.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, max_length = 64))]
    pub etag: Option<String>,
    /// What the key's value is compared with: text by its bytes, a JSON number as a number. No
    /// comparison with a number holds for a value that is not one.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub value: Option<Amount>,
    /// The value to compare with, in base64 or base64url.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub value64: Option<String>,
    /// The number to compare the key's revision with; a missing key has revision 0.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub revision: Option<u64>,
    /// The number to compare the key's version with; a missing key has version 0.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub version: Option<u64>,
    /// The number to compare the revision of the key's creation with; a missing key has 0.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub created: Option<u64>,
    /// How to compare value, revision, version or created; `eq` if left out.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, pattern = "^(eq|ne|lt|gt|le|ge)$"))]
    pub op: Option<String>,
    /// The name of a lock in the same namespace, which must be held with `lease` and `token`.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, min_length = 1, max_length = 4096))]
    pub lock: Option<String>,
    /// The id of the lease that the holder of `lock` must have.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, pattern = "^[0-9a-fA-F]{16}$"))]
    pub lease: Option<String>,
    /// The fencing token that the holder of `lock` must have.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub token: Option<u64>,
}

impl Condition {
    /// Creates the condition that a lock is held with this lease and fencing token.
    pub fn lock_held(name: &str, lease: &str, token: u64) -> Self {
        Self {
            lock: Some(name.to_owned()),
            lease: Some(lease.to_owned()),
            token: Some(token),
            ..Self::default()
        }
    }
}

/// The body of `POST /v1/ns/{ns}/txn`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TxnRequest {
    /// The conditions: `then` is executed if all hold, `else` otherwise.
    #[serde(default, rename = "if", skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "openapi", schema(max_items = 128))]
    pub conditions: Vec<Condition>,
    /// The operations to execute if all conditions hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "openapi", schema(max_items = 128))]
    pub then: Vec<Op>,
    /// The operations to execute if a condition does not hold.
    #[serde(default, rename = "else", skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "openapi", schema(max_items = 128))]
    pub otherwise: Vec<Op>,
}
