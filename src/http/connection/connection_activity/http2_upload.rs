//! The body of an HTTP/2 request, between the connection and the handler.
//!
//! Why it exists: the HTTP/2 library keeps each unread frame by itself, which costs far more memory
//! than a short frame has bytes. Here frames are taken as they arrive, and short ones are joined.
//!
//! Promises: the client gets its window back only for bytes that the handler has read or has
//! abandoned, so the windows bound the memory. A body that its client has cut off is an error,
//! never a shorter body. Relies on: the request calls [`Upload::receive`] whenever it is woken.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use axum::body::Body;
use axum::http::{HeaderMap, header};
use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::Mutex;

use super::http2::Http2Requests;
use super::request::expects_continue;
use crate::limits::{HTTP_BODY_STALL_MAX, HTTP_DISCARD_MAX, HTTP2_BODY_PART_BYTES};

/// How far the client is with the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// It waits for `100 Continue`, and the handler has not asked for the body.
    Expecting,
    /// It waits for `100 Continue`, and the handler has asked for the body.
    Wanted,
    Sending,
    Complete,
    CutOff,
}

#[derive(Debug)]
struct State {
    /// `None` once the connection has dropped the request.
    stream: Option<RecvStream>,
    progress: Progress,
    /// The unread bytes: `parts`, then `joined`.
    parts: VecDeque<Bytes>,
    joined: BytesMut,
    /// Whether the handler reads no more, so that all bytes are dropped.
    is_abandoned: bool,
    /// The number of frames that have arrived.
    frames: u64,
    /// The task that waits for bytes.
    reader: Option<Waker>,
    /// The task that sends `100 Continue`.
    responder: Option<Waker>,
}

impl State {
    fn has_ended(&self) -> bool {
        matches!(self.progress, Progress::Complete | Progress::CutOff)
    }

    fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.joined.is_empty()
    }

    /// Takes all frames that have arrived.
    fn receive(&mut self, cx: &mut Context<'_>) {
        let before = (self.frames, self.progress);
        while !self.has_ended()
            && let Some(stream) = &mut self.stream
            && let Poll::Ready(frame) = stream.poll_data(cx)
        {
            self.progress = match frame {
                Some(Ok(_)) if !stream.is_end_stream() => Progress::Sending,
                Some(Ok(_)) | None => Progress::Complete,
                Some(Err(_)) => Progress::CutOff,
            };
            if let Some(Ok(data)) = frame {
                self.frames += 1;
                self.add(data);
            }
        }
        if before != (self.frames, self.progress)
            && let Some(reader) = self.reader.take()
            && !reader.will_wake(cx.waker())
        {
            reader.wake();
        }
    }

    fn add(&mut self, data: Bytes) {
        if self.is_abandoned {
            self.release(data.len());
        } else if data.len() >= HTTP2_BODY_PART_BYTES / 2 || self.is_empty() {
            self.end_joined();
            self.parts.push_back(data);
        } else {
            self.joined.extend_from_slice(&data);
            if self.joined.len() >= HTTP2_BODY_PART_BYTES {
                self.end_joined();
            }
        }
    }

    fn end_joined(&mut self) {
        if !self.joined.is_empty() {
            self.parts.push_back(std::mem::take(&mut self.joined).freeze());
        }
    }

    /// Returns the next unread bytes, and gives their window back.
    fn read(&mut self) -> Option<Bytes> {
        if self.parts.is_empty() {
            self.end_joined();
        }
        let data = self.parts.pop_front()?;
        self.release(data.len());
        Some(data)
    }

    fn release(&mut self, bytes: usize) {
        if let Some(stream) = &mut self.stream {
            // It fails only for bytes that the library has released itself, after an error.
            drop(stream.flow_control().release_capacity(bytes));
        }
    }

    fn abandon(&mut self) {
        self.is_abandoned = true;
        while self.read().is_some() {}
    }
}

/// The connection's side of a body; without a state if the request has none.
#[derive(Debug)]
pub(super) struct Upload(Option<Arc<Mutex<State>>>);

impl Upload {
    /// Returns the connection's side and the handler's. `batch_of` is set if the client may send
    /// before it reads the response.
    pub(super) fn new(
        stream: RecvStream,
        headers: &HeaderMap,
        batch_of: Option<Arc<Http2Requests>>,
    ) -> (Self, Body) {
        if stream.is_end_stream() {
            return (Self(None), Body::empty());
        }
        let state = Arc::new(Mutex::new(State {
            stream: Some(stream),
            progress: if expects_continue(headers) {
                Progress::Expecting
            } else {
                Progress::Sending
            },
            parts: VecDeque::new(),
            joined: BytesMut::new(),
            is_abandoned: false,
            frames: 0,
            reader: None,
            responder: None,
        }));
        let length = headers.get(header::CONTENT_LENGTH);
        let unread = length.and_then(|length| length.to_str().ok()?.parse().ok());
        let reader = UploadReader { state: Arc::clone(&state), unread, batch_of };
        (Self(Some(state)), Body::new(reader))
    }

