//! Errors as clients see them: RFC 9457 bodies, with the status and title of their [`ErrorCode`].
//!
//! Promises: every error has a code and an outcome. The details of an internal error are logged
//! with the request id and not sent to the client. No detail is longer than [`MESSAGE_BYTES_MAX`], besides advice.

use std::borrow::Cow;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;

use super::memory::hold;
use super::response_headers::KvHeaders;
use crate::ApiState;
use crate::request::context::RequestContext;
use crate::request::header_text::formatted;
use crate::request::parse;
use crate::request::parse::time::rfc3339;
use tetrarch_model::LockQueueEntry;
use tetrarch_model::eventual::Dot;
use tetrarch_runtime::text::{MESSAGE_BYTES_MAX, shortened};
use tetrarch_service::{EntityTag, ErrorCode, ErrorKind, Outcome, ServiceError};
use tetrarch_wire::{self as wire, KV_RECEIPT, KV_REVISION, PROBLEM_JSON, Problem};

/// An error response.
#[derive(Debug)]
pub(crate) struct HttpError {
    pub(crate) code: ErrorCode,
    pub(crate) detail: String,
    pub(crate) outcome: Outcome,
    /// Boxed to keep the `Result` of successful responses small.
    pub(crate) kv_headers: Box<KvHeaders>,
    /// What only some errors carry.
    pub(crate) extras: Box<ErrorExtras>,
}

/// The body of an error response.
#[derive(serde::Serialize)]
struct ProblemBody<'a> {
    #[serde(flatten)]
    problem: &'a Problem,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    earliest: Option<String>,
}

/// Members and headers that only some errors have.
#[derive(Debug, Default)]
pub(crate) struct ErrorExtras {
    pub(crate) etag: Option<EntityTag>,
    pub(crate) revision: Option<u64>,
    pub(crate) groups: Option<Vec<u64>>,
    pub(crate) restart: Option<String>,
    pub(crate) holder: Option<wire::LockHolder>,
    /// The receipt of the write, if it was written in spite of the error.
    pub(crate) receipt: Option<Dot>,
    /// The token that the node generated, if the cluster may have it in spite of the error.
    pub(crate) token: Option<String>,
    /// The earliest time of a history that is too short.
    pub(crate) earliest: Option<String>,
}

impl HttpError {
    /// Creates a refusal: the request certainly had no effect.
    pub(crate) fn refused(code: ErrorCode, detail: impl Into<String>) -> Self {
        let (kv_headers, extras) = (Box::default(), Box::default());
        Self {
            code,
            detail: short_detail(detail.into()),
            outcome: Outcome::NotApplied,
            kv_headers,
            extras,
        }
    }

    /// Creates the error for a body whose media type is not supported.
    pub(crate) fn unsupported(detail: impl Into<String>) -> Self {
        Self::refused(ErrorCode::UnsupportedMediaType, detail)
    }

    /// Creates the error for a request beyond a limit on concurrent work.
    pub(crate) fn overloaded(detail: impl Into<String>) -> Self {
        Self::refused(ErrorCode::Overloaded, detail)
    }

    /// Creates the error for a key that does not exist.
    pub(crate) fn no_key(kv_headers: KvHeaders) -> Self {
        let (group, index) =
            (kv_headers.group.unwrap_or_default(), kv_headers.index.unwrap_or_default());
        let detail = format!("the key does not exist as of index {index} of group {group}");
        let error = Self::refused(ErrorCode::KeyNotFound, detail);
        Self { kv_headers: Box::new(kv_headers), ..error }
    }

    /// Creates the error for an invalid request.
    pub(crate) fn invalid(detail: impl Into<String>) -> Self {
        Self::refused(ErrorCode::Invalid, detail)
    }

    /// Creates the error for a value or body that is too long.
    pub(crate) fn too_large(limit: u64) -> Self {
        let kind = ErrorKind::TooLarge { limit };
        ServiceError::from(kind).into()
    }

    /// Returns the error as a problem object, which a stream can still carry after its head is
    /// sent.
    pub(crate) fn problem(&self, state: &ApiState, request_ctx: &RequestContext) -> Problem {
        if self.code == ErrorCode::Internal {
            tracing::error!(
                request_id = request_ctx.id.to_string(),
                detail = self.detail,
                "request failed"
            );
        }
        Problem {
            leader: self.kv_headers.leader_url(state),
            groups: self.extras.groups.clone(),
            restart: self.extras.restart.clone(),
            holder: self.extras.holder.clone(),
            ..problem(
                self.code,
                self.full_detail(state, request_ctx),
                self.outcome,
                request_ctx.id.to_string(),
            )
        }
    }

