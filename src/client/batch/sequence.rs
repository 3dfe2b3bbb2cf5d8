//! Lets the sender of several batches keep their order, through lost requests and across nodes.
//!
//! Two things can reverse that order. A request without a response may still be on its way, and arrive after the next
//! one. And in an eventual namespace, the node of the next batch may not have received the writes of the earlier ones.
//!
//! Promises: each try of a batch has a deadline, after which no node executes it.
//! Relies on the sender to wait for [`BatchSequence::take_unsettled`] before it writes a key again.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::node_clocks::NodeClocks;
use crate::Client;
use crate::messages::Request;
use crate::session::Session;
use tetrarch_runtime::Instant;
use tetrarch_wire::{KV_BATCH_DEADLINE, KV_SESSION};

/// Batches that are sent one after another, through [`Client::in_sequence`].
pub struct BatchSequence {
    state: Mutex<SequenceState>,
    /// What the batches have read and written.
    session: Session,
    before_try: Box<dyn Fn(Duration) + Send + Sync>,
}

#[derive(Debug, Default)]
struct SequenceState {
    /// The endpoint of the last response.
    endpoint: Option<String>,
    /// The latest deadline of all tries.
    deadline: Instant,
    /// Whether a try may have had an effect that no response has shown.
    is_unsettled: bool,
}

impl fmt::Debug for BatchSequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchSequence").field("state", &self.state).finish_non_exhaustive()
    }
}

impl BatchSequence {
    /// Creates a sequence. `before_try` learns for how long each try can take effect, before that is sent. A sender
    /// that stores the longest time knows how long to wait after a crash.
    pub fn new(before_try: impl Fn(Duration) + Send + Sync + 'static) -> Self {
        Self {
            state: Mutex::default(),
            session: Session::default(),
            before_try: Box::new(before_try),
        }
    }

    /// Returns the instant after which no try can take effect, if one has had an unknown outcome since the last call.
    /// That includes a try whose retry has succeeded.
    pub fn take_unsettled(&self) -> Option<Instant> {
        let mut state = self.state.lock();
        std::mem::take(&mut state.is_unsettled).then_some(state.deadline)
    }

    /// Stops requiring the earlier writes, which a node that has failed may have kept to itself. They then count as
    /// unsettled.
    pub fn forget_writes(&self) {
        self.session.clear();
        self.note_unknown();
    }

    pub(super) fn note_unknown(&self) {
        self.state.lock().is_unsettled = true;
    }

    pub(super) fn note_response(&self, endpoint: &str, session: Option<&str>) {
        self.state.lock().endpoint = Some(endpoint.to_owned());
        if let Some(session) = session {
            self.session.take(session);
        }
    }
}

/// How a batch relates to the earlier ones of its sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchOrder {
    /// It has none of their keys, and may go to any node.
    Independent,
    /// Its node must have their writes first. It goes to the node of the last one, while that responds.
    AfterEarlier,
}

/// The sequence to which the batches of a client belong.
#[derive(Clone, Debug)]
pub(crate) struct InSequence {
    pub(super) sequence: Arc<BatchSequence>,
    order: BatchOrder,
}

impl InSequence {
    /// Returns the endpoint for the first try of a batch, if it matters.
    pub(super) fn endpoint(&self) -> Option<String> {
        let endpoint = self.sequence.state.lock().endpoint.clone();
        endpoint.filter(|_| self.order == BatchOrder::AfterEarlier)
    }

    /// Adds the deadline and the session to a try that is sent now.
    pub(crate) fn begin_try(
        &self,
        request: Request,
        clocks: &NodeClocks,
        now: Instant,
        timeout: Duration,
    ) -> Request {
        let sequence = &self.sequence;
        let deadline = now + timeout;
        (sequence.before_try)(timeout);
        let mut state = sequence.state.lock();
        state.deadline = state.deadline.max(deadline);
        let request = request.header(KV_BATCH_DEADLINE, clocks.header(deadline));
        match sequence.session.get() {
            Some(session) if self.order == BatchOrder::AfterEarlier => {
                request.header(KV_SESSION, session)
            }
            _ => request,
        }
    }
}

impl Client {
    /// Returns a client whose batches belong to this sequence.
    #[must_use]
    pub fn in_sequence(&self, sequence: &Arc<BatchSequence>, order: BatchOrder) -> Self {
        let in_sequence = InSequence { sequence: Arc::clone(sequence), order };
        Self { in_sequence: Some(in_sequence), ..self.clone() }
    }
}
