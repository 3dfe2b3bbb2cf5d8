//! The errors of the service, and what a client may conclude from each.
//!
//! Promises: every error states its outcome. The outcome is `NotApplied` only where nothing was
//! proposed to a group, or where the group surely rejected the command. Every other outcome is
//! `Unknown`, except that of a write that is done but lacks the acknowledgements that were
//! requested, or its result.

mod code;
mod outcome;

use std::time::Duration;

use bytes::Bytes;

use tetrarch_model::eventual::Dot;
use tetrarch_model::{GroupId, LeaseId, LockQueueEntry, NodeId};
use tetrarch_placement::RejectionCode;

use super::request::EntityTag;

pub use code::ErrorCode;

/// The effect of a failed request, which decides whether a client may repeat it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It took effect.
    Applied,
    /// It surely took no effect: repeating it is safe.
    NotApplied,
    /// It may or may not have taken effect, or may still do so.
    Unknown,
}

/// The cause of an error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ErrorKind {
    /// The request is invalid.
    #[error("{reason}")]
    Invalid {
        /// The reason, and what to change.
        reason: String,
    },
    /// There is no such namespace.
    #[error("there is no namespace {name:?}")]
    NamespaceNotFound {
        /// The requested name.
        name: String,
    },
    /// The change was made, and then another request deleted the namespace.
    #[error("namespace {name:?} was deleted while the request was executed")]
    NamespaceDeleted {
        /// The namespace.
        name: String,
    },
    /// The mode of the namespace is being switched: nothing was done.
    #[error("the namespace's mode is being switched; retry the request when that is done")]
    Switching,
    /// No mode switch of the namespace is in progress, or there never was one.
    #[error("no switch of namespace {name:?} is under way")]
    NoSwitch {
        /// The namespace.
        name: String,
    },
    /// The mode or the data type of the namespace does not support the request.
    #[error("{reason}")]
    ModeUnsupported {
        /// The reason, and what to do.
        reason: String,
    },
    /// The key is longer than its namespace allows.
    #[error("the key has {bytes} bytes, the limit is {limit}")]
    KeyTooLong {
        /// The length of the key.
        bytes: u64,
        /// The longest key that the namespace accepts.
        limit: u64,
    },
    /// The value is longer than its namespace allows.
    #[error("the value is longer than the limit of {limit} bytes")]
    TooLarge {
        /// The longest value that the namespace accepts.
        limit: u64,
    },
    /// The keys and values of a request are too long together.
    #[error(
        "the keys and values of the request exceed the limit of {limit} bytes: send fewer or shorter ones"
    )]
    RequestTooLarge {
        /// The most bytes of one request.
        limit: u64,
    },
    /// A namespace of this name exists with other settings.
    #[error("namespace {name:?} exists with other settings")]
    NamespaceExists {
        /// The name.
        name: String,
    },
    /// The write needs more space than the namespace's quota leaves. Deletes are accepted.
    #[error(
        "the write would exceed the quota: namespace {name:?} uses {used} bytes of its quota of {limit}; \
         write less, delete keys, or raise the quota"
    )]
    Quota {
        /// The namespace.
        name: String,
        /// The bytes that it uses, as far as this node knows.
        used: u64,
        /// The quota in bytes.
        limit: u64,
    },
    /// The same, because the history has values that were replaced or deleted.
    #[error(
        "namespace {name:?} uses {used} bytes of its quota of {limit}, with the old values in its history: wait until they expire, shorten the history, or raise the quota"
    )]
    QuotaWithHistory {
        /// The namespace.
        name: String,
        /// The bytes that count.
        used: u64,
        /// The quota in bytes.
        limit: u64,
    },
    /// The condition did not hold: nothing was changed.
    #[error("the condition does not hold: {}", describe_newest_write(*tag))]
    PreconditionFailed {
        /// The newest write of the key; `None` when there is no such key.
        tag: Option<EntityTag>,
        /// Its revision.
        revision: Option<u64>,
    },
    /// The keys of a transaction belong to several groups.
    #[error(
        "the keys belong to {} groups, which single_group=1 forbids; a \
         common {{tag}} or an ordered namespace keeps keys in one group",
        groups.len()
    )]
    CrossGroup {
        /// The groups.
        groups: Vec<GroupId>,
    },
    /// A transaction writes a key twice.
    #[error("the key {:?} is written twice", String::from_utf8_lossy(key))]
    DuplicateKey {
        /// The key.
        key: Bytes,
    },
    /// The data that the cursor refers to is not retained any more.
    #[error("{reason}")]
    CursorGone {
        /// The kind of data that is missing.
        expired: ExpiredCursor,
        /// The reason.
        reason: String,
        /// The cursor from which the client can continue, if there is one.
        restart: Option<String>,
    },
    /// The requested time or version is older than the history.
    #[error("the history does not reach back that far")]
    BeforeHistory {
        /// The earliest time that it has, in milliseconds since 1970.
        earliest_ms: u64,
    },
    /// The cursor is malformed, or belongs to another request.
    #[error("{reason}")]
    InvalidCursor {
        /// The reason.
        reason: String,
    },
    /// No replica has applied, in time, the index that the session requires.
    #[error("no replica has reached index {asked} of its group, which the session requires")]
    SessionBehind {
        /// The index that the session requires.
        asked: u64,
    },
    /// This node has not received all writes that the session, `min_vector` or a causal context requires.
    #[error(
        "this node has not received {missing} writes yet that the request requires: retry, or ask \
         another node. If no node has them, as after a restore, read again for a new session and context"
    )]
    VectorBehind {
        /// The number of missing writes.
        missing: u64,
        /// For a watch, the cursor that does not require them.
        restart: Option<String>,
    },
    /// The write is flushed on this node, but not on as many nodes as the request requires.
    #[error("the write {dot} is flushed here, but {nodes} nodes have not confirmed it in time")]
    Unacknowledged {
        /// The write.
        dot: Dot,
        /// The required number of nodes.
        nodes: usize,
    },
    /// The request took effect, and a group has not confirmed its part, or not sent its result, in time.
    #[error("{reason}")]
    Unfinished {
        /// What is done, and what is missing.
        reason: String,
    },
    /// No replica can guarantee the staleness bound at this moment.
    #[error("no replica can guarantee a staleness of at most {} ms now", bound.as_millis())]
    TooStale {
        /// The bound.
        bound: Duration,
    },
    /// The idempotency key was used for another request.
    #[error("this Idempotency-Key was used for another request")]
    IdempotencyMismatch,
    /// The request was executed, and its result was too large to keep, or is from before a mode
    /// switch.
    #[error(
        "the request was executed once and {}, but its result was too large to keep, or is from \
         before a mode switch or a resharding: read the keys to see their values",
        if *changed { "took effect" } else { "changed nothing" }
    )]
    ResultNotKept {
        /// Whether it changed a key.
        changed: bool,
    },
    /// The lease does not exist, or has ended.
    #[error("lease {id} does not exist: it may have expired or been revoked")]
    NoLease {
        /// The lease.
        id: LeaseId,
    },
    /// Another client holds the lock.
    #[error(
        "the lock is held by {}",
        holder.as_ref().filter(|h| !h.owner.is_empty()).map_or("another client", |h| &h.owner[..])
    )]
    LockBusy {
        /// The holder, when it is known.
        holder: Option<LockQueueEntry>,
    },
    /// The client that releases the lock neither holds it nor waits for it.
    #[error("no holder or waiter of the lock has this token or lease")]
    LockNotHeld,
    /// The patch cannot be applied to the value.
    #[error("{reason}")]
    Patch {
        /// Whether the patch itself is valid, and only this value conflicts with it.
        conflict: bool,
        /// The reason.
        reason: String,
    },
    /// The namespace keeps no history.
    #[error("namespace {name:?} keeps no history: it cannot be watched")]
    HistoryOff {
        /// The namespace.
        name: String,
    },
    /// This node serves the greatest allowed number of watches.
    #[error(
        "this node serves {limit} watches already, and this user has its share: use another node, or raise --max-watches"
    )]
    TooManyWatches {
        /// That number.
        limit: usize,
    },
    /// The group rejected the command for another reason.
    #[error("{reason}")]
    Rejected {
        /// The machine-readable reason.
        code: ErrorCode,
        /// The reason as text.
        reason: String,
    },
    /// The system group rejected a change of the catalog.
    #[error("{reason}")]
    Refused {
        /// The machine-readable reason.
        code: RejectionCode,
        /// The reason as text.
        reason: String,
    },
    /// There was no leader or no quorum, or the node was starting or stopping, and the deadline
    /// passed before anything was proposed.
    #[error("{reason}")]
    Unavailable {
        /// The missing precondition.
        reason: String,
    },
    /// The groups that the request needs are being split or merged. The service repeats such a request until its
    /// deadline.
    #[error("the groups are being split or merged: retry the request")]
    Resharded,
    /// A queue is full.
    #[error("{reason}")]
    Overloaded {
        /// The queue.
        reason: String,
    },
    /// The disks of a group have no room for the write.
    #[error("{reason}")]
    DiskFull {
        /// The group, and what to do.
        reason: String,
    },
    /// A queue is full, but other parts of the request may have been written.
    #[error("{0}")]
    PartlyOverloaded(String),
    /// The request was proposed or forwarded, and no response came.
    #[error("{reason}")]
    OutcomeUnknown {
        /// The reason.
        reason: String,
    },
    /// An invariant of this node is violated.
    #[error("{reason}")]
    Internal {
        /// The reason, for the log; clients see the request id only.
        reason: String,
    },
}

