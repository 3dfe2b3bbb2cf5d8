//! Translates our errors into the codes and texts of etcd, which clients compare.
//!
//! Promises: of the errors with the code `UNAVAILABLE`, only `request timed out` leaves the outcome open. Where the
//! text of etcd says less than we know, the header `kv-detail` has the rest.

use crate::store::{EtcdError, WatchEnd};
use tetrarch_etcd_client::{Code, Status};
use tetrarch_http::Refused;
use tetrarch_model::etcd::Refusal;
use tetrarch_placement::RejectionCode;
use tetrarch_service::replica_read::READ_TIMED_OUT;
use tetrarch_service::{ErrorCode, ErrorKind, Outcome, ServiceError};

/// The failure of a call.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) status: Status,
    pub(crate) outcome: Outcome,
    pub(crate) detail: Option<String>,
    pub(crate) kind: FailureKind,
}

/// The failures that the node treats specially, and that their status code does not identify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// The node reaches no leader.
    NoLeader,
    /// The client has presented no credentials, or a wrong password.
    Anonymous,
    /// The node refuses the call for overload.
    Overloaded,
    Other,
}

impl Failure {
    /// Creates a failure without an effect, with a text in etcd's form.
    pub(crate) fn new(code: Code, text: impl std::fmt::Display) -> Self {
        Status::new(code, format!("etcdserver: {text}")).into()
    }

    /// Creates the failure of a client without credentials, or with a wrong password.
    pub(crate) fn anonymous(text: &str) -> Self {
        Self { kind: FailureKind::Anonymous, ..Self::new(Code::INVALID_ARGUMENT, text) }
    }

    pub(crate) fn no_leader(detail: Option<String>) -> Self {
        Self { kind: FailureKind::NoLeader, detail, ..Self::new(Code::UNAVAILABLE, "no leader") }
    }

    /// Returns the failure for a native error code.
    fn of(code: ErrorCode, outcome: Outcome, detail: String) -> Self {
        let kind = match (code, outcome) {
            (ErrorCode::Overloaded, Outcome::NotApplied) => FailureKind::Overloaded,
            _ => FailureKind::Other,
        };
        let (code, text) = match code {
            ErrorCode::Internal => (Code::INTERNAL, "internal error: see the log of the node"),
            _ if outcome != Outcome::NotApplied => (Code::UNAVAILABLE, "request timed out"),
            ErrorCode::Unauthenticated => (Code::UNAUTHENTICATED, "invalid auth token"),
            ErrorCode::Forbidden | ErrorCode::CrossOrigin => {
                (Code::PERMISSION_DENIED, "permission denied")
            }
            ErrorCode::Overloaded | ErrorCode::TooManyWatches => {
                (Code::RESOURCE_EXHAUSTED, "too many requests")
            }
            ErrorCode::Unavailable if detail.ends_with(READ_TIMED_OUT) => {
                (Code::UNAVAILABLE, "request timed out")
            }
            ErrorCode::Unavailable | ErrorCode::SessionBehind => {
                return Self::no_leader(Some(detail));
            }
            ErrorCode::TooLarge => return Refusal::TooLarge.into(),
            ErrorCode::ResultTooLarge => return Self::new(Code::RESOURCE_EXHAUSTED, detail),
            ErrorCode::ModeUnsupported => return Self::new(Code::FAILED_PRECONDITION, detail),
            ErrorCode::Invalid => return Self::new(Code::INVALID_ARGUMENT, detail),
            _ => return Self::new(Code::UNAVAILABLE, detail),
        };
        if code == Code::INTERNAL {
            tracing::error!(detail, "a call of etcd's API has failed");
            return Self { outcome, ..Self::new(code, text) };
        }
        Self { kind, outcome, detail: Some(detail), ..Self::new(code, text) }
    }

    /// Returns why the client lacks the permission, if that is the failure.
    pub(crate) fn denial(&self) -> Option<&str> {
        self.detail.as_deref().filter(|_| self.status.code == Code::PERMISSION_DENIED)
    }

