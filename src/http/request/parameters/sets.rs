//! The parameters that each operation takes, besides those of its path.
//!
//! Promises: a handler accepts the query parameters of its set and no others, and `/openapi.json`
//! lists them in this order. An operation without a set takes none.

use super::{ParameterSet, headers, query};

/// Declares sets, each with the ids of the operations that take it.
macro_rules! sets {
    ($($set:ident for $($operation:literal),+ => [$($parameter:expr),+ $(,)?];)+) => {
        $(pub(crate) const $set: ParameterSet = ParameterSet(&[$($parameter.declaration),+]);)+

        /// The set of each operation that has one.
        pub(crate) const BY_OPERATION: &[(&str, ParameterSet)] = &[$($(($operation, $set),)+)+];
    };
}

sets! {
    GET_KEY for "get_key", "head_key" => [
        query::READ,
        query::MAX_STALENESS,
        query::MIN_VECTOR,
        query::VERSION,
        query::AT,
        query::RAW,
        headers::IF_MATCH.describe("Only if the key's ETag is one of these."),
        headers::IF_NONE_MATCH
            .describe("Only if the key's ETag is none of these; otherwise 304."),
        headers::IF_MODIFIED_SINCE,
        headers::SESSION,
    ];
    PUT_KEY for "put_key" => [
        query::TTL,
        query::PREV,
        query::IGNORED_RAW,
        query::ACK,
        headers::IF_MATCH,
        headers::IF_NONE_MATCH,
        headers::LEASE,
        headers::PREFER,
        headers::IDEMPOTENCY_KEY,
        headers::CONTEXT,
    ];
    DELETE_KEY for "delete_key" => [
        query::PREV,
        query::IGNORED_RAW,
        query::ACK,
        headers::IF_MATCH,
        headers::IF_NONE_MATCH,
        headers::IDEMPOTENCY_KEY,
        headers::CONTEXT,
    ];
    PATCH_KEY for "patch_key" => [
        query::TTL,
        query::ACK,
        headers::IF_MATCH,
        headers::IF_NONE_MATCH,
        headers::IDEMPOTENCY_KEY,
        headers::TRIED_ELSEWHERE,
        headers::CONTEXT,
        headers::PREFER_MINIMAL,
    ];
    BATCH for "batch" => [headers::IDEMPOTENCY_KEY, headers::BATCH_DEADLINE, headers::PREFER_MINIMAL];
    TXN for "txn" => [query::SINGLE_GROUP, headers::IDEMPOTENCY_KEY];
    SCAN for "scan" => [
        query::PREFIX,
        query::PREFIX64,
        query::START,
        query::START64,
        query::END,
        query::END64,
        query::REVERSE,
        query::LIMIT,
        query::FIELDS,
        query::DELIMITER,
        query::SNAPSHOT,
        query::DEADLINES,
        query::SIBLINGS,
        query::FIELD_TYPES,
        query::CURSOR,
        query::READ
            .describe("`linearizable` (the default), `stale` or `session`.")
            .pattern("^(linearizable|stale|session)$"),
        // Accepted so that `read=bounded` is refused as it is for a key: with `mode_unsupported`.
        query::MAX_STALENESS.eventual_only().undocumented(),
        query::MIN_VECTOR,
        headers::STEP_MS,
        headers::STEP_CURSOR,
    ];
    DELETE_PREFIX for "delete_prefix" => [
        query::PREFIX.describe("All keys with this prefix; it may be empty."),
        query::PREFIX64,
        headers::CONFIRM,
        headers::IDEMPOTENCY_KEY,
        headers::TRIED_ELSEWHERE,
        headers::STEP_MS,
        headers::STEP_CURSOR,
    ];
    WATCH for "watch" => [
        query::KEY.max(query::BOUND_BYTES_MAX as u64).describe("Only this key; not together with `prefix`, `start` and `end`."),
        query::KEY64
            .describe("The key in base64url, instead of `key`.")
            .pattern("^[A-Za-z0-9_-]+$"),
        query::PREFIX,
        query::PREFIX64,
        query::START,
        query::START64,
        query::END,
        query::END64,
        query::SINCE,
        query::INITIAL,
        query::PREV.describe("`1`: each change includes the previous row."),
        query::KINDS,
        query::UNITS,
        query::READ.describe("`stale`, or `bounded` with `max_staleness`: starts and goes on without a leader, and reports its age."),
        query::MAX_STALENESS,
        headers::LAST_EVENT_ID,
        headers::PREFER
            .describe("`wait=30`: a long poll, which is answered after at most this many seconds."),
    ];
    HISTORY for "get_history" => [
        query::KEY,
        query::KEY64,
        query::LIMIT.describe("Maximum number of versions on a page: 100 by default; more than 1,000 counts as 1,000."),
        query::CURSOR,
    ];
    ROLLBACK for "rollback" => [
        query::KEY.describe("Only this key; not together with `prefix`."),
        query::KEY64,
        query::PREFIX.describe("All keys with this prefix; it may be empty."),
        query::PREFIX64,
        headers::CONFIRM_ALL,
    ];
    TRACE for "trace" => [query::DURATION, query::RECORDS, query::SALT];
    LIST_LEASE_KEYS for "list_lease_keys" => [query::LIMIT, query::CURSOR];
    LIST_LEASES for "list_leases" => [query::LIMIT, query::CURSOR, query::PARTIAL];
    LIST_LOCKS for "list_locks" => [
        query::PREFIX.describe("Only locks whose names have this prefix."),
        query::PREFIX64,
        query::LIMIT,
        query::CURSOR,
        query::PARTIAL,
    ];
    RELEASE_LOCK for "release_lock" => [query::TOKEN, query::LEASE, headers::IDEMPOTENCY_KEY];
    LOST_WRITE for "get_receipt", "restore_conflict" => [query::KEY, query::KEY64];
    LIST_CONFLICTS for "list_conflicts" => [
        query::PREFIX,
        query::PREFIX64,
        query::LIMIT.describe("Maximum number of losses on a page."),
        query::CURSOR.describe("`next` of the previous page."),
        query::FOLLOW,
        headers::SESSION,
    ];
    LIST_DUPLICATES for "list_duplicates" => [
        query::PREFIX,
        query::PREFIX64,
        query::LIMIT.describe("Maximum number of duplicates on a page."),
        query::CURSOR.describe("`next` of the previous page at the same node."),
        headers::SESSION,
    ];
    CONFLICT_TOTALS for "get_conflict_totals" => [query::PREFIX, query::PREFIX64];
    PASS for "ask_pass" => [query::FROM];
    VECTOR for "get_vector" => [query::NODE];
    EXPORT for "export_copy" => [query::SINCE_VECTOR, query::NODE, query::EXTENDED, query::REQUESTS];
    IMPORT for "import_copy" => [query::NEW, query::SAME, query::DIFFERENT];
    ROUTE for "get_route" => [query::NAMESPACE, query::KEY.required()];
    CLUSTER for "get_cluster" => [query::LINEARIZABLE];
    OVERVIEW for "get_overview" => [
        query::FOLLOW.describe("`1` for a stream of documents instead of one.").pattern("^[01]$"),
    ];
    TIMELINE for "get_timeline" => [query::RANGE];
    GROUP_ROWS for "get_group_rows" => [query::NODE];
    CUT for "cut" => [query::KNOWN_TIME, query::MISSING_HOMES];
    GROUP_CHANGES for "get_group_changes" => [query::AFTER, query::NODE];
    // The handler ignores other parameters.
    READYZ for "readyz" => [query::SERVES, query::SERVED_NAMESPACE];
    IDEMPOTENT for
        "acquire_lock", "grant_lease", "end_lease", "create_namespace",
        "change_namespace", "delete_namespace", "begin_switch", "cancel_switch", "finish_restore",
        "abort_restore", "add_node", "replace_node", "remove_node", "cancel_removal", "move_replica",
        "finalize_upgrade", "change_settings", "set_name", "set_groups", "require_auth", "open_auth",
        "put_user", "delete_user", "put_role", "delete_role", "create_token", "revoke_token",
        "drain_node", "undrain_node", "set_ceiling"
        => [headers::IDEMPOTENCY_KEY];
}
