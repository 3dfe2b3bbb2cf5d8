//! Decides what happens to a request when its client closes its sending side, and to a body that
//! has not been read to its end when the response is ready.
//!
//! Why it exists: some clients close their sending side after a request (`nc -N`, some proxies) and
//! wait for the response. A client that has disconnected looks the same. So a request that arrived
//! whole is answered in both cases. A request that waits for something (a lock, a change) ends,
//! because it must not hold a permit for a client that has disconnected. A request with an
//! incomplete body ends too.
//!
//! Promises: a response that precedes the end of an abandoned body says `Connection: close`, and the
//! connection lingers, so that the client can finish sending and read the response.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, HeaderValue, Method, Request, Response, header};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use super::http2::wait_permit;
use super::{ConnectionActivity, HttpService, Phase};
use crate::connection::grpc_rules::CallKind;
use crate::limits::{HTTP_BODY_STALL_MAX, HTTP_DISCARD_FIRST, HTTP_READ_FIRST_BYTES};
use crate::request::context::{LongWait, MayWait, NeedsReader};
use crate::request::error::HttpError;
use tetrarch_runtime::Clock;
use tetrarch_service::ErrorCode;

/// The request that a connection is serving.
#[derive(Clone, Debug)]
struct Current {
    activity: Arc<ConnectionActivity>,
    /// The phase word with which the request began, which identifies it.
    begun: u64,
}

impl Current {
    /// Makes the request end when its client closes its sending side, or at once if it already has.
    fn ends_with_client(&self) {
        self.activity.change(self.begun, Phase::Answering, Phase::Bound);
        self.activity.reader.wake();
    }
}

/// A request that may wait for long.
#[derive(Debug)]
pub(super) struct WaitingRequest {
    current: Current,
    /// The permits of an HTTP/2 connection for requests that wait.
    permits: Option<Arc<Semaphore>>,
}

impl LongWait for WaitingRequest {
    fn waits(&self) -> Result<Option<OwnedSemaphorePermit>, HttpError> {
        let permit = self.permits.as_ref().map(|all| wait_permit(all, ErrorCode::Overloaded));
        let permit = permit.transpose()?;
        self.current.ends_with_client();
        Ok(permit)
    }
}

impl WaitingRequest {
    /// Creates the handle of an HTTP/2 request, and what tells whether the request waits.
    pub(super) fn of_stream(
        clock: Arc<dyn Clock>,
        permits: Arc<Semaphore>,
    ) -> (MayWait, Arc<ConnectionActivity>) {
        let activity = Arc::new(ConnectionActivity::new(clock));
        let begun = activity.set_phase(Phase::Answering);
        let current = Current { activity: Arc::clone(&activity), begun };
        (Arc::new(Self { current, permits: Some(permits) }), activity)
    }
}

/// What a request may wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Waits {
    /// Only for its own result.
    No,
    /// For a lock. The handler says when it begins to wait.
    ForLock,
    /// For changes, until its client disconnects.
    ForChanges,
}

impl Waits {
    pub(super) fn of<B>(request: &Request<B>, service: &HttpService) -> Self {
        match call_kind(request, service) {
            Some(CallKind::Stream) => return Self::ForChanges,
            Some(CallKind::Read | CallKind::Write) => return Self::No,
            None => {}
        }
        let (method, resource) = (request.method(), resource(request));
        if *method == Method::GET && resource == "watch" {
            Self::ForChanges
        } else if *method == Method::POST && (resource == "lock" || resource.starts_with("locks/"))
        {
            Self::ForLock
        } else {
            Self::No
        }
    }
}

/// Returns the kind of a call at a listener for gRPC; `None` at a native one.
pub(super) fn call_kind<B>(request: &Request<B>, service: &HttpService) -> Option<CallKind> {
    service.grpc_rules().map(|rules| (rules.kind_of)(request.uri().path()))
}

/// Returns what the path of a request names within its namespace.
pub(super) fn resource<B>(request: &Request<B>) -> &str {
    let rest = request.uri().path().strip_prefix("/v1/ns/").and_then(|path| path.split_once('/'));
    rest.map_or("", |(_, resource)| resource)
}

/// Returns whether the client sends the body only after `100 Continue`.
pub(super) fn expects_continue(headers: &HeaderMap) -> bool {
    let expected = headers.get(header::EXPECT);
    expected.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
}

