//! Dispatches requests: to the router, or on a fast path for the most frequent ones.
//!
//! Why it exists: matching a path and boxing a handler with its layers costs as much as reading or
//! writing a key. GET and PUT of one key, scans, transactions and renewals call the same handlers directly, behind the
//! same middleware.
//!
//! Promises: the response is the same on both paths. Relies on: `routes` for the entry of the fast
//! path.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use tokio::sync::SetOnce;
use tower::ServiceExt;

use super::grpc_rules::GrpcRules;
use super::middleware::{self, RequestInProgress, slow_down};
use crate::connection::routes::entry;
use crate::handlers::keys::{read, write};
use crate::handlers::leases::renew;
use crate::handlers::scan::list;
use crate::handlers::txn::txn;
use crate::handlers::watch::EventSource;
use crate::request::access::authorize;
use crate::request::access::lasting::if_still_allowed;
use crate::request::audit::AuditedTokenFile;
use crate::request::audit::certificates::refused_certificate;
use crate::request::context::{RequestContext, has_spans};
use crate::request::cors::ChosenOrigins;
use crate::request::error::{HttpError, rendered, status};
use crate::request::response_head::{Proxy, adapt};
use crate::request::route::{KEY_ROUTE, KEYS_ROUTE, RENEW_ROUTE, RouteEntry, TXN_ROUTE};
use crate::{ApiState, OtherApi};
use tetrarch_runtime::boxed;
use tetrarch_service::Handshake;

/// The HTTP service that answers the requests of a listener. Cheap to clone, since each request
/// does.
#[derive(Clone, Debug)]
pub struct HttpService(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The state for the fast path; `None` for a service that is only a router.
    state: Option<ApiState>,
    router: Router,
    /// What answers in place of the router.
    handler: Option<Handler>,
    /// The node's own service, once it is built; set only in the service that answers until then.
    built: Option<Arc<SetOnce<HttpService>>>,
    origins: ChosenOrigins,
}

/// A function that answers all requests of a listener, with the rules of its connections.
struct Handler {
    rules: GrpcRules,
    /// The API that reports the listener's refused connections and certificates.
    api: Option<OtherApi>,
    answer: Box<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>,
}

impl std::fmt::Debug for Handler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Handler")
    }
}

impl HttpService {
    /// Records that `--admin-token-file` begins to make a token that of an administrator; `None` without an audit log.
    #[boxed]
    pub async fn audit_token_file(&self, user: &str, token_id: &str) -> Option<AuditedTokenFile> {
        AuditedTokenFile::begin(self.state()?, user, token_id).await
    }

    /// Reports that the TLS handshake with a client failed because of the client's certificate.
    pub(crate) fn refused_certificate(&self, from: SocketAddr, reason: &str) {
        if let Some(state) = self.reporting_state() {
            refused_certificate(state, from, reason);
        }
    }

    /// Creates a service that gives every request to a function. `api` reports the clients that it refuses.
    pub fn of_handler(
        rules: GrpcRules,
        api: Option<OtherApi>,
        handler: impl Fn(Request) -> BoxFuture<'static, Response> + Send + Sync + 'static,
    ) -> Self {
        let handler = Some(Handler { rules, api, answer: Box::new(handler) });
        Self(Arc::new(Inner { handler, ..Inner::default() }))
    }

    pub(crate) fn new(state: ApiState, router: Router) -> Self {
        if let Some(log) = &state.audit {
            log.register(&state.registry);
        }
        if state.must_require_auth {
            state.admin.insist_on_tokens();
        }
        let origins = state.cors.clone();
        Self(Arc::new(Inner { state: Some(state), router, origins, ..Inner::default() }))
    }

    /// Creates a service that answers with `router` until `built` is set.
    pub(crate) fn until(built: Arc<SetOnce<Self>>, router: Router, origins: ChosenOrigins) -> Self {
        Self(Arc::new(Inner { router, built: Some(built), origins, ..Inner::default() }))
    }