    /// Returns the failure of a stream, after which clients go on at another node. The Go client does not after
    /// `no leader`, so only a client gets that text that has asked for it.
    pub(crate) fn of_stream(self, requires_leader: bool) -> Self {
        if requires_leader || self.kind != FailureKind::NoLeader {
            return self;
        }
        Self {
            detail: self.detail,
            ..Self::new(Code::UNAVAILABLE, "this node cannot follow the keys now: try again")
        }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self { status, outcome: Outcome::NotApplied, detail: None, kind: FailureKind::Other }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal {
            Refusal::EmptyKey
            | Refusal::KeyNotFound
            | Refusal::ValueProvided
            | Refusal::LeaseProvided
            | Refusal::DuplicateKey
            | Refusal::TooManyOperations
            | Refusal::TooLarge
            | Refusal::KeyTooLong(_)
            | Refusal::SeveralPartitions => Code::INVALID_ARGUMENT,
            Refusal::LeaseNotFound => Code::NOT_FOUND,
            Refusal::LeaseExists => Code::FAILED_PRECONDITION,
            Refusal::TtlTooLarge | Refusal::Compacted(_) | Refusal::FutureRevision => {
                Code::OUT_OF_RANGE
            }
            Refusal::NoSpace
            | Refusal::TooManyLeases(_)
            | Refusal::TooManyLeaseKeys
            | Refusal::TooManyChanges
            | Refusal::TooManyRows
            | Refusal::ResultTooLarge => Code::RESOURCE_EXHAUSTED,
        };
        let advice = "the quota of the namespace is used up, and the history counts: compact it, or raise the quota with `tetrarch ns set`";
        Self {
            detail: (refusal == Refusal::NoSpace).then(|| advice.to_owned()),
            ..Self::new(code, refusal)
        }
    }
}

impl From<ServiceError> for Failure {
    fn from(error: ServiceError) -> Self {
        let detail = match &error.kind {
            ErrorKind::NamespaceNotFound { name } => {
                format!("{error}: create it with `tetrarch ns create {name} --layout etcd`")
            }
            ErrorKind::DiskFull { reason } => {
                return Self { detail: Some(reason.clone()), ..Refusal::NoSpace.into() };
            }
            // Only an operator can change that, so clients must not retry.
            ErrorKind::Refused { code: RejectionCode::NotFinalized, reason } => {
                return Self::new(Code::FAILED_PRECONDITION, reason);
            }
            _ => error.to_string(),
        };
        Self::of(error.error_code(), error.outcome(), detail)
    }
}

impl From<EtcdError> for Failure {
    fn from(error: EtcdError) -> Self {
        match error {
            EtcdError::Refused(refusal) => refusal.into(),
            EtcdError::Service(error) => (*error).into(),
        }
    }
}

impl From<Refused> for Failure {
    fn from(refused: Refused) -> Self {
        Self::of(refused.code, Outcome::NotApplied, refused.detail)
    }
}

impl From<WatchEnd> for Failure {
    fn from(end: WatchEnd) -> Self {
        match end {
            WatchEnd::NoLeader => Self::no_leader(None),
            WatchEnd::Stopping => Self::new(Code::UNAVAILABLE, "server stopped"),
            // A client must not go on from its revision in the next namespace of this name.
            WatchEnd::NamespaceGone => Self::new(
                Code::FAILED_PRECONDITION,
                "the namespace was deleted or replaced: read the keys again",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_is_reported_like_a_full_quota() {
        let failure =
            Failure::from(ServiceError::from(ErrorKind::DiskFull { reason: "disk".into() }));
        assert_eq!(failure.status.code, Code::RESOURCE_EXHAUSTED);
        assert_eq!(failure.status.message, "etcdserver: mvcc: database space exceeded");
        assert_eq!(failure.detail.as_deref(), Some("disk"));
    }

    #[test]
    fn unfinalized_upgrade_is_not_retryable() {
        let kind = ErrorKind::Refused { code: RejectionCode::NotFinalized, reason: String::new() };
        assert_eq!(Failure::from(ServiceError::from(kind)).status.code, Code::FAILED_PRECONDITION);
    }
}
