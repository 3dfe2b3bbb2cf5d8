//! The reasons for which a well-formed write is rejected.
//!
//! Promises: every rejection has a code that never changes, for programs, and a message that says
//! what is wrong, for people. A rejected write changes nothing. New variants go to the end.

use serde::{Deserialize, Serialize};

use super::lease::LeaseId;
use super::number::NumberError;

/// Why a write was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum WriteRejection {
    /// The namespace has reached its quota in this group.
    #[error("the namespace's quota is reached: it has {used} of {limit} bytes in this group")]
    Quota {
        /// Bytes of keys and values in this group, without this write.
        used: u64,
        /// The quota in bytes.
        limit: u64,
    },
    /// The value would exceed the longest that the namespace accepts.
    #[error("the value would be longer than {limit} bytes")]
    TooLarge {
        /// The longest value in bytes.
        limit: u64,
    },
    /// The patch is invalid or does not fit the value.
    #[error("{reason}")]
    Patch {
        /// Which of the two.
        fault: PatchError,
        /// What is wrong.
        reason: String,
    },
    /// The value is not a number within range, or the result would not be one.
    #[error("the number cannot be changed so: {fault}")]
    NotANumber {
        /// What is wrong.
        fault: NumberError,
    },
    /// The lease does not exist, or it belongs to a key with a time to live.
    #[error("lease {0} does not exist")]
    NoLease(LeaseId),
    /// The lease exists with another time to live.
    #[error("the lease exists with a time to live of {ttl_ms} ms")]
    LeaseExists {
        /// Its time to live in milliseconds.
        ttl_ms: u64,
    },
    /// The lease has the most dependent keys and lock queue places that it may have.
    #[error("the lease is full: {limit} keys and locks depend on it")]
    TooManyKeys {
        /// The limit.
        limit: u64,
    },
    /// The group has the most leases that it may have.
    #[error("the group is full: it has {limit} leases")]
    TooManyLeases {
        /// The limit.
        limit: u64,
    },
    /// The lock's queue is full.
    #[error("the lock's queue is full: it has {limit} entries")]
    LockQueueFull {
        /// The limit.
        limit: u64,
    },
    /// One key occurs twice in one request.
    #[error("the key occurs twice in one request")]
    DuplicateKey,
    /// A part of the request is too long.
    #[error("the {what} is longer than {limit} bytes")]
    TooLong {
        /// Which part.
        what: BoundedField,
        /// The limit in bytes.
        limit: u64,
    },
    /// A precondition within a transaction does not hold.
    #[error("a precondition does not hold")]
    Unmet {
        /// The log index of the row that was found.
        row_at: Option<u64>,
        /// The revision of that row.
        revision: Option<u64>,
    },
    /// A time to live of zero, or a lease id that clients may not use.
    #[error("{reason}")]
    Invalid {
        /// What is wrong.
        reason: String,
    },
    /// The values in the result of a transaction would exceed their limit. Only in version 2.
    #[error(
        "the values in the result would be longer than {limit} bytes: read fewer keys in one \
         transaction"
    )]
    ResultTooLarge {
        /// The limit in bytes.
        limit: u64,
    },
    /// The namespace has all the [overhead](super::usage) that its quota allows.
    #[error(
        "the locks of the namespace and the metadata of its keys have used up its quota or ceiling: release locks, \
         delete keys, shorten the history, or raise the limit that `tetrarch cluster health` names"
    )]
    Overhead,
}

/// What is wrong with a patch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PatchError {
    /// It is invalid for every value.
    Invalid,
    /// It does not fit the present value.
    Conflict,
}

/// A part of a request with a limited length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BoundedField {
    /// A key or the name of a lock.
    Key,
    /// A content type.
    ContentType,
    /// The owner of a lock.
    Owner,
    /// An idempotency key.
    IdempotencyKey,
}

impl std::fmt::Display for BoundedField {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Key => "key",
            Self::ContentType => "content type",
            Self::Owner => "owner",
            Self::IdempotencyKey => "idempotency key",
        })
    }
}

impl WriteRejection {
    /// Returns the code, which never changes.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Quota { .. } | Self::Overhead => "quota_exceeded",
            Self::TooLarge { .. } => "value_too_large",
            Self::Patch { fault: PatchError::Invalid, .. } => "patch_invalid",
            Self::Patch { fault: PatchError::Conflict, .. } => "patch_conflict",
            Self::NotANumber { .. } => "not_a_number",
            Self::NoLease(_) => "lease_not_found",
            Self::LeaseExists { .. } => "lease_exists",
            Self::TooManyKeys { .. } => "lease_keys_exceeded",
            Self::TooManyLeases { .. } => "leases_exceeded",
            Self::LockQueueFull { .. } => "lock_queue_full",
            Self::DuplicateKey => "duplicate_key",
            Self::TooLong { .. } => "too_long",
            Self::Unmet { .. } => "precondition_failed",
            Self::Invalid { .. } => "invalid",
            Self::ResultTooLarge { .. } => "result_too_large",
        }
    }
}
