//! Lets another API of this node use what the native one has: the limit of requests, the origin check, users, the
//! audit log, the memory budget for bodies, and the metrics.
//!
//! Promises: both APIs decide about a client in the same way. Relies on the other API to finish each request that it
//! has begun, and to name the rights that it needs.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{StatusCode, Version, header};
use axum::response::Response;
use axum::routing::MethodRouter;
use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::connection::grpc_rules::{CallKind, GrpcRules, PausedBytes};
use crate::connection::middleware::RequestInProgress;
use crate::request::access::authorize_by;
use crate::request::audit::{AuditNotes, Subject};
use crate::request::body::read_body;
use crate::request::concurrency_limits::LimitClass;
use crate::request::conditions::IgnoredCondition;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::route::RouteEntry;
use crate::request::trace::KeyTrace;
use crate::{ApiState, HttpService};
use tetrarch_model::etcd::Span;
use tetrarch_placement::Right;
use tetrarch_service::request_counts::RequestKind;
use tetrarch_service::{Access, Context, ErrorCode, Outcome, Service, UserPermit};
use tetrarch_wire as wire;

/// The route under which metrics count these requests.
static ROUTE: RouteEntry = RouteEntry {
    path: "etcd",
    limit_class: LimitClass::Request,
    operations: &[],
    open: MethodRouter::new,
};

/// The route of those that have waited for a lock.
static WAIT_ROUTE: RouteEntry = RouteEntry { path: "etcd_wait", ..ROUTE };

/// The parts of the native API that another one uses. Cheap to clone.
#[derive(Clone, Debug)]
pub struct OtherApi(pub(crate) ApiState, PausedBytes);

/// Why a request was refused before it was executed.
#[derive(Clone, Debug)]
pub struct Refused {
    /// The code that the native API has for it.
    pub code: ErrorCode,
    /// The reason.
    pub detail: String,
}

/// A request that is being handled.
pub struct OtherRequest<'a> {
    state: &'a ApiState,
    handling: RequestInProgress<'a>,
    request_ctx: RequestContext,
    /// Its place, once it waits.
    waiting: Option<UserPermit>,
}

impl std::fmt::Debug for OtherRequest<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OtherRequest").field("id", &self.request_ctx.id).finish_non_exhaustive()
    }
}

/// Adds to the audit log for a request, also after its end. Without an audit log it does nothing.
#[derive(Clone, Debug)]
pub struct OtherAudit(AuditNotes);

impl HttpService {
    /// Returns the parts for another API; `None` before the node is built.
    pub fn other_api(&self) -> Option<OtherApi> {
        let state = self.state()?;
        Some(OtherApi(state.clone(), PausedBytes::of_budget(state.service.memory().limit())))
    }
}

impl OtherApi {
    /// Returns the service of the node.
    pub fn service(&self) -> &Service {
        &self.0.service
    }

    /// Returns whether the node is at its limit of requests. A request should then have an [`crate::OtherCall`].
    pub fn is_full(&self) -> bool {
        self.0.permits.is_full()
    }

    /// Returns the connection rules of a listener. `kind_of` tells the kind of a call by its path.
    pub fn grpc_rules(&self, kind_of: fn(&str) -> CallKind) -> GrpcRules {
        GrpcRules { kind_of, paused: self.1.clone() }
    }

    /// Passes a request to its handler, and to the recordings of the namespace's keys.
    pub fn traced(
        &self,
        namespace: &str,
        mut request: Request,
        handle: impl FnOnce(Request) -> BoxFuture<'static, Response>,
    ) -> BoxFuture<'static, Response> {
        let Some(trace) = self.0.traces.key_trace(namespace) else { return handle(request) };
        request.extensions_mut().insert(trace.clone());
        let response = handle(request);
        Box::pin(async move { trace.count(response.await) })
    }

    /// Names the keys of a request for those recordings.
    pub fn trace_spans(head: &Parts, needs: &[(Right, Span)]) {
        if let Some(trace) = head.extensions.get::<KeyTrace>() {
            needs.iter().for_each(|(_, span)| trace.add_span(span));
        }
    }

    /// Refuses a change whose headers have a condition, such as `If-Match`.
    ///
    /// # Errors
    ///
    /// When they have one.
    pub fn refuse_conditions(head: &Parts) -> Result<(), Refused> {
        let Some(condition) = IgnoredCondition::find(&head.headers) else { return Ok(()) };
        let detail = format!(
            "this change would ignore the header {}: remove it; a transaction takes conditions in `compare`",
            condition.name()
        );
        Err(Refused { code: ErrorCode::Invalid, detail })
    }

    /// Begins to handle a request that may take so long.
    ///
    /// # Errors
    ///
    /// When the node serves too many requests, or a web page of another origin sends it.
    pub fn begin(
        &self,
        request: &mut Request,
        timeout: Duration,
    ) -> Result<OtherRequest<'_>, Refused> {
        hide_metadata(request);
        match RequestInProgress::begin(&self.0, Some(&ROUTE), request) {
            (handling, Ok(request_ctx)) => {
                let deadline = self.0.service.env().clock.now() + timeout;
                let request_ctx = RequestContext { deadline, timeout, ..request_ctx };
                Ok(OtherRequest { state: &self.0, handling, request_ctx, waiting: None })
            }
            (handling, Err(response)) => Err(match handling.finish(response).status() {
                StatusCode::SERVICE_UNAVAILABLE => Refused::new(
                    ErrorCode::Overloaded,
                    "this node is at its limit of concurrent requests",
                ),
                StatusCode::BAD_REQUEST => {
                    Refused::new(ErrorCode::Invalid, "a header of the native API is invalid")
                }
                _ => Refused::new(
                    ErrorCode::CrossOrigin,
                    "a web page of another origin sends the request",
                ),
            }),
        }
    }
}