/// Records the beginning of a request. Returns what tells the end of its body, if it has one.
pub(super) fn begun(
    mut request: Request<Incoming>,
    service: &HttpService,
    activity: &Arc<ConnectionActivity>,
) -> (Request<Body>, Option<BodyEnd>) {
    let waits = Waits::of(&request, service);
    let is_watch = waits == Waits::ForChanges;
    let begun = activity.set_phase(if is_watch { Phase::Bound } else { Phase::Answering });
    activity.must_linger.store(false, Ordering::Relaxed);
    let current = || Current { begun, activity: Arc::clone(activity) };
    if waits == Waits::ForLock {
        request
            .extensions_mut()
            .insert::<MayWait>(Arc::new(WaitingRequest { current: current(), permits: None }));
    }
    if request.body().is_end_stream() {
        return (request.map(|_ended| Body::empty()), None);
    }
    let (sender, abandoned) = oneshot::channel();
    let length = request.body().size_hint().exact();
    let end = BodyEnd { abandoned, length, expects_continue: expects_continue(request.headers()) };
    let received = |body| Received { unread: Some((body, sender)), current: current() };
    (request.map(|body| Body::new(received(body))), Some(end))
}

/// Tells how a handler has left the body of its request.
#[derive(Debug)]
pub(super) struct BodyEnd {
    /// Gets the rest of the body if the handler drops it, and is closed when all is read.
    abandoned: oneshot::Receiver<Incoming>,
    length: Option<u64>,
    expects_continue: bool,
}

impl BodyEnd {
    /// Prepares the response if it is ready before the body has been read.
    pub(super) async fn precede(
        mut self,
        response: &mut Response<Body>,
        activity: &ConnectionActivity,
    ) {
        // nginx stops sending a body when it gets the head of the response. It always sends the
        // length, and a client that knows the length needs no result to go on.
        let reads_first = self.length.is_some_and(|length| length <= HTTP_READ_FIRST_BYTES);
        let needs_reader = response.extensions_mut().remove::<NeedsReader>();
        let mut frames = None;
        let rest = loop {
            match self.abandoned.try_recv() {
                Ok(rest) => break rest,
                Err(TryRecvError::Closed) => return,
                Err(TryRecvError::Empty) => {}
            }
            let now = Some(activity.body_frames.load(Ordering::Relaxed));
            if !reads_first || std::mem::replace(&mut frames, now) == now {
                // The handler goes on reading, but may not reach the end.
                return activity.must_linger.store(true, Ordering::Relaxed);
            }
            let ended = timeout(HTTP_BODY_STALL_MAX, &mut self.abandoned);
            let ended = match &needs_reader {
                Some(NeedsReader(needed)) => needed.run_until_cancelled(ended).await,
                None => Some(ended.await),
            };
            match ended {
                Some(Ok(Ok(rest))) => break rest,
                Some(Ok(Err(_all_is_read))) => return,
                Some(Err(_late)) => {}
                None => return activity.must_linger.store(true, Ordering::Relaxed),
            }
        };
        // Reading would ask a client for a body that it has not sent yet.
        if self.expects_continue || timeout(HTTP_DISCARD_FIRST, discard(rest)).await != Ok(true) {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            activity.must_linger.store(true, Ordering::Relaxed);
        }
    }
}

/// Reads a body and drops it. Returns whether it was complete.
async fn discard(mut body: Incoming) -> bool {
    while let Some(frame) = body.frame().await {
        if frame.is_err() {
            return false;
        }
    }
    true
}

/// A request body that fails when the client closes its sending side before the body is complete.
#[derive(Debug)]
struct Received {
    /// The body and who gets it if it is dropped; `None` once it is read to its end.
    unread: Option<(Incoming, oneshot::Sender<Incoming>)>,
    current: Current,
}

impl Received {
    fn poll_body(&mut self, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some((body, _)) = &mut self.unread else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(&mut *body).poll_frame(cx));
        if frame.is_none() || body.is_end_stream() {
            self.unread = None;
        } else {
            self.current.activity.body_frames.fetch_add(1, Ordering::Relaxed);
            if matches!(frame, Some(Err(_))) {
                self.current.activity.must_linger.store(true, Ordering::Relaxed);
            }
        }
        Poll::Ready(frame)
    }
}

impl HttpBody for Received {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let poll = self.poll_body(cx);
        if poll.is_ready() {
            return poll;
        }
        let activity = &self.current.activity;
        activity.receiver.register(cx.waker());
        if !activity.has_ended() {
            return Poll::Pending;
        }
        // All bytes sent before the end have arrived by now. If the body is incomplete, it stays
        // so.
        let poll = self.poll_body(cx);
        if poll.is_pending() {
            self.current.ends_with_client();
        }
        poll
    }

    fn is_end_stream(&self) -> bool {
        self.unread.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        self.unread.as_ref().map_or(SizeHint::with_exact(0), |(body, _)| body.size_hint())
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        if let Some((body, abandoned)) = self.unread.take() {
            // After the head of the response nobody waits for it.
            drop(abandoned.send(body));
        }
    }
}
