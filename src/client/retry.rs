//! One call: its tries, their deadline, and the retries.
//!
//! Why it exists: the rule "retry only what has no second effect" stands in one place,
//! [`Repeat::allows_after`].
//!
//! Promises: no try starts after the deadline. Pauses between tries grow and have jitter. An
//! endpoint that sent `Retry-After` gets no retry before, unless the call is urgent. The server receives the remaining time,
//! so that it answers before the client gives up. No call waits for the check of an address that
//! only the nodes have named.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, header};
use serde::de::DeserializeOwned;

use super::call::{Call, Repeat, is_left_to_first};
use super::endpoints::Advertised;
use super::error::{OVERLOADED, may_be_unstored, reason};
use super::http_client::{HttpClient, SendError};
use super::http2::{HttpVersion, is_not_begun};
use super::messages::{Response, ResponseBody};
use super::retry_state::RetryState;
use super::{Client, ClientError, LogPosition, endpoint};
use crate::limits;
use tetrarch_runtime::{Instant, boxed};
use tetrarch_wire::{
    KV_GROUP, KV_INDEX, KV_LEADER, KV_LEADER_ZONE, KV_RECEIPT, KV_REPLAYED, KV_SERVED_BY,
    KV_SESSION, Outcome,
};

/// An HTTP response, read to its end.
#[derive(Debug)]
pub struct Answer {
    /// The HTTP status.
    pub status: u16,
    /// The body; empty when it is read as a stream.
    pub body: Bytes,
    /// The endpoint that sent it.
    pub endpoint: String,
    pub(super) headers: header::HeaderMap,
    /// The unread body of a streaming call.
    pub(super) stream: Option<ResponseBody>,
    /// Whether an earlier try of the call may have taken effect.
    pub(super) is_after_unknown: bool,
    /// The endpoints at which such a try may have written to an eventual namespace.
    pub(super) unknown_at: Vec<String>,
}

impl Answer {
    /// Builds the answer from a response and its body.
    pub(super) async fn read(response: Response, endpoint: &str) -> Result<Self, ClientError> {
        let Response { status, headers, body } = response;
        let body = body.read(status).await.map_err(|error| connection_error(endpoint, &error))?;
        let endpoint = endpoint.to_owned();
        Ok(Self {
            status,
            body,
            endpoint,
            headers,
            stream: None,
            is_after_unknown: false,
            unknown_at: Vec::new(),
        })
    }

    /// The text of a header.
    pub fn header(&self, name: &str) -> Option<String> {
        self.headers.get(name)?.to_str().ok().map(str::to_owned)
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.headers.get(name)?.to_str().ok()?.parse().ok()
    }

    /// The entity tag.
    pub fn etag(&self) -> Option<String> {
        self.header("etag")
    }

    /// The group, index and node that the response reflects.
    pub fn place(&self) -> LogPosition {
        LogPosition {
            group: self.number(KV_GROUP),
            index: self.number(KV_INDEX),
            served_by: self.number(KV_SERVED_BY),
        }
    }

    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        // The JSON error adds nothing that the caller could act on.
        serde_json::from_slice(&self.body).map_err(|_why| self.unusable())
    }
}

