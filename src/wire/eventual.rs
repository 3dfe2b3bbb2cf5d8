//! Bodies about eventual namespaces: the content of a key, lost writes, convergence of the nodes.
//!
//! Why it exists: linearizable namespaces have no siblings, receipts or vectors. Receipts, contexts
//! and vectors are opaque texts.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// The receipt of a write: its permanent id.
pub const KV_RECEIPT: &str = "kv-receipt";
/// In responses: what a read has shown. In requests: what a write replaces.
pub const KV_CONTEXT: &str = "kv-context";
/// What the answering node had received of the namespace.
pub const KV_VECTOR: &str = "kv-vector";
/// The number of concurrent values; with `;warn` if a client should merge them soon.
pub const KV_SIBLINGS: &str = "kv-siblings";
/// `?1` if the key was deleted while some of its fields were written.
pub const KV_PARTIAL: &str = "kv-partial";

/// A key of an eventual namespace and its content: either `value` (or `value64`) or `siblings`.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct EventualRow {
    /// The key, if it is UTF-8.
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    pub key64: Option<String>,
    /// The value, if it is UTF-8. Counters are decimal text, sets and maps are JSON.
    pub value: Option<String>,
    /// The value in base64url, if it is not UTF-8.
    pub value64: Option<String>,
    /// The values of concurrent writes, if there are several.
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub siblings: Option<Vec<Sibling>>,
    /// Identifies the content, with its quotes; equal on all nodes that show the same content.
    pub etag: String,
    /// The media type of the value.
    pub content_type: Option<String>,
    /// The write whose value is shown, if there is only one value.
    pub receipt: Option<String>,
    /// The time of the newest write, by the hybrid clock of its node (RFC 3339).
    pub modified: Option<String>,
    /// The `KV-Context` of a write that replaces what is shown.
    pub context: String,
    /// Whether the key was deleted while its fields were written.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
}

/// One of several concurrent values.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Sibling {
    /// The value, if it is UTF-8.
    pub value: Option<String>,
    /// The value in base64url, if it is not UTF-8.
    pub value64: Option<String>,
    /// The media type of the value.
    pub content_type: Option<String>,
    /// The write that set it.
    pub receipt: String,
    /// The time of the write (RFC 3339).
    pub modified: String,
}

/// The fate of a write.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReceiptView {
    /// The write.
    pub receipt: String,
    /// `current`: it is shown, or part of what is shown; `superseded`: replaced by a write whose
    /// client had seen it; `merged`: part of a later sum; `lost`: replaced, or outranked, by a
    /// write whose client had not seen it; `unknown`: this node has not received it, or it was made
    /// to another key. A removal is `current` until it is known to have held, and then `superseded`, or
    /// `merged` for a counter; it is `lost` if a concurrent write stays.
    pub fate: String,
    /// Whether the fate cannot change any more.
    #[serde(rename = "final")]
    pub is_final: bool,
    /// The write that replaced it, if known.
    pub by: Option<String>,
    /// The time of the write (RFC 3339), if known.
    pub written: Option<String>,
}

/// A write that was lost for good, and the write that it was lost to.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Conflict {
    /// The write that was lost.
    pub receipt: String,
    /// The key, if it is UTF-8.
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    pub key64: Option<String>,
    /// The field of a map, as a path from the outermost name to the innermost, or the element of a set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub field: Vec<String>,
    /// Whether the write was a removal of the key or field, which a concurrent write has outlasted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removal: bool,
    /// The value that was lost, if it is UTF-8 and still stored.
    pub value: Option<String>,
    /// The value in base64url, if it is not UTF-8.
    pub value64: Option<String>,
    /// The media type of the value.
    pub content_type: Option<String>,
    /// The time of the write (RFC 3339).
    pub written: String,
    /// The write that it was lost to.
    pub by: String,
}

/// A page of lost writes, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ConflictPage {
    /// The writes.
    pub conflicts: Vec<Conflict>,
    /// The cursor of the next page; missing if there are no more losses yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A request with an `Idempotency-Key` that took effect at more than one node.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Duplicate {
    /// The key, if it is UTF-8.
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    pub key64: Option<String>,
    /// The writes that the request has made: two or more.
    pub receipts: Vec<String>,
    /// The time of the earliest write (RFC 3339).
    pub written: String,
}

/// A page of duplicates, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DuplicatePage {
    /// The duplicates.
    pub duplicates: Vec<Duplicate>,
    /// The cursor of the next page at the same node; missing on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A line in a followed stream of lost writes: the stream has returned everything before this
/// point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConflictBookmark {
    /// The `cursor` with which the same node resumes from here.
    pub bookmark: String,
}

/// The number of lost writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LossTotals {
    /// Writes that were lost for good.
    pub lost: u64,
    /// The size of their values in bytes.
    pub lost_bytes: u64,
    /// Writes without effect on what is shown now: those lost, and those that had built on them.
    pub effective: u64,
    /// Writes that will be lost unless a write arrives whose client had seen them.
    pub pending: u64,
}

/// A lost value that was written again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Restored {
    /// The new write.
    pub receipt: String,
    /// The write that was lost.
    pub restored: String,
}

/// Whether the nodes hold the same data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Convergence {
    /// `converged`: all nodes have received the same writes and hold the same data; `lagging`: some
    /// have not received all writes; `diverged`: two have received the same writes and hold different
    /// data, which must never happen; `unknown`: those that answered agree, but some did not answer.
    pub state: String,
    /// The nodes that hold the namespace.
    pub members: Vec<ConvergenceMember>,
    /// Writes in transit, by pair of nodes.
    pub lags: Vec<ConvergenceLag>,
    /// The parts of the key space in which nodes differ that have received the same writes, by
    /// number.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub buckets: Vec<u16>,
}

/// The state of a node, if it answered.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConvergenceMember {
    /// The node.
    pub node: u64,
    /// Whether it answered.
    pub reachable: bool,
    /// What it has received.
    pub vector: Option<String>,
    /// A hash of everything that it holds; missing while it receives the state of another node.
    pub digest: Option<String>,
}

/// Writes that one node has and another one lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConvergenceLag {
    /// The node that has them.
    pub from: u64,
    /// The node that lacks them.
    pub to: u64,
    /// The number of writes.
    pub writes: u64,
    /// The age of the oldest of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
}

/// A requested pass over a link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PassView {
    /// The node that the link leads from.
    pub from: u64,
    /// The node that it leads to, which received the request.
    pub to: u64,
}

/// The vector of what a node has received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VectorView {
    /// The type of the namespace's values: `lww`, `mv`, `counter`, `set` or `map`.
    #[serde(rename = "type")]
    pub data_type: String,
    /// The node that answered.
    pub node: u64,
    /// The vector, for `since` of an export or `min_vector` of a read.
    pub vector: String,
}

/// The result of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ImportView {
    /// Writes that were new to the node.
    pub applied: u64,
    /// Writes that the node had already.
    pub known: u64,
    /// Writes that have to wait: for writes that they build on, or because their clock is ahead.
    pub waiting: u64,
    /// Whether the export held rows instead of writes, because it is a full export or the log of its node did not
    /// reach back far enough.
    pub by_rows: bool,
    /// The vector of what the node has received now.
    pub vector: String,
}
