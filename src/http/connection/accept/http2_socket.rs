//! The socket of an HTTP/2 connection.
//!
//! Why it exists: the HTTP/2 library writes each longer frame by itself, and flushes after it. Here
//! frames are collected, and the task of the connection writes them together.
//!
//! Promises: holds at most about [`HTTP2_WRITE_BYTES`], and reports when the client does not read.
//! Reads at most about [`HTTP2_READ_BYTES`] in a turn, so that the requests take their frames before
//! the library holds many.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::frame_filter::FrameFilter;
use crate::connection::client_stream::ClientStream;
use crate::connection::connection_activity::{BegunStream, ConnectionActivity};
use crate::limits::{HTTP2_READ_BYTES, HTTP2_WRITE_BYTES};

/// The socket, for the HTTP/2 library and for the task of the connection, which flushes it.
#[derive(Debug)]
pub(super) struct Http2Socket<S>(Arc<Mutex<State<S>>>);

impl<S> Clone for Http2Socket<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

#[derive(Debug)]
struct State<S> {
    stream: S,
    /// Bytes that were read before the protocol was known, or of which the filter needs to see more.
    held: Vec<u8>,
    /// How many of them have passed the filter.
    passed: usize,
    /// Bytes that were read in this turn.
    read: usize,
    filter: FrameFilter,
    unsent: Vec<u8>,
    /// How many of the unsent bytes are sent.
    sent: usize,
    /// Whether anything was sent since the last call of [`Http2Socket::take_has_sent`].
    has_sent: bool,
    /// Whether the client has sent anything since the last call of
    /// [`Http2Socket::forget_received`].
    has_received: bool,
    activity: Arc<ConnectionActivity>,
}

impl<S: ClientStream> Http2Socket<S> {
    pub(super) fn new(
        (stream, mut held): BegunStream<S>,
        mut filter: FrameFilter,
        activity: Arc<ConnectionActivity>,
    ) -> Self {
        let state = State {
            stream,
            passed: filter.pass(&mut held),
            held,
            read: 0,
            filter,
            unsent: Vec::new(),
            sent: 0,
            has_sent: false,
            has_received: false,
            activity,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Begins a turn: the library may read again.
    pub(super) fn begin_turn(&self) {
        self.0.lock().read = 0;
    }

    /// Writes what has been collected.
    pub(super) fn send(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.lock().send(cx)
    }

    /// Returns whether anything was sent since the last call.
    pub(super) fn take_has_sent(&self) -> bool {
        std::mem::take(&mut self.0.lock().has_sent)
    }

    /// Returns whether the client has sent anything since the last call of
    /// [`Self::forget_received`].
    pub(super) fn has_received(&self) -> bool {
        self.0.lock().has_received
    }

    pub(super) fn forget_received(&self) {
        self.0.lock().has_received = false;
    }

    /// Frees the memory for collected frames; it is allocated again when needed.
    pub(super) fn shrink(&self) {
        let mut state = self.0.lock();
        if state.unsent.is_empty() {
            state.unsent = Vec::new();
        }
    }
}

impl<S: ClientStream> State<S> {
    /// Reads through the filter. Only the bytes around a split frame are copied.
    fn receive(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        while self.passed == 0 {
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
            let read = buffer.filled_mut().split_at_mut(before).1;
            if read.is_empty() {
                return Poll::Ready(Ok(()));
            }
            self.has_received = true;
            let in_place = if self.held.is_empty() { self.filter.pass(read) } else { 0 };
            self.held.extend_from_slice(read.split_at(in_place).1);
            buffer.set_filled(before + in_place);
            if in_place > 0 {
                return Poll::Ready(Ok(()));
            }
            self.passed = self.filter.pass(&mut self.held);
        }
        let count = self.passed.min(buffer.remaining());
        self.passed -= count;
        let rest = self.held.split_off(count);
        buffer.put_slice(&std::mem::replace(&mut self.held, rest));
        Poll::Ready(Ok(()))
    }

    fn send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(unsent) = self.unsent.get(self.sent..).filter(|unsent| !unsent.is_empty()) {
            let written = Pin::new(&mut self.stream).poll_write(cx, unsent);
            if !S::RECORDS_WRITES {
                self.activity.record_write(written.is_ready());
            }
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => {
                    self.sent += count;
                    self.has_sent = true;
                }
            }
        }
        self.unsent.clear();
        self.sent = 0;
        if S::RECORDS_WRITES {
            Pin::new(&mut self.stream).poll_flush(cx)
        } else {
            Poll::Ready(Ok(()))
        }
    }

    /// Collects bytes; first sends those that are there, if they are many.
    fn write(
        &mut self,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.unsent.len() >= HTTP2_WRITE_BYTES {
            ready!(self.send(cx))?;
        }
        let before = self.unsent.len();
        for part in parts {
            self.unsent.extend_from_slice(part);
        }
        Poll::Ready(Ok(self.unsent.len() - before))
    }
}

impl<S: ClientStream> AsyncRead for Http2Socket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        if state.read >= HTTP2_READ_BYTES {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(state.receive(cx, buffer))?;
        state.read += buffer.filled().len() - before;
        Poll::Ready(Ok(()))
    }
}

impl<S: ClientStream> AsyncWrite for Http2Socket<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().write(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().write(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Does nothing: the task of the connection calls [`Http2Socket::send`] before it waits.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        ready!(state.send(cx))?;
        Pin::new(&mut state.stream).poll_shutdown(cx)
    }
}
