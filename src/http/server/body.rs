//! Reads request bodies, limited in bytes and in time.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, header};
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Body as _;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;

use tetrarch_service::ErrorCode;

use crate::limits::{BODY_DISCARD_BYTES_MAX, HTTP_BODY_STALL_MAX};

use super::error::HttpError;
use crate::parse::{content_type, refuse_query};
use crate::{ApiState, RequestContext};

/// Reads the body. Fails when it is longer than `limit` or does not arrive before the deadline.
pub(crate) async fn read_body(
    headers: &HeaderMap,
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
    let mut reading = pin!(gather(body, bound));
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
    json_or_nothing(headers)?;
    let limit = u64::try_from(limit).unwrap_or(u64::MAX);
    let read = read_body(headers, body, limit, request_ctx, state).await;
    let body = read.map_err(|error| {
        let detail = format!("the body is longer than the limit of {limit} bytes");
        if error.code == ErrorCode::TooLarge { HttpError { detail, ..error } } else { error }
    })?;
    // serde would read a struct from a JSON array too.
    if body.iter().find(|byte| !byte.is_ascii_whitespace()).is_some_and(|first| *first != b'{') {
        return Err(HttpError::invalid("the body must be a JSON object"));
    }
    let value = serde_json::from_slice(&body).map_err(|error| {
        HttpError::invalid(format!("the body is not the JSON expected: {error}"))
    })?;
    Ok((value, body))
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
    Stalled,
    PushedOut,
    PastDeadline,
    Unreadable(axum::Error),
}

/// Reads the whole body. Fails when the client pauses for too long.
async fn gather(body: Body, bound: usize) -> Result<Bytes, BodyError> {
    let mut body = Limited::new(body, bound);
    let mut all = BytesMut::new();
    loop {
        let frame = match body.frame().now_or_never() {
            Some(frame) => frame,
            None => {
                let next = tokio::time::timeout(HTTP_BODY_STALL_MAX, body.frame()).boxed();
                next.await.map_err(|_late| BodyError::Stalled)?
            }
        };
        let Some(frame) = frame else { return Ok(all.freeze()) };
        match frame {
            Ok(frame) => {
                let Ok(data) = frame.into_data() else { continue };
                if all.is_empty() && body.is_end_stream() {
                    // Copied: a stored value must not keep the connection's whole read buffer.
                    return Ok(Bytes::copy_from_slice(&data));
                }
                all.extend_from_slice(&data);
            }
            Err(error) if error.is::<LengthLimitError>() => return Err(BodyError::TooLong),
            Err(error) => return Err(BodyError::Unreadable(axum::Error::new(error))),
        }
    }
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
