//! Serves a connection whose client uses HTTP/2.
//!
//! ```text
//!   serve: a turn = poll the requests that are ready ---> poll h2: frames in and out, new requests
//!          nothing is ready ---> write all frames at once ---> wait
//! ```
//!
//! Why it exists: many requests share a connection, so that they also share packets, system calls
//! and wake-ups. All of them run in the task of the connection.
//!
//! Promises: the limits of HTTP/1.1 connections hold. An idle connection closes, in order: the client
//! learns which requests were not served. A client that does not read is cut off: if it reads
//! nothing at all the connection ends, if it does not read one response that request ends.
//! Only requests keep a connection busy, not control frames. When the node stops, requests in
//! progress are answered. A connection on which too many requests wait takes no new ones, and serves
//! those that it has for as long as they last. `grpc_rules` says what differs for gRPC.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use h2::server::{Builder, Connection, Handshake};
use tokio::task::coop::has_budget_remaining;
use tokio::time::{Instant as TokioInstant, Sleep};
use tokio_util::sync::CancellationToken;

use super::connection_limits::ConnectionLimits;
use super::frame_filter::FrameFilter;
use super::http2_socket::Http2Socket;
use super::pings::Pings;
use super::stream_set::{CONNECTION, StreamSet, TIMER};
use crate::connection::client_stream::ClientStream;
use crate::connection::connection_activity::http2::{Http2Requests, Http2Service};
use crate::connection::connection_activity::{BegunStream, ConnectionActivity, TrackedConnection};
use crate::limits::{
    GRPC_PAUSED_AFTER, HTTP_DRAIN_MAX, HTTP_HEAD_BYTES_MAX, HTTP2_CONNECTION_WINDOW_BYTES,
    HTTP2_GOODBYE_MAX, HTTP2_RESET_MEMORY, HTTP2_RESETS_PENDING_MAX, HTTP2_STREAM_ERRORS_MAX,
    HTTP2_STREAM_WINDOW_BYTES, HTTP2_STREAMS_MAX, HTTP2_UNREAD_BYTES_MAX,
};
use tetrarch_runtime::Instant;

/// The connection of the HTTP/2 library.
enum Protocol<S> {
    /// The first bytes of the client are not complete yet.
    Beginning(Box<Handshake<Http2Socket<S>>>),
    Open(Box<Connection<Http2Socket<S>, Bytes>>),
}

/// Turns after which other tasks run, however much there is to do.
const TURNS_MAX: usize = 64;

/// Serves a connection until it ends. `start` is its socket, and what was read from it.
pub(super) async fn serve<S: ClientStream>(
    start: BegunStream<S>,
    requests: Arc<Http2Requests>,
    closing: &CancellationToken,
    tracked: &TrackedConnection,
    limits: ConnectionLimits,
) {
    let activity = tracked.activity();
    activity.set_busy(false);
    let is_grpc = requests.grpc_rules().is_some();
    let unread_max = if is_grpc { GRPC_PAUSED_AFTER } else { limits.stall };
    let socket = Http2Socket::new(start, FrameFilter::new(is_grpc), Arc::clone(activity));
    let streams = StreamSet::new(Arc::clone(&requests));
    let connection = Builder::new()
        .max_concurrent_streams(HTTP2_STREAMS_MAX)
        .max_pending_accept_reset_streams(HTTP2_RESETS_PENDING_MAX)
        .max_concurrent_reset_streams(HTTP2_RESETS_PENDING_MAX)
        .reset_stream_duration(HTTP2_RESET_MEMORY)
        .max_local_error_reset_streams(Some(HTTP2_STREAM_ERRORS_MAX))
        // The library's own limit on unread short frames closes the connection. It holds only those of
        // one turn here: each request takes its frames and joins them.
        .data_frame_budget(usize::MAX)
        .max_header_list_size(u32::try_from(HTTP_HEAD_BYTES_MAX).unwrap_or(u32::MAX))
        .initial_window_size(HTTP2_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(HTTP2_CONNECTION_WINDOW_BYTES)
        .max_send_buffer_size(HTTP2_UNREAD_BYTES_MAX)
        .handshake(socket.clone());
    let must_close = async {
        tokio::select! {
            () = closing.cancelled() => {}
            () = tracked.must_close() => {}
        }
    };
    let mut driver = Driver {
        protocol: Protocol::Beginning(Box::new(connection)),
        service: Http2Service::new(Arc::clone(&requests)),
        requests,
        must_close: pin!(must_close),
        timer: pin!(tokio::time::sleep(limits.idle.min(unread_max))),
        streams,
        socket,
        activity,
        limits,
        pings: None,
        closing_since: None,
        is_full: false,
        was_used: false,
    };
    poll_fn(|cx| driver.poll(cx)).await;
}

/// A connection and its requests.
struct Driver<'a, M, S: ClientStream> {
    protocol: Protocol<S>,
    service: Http2Service,
    requests: Arc<Http2Requests>,
    /// Resolves when the connection must close.
    must_close: Pin<&'a mut M>,
    /// Runs at least as often as the shortest limit, so it never misses one.
    timer: Pin<&'a mut Sleep>,
    streams: StreamSet,
    socket: Http2Socket<S>,
    activity: &'a ConnectionActivity,
    limits: ConnectionLimits,
    pings: Option<Pings>,
    /// Since when the connection takes no new requests.
    closing_since: Option<Instant>,
    /// Whether the client was told to use another connection, because too many requests wait.
    is_full: bool,
    /// Whether requests began since `activity` was told.
    was_used: bool,
}

