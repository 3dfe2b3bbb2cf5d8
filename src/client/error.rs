//! The errors of a call, and the outcome of the request.
//!
//! Promises: [`ClientError::outcome`] is `NotApplied` only when that is certain: the server
//! reported it, or the request never left this machine.

use std::error::Error;

use super::http_client::tls_advice;
use super::retry::Answer;
use super::{LogPosition, endpoint};
use tetrarch_runtime::redacted;
use tetrarch_runtime::text::escaped;
use tetrarch_wire::{BatchResult, LEASES_PATH, Outcome, Problem};

/// A token has characters that no token has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a token has printable characters without spaces; was the right file read?")]
pub struct InvalidToken;

/// The error of a call.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClientError {
    /// The endpoint is invalid.
    #[error("{}", endpoint::advice(endpoint))]
    Endpoint {
        /// The text as given.
        endpoint: String,
    },
    /// The key is empty, or no URL can carry the name of the lock: URL parsers resolve `.` and `..`
    /// however encoded.
    #[error("a key must not be empty, and a lock's name neither \".\" nor \"..\"; choose another")]
    Key,
    /// The idempotency key is invalid.
    #[error("an idempotency key has 1 to 255 printable characters without blanks; choose another")]
    IdempotencyKey,
    /// The request certainly did not reach the node, or the node did not begin it.
    #[error(
        "{} cannot be reached ({}); is the node running?",
        redacted(endpoint),
        redacted(reason)
    )]
    Unreachable {
        /// The endpoint.
        endpoint: String,
        /// The network error.
        reason: String,
    },
    /// The request may have been sent, and no answer came.
    #[error("{} gave no answer ({})", redacted(endpoint), redacted(reason))]
    NoAnswer {
        /// The endpoint.
        endpoint: String,
        /// The network error.
        reason: String,
    },
    /// The node answered with an error.
    #[error("{} ({}, HTTP {})", escaped(&problem.detail, &[]), problem.code, problem.status)]
    Refused {
        /// The node's problem document.
        problem: Box<Problem>,
        /// The group and index that the response reflects.
        place: LogPosition,
    },
    /// The response has a form that this client does not know.
    #[error("{} answered HTTP {status} without a known body; {}", redacted(endpoint), advice(*status))]
    Strange {
        /// The endpoint.
        endpoint: String,
        /// The HTTP status.
        status: u16,
    },
    /// A try may have taken effect, and until the timeout no node could say whether it did.
    #[error("the outcome is unknown: no node could confirm it in time; last error: {last}")]
    Unsure {
        /// The error of the last try.
        last: Box<Self>,
    },
    /// The stream ended without its last line: what was received is correct but incomplete.
    #[error(
        "the response of {} is incomplete ({reason}); send the request again",
        redacted(endpoint)
    )]
    CutOff {
        /// The endpoint.
        endpoint: String,
        /// What is missing.
        reason: String,
    },
    /// The required history is no longer kept. A watch can start over from `restart` after the
    /// caller has read the keys again; a scan must start over.
    #[error("{} ({})", escaped(&problem.detail, &[]), problem.code)]
    Gone {
        /// The node's problem document.
        problem: Box<Problem>,
        /// The oldest cursor from which a watch can continue.
        restart: Option<String>,
    },
    /// The lease ended or could not be renewed in time: another client may now hold what it
    /// protected.
    #[error("lease {id} is lost ({reason})")]
    LeaseLost {
        /// The lease.
        id: String,
        /// How the loss was detected.
        reason: String,
    },
    /// The timeout passed before a request could be sent.
    #[error("the timeout passed before a request could be sent")]
    TimeUp,
}

/// Returns the problem document for an error that came without one.
pub(super) fn problem_of(status: u16, code: &str, detail: &str, outcome: Outcome) -> Problem {
    Problem {
        kind: format!("urn:tetrarch:problem:{code}"),
        title: String::new(),
        status,
        detail: detail.to_owned(),
        code: code.to_owned(),
        outcome,
        request_id: String::new(),
        leader: None,
        retry_after: None,
        groups: None,
        restart: None,
        holder: None,
    }
}