    /// Creates a service that answers in place of this one, for the same web pages.
    pub(crate) fn replaced_by(&self, router: Router) -> Self {
        Self(Arc::new(Inner { router, origins: self.0.origins.clone(), ..Inner::default() }))
    }

    /// Returns the service that answers now: the node's own one as soon as it is built.
    pub(crate) fn current(&self) -> &Self {
        self.0.built.as_ref().and_then(|built| built.get()).unwrap_or(self)
    }

    /// Returns the state of the node's own service, once that is built.
    pub(crate) fn state(&self) -> Option<&ApiState> {
        self.current().0.state.as_ref()
    }

    /// Returns the rules of its connections, unless they are the native ones.
    pub(crate) fn grpc_rules(&self) -> Option<&GrpcRules> {
        self.0.handler.as_ref().map(|handler| &handler.rules)
    }

    /// Returns the state with the node's metrics and audit log, also at the listener of another API.
    pub(crate) fn reporting_state(&self) -> Option<&ApiState> {
        self.state().or_else(|| Some(&self.0.handler.as_ref()?.api.as_ref()?.0))
    }

    /// Counts a refused connection.
    pub(crate) fn refused_connection(&self) {
        if let Some(state) = self.reporting_state() {
            state.metrics.refused_connection();
        }
    }

    /// Answers a request. Not an `async fn`, because its future would hold the request twice.
    pub fn handle(&self, mut request: Request) -> impl Future<Output = Response> + Send {
        let state = self.0.state.as_ref().filter(|_| !has_spans());
        let fast_path = state.zip(fast_path_route(&request));
        let proxy = Proxy::of(&request);
        async move {
            let mut response = match fast_path {
                None => match &self.0.handler {
                    Some(Handler { answer, .. }) => return answer(request).await,
                    None => Box::pin(self.route(request)).await,
                },
                Some((state, entry)) if entry.path == KEYS_ROUTE => {
                    scan(state, entry, request).await
                }
                Some((state, entry)) => {
                    let (mut handling, mut begun) =
                        RequestInProgress::begin(state, Some(entry), &mut request);
                    let response = match begun {
                        Err(refusal) => refusal,
                        Ok(ref mut request_ctx) => {
                            let authorized =
                                authorize(state, Some(entry), (&request).into(), request_ctx).await;
                            handling.identify(request_ctx, authorized.is_ok(), &mut request);
                            let admitted =
                                authorized.and_then(|()| handling.confirm_permit(request_ctx));
                            let result = match admitted {
                                Err(refusal) => Err(refusal),
                                Ok(()) if request.method() == Method::GET => {
                                    let read = read::get_key(state, request_ctx, request).await;
                                    if_still_allowed(read, state, request_ctx)
                                }
                                Ok(()) if entry.path == RENEW_ROUTE => {
                                    Box::pin(renew(state, request_ctx, request)).await
                                }
                                Ok(()) if request.method() == Method::POST => {
                                    Box::pin(txn(state, request_ctx, request)).await
                                }
                                Ok(()) => write::put_key(state, request_ctx, request).await,
                            };
                            rendered(result, state, request_ctx)
                        }
                    };
                    handling.finish(response)
                }
            };
            adapt(response.headers_mut(), &proxy);
            if let Some(delay) = slow_down(self.0.state.as_ref(), &mut response) {
                delay.await;
            }
            response
        }
    }

    /// Answers a request by the router.
    async fn route(&self, request: Request) -> Response {
        let source = EventSource::of(&request, &self.0.origins);
        let Ok(response) = self.0.router.clone().oneshot(request).await;
        match source {
            Some(source) => Box::pin(source.adapt(response)).await,
            None => response,
        }
    }

    /// Returns whether backpressure lets the listener read one more connection now.
    pub(crate) fn admits_connection(&self, handshake: Handshake) -> bool {
        self.reporting_state()
            .is_none_or(|state| state.service.admission_control().admits_connection(handshake))
    }

