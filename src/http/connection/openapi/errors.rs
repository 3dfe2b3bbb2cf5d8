//! The sets of errors that the table of routes names for its operations.
//!
//! Promises: every response that a test of the HTTP API gets is declared; the tests check it.

use tetrarch_service::ErrorCode as Code;

/// Errors of every request but the probes, from the middleware and the parsing of queries.
pub(crate) const EVERY: &[Code] =
    &[Code::Invalid, Code::Unauthenticated, Code::Forbidden, Code::Overloaded, Code::Unavailable];
/// Errors of requests that a group executes.
pub(crate) const GROUP: &[Code] = &[Code::Internal, Code::Undetermined];
/// Errors of requests to a namespace.
pub(crate) const NAMESPACE: &[Code] =
    &[Code::NamespaceNotFound, Code::ModeUnsupported, Code::Switching, Code::Restoring];
/// Errors of requests with a key.
pub(crate) const KEY: &[Code] = &[Code::KeyTooLong];
/// Errors of requests with a body.
pub(crate) const BODY: &[Code] =
    &[Code::RequestTimeout, Code::TooLarge, Code::UnsupportedMediaType];
/// Errors of reads.
pub(crate) const READ: &[Code] = &[Code::KeyNotFound, Code::SessionBehind, Code::TooStale];
/// Errors of conditional requests.
pub(crate) const CONDITION: &[Code] = &[Code::PreconditionFailed];
/// Errors of requests that accept an idempotency key.
pub(crate) const IDEMPOTENCY: &[Code] = &[Code::IdempotencyMismatch, Code::ResultNotKept];
/// Errors of requests that add data, or attach keys to leases.
pub(crate) const GROW: &[Code] =
    &[Code::LeaseNotFound, Code::LeaseKeysExceeded, Code::QuotaExceeded];
/// Errors of patches.
pub(crate) const PATCH: &[Code] = &[Code::PatchConflict, Code::PatchInvalid];
/// Errors of requests to a lease.
pub(crate) const LEASE: &[Code] = &[Code::LeaseNotFound];
/// Errors of requests that create leases.
pub(crate) const NEW_LEASE: &[Code] = &[Code::LeaseExists, Code::LeasesExceeded];
/// Errors of transactions.
pub(crate) const TXN: &[Code] = &[
    Code::CrossGroup,
    Code::DuplicateKey,
    Code::Refused,
    Code::ResultTooLarge,
    Code::Unacknowledged,
];
/// Errors of requests for a past state.
pub(crate) const HISTORY: &[Code] = &[Code::HistoryTrimmed, Code::Refused, Code::WatchOff];
/// Errors of watches.
pub(crate) const WATCH: &[Code] = &[
    Code::Refused,
    Code::InvalidCursor,
    Code::NotAcceptable,
    Code::HistoryTrimmed,
    Code::ViewGone,
    Code::WatchOff,
    Code::TooManyWatches,
    Code::SessionBehind,
    Code::TooStale,
];
/// Errors of writes to eventual namespaces.
pub(crate) const EVENTUAL_WRITE: &[Code] = &[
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
pub(crate) const EVENTUAL_READ: &[Code] = &[Code::SessionBehind];
/// Errors of requests for a pass over a link.
pub(crate) const LINK: &[Code] = &[Code::LinkNotFound, Code::LinkNotManual];
/// Errors of imports.
pub(crate) const IMPORT: &[Code] = &[
    Code::RequestTimeout,
    Code::TooLarge,
    Code::QuotaExceeded,
    Code::CopyGap,
    Code::CopyMismatch,
    Code::ReadReplica,
    Code::UnsupportedMediaType,
    Code::CopyDamaged,
];
/// Errors of the requests of a restore.
pub(crate) const RESTORE: &[Code] = &[Code::RestoreSuperseded];
/// Errors of changes to the catalog.
pub(crate) const CATALOG: &[Code] = &[Code::RefusedInvalid, Code::Refused];
