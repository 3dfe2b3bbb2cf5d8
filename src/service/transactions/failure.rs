//! The ways in which an attempt of a transaction across groups ends without a result, and the error for its client.

use tetrarch_model::Reply;

use super::settle::Settled;
use crate::error::{ErrorKind, Outcome, ServiceError};
use crate::keys::write::ProposalResult;

/// Why an attempt has ended without a result.
#[derive(Clone, Debug)]
pub(super) enum Failure {
    /// It met locks while it did not wait.
    Conflict,
    /// It had no effect, and another one may succeed.
    Refused(ErrorKind),
    /// It may have committed.
    Uncertain(String),
    /// It has committed with this branch, and the result of a part is missing for this reason.
    Unfinished(bool, String),
    Final(ServiceError),
}

impl From<ServiceError> for Failure {
    fn from(error: ServiceError) -> Self {
        Self::Final(error)
    }
}

/// What the attempts so far have shown of the outcome.
#[derive(Default)]
pub(super) struct Earlier {
    /// Why one of them may have committed.
    pub(super) uncertain: Option<String>,
    /// The error for one that has committed, and has no result.
    pub(super) decided: Option<ErrorKind>,
}

impl Earlier {
    /// Returns the error of the request, whose last attempt has ended with this one.
    pub(super) fn conclude(self, error: ServiceError) -> ServiceError {
        // Only the primary's record, or a decision that it stores, tells what an earlier attempt has done.
        let is_stored = error.replayed || (error.op.is_some() && error.code() != "quota_exceeded");
        let kind = match (self.decided, self.uncertain) {
            _ if is_stored || error.outcome() == Outcome::Applied => return error,
            (Some(kind), _) => kind,
            (None, Some(reason)) => ErrorKind::OutcomeUnknown { reason },
            (None, None) => return error,
        };
        ServiceError { kind, op: None, ..error }
    }
}

pub(super) const LOST: &str = "the result of a group was lost";

/// Returns the results of the parts of a committed transaction, if each `Finish` has brought one.
pub(super) fn finished(
    succeeded: bool,
    results: Vec<Settled>,
) -> Result<Vec<ProposalResult>, Failure> {
    let check = |result: Settled| match result {
        Ok(result) if matches!(result.reply, Reply::Txn(_)) => Ok(result),
        Ok(_) => Err(LOST.to_owned()),
        Err(error) => Err(format!("a group will apply its part later: {error}")),
    };
    let results: Result<_, _> = results.into_iter().map(check).collect();
    results.map_err(|reason| Failure::Unfinished(succeeded, reason))
}

/// Returns the error for a committed transaction without a result. `writes` tells whether its branch has a write.
pub(super) fn unfinished(writes: bool, reason: &str) -> ErrorKind {
    match writes {
        true => {
            ErrorKind::Unfinished { reason: format!("the transaction is committed, but {reason}") }
        }
        false => ErrorKind::Unavailable {
            reason: format!("the transaction has only read, and {reason}"),
        },
    }
}

pub(super) fn full() -> Failure {
    let reason =
        "a group has too many open transactions across groups, or is being split or merged"
            .to_owned();
    Failure::Refused(ErrorKind::Overloaded { reason })
}

pub(super) fn aborted() -> Failure {
    let reason =
        "the transaction was aborted, since a participant could not reach this node".to_owned();
    Failure::Refused(ErrorKind::Unavailable { reason })
}
