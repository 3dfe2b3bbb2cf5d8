//! Tracks what each connection is doing, so that idle connections can be closed first.
//!
//! Why it exists: hyper has one timer for idle connections and slow heads, and none for clients
//! that do not read their responses. This module observes the bytes themselves.
//! Promises: a few atomic operations per read and write; a lock only when a connection begins, ends
//! or is closed. A client that closes its sending side after a whole request gets its response;
//! then the connection ends. The first bytes of a connection choose the protocol, see `protocol`;
//! what differs for HTTP/2 is in `http2`.

mod header_index;
mod host;
pub(crate) mod http2;
mod http2_response;
mod http2_upload;
mod long_heads;
mod protocol;
mod request;
mod tracker;
mod transfer_coding;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::ConnectInfo;
use axum::http::{Request, Response};
use futures_util::task::AtomicWaker;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::client_stream::{ClientStream, write_parts};
use super::dispatch::HttpService;
use crate::limits::HTTP_FIRST_REQUEST_MIN;
use crate::request::client_certificate::ClientIdentity;
use crate::request::error::HttpError;
use crate::request::{audit, trace};
use long_heads::HeadLength;
use protocol::FirstBytes;
use tetrarch_peer::PEER_PATH;
use tetrarch_runtime::{Clock, Instant};

pub(crate) use protocol::{BegunStream, Http2Start};
pub(crate) use tracker::{ConnectionTracker, TrackedConnection};

/// The phase of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// No request is in progress.
    Idle = 0,
    /// The head of a request is arriving.
    Head = 1,
    /// A request is served, and is answered even if its client closes its sending side.
    Answering = 2,
    /// A request is served that ends when its client closes its sending side.
    Bound = 3,
}

/// The bits of the phase word that hold the phase; the others hold its start time.
const PHASE: u64 = 3;

impl Phase {
    fn of(word: u64) -> Self {
        match word & PHASE {
            0 => Self::Idle,
            1 => Self::Head,
            2 => Self::Answering,
            _ => Self::Bound,
        }
    }

    /// Returns whether a request is being served.
    fn is_busy(self) -> bool {
        matches!(self, Self::Answering | Self::Bound)
    }
}

/// The activity of one connection, and since when.
#[derive(Debug)]
pub(crate) struct ConnectionActivity {
    clock: Arc<dyn Clock>,
    /// The phase word: the start time shifted left by two bits, and the phase.
    phase: AtomicU64,
    /// Whether the node has looked for a request since the connection began. Before that, nobody can
    /// say that the client is idle.
    has_looked: AtomicBool,
    /// When the connection began.
    began: Instant,
    /// Whether a request has arrived.
    is_used: AtomicBool,
    /// Since when the client neither reads nor sends; 0 while it reads.
    stalled: AtomicU64,
    /// Whether the client has closed its sending side.
    ended: AtomicBool,
    /// The task that reads from the connection. It gets that end only when no response is due.
    reader: AtomicWaker,
    /// The task that waits for more of the request's body.
    receiver: AtomicWaker,
    /// The number of parts of request bodies that handlers have read, without the last of each.
    body_frames: AtomicU64,
    /// Whether the client may still be sending when the connection ends.
    must_linger: AtomicBool,
}

impl ConnectionActivity {
    fn new(clock: Arc<dyn Clock>) -> Self {
        let this = Self {
            began: clock.now(),
            clock,
            phase: AtomicU64::new(0),
            has_looked: AtomicBool::new(false),
            is_used: AtomicBool::new(false),
            stalled: AtomicU64::new(0),
            ended: AtomicBool::new(false),
            reader: AtomicWaker::new(),
            receiver: AtomicWaker::new(),
            body_frames: AtomicU64::new(0),
            must_linger: AtomicBool::new(false),
        };
        this.set_phase(Phase::Idle);
        this
    }

    /// Begins a phase, and returns its phase word.
    fn set_phase(&self, phase: Phase) -> u64 {
        let word = (self.clock.now().0 << 2) | phase as u64;
        self.phase.store(word, Ordering::Relaxed);
        if phase.is_busy() {
            self.is_used.store(true, Ordering::Relaxed);
        }
        word
    }

