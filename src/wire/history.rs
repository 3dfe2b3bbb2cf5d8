//! The versions of a key.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::Envelope;

/// A page of the versions of a key.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct KeyHistory {
    /// The versions, the newest first.
    pub versions: Vec<KeyVersion>,
    /// The cursor of the next page; missing on the last.
    pub next: Option<String>,
    /// The time from which the history is complete (RFC 3339). That of the last page is exact.
    pub earliest: String,
}

/// A version of a key.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct KeyVersion {
    /// Names the version in a read or a rollback. Later versions have higher ids.
    pub id: u64,
    /// `put`, `delete` or `expire`.
    #[serde(rename = "type")]
    pub kind: String,
    /// When the change was accepted, by the clock of the node that accepted it (RFC 3339); missing if unknown.
    pub time: Option<String>,
    /// Whether the key had this value when its retained history began.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub initial: bool,
    /// The value with its metadata; only for `put`.
    pub row: Option<Envelope>,
    /// When its TTL ends or would have ended, in milliseconds since 1970, if that is known.
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub expires_at_ms: Option<u64>,
}