    /// Takes all frames that have arrived. The caller then polls what reads in its own task.
    pub(super) fn receive(&self, cx: &mut Context<'_>) {
        let Some(state) = &self.0 else { return };
        let mut state = state.lock();
        state.receive(cx);
        if state.progress == Progress::Expecting {
            state.responder = Some(cx.waker().clone());
        }
    }

    /// Returns `true`, once, when `100 Continue` is due: the handler has asked for the body, or has
    /// accepted the request and may still ask.
    pub(super) fn take_continue(&self, is_accepted: bool) -> bool {
        let Some(state) = &self.0 else { return false };
        let mut state = state.lock();
        let may_ask = is_accepted && !state.is_abandoned && state.progress == Progress::Expecting;
        let is_due = may_ask || state.progress == Progress::Wanted;
        if is_due {
            state.progress = Progress::Sending;
        }
        is_due
    }

    /// Returns whether the client is still sending a body that the handler has abandoned.
    pub(super) fn is_refused(&self) -> bool {
        self.0.as_ref().is_some_and(|state| {
            let state = state.lock();
            state.is_abandoned && state.progress == Progress::Sending
        })
    }

    /// Returns the number of frames so far; `None` if the body has ended.
    fn frames(&self) -> Option<u64> {
        let state = self.0.as_ref()?.lock();
        (!state.has_ended()).then_some(state.frames)
    }

    /// Drops the rest of the body as it arrives, until the client ends, pauses or takes too long.
    /// Also waits for a client that expected `100 Continue`: curl drops a response that arrives
    /// together with the reset of its stream.
    pub(super) async fn discard(&self) {
        let Some((state, _)) = self.0.as_ref().zip(self.frames()) else { return };
        state.lock().abandon();
        let all = async {
            while let Some(seen) = self.frames() {
                // The request is woken by each frame.
                let more = poll_fn(|_| {
                    if self.frames() == Some(seen) { Poll::Pending } else { Poll::Ready(()) }
                });
                if tokio::time::timeout(HTTP_BODY_STALL_MAX, more).await.is_err() {
                    return;
                }
            }
        };
        // Boxed, so that the timers add nothing to the memory of other requests.
        let _late = Box::pin(tokio::time::timeout(HTTP_DISCARD_MAX, all)).await;
    }
}

impl Drop for Upload {
    /// Leaves the handler what has arrived: a request goes on when its client leaves.
    fn drop(&mut self) {
        let Some(state) = &self.0 else { return };
        let mut state = state.lock();
        state.receive(&mut Context::from_waker(Waker::noop()));
        if !state.has_ended() {
            state.progress = Progress::CutOff;
        }
        state.stream = None;
        if let Some(reader) = state.reader.take() {
            reader.wake();
        }
    }
}

/// The handler's side of a body.
#[derive(Debug)]
struct UploadReader {
    state: Arc<Mutex<State>>,
    /// The bytes that are still to be read, if the client has announced the length.
    unread: Option<u64>,
    batch_of: Option<Arc<Http2Requests>>,
}

impl HttpBody for UploadReader {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let this = self.get_mut();
        let mut state = this.state.lock();
        if let Some(data) = state.read() {
            this.unread = this.unread.map(|unread| unread.saturating_sub(data.len() as u64));
            if let Some(requests) = &this.batch_of {
                requests.set_received();
            }
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        if state.is_abandoned || state.progress == Progress::CutOff {
            let error = io::Error::new(io::ErrorKind::UnexpectedEof, "the client reset the stream");
            return Poll::Ready(Some(Err(error)));
        }
        if state.progress == Progress::Complete {
            return Poll::Ready(None);
        }
        if state.progress == Progress::Expecting {
            state.progress = Progress::Wanted;
            if let Some(responder) = state.responder.take() {
                responder.wake();
            }
        }
        state.reader = Some(cx.waker().clone());
        Poll::Pending
    }

    fn is_end_stream(&self) -> bool {
        let state = self.state.lock();
        state.progress == Progress::Complete && state.is_empty() && !state.is_abandoned
    }

    fn size_hint(&self) -> SizeHint {
        self.unread.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

impl Drop for UploadReader {
    fn drop(&mut self) {
        self.state.lock().abandon();
    }
}
