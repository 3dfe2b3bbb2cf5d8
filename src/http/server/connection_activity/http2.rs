//! The requests of an HTTP/2 connection: what they get and report beyond those of HTTP/1.1.
//!
//! Why it exists: an HTTP/2 connection has many requests at a time, and hyper drops a request as
//! soon as its client resets the stream or disconnects. A client of HTTP/1.1 cannot cancel: a
//! request that has arrived is executed.
//!
//! Promises: a request that may change something is executed to its end when its client leaves,
//! unless it only waits for a lock. Handlers see the same request as with HTTP/1.1: a path without
//! an authority, and a `Host` header. A body that its client has cut off is an error, never a
//! shorter body.

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use tetrarch_runtime::{Moment, Tasks};

use super::header_index::HeaderIndex;
use super::request::{MayWait, Waits, resource};
use super::{ClientIdentity, ConnectionActivity, HttpService, Phase, host};
use crate::limits::{HTTP_HEADERS_MAX, HTTP2_BODY_PART_BYTES};
use crate::{audit, trace};

impl ConnectionActivity {
    /// Records whether requests are in progress on an HTTP/2 connection.
    pub(crate) fn set_busy(&self, is_busy: bool) {
        self.set_phase(if is_busy { Phase::Answering } else { Phase::Idle });
    }

    /// Returns since when no request is in progress; `None` while one is.
    pub(crate) fn idle_from(&self) -> Option<Moment> {
        self.idle_since().map(Moment)
    }

    pub(crate) fn now(&self) -> Moment {
        self.clock.now()
    }

    /// Returns since when the client reads nothing; `None` if it reads.
    pub(crate) fn stalled_since(&self) -> Option<Moment> {
        let since = self.stalled.load(Ordering::Relaxed);
        (since != 0).then_some(Moment(since))
    }
}

/// What the body of a response did last, as far as its client is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyStep {
    /// Nothing: it was not asked for data.
    None = 0,
    /// It had no data yet.
    Waits = 1,
    /// It gave data, and is asked for more once the client has read some.
    Gave = 2,
    /// The same, while the client may still send the body of its request.
    GaveWhileReceiving = 3,
}

/// What the requests of one HTTP/2 connection share.
#[derive(Debug)]
pub(crate) struct Http2Requests {
    service: HttpService,
    from: SocketAddr,
    identity: Option<ClientIdentity>,
    activity: Arc<ConnectionActivity>,
    tasks: Tasks,
    /// The last step of the body that was polled last. One task polls all requests of a connection.
    step: AtomicU8,
    /// When a client sent data that may come before it reads the response.
    received: AtomicU64,
    headers: HeaderIndex,
}

impl Http2Requests {
    pub(crate) fn new(
        service: HttpService,
        from: SocketAddr,
        identity: Option<ClientIdentity>,
        activity: Arc<ConnectionActivity>,
        tasks: Tasks,
    ) -> Arc<Self> {
        let (step, received) = (AtomicU8::new(0), AtomicU64::new(0));
        let headers = HeaderIndex::default();
        Arc::new(Self { service, from, identity, activity, tasks, step, received, headers })
    }

    pub(crate) fn now(&self) -> Moment {
        self.activity.now()
    }

    /// Returns what a body did since the last call.
    pub(crate) fn take_step(&self) -> BodyStep {
        let step = self.step.load(Ordering::Relaxed);
        if step != BodyStep::None as u8 {
            self.step.store(BodyStep::None as u8, Ordering::Relaxed);
        }
        match step {
            0 => BodyStep::None,
            1 => BodyStep::Waits,
            2 => BodyStep::Gave,
            _ => BodyStep::GaveWhileReceiving,
        }
    }

    /// Returns when a client last sent data that may come before it reads the response.
    pub(crate) fn received(&self) -> Moment {
        Moment(self.received.load(Ordering::Relaxed))
    }

    fn set_received(&self) {
        let now = self.activity.now().0;
        self.received.store(now, Ordering::Relaxed);
        if self.activity.stalled.load(Ordering::Relaxed) != 0 {
            self.activity.stalled.store(now.max(1), Ordering::Relaxed);
        }
    }
}

/// The HTTP service of one HTTP/2 connection.
#[derive(Debug)]
pub(crate) struct Http2Service {
    requests: Arc<Http2Requests>,
    /// The `Host` header of the last request: a client sends the same authority each time.
    host: RefCell<Option<(Authority, HeaderValue)>>,
}

impl Http2Service {
    pub(crate) fn new(requests: Arc<Http2Requests>) -> Self {
        Self { requests, host: RefCell::default() }
    }

    /// Gives a request the form that it has with HTTP/1.1. Returns what is wrong with it, if
    /// anything is.
    fn convert(&self, request: &mut Request<Incoming>) -> Option<&'static str> {
        let mut parts = std::mem::take(request.uri_mut()).into_parts();
        parts.scheme = None;
        let authority = parts.authority.take();
        *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
        if let Some(authority) = authority {
            let host = request.headers().get(header::HOST).map(HeaderValue::as_bytes);
            if host.is_some_and(|host| !host.eq_ignore_ascii_case(authority.as_str().as_bytes())) {
                return Some("the Host header differs from :authority");
            }
            if host.is_none()
                && let Some(host) = self.host_of(authority)
            {
                request.headers_mut().insert(header::HOST, host);
            }
        }
        host::fault(request)
    }

    fn host_of(&self, authority: Authority) -> Option<HeaderValue> {
        let mut last = self.host.borrow_mut();
        if let Some((known, host)) = &*last
            && known.as_str() == authority.as_str()
        {
            return Some(host.clone());
        }
        let host = HeaderValue::from_str(authority.as_str()).ok()?;
        *last = Some((authority, host.clone()));
        Some(host)
    }
}

