//! The state of a call's tries, and the error with which the call ends.
//!
//! Promises: after a try without a response, a call never ends with an error that claims "not
//! applied" without proof. An error that a node sent takes precedence over a missing response of
//! another node, since it names the cause. After a try that took effect, the outcome stays "applied".

use std::time::Duration;

use super::ClientError;
use super::call::Call;
use crate::limits;
use tetrarch_runtime::{Backoff, Instant};

/// The pauses between the tries of a request.
pub(super) const BACKOFF: Backoff = Backoff::new(
    Duration::from_millis(limits::CLIENT_BACKOFF_MS.0),
    Duration::from_millis(limits::CLIENT_BACKOFF_MS.1),
);

#[derive(Debug)]
pub(super) struct RetryState {
    pub(super) began: Instant,
    pub(super) deadline: Instant,
    /// When the last try began.
    pub(super) tried_at: Instant,
    pub(super) backoff: Backoff,
    /// Whether a leader that a response names gets an immediate try: only the first response
    /// counts, and only before the first pause.
    pub(super) accepts_hint: bool,
    /// Whether a try may have taken effect and no node has reported that it did not.
    pub(super) unsure: bool,
    /// The endpoints at which such a try may have written to an eventual namespace.
    pub(super) unknown_at: Vec<String>,
    /// Whether the last refusal came from a check before the log, so that it says nothing of an earlier try.
    pub(super) is_from_check: bool,
    /// The leader that deserves an immediate try.
    pub(super) hint: Option<String>,
    /// The endpoint that failed last: another one may answer.
    pub(super) avoid: Option<String>,
    /// The error of a try that took effect, while further tries fetch its result.
    applied: Option<ClientError>,
    /// The last error response and its endpoint, unless that endpoint has failed to respond since.
    error_response: Option<(String, ClientError)>,
    /// The last error without a response, if it is newer.
    no_response: Option<ClientError>,
    /// The endpoints that refuse connections.
    refusing: Vec<String>,
    /// The time since which all endpoints refuse connections.
    refused_since: Option<Instant>,
}

impl RetryState {
    pub(super) fn new(now: Instant, deadline: Instant) -> Self {
        Self {
            began: now,
            deadline,
            tried_at: now,
            backoff: BACKOFF,
            accepts_hint: true,
            unsure: false,
            unknown_at: Vec::new(),
            is_from_check: false,
            hint: None,
            avoid: None,
            applied: None,
            error_response: None,
            no_response: None,
            refusing: Vec::new(),
            refused_since: None,
        }
    }

    /// Records whether a failed try took effect. Returns whether another try may get the result of such a try.
    pub(super) fn awaits_result(&mut self, call: &Call<'_>, error: &ClientError) -> bool {
        if error.is_applied() && call.can_fetch_result() {
            self.applied = Some(error.clone());
        }
        self.applied.is_some() && error.is_retryable()
    }

    /// Records a failed try.
    pub(super) fn record(
        &mut self,
        endpoint: &str,
        error: ClientError,
        endpoints: &[String],
        now: Instant,
    ) {
        if !error.is_refusal() {
            self.refusing.clear();
            self.refused_since = None;
        } else if endpoints.iter().any(|known| known == endpoint)
            && !self.refusing.iter().any(|known| known == endpoint)
        {
            self.refusing.push(endpoint.to_owned());
        }
        if endpoints.iter().all(|endpoint| self.refusing.contains(endpoint)) {
            self.refused_since.get_or_insert(now);
        }
        if !error.is_missing_response() {
            self.error_response = Some((endpoint.to_owned(), error));
            self.no_response = None;
            return;
        }
        // The last moments of a call may be too short for a node that works.
        let is_cut_short =
            now >= self.deadline && self.deadline.since(self.tried_at) < limits::CLIENT_TRY_MIN;
        let has_responded =
            self.error_response.as_ref().is_some_and(|(sender, _)| sender == endpoint);
        if has_responded && !is_cut_short {
            self.error_response = None;
        }
        self.no_response = Some(error);
    }

    /// Why the call has not succeeded so far.
    pub(super) fn cause(&self) -> Option<&ClientError> {
        self.error_response.as_ref().map(|(_, error)| error).or(self.no_response.as_ref())
    }

    /// Whether all endpoints have refused connections for at least `limit`.
    pub(super) fn is_refused_for(&self, limit: Option<Duration>, now: Instant) -> bool {
        let refused = self.refused_since.map(|since| now.since(since));
        limit.is_some_and(|limit| refused.is_some_and(|refused| refused >= limit))
    }

    /// The final error of the call, after a last try with this error.
    pub(super) fn end(self, error: ClientError) -> ClientError {
        if let Some(applied) = self.applied {
            return applied;
        }
        // A response that was not decided in the group's log order proves nothing about an earlier
        // try.
        let proves = !error.is_transient() && error.is_group_decision() && !self.is_from_check;
        if self.unsure && !proves {
            return ClientError::Unsure { last: Box::new(error) };
        }
        error
    }

    /// The final error of a call without another try.
    pub(super) fn give_up(mut self) -> ClientError {
        let last = match (self.error_response.take(), self.no_response.take()) {
            (Some((_, error)), _) => error,
            (None, Some(ClientError::Unreachable { reason, .. }))
                if self.refused_since.is_some() =>
            {
                ClientError::Unreachable { endpoint: self.refusing.join(", "), reason }
            }
            (None, error) => error.unwrap_or(ClientError::TimeUp),
        };
        self.end(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_runtime::Env;

    #[tokio::test]
    async fn only_a_full_try_without_response_hides_an_earlier_one() {
        let began = Env::tokio().clock.now();
        let deadline = began + Duration::from_secs(5);
        for (last_try_ms, is_kept) in [(100, true), (2_000, false)] {
            let mut state = RetryState::new(began, deadline);
            let response = ClientError::Strange { endpoint: "a".to_owned(), status: 503 };
            state.record("a", response, &[], began);
            state.tried_at = began + Duration::from_millis(5_000 - last_try_ms);
            let silence = ClientError::NoAnswer { endpoint: "a".to_owned(), reason: String::new() };
            state.record("a", silence, &[], deadline);
            assert_eq!(matches!(state.give_up(), ClientError::Strange { .. }), is_kept);
        }
    }
}
