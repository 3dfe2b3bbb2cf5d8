//! The errors that each operation can return.
//!
//! Promises: every response that a test of the HTTP API gets is declared here; the tests check it.

use tetrarch_service::ErrorCode as Code;

/// Errors of every request, from the middleware and the parsing of queries.
const EVERY: &[Code] =
    &[Code::Invalid, Code::Unauthenticated, Code::Forbidden, Code::Overloaded, Code::Unavailable];
/// Errors of requests that a group executes.
const GROUP: &[Code] = &[Code::Internal, Code::Undetermined];
/// Errors of requests to a namespace.
const NAMESPACE: &[Code] =
    &[Code::NamespaceNotFound, Code::ModeUnsupported, Code::Switching, Code::Restoring];
/// Errors of requests with a key.
const KEY: &[Code] = &[Code::KeyTooLong];
/// Errors of requests with a body.
const BODY: &[Code] = &[Code::RequestTimeout, Code::TooLarge, Code::UnsupportedMediaType];
/// Errors of reads.
const READ: &[Code] = &[Code::KeyNotFound, Code::SessionBehind, Code::TooStale];
/// Errors of conditional requests.
const CONDITION: &[Code] = &[Code::PreconditionFailed];
/// Errors of requests that accept an idempotency key.
const IDEMPOTENCY: &[Code] = &[Code::IdempotencyMismatch, Code::ResultNotKept];
/// Errors of requests that add data, or attach keys to leases.
const GROW: &[Code] = &[Code::LeaseNotFound, Code::LeaseKeysExceeded, Code::QuotaExceeded];
/// Errors of patches.
const PATCH: &[Code] = &[Code::PatchConflict, Code::PatchInvalid];
/// Errors of requests to a lease.
const LEASE: &[Code] = &[Code::LeaseNotFound];
/// Errors of requests that create leases.
const NEW_LEASE: &[Code] = &[Code::LeaseExists, Code::LeasesExceeded];
/// Errors of transactions.
const TXN: &[Code] = &[Code::CrossGroup, Code::DuplicateKey, Code::ResultTooLarge];
/// Errors of watches.
const WATCH: &[Code] = &[
    Code::InvalidCursor,
    Code::NotAcceptable,
    Code::HistoryTrimmed,
    Code::ViewGone,
    Code::WatchOff,
    Code::TooManyWatches,
];
/// Errors of writes to eventual namespaces.
const EVENTUAL_WRITE: &[Code] = &[
    Code::PatchConflict,
    Code::TooManySiblings,
    Code::ReadReplica,
    Code::PatchInvalid,
    Code::SessionBehind,
    Code::Unacknowledged,
    // Also for a delete, if the set or map is very large.
    Code::TooLarge,
];
/// Errors of requests that only eventual namespaces support.
const EVENTUAL_READ: &[Code] = &[Code::SessionBehind];
/// Errors of requests for a pass over a link.
const LINK: &[Code] = &[Code::LinkNotFound, Code::LinkNotManual];
/// Errors of imports.
const IMPORT: &[Code] = &[
    Code::RequestTimeout,
    Code::CopyGap,
    Code::CopyMismatch,
    Code::ReadReplica,
    Code::UnsupportedMediaType,
    Code::CopyDamaged,
];
/// Errors of the requests of a restore.
const RESTORE: &[Code] = &[Code::RestoreSuperseded];
/// Errors of changes to the catalog.
const CATALOG: &[Code] = &[Code::RefusedInvalid, Code::Refused];

