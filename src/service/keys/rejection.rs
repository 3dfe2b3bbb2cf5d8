//! Translates rejections by a group into errors of the service.
//!
//! Promises: every rejection has its own kind or keeps its own code; none of them changed anything.

use crate::error::{ErrorCode, ErrorKind};
use crate::request::EntityTag;
use tetrarch_model::{GroupId, PatchError, WriteRejection};

/// Returns the error for a rejection. `namespace` is the name for errors that concern a namespace.
pub(crate) fn rejection_kind(
    namespace: &str,
    group: GroupId,
    rejection: WriteRejection,
) -> ErrorKind {
    match rejection {
        WriteRejection::Quota { used, limit } => {
            ErrorKind::Quota { name: namespace.to_owned(), used, limit }
        }
        WriteRejection::Overhead => {
            ErrorKind::Rejected { code: ErrorCode::QuotaExceeded, reason: rejection.to_string() }
        }
        WriteRejection::TooLarge { limit } => ErrorKind::TooLarge { limit },
        WriteRejection::Patch { fault, reason } => {
            ErrorKind::Patch { conflict: fault == PatchError::Conflict, reason }
        }
        rejection @ WriteRejection::NotANumber { .. } => {
            ErrorKind::Patch { conflict: true, reason: rejection.to_string() }
        }
        WriteRejection::NoLease(id) => ErrorKind::NoLease { id },
        WriteRejection::Unmet { row_at, revision } => {
            let tag = row_at.map(|at| EntityTag { group, at });
            ErrorKind::PreconditionFailed { tag, revision }
        }
        WriteRejection::Invalid { reason } => ErrorKind::Invalid { reason },
        // The service checks this before it proposes, so only a limit that was lowered meanwhile
        // leads here.
        rejection @ (WriteRejection::TooLong { .. } | WriteRejection::DuplicateKey) => {
            ErrorKind::Invalid { reason: rejection.to_string() }
        }
        WriteRejection::ResultTooLarge { .. } => {
            ErrorKind::Rejected { code: ErrorCode::ResultTooLarge, reason: rejection.to_string() }
        }
        WriteRejection::LeaseExists { .. } => {
            ErrorKind::Rejected { code: ErrorCode::LeaseExists, reason: rejection.to_string() }
        }
        WriteRejection::TooManyKeys { .. } => ErrorKind::Rejected {
            code: ErrorCode::LeaseKeysExceeded,
            reason: rejection.to_string(),
        },
        WriteRejection::TooManyLeases { .. } => {
            ErrorKind::Rejected { code: ErrorCode::LeasesExceeded, reason: rejection.to_string() }
        }
        WriteRejection::LockQueueFull { .. } => {
            ErrorKind::Rejected { code: ErrorCode::LockQueueFull, reason: rejection.to_string() }
        }
    }
}
