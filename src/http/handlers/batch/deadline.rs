//! `KV-Batch-Deadline`: the time after which no write of a batch enters a log.
//!
//! A timeout begins only when a node reads the request. So a batch that has waited in a proxy, on a slow link or in the
//! socket of a frozen node can overwrite what its client has written since. A deadline prevents that. It is a time of
//! the node's monotonic clock, which the summary of an earlier batch has shown, so no wall clock matters. Behind a load
//! balancer the client does not know which node will get the request, so the header has one time for each process.
//!
//! Promises: a node that does not find its own process in the header executes nothing.

use axum::http::HeaderMap;

use crate::request::error::HttpError;
use tetrarch_runtime::Instant;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_service::{Context, ErrorCode, Lateness, ProcessTime};
use tetrarch_wire::KV_BATCH_DEADLINE;

/// The deadline of a batch at this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchDeadline {
    /// A reading of the clock of this process.
    clock: ProcessTime,
    /// `None` if the header names only other processes.
    at: Option<Instant>,
}

impl BatchDeadline {
    /// Parses the header, if the request has it.
    pub(super) fn of(headers: &HeaderMap, clock: ProcessTime) -> Result<Option<Self>, HttpError> {
        if !headers.contains_key(KV_BATCH_DEADLINE) || planted::active(Bug::BatchDeadlineIgnored) {
            return Ok(None);
        }
        let malformed = || {
            HttpError::invalid(
                "KV-Batch-Deadline must be a list of PROCESS:MILLISECONDS, as in the `clock` of a batch's summary; \
                 send 0:0 to learn that clock",
            )
        };
        let mut deadlines = Vec::new();
        for header in headers.get_all(KV_BATCH_DEADLINE) {
            for text in header.to_str().ok().ok_or_else(malformed)?.split(',') {
                let time = ProcessTime::parse(text.trim()).ok_or_else(malformed)?;
                deadlines.extend(time.in_process_of(clock));
            }
        }
        Ok(Some(Self { clock, at: deadlines.into_iter().min() }))
    }

    /// Returns the refusal of an operation that would begin at this instant, if that is too late.
    pub(super) fn refusal(&self, now: Instant) -> Option<HttpError> {
        let detail = match self.at {
            Some(at) if now < at => return None,
            Some(_) => "the batch has passed its KV-Batch-Deadline: send it again with a later one",
            None => {
                "KV-Batch-Deadline has no time for this node: add one that is based on the `clock` of the summary"
            }
        };
        Some(HttpError::refused(ErrorCode::Unavailable, detail))
    }

    /// Returns a context whose writes enter no log after the deadline.
    pub(super) fn restrict(&self, context: Context) -> Context {
        let deadline = context.deadline.min(self.at.unwrap_or_default());
        Context { deadline, lateness: Lateness::Refused, ..context }
    }

    /// Returns the `clock` of the summary.
    pub(super) fn clock_text(&self, now: Instant) -> String {
        self.clock.at(now).to_string()
    }
}