/// Removes the metadata of a gRPC call whose names have a meaning in the native API.
fn hide_metadata(request: &mut Request) {
    let is_http2 = request.version() == Version::HTTP_2;
    let headers = request.headers_mut();
    let kind = headers.get(header::CONTENT_TYPE);
    if !is_http2 || !kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
        return;
    }
    for name in [wire::REQUEST_TIMEOUT, wire::KV_SESSION, wire::KV_CLUSTER] {
        headers.remove(name);
    }
    // A web page cannot set `TE`. Firefox adds it, but browsers use HTTP/2 only with TLS, and then send
    // `Sec-Fetch-Site`. Besides, this content type needs a preflight, which fails.
    if headers.contains_key(header::ORIGIN)
        && headers.contains_key(header::TE)
        && !headers.contains_key("sec-fetch-site")
    {
        headers.remove(header::ORIGIN);
    }
}

impl Refused {
    fn new(code: ErrorCode, detail: &str) -> Self {
        Self { code, detail: detail.to_owned() }
    }
}

impl OtherRequest<'_> {
    /// Finds out who the client is, by `Authorization: Bearer` or its certificate. `lacks` names a right that it needs
    /// and does not have.
    ///
    /// # Errors
    ///
    /// When the client is unknown, lacks a right by the newest catalog, or has its share of the requests.
    pub async fn authorize(
        &mut self,
        head: &Parts,
        lacks: impl Fn(&Access) -> Option<String>,
    ) -> Result<(), Refused> {
        let decided = authorize_by(self.state, head.into(), &mut self.request_ctx, lacks).await;
        self.handling.identify_other(&self.request_ctx, decided.is_ok());
        let decided = decided.and_then(|()| self.handling.confirm_permit(&self.request_ctx));
        decided.map_err(|error| self.refused(error))
    }

    /// Reads a body of at most `limit` bytes.
    ///
    /// # Errors
    ///
    /// When it is too long or too slow, or the node has no memory for it.
    pub async fn read_body(
        &self,
        head: &Parts,
        body: Body,
        limit: usize,
    ) -> Result<Bytes, Refused> {
        let read = read_body(head, body, limit as u64, &self.request_ctx, self.state).await;
        read.map_err(|error| self.refused(error))
    }

    /// Exchanges the permit of a request that waits for that of a watch.
    ///
    /// # Errors
    ///
    /// When the user has its share of the watches.
    pub fn begin_wait(&mut self) -> Result<(), Refused> {
        if self.waiting.is_none() {
            let user_permit =
                self.state.permits.watch(self.access()).map_err(|full| self.refused(full))?;
            self.waiting = Some(user_permit);
            self.handling.begin_wait(&WAIT_ROUTE);
        }
        Ok(())
    }

    fn refused(&self, error: HttpError) -> Refused {
        self.request_ctx.audit.failed(&error);
        Refused { code: error.code, detail: error.detail }
    }

    /// Counts the request among the reads or writes of a namespace.
    pub fn count_for(&mut self, namespace: &str, kind: RequestKind) {
        self.handling.count_for(namespace, kind);
    }

    /// Returns what the client may do.
    pub const fn access(&self) -> &Access {
        &self.request_ctx.access
    }

    /// Returns the context of a call to the service.
    pub fn context(&self) -> Context {
        self.request_ctx.context()
    }

    /// Returns the handle of its record in the audit log.
    pub fn audit(&self) -> OtherAudit {
        OtherAudit(self.request_ctx.audit.clone())
    }

    /// Counts and records the request, with the HTTP status that stands for its result.
    pub fn finish(self, status: u16, outcome: Outcome) {
        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = Response::new(Body::empty());
        *response.status_mut() = status;
        if outcome != Outcome::Applied {
            response.extensions_mut().insert(outcome);
        }
        self.handling.record(&response);
    }
}

impl OtherAudit {
    /// Adds a detail to the record of the request.
    pub fn detail(&self, name: &str, text: &str) {
        self.0.detail(name, text);
    }

    /// Adds keys and ranges with the rights that they need, if all requests are recorded.
    pub fn spans(&self, needs: &[(Right, Span)]) {
        self.0.spans(needs);
    }

    /// Adds keys for which the client lacks a right, also if only refusals are recorded.
    pub fn lacks(&self, right: Right, span: &Span) {
        self.0.lacks(right, span);
    }

    /// Adds the reason why the client may not make the request.
    pub fn refused(&self, reason: &str) {
        self.0.refused(reason);
    }

    /// Writes a record of its own for keys of a stream: if they are refused, or all requests are recorded.
    pub fn streamed(&self, right: Right, span: &Span, is_allowed: bool) {
        let reason =
            (!is_allowed).then(|| format!("the user lacks the permission `{}`", right.name()));
        self.0.message(Subject::Keys(right, span), reason.as_deref());
    }

    /// Writes a record of its own for a message of a stream about a lease that the client may not use.
    pub fn refused_lease(&self, id: i64, reason: &str) {
        self.0.message(Subject::Lease(id), Some(reason));
    }
}