    /// Returns whether the first request may be on its way: a client that has little processor time sends
    /// it some time after it has connected.
    fn is_new(&self) -> bool {
        let has_looked = self.has_looked.load(Ordering::Relaxed);
        let is_used = self.is_used.load(Ordering::Relaxed);
        !has_looked || !is_used && self.clock.now().since(self.began) < HTTP_FIRST_REQUEST_MIN
    }

    fn phase(&self) -> Phase {
        Phase::of(self.phase.load(Ordering::Relaxed))
    }

    /// Changes the phase, if the request that began with this phase word is still being served.
    fn change(&self, begun: u64, from: Phase, to: Phase) {
        let word = |phase: Phase| (begun & !PHASE) | phase as u64;
        let (from, to) = (word(from), word(to));
        // If the exchange fails, another phase has begun, and nothing has to change.
        let _known = self.phase.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Records whether the node has looked for a request: until then, one may have arrived already.
    pub(crate) fn set_looked(&self, has_looked: bool) {
        self.has_looked.store(has_looked, Ordering::Relaxed);
    }

    fn read_some(&self) {
        if self.phase() == Phase::Idle {
            self.set_phase(Phase::Head);
        }
        // A client that sends before it reads is not stalled.
        if self.stalled.load(Ordering::Relaxed) != 0 {
            self.stalled.store(self.clock.now().0.max(1), Ordering::Relaxed);
        }
    }

    pub(crate) fn record_write(&self, some: bool) {
        if some {
            self.stalled.store(0, Ordering::Relaxed);
        } else if self.stalled.load(Ordering::Relaxed) == 0 {
            self.stalled.store(self.clock.now().0.max(1), Ordering::Relaxed);
        }
    }

    /// Returns whether the client is still to get a response or a part of one.
    fn has_pending_response(&self) -> bool {
        match self.phase() {
            Phase::Answering => true,
            Phase::Bound => false,
            Phase::Idle | Phase::Head => self.stalled.load(Ordering::Relaxed) != 0,
        }
    }

    /// Returns whether the last response may have preceded the end of its request.
    pub(crate) fn must_linger(&self) -> bool {
        self.must_linger.load(Ordering::Relaxed)
    }

    fn end(&self) {
        self.ended.store(true, Ordering::Release);
        self.receiver.wake();
    }

    fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Returns how long the client may still take for an overdue head or read; `None` if nothing is
    /// due.
    pub(crate) fn time_left(&self, head: Duration, stall: Duration) -> Option<Duration> {
        let phase = self.phase.load(Ordering::Relaxed);
        let stalled = self.stalled.load(Ordering::Relaxed);
        let remaining = |since: u64, max: Duration| (Instant(since) + max).since(self.clock.now());
        match (Phase::of(phase), stalled) {
            (Phase::Head, _) => Some(remaining(phase >> 2, head)),
            (_, 0) => None,
            (_, since) => Some(remaining(since, stall)),
        }
    }

    /// Returns since when no request is in progress; `None` while one is, or may have arrived.
    fn idle_since(&self) -> Option<u64> {
        if !self.has_looked.load(Ordering::Relaxed) {
            return None;
        }
        let phase = self.phase.load(Ordering::Relaxed);
        (!Phase::of(phase).is_busy()).then_some(phase >> 2)
    }
}

/// A stream that records when bytes are read and written, and gives itself up to HTTP/2 if its
/// client begins with that.
#[derive(Debug)]
pub(crate) struct ActivityStream<S> {
    /// `None` once HTTP/2 has it.
    stream: Option<S>,
    activity: Arc<ConnectionActivity>,
    first_bytes: FirstBytes,
    head_length: HeadLength,
    http2: Http2Start<S>,
}

impl<S: ClientStream> ActivityStream<S> {
    pub(crate) fn new(stream: S, tracked: &TrackedConnection, http2: Http2Start<S>) -> Self {
        Self {
            stream: Some(stream),
            activity: Arc::clone(tracked.activity()),
            first_bytes: FirstBytes::default(),
            head_length: HeadLength::of(tracked),
            http2,
        }
    }

    /// Returns the stream, unless HTTP/2 has it.
    pub(crate) fn into_stream(self) -> Option<S> {
        self.stream
    }

