//! The versions of a key.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::Envelope;

/// A page of the versions of a key.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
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
}

/// A [`KeyHistory`] with the deadlines of its versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyHistoryDetails {
    /// The versions, the newest first.
    pub versions: Vec<KeyVersionDetails>,
    /// As [`KeyHistory::next`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// As [`KeyHistory::earliest`].
    pub earliest: String,
}

/// A [`KeyVersion`] with its deadline.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyVersionDetails {
    /// The version.
    #[serde(flatten)]
    pub version: KeyVersion,
    /// When its TTL ends or would have ended, in milliseconds since 1970; missing without one, or if it is unknown.
    pub expires_at_ms: Option<u64>,
}

impl KeyHistoryDetails {
    /// Returns the page with these versions and deadlines.
    pub fn new(
        versions: impl Iterator<Item = (KeyVersion, Option<u64>)>,
        next: Option<String>,
        earliest: String,
    ) -> Self {
        let details = |(version, expires_at_ms)| KeyVersionDetails { version, expires_at_ms };
        Self { versions: versions.map(details).collect(), next, earliest }
    }
}

impl From<KeyHistoryDetails> for KeyHistory {
    fn from(KeyHistoryDetails { versions, next, earliest }: KeyHistoryDetails) -> Self {
        Self { versions: versions.into_iter().map(|it| it.version).collect(), next, earliest }
    }
}
