//! The last line of a batch's response. It has the session, since the headers are sent before any operation runs.
//!
//! Promises: the session covers what the responses to the single operations would have covered.

use parking_lot::Mutex;
use serde::Serialize;
use serde_with::skip_serializing_none;

use super::execute::BatchBackend;
use crate::ApiState;
use crate::request::response_headers::with_origin;
use tetrarch_model::eventual::Vector;
use tetrarch_service::eventual::{EventualBatchResult, EventualNamespace};
use tetrarch_service::{BatchOpResult, ServiceError, Session, SessionOrigin};

// The struct of this name in `tetrarch_wire` is part of the released client, so it cannot get another field.
/// The last line of a response. Without it the response was cut off, and operations without a
/// result have an unknown outcome.
#[skip_serializing_none]
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct BatchEnd {
    /// Always true.
    pub(super) end: bool,
    /// Operations that have a result.
    pub(super) ops: u64,
    /// The number of operations that failed.
    pub(super) failed: u64,
    /// Why the lines after the last result were not executed; none of them took effect.
    pub(super) code: Option<String>,
    /// What happened.
    pub(super) detail: Option<String>,
    /// The `KV-Session` of the request, extended by what the batch has read and written.
    pub(super) session: Option<String>,
    /// If the request has `KV-Batch-Deadline`: the node's monotonic clock, as `PROCESS:MILLISECONDS`.
    pub(super) clock: Option<String>,
}

/// The client's session, extended by the results so far.
#[derive(Default)]
pub(super) struct BatchSession {
    seen: Mutex<Session>,
    origin: Option<SessionOrigin>,
    recoveries: u64,
}

impl BatchSession {
    pub(super) fn new(state: &ApiState, client: &Session) -> Self {
        Self {
            seen: Mutex::new(client.clone()),
            origin: state.service.session_origin().map(|now| client.origin(now)),
            recoveries: state.service.recoveries().unwrap_or(0),
        }
    }

    pub(super) fn note_linearizable(&self, results: &[Result<BatchOpResult, ServiceError>]) {
        let mut seen = self.seen.lock();
        for result in results.iter().flatten() {
            seen.note(result.group, result.index);
        }
    }

    pub(super) fn note_eventual(
        &self,
        namespace: &EventualNamespace,
        results: &[Result<EventualBatchResult, ServiceError>],
    ) {
        let (id, mut seen) = (namespace.id(), self.seen.lock());
        for result in results.iter().flatten() {
            match result {
                EventualBatchResult::Got(read) => seen.note_vector(id, &read.vector),
                EventualBatchResult::Missing => seen.note_vector(id, &namespace.vector()),
                EventualBatchResult::Wrote(write) if write.result.after.is_some() => {
                    seen.note_vector(id, &write.result.vector);
                }
                // A result without the key shows the client only its own write.
                EventualBatchResult::Wrote(write) => {
                    let dot = write.result.dot;
                    seen.note_vector(id, &Vector([(dot.actor, dot.counter)].into()));
                }
            }
        }
        seen.note_recoveries(self.recoveries);
    }

    /// Returns the text of the session; `None` if it is empty.
    pub(super) fn text(&self, backend: &BatchBackend) -> Option<String> {
        let mut seen = self.seen.lock().clone();
        if let BatchBackend::Eventual(namespace) = backend
            && let Some(known) = namespace.omitted_from_sessions()
        {
            seen.omit(namespace.id(), &known);
        }
        (!seen.is_empty()).then(|| with_origin(seen, self.origin))
    }
}
