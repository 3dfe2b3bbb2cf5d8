//! Divides a count or the deletion of a range into *steps*: requests that each do a part, and return a cursor.
//!
//! Why it exists: the work grows with the data, and the timeout of a request does not. Promises: a step uses about half
//! of its timeout at most, and its cursor is valid at every node. A request that asks for no steps does all the work,
//! and so does each request until an upgrade is finalized. Relies on the caller to do some work in each step before it
//! asks whether the step is over.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cursor::{CursorError, CursorScope, check_scope, decode, encode};
use crate::error::{ErrorKind, ServiceError};
use crate::{Context, Coordinator};
use tetrarch_placement::Feature;
use tetrarch_runtime::{Clock, Instant};

// The version bytes of the cursors, which differ from those in `crate::cursor`.
pub(crate) const COUNT_STEP: u8 = 0x41;
pub(crate) const DELETION_STEP: u8 = 0x42;
pub(crate) const EVENTUAL_COUNT_STEP: u8 = 0x48;
pub(crate) const EVENTUAL_DELETION_STEP: u8 = 0x49;

/// How a request takes part in a count or a deletion. By default it does all of it.
#[derive(Clone, Debug, Default)]
pub struct Stepping {
    /// The time after which the request may end with a cursor.
    pub time: Option<Duration>,
    /// The cursor of the previous step.
    pub cursor: Option<String>,
}

impl Stepping {
    /// Returns the end of a step that begins now.
    pub(crate) fn end<'a>(&self, coordinator: &'a Coordinator, context: &Context) -> StepEnd<'a> {
        let clock = &*coordinator.env.clock;
        let now = clock.now();
        let half_of_timeout = context.deadline.since(now) / 2;
        let at = self.time.map(|time| now + time.min(half_of_timeout));
        let routes = coordinator.routing_table();
        let knows_cursors =
            routes.is_some_and(|routes| routes.catalog.allows(Feature::StepCursors));
        StepEnd { clock, at }.only_if(knows_cursors)
    }
}

/// The time after which a step begins no further work.
#[derive(Clone, Copy)]
pub(crate) struct StepEnd<'a> {
    clock: &'a dyn Clock,
    at: Option<Instant>,
}

impl StepEnd<'_> {
    pub(crate) fn has_passed(self) -> bool {
        self.at.is_some_and(|at| self.clock.now() >= at)
    }

    /// Returns this end, or one that never passes if the work cannot be continued.
    pub(crate) fn only_if(self, can_continue: bool) -> Self {
        Self { at: self.at.filter(|_| can_continue), ..self }
    }
}

/// The requests for which the cursor of a step is valid.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StepScope {
    /// The version byte of the cursor.
    pub(crate) kind: u8,
    pub(crate) namespace: CursorScope,
    /// The hash of the query.
    pub(crate) query: u64,
}

impl StepScope {
    /// Returns the cursor for a position.
    pub(crate) fn encode(self, position: &impl Serialize) -> String {
        encode(self.kind, &(self.namespace, self.query, position))
    }

    /// Returns the position in the cursor of a request; `None` in the first step.
    pub(crate) fn decode<P: DeserializeOwned>(
        self,
        stepping: &Stepping,
    ) -> Result<Option<P>, ServiceError> {
        let position = stepping.cursor.as_deref().map(|text| self.position(text)).transpose();
        position.map_err(|error| ErrorKind::InvalidCursor { reason: error.to_string() }.into())
    }

    fn position<P: DeserializeOwned>(self, text: &str) -> Result<P, CursorError> {
        let (namespace, query, position): (CursorScope, u64, P) = decode(self.kind, text)?;
        check_scope(namespace, self.namespace)?;
        if query != self.query {
            return Err(CursorError { why: "it belongs to another request" });
        }
        Ok(position)
    }
}