    /// Returns the error as an HTTP response.
    pub(crate) fn response(self, state: &ApiState, request_ctx: &RequestContext) -> Response {
        request_ctx.audit.failed(&self);
        let mut problem = self.problem(state, request_ctx);
        let status = status(self.code);
        if status == StatusCode::PRECONDITION_FAILED && request_ctx.demands_weak {
            problem.detail = format!("{}; {}", problem.detail, parse::etag::WEAK);
        }
        let ErrorExtras { etag, revision, receipt, token, earliest, .. } = *self.extras;
        let body = serde_json::to_vec(&ProblemBody { problem: &problem, token, earliest })
            .expect("a problem holds only strings and numbers");
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        if matches!(status, StatusCode::PAYLOAD_TOO_LARGE | StatusCode::REQUEST_TIMEOUT) {
            // The unread rest of the body would precede the next request on this connection.
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        if status == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static("Bearer realm=\"tetrarch\"");
            headers.insert(header::WWW_AUTHENTICATE, challenge);
        }
        if let Some(seconds) = problem.retry_after {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        if let Some(etag) = etag {
            headers.insert(header::ETAG, parse::etag::header_value(etag));
        }
        if let Some(revision) = revision {
            headers.insert(KV_REVISION, HeaderValue::from(revision));
        }
        if let Some(receipt) = receipt {
            headers.insert(KV_RECEIPT, formatted(format_args!("{receipt}")));
        }
        self.kv_headers.insert_headers(headers, state, request_ctx);
        response.extensions_mut().insert(self.outcome);
        response.extensions_mut().insert(self.code);
        response
    }

    /// Returns the detail. It names the missing voters if that is why a group could not decide.
    fn full_detail(&self, state: &ApiState, request_ctx: &RequestContext) -> String {
        let detail = self.public_detail();
        let may_know = |name: &str| request_ctx.access.knows_namespace(name);
        match state.service.missing_majority(self.code, self.kv_headers.group, may_know) {
            Some(missing) => format!("{detail}; {missing}"),
            None => detail,
        }
    }

    fn public_detail(&self) -> String {
        if self.code == ErrorCode::Internal {
            "the cause is in the node's log, under the request id".to_owned()
        } else {
            self.detail.clone()
        }
    }
}

/// Returns the response of a handler, counted in the memory budget; renders its error if it failed.
pub(crate) fn rendered(
    result: Result<Response, HttpError>,
    state: &ApiState,
    request_ctx: &RequestContext,
) -> Response {
    let response = result.unwrap_or_else(|error| error.response(state, request_ctx));
    hold(state, response, None)
}

impl From<ServiceError> for HttpError {
    fn from(error: ServiceError) -> Self {
        let mut detail = match error.op {
            Some(op) => format!("operation {op}: {error}"),
            None => error.to_string(),
        };
        if let ErrorKind::BeforeHistory { earliest_ms } = error.kind {
            detail = format!("{detail}: the earliest time is {}", rfc3339(earliest_ms));
        }
        Self {
            code: error.error_code(),
            detail: short_detail(detail),
            outcome: error.outcome(),
            kv_headers: Box::new(KvHeaders {
                group: error.group,
                leader: error.leader,
                replayed: error.replayed,
                ..KvHeaders::default()
            }),
            extras: Box::new(extras(error.kind)),
        }
    }
}

fn extras(kind: ErrorKind) -> ErrorExtras {
    match kind {
        ErrorKind::Unacknowledged { dot, .. } => {
            ErrorExtras { receipt: Some(dot), ..ErrorExtras::default() }
        }
        ErrorKind::PreconditionFailed { tag, revision } => {
            ErrorExtras { etag: tag, revision, ..ErrorExtras::default() }
        }
        ErrorKind::CrossGroup { groups } => {
            let groups = groups.iter().map(|group| group.0).collect();
            ErrorExtras { groups: Some(groups), ..ErrorExtras::default() }
        }
        ErrorKind::VectorBehind { restart, .. } | ErrorKind::CursorGone { restart, .. } => {
            ErrorExtras { restart, ..ErrorExtras::default() }
        }
        ErrorKind::BeforeHistory { earliest_ms } => {
            ErrorExtras { earliest: Some(rfc3339(earliest_ms)), ..ErrorExtras::default() }
        }
        ErrorKind::LockBusy { holder } => {
            let holder = holder.map(|LockQueueEntry { token, lease, owner }| wire::LockHolder {
                lease: lease.to_string(),
                token,
                owner,
            });
            ErrorExtras { holder, ..ErrorExtras::default() }
        }
        _ => ErrorExtras::default(),
    }
}

/// Returns the detail of an error within its limit, since it may quote the request.
pub(crate) fn short_detail(detail: String) -> String {
    match shortened(&detail, MESSAGE_BYTES_MAX) {
        Cow::Borrowed(_) => detail,
        Cow::Owned(short) => short,
    }
}

/// Returns the HTTP status of an error code.
pub(crate) fn status(code: ErrorCode) -> StatusCode {
    StatusCode::from_u16(code.status()).expect("the table of codes checks its statuses")
}

/// Returns a problem object with the members that every error has.
pub(crate) fn problem(
    code: ErrorCode,
    detail: String,
    outcome: Outcome,
    request_id: String,
) -> Problem {
    Problem {
        kind: format!("urn:tetrarch:problem:{}", code.as_str()),
        title: code.title().to_owned(),
        status: code.status(),
        detail,
        code: code.as_str().to_owned(),
        outcome: wire_outcome(outcome),
        request_id,
        leader: None,
        retry_after: (status(code) == StatusCode::SERVICE_UNAVAILABLE).then_some(1),
        groups: None,
        restart: None,
        holder: None,
    }
}

pub(crate) fn wire_outcome(outcome: Outcome) -> wire::Outcome {
    match outcome {
        Outcome::Applied => wire::Outcome::Applied,
        Outcome::NotApplied => wire::Outcome::NotApplied,
        Outcome::Unknown => wire::Outcome::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use tetrarch_placement::RejectionCode;

    use super::*;

    #[test]
    fn every_error_has_its_status_code_and_outcome() {
        let reason = || "r".to_owned();
        let refused = |code| ErrorKind::Refused { code, reason: reason() };
        let table = [
            (ErrorKind::Invalid { reason: reason() }, 400, "invalid"),
            (ErrorKind::NamespaceNotFound { name: reason() }, 404, "namespace_not_found"),
            (ErrorKind::ModeUnsupported { reason: reason() }, 422, "mode_unsupported"),
            (ErrorKind::KeyTooLong { bytes: 2, limit: 1 }, 414, "key_too_long"),
            (ErrorKind::TooLarge { limit: 1 }, 413, "too_large"),
            (refused(RejectionCode::IdTaken), 409, "refused"),
            (refused(RejectionCode::UnknownNode), 404, "refused"),
            (refused(RejectionCode::UnknownName), 404, "refused"),
            (refused(RejectionCode::Invalid), 400, "refused"),
            (ErrorKind::Unavailable { reason: reason() }, 503, "unavailable"),
            (ErrorKind::Overloaded { reason: reason() }, 503, "overloaded"),
            (ErrorKind::NamespaceDeleted { name: reason() }, 409, "namespace_deleted"),
            (ErrorKind::OutcomeUnknown { reason: reason() }, 504, "undetermined"),
            (ErrorKind::Internal { reason: reason() }, 500, "internal"),
        ];
        for (kind, status, code) in table {
            let error = HttpError::from(ServiceError::from(kind));
            assert_eq!((error.code.status(), error.code.as_str()), (status, code));
            let unknown = status == 504 || status == 500 || code == "namespace_deleted";
            assert_eq!(error.outcome == Outcome::Unknown, unknown, "{code}");
        }
    }

    #[test]
    fn every_code_is_documented() {
        let docs = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/errors.md");
        let docs = std::fs::read_to_string(docs).unwrap();
        for code in ErrorCode::ALL {
            let (text, status) = (format!("`{}`", code.as_str()), code.status().to_string());
            let has_row = docs.lines().any(|line| line.contains(&text) && line.contains(&status));
            assert!(
                has_row,
                "the errors in docs/reference/errors.md lack {text} with status {status}"
            );
        }
    }

    #[test]
    fn details_do_not_repeat_a_long_input() {
        let reason = format!("unknown field `{}`", "x".repeat(2 << 20));
        let of_service = ServiceError::from(ErrorKind::Invalid { reason: reason.clone() });
        for error in [HttpError::invalid(reason), of_service.into()] {
            assert!(
                error.detail.len() <= MESSAGE_BYTES_MAX && error.detail.contains("unknown field")
            );
        }
    }

    #[test]
    fn details_of_internal_errors_are_not_sent() {
        let kind = ErrorKind::Internal { reason: "secret".into() };
        let error = HttpError::from(ServiceError::from(kind));
        assert!(!error.public_detail().contains("secret"));
    }
}
