//! The lines of a batch, in requests and responses.
//!
//! Why it exists: a batch is a stream. Each line is complete in itself, so neither side ever holds
//! more than a few of them.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{Op, Outcome, Sibling};

/// One line of a request: an operation, and fields that only a batch has.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct BatchLine {
    /// An id for the line; its result contains it.
    #[cfg_attr(feature = "openapi", schema(nullable = false, max_length = 255))]
    pub id: Option<String>,
    /// Like the header `If-Match`.
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub if_match: Option<String>,
    /// Like the header `If-None-Match`.
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub if_none_match: Option<String>,
    /// Eventual namespaces: like the header `KV-Context`.
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub context: Option<String>,
    /// The operation.
    #[serde(flatten)]
    pub op: Op,
}

/// One line of the response. Results come in the order of the request's lines.
#[skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BatchResult {
    /// The id of the line, if it has one.
    pub id: Option<String>,
    /// The number of the line, from 1. Empty lines are counted and have no result.
    pub n: u64,
    /// The status that the same operation would have had as a request of its own.
    pub status: u16,
    /// What the client can conclude about the effect of the operation.
    pub outcome: Outcome,
    /// The key's current ETag.
    pub etag: Option<String>,
    /// The revision of the write.
    pub revision: Option<u64>,
    /// Errors: the machine-readable code.
    pub code: Option<String>,
    /// Errors: what happened.
    pub detail: Option<String>,
    /// Patches: the new value, if it is UTF-8.
    pub value: Option<String>,
    /// Patches: the new value in base64url, if it is not UTF-8.
    pub value64: Option<String>,
    /// Eventual namespaces: the concurrent values, if there are several.
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub siblings: Option<Vec<Sibling>>,
    /// Eventual namespaces: the id of the write.
    pub receipt: Option<String>,
    /// Eventual namespaces: what is shown or was written, for the context of the next write.
    pub context: Option<String>,
    /// Whether this replays the result of an earlier request with the same idempotency key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replayed: bool,
}

/// The last line of a response. Without it the response was cut off, and operations without a
/// result have an unknown outcome.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct BatchEnd {
    /// Always true.
    pub end: bool,
    /// Operations that have a result.
    pub ops: u64,
    /// The number of operations that failed.
    pub failed: u64,
    /// Why the lines after the last result were not executed; none of them took effect.
    pub code: Option<String>,
    /// What happened.
    pub detail: Option<String>,
    /// The `KV-Session` of the request, extended by what the batch has read and written.
    pub session: Option<String>,
    /// If the request has `KV-Batch-Deadline`: the node's monotonic clock, as `PROCESS:MILLISECONDS`.
    pub clock: Option<String>,
}
