//! The requests of an HTTP/2 connection: what they get and report beyond those of HTTP/1.1.
//!
//! Why it exists: an HTTP/2 connection has many requests at a time, and its client can cancel each.
//! A client of HTTP/1.1 cannot cancel: a request that has arrived is executed.
//!
//! Promises: a request that may change something is executed to its end when its client leaves,
//! unless it only waits for a lock. Handlers see the same request as with HTTP/1.1: a path without
//! an authority, and a `Host` header. Requests that wait are counted, so that they never keep out
//! short ones. The client of a refused request can send its body to the end.

use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use super::header_index::HeaderIndex;
use super::http2_response::{Broken, Unfinished, send_body, send_continue, send_head};
use super::http2_upload::Upload;
use super::request::{WaitingRequest, Waits, call_kind, resource};
use super::{ClientIdentity, ConnectionActivity, HttpService, Phase, host};
use crate::connection::grpc_rules::{CallKind, GrpcRules};
use crate::limits::{
    HTTP_DISCARD_FIRST, HTTP_HEADERS_MAX, HTTP2_READS_MAX, HTTP2_STREAMS_MAX, HTTP2_WAITS_MAX,
};
use crate::request::error::HttpError;
use crate::request::parameters::query::FOLLOW;
use crate::request::parse::Query;
use crate::request::{audit, trace};
use tetrarch_runtime::{Instant, Tasks};
use tetrarch_service::ErrorCode;
use tetrarch_wire::OVERVIEW_PATH;

impl ConnectionActivity {
    /// Records whether requests are in progress on an HTTP/2 connection.
    pub(crate) fn set_busy(&self, is_busy: bool) {
        self.set_phase(if is_busy { Phase::Answering } else { Phase::Idle });
    }

    /// Returns since when no request is in progress; `None` while one is.
    pub(crate) fn idle_from(&self) -> Option<Instant> {
        self.idle_since().map(Instant)
    }

    pub(crate) fn now(&self) -> Instant {
        self.clock.now()
    }

    /// Returns since when the client reads nothing; `None` if it reads.
    pub(crate) fn stalled_since(&self) -> Option<Instant> {
        let since = self.stalled.load(Ordering::Relaxed);
        (since != 0).then_some(Instant(since))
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
    /// The same, in a stream whose client may pause for as long as it likes.
    GaveToStream = 4,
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
    /// The length of the data that this body is sending.
    step_bytes: AtomicUsize,
    /// When a client sent data that may come before it reads the response.
    received: AtomicU64,
    headers: HeaderIndex,
    /// A permit for each request that may wait for changes or for a lock.
    waits: Arc<Semaphore>,
    /// A permit for each other read whose response may be in memory.
    reads: Semaphore,
}

impl Http2Requests {
    pub(crate) fn new(
        service: HttpService,
        from: SocketAddr,
        identity: Option<ClientIdentity>,
        activity: Arc<ConnectionActivity>,
        tasks: Tasks,
    ) -> Arc<Self> {
        Arc::new(Self {
            service,
            from,
            identity,
            activity,
            tasks,
            step: AtomicU8::new(0),
            step_bytes: AtomicUsize::new(0),
            received: AtomicU64::new(0),
            headers: HeaderIndex::default(),
            waits: Arc::new(Semaphore::new(HTTP2_STREAMS_MAX as usize)),
            reads: Semaphore::new(HTTP2_READS_MAX),
        })
    }

    pub(crate) fn now(&self) -> Instant {
        self.activity.now()
    }

    /// Returns whether so many requests wait that further ones belong on another connection.
    pub(crate) fn has_too_many_waits(&self) -> bool {
        HTTP2_STREAMS_MAX as usize - self.waits.available_permits() > HTTP2_WAITS_MAX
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
            3 => BodyStep::GaveWhileReceiving,
            _ => BodyStep::GaveToStream,
        }
    }