    /// Refuses a request before any handler sees it.
    pub(crate) async fn refuse(&self, request: Request, refusal: Box<HttpError>) -> Response {
        let Some(state) = &self.0.state else {
            return (status(refusal.code), refusal.detail).into_response();
        };
        let serve = |request_ctx, _request| async move { refusal.response(state, &request_ctx) };
        middleware::handle_with_limits(state, None, request, serve).await
    }
}

/// Answers a scan. It may be streamed, so it needs the middleware that keeps checking its permissions.
#[inline(never)]
fn scan<'a>(
    state: &'a ApiState,
    entry: &'static RouteEntry,
    request: Request,
) -> BoxFuture<'a, Response> {
    let serve = move |request_ctx: RequestContext, request: Request| -> BoxFuture<'a, Response> {
        Box::pin(async move {
            let result = list(state, &request_ctx, request).await;
            rendered(result, state, &request_ctx)
        })
    };
    Box::pin(middleware::handle_with_limits(state, Some(entry), request, serve))
}

/// Returns the route of a request that takes the fast path.
fn fast_path_route(request: &Request) -> Option<&'static RouteEntry> {
    static KEY: LazyLock<Option<&RouteEntry>> = LazyLock::new(|| entry(KEY_ROUTE));
    static KEYS: LazyLock<Option<&RouteEntry>> = LazyLock::new(|| entry(KEYS_ROUTE));
    static TXN: LazyLock<Option<&RouteEntry>> = LazyLock::new(|| entry(TXN_ROUTE));
    static RENEW: LazyLock<Option<&RouteEntry>> = LazyLock::new(|| entry(RENEW_ROUTE));
    if let Some(lease) = request.uri().path().strip_prefix("/v1/leases/") {
        let (id, rest) = lease.split_once('/')?;
        return RENEW
            .filter(|_| !id.is_empty() && rest == "renew" && request.method() == Method::POST);
    }
    let (namespace, rest) = request.uri().path().strip_prefix("/v1/ns/")?.split_once('/')?;
    match *request.method() {
        _ if namespace.is_empty() => None,
        Method::GET if rest == "keys" => *KEYS,
        Method::GET | Method::PUT if !rest.strip_prefix("keys/")?.is_empty() => *KEY,
        Method::POST if rest == "txn" => *TXN,
        _ => None,
    }
}

impl From<Router> for HttpService {
    fn from(router: Router) -> Self {
        Self(Arc::new(Inner { router, ..Inner::default() }))
    }
}

impl tower::Service<Request<Body>> for HttpService {
    type Response = Response;
    type Error = !;
    type Future = Pin<Box<dyn Future<Output = Result<Response, !>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let this = self.clone();
        Box::pin(async move { Ok(this.handle(request).await) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fast_path_takes_only_the_frequent_requests() {
        let goes = |method: &str, uri: &str| {
            fast_path_route(
                &Request::builder().method(method).uri(uri).body(Body::empty()).unwrap(),
            )
            .is_some()
        };
        assert!(goes("GET", "/v1/ns/default/keys/a/b?read=stale"));
        assert!(goes("GET", "/v1/ns/default/keys?limit=10"));
        assert!(goes("PUT", "/v1/ns/default/keys/%2F"));
        assert!(goes("POST", "/v1/ns/default/txn?single_group=1"));
        assert!(goes("POST", "/v1/leases/1/renew"));
        for (method, uri) in [
            ("GET", "/v1/leases/1/renew"),
            ("POST", "/v1/leases//renew"),
            ("POST", "/v1/ns/default/txn/"),
            ("HEAD", "/v1/ns/default/keys/a"),
            ("DELETE", "/v1/ns/default/keys/a"),
            ("DELETE", "/v1/ns/default/keys"),
            ("GET", "/v1/ns/default/keys/"),
            ("GET", "/v1/ns//keys/a"),
            ("PUT", "/v1/ns/default/key?key64=YQ"),
            ("GET", "/v1/ns/default/locks/keys/a"),
            ("GET", "/v1/namespaces/default"),
        ] {
            assert!(!goes(method, uri), "{method} {uri}");
        }
    }
}
