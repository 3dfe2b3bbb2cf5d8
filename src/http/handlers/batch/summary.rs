//! The session in the last line of a batch's response. The headers are sent before any operation runs.
//!
//! Promises: the session covers what the responses to the single operations would have covered.

use parking_lot::Mutex;

use super::execute::BatchBackend;
use crate::ApiState;
use crate::request::response_headers::with_origin;
use tetrarch_model::eventual::Vector;
use tetrarch_service::eventual::{EventualBatchResult, EventualNamespace};
use tetrarch_service::{BatchOpResult, ServiceError, Session, SessionOrigin};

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
