//! The table of all error codes of the API: text, HTTP status and title.
//!
//! Promises: a code is declared here and nowhere else; responses and `/openapi.json` derive from
//! its row. Texts, statuses and titles are public and keep their meaning. A text that occurs with
//! several statuses has one row for each, with the same title.

macro_rules! error_codes {
    ($($variant:ident = $text:literal, $status:literal, $title:literal;)+) => {
        /// The machine-readable reason of an error.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ErrorCode {
            $(#[doc = concat!($title, " (", $status, ").")] $variant,)+
        }

        impl ErrorCode {
            /// All codes.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// Returns the text that clients see.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)+
                }
            }

            /// Returns the HTTP status, from 400 to 599.
            pub const fn status(self) -> u16 {
                match self {
                    $(Self::$variant => $status,)+
                }
            }

            /// Returns the title; RFC 9457 requires one title per code.
            pub const fn title(self) -> &'static str {
                match self {
                    $(Self::$variant => $title,)+
                }
            }
        }

        $(const _: () = assert!(matches!($status, 400..=599), "an error has a status of errors");)+
    };
}

error_codes! {
    Invalid = "invalid", 400, "The request is invalid";
    InvalidCursor = "invalid_cursor", 400, "The cursor is invalid, or belongs to another request";
    TlsRequired = "tls_required", 400, "The node requires TLS";
    RefusedInvalid = "refused", 400, "The cluster refused the change";
    Unauthenticated = "unauthenticated", 401, "The client is not authenticated";
    Forbidden = "forbidden", 403, "The client lacks the permission";
    CrossOrigin = "cross_origin", 403, "The change is requested by a web page of another origin";
    NotFound = "not_found", 404, "There is no such resource";
    KeyNotFound = "key_not_found", 404, "There is no such key";
    NamespaceNotFound = "namespace_not_found", 404, "There is no such namespace";
    LeaseNotFound = "lease_not_found", 404, "There is no such lease";
    NoSwitch = "no_switch", 404, "No switch of the namespace is under way";
    LinkNotFound = "link_not_found", 404, "There is no such link to this node";
    RefusedNotFound = "refused", 404, "The cluster refused the change";
    MethodNotAllowed = "method_not_allowed", 405, "The resource does not support this method";
    NotAcceptable = "not_acceptable", 406, "None of the accepted media types is available";
    RequestTimeout = "request_timeout", 408, "The request's body did not arrive in time";
    // Only in the last line of a batch, whose response has status 200 by then.
    ResultsUnread = "results_unread", 408, "The client does not read the results of its batch";
    NamespaceDeleted = "namespace_deleted", 409, "The namespace was deleted meanwhile";
    NamespaceExists = "namespace_exists", 409, "There is another namespace of this name";
    NamespaceNotEmpty = "namespace_not_empty", 409, "The namespace to restore has keys";
    RestoreSuperseded = "restore_superseded", 409, "The restore was taken over or aborted";
    LockHeld = "lock_held", 409, "Another client holds the lock";
    LockNotHeld = "lock_not_held", 409, "The client does not hold the lock";
    LeaseExists = "lease_exists", 409, "The lease exists with a different TTL";
    LeaseKeysExceeded = "lease_keys_exceeded", 409, "Too many keys and locks depend on the lease";
    LeasesExceeded = "leases_exceeded", 409, "The group has too many leases";
    LockQueueFull = "lock_queue_full", 409, "Too many clients wait for the lock";
    PatchConflict = "patch_conflict", 409, "The patch cannot be applied to the value";
    SwitchBlocked = "switch_blocked", 409, "Some keys block the switch of the mode";
    Refused = "refused", 409, "The cluster refused the change";
    TooManySiblings = "too_many_siblings", 409, "The key has too many concurrent values";
    NothingToRestore = "nothing_to_restore", 409, "There is no such lost write";
    CopyMismatch = "copy_mismatch", 409, "The export is from an incompatible namespace";
    CopyGap = "copy_gap", 409, "The export begins after writes that this node lacks";
    LinkNotManual = "link_not_manual", 409, "The link is not a manual link";
    ReadReplica = "read_replica", 409, "The node is a read replica of this namespace";
    ResultNotKept = "result_not_kept", 409,
        "The request was executed, and its result was not kept";
    ViewGone = "view_gone", 410, "The view that the cursor belongs to is gone";
    HistoryTrimmed = "history_trimmed", 410, "Changes since the cursor are not kept any more";
    PreconditionFailed = "precondition_failed", 412, "The condition does not hold";
    TooLarge = "too_large", 413, "The body is too large";
    KeyTooLong = "key_too_long", 414, "The key is too long";
    UnsupportedMediaType = "unsupported_media_type", 415,
        "The media type of the body is not supported";
    CrossGroup = "cross_group", 422, "The keys belong to several groups";
    DuplicateKey = "duplicate_key", 422, "A key is written twice";
    IdempotencyMismatch = "idempotency_mismatch", 422,
        "The idempotency key was used for another request";
    PatchInvalid = "patch_invalid", 422, "The patch is invalid";
    ResultTooLarge = "result_too_large", 422, "The result would be too large";
    WatchOff = "watch_off", 422, "The namespace keeps no history";
    ModeUnsupported = "mode_unsupported", 422, "The namespace's mode or type does not support this";
    CopyDamaged = "copy_damaged", 422, "The export is damaged, or has an unknown format";
    ConfirmationMissing = "confirmation_missing", 428, "The request needs a confirmation";
    Internal = "internal", 500, "The node had an internal error";
    UnsupportedTransferEncoding = "unsupported_transfer_encoding", 501,
        "The transfer encoding of the body is not supported";
    SessionBehind = "session_behind", 503,
        "No replica has reached the index that the session requires";
    TooStale = "too_stale", 503, "No replica can meet the staleness bound";
    TooManyWatches = "too_many_watches", 503, "The node is at its limit of watches";
    Switching = "switching", 503, "The mode of the namespace is being switched";
    Restoring = "restoring", 503, "The namespace is being restored from a backup";
    NotReady = "not_ready", 503, "The node is not ready";
    Unavailable = "unavailable", 503, "The request cannot be served now";
    Overloaded = "overloaded", 503, "The node is overloaded";
    Unacknowledged = "unacknowledged", 504,
        "The write is applied here, but other nodes did not confirm it in time";
    Undetermined = "undetermined", 504, "The outcome of the request is unknown";
    QuotaExceeded = "quota_exceeded", 507, "The write would exceed the namespace's quota";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_distinct_and_a_text_has_one_title() {
        for (index, one) in ErrorCode::ALL.iter().enumerate() {
            for other in &ErrorCode::ALL[..index] {
                let has_same_text = one.as_str() == other.as_str();
                assert_eq!(has_same_text, one.title() == other.title(), "{one:?}, {other:?}");
                assert!(!has_same_text || one.status() != other.status(), "{one:?}, {other:?}");
            }
        }
    }
}
