//! Bodies about single keys.
//!
//! Why it exists: keys and values are bytes, and JSON is text; this module defines the conversion.
//! UTF-8 is written as it is. Everything else is written in base64url, under a name that ends in
//! `64`. Only one of the two is present.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// A key with its value and all its metadata. `value` and `value64` are missing if only the
/// metadata was requested.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Envelope {
    /// The key, if it is UTF-8.
    pub key: Option<String>,
    /// The key in base64url without padding, if it is not UTF-8.
    pub key64: Option<String>,
    /// The value, if it is UTF-8.
    pub value: Option<String>,
    /// The value in base64url without padding, if it is not UTF-8.
    pub value64: Option<String>,
    /// Identifies the key's newest write, with its quotes, as `If-Match` expects it.
    pub etag: String,
    /// The revision of the newest write.
    pub revision: u64,
    /// The revision of the write that created the key.
    pub created: u64,
    /// The number of writes to the key since it was created, from 1.
    pub version: u64,
    /// When the newest write was accepted, by the clock of the node that accepted it (RFC 3339).
    pub modified: String,
    /// The media type that was stored with the value.
    pub content_type: String,
    /// The lease that the key is attached to, 16 hex digits.
    pub lease: Option<String>,
}

/// The response to a PUT or DELETE with `?prev=1`.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Changed {
    /// The key, if it is UTF-8.
    pub key: Option<String>,
    /// The key in base64url without padding, if it is not UTF-8.
    pub key64: Option<String>,
    /// The ETag of the write; missing after a DELETE.
    pub etag: Option<String>,
    /// The revision of the write.
    pub revision: u64,
    /// Whether a PUT created the key.
    pub created: bool,
    /// The previous value; `null` if there was none.
    #[serialize_always]
    pub previous: Option<Envelope>,
}
