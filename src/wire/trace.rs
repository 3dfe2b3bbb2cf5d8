//! The lines of a trace: the requests to a namespace with their times and results, without any
//! value.
//!
//! Why it exists: it answers what another mode would cost and lose for a user's own traffic, and
//! not for that of a benchmark. A live namespace is recorded, and the recording is replayed in each
//! mode.
//!
//! Promises: a reader can distinguish the lines by their first field (`trace`, `op`, `missed`,
//! `end`), and refuses a `trace` other than [`TRACE_VERSION`].

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// The version of the format.
pub const TRACE_VERSION: u32 = 1;

/// The preference (`Prefer`, `Preference-Applied`) for one record per key, instead of one per request.
pub const TRACE_PER_KEY: &str = "per-key";

/// The `kind` of such a record whose key is the prefix of a range.
pub const TRACE_RANGE: &str = "range";

/// The first line: what was recorded.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TraceHead {
    /// The version of the format.
    pub trace: u32,
    /// The namespace.
    pub namespace: String,
    /// The node whose requests are recorded; missing in a file with several nodes.
    pub node: Option<u64>,
    /// The nodes, in a file with several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<u64>,
    /// The mode of the namespace, in a file.
    pub mode: Option<String>,
    /// The start time by the node's wall clock, in milliseconds since the Unix epoch.
    pub began_ms: u64,
    /// Whether keys, clients and contexts are replaced by hashes.
    pub hashed: bool,
}

/// One request and its result.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TraceRecord {
    /// The operation: `get`, `head`, `put`, `delete`, `patch`, `list`, `batch`, `txn`, `watch`,
    /// `lock`.
    pub op: String,
    /// The kind of a patch: `add`, `add-fraction`, `max`, `min`, `append`, `set-add`, `set-remove`,
    /// `fields`, `merge`, `json-patch`.
    pub kind: Option<String>,
    /// When the head of the request had arrived, in microseconds since the trace began.
    pub at_us: u64,
    /// The time until the head of the response was ready, in microseconds.
    pub took_us: u64,
    /// The node that received the request, in a file with several nodes.
    pub node: Option<u64>,
    /// The address of the client's connection, or its hash.
    pub client: Option<String>,
    /// The key, if it is text and not hashed.
    pub key: Option<String>,
    /// The key in base64url, if it is not text and not hashed.
    pub key64: Option<String>,
    /// The hash of the key.
    pub key_hash: Option<String>,
    /// The read mode, if the request has one.
    pub read: Option<String>,
    /// `If-Match` of the request; a long value is replaced by its hash.
    pub if_match: Option<String>,
    /// `If-None-Match` of the request.
    pub if_none_match: Option<String>,
    /// `KV-Context` of the request.
    pub context: Option<String>,
    /// Bytes of the request's body.
    pub bytes: u64,
    /// Bytes of the response's body, if known before it is sent.
    pub answer_bytes: Option<u64>,
    /// The status of the response.
    pub status: u16,
    /// What the client may conclude: `applied`, `not_applied`, `unknown`.
    pub outcome: String,
    /// The id of what was written or read: the response's `ETag`, or `KV-Receipt`.
    pub made: Option<String>,
}

/// Requests that are missing here, because records arrived faster than the client read them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TraceMissed {
    /// The number of missing requests.
    pub missed: u64,
}

/// The last line; without it the trace was cut off.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TraceEnd {
    /// Why the trace ended: `time`, `records`, `stopping`.
    pub end: String,
    /// The number of requests in the trace.
    pub records: u64,
    /// The number of missing requests.
    pub missed: u64,
}

/// Any line of a trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
#[allow(clippy::large_enum_variant, reason = "the large one is the usual one")]
pub enum TraceLine {
    /// The first line.
    Head(TraceHead),
    /// A request.
    Record(TraceRecord),
    /// The last line. It precedes `Missed`, whose fields are a subset of it.
    End(TraceEnd),
    /// A gap: missing requests.
    Missed(TraceMissed),
}