/// Returns the errors of an operation by its id; `None` if they are not declared.
pub(super) fn of(operation: &str) -> Option<Vec<&'static [Code]>> {
    let errors: &[&'static [Code]] = match operation {
        "get_key" | "head_key" => &[EVERY, GROUP, NAMESPACE, KEY, READ, CONDITION],
        "put_key" => {
            &[EVERY, GROUP, NAMESPACE, KEY, BODY, CONDITION, IDEMPOTENCY, GROW, EVENTUAL_WRITE]
        }
        "delete_key" => {
            &[EVERY, GROUP, NAMESPACE, KEY, READ, CONDITION, IDEMPOTENCY, GROW, EVENTUAL_WRITE]
        }
        "patch_key" => &[
            EVERY,
            GROUP,
            NAMESPACE,
            KEY,
            BODY,
            CONDITION,
            IDEMPOTENCY,
            GROW,
            PATCH,
            EVENTUAL_WRITE,
        ],
        "import_copy" => &[EVERY, GROUP, NAMESPACE, IMPORT],
        "get_convergence" | "get_vector" | "export_copy" | "trace" => &[EVERY, GROUP, NAMESPACE],
        "ask_pass" => &[EVERY, GROUP, NAMESPACE, LINK],
        "get_receipt" | "get_conflict_totals" => &[EVERY, GROUP, NAMESPACE, KEY, EVENTUAL_READ],
        "list_conflicts" => &[
            EVERY,
            GROUP,
            NAMESPACE,
            EVENTUAL_READ,
            &[Code::InvalidCursor, Code::NotAcceptable, Code::HistoryTrimmed],
            &[Code::TooManyWatches],
        ],
        "list_duplicates" => &[EVERY, GROUP, NAMESPACE, EVENTUAL_READ, &[Code::InvalidCursor]],
        "restore_conflict" => {
            &[EVERY, GROUP, NAMESPACE, KEY, EVENTUAL_WRITE, &[Code::NothingToRestore]]
        }
        "txn" => &[EVERY, GROUP, NAMESPACE, KEY, BODY, CONDITION, IDEMPOTENCY, GROW, PATCH, TXN],
        "scan" => &[
            EVERY,
            GROUP,
            NAMESPACE,
            EVENTUAL_READ,
            &[Code::InvalidCursor, Code::NotAcceptable, Code::ViewGone],
        ],
        "delete_prefix" => {
            &[EVERY, GROUP, NAMESPACE, EVENTUAL_WRITE, &[Code::ViewGone, Code::ConfirmationMissing]]
        }
        "watch" => &[EVERY, GROUP, NAMESPACE, WATCH],
        "batch" => &[EVERY, NAMESPACE, &[Code::UnsupportedMediaType, Code::Undetermined]],
        "get_limits" | "openapi" | "root" | "ui" | "ui_with_slash" => &[EVERY],
        "get_route" => &[EVERY, NAMESPACE, KEY],
        "livez" => &[&[Code::Invalid]],
        "metrics" => &[&[Code::Invalid, Code::Unauthenticated, Code::Forbidden, Code::Unavailable]],
        "readyz" => &[&[Code::Invalid, Code::NotReady]],
        _ => {
            return of_locks(operation)
                .or_else(|| of_namespaces(operation))
                .or_else(|| of_cluster(operation));
        }
    };
    Some(errors.to_vec())
}

/// Returns the errors of the operations on locks and leases.
fn of_locks(operation: &str) -> Option<Vec<&'static [Code]>> {
    let errors: &[&'static [Code]] = match operation {
        "acquire_lock" => &[
            EVERY,
            GROUP,
            NAMESPACE,
            KEY,
            BODY,
            IDEMPOTENCY,
            LEASE,
            NEW_LEASE,
            &[Code::LockHeld, Code::LockNotHeld, Code::LockQueueFull, Code::LeaseKeysExceeded],
        ],
        "list_locks" => &[EVERY, GROUP, NAMESPACE, &[Code::InvalidCursor]],
        "list_leases" => &[EVERY, GROUP, &[Code::InvalidCursor]],
        "get_lock" => &[EVERY, GROUP, NAMESPACE, KEY],
        "release_lock" => &[EVERY, GROUP, NAMESPACE, KEY, IDEMPOTENCY, LEASE, &[Code::LockNotHeld]],
        "grant_lease" => &[EVERY, GROUP, NAMESPACE, KEY, BODY, IDEMPOTENCY, NEW_LEASE],
        "get_lease" | "renew_lease" => &[EVERY, GROUP, LEASE],
        "end_lease" => &[EVERY, GROUP, LEASE, IDEMPOTENCY],
        _ => return None,
    };
    Some(errors.to_vec())
}

