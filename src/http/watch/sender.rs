//! Hands the bytes of a watch to its connection, in small frames, from a task of its own.
//!
//! Why it exists: a connection keeps what it has taken until its client reads, and does not poll the
//! body meanwhile. So it gets copies of small parts, and the task, which can stop at any time, holds
//! the events. Promises: frames are charged to the memory budget until they are sent. Once their
//! share is used up, a connection gets one short frame at a time.

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot, watch};

use super::limits::{WATCH_FRAME_BYTES, WATCH_FRAME_BYTES_MIN};
use tetrarch_service::{Place, Service, WatchMemory, WatchReservation, WatchShare};

/// The reason why a body was not sent completely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unsent {
    /// The client has left.
    Closed,
    /// The client reads too slowly, and other watches need the memory of its events.
    TooSlow,
}

/// The sending side of a body.
#[derive(Debug)]
pub(super) struct FrameSender {
    frames: mpsc::Sender<Bytes>,
    memory: WatchMemory,
    /// The number of frames that the connection has not sent yet.
    unsent: Arc<watch::Sender<usize>>,
}

struct Frame {
    bytes: Vec<u8>,
    unsent: Arc<watch::Sender<usize>>,
    _reserved: WatchReservation,
}

impl AsRef<[u8]> for Frame {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Frame {
    fn drop(&mut self) {
        self.unsent.send_modify(|frames| *frames -= 1);
    }
}

/// Returns the body that a task sends. If the task fails, the body breaks off.
pub(super) fn body_of<F>(
    service: &Service,
    permit: Place,
    send: impl FnOnce(FrameSender) -> F,
) -> Body
where
    F: Future<Output = Result<(), Unsent>> + Send + 'static,
{
    let (frames, mut received) = mpsc::channel(1);
    let (end, ended) = oneshot::channel();
    let memory = service.watch_memory().clone();
    let sending = send(FrameSender { frames, memory, unsent: Arc::default() });
    // The watch itself ends when the node stops, and tells its client.
    service.env().tasks.spawn_to_end("watch sender", async move {
        // Without a receiver the client has left.
        end.send(sending.await).unwrap_or_default();
    });
    Body::from_stream(async_stream::stream! {
        while let Some(frame) = received.recv().await {
            yield Ok(frame);
        }
        drop(permit);
        if let Err(unsent) = ended.await.unwrap_or(Err(Unsent::Closed)) {
            yield Err(std::io::Error::other(format!("the watch was cut off: {unsent:?}")));
        }
    })
}

impl FrameSender {
    /// Sends the parts one after the other. If the future is dropped, only some bytes are sent.
    pub(super) async fn send(&self, parts: &[&[u8]]) -> Result<(), Unsent> {
        let mut remaining: usize = parts.iter().map(|part| part.len()).sum();
        let (mut parts, mut part) = (parts.iter(), &[][..]);
        while remaining > 0 {
            let place = self.frames.reserve().await.map_err(|_closed| Unsent::Closed)?;
            let (length, reserved) = self.reserve(remaining).await?;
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
            self.unsent.send_modify(|frames| *frames += 1);
            let unsent = Arc::clone(&self.unsent);
            place.send(Bytes::from_owner(Frame { bytes, unsent, _reserved: reserved }));
        }
        Ok(())
    }

    /// Returns the length of the next frame, and its memory.
    async fn reserve(&self, remaining: usize) -> Result<(usize, WatchReservation), Unsent> {
        let length = remaining.min(WATCH_FRAME_BYTES);
        if let Some(reserved) = self.memory.try_reserve(WatchShare::Frames, length) {
            return Ok((length, reserved));
        }
        let mut unsent = self.unsent.subscribe();
        tokio::select! {
            biased;
            () = self.closed() => return Err(Unsent::Closed),
            _ = unsent.wait_for(|frames| *frames == 0) => {}
        }
        let length = remaining.min(WATCH_FRAME_BYTES_MIN);
        Ok((length, self.memory.charge(WatchShare::Frames, length)))
    }

    /// Completes when the client has left. Cancel-safe.
    pub(super) async fn closed(&self) {
        self.frames.closed().await;
    }
}
