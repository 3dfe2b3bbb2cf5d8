//! Reserves the memory of results in the budget of the node, and keeps it until they are sent.
//!
//! Promises: a write reserves its longest result before it is executed, so it is refused only without
//! an effect. A read whose result finds no room drops it, waits, and reads again. Short results are not
//! reserved and never wait.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody};
use axum::response::Response;
use bytes::Bytes;
use futures_util::FutureExt;
use hyper::body::{Frame, SizeHint};

use crate::ApiState;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::json_text::PackedBytes;
use tetrarch_service::ServiceError;
use tetrarch_service::limits::MEMORY_UNRESERVED_BYTES;
use tetrarch_service::memory::{MemoryExhausted, Purpose, Reservation};

impl From<MemoryExhausted> for HttpError {
    fn from(error: MemoryExhausted) -> Self {
        ServiceError::from(error).into()
    }
}

/// Returns the most bytes that values of this length take in a [`crate::request::json_text::JsonText`]: those
/// of base64.
pub(crate) const fn text_bytes(value_bytes: usize) -> usize {
    value_bytes + value_bytes / 3
}

/// Reserves memory, unless it is little. It waits for at most half of the request's remaining time, so
/// that a write does not begin just before its deadline.
pub(crate) async fn reserve(
    state: &ApiState,
    request_ctx: &RequestContext,
    purpose: Purpose,
    bytes: usize,
) -> Result<Option<Reservation>, HttpError> {
    if bytes <= MEMORY_UNRESERVED_BYTES {
        return Ok(None);
    }
    let wait = request_ctx.deadline.since(state.service.env().clock.now()) / 2;
    Ok(Some(state.service.memory().reserve_for(purpose, bytes, wait).boxed().await?))
}

/// Reserves the longest result of a write. Most results are far shorter, so it counts as small.
pub(crate) fn reserve_result(
    state: &ApiState,
    request_ctx: &RequestContext,
    bytes: usize,
) -> impl Future<Output = Result<Option<Reservation>, HttpError>> {
    reserve(state, request_ctx, Purpose::SmallResult, bytes)
}

/// Executes a read, and returns its result with the memory for it. `bytes_of` returns the length of
/// the values in a result.
pub(crate) async fn read_within<T, F: Future<Output = Result<T, ServiceError>>>(
    state: &ApiState,
    request_ctx: &RequestContext,
    read: impl Fn() -> F,
    bytes_of: impl Fn(&T) -> usize,
) -> Result<(T, Option<Reservation>), HttpError> {
    let mut memory: Option<Reservation> = None;
    loop {
        let bytes = {
            let found = read().await?;
            let bytes = bytes_of(&found);
            if bytes <= MEMORY_UNRESERVED_BYTES {
                return Ok((found, None));
            }
            let none = || state.service.memory().charge_for(Purpose::of_result(bytes), 0);
            let mut reserved = memory.unwrap_or_else(none);
            if reserved.try_grow_to(bytes) {
                return Ok((found, Some(reserved)));
            }
            bytes
        };
        memory = reserve(state, request_ctx, Purpose::of_result(bytes), bytes).await?;
    }
}

/// Marks a response whose memory is counted.
#[derive(Clone, Copy, Debug)]
struct Counted;

/// Returns a response whose body is counted in the budget until it is sent: by the reservation if
/// there is one, and else even beyond the limit. A stream counts its parts itself.
pub(crate) fn hold(
    state: &ApiState,
    mut response: Response,
    memory: Option<Reservation>,
) -> Response {
    let length = response.body().size_hint().exact().and_then(|it| usize::try_from(it).ok());
    let Some(length) = length.filter(|length| *length > MEMORY_UNRESERVED_BYTES) else {
        return response;
    };
    if response.extensions_mut().insert(Counted).is_some() {
        return response;
    }
    let bytes = response.extensions().get().map_or(length, |PackedBytes(bytes)| *bytes);
    let mut memory = memory.unwrap_or_else(|| state.service.memory().charge(bytes));
    memory.resize(bytes);
    response.map(|body| Body::new(HeldBody { body, memory: Arc::new(memory) }))
}

/// A body whose memory stays reserved until the connection has dropped it and all of its parts.
struct HeldBody {
    body: Body,
    memory: Arc<Reservation>,
}

struct HeldPart {
    data: Bytes,
    _memory: Arc<Reservation>,
}

impl AsRef<[u8]> for HeldPart {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl HttpBody for HeldBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        let held = |data| Bytes::from_owner(HeldPart { data, _memory: Arc::clone(&self.memory) });
        frame.map_ok(|frame| frame.map_data(held))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