/// Returns the errors of the operations on nodes and groups.
fn of_cluster(operation: &str) -> Option<Vec<&'static [Code]>> {
    let errors: &[&'static [Code]] = match operation {
        "get_cluster" | "get_members" | "get_overview" => &[EVERY],
        "get_digest" => &[EVERY, &[Code::Internal]],
        "add_node" | "replace_node" | "remove_node" | "cancel_removal" | "move_replica"
        | "change_settings" => &[EVERY, GROUP, BODY, CATALOG, &[Code::RefusedNotFound]],
        "finalize_upgrade" | "record_backup" | "set_groups" | "set_name" => {
            &[EVERY, GROUP, BODY, CATALOG]
        }
        "get_settings" | "get_name" | "get_resharding" | "get_auth" => &[EVERY, GROUP],
        "get_auth_self" => &[EVERY],
        "open_auth" => &[EVERY, GROUP, CATALOG],
        "require_auth" | "create_token" | "put_user" | "put_role" => {
            &[EVERY, GROUP, BODY, CATALOG, &[Code::RefusedNotFound]]
        }
        "delete_user" | "delete_role" | "revoke_token" => {
            &[EVERY, GROUP, CATALOG, &[Code::RefusedNotFound]]
        }
        "get_group_changes" => &[EVERY, GROUP, &[Code::RefusedNotFound, Code::ViewGone]],
        "cut" => &[EVERY, GROUP],
        "get_group_rows" => &[EVERY, GROUP, &[Code::RefusedNotFound]],
        "explain_group" => &[EVERY, GROUP, &[Code::RefusedNotFound]],
        _ => return None,
    };
    Some(errors.to_vec())
}

/// Returns the errors of the operations that manage namespaces.
fn of_namespaces(operation: &str) -> Option<Vec<&'static [Code]>> {
    let errors: &[&'static [Code]] = match operation {
        "list_namespaces" | "list_restores" => &[EVERY],
        "create_namespace" => &[
            EVERY,
            GROUP,
            BODY,
            IDEMPOTENCY,
            CATALOG,
            &[Code::NamespaceExists, Code::NamespaceDeleted, Code::Restoring],
        ],
        "get_namespace" => &[EVERY, NAMESPACE],
        "change_namespace" => {
            &[EVERY, GROUP, NAMESPACE, BODY, IDEMPOTENCY, CATALOG, &[Code::NamespaceDeleted]]
        }
        "delete_namespace" => &[EVERY, GROUP, NAMESPACE, IDEMPOTENCY, CATALOG],
        "begin_switch" => &[
            EVERY,
            GROUP,
            NAMESPACE,
            BODY,
            IDEMPOTENCY,
            CATALOG,
            &[Code::NoSwitch, Code::SwitchBlocked],
        ],
        "begin_restore" => &[EVERY, GROUP, BODY, CATALOG, RESTORE, &[Code::NamespaceNotEmpty]],
        "advance_restore" => &[EVERY, GROUP, BODY, CATALOG, RESTORE],
        "restore_keys" => &[EVERY, GROUP, NAMESPACE, BODY],
        "finish_restore" => &[EVERY, GROUP, BODY, IDEMPOTENCY, CATALOG, RESTORE],
        "abort_restore" => &[EVERY, GROUP, IDEMPOTENCY, CATALOG, &[Code::RefusedNotFound]],
        "check_switch" => &[EVERY, GROUP, NAMESPACE, BODY],
        "get_switch" => &[EVERY, GROUP, NAMESPACE, &[Code::NoSwitch]],
        "cancel_switch" => &[EVERY, GROUP, NAMESPACE, IDEMPOTENCY, CATALOG, &[Code::NoSwitch]],
        _ => return None,
    };
    Some(errors.to_vec())
}