    fn record_write<T>(&self, poll: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if !S::RECORDS_WRITES {
            self.activity.record_write(poll.is_ready());
        }
        if self.activity.has_ended() {
            self.activity.reader.wake();
        }
        poll
    }

    /// Reports the end of what the client sends, but not before the response is sent: hyper would
    /// drop the request in progress.
    fn end(&self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        self.activity.reader.register(cx.waker());
        if self.activity.has_pending_response() { Poll::Pending } else { Poll::Ready(Ok(())) }
    }

    fn stream(&mut self) -> io::Result<Pin<&mut S>> {
        self.stream.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl<S: ClientStream> AsyncRead for ActivityStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.activity.has_ended() {
            return self.end(cx);
        }
        let this = &mut *self;
        this.head_length.before_read(&this.activity);
        let before = buffer.filled().len();
        let poll = self.stream()?.poll_read(cx, buffer);
        self.activity.set_looked(true);
        let read = buffer.filled().get(before..).unwrap_or_default();
        if !read.is_empty() {
            self.activity.read_some();
            let this = &mut *self;
            this.head_length.add(&this.activity, read.len());
            self.stream.iter().for_each(|stream| stream.prepare_for_peer(read));
            if let Some(begin) = self.first_bytes.http2(read) {
                let stream = self.stream.take();
                self.http2.begin(stream, begin);
                buffer.set_filled(before);
                return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
            }
        } else if matches!(poll, Poll::Ready(Ok(()))) && buffer.remaining() > 0 {
            self.activity.end();
            return self.end(cx);
        }
        poll
    }
}

impl<S: ClientStream> AsyncWrite for ActivityStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let poll = self.stream()?.poll_write(cx, bytes);
        self.record_write(poll)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = write_parts(self.stream()?, cx, parts);
        self.record_write(poll)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.as_ref().is_some_and(AsyncWrite::is_write_vectored)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = self.stream()?.poll_flush(cx);
        // Only now the last bytes of a response may have left.
        if S::RECORDS_WRITES { self.record_write(poll) } else { poll }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_shutdown(cx)
    }
}

/// The HTTP service of one connection; it records when a request begins and when its response ends.
#[derive(Clone, Debug)]
pub(crate) struct ActivityService {
    service: HttpService,
    from: SocketAddr,
    identity: Option<ClientIdentity>,
    activity: Arc<ConnectionActivity>,
}

impl ActivityService {
    pub(crate) fn new(
        service: HttpService,
        from: SocketAddr,
        identity: Option<ClientIdentity>,
        activity: Arc<ConnectionActivity>,
    ) -> Self {
        Self { service, from, identity, activity }
    }
}

impl hyper::service::Service<Request<Incoming>> for ActivityService {
    type Response = Response<ActivityBody>;
    type Error = std::convert::Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let (mut request, body_end) = request::begun(request, &self.service, &self.activity);
        if let Some(identity) = &self.identity {
            identity.insert(request.extensions_mut());
        }
        if trace::is_on() || audit::is_on() {
            request.extensions_mut().insert(trace::RequestOrigin(self.from));
        }
        if request.uri().path() == PEER_PATH {
            request.extensions_mut().insert(ConnectInfo(self.from));
        }
        let (service, activity) = (self.service.current().clone(), Arc::clone(&self.activity));
        Box::pin(async move {
            let invalid_host = host::fault(&request).map(HttpError::invalid);
            let refusal = invalid_host.or_else(|| transfer_coding::refusal(request.headers()));
            let mut response = match refusal.map(Box::new) {
                None => service.handle(request).await,
                Some(refusal) => Box::pin(service.refuse(request, refusal)).await,
            };
            if let Some(body_end) = body_end {
                body_end.precede(&mut response, &activity).await;
            }
            Ok(response.map(|body| ActivityBody { body, activity }))
        })
    }
}

/// The body of a response. When it is dropped, the connection is idle.
#[derive(Debug)]
pub(crate) struct ActivityBody {
    body: Body,
    activity: Arc<ConnectionActivity>,
}

impl Drop for ActivityBody {
    fn drop(&mut self) {
        self.activity.set_phase(Phase::Idle);
        self.activity.reader.wake();
    }
}

impl HttpBody for ActivityBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