impl hyper::service::Service<Request<Incoming>> for Http2Service {
    type Response = Response<Http2Body>;
    type Error = Infallible;
    type Future = Http2Request;

    fn call(&self, mut request: Request<Incoming>) -> Http2Request {
        let requests = Arc::clone(&self.requests);
        let fault = self.convert(&mut request);
        let has_too_many_headers = request.headers().len() > HTTP_HEADERS_MAX;
        let is_head = *request.method() == Method::HEAD;
        let is_batch = *request.method() == Method::POST && resource(&request) == "batch";
        let mut on_disconnect =
            if request.method().is_safe() { OnDisconnect::Ends } else { OnDisconnect::GoesOn };
        if Waits::of(&request) == Waits::ForLock {
            let (may_wait, activity) = MayWait::of_stream(Arc::clone(&requests.activity.clock));
            request.extensions_mut().insert(may_wait);
            on_disconnect = OnDisconnect::EndsIfItWaits(activity);
        }
        if let Some(identity) = &requests.identity {
            identity.insert(request.extensions_mut());
        }
        if trace::is_on() || audit::is_on() {
            request.extensions_mut().insert(trace::RequestOrigin(requests.from));
        }
        let received = is_batch.then(|| Arc::clone(&requests));
        let request = request.map(|body| {
            if body.is_end_stream() {
                Body::empty()
            } else {
                Body::new(Received { body, received })
            }
        });
        let shared = Arc::clone(&requests);
        let answer = Box::pin(async move {
            let service = shared.service.current();
            let mut response = match fault {
                // As hyper answers with HTTP/1.1.
                _ if has_too_many_headers => {
                    let mut response = Response::new(Body::empty());
                    *response.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
                    response
                }
                None => service.handle(request).await,
                Some(fault) => service.refuse(request, fault).await,
            };
            shared.headers.prepare(response.headers_mut(), &*shared.activity.clock);
            // hyper omits the body of a response to HEAD only with HTTP/1.1.
            if is_head { response.map(|_body| Body::empty()) } else { response }
        });
        Http2Request { answer: Some(answer), on_disconnect, is_batch, requests }
    }
}

/// What happens to a request when its client leaves before the response.
#[derive(Debug)]
enum OnDisconnect {
    /// It is dropped: it changes nothing.
    Ends,
    GoesOn,
    /// It is dropped if it waits for a lock.
    EndsIfItWaits(Arc<ConnectionActivity>),
}

/// A request that is being answered.
pub(crate) struct Http2Request {
    /// `None` once there is a response.
    answer: Option<Pin<Box<dyn Future<Output = Response<Body>> + Send>>>,
    on_disconnect: OnDisconnect,
    is_batch: bool,
    requests: Arc<Http2Requests>,
}

impl Future for Http2Request {
    type Output = Result<Response<Http2Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(answer) = &mut self.answer else { return Poll::Pending };
        let response = ready!(answer.as_mut().poll(cx));
        self.answer = None;
        let (requests, is_batch) = (Arc::clone(&self.requests), self.is_batch);
        Poll::Ready(Ok(response.map(|body| Http2Body {
            body,
            rest: Bytes::new(),
            is_batch,
            requests,
        })))
    }
}

impl Drop for Http2Request {
    fn drop(&mut self) {
        let Some(answer) = self.answer.take() else { return };
        let goes_on = match &self.on_disconnect {
            OnDisconnect::Ends => false,
            OnDisconnect::GoesOn => true,
            OnDisconnect::EndsIfItWaits(activity) => activity.phase() != Phase::Bound,
        };
        // After a panic the node stops.
        if goes_on && !std::thread::panicking() {
            self.requests.tasks.spawn("http request without client", async move {
                drop(answer.await);
            });
        }
    }
}

/// The body of a request.
#[derive(Debug)]
struct Received {
    body: Incoming,
    /// Set if the client may send before it reads the response.
    received: Option<Arc<Http2Requests>>,
}

impl HttpBody for Received {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(requests) = &self.received {
            requests.set_received();
        }
        // hyper ends the body without an error when the client resets the stream with `NO_ERROR`.
        if frame.is_none() && !self.body.is_end_stream() {
            let error = io::Error::new(io::ErrorKind::UnexpectedEof, "the client reset the stream");
            return Poll::Ready(Some(Err(axum::Error::new(error))));
        }
        Poll::Ready(frame.map(|frame| frame.map_err(axum::Error::new)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The body of a response. It gives its data in small parts: what the HTTP/2 connection holds of a
/// body whose client does not read is not watched.
#[derive(Debug)]
pub(crate) struct Http2Body {
    body: Body,
    /// What is left of the last frame of `body`.
    rest: Bytes,
    is_batch: bool,
    requests: Arc<Http2Requests>,
}

impl Http2Body {
    fn record(&self, step: BodyStep) {
        self.requests.step.store(step as u8, Ordering::Relaxed);
    }
}

impl HttpBody for Http2Body {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.rest.is_empty() {
            let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
                self.record(BodyStep::Waits);
                return Poll::Pending;
            };
            match frame.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(data))) => self.rest = data,
                Some(Ok(Err(other))) => return Poll::Ready(Some(Ok(other))),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
        let length = self.rest.len().min(HTTP2_BODY_PART_BYTES);
        let part = self.rest.split_to(length);
        self.record(if self.is_batch { BodyStep::GaveWhileReceiving } else { BodyStep::Gave });
        Poll::Ready(Some(Ok(Frame::data(part))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.rest.is_empty() { self.body.size_hint() } else { SizeHint::default() }
    }
}
