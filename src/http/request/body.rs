//! Reads request bodies, limited in bytes and in time.
//!
//! Promises: a long body is counted in the memory budget from before it is read until it is dropped.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Version, header};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Body as _;
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;

use super::error::HttpError;
use crate::ApiState;
use crate::limits::{
    BODY_COPIES, BODY_DISCARD_BYTES_MAX, BODY_MEMORY_WAIT_MAX, HTTP_BODY_STALL_MAX,
};
use crate::request::context::RequestContext;
use crate::request::parse::{content_type, refuse_query};
use tetrarch_runtime::{buffers, transient};
use tetrarch_service::ErrorCode;
use tetrarch_service::limits::MEMORY_UNRESERVED_BYTES;
use tetrarch_service::memory::{MemoryExhausted, Purpose, Reservation};

/// Reads the body. Fails when it is longer than `limit` or does not arrive before the deadline.
pub(crate) fn read_body(
    parts: &Parts,
    body: Body,
    limit: u64,
    request_ctx: &RequestContext,
    state: &ApiState,
) -> impl Future<Output = Result<Bytes, HttpError>> {
    read_limited(&parts.headers, may_wait(parts), body, limit, request_ctx, state)
}

/// Returns whether a request may wait for the memory of its body. With HTTP/2 its unread bytes would
/// fill the window of the connection, and stop the bodies that hold the memory.
fn may_wait(parts: &Parts) -> bool {
    parts.version != Version::HTTP_2
}

/// Reads the body; `may_wait` says whether it waits for memory, or is refused at once.
async fn read_limited(
    headers: &HeaderMap,
    may_wait: bool,
    body: Body,
    limit: u64,
    request_ctx: &RequestContext,
    state: &ApiState,
) -> Result<Bytes, HttpError> {
    let slow = &state.permits.slow_bodies;
    let length = headers.get(header::CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()).and_then(|l| l.parse::<u64>().ok());
    let remaining = || request_ctx.deadline.since(state.service.env().clock.now());
    if length.is_some_and(|length| length > limit) {
        // With `Expect: 100-continue` the client has not sent the body yet. Any other client is
        // sending it.
        if !headers.contains_key(header::EXPECT) {
            drop(tokio::time::timeout(remaining(), discard(body)).boxed().await);
        }
        return Err(HttpError::too_large(limit));
    }
    let bound = usize::try_from(limit).unwrap_or(usize::MAX);
    let reserve = || {
        let bytes = length.and_then(|length| usize::try_from(length).ok()).unwrap_or(bound);
        let wait_max = if may_wait { BODY_MEMORY_WAIT_MAX } else { Duration::ZERO };
        let wait = wait_max.min(remaining() / 2);
        state
            .service
            .memory()
            .reserve_for(Purpose::of_body(bytes), BODY_COPIES * bytes, wait)
            .boxed()
    };
    let is_long = length.is_some_and(|length| length > MEMORY_UNRESERVED_BYTES as u64);
    let memory = if is_long { Some(reserve().await?) } else { None };
    let mut reading = pin!(gather(body, bound, memory, &reserve));
    // Most bodies arrive with their heads, and need no timer. Only the others count as slow.
    let read = match reading.as_mut().now_or_never() {
        Some(read) => read,
        None => {
            let slow = slow.enter();
            let in_time = tokio::time::timeout(remaining(), reading);
            let waiting = async {
                tokio::select! {
                    read = in_time => read.unwrap_or(Err(BodyError::PastDeadline)),
                    () = slow.pushed_out() => Err(BodyError::PushedOut),
                }
            };
            waiting.boxed().await
        }
    };
    read.map_err(|error| match error {
        BodyError::TooLong => HttpError::too_large(limit),
        BodyError::NoMemory(exhausted) => exhausted.into(),
        BodyError::Stalled => timed_out("the client sent no data for too long"),
        BodyError::PushedOut => timed_out("the node has too many slow uploads"),
        BodyError::PastDeadline => timed_out("the request's deadline has passed"),
        BodyError::Unreadable(error) => {
            HttpError::invalid(format!("the body cannot be read: {error}"))
        }
    })
}

/// Reads the JSON body of an administrative request, which takes no query.
pub(crate) async fn read_json<T: DeserializeOwned>(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
    limit: usize,
) -> Result<T, HttpError> {
    let (parts, body) = request.into_parts();
    refuse_query(parts.uri.query())?;
    let (value, _) = read_json_and_bytes(&parts.headers, body, limit, request_ctx, state).await?;
    Ok(value)
}

/// Reads a JSON body, and returns its bytes too, for callers that need their fingerprint.
pub(crate) async fn read_json_and_bytes<T: DeserializeOwned>(
    headers: &HeaderMap,
    body: Body,
    limit: usize,
    request_ctx: &RequestContext,
    state: &ApiState,
) -> Result<(T, Bytes), HttpError> {
    let body = read_json_text(headers, false, body, limit, request_ctx, state).await?;
    Ok((parse_json(&body)?, body))
}

/// Reads a JSON body that can be long, without parsing it.
pub(crate) async fn read_long_json(
    parts: &Parts,
    body: Body,
    limit: usize,
    request_ctx: &RequestContext,
    state: &ApiState,
) -> Result<Bytes, HttpError> {
    read_json_text(&parts.headers, may_wait(parts), body, limit, request_ctx, state).await
}