impl ClientError {
    /// An error that the client itself has found, and that has changed nothing.
    pub(super) fn not_applied(status: u16, code: &str, detail: &str) -> Self {
        let problem = Box::new(problem_of(status, code, detail, Outcome::NotApplied));
        Self::Refused { problem, place: LogPosition::default() }
    }

    pub(super) fn refused(endpoint: &str, error: &(dyn Error + 'static)) -> Self {
        Self::Unreachable { endpoint: endpoint.to_owned(), reason: reason(error) }
    }

    /// The error of a connection that was not established within its time.
    pub(super) fn unreached(endpoint: &str) -> Self {
        Self::Unreachable { endpoint: endpoint.to_owned(), reason: NO_CONNECTION.to_owned() }
    }

    /// The error of a request that the node reported not to have begun.
    pub(super) fn not_begun(endpoint: &str) -> Self {
        Self::Unreachable { endpoint: endpoint.to_owned(), reason: NOT_BEGUN.to_owned() }
    }

    /// The error of a request that was not sent, since no node answered its probe.
    pub(super) fn not_answering(endpoint: &str) -> Self {
        Self::Unreachable { endpoint: endpoint.to_owned(), reason: NOT_ANSWERING.to_owned() }
    }

    /// Whether certainly no process listens at the address now: a retry has another result only
    /// after something there changes.
    pub(super) fn is_refusal(&self) -> bool {
        matches!(self, Self::Unreachable { reason, .. }
            if ![NO_CONNECTION, NOT_BEGUN, NOT_ANSWERING].contains(&reason.as_str()))
    }

    /// Whether the node sent no response at all.
    pub(super) fn is_missing_response(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::NoAnswer { .. } | Self::CutOff { .. })
    }

    /// Converts a response with an error status. A HEAD response has no body, so only the status
    /// identifies its 404.
    pub(super) fn of(answer: &Answer, head: bool) -> Self {
        let place = answer.place();
        if let Ok(problem) = serde_json::from_slice::<Problem>(&answer.body) {
            if answer.status == 410 {
                let restart = problem.restart.clone();
                return Self::Gone { problem: Box::new(problem), restart };
            }
            return Self::Refused { problem: Box::new(problem), place };
        }
        if head && answer.status == 404 {
            let problem =
                problem_of(404, KEY_NOT_FOUND, "there is no such key", Outcome::NotApplied);
            let problem = Problem { title: "no such key".to_owned(), ..problem };
            return Self::Refused { problem: Box::new(problem), place };
        }
        Self::Strange { endpoint: answer.endpoint.clone(), status: answer.status }
    }

    /// Converts the result of a failed operation of a batch.
    pub(super) fn of_line(line: &BatchResult) -> Option<Self> {
        let problem =
            problem_of(line.status, line.code.as_deref()?, line.detail.as_deref()?, line.outcome);
        Some(Self::Refused { problem: Box::new(problem), place: LogPosition::default() })
    }

