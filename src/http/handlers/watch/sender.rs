//! Hands the bytes of a watch to its connection, in small frames, from a task of its own.
//!
//! Why it exists: a connection keeps what it has taken until its client reads, and does not poll the
//! body meanwhile. So it gets copies of small parts, and the task, which can stop at any time, holds
//! the events. Promises: a frame grows until the connection takes it, so events that are ready together
//! share one write to the socket. Frames are charged to the memory budget until they are sent. Once their
//! share is used up, a connection gets one short frame at a time.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use super::limits::{WATCH_FRAME_BYTES, WATCH_FRAME_BYTES_MIN, WATCH_FRAME_GROWTH};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_service::{Service, UserPermit, WatchMemory, WatchReservation, WatchShare};

/// The client reads too slowly, and other watches need the memory of its events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TooSlow;

/// The sending side of a body.
#[derive(Debug)]
pub(super) struct FrameSender {
    outbox: Arc<Outbox>,
    memory: WatchMemory,
}

/// What the task shares with the connection.
#[derive(Debug, Default)]
struct Outbox {
    state: Mutex<OutboxState>,
    connection: AtomicWaker,
    /// Notified when a frame was taken or sent.
    progress: Notify,
}

#[derive(Debug, Default)]
struct OutboxState {
    /// The frame that the connection takes next, and the memory of its capacity.
    next: Option<(Vec<u8>, WatchReservation)>,
    /// The number of frames that the connection has taken and not sent yet.
    unsent: usize,
    /// Whether the body is complete, once the task has ended.
    is_complete: Option<bool>,
}

/// A frame that the connection has taken.
struct Frame {
    bytes: Vec<u8>,
    outbox: Arc<Outbox>,
    _reserved: WatchReservation,
}

impl AsRef<[u8]> for Frame {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Frame {
    fn drop(&mut self) {
        self.outbox.state.lock().unsent -= 1;
        self.outbox.progress.notify_one();
    }
}

/// Ends the body when it is dropped, which a panic of the task does too.
struct BodyEnd {
    outbox: Arc<Outbox>,
    is_complete: bool,
}

impl Drop for BodyEnd {
    fn drop(&mut self) {
        self.outbox.state.lock().is_complete = Some(self.is_complete);
        self.outbox.connection.wake();
    }
}

struct WatchBody {
    outbox: Arc<Outbox>,
    permit: Option<UserPermit>,
    _task: AbortOnDropHandle<()>,
}

impl HttpBody for WatchBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<hyper::body::Frame<Bytes>>>> {
        let Self { outbox, permit, .. } = self.get_mut();
        let mut state = outbox.state.lock();
        if let Some((bytes, reserved)) = state.next.take() {
            state.unsent += 1;
            drop(state);
            outbox.progress.notify_one();
            let frame = Frame { bytes, outbox: Arc::clone(outbox), _reserved: reserved };
            return Poll::Ready(Some(Ok(hyper::body::Frame::data(Bytes::from_owner(frame)))));
        }
        let Some(is_complete) = state.is_complete else {
            outbox.connection.register(cx.waker());
            return Poll::Pending;
        };
        let breaks_off = permit.take().is_some() && !is_complete;
        Poll::Ready(breaks_off.then(|| Err(io::Error::other("the watch was cut off"))))
    }
}

/// Returns the body that a task sends. If the task fails, the body breaks off. Dropping the body ends the task.
pub(super) fn body_of<F>(
    service: &Service,
    permit: UserPermit,
    send: impl FnOnce(FrameSender) -> F,
) -> Body
where
    F: Future<Output = Result<(), TooSlow>> + Send + 'static,
{
    let (outbox, memory) = (Arc::<Outbox>::default(), service.watch_memory().clone());
    let sending = send(FrameSender { outbox: Arc::clone(&outbox), memory });
    let mut end = BodyEnd { outbox: Arc::clone(&outbox), is_complete: false };
    // The watch itself ends when the node stops, and tells its client.
    let task = service.env().tasks.spawn_to_end("watch sender", async move {
        end.is_complete = sending.await.is_ok();
        drop(end);
    });
    Body::new(WatchBody { outbox, permit: Some(permit), _task: AbortOnDropHandle::new(task) })
}

impl FrameSender {
    /// Adds all parts to the next frame, if it has room for them. Returns whether it did.
    pub(super) fn try_send(&self, parts: &[&[u8]]) -> bool {
        let mut state = self.outbox.state.lock();
        let (used, capacity) =
            state.next.as_ref().map_or((0, 0), |(bytes, _)| (bytes.len(), bytes.capacity()));
        let needed = used + parts.iter().map(|part| part.len()).sum::<usize>();
        if needed > WATCH_FRAME_BYTES {
            return false;
        }
        if needed > capacity {
            let capacity = (capacity * WATCH_FRAME_GROWTH).clamp(needed, WATCH_FRAME_BYTES);
            let Some(reserved) = self.memory.try_reserve(WatchShare::Frames, capacity) else {
                return false;
            };
            let mut bytes = state.next.take().map(|(bytes, _)| bytes).unwrap_or_default();
            bytes.reserve_exact(capacity - used);
            state.next = Some((bytes, reserved));
        }
        if let Some((bytes, _)) = &mut state.next {
            if planted::active(Bug::WatchFrameOverwritten) {
                bytes.clear();
            }
            parts.iter().for_each(|part| bytes.extend_from_slice(part));
        }
        drop(state);
        self.outbox.connection.wake();
        true
    }

    /// Sends the parts one after the other. If the future is dropped, only some bytes are sent.
    pub(super) async fn send(&self, parts: &[&[u8]]) {
        let mut remaining: usize = parts.iter().map(|part| part.len()).sum();
        let (mut parts, mut part) = (parts.iter(), &[][..]);
        while remaining > 0 {
            self.wait_until(|state| state.next.is_none()).await;
            let (length, reserved) = self.reserve(remaining).await;
            let mut bytes = Vec::with_capacity(length);
            while bytes.len() < length {
                if part.is_empty() {
                    part = parts.next().expect("the parts have the remaining bytes");
                }
                let (taken, rest) = part.split_at(part.len().min(length - bytes.len()));
                bytes.extend_from_slice(taken);
                part = rest;
            }
            remaining -= length;
            self.outbox.state.lock().next = Some((bytes, reserved));
            self.outbox.connection.wake();
        }
    }

    /// Returns the length of the next frame, and its memory.
    async fn reserve(&self, remaining: usize) -> (usize, WatchReservation) {
        let length = remaining.min(WATCH_FRAME_BYTES);
        if let Some(reserved) = self.memory.try_reserve(WatchShare::Frames, length) {
            return (length, reserved);
        }
        self.wait_until(|state| state.unsent == 0).await;
        let length = remaining.min(WATCH_FRAME_BYTES_MIN);
        (length, self.memory.charge(WatchShare::Frames, length))
    }

    async fn wait_until(&self, condition: fn(&OutboxState) -> bool) {
        while !condition(&self.outbox.state.lock()) {
            self.outbox.progress.notified().await;
        }
    }
}
