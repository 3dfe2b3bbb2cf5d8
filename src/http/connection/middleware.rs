//! The middleware of all requests: request id, deadline, origin check, permit, span, metrics.
//!
//! Promises: every response has a `Request-Id`. The number of concurrent requests is limited,
//! except for probes, which must be answered when nothing else is. Allocates the header with the
//! request id, and a span only while spans are recorded.

use std::future::Future;
use std::time::Duration;

use axum::extract::{MatchedPath, Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use tracing::Instrument;

use crate::connection::finish::finish;
use crate::connection::routes::entry;
use crate::handlers::probes::name_cluster;
use crate::request::access::lasting::serve_while_allowed;
use crate::request::access::{Need, authorize, basic, is_administrator};
use crate::request::audit::AuditedRequest;
use crate::request::concurrency_limits::{LimitClass, RequestPermit};
use crate::request::conditions::IgnoredCondition;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::header_text::formatted;
use crate::request::metrics::Running;
use crate::request::parse::etag::demands_weak;
use crate::request::parse::{
    namespace_text, request_id, request_timeout, special_headers, text_header,
};
use crate::request::route::RouteEntry;
use crate::request::trace::{self, TracedRequest};
use crate::request::{cors, origin, urgent};
use crate::{ApiState, ClientCertificate};
use tetrarch_model::NamespaceId;
use tetrarch_runtime::Instant;
use tetrarch_service::request_counts::{CountedNamespace, RequestKind};
use tetrarch_service::{Access, Admission, ErrorCode, Outcome, RequestId, Session};
use tetrarch_tls::CertificateOwner;
use tetrarch_wire as wire;

const REQUEST_ID: HeaderName = HeaderName::from_static(wire::REQUEST_ID);

/// Reads the client's timeout and session. Fails if the request must be refused in any case.
fn timeout_and_session(
    state: &ApiState,
    entry: Option<&RouteEntry>,
    request: &Request,
    headers: &HeaderMap,
) -> Result<(Duration, Session), HttpError> {
    check_host(state, entry, request)?;
    check_cluster(state, headers)?;
    let parsed = (request_timeout(headers)?, session(state, request, headers)?);
    if state.cors.find(headers).is_some() {
        return Ok(parsed);
    }
    let is_own = |name: &str| is_own_name(state, name);
    origin::check(request.method(), request.uri(), headers, is_own)?;
    Ok(parsed)
}

/// Returns the refusal of a change with a condition that its route would ignore (RFC 9110, 13.1).
fn ignored_condition(
    entry: Option<&RouteEntry>,
    method: &Method,
    headers: &HeaderMap,
) -> Option<HttpError> {
    let condition = IgnoredCondition::find(headers)?;
    entry?.is_unconditional_change(method).then(|| condition.refusal())
}

/// Refuses a request that is meant for another cluster, as its header `KV-Cluster` says.
fn check_cluster(state: &ApiState, headers: &HeaderMap) -> Result<(), HttpError> {
    let Some(wanted) = text_header(headers, wire::KV_CLUSTER)? else { return Ok(()) };
    match state.service.catalog().map(|catalog| catalog.cluster.to_string()) {
        Some(own) if own == wanted => Ok(()),
        Some(own) => Err(HttpError::invalid(format!(
            "KV-Cluster: this node belongs to another cluster, {own}: check the address"
        ))),
        None => Err(HttpError::refused(
            ErrorCode::Unavailable,
            "this node does not know its cluster yet: try again",
        )),
    }
}

/// Refuses a foreign host name while no token keeps its pages out. What anybody may request, such as a probe, passes.
fn check_host(
    state: &ApiState,
    entry: Option<&RouteEntry>,
    request: &Request,
) -> Result<(), HttpError> {
    if !state.checks_host_names {
        return Ok(());
    }
    let Some(name) = origin::foreign_host(request, |name| is_own_name(state, name)) else {
        return Ok(());
    };
    let is_public = entry.and_then(|entry| entry.need(request.method())) == Some(Need::Nothing);
    let requires_tokens = state.service.catalog().is_some_and(|catalog| catalog.access.is_required);
    if is_public || requires_tokens { Ok(()) } else { Err(origin::unknown_host(name)) }
}

/// Lets only administrators inject faults. It asks no other node, since a node must take the order that ends a partition.
pub(crate) async fn guard_lab(
    State(state): State<ApiState>,
    request: Request,
    next: Next,
) -> Response {
    let is_allowed = request.uri().path() != wire::LAB_PATH
        || (check_host(&state, None, &request).is_ok()
            && is_administrator(&state, (&request).into()));
    if is_allowed {
        return next.run(request).await;
    }
    (StatusCode::UNAUTHORIZED, "fault injection needs the token of an administrator\n")
        .into_response()
}

/// Returns whether a host name belongs to this node.
fn is_own_name(state: &ApiState, name: &str) -> bool {
    let is_it = |known: &str| known.eq_ignore_ascii_case(name);
    let is_advertised =
        |address: &str| address.rsplit_once(':').is_some_and(|(host, _)| is_it(host));
    state.host_names.iter().any(|known| is_it(known))
        || state.service.with_address(state.service.node(), is_advertised) == Some(true)
}

fn session(state: &ApiState, request: &Request, headers: &HeaderMap) -> Result<Session, HttpError> {
    let text = text_header(headers, wire::KV_SESSION)?.unwrap_or_default();
    let checked = Session::parse(text).and_then(|session| {
        if !session.is_empty()
            && let Some(catalog) = state.service.catalog()
        {
            session.check(&catalog, &namespace_text(request.uri().path()).unwrap_or_default())?;
        }
        Ok(session)
    });
    checked.map_err(|error| HttpError::invalid(format!("KV-Session: {error}")))
}

/// Passes a request to the router, or refuses it.
pub(crate) async fn gate(State(state): State<ApiState>, request: Request, next: Next) -> Response {
    let entry = request.extensions().get::<MatchedPath>().and_then(|path| entry(path.as_str()));
    let serve = |request_ctx: RequestContext, mut request: Request| {
        request.extensions_mut().insert(request_ctx);
        next.run(request)
    };
    handle_with_limits(&state, entry, request, serve).await
}

/// Passes a request to `serve`, or refuses it.
pub(crate) async fn handle_with_limits<F: Future<Output = Response>>(
    state: &ApiState,
    entry: Option<&'static RouteEntry>,
    mut request: Request,
    serve: impl FnOnce(RequestContext, Request) -> F,
) -> Response {
    let (mut handling, admitted) = RequestInProgress::begin(state, entry, &mut request);
    let response = match admitted {
        Err(refusal) => refusal,
        Ok(mut request_ctx) => {
            let admitted = authorize(state, entry, (&request).into(), &mut request_ctx).await;
            handling.identify(&request_ctx, admitted.is_ok(), &mut request);
            if let Err(refusal) = admitted.and_then(|()| handling.confirm_permit(&request_ctx)) {
                return handling.finish(refusal.response(state, &request_ctx));
            }
            if let Some(audited) = &handling.audited {
                Box::pin(audited.write_ahead(request_ctx.timeout, &mut request)).await;
            }
            let span = tracing::debug_span!(
                "request",
                node = state.service.node().0,
                request_id = request_ctx.id.to_string(),
                group = tracing::field::Empty,
                route = handling.route(),
                method = handling.method,
            );
            let serve = |request_ctx, request| serve(request_ctx, request).instrument(span);
            serve_while_allowed(state, entry, request_ctx, request, serve).await
        }
    };
    handling.finish(response)
}

/// Returns the permit of a request or why there is none, and its namespace if it is beyond the limit.
fn request_permit<'a>(
    state: &'a ApiState,
    entry: Option<&RouteEntry>,
    request: &Request,
) -> (Result<Option<RequestPermit<'a>>, &'static str>, Option<NamespaceId>) {
    let (permits, class) = (&state.permits, entry.map_or(LimitClass::Request, |it| it.limit_class));
    let Some(entry) = entry.filter(|_| class == LimitClass::Request && permits.is_full()) else {
        return (permits.of(class), None);
    };
    match urgent::precedence(&state.service, entry, request).and_then(|it| permits.preferred(it)) {
        None => (permits.of(class), urgent::namespace_of(&state.service, request)),
        permit => (Ok(permit), None),
    }
}