impl Client {
    /// Does what [`Self::call`] does, without the waits of the throttle.
    #[boxed]
    pub(super) async fn call_within_timeout<'a>(
        &'a self,
        mut call: Call<'a>,
    ) -> Result<Answer, ClientError> {
        call.check()?;
        let inner = &self.inner;
        let clock = &inner.env.clock;
        let deadline = clock.now() + call.timeout.unwrap_or(inner.options.timeout);
        self.refresh_routes(&call, deadline).await;
        let mut state = RetryState::new(clock.now(), deadline);
        state.hint = call.first_endpoint.take();
        loop {
            let now = clock.now();
            let remaining = state.deadline.since(now);
            if remaining.is_zero() {
                return Err(state.give_up());
            }
            let endpoint = match state.hint.take_if(|hint| self.may_go_to(hint, now)) {
                Some(hint) => hint,
                None => self.choose(&call, now, state.avoid.as_deref()),
            };
            let token = self.authorization_header();
            state.tried_at = now;
            let error = match self.attempt(&endpoint, &call, remaining).await {
                Ok(answer) if is_success(answer.status) => {
                    let RetryState { unsure: is_after_unknown, unknown_at, .. } = state;
                    return Ok(self.succeed(Answer { is_after_unknown, unknown_at, ..answer }));
                }
                Ok(Answer { status: 401, .. })
                    if self.reload_credentials(&endpoint, token.as_ref()).await =>
                {
                    continue;
                }
                Ok(answer) => self.handle_error_response(&mut state, &endpoint, &call, &answer),
                Err(error) => {
                    self.avoid(&mut state, &endpoint, &call);
                    error
                }
            };
            if error.is_transient() {
                self.note_failure(&endpoint);
                inner.selector.note_home_failure(call.named_target(), &endpoint);
            }
            let is_final =
                !state.awaits_result(&call, &error) && self.is_final(&call, &endpoint, &error);
            if is_final || (!state.unsure && self.ends_for_overload(&call, &error)) {
                return Err(state.end(error));
            }
            let has_ended = matches!(error, ClientError::Refused { .. })
                || error.outcome() == Outcome::NotApplied;
            call.has_open_try |= call.is_administrative && !has_ended;
            if error.is_slow_body() {
                // A part of the remaining time would not suffice either.
                call.try_timeout = Some(remaining);
            }
            if call.changes() && error.outcome() != Outcome::NotApplied {
                self.record_unknown_try(&mut call, &mut state, &endpoint, &error).await;
            }
            state.record(&endpoint, error, &inner.options.endpoints, clock.now());
            // A cluster that has answered before is probably only briefly unavailable.
            let is_new = !inner.has_answered.load(Ordering::Relaxed);
            if is_new && state.is_refused_for(self.policy.refused_for, clock.now()) {
                return Err(state.give_up());
            }
            self.notify_slow_call(state.began, state.cause());
            let hint = state.hint.as_deref();
            let goes_on = hint.is_some_and(|hint| self.may_go_to(hint, clock.now()));
            if !goes_on && !self.pause(&call, &mut state).await {
                return Err(state.give_up());
            }
        }
    }

    /// Records that a try may have taken effect at an endpoint.
    async fn record_unknown_try(
        &self,
        call: &mut Call<'_>,
        state: &mut RetryState,
        endpoint: &str,
        error: &ClientError,
    ) {
        state.unsure = true;
        if is_left_to_first(call, endpoint, error) {
            Box::pin(self.identify_first_node(call, state, endpoint)).await;
        } else if !state.unknown_at.iter().any(|known| known == endpoint) {
            state.unknown_at.push(endpoint.to_owned());
        }
        call.tried_at.get_or_insert_with(|| endpoint.to_owned());
    }

    /// Whether another try after this error would be useless, or could have a second effect.
    fn is_final(&self, call: &Call<'_>, endpoint: &str, error: &ClientError) -> bool {
        // An eventual namespace cannot take back a second deletion of a prefix.
        let is_undetermined = call.has_open_try && is_left_to_first(call, endpoint, error);
        is_undetermined || !call.repeat.allows_after(error)
    }

    /// Records and returns the answer with which a call succeeds, and reports a possible duplicate.
    fn succeed(&self, answer: Answer) -> Answer {
        self.inner.selector.set_working(&answer.endpoint, true);
        self.inner.budget.deposit();
        self.follow_members();
        if !answer.unknown_at.is_empty()
            && let Some(receipt) = answer.header(KV_RECEIPT)
        {
            let is_replayed = answer.header(KV_REPLAYED).is_some();
            self.report_second_write(&answer.unknown_at, &answer.endpoint, &receipt, is_replayed);
        }
        answer
    }

    /// Reports to the policy's callback that a call takes long, and why.
    pub(super) fn notify_slow_call(&self, began: Instant, cause: Option<&ClientError>) {
        let is_slow = self.inner.env.clock.now().since(began) >= limits::CLIENT_NOTE_AFTER;
        if let Some(error) = cause.filter(|_| is_slow) {
            self.notify_retry(error);
        }
    }

    /// Tells the policy's callback why the caller repeats a failed call, unless it was called recently.
    pub fn notify_retry(&self, error: &ClientError) {
        let Some(notify) = self.policy.notify else { return };
        let now = self.inner.env.clock.now();
        let mut last = self.inner.notified_at.lock();
        if last.is_none_or(|last| now.since(last) >= limits::CLIENT_NOTE_EVERY) {
            *last = Some(now);
            drop(last);
            notify(error);
        }
    }

    /// Whether a request may go to an address that a node has named. An unknown address is checked
    /// in the background; meanwhile calls go to the endpoints.
    pub(super) fn may_go_to(&self, address: &str, now: Instant) -> bool {
        match self.inner.selector.advertised(address, now) {
            Advertised::Usable => true,
            Advertised::Unusable => false,
            Advertised::Unchecked => {
                self.check(address.to_owned());
                false
            }
        }
    }

    /// Records when and where to try again, according to an error response.
    fn handle_error_response(
        &self,
        state: &mut RetryState,
        endpoint: &str,
        call: &Call<'_>,
        answer: &Answer,
    ) -> ClientError {
        let (inner, now) = (&self.inner, self.inner.env.clock.now());
        if let Some(seconds) = answer.number("retry-after") {
            inner.selector.set_retry_after(endpoint, now + Duration::from_secs(seconds));
        }
        // An error that names another leader is worth one immediate try there.
        let first = std::mem::take(&mut state.accepts_hint);
        let leader = self.leader_of(answer).filter(|leader| *leader != endpoint);
        let leader = leader.filter(|leader| inner.selector.is_available(leader, now));
        let leader = leader.filter(|_| first && !inner.options.pinned);
        state.hint = leader.or_else(|| state.hint.take());
        state.avoid = Some(endpoint.to_owned());
        let error = ClientError::of(answer, call.method == Method::HEAD);
        let names_group = answer.header(KV_GROUP).is_some();
        let is_unstored = answer.header(KV_REPLAYED).is_none()
            && error.code().is_some_and(|code| may_be_unstored(code, &call.path, names_group));
        state.is_from_check =
            call.is_each_try_separate || is_unstored || (call.is_administrative && !names_group);
        error
    }

    /// Skips an endpoint that has not responded. A call's second try goes elsewhere without a pause.
    pub(super) fn avoid(&self, state: &mut RetryState, endpoint: &str, call: &Call<'_>) {
        let (selector, now) = (&self.inner.selector, self.inner.env.clock.now());
        selector.back_off(endpoint, now);
        state.avoid = Some(endpoint.to_owned());
        if std::mem::take(&mut state.accepts_hint) {
            let other = self.choose(call, now, Some(endpoint));
            state.hint = selector.is_available(&other, now).then_some(other);
        }
    }

    /// Waits before the next try. Returns `false` when the remaining time is too short for another
    /// one.
    async fn pause(&self, call: &Call<'_>, state: &mut RetryState) -> bool {
        let inner = &self.inner;
        let pause = state.backoff.jittered(&inner.env.rng);
        let now = inner.env.clock.now();
        let pause = pause.max(match state.cause().and_then(ClientError::code) {
            _ if call.is_urgent() => Duration::ZERO,
            Some(OVERLOADED) => self.with_jitter(inner.selector.shortest_wait(now)),
            _ => inner.selector.shortest_wait(now),
        });
        if state.deadline.since(now) <= pause {
            return false;
        }
        state.backoff.grow();
        state.accepts_hint = false;
        tokio::time::sleep(pause).await;
        true
    }

    /// Sends one request to one endpoint and requires a success status.
    pub(super) async fn request_once(
        &self,
        endpoint: &str,
        path: &str,
    ) -> Result<Answer, ClientError> {
        let call = Call::read(path.to_owned());
        let answer = self.attempt(endpoint, &call, self.inner.options.timeout).await?;
        if is_success(answer.status) { Ok(answer) } else { Err(ClientError::of(&answer, false)) }
    }

    pub(super) async fn attempt(
        &self,
        endpoint: &str,
        call: &Call<'_>,
        remaining: Duration,
    ) -> Result<Answer, ClientError> {
        let session = self.inner.session.get_if_long().filter(|_| call.session);
        // A node that hangs must not use up the whole timeout: another one may answer.
        let share = call.try_timeout.unwrap_or_else(|| (remaining / 3).max(limits::CLIENT_TRY_MIN));
        let share = remaining.min(share);
        let began = self.inner.env.clock.now();
        if self.expected.is_some() {
            // Boxed, because every call would be larger by this future.
            Box::pin(self.check_cluster_at(endpoint, share)).await?;
        }
        if call.needs_probe {
            Box::pin(self.check_node_answers(endpoint, share)).await?;
        }
        let needs_answer =
            call.repeat == Repeat::IfSure || (call.is_administrative && self.has_one_address());
        let timeout = if needs_answer { remaining } else { share };
        let http = self.http_for(endpoint, call, timeout).await?;
        let timeout = timeout.saturating_sub(self.inner.env.clock.now().since(began));
        let request = self.request(endpoint, call, timeout);
        let sent = tokio::time::timeout(timeout, http.send(request)).await;
        // Watches always use HTTP/1.1.
        let sent = sent.inspect_err(|_elapsed| self.inner.http.pools.note_silence(endpoint));
        let sent = sent.map_err(|_elapsed| timeout_error(endpoint))?;
        let response = sent.map_err(|error| {
            // A timeout of the request says nothing about the connection.
            if error.is_connect() || !(error.is_timeout() || is_not_begun(&error)) {
                self.inner.http2.forget(endpoint);
            }
            classify(endpoint, &error)
        })?;
        self.inner.has_answered.store(true, Ordering::Relaxed);
        let Response { status, headers, body } = response;
        if is_success(status) {
            super::origin::check_success(endpoint, call.target, status, &headers)?;
        }
        let (body, stream) = if call.streams && is_success(status) {
            (Bytes::new(), Some(body))
        } else {
            let body = match body.read(status).await {
                Ok(body) => body,
                // The status of a write is sufficient; its body is not needed.
                Err(_) if status < 400 && !call.needs_body => Bytes::new(),
                Err(error) => return Err(connection_error(endpoint, &error)),
            };
            (body, None)
        };
        let endpoint = endpoint.to_owned();
        let answer = Answer {
            status,
            body,
            endpoint,
            headers,
            stream,
            is_after_unknown: false,
            unknown_at: Vec::new(),
        };
        self.expected.as_ref().map_or(Ok(()), |cluster| cluster.check_answer(&answer))?;
        self.record_headers(call, session.as_deref(), &answer);
        Ok(answer)
    }

    /// The HTTP client for a call at this endpoint.
    async fn http_for(
        &self,
        endpoint: &str,
        call: &Call<'_>,
        timeout: Duration,
    ) -> Result<&HttpClient, ClientError> {
        let inner = &self.inner;
        // A node serves only so many requests of one connection at once. Those that wait there would
        // keep out the others, such as the release of the lock that they wait for.
        let waits = call.streams || call.try_timeout.is_some();
        if self.http_version == HttpVersion::Http1 || waits {
            return Ok(&inner.http);
        }
        let within = limits::CLIENT_HTTP2_CHECK.min(timeout / 2);
        match inner.http2.client_for(endpoint, within, &*inner.env.clock).await {
            Ok(http2) => Ok(http2.unwrap_or(&inner.http)),
            Err(error) => Err(classify(endpoint, &error)),
        }
    }

    fn record_headers(&self, call: &Call<'_>, sent: Option<&str>, answer: &Answer) {
        if let Some(session) = answer.header(KV_SESSION) {
            self.inner.session.take_reply(sent, &session);
        }
        if let Some(group) = answer.number(KV_GROUP) {
            let follows_writers = answer.header(KV_LEADER_ZONE).is_some();
            let leader = self.leader_of(answer);
            self.inner.selector.update_leader(call.routed_target(), group, leader, follows_writers);
        } else if is_success(answer.status)
            && let Some((ns, _)) = call.target.key()
        {
            self.inner.selector.forget_namespace(ns);
        }
    }

    /// Returns the leader that an answer names, as a URL with the scheme of the endpoints.
    fn leader_of(&self, answer: &Answer) -> Option<String> {
        let leader = answer.header(KV_LEADER)?;
        Some(self.inner.selector.url(endpoint::address(&leader)))
    }
}

/// Whether a status is a node's success. That includes 300 for concurrent values, and 304; only proxies redirect.
const fn is_success(status: u16) -> bool {
    status <= 300 || status == 304
}

/// Classifies a transport error. A connection that was never established carried nothing; after
/// that the outcome is unknown, unless the node reported that it did not begin the request.
pub(super) fn classify(endpoint: &str, error: &SendError) -> ClientError {
    if error.is_connect() && error.is_timeout() {
        ClientError::unreached(endpoint)
    } else if error.is_connect() || matches!(error, SendError::Invalid(_)) {
        ClientError::refused(endpoint, error)
    } else if is_not_begun(error) {
        ClientError::not_begun(endpoint)
    } else {
        connection_error(endpoint, error)
    }
}

pub(super) fn connection_error(
    endpoint: &str,
    error: &(dyn std::error::Error + 'static),
) -> ClientError {
    ClientError::NoAnswer { endpoint: endpoint.to_owned(), reason: reason(error) }
}

/// The error of a request without an answer within its time.
pub(super) fn timeout_error(endpoint: &str) -> ClientError {
    ClientError::NoAnswer { endpoint: endpoint.to_owned(), reason: "timed out".to_owned() }
}