    /// Whether the request took effect.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Endpoint { .. }
            | Self::Key
            | Self::IdempotencyKey
            | Self::Unreachable { .. }
            | Self::LeaseLost { .. }
            | Self::TimeUp => Outcome::NotApplied,
            Self::NoAnswer { .. } | Self::Unsure { .. } | Self::CutOff { .. } => Outcome::Unknown,
            Self::Refused { problem, .. } | Self::Gone { problem, .. } => problem.outcome,
            // A proxy between the client and the node may have answered; only a 4xx status is
            // certain.
            Self::Strange { status, .. } if (400..500).contains(status) => Outcome::NotApplied,
            Self::Strange { status, .. } if (200..300).contains(status) => Outcome::Applied,
            Self::Strange { .. } => Outcome::Unknown,
        }
    }

    /// Whether the request took effect although the call failed, as when the result of a transaction did not arrive
    /// within the timeout. Do not send it as a new write.
    pub fn is_applied(&self) -> bool {
        self.outcome() == Outcome::Applied
    }

    /// Whether a new call with the same request may succeed. The request may have taken effect already, so it
    /// must be idempotent, or the caller must check [`Self::outcome`].
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Endpoint { .. }
            | Self::Key
            | Self::IdempotencyKey
            | Self::Gone { .. }
            | Self::LeaseLost { .. } => false,
            Self::Unreachable { .. }
            | Self::NoAnswer { .. }
            | Self::CutOff { .. }
            | Self::TimeUp => true,
            // A proxy may answer with any status while its node restarts.
            Self::Strange { .. } => true,
            Self::Unsure { last } => last.is_retryable(),
            Self::Refused { problem, .. } => Self::is_retryable_status(problem.status),
        }
    }

    /// [`Self::is_retryable`] for a status from a node, such as that of a [`BatchResult`].
    pub const fn is_retryable_status(status: u16) -> bool {
        // 408: the body did not arrive in the time of one try. 501: the release lacks the function. 507: the
        // namespace is over its quota; a full disk is 503.
        matches!(status, 408 | 429 | 500..) && !matches!(status, 501 | 507)
    }

    /// Whether the same request may succeed later within the same call. Unlike [`Self::is_retryable`], it is
    /// `false` if the call has given up, or if the request is known to have taken effect.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unsure { .. } | Self::TimeUp => false,
            // A retry at another node would execute the request again.
            Self::Refused { problem, .. } if problem.outcome == Outcome::Applied => false,
            Self::Strange { status, .. } => *status >= 500,
            _ => self.is_retryable(),
        }
    }

    /// Whether a refusal was decided in the group's log order. It then also settles earlier tries
    /// of the same request, since one idempotency key has one result.
    pub(super) fn is_group_decision(&self) -> bool {
        match self {
            Self::Refused { problem, .. } => {
                problem.outcome == Outcome::Applied
                    || STORED_REFUSALS.contains(&problem.code.as_str())
            }
            _ => false,
        }
    }

    /// The error code, when a node gave one.
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Refused { problem, .. } | Self::Gone { problem, .. } => Some(&problem.code),
            Self::Unsure { last } => last.code(),
            _ => None,
        }
    }

    /// Whether a node has refused the request because of its load, so that waiting and sending less helps.
    pub fn is_overload(&self) -> bool {
        match self {
            Self::Unsure { last } => last.is_overload(),
            Self::Refused { problem, .. } => {
                problem.code == OVERLOADED
                    && !NEEDS_OPERATOR.iter().any(|text| problem.detail.contains(text))
            }
            _ => false,
        }
    }

    /// Whether the key does not exist (as opposed to, say, its namespace).
    pub fn is_missing_key(&self) -> bool {
        matches!(self, Self::Refused { problem, .. } if problem.code == KEY_NOT_FOUND)
    }

    /// Whether a condition (`if_match`, `if_none_match`) did not hold.
    pub fn is_precondition_failed(&self) -> bool {
        matches!(self, Self::Refused { problem, .. } if problem.status == 412)
    }

    /// Whether an earlier try executed the request, and its response was too large to keep.
    /// [`Self::outcome`] tells whether it changed anything.
    pub fn is_result_not_kept(&self) -> bool {
        matches!(self, Self::Refused { problem, .. } if problem.code == RESULT_NOT_KEPT)
    }

    /// Whether the lease does not exist, so that all keys and locks attached to it are gone.
    pub fn is_missing_lease(&self) -> bool {
        matches!(self, Self::Refused { problem, .. } if problem.code == LEASE_NOT_FOUND)
    }

    /// Whether the body of the request did not arrive in time.
    pub(super) fn is_slow_body(&self) -> bool {
        matches!(self, Self::Refused { problem, .. } if problem.code == REQUEST_TIMEOUT)
    }

    /// Whether the client has no place in the queue of a lock any more.
    pub(super) fn is_lock_not_held(&self) -> bool {
        matches!(self, Self::Refused { problem, .. } if problem.code == LOCK_NOT_HELD)
    }

    /// Whether another client holds the lock.
    pub fn is_lock_held(&self) -> bool {
        matches!(self, Self::Refused { problem, .. } if problem.code == LOCK_HELD)
    }

    /// The group and index that the response reflects, if there was one.
    pub fn place(&self) -> LogPosition {
        match self {
            Self::Refused { place, .. } => *place,
            _ => LogPosition::default(),
        }
    }
}