/// Marks a response that refuses a request for overload. An extension.
#[derive(Clone, Copy, Debug)]
struct OverloadRefusal {
    deadline: Instant,
}

/// Slows down the client of a refusal for which backpressure has no credit. Returns the wait before the response is sent,
/// which holds no permit. The response ends a plain HTTP/1.1 connection, so that the next request waits to be read.
pub(crate) fn slow_down(
    state: Option<&ApiState>,
    response: &mut Response,
) -> Option<BoxFuture<'static, ()>> {
    let state = state.filter(|_| response.status() == StatusCode::SERVICE_UNAVAILABLE)?;
    let OverloadRefusal { deadline } = *response.extensions().get()?;
    let delay = state.service.admission_control().backpressure().refusal_delay(deadline)?;
    // With TLS, a renewal could not pass the waiting connections, so its client keeps those that it has.
    if !state.node_urls.is_https() {
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(axum::http::header::CONNECTION, close);
    }
    Some(Box::pin(tokio::time::sleep(delay)))
}

/// A request that is being handled, and what its response needs.
pub(crate) struct RequestInProgress<'a> {
    state: &'a ApiState,
    entry: Option<&'static RouteEntry>,
    method: &'static str,
    began: Instant,
    deadline: Instant,
    /// Where the request is counted by namespace.
    counted: Option<(CountedNamespace, RequestKind)>,
    id: HeaderValue,
    /// Boxed, because every request would be larger by it.
    traced: Option<Box<TracedRequest>>,
    audited: Option<AuditedRequest>,
    /// The chosen origin of the page that sends the request.
    cors: Option<Box<HeaderValue>>,
    /// Whether the request names a cluster; the response then names that of this node.
    names_cluster: bool,
    /// Whether it has a credential that browsers add by themselves: a password or a client certificate.
    has_ambient_credential: bool,
    permit: Option<RequestPermit<'a>>,
    /// Its namespace, while it is beyond the limit of requests and has no confirmed permit.
    at_limit: Option<NamespaceId>,
    _running: Running<'a>,
}