impl<M: Future<Output = ()>, S: ClientStream> Driver<'_, M, S> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.streams.begin(cx);
        // The last poll may have ended without writing.
        if self.send().is_ready() {
            return Poll::Ready(());
        }
        for turn in 1.. {
            let (connection_is_ready, timer_is_ready) = self.streams.turn();
            if connection_is_ready && self.poll_connection().is_ready() {
                return Poll::Ready(());
            }
            if timer_is_ready && self.poll_timer().is_ready() {
                return Poll::Ready(());
            }
            self.check_waits();
            if turn == TURNS_MAX || !has_budget_remaining() {
                // Other tasks get their turn.
                self.report();
                cx.waker().wake_by_ref();
                break;
            }
            if self.streams.is_ready() {
                continue;
            }
            if self.send().is_ready() {
                return Poll::Ready(());
            }
            self.report();
            if self.streams.rest() {
                break;
            }
        }
        Poll::Pending
    }

    /// Polls h2: it reads frames, begins requests, and hands frames to the socket. Ready when
    /// the connection has ended.
    fn poll_connection(&mut self) -> Poll<()> {
        self.socket.begin_turn();
        let ended = self.accept();
        if self.was_used && self.limits.has_one_request {
            self.close();
        }
        ended.map(|ended| {
            if let Err(error) = ended {
                // Clients that disconnect or violate the protocol are not the node's fault.
                tracing::debug!(%error, "HTTP/2 connection ended early");
            }
        })
    }

    /// Adds the requests that have arrived. Ready when the connection has ended.
    fn accept(&mut self) -> Poll<Result<(), h2::Error>> {
        let waker = self.streams.waker(CONNECTION).clone();
        let mut cx = Context::from_waker(&waker);
        loop {
            match &mut self.protocol {
                Protocol::Beginning(handshake) => {
                    let mut connection = ready!(Pin::new(&mut **handshake).poll(&mut cx))?;
                    if self.closing_since.is_some() {
                        connection.graceful_shutdown();
                    }
                    let pings = self.requests.grpc_rules().and_then(|_| connection.ping_pong());
                    self.pings = pings.map(|pings| Pings::new(pings, self.activity.now()));
                    self.protocol = Protocol::Open(Box::new(connection));
                }
                Protocol::Open(connection) => {
                    let Some((request, respond)) = ready!(connection.poll_accept(&mut cx)?) else {
                        return Poll::Ready(Ok(()));
                    };
                    self.streams.add(Box::pin(self.service.begin(request, respond)));
                    self.was_used = true;
                }
            }
        }
    }

    /// Writes the collected frames. Ready when the connection is broken.
    fn send(&self) -> Poll<()> {
        let mut cx = Context::from_waker(self.streams.waker(CONNECTION));
        match self.socket.send(&mut cx) {
            Poll::Ready(Err(error)) => {
                tracing::debug!(%error, "HTTP/2 connection ended early");
                Poll::Ready(())
            }
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
        }
    }

    /// Records whether the connection is idle, and since when.
    fn report(&mut self) {
        let is_busy = !self.streams.is_empty();
        if self.was_used || is_busy == self.activity.idle_from().is_some() {
            self.activity.set_busy(is_busy);
            self.was_used = false;
        }
    }

    /// Checks the limits of time when one may have passed. Ready when the connection must end.
    fn poll_timer(&mut self) -> Poll<()> {
        let waker = self.streams.waker(TIMER).clone();
        let mut cx = Context::from_waker(&waker);
        if self.closing_since.is_none() && self.must_close.as_mut().poll(&mut cx).is_ready() {
            self.close();
        }
        while self.timer.as_mut().poll(&mut cx).is_ready() {
            let Some(next) = self.check() else { return Poll::Ready(()) };
            self.timer.as_mut().reset(TokioInstant::now() + next);
        }
        Poll::Pending
    }

    /// Sends the client to another connection if too many requests wait. A refusal would not do that: a
    /// pool of connections opens another one only when all streams are taken, or after a `GOAWAY`.
    fn check_waits(&mut self) {
        if !self.is_full
            && self.requests.has_too_many_waits()
            && let Protocol::Open(connection) = &mut self.protocol
        {
            self.is_full = true;
            connection.graceful_shutdown();
            self.streams.set(CONNECTION);
        }
    }

    /// Announces to the client that the connection closes.
    fn close(&mut self) {
        if self.closing_since.is_none() {
            self.closing_since = Some(self.activity.now());
            self.socket.forget_received();
            if let Protocol::Open(connection) = &mut self.protocol {
                connection.graceful_shutdown();
            }
            self.streams.set(CONNECTION);
            self.timer.as_mut().reset(TokioInstant::now());
            self.streams.set(TIMER);
        }
    }

    /// Ends what is late. Returns when to check again; `None` if the connection must end.
    fn check(&mut self) -> Option<Duration> {
        let now = self.activity.now();
        let left = |since: Instant, max: Duration| {
            let left = (since + max).since(now);
            (!left.is_zero()).then_some(left)
        };
        let (unread, lacks_capacity) = self.streams.drop_unread(self.limits.stall);
        let mut next = unread.min(self.limits.idle);
        if let Some(stalled) = self.activity.stalled_since() {
            // The frame that is stuck before a full socket holds the memory of its response even after a reset.
            let max = if lacks_capacity { GRPC_PAUSED_AFTER / 2 } else { self.limits.stall };
            next = next.min(left(stalled, max)?);
        }
        if let Some(pings) = &mut self.pings {
            next = next.min(pings.check(now)?);
        }
        self.report();
        let idle = self.activity.idle_from();
        if idle.is_some() {
            self.socket.shrink();
        }
        match (self.closing_since, idle) {
            (None, None) => {}
            (None, Some(idle)) => match left(idle, self.limits.idle) {
                Some(left) => next = next.min(left),
                None => {
                    self.close();
                    next = next.min(HTTP2_GOODBYE_MAX);
                }
            },
            (Some(closing), idle) => {
                next = next.min(left(closing, HTTP_DRAIN_MAX)?).min(HTTP2_GOODBYE_MAX);
                // The client may still be reading the end of the last response. If it has confirmed
                // that the connection closes, the connection ends as soon as everything is read.
                let is_confirmed = self.socket.has_received();
                let max = if is_confirmed { self.limits.idle } else { HTTP2_GOODBYE_MAX };
                if !self.socket.take_has_sent()
                    && let Some(idle) = idle
                {
                    next = next.min(left(idle.max(closing), max)?);
                }
            }
        }
        // Two clocks need not agree on the last bit.
        Some(next.max(Duration::from_millis(1)))
    }
}
