//! `GET /v1/limits`: all limits that a client can reach, as this release has them.
//!
//! Promises: the numbers are taken from the constants that the code uses, or from the node if they depend on its
//! settings or its machine. `tests/measure/maxima.py` fails for a limit that it has no entry for.

use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;

use super::keys::envelope::json;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::parse::refuse_query;
use crate::request::response_headers::KvHeaders;
use crate::{ApiState, limits};
use tetrarch_consensus::limits::COMMAND_BYTES_MAX;
use tetrarch_consensus::maintenance::limits::IDEMPOTENCY_KEEP;
use tetrarch_eventual::limits::KEY_CELLS_MAX;
use tetrarch_jobs::ROLLBACK_CLOCK_MARGIN;
use tetrarch_model::Slot;
use tetrarch_model::eventual::limits::{
    FIELD_BYTES_MAX, OP_CELLS_MAX, OPAQUE_TEXT_BYTES_MAX, SIBLINGS_BYTES_MAX, SIBLINGS_MAX,
};
use tetrarch_model::limits::{
    CONTENT_TYPE_BYTES_MAX, GRANTED_LEASES_MAX, IDEMPOTENCY_KEY_BYTES_MAX, JSON_DEPTH_MAX,
    LARGE_REPLIES_BYTES_MAX, LEASE_KEYS_MAX, LOCK_OWNER_BYTES_MAX, LOCK_QUEUE_MAX,
    NAMESPACE_RECORDS_MIN, NAMESPACE_RECORDS_PER_SLOT, PATCH_STEPS_MAX, PATCH_WORK_MAX,
    RECORD_REPLY_BYTES_MAX, RESULT_BYTES_MAX,
};
use tetrarch_placement::limits::{
    CEILINGS_MAX, GROUPS_SET_MAX, HISTORY_MS_MAX, NAMESPACES_MAX, NAMESPACES_RESERVE, NODES_MAX,
    READ_ZONES_MAX, ROLES_MAX, RULES_MAX, SITE_LINKS_MAX, TOKENS_MAX, USERS_MAX, VALUE_BYTES_MAX,
};
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::descriptors::Descriptors;
use tetrarch_runtime::limits::{
    FOUNDING_GROUPS_MAX, KEY_BYTES_MAX, LEASE_TTL_MAX, LEASE_TTL_MIN, SESSION_TEXT_BYTES_MAX,
};
use tetrarch_service::limits::{
    CURSOR_TEXT_BYTES_MAX, REQUEST_TIMEOUT_MAX, SCAN_LIMIT_MAX, SCAN_PAGE_BYTES_MAX,
    SMALL_KEY_BYTES, TXN_BYTES_MAX, TXN_OPS_MAX, WATCH_BOOKMARK_EVERY,
};
use tetrarch_service::{HISTORY_PAGE_VERSIONS_MAX, WATCH_UNCONFIRMED_MAX};
use tetrarch_storage::limits::{
    HISTORY_BYTES, HISTORY_HELD_PERCENT_MAX, HISTORY_HOLD_MS, HISTORY_HOLDS_MAX,
};
use tetrarch_wire::{LimitView, LimitsView};

/// Returns the limits of this node.
#[cfg_attr(test, utoipa::path(get, path = "/v1/limits", operation_id = "get_limits", tag = "operations",
    responses((status = 200, description = "All limits for clients", body = LimitsView))))]
pub(crate) async fn limits(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    let limits = view(state.service.memory().limit(), state.permits.watches_max());
    let mut response = json(StatusCode::OK, &limits);
    KvHeaders::default().insert_headers(response.headers_mut(), state, request_ctx);
    Ok(response)
}

