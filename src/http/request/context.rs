//! What a handler knows of its request beside the message, and what it can tell the connection.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;
use tracing::level_filters::LevelFilter;

use crate::request::audit::AuditNotes;
use crate::request::error::HttpError;
use tetrarch_model::GroupId;
use tetrarch_runtime::Instant;
use tetrarch_service::{Access, Admission, Context, IdempotencyKey, Lateness, RequestId, Session};

/// What the middleware knows of a request.
#[derive(Clone, Debug)]
pub(crate) struct RequestContext {
    pub(crate) id: RequestId,
    pub(crate) deadline: Instant,
    /// The client's timeout, from which the deadline is computed.
    pub(crate) timeout: Duration,
    /// For how long the request may have waited unread while the process was frozen.
    pub(crate) frozen_for: Duration,
    pub(crate) session: Session,
    /// Whether `If-Match` has a weak ETag, which never matches.
    pub(crate) demands_weak: bool,
    /// What the client may do.
    pub(crate) access: Access,
    /// Why the request was admitted.
    pub(crate) admission: Admission,
    /// The notes for the audit log.
    pub(crate) audit: AuditNotes,
}

impl RequestContext {
    /// Returns the context of a call to the coordinator.
    pub(crate) fn context(&self) -> Context {
        self.context_with_idempotency(None)
    }

    /// Returns the context of a call that the client may repeat under an idempotency key.
    pub(crate) fn context_with_idempotency(&self, key: Option<IdempotencyKey>) -> Context {
        let (deadline, request_id) = (self.deadline, self.id.clone());
        let (session, access) = (self.session.clone(), self.access.clone());
        let admission = self.admission.clone();
        let lateness = Lateness::Tolerated { frozen_for: self.frozen_for };
        Context {
            deadline,
            request_id,
            idempotency_key: key,
            session,
            access,
            admission,
            lateness,
            skips_queue: false,
        }
    }
}

/// Returns whether a request needs a span: without tracing it should not pay for one.
pub(crate) fn has_spans() -> bool {
    LevelFilter::current() >= LevelFilter::DEBUG
}

/// Records the group of a request in its span.
pub(crate) fn record_group(group: GroupId) {
    if has_spans() {
        tracing::Span::current().record("group", group.0);
    }
}

/// An extension of a streamed response. The handler cancels the token when it cannot read more of the
/// request until the client reads the response, which must then begin.
#[derive(Clone, Debug, Default)]
pub(crate) struct NeedsReader(pub(crate) CancellationToken);

/// The extension of a request whose handler may wait for long.
pub(crate) type MayWait = Arc<dyn LongWait>;

/// Lets a handler tell the connection that it begins to wait.
pub(crate) trait LongWait: Send + Sync {
    /// Makes the request end when its client closes its sending side. The handler holds the result
    /// while it waits. Fails if too many requests of the connection wait.
    fn waits(&self) -> Result<Option<OwnedSemaphorePermit>, HttpError>;
}

tetrarch_runtime::debug_as_name!(LongWait);