/// The kinds of data that a cursor refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiredCursor {
    /// The view of a scan.
    View,
    /// The changes that a watch has not delivered.
    History,
}

fn describe_newest_write(tag: Option<EntityTag>) -> String {
    match tag {
        Some(EntityTag { group, at }) => format!("the newest write is \"{group}-{at}\""),
        None => "the key does not exist".into(),
    }
}

/// An error, with what is known of the group that it concerns.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind}")]
pub struct ServiceError {
    /// The cause.
    pub kind: ErrorKind,
    /// The group of the request, once it is known.
    pub group: Option<GroupId>,
    /// The leader of the group, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The index of the failed operation of a transaction, from 0, over both lists in the order of
    /// the branch that was taken.
    pub op: Option<usize>,
    /// Whether this is the stored response of an earlier request with this idempotency key, and
    /// nothing was executed again.
    pub replayed: bool,
}

impl From<ErrorKind> for ServiceError {
    fn from(kind: ErrorKind) -> Self {
        Self { kind, group: None, leader: None, op: None, replayed: false }
    }
}

impl ServiceError {
    /// Returns whether the error says that a namespace does not exist or is being restored, according
    /// to the catalog that was used for the lookup.
    pub(super) const fn is_unknown_namespace(&self) -> bool {
        matches!(
            self.kind,
            ErrorKind::NamespaceNotFound { .. }
                | ErrorKind::Rejected { code: ErrorCode::Restoring, .. }
        )
    }