impl<'a> RequestInProgress<'a> {
    /// Begins to handle a request. Returns its context too, or the response if the request needs no
    /// handler.
    pub(crate) fn begin(
        state: &'a ApiState,
        entry: Option<&'static RouteEntry>,
        request: &mut Request,
    ) -> (Self, Result<RequestContext, Response>) {
        let env = state.service.env();
        let began = env.clock.now();
        let running = state.metrics.began();
        let headers = special_headers(request.headers());
        let (id, id_value) = match request_id(headers) {
            Some((id, value)) => (RequestId::from(id), value),
            None => generate_request_id(env.rng.next()),
        };
        let parsed = timeout_and_session(state, entry, request, headers);
        let (refusal, (timeout, session)) = match parsed {
            Ok(parsed) => (None, parsed),
            Err(error) => (Some(error), Default::default()),
        };
        let refusal = refusal.or_else(|| ignored_condition(entry, request.method(), headers));
        let demands_weak = demands_weak(headers);
        let names_cluster = !headers.is_empty() && headers.contains_key(wire::KV_CLUSTER);
        let method = method_label(request.method());
        let audited = (state.audit.as_ref()).map(|log| {
            AuditedRequest::begin(log, &state.service, entry, request, id.clone(), method)
        });
        let request_ctx = RequestContext {
            id,
            deadline: began + timeout,
            timeout,
            frozen_for: state.service.frozen_for(began),
            session,
            demands_weak,
            access: Access::Open,
            admission: Admission::default(),
            audit: audited.as_ref().map(AuditedRequest::notes).unwrap_or_default(),
        };
        let (permit, at_limit) = request_permit(state, entry, request);
        let (permit, full) = permit.map_or_else(|full| (None, Some(full)), |permit| (permit, None));
        let cors = state.cors.find(request.headers()).cloned().map(Box::new);
        let has_certificate = restrict_certificate(request, cors.is_some());
        let mut handling = Self {
            state,
            entry,
            method,
            began,
            deadline: request_ctx.deadline,
            counted: counted(state, entry, request),
            id: id_value,
            traced: None,
            audited,
            cors,
            names_cluster,
            has_ambient_credential: basic::to_bearer(request) || has_certificate,
            permit,
            at_limit,
            _running: running,
        };
        if trace::is_on() {
            let traced = state.traces.observe_request(handling.route(), request);
            handling.traced = traced.map(Box::new);
        }
        let refusal = refusal.or_else(|| full.map(HttpError::overloaded));
        let preflight = || {
            let headers = request.headers();
            handling.cors.as_ref().and_then(|_origin| cors::preflight(request.method(), headers))
        };
        let response = match refusal {
            Some(refusal) => Some(refusal.response(state, &request_ctx)),
            None => preflight(),
        };
        let admitted = response.map_or(Ok(request_ctx), Err);
        (handling, admitted)
    }

    /// Refuses an authorized request if the node is at its limit, and the user has its share.
    pub(crate) fn confirm_permit(&mut self, request_ctx: &RequestContext) -> Result<(), HttpError> {
        self.permit.as_mut().map_or(Ok(()), |permit| permit.confirm(&request_ctx.access))?;
        self.at_limit = None;
        Ok(())
    }

    /// Records who the client is, for the audit log.
    pub(crate) fn identify(
        &self,
        request_ctx: &RequestContext,
        is_admitted: bool,
        request: &mut Request,
    ) {
        if let Some(audited) = &self.audited {
            audited.identify(&request_ctx.access, is_admitted, request);
        }
    }

