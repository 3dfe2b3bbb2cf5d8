//! Bodies of scans and watches.
//!
//! Promises: each line of a stream is complete in itself, and the last one says that it is the
//! last.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{Envelope, EventualRow, Problem};

/// One item of a scan: a key with the requested data, or the prefix of a group of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(untagged)]
pub enum ScanItem {
    /// A key and its row.
    Row(Box<Envelope>),
    /// A key of an eventual namespace and its content.
    Held(Box<EventualRow>),
    /// A key (`fields=key`), or the prefix of grouped keys (`delimiter=`).
    Name(ScanName),
}

/// The name of a key, or the prefix of grouped keys: exactly one field.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScanName {
    /// A key, if it is UTF-8.
    pub key: Option<String>,
    /// A key in base64url, if it is not UTF-8.
    pub key64: Option<String>,
    /// The common prefix of grouped keys, including the delimiter.
    pub prefix: Option<String>,
    /// The common prefix in base64url, if it is not UTF-8.
    pub prefix64: Option<String>,
}

/// One page of a scan.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScanPage {
    /// The items, in order of keys; missing with `fields=count`.
    pub items: Option<Vec<ScanItem>>,
    /// With `fields=count`: the number of keys.
    pub count: Option<u64>,
    /// The cursor of the next page, or of the next step of a count; missing on the last one.
    pub next: Option<String>,
    /// What the page reflects of each group, as a session.
    pub view: String,
}

/// The last line of a complete stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScanEnd {
    /// Always true.
    pub end: bool,
    /// The number of items before this line.
    pub count: u64,
}

/// The last line of a stream that ended with an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StreamError {
    /// The error.
    pub error: Problem,
}

/// The response to deleting a prefix.
#[skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct PrefixDeleted {
    /// The number of keys that this request and its earlier steps deleted.
    pub deleted: u64,
    /// With `KV-Step-Ms`: the cursor of the next step; missing when the deletion is complete.
    pub next: Option<String>,
}

impl PrefixDeleted {
    /// Creates the response.
    pub const fn new(deleted: u64, next: Option<String>) -> Self {
        Self { deleted, next }
    }
}

/// One event of a watch. `type` is `put`, `delete` or `expire` (a change), `synced` (the initial
/// state is complete), `commit` (with `units=1`: a unit is complete),
/// `bookmark` (all changes up to here were sent) or `end`.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct WatchEvent {
    /// The kind of event.
    #[serde(rename = "type")]
    pub kind: String,
    /// Changes: the key, if it is UTF-8.
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    pub key64: Option<String>,
    /// The key's group.
    pub group: Option<u64>,
    /// The index of the log entry that made the change.
    pub index: Option<u64>,
    /// The number of the change within the entry.
    pub seq: Option<u32>,
    /// Puts: the row.
    #[serde(flatten)]
    pub row: Option<WatchRow>,
    /// With `prev=1`: the previous row.
    pub previous: Option<Envelope>,
    /// True for a key of the initial state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub initial: bool,
    /// Ends: the reason.
    pub reason: Option<String>,
    /// `synced` and bookmarks, with `read=stale` or `read=bounded`: false once the watch is current.
    pub stale: Option<bool>,
    /// With `stale`: the watch has sent every change that is older than this. Absent if that is unknown.
    pub age_ms: Option<u64>,
    /// The cursor to resume from after this event.
    pub cursor: String,
}

/// The row of an event, without its key.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WatchRow {
    /// The value, if it is UTF-8.
    pub value: Option<String>,
    /// The value in base64url, if it is not UTF-8.
    pub value64: Option<String>,
    /// Identifies the write, with its quotes, as `If-Match` expects it.
    pub etag: String,
    /// The revision of the write.
    pub revision: u64,
    /// The revision of the write that created the key.
    pub created: u64,
    /// The number of writes to the key since it was created.
    pub version: u64,
    /// When the write was accepted (RFC 3339).
    pub modified: String,
    /// The media type of the value.
    pub content_type: String,
    /// The lease that the key is attached to.
    pub lease: Option<String>,
}

/// The response to a long poll.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WatchPoll {
    /// The events, in order; at least one.
    pub events: Vec<WatchEvent>,
    /// The cursor to resume from after them.
    pub cursor: String,
}