/// Name, value, unit, meaning.
type LimitEntry = (&'static str, u64, &'static str, &'static str);

fn view(memory_budget: usize, watches: u64) -> LimitsView {
    let what = "Memory for bodies, results and unsent events at this node; beyond it requests wait or get 503";
    let memory = ("memory_budget", u64::try_from(memory_budget).unwrap_or(u64::MAX), "bytes", what);
    let view = |(name, value, unit, what): LimitEntry| {
        (name.to_owned(), LimitView { value, unit: unit.to_owned(), what: what.to_owned() })
    };
    let limits = sizes()
        .into_iter()
        .chain([
            memory,
            ("leases", GRANTED_LEASES_MAX, "leases", "Active granted leases in any group"),
        ])
        .chain(counts(watches))
        .chain(catalog())
        .chain(records())
        .chain([overviews()])
        .chain([history_page()])
        .chain(holds())
        .chain(http2())
        .chain(times())
        .map(view)
        .collect_btree();
    LimitsView { limits }
}

fn catalog() -> Vec<LimitEntry> {
    let count = |name, number: usize, unit, what| (name, number as u64, unit, what);
    vec![
        count("namespaces", NAMESPACES_MAX, "namespaces", "Of a cluster"),
        count(
            "namespaces_reserve",
            NAMESPACES_RESERVE,
            "namespaces",
            "Further ones, for users that administer few",
        ),
        count("homes", Slot::HOMES.into(), "namespaces", "With a home, of a cluster"),
        count("read_zones", READ_ZONES_MAX, "zones", "Of one home"),
        count("links", SITE_LINKS_MAX, "links", "In the topology of an eventual namespace"),
        count("ceilings", CEILINGS_MAX, "ceilings", "Of a cluster"),
        count("users", USERS_MAX, "users", "Of a cluster"),
        count("tokens", TOKENS_MAX, "tokens", "Of all users together"),
        count("roles", ROLES_MAX, "roles", "Of a cluster"),
        count("role_rules", RULES_MAX, "rules", "Of one role"),
        count("nodes", NODES_MAX, "nodes", "Of a cluster"),
        ("groups", GROUPS_SET_MAX, "groups", "To which a running cluster can be resharded"),
        ("groups_at_founding", FOUNDING_GROUPS_MAX, "groups", "Of a new cluster"),
        ("history", HISTORY_MS_MAX, "ms", "Longest history of a namespace"),
    ]
}

fn history_page() -> LimitEntry {
    let what = "Versions on one page of a key's history";
    ("history_page", HISTORY_PAGE_VERSIONS_MAX as u64, "versions", what)
}

fn holds() -> [LimitEntry; 4] {
    [
        (
            "history_holds",
            HISTORY_HOLDS_MAX as u64,
            "holds",
            "Of long readers, in one group; beyond it, the user with the most loses one",
        ),
        (
            "history_held_percent",
            HISTORY_HELD_PERCENT_MAX,
            "percent",
            "Of the spare disk space, for the expired changes that long readers need",
        ),
        (
            "hold_pause_min",
            *HISTORY_HOLD_MS.start(),
            "ms",
            "Pause that a long reader may make, however short the history is",
        ),
        (
            "hold_pause",
            *HISTORY_HOLD_MS.end(),
            "ms",
            "Longest pause of a long reader whose view is older than the history",
        ),
    ]
}

fn sizes() -> Vec<LimitEntry> {
    let bytes = |name, number: usize, what| {
        (name, u64::try_from(number).unwrap_or(u64::MAX), "bytes", what)
    };
    vec![
        bytes("key_bytes", KEY_BYTES_MAX, "Longest key that a namespace can allow"),
        bytes("value_bytes", VALUE_BYTES_MAX, "Longest value, unless a namespace lowers it"),
        bytes("content_type_bytes", CONTENT_TYPE_BYTES_MAX, "Longest Content-Type of a value"),
        bytes("idempotency_key_bytes", IDEMPOTENCY_KEY_BYTES_MAX, "Longest Idempotency-Key"),
        bytes(
            "request_id_bytes",
            limits::REQUEST_ID_BYTES_MAX,
            "Longest Request-Id that is accepted",
        ),
        bytes("session_bytes", SESSION_TEXT_BYTES_MAX, "Longest KV-Session"),
        bytes("context_bytes", OPAQUE_TEXT_BYTES_MAX, "Longest KV-Context or version vector"),
        bytes(
            "field_bytes",
            FIELD_BYTES_MAX,
            "Longest element of a set, and path in a map, of an eventual namespace",
        ),
        bytes(
            "head_bytes",
            limits::HTTP_HEAD_BYTES_MAX,
            "Request line and headers together. A longer head may get 431",
        ),
        bytes(
            "admin_body_bytes",
            limits::ADMIN_BODY_BYTES_MAX,
            "Longest JSON body of other requests",
        ),
        bytes("log_entry_bytes", COMMAND_BYTES_MAX, "Longest command of a request in the log"),
        bytes("txn_bytes", TXN_BYTES_MAX, "Keys, values and patches of a transaction"),
        bytes("txn_result_bytes", RESULT_BYTES_MAX, "Values in the result of a transaction"),
        bytes("txn_body_bytes", limits::TXN_BODY_BYTES_MAX, "Longest JSON body of a transaction"),
        bytes("batch_line_bytes", limits::BATCH_LINE_BYTES_MAX, "Longest line of a batch"),
        bytes("lock_owner_bytes", LOCK_OWNER_BYTES_MAX, "Longest name of a lock's owner"),
        bytes("cursor_bytes", CURSOR_TEXT_BYTES_MAX, "Longest cursor that is accepted"),
        bytes("scan_page_bytes", SCAN_PAGE_BYTES_MAX, "Size at which a scan's page ends"),
        bytes("watch_poll_bytes", limits::WATCH_POLL_BYTES, "Size at which a poll ends"),
        bytes("watch_poll_unit_bytes", limits::WATCH_POLL_UNIT_BYTES, "Size of a unit in one poll"),
        bytes("watch_key_bytes", SMALL_KEY_BYTES, "Memory to read a set or map for an event"),
        bytes(
            "history_bytes",
            HISTORY_BYTES,
            "History in the memory of a node; more is on its disk",
        ),
    ]
}

/// A client can rely on its record for `once_keep` while fewer than `once_records` follow it.
fn records() -> Vec<LimitEntry> {
    vec![
        (
            "once_records",
            NAMESPACE_RECORDS_MIN,
            "results",
            "Idempotency records of a namespace in any group",
        ),
        (
            "once_records_per_slot",
            NAMESPACE_RECORDS_PER_SLOT,
            "results",
            "The same for each slot of the group, if that is more",
        ),
        (
            "once_result_bytes",
            RECORD_REPLY_BYTES_MAX as u64,
            "bytes",
            "Longest result with values that is always kept for retries",
        ),
        (
            "once_large_results_bytes",
            LARGE_REPLIES_BYTES_MAX,
            "bytes",
            "Longer results kept for retries, of a namespace in one group",
        ),
    ]
}

fn counts(watches: u64) -> Vec<LimitEntry> {
    let count = |name, number: usize, unit, what| {
        (name, u64::try_from(number).unwrap_or(u64::MAX), unit, what)
    };
    vec![
        count("headers", limits::HTTP_HEADERS_MAX, "headers", "Headers of a request"),
        count("etags", limits::ETAGS_MAX, "etags", "ETags in If-Match or If-None-Match"),
        count("siblings", SIBLINGS_MAX, "values", "Concurrent values of a key"),
        count("siblings_bytes", SIBLINGS_BYTES_MAX, "bytes", "The siblings of a key together"),
        count(
            "key_cells",
            KEY_CELLS_MAX,
            "cells",
            "Elements or fields of a key that a read of an eventual namespace returns",
        ),
        count(
            "op_cells",
            OP_CELLS_MAX,
            "cells",
            "Elements or fields that one write of an eventual namespace changes",
        ),
        count("txn_ops", TXN_OPS_MAX, "ops", "Conditions and operations of a transaction"),
        count("requests", limits::HTTP_REQUESTS_MAX, "requests", "Served concurrently by a node"),
        count(
            "connections",
            Descriptors::now().clients(),
            "connections",
            "Open at a node; beyond it, the longest idle are closed",
        ),
        ("watches", watches, "watches", "Served concurrently by a node"),
        count("batches", limits::BATCHES_MAX, "batches", "Of one user, at a node at the same time"),
        count(
            "scan_streams",
            limits::SCAN_STREAMS_MAX,
            "scans",
            "Of one user, at a node at the same time",
        ),
        count("row_streams", limits::ROW_STREAMS_MAX, "backups", "Served concurrently by a node"),
        count("scan_limit", SCAN_LIMIT_MAX, "keys", "Items on a page of a scan"),
        count("scan_limit_default", limits::SCAN_LIMIT_DEFAULT, "keys", "Default limit= of a scan"),
        count(
            "watch_poll_events",
            limits::WATCH_POLL_EVENTS,
            "events",
            "Events in one poll of a watch",
        ),
        count("patch_steps", PATCH_STEPS_MAX, "steps", "Of a JSON patch"),
        count("patch_depth", JSON_DEPTH_MAX, "levels", "Nesting depth of a patched JSON value"),
        count(
            "patch_work",
            PATCH_WORK_MAX,
            "units",
            "Bytes read and fields visited by the patches of one request; beyond: patch_invalid",
        ),
        count("lock_queue", LOCK_QUEUE_MAX, "clients", "Of one lock, including its holder"),
        ("lease_keys", LEASE_KEYS_MAX, "keys", "Attached to one lease"),
        count("imports", limits::IMPORTS_MAX, "imports", "Of eventual namespaces, at a node"),
        count("lock_waits", limits::LOCK_WAITS_MAX, "requests", "Waiting for locks at a node"),
        count(
            "long_heads",
            limits::HTTP_LONG_HEADS_MAX,
            "requests",
            "Whose heads have above 8 KiB and are still arriving, at a node; beyond it, the oldest is closed",
        ),
        count(
            "slow_bodies",
            limits::HTTP_SLOW_BODIES_MAX,
            "requests",
            "Whose bodies are still arriving, at a node; beyond it, the oldest is refused",
        ),
    ]
}

fn http2() -> [LimitEntry; 2] {
    let waits = u64::try_from(limits::HTTP2_WAITS_MAX).unwrap_or(u64::MAX);
    let streams = u64::from(limits::HTTP2_STREAMS_MAX);
    [
        ("http2_streams", streams, "requests", "On one HTTP/2 connection at the same time"),
        ("http2_waits", waits, "requests", "Watches and waits for locks on one HTTP/2 connection"),
    ]
}

fn overviews() -> LimitEntry {
    let number = u64::try_from(limits::OVERVIEWS_MAX).unwrap_or(u64::MAX);
    let what = "For the overview of the cluster, served by a node at the same time";
    ("overviews", number, "requests", what)
}

fn times() -> Vec<LimitEntry> {
    let time = |name, time: Duration, what| {
        (name, u64::try_from(time.as_millis()).unwrap_or(u64::MAX), "ms", what)
    };
    vec![
        time("request_timeout_default", limits::REQUEST_TIMEOUT_DEFAULT, "Default Request-Timeout"),
        time(
            "request_timeout",
            REQUEST_TIMEOUT_MAX,
            "Longest Request-Timeout, and longest wait for a lock",
        ),
        time(
            "header_timeout",
            limits::HTTP_HEADER_TIMEOUT,
            "Timeout for a request's headers, from its first byte",
        ),
        time(
            "tls_handshake",
            limits::TLS_HANDSHAKE_MAX,
            "Timeout for a TLS handshake, from its first byte",
        ),
        time("idle_timeout", limits::HTTP_IDLE_TIMEOUT, "Timeout for an idle connection"),
        time("body_stall", limits::HTTP_BODY_STALL_MAX, "Longest pause within a body"),
        time("write_stall", limits::HTTP_WRITE_STALL_MAX, "Longest pause in reading a response"),
        time("batch_stall", limits::BATCH_STALL_MAX, "Longest pause within a batch"),
        time("once_keep", IDEMPOTENCY_KEEP, "How long a retry is recognised"),
        time(
            "watch_unconfirmed",
            WATCH_UNCONFIRMED_MAX,
            "How long a watch continues without a confirmed leader",
        ),
        time("watch_bookmark", WATCH_BOOKMARK_EVERY, "Interval between bookmarks of a watch"),
        time("rollback_clock_margin", ROLLBACK_CLOCK_MARGIN, "Clock error that a rollback accepts"),
        time("lease_ttl_min", LEASE_TTL_MIN, "Shortest TTL of a lease or key"),
        time("lease_ttl", LEASE_TTL_MAX, "Longest TTL of a lease or key"),
    ]
}