async fn read_json_text(
    headers: &HeaderMap,
    may_wait: bool,
    body: Body,
    limit: usize,
    request_ctx: &RequestContext,
    state: &ApiState,
) -> Result<Bytes, HttpError> {
    json_or_nothing(headers)?;
    let limit = u64::try_from(limit).unwrap_or(u64::MAX);
    let read = read_limited(headers, may_wait, body, limit, request_ctx, state).await;
    let body = read.map_err(|error| {
        let detail = format!("the body is longer than the limit of {limit} bytes");
        if error.code == ErrorCode::TooLarge { HttpError { detail, ..error } } else { error }
    })?;
    // serde would read a struct from a JSON array too.
    if body.iter().find(|byte| !byte.is_ascii_whitespace()).is_some_and(|first| *first != b'{') {
        return Err(HttpError::invalid("the body must be a JSON object"));
    }
    Ok(body)
}

/// Parses a JSON body.
pub(crate) fn parse_json<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, HttpError> {
    serde_json::from_slice(body)
        .map_err(|error| HttpError::invalid(format!("the body is not the expected JSON: {error}")))
}

/// Accepts a missing content type as JSON, and refuses every other type.
fn json_or_nothing(headers: &HeaderMap) -> Result<(), HttpError> {
    let content_type = content_type(headers)?;
    let essence =
        content_type.as_deref().and_then(|text| text.split(';').next()).unwrap_or_default();
    let json = essence.trim().to_ascii_lowercase();
    match json.as_str() {
        "" | "application/json" | "text/json" => Ok(()),
        // `curl -d` sends this type by default.
        "application/x-www-form-urlencoded" => Ok(()),
        other => {
            let detail = format!("the body must be application/json, not {other}");
            Err(HttpError::unsupported(detail))
        }
    }
}

fn timed_out(why: &str) -> HttpError {
    let detail = format!("the body did not arrive in time: {why}");
    HttpError::refused(ErrorCode::RequestTimeout, detail)
}

enum BodyError {
    TooLong,
    NoMemory(MemoryExhausted),
    Stalled,
    PushedOut,
    PastDeadline,
    Unreadable(axum::Error),
}

/// Reads the whole body. Fails when the client pauses for too long. A body without a length gets its
/// memory from `reserve` when it turns out to be long.
async fn gather<'a>(
    body: Body,
    bound: usize,
    mut memory: Option<Reservation>,
    reserve: &(impl Fn() -> BoxFuture<'a, Result<Reservation, MemoryExhausted>> + Sync),
) -> Result<Bytes, BodyError> {
    let mut body = Limited::new(body, bound);
    let mut all = Vec::new();
    loop {
        let frame = match body.frame().now_or_never() {
            Some(frame) => frame,
            None => {
                let next = tokio::time::timeout(HTTP_BODY_STALL_MAX, body.frame()).boxed();
                next.await.map_err(|_late| BodyError::Stalled)?
            }
        };
        let Some(frame) = frame else { return Ok(held(buffers::freeze(all), memory)) };
        match frame {
            Ok(frame) => {
                let Ok(data) = frame.into_data() else { continue };
                if memory.is_none() && all.len() + data.len() > MEMORY_UNRESERVED_BYTES {
                    memory = Some(reserve().await.map_err(BodyError::NoMemory)?);
                }
                if all.is_empty() && body.is_end_stream() {
                    // Copied: the body must not keep the connection's whole read buffer.
                    return Ok(held(transient::copy(&data), memory));
                }
                if all.is_empty() {
                    // Growth in steps would copy a long body several times.
                    let rest = usize::try_from(body.size_hint().lower()).unwrap_or(0);
                    all = buffers::with_capacity(data.len() + rest);
                }
                all.extend_from_slice(&data);
            }
            Err(error) if error.is::<LengthLimitError>() => return Err(BodyError::TooLong),
            Err(error) => return Err(BodyError::Unreadable(axum::Error::new(error))),
        }
    }
}

/// Ties a body to its memory, if that is reserved.
fn held(body: Bytes, memory: Option<Reservation>) -> Bytes {
    let Some(mut memory) = memory else { return body };
    memory.resize(BODY_COPIES * body.len());
    memory.attach(body)
}

/// The requests whose bodies do not arrive at once, oldest first.
#[derive(Clone, Debug)]
pub(crate) struct SlowBodies {
    max: usize,
    waiting: Arc<Mutex<WaitingBodies>>,
}

#[derive(Debug, Default)]
struct WaitingBodies {
    next: u64,
    bodies: BTreeMap<u64, CancellationToken>,
}

impl SlowBodies {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, waiting: Arc::default() }
    }

    /// Adds a request, and ends the oldest one when there are too many.
    fn enter(&self) -> SlowBodyGuard {
        let pushed = CancellationToken::new();
        let mut waiting = self.waiting.lock();
        if waiting.bodies.len() >= self.max
            && let Some((_, oldest)) = waiting.bodies.pop_first()
        {
            oldest.cancel();
        }
        waiting.next += 1;
        let number = waiting.next;
        waiting.bodies.insert(number, pushed.clone());
        SlowBodyGuard { number, pushed, all: self.clone() }
    }
}

struct SlowBodyGuard {
    number: u64,
    pushed: CancellationToken,
    all: SlowBodies,
}

impl SlowBodyGuard {
    async fn pushed_out(&self) {
        self.pushed.cancelled().await;
    }
}

impl Drop for SlowBodyGuard {
    fn drop(&mut self) {
        self.all.waiting.lock().bodies.remove(&self.number);
    }
}

/// Reads a body up to a limit and drops it. Closing the connection while the client is still
/// sending would reset it, and the client would never read the reason.
async fn discard(body: Body) {
    let mut body = Limited::new(body, BODY_DISCARD_BYTES_MAX);
    while let Some(Ok(_)) = body.frame().await {}
}