/// Returns what may have sent a status without a problem document.
fn advice(status: u16) -> &'static str {
    match status {
        413 | 414 | 431 => "the request is too long, probably for a proxy: raise the limit there",
        301..=303 | 307 | 308 => "a proxy redirects the request: use the address of the nodes",
        _ => "is it a tetrarch node?",
    }
}

/// The reason of a connection that timed out.
const NO_CONNECTION: &str = "no connection within a second";

/// The reason of a request that the node did not begin.
const NOT_BEGUN: &str = "it did not accept the request";

/// The reason why an endpoint did not get a request that needs a probe.
const NOT_ANSWERING: &str = "it did not answer a probe, so the request was not sent";

/// A full disk, a key that exceeds a node's memory and an import that lacks earlier writes have the code `overloaded`
/// too. Only these texts identify them.
const NEEDS_OPERATOR: [&str; 3] =
    ["takes only deletions", "has memory to read keys of up to", "would have to wait for others"];

pub(super) const OVERLOADED: &str = "overloaded";
const KEY_NOT_FOUND: &str = "key_not_found";
const LEASE_NOT_FOUND: &str = "lease_not_found";
const LOCK_HELD: &str = "lock_held";
const LOCK_NOT_HELD: &str = "lock_not_held";
const RESULT_NOT_KEPT: &str = "result_not_kept";
const REQUEST_TIMEOUT: &str = "request_timeout";

/// The refusals that a group stores with the idempotency key. After any other, an earlier try may have got further.
pub(super) const STORED_REFUSALS: &[&str] = &[
    "key_not_found",
    "lease_exists",
    "lease_keys_exceeded",
    "lease_not_found",
    "leases_exceeded",
    "lock_held",
    "lock_not_held",
    "lock_queue_full",
    "namespace_exists",
    "patch_conflict",
    "patch_invalid",
    "precondition_failed",
    "refused",
    "result_not_kept",
    "result_too_large",
];

/// Returns whether a node may have given one of the [`STORED_REFUSALS`] without storing it, unless it is replayed.
pub(super) fn may_be_unstored(code: &str, path: &str, names_group: bool) -> bool {
    match code {
        // The lease of a write is checked first, if it belongs to another group.
        LEASE_NOT_FOUND => {
            let is_lock = path.split('/').nth(4).is_some_and(|route| route.starts_with("lock"));
            !is_lock && !path.starts_with(LEASES_PATH)
        }
        // Eventual namespaces and the checks before the log name no group.
        "patch_conflict" | "patch_invalid" | "refused" => !names_group,
        _ => false,
    }
}

/// The innermost cause: the outer errors only say that a request failed.
pub(super) fn reason(error: &(dyn Error + 'static)) -> String {
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    tls_advice(cause).unwrap_or_else(|| cause.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retryable_and_transient_errors() {
        let answer = |status, outcome| ClientError::Refused {
            problem: Box::new(problem_of(status, "", "", outcome)),
            place: LogPosition::default(),
        };
        let refused = |status| answer(status, Outcome::NotApplied);
        let proxy = |status| ClientError::Strange { endpoint: String::new(), status };
        let others = [
            (ClientError::Key, false, false),
            (ClientError::unreached(""), true, true),
            (ClientError::TimeUp, true, false),
            (answer(504, Outcome::Applied), true, false),
            (proxy(404), true, false),
            (proxy(502), true, true),
        ];
        let temporary = [408, 429, 500, 503, 504].map(|status| (refused(status), true, true));
        let permanent = [400, 404, 409, 501, 507].map(|status| (refused(status), false, false));
        for (error, retryable, transient) in others.into_iter().chain(temporary).chain(permanent) {
            assert_eq!(
                (error.is_retryable(), error.is_transient()),
                (retryable, transient),
                "{error}"
            );
            let unsure = ClientError::Unsure { last: Box::new(error) };
            assert_eq!(
                (unsure.is_retryable(), unsure.is_transient()),
                (retryable, false),
                "{unsure}"
            );
        }
    }
}