    /// Returns the text of [`Self::error_code`].
    pub fn code(&self) -> &'static str {
        self.error_code().as_str()
    }

    /// Returns the code of the error, which is part of the public API.
    pub fn error_code(&self) -> ErrorCode {
        match &self.kind {
            ErrorKind::Invalid { .. } => ErrorCode::Invalid,
            ErrorKind::NamespaceNotFound { .. } => ErrorCode::NamespaceNotFound,
            ErrorKind::NamespaceDeleted { .. } => ErrorCode::NamespaceDeleted,
            ErrorKind::ModeUnsupported { .. } => ErrorCode::ModeUnsupported,
            ErrorKind::Switching => ErrorCode::Switching,
            ErrorKind::NoSwitch { .. } => ErrorCode::NoSwitch,
            ErrorKind::KeyTooLong { .. } => ErrorCode::KeyTooLong,
            ErrorKind::TooLarge { .. } | ErrorKind::RequestTooLarge { .. } => ErrorCode::TooLarge,
            ErrorKind::Refused { code: RejectionCode::Invalid, .. } => ErrorCode::RefusedInvalid,
            ErrorKind::Refused {
                code:
                    RejectionCode::UnknownNode
                    | RejectionCode::UnknownName
                    | RejectionCode::UnknownNamespace
                    | RejectionCode::UnknownGroup,
                ..
            } => ErrorCode::RefusedNotFound,
            ErrorKind::Refused { code: RejectionCode::NotAllowed, .. } => ErrorCode::Forbidden,
            ErrorKind::Refused { code: RejectionCode::RestoreSuperseded, .. } => {
                ErrorCode::RestoreSuperseded
            }
            ErrorKind::Refused { .. } => ErrorCode::Refused,
            ErrorKind::NamespaceExists { .. } => ErrorCode::NamespaceExists,
            ErrorKind::Quota { .. } | ErrorKind::QuotaWithHistory { .. } => {
                ErrorCode::QuotaExceeded
            }
            ErrorKind::PreconditionFailed { .. } => ErrorCode::PreconditionFailed,
            ErrorKind::CrossGroup { .. } => ErrorCode::CrossGroup,
            ErrorKind::DuplicateKey { .. } => ErrorCode::DuplicateKey,
            ErrorKind::CursorGone { expired: ExpiredCursor::View, .. } => ErrorCode::ViewGone,
            ErrorKind::CursorGone { expired: ExpiredCursor::History, .. }
            | ErrorKind::BeforeHistory { .. } => ErrorCode::HistoryTrimmed,
            ErrorKind::InvalidCursor { .. } => ErrorCode::InvalidCursor,
            ErrorKind::SessionBehind { .. } | ErrorKind::VectorBehind { .. } => {
                ErrorCode::SessionBehind
            }
            ErrorKind::Unacknowledged { .. } | ErrorKind::Unfinished { .. } => {
                ErrorCode::Unacknowledged
            }
            ErrorKind::TooStale { .. } => ErrorCode::TooStale,
            ErrorKind::IdempotencyMismatch => ErrorCode::IdempotencyMismatch,
            ErrorKind::ResultNotKept { .. } => ErrorCode::ResultNotKept,
            ErrorKind::NoLease { .. } => ErrorCode::LeaseNotFound,
            ErrorKind::LockBusy { .. } => ErrorCode::LockHeld,
            ErrorKind::LockNotHeld => ErrorCode::LockNotHeld,
            ErrorKind::Patch { conflict: true, .. } => ErrorCode::PatchConflict,
            ErrorKind::Patch { conflict: false, .. } => ErrorCode::PatchInvalid,
            ErrorKind::HistoryOff { .. } => ErrorCode::WatchOff,
            ErrorKind::TooManyWatches { .. } => ErrorCode::TooManyWatches,
            ErrorKind::Rejected { code, .. } => *code,
            ErrorKind::Unavailable { .. } | ErrorKind::Resharded => ErrorCode::Unavailable,
            ErrorKind::Overloaded { .. }
            | ErrorKind::PartlyOverloaded(_)
            | ErrorKind::DiskFull { .. } => ErrorCode::Overloaded,
            ErrorKind::OutcomeUnknown { .. } => ErrorCode::Undetermined,
            ErrorKind::Internal { .. } => ErrorCode::Internal,
        }
    }

    /// Records whether this is the stored response of an earlier request.
    pub(super) const fn with_replayed(mut self, replayed: bool) -> Self {
        self.replayed = replayed;
        self
    }

    pub(super) fn with_group(mut self, group: GroupId, leader: Option<NodeId>) -> Self {
        self.group = Some(group);
        self.leader = self.leader.or(leader);
        self
    }
}

#[cfg(test)]
mod tests;