    /// Returns the length of the data of the last step.
    pub(crate) fn step_bytes(&self) -> usize {
        self.step_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn grpc_rules(&self) -> Option<&GrpcRules> {
        self.service.grpc_rules()
    }

    /// Returns when a client last sent data that may come before it reads the response.
    pub(crate) fn received(&self) -> Instant {
        Instant(self.received.load(Ordering::Relaxed))
    }

    pub(super) fn set_received(&self) {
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
    host: Option<(Authority, HeaderValue)>,
}

impl Http2Service {
    pub(crate) fn new(requests: Arc<Http2Requests>) -> Self {
        Self { requests, host: None }
    }

    /// Gives a request the form that it has with HTTP/1.1. Returns what is wrong with it, if
    /// anything is.
    fn convert(&mut self, request: &mut Request<RecvStream>) -> Option<&'static str> {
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

    fn host_of(&mut self, authority: Authority) -> Option<HeaderValue> {
        if let Some((known, host)) = &self.host
            && known.as_str() == authority.as_str()
        {
            return Some(host.clone());
        }
        let host = HeaderValue::from_str(authority.as_str()).ok()?;
        self.host = Some((authority, host.clone()));
        Some(host)
    }

    /// Begins a request. The future answers it; dropping the future resets its stream.
    pub(crate) fn begin(
        &mut self,
        mut request: Request<RecvStream>,
        respond: SendResponse<Bytes>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let requests = Arc::clone(&self.requests);
        let call = call_kind(&request, &requests.service);
        let fault = self.convert(&mut request).filter(|_| call.is_none());
        let mut refusal = fault.map(|fault| Box::new(HttpError::invalid(fault)));
        let kind = if call == Some(CallKind::Stream) {
            // Without a permit the client has been sent to another connection already.
            Kind::Stream { _permit: Arc::clone(&requests.waits).try_acquire_owned().ok() }
        } else if *request.method() == Method::POST && resource(&request) == "batch" {
            Kind::Batch
        } else if *request.method() != Method::GET {
            Kind::Other
        } else if let Some(code) = code_if_endless(&request) {
            let permit = wait_permit(&requests.waits, code);
            let permit = permit.map_err(|full| refusal = Some(Box::new(full))).ok();
            Kind::Endless { _permit: permit }
        } else {
            Kind::Read
        };
        let is_safe =
            request.method().is_safe() || matches!(call, Some(CallKind::Read | CallKind::Stream));
        let mut on_disconnect = if is_safe { OnDisconnect::Ends } else { OnDisconnect::GoesOn };
        if Waits::of(&request, &requests.service) == Waits::ForLock {
            let clock = Arc::clone(&requests.activity.clock);
            let (may_wait, activity) =
                WaitingRequest::of_stream(clock, Arc::clone(&requests.waits));
            request.extensions_mut().insert(may_wait);
            on_disconnect = OnDisconnect::EndsIfItWaits(activity);
        }
        if let Some(identity) = &requests.identity {
            identity.insert(request.extensions_mut());
        }
        if trace::is_on() || audit::is_on() {
            request.extensions_mut().insert(trace::RequestOrigin(requests.from));
        }
        let (head, stream) = request.into_parts();
        let batch_of = matches!(kind, Kind::Batch).then(|| Arc::clone(&requests));
        let (upload, body) = Upload::new(stream, &head.headers, batch_of);
        let answer = answer(Arc::clone(&requests), Request::from_parts(head, body), refusal);
        let request = Http2Request { answer: Some(Box::pin(answer)), on_disconnect, requests };
        async move {
            let mut exchange = pin!(exchange(request, kind, &upload, respond));
            let sent = poll_fn(|cx| {
                upload.receive(cx);
                exchange.as_mut().poll(cx)
            });
            // Nobody is left to be told.
            let _broken = sent.await;
        }
    }
}

/// What a request needs from its connection.
#[derive(Debug)]
enum Kind {
    /// A read that may wait for long, with its permit unless it is refused.
    Endless {
        _permit: Option<OwnedSemaphorePermit>,
    },
    /// A stream of gRPC, which counts as a request that waits.
    Stream {
        _permit: Option<OwnedSemaphorePermit>,
    },
    /// Any other read.
    Read,
    /// A batch: its client may send before it reads.
    Batch,
    Other,
}

/// Returns the code with which a read is refused that may wait for long; `None` for other reads.
fn code_if_endless<B>(request: &Request<B>) -> Option<ErrorCode> {
    let follows = || matches!(Query::any(request.uri().query()).flag(&FOLLOW), Ok(true));
    match resource(request) {
        "watch" => Some(ErrorCode::TooManyWatches),
        "conflicts" if follows() => Some(ErrorCode::TooManyWatches),
        "trace" => Some(ErrorCode::Overloaded),
        "" if request.uri().path() == OVERVIEW_PATH && follows() => Some(ErrorCode::Overloaded),
        _ => None,
    }
}

/// Returns a permit of a connection for a request that waits.
pub(super) fn wait_permit(
    waits: &Arc<Semaphore>,
    code: ErrorCode,
) -> Result<OwnedSemaphorePermit, HttpError> {
    Arc::clone(waits).try_acquire_owned().map_err(|_full| {
        let detail = format!(
            "{HTTP2_STREAMS_MAX} requests of this HTTP/2 connection already wait for changes or locks: \
             open another connection"
        );
        HttpError::refused(code, detail)
    })
}

/// Returns the response to a request. Not an `async fn`, because its future would hold the request
/// twice.
#[expect(clippy::manual_async_fn, reason = "see above")]
fn answer(
    requests: Arc<Http2Requests>,
    request: Request<Body>,
    refusal: Option<Box<HttpError>>,
) -> impl Future<Output = Response<Body>> + Send {
    async move {
        let service = requests.service.current();
        let is_head = *request.method() == Method::HEAD;
        let mut response = match refusal {
            // As hyper answers with HTTP/1.1.
            _ if request.headers().len() > HTTP_HEADERS_MAX => {
                let mut response = Response::new(Body::empty());
                *response.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
                response
            }
            None => service.handle(request).await,
            Some(refusal) => service.refuse(request, refusal).await,
        };
        requests.headers.prepare(response.headers_mut(), &*requests.activity.clock);
        if is_head { response.map(|_body| Body::empty()) } else { response }
    }
}

/// Waits for the response and sends it.
async fn exchange(
    mut request: Http2Request,
    kind: Kind,
    upload: &Upload,
    mut respond: SendResponse<Bytes>,
) -> Result<(), Broken> {
    let requests = Arc::clone(&request.requests);
    let read_permit = match kind {
        Kind::Read => Some(read_permit(&requests.reads, &mut respond).await?),
        Kind::Endless { .. } | Kind::Stream { .. } | Kind::Batch | Kind::Other => None,
    };
    let answered = poll_fn(|cx| {
        if let Poll::Ready(response) = Pin::new(&mut request).poll(cx) {
            return Poll::Ready(Ok(response));
        }
        if upload.take_continue(false) {
            send_continue(&mut respond)?;
        }
        respond.poll_reset(cx).map(|_reason| Err(Broken))
    });
    let response = answered.await?;
    if upload.is_refused() && !matches!(kind, Kind::Stream { .. }) {
        // Some clients fail if the response arrives before they have sent a short body.
        let _late = Box::pin(tokio::time::timeout(HTTP_DISCARD_FIRST, upload.discard())).await;
    } else if response.status().is_success() && upload.take_continue(true) {
        send_continue(&mut respond)?;
    }
    if let Some((body, stream)) = send_head(&mut respond, response)? {
        let gave = match kind {
            Kind::Batch => BodyStep::GaveWhileReceiving,
            Kind::Stream { .. } => BodyStep::GaveToStream,
            Kind::Endless { .. } | Kind::Read | Kind::Other => BodyStep::Gave,
        };
        let record = |bytes| {
            let step = if bytes == 0 { BodyStep::Waits } else { gave };
            requests.step.store(step as u8, Ordering::Relaxed);
            requests.step_bytes.store(bytes, Ordering::Relaxed);
        };
        let reset = requests.grpc_rules().map(|_| Reason::INTERNAL_ERROR);
        let mut unfinished = Unfinished { stream, reset };
        let sent = send_body(body, &mut unfinished.stream, record).await;
        unfinished.reset = None;
        sent?;
    }
    drop((read_permit, kind));
    upload.discard().await;
    Ok(())
}

/// Waits until a read may begin, unless its client cancels it.
async fn read_permit<'a>(
    reads: &'a Semaphore,
    respond: &mut SendResponse<Bytes>,
) -> Result<SemaphorePermit<'a>, Broken> {
    if let Ok(permit) = reads.try_acquire() {
        return Ok(permit);
    }
    tokio::select! {
        permit = reads.acquire() => Ok(permit.expect("the semaphore of reads is never closed")),
        _ = poll_fn(|cx| respond.poll_reset(cx)) => Err(Broken),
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
struct Http2Request {
    /// `None` once there is a response.
    answer: Option<Pin<Box<dyn Future<Output = Response<Body>> + Send>>>,
    on_disconnect: OnDisconnect,
    requests: Arc<Http2Requests>,
}

impl Future for Http2Request {
    type Output = Response<Body>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(answer) = &mut self.answer else { return Poll::Pending };
        let response = ready!(answer.as_mut().poll(cx));
        self.answer = None;
        Poll::Ready(response)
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