    /// Counts the request for a namespace that its path does not name.
    pub(crate) fn count_for(&mut self, namespace: &str, kind: RequestKind) {
        self.counted = self.state.service.counted_namespace(namespace).map(|found| (found, kind));
    }

    /// Gives back the permit of a request that now only waits. It is counted under another route, so that its time is
    /// not taken for latency.
    pub(crate) fn begin_wait(&mut self, entry: &'static RouteEntry) {
        (self.entry, self.permit, self.counted) = (Some(entry), None, None);
    }

    /// Records who the client is, for a request of another API, which is never administrative.
    pub(crate) fn identify_other(&self, request_ctx: &RequestContext, is_admitted: bool) {
        if self.audited.is_some() {
            self.identify(request_ctx, is_admitted, &mut Request::default());
        }
    }

    /// Returns the route as metrics and logs name it.
    fn route(&self) -> &'static str {
        self.entry.map_or("unmatched", |entry| entry.path)
    }

    /// Completes the response, and counts it.
    pub(crate) fn finish(mut self, mut response: Response) -> Response {
        if self.names_cluster {
            name_cluster(self.state, &mut response);
        }
        if self.has_ambient_credential {
            origin::forbid_embedding(&mut response);
        }
        let id = std::mem::replace(&mut self.id, HeaderValue::from_static(""));
        response.headers_mut().insert(REQUEST_ID, id);
        finish(&mut response, self.entry, self.method);
        if let Some(origin) = self.cors.take() {
            cors::allow_origin(&mut response, *origin);
        }
        if response.status() == StatusCode::SERVICE_UNAVAILABLE
            && response.extensions().get() == Some(&ErrorCode::Overloaded)
        {
            response.extensions_mut().insert(OverloadRefusal { deadline: self.deadline });
        }
        self.record(&response);
        response
    }

    /// Counts a response, and records it in the audit log and in traces.
    pub(crate) fn record(self, response: &Response) {
        let route = self.route();
        let Self { state, method, began, counted, traced, audited, .. } = self;
        if let Some(audited) = audited {
            audited.answered(response);
        }
        let status = response.status();
        let outcome = response.extensions().get::<Outcome>().copied().unwrap_or(Outcome::Applied);
        let ended = state.service.env().clock.now();
        let time = ended.since(began);
        state.metrics.answered(route, method, status.as_u16(), outcome, time);
        if let Some(id) = self.at_limit.filter(|_| status == StatusCode::SERVICE_UNAVAILABLE) {
            state.service.admission_control().count_refusal(id);
        }
        if !status.is_server_error() && status != StatusCode::TOO_MANY_REQUESTS {
            state.service.admission_control().backpressure().note_served(ended);
        }
        if !status.is_success() {
            state.metrics.count_refusal(route, status, response.extensions().get().copied());
        }
        if let Some((namespace, kind)) = counted {
            let counts = state.service.request_counts();
            counts.count(namespace, kind, time, status.is_server_error());
        }
        if let Some(traced) = traced {
            traced.answered(response, outcome, (began, ended));
        }
    }
}

/// Returns whether a request has a client certificate. Removes it if a page of another origin makes the request: that
/// page uses the browser of a user, but must not use the user's certificate.
fn restrict_certificate(request: &mut Request, has_chosen_origin: bool) -> bool {
    let extensions = request.extensions();
    if extensions.get::<ClientCertificate>().is_none()
        && extensions.get::<CertificateOwner>().is_none()
    {
        return false;
    }
    if has_chosen_origin || origin::foreign_page(request.uri(), request.headers()).is_some() {
        request.extensions_mut().remove::<ClientCertificate>();
        request.extensions_mut().remove::<CertificateOwner>();
    }
    true
}

/// Returns where a request is counted by namespace, if it reads or writes keys.
fn counted(
    state: &ApiState,
    entry: Option<&'static RouteEntry>,
    request: &Request,
) -> Option<(CountedNamespace, RequestKind)> {
    if !entry?.is_counted() {
        return None;
    }
    let namespace = namespace_text(request.uri().path()).ok()?;
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let kind = if is_read { RequestKind::Read } else { RequestKind::Write };
    Some((state.service.counted_namespace(&namespace)?, kind))
}

fn generate_request_id(number: u64) -> (RequestId, HeaderValue) {
    let value = formatted(format_args!("{number:016x}"));
    (RequestId::Generated(number), value)
}

fn method_label(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::HEAD => "HEAD",
        Method::PUT => "PUT",
        Method::DELETE => "DELETE",
        Method::POST => "POST",
        Method::PATCH => "PATCH",
        Method::OPTIONS => "OPTIONS",
        _ => "other",
    }
}
