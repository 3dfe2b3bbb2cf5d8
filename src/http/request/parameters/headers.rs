//! The headers of requests, as `/openapi.json` describes them. Handlers read them through `parse`.

use tetrarch_model::limits::IDEMPOTENCY_KEY_BYTES_MAX;

use super::path::LEASE_PATTERN;
use super::query::CURSOR_LENGTH_MAX;
use super::{Location, Parameter};

const fn header(name: &'static str) -> Parameter {
    Parameter::new(Location::Header, name, ())
}

pub(super) const IF_MATCH: Parameter =
    header("If-Match").describe("Only if the key's ETag is one of these; `*`: if the key exists.");
pub(super) const IF_NONE_MATCH: Parameter = header("If-None-Match")
    .describe("Only if the key's ETag is none of these; `*`: if the key does not exist.");
pub(super) const IF_MODIFIED_SINCE: Parameter = header("If-Modified-Since").describe(
    "Ignored, because a date cannot tell writes apart. For a 304, send the ETag in `If-None-Match`.",
);
pub(super) const SESSION: Parameter = header("KV-Session")
    .describe("The session from an earlier response: what the client has seen.")
    .max(24_576);
pub(super) const LEASE: Parameter =
    header("KV-Lease").describe("The lease to attach the key to.").pattern(LEASE_PATTERN);
pub(super) const PREFER: Parameter =
    header("Prefer").describe("`return=representation`: returns the new value.");
pub(super) const PREFER_MINIMAL: Parameter = PREFER
    .describe("Eventual namespaces: with `return=minimal`, a patch does not return the new value.");
pub(super) const IDEMPOTENCY_KEY: Parameter = header("Idempotency-Key")
    .describe("Allows the client to retry the request without applying it twice.")
    .min(1)
    .max(IDEMPOTENCY_KEY_BYTES_MAX as u64);
pub(super) const TRIED_ELSEWHERE: Parameter = header("KV-Tried-Elsewhere").describe(
    "`?1`: another node may have executed it. An eventual namespace that could not take a duplicate back returns 504.",
);
pub(super) const STEP_MS: Parameter = header("KV-Step-Ms").describe(
    "Lets a count or a deletion stop after so many milliseconds, or half of the timeout, and return a cursor as `next`.",
);
pub(super) const STEP_CURSOR: Parameter = header("KV-Step-Cursor")
    .describe("Continues a count or a deletion: `next` of the previous step. The rest of the request must be the same.");
pub(super) const BATCH_DEADLINE: Parameter = header("KV-Batch-Deadline")
    .describe("Times of the nodes' monotonic clocks, after which no write enters a log.")
    .pattern("^[0-9a-f]{1,16}:[0-9]{1,13}(, ?[0-9a-f]{1,16}:[0-9]{1,13})*$");
pub(super) const CONTEXT: Parameter = header("KV-Context")
    .describe(
        "Eventual namespaces: the context of a read; the write replaces what that read showed.",
    )
    .max(65_536);
pub(super) const CONFIRM: Parameter =
    header("KV-Confirm").describe("Must be `prefix`.").pattern("^prefix$").required();
pub(super) const CONFIRM_ALL: Parameter = header("KV-Confirm")
    .describe("Must be `prefix` to write with an empty prefix.")
    .pattern("^prefix$");
pub(super) const LAST_EVENT_ID: Parameter = header("Last-Event-ID")
    .describe(
        "The cursor of the last event that the client received; takes precedence over `since`.",
    )
    .max(CURSOR_LENGTH_MAX);
