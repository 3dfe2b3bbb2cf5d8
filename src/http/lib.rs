//! The HTTP API: routes, headers, status codes, JSON bodies.
//!
//! ```text
//!   connection   accept ---> dispatch ---> middleware (request id, deadline, session, limits) ---> routes
//!   handlers     keys, txn, batch, scan, watch, ... ---> `Service`, `Admin` or `Jobs`
//!   request      context, parsers, access checks, errors, response headers
//! ```
//!
//! A folder imports only from those below it.
//!
//! Promises: an invalid request is refused before anything is written to a log; every error has a
//! code and an outcome (`request::error`); the headers of every response show which state it
//! reflects (`request::response_headers`).
//! Does not know: the leaders of groups, the addresses of nodes, what is on disk.
//! Relies on: axum and hyper; the layers below for every operation; [`tetrarch_wire`] for header names,
//! paths and JSON bodies.

mod connection;
mod etcd_loader;
mod handlers;
pub mod limits;
pub mod request;

#[cfg(test)]
mod tests;

use std::ops::Deref;
use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;

use crate::limits::HTTP_REQUESTS_MAX;
use handlers::namespace_metrics::NamespaceCollector;
use handlers::overview::SharedDocument;
use request::concurrency_limits::ConcurrencyLimits;
use request::cors::ChosenOrigins;
use request::response_headers::NodeUrls;
use request::trace::TraceRecorder;
use tetrarch_admin::Admin;
use tetrarch_jobs::Jobs;
use tetrarch_peer::handshake::candidate::CandidateCheck;
use tetrarch_placement::Grant;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_service::Service;

pub use connection::accept::{
    ClientConnections, ServerTls, listen, serve, serve_sharing, serve_with_tls,
};
pub use connection::dispatch::HttpService;
pub use connection::grpc_rules::{CallKind, GrpcRules};
pub use connection::limited::Starting;
pub use connection::other_api::{OtherApi, OtherAudit, OtherRequest, Refused};
pub use etcd_loader::EtcdLoader;
pub use handlers::lineage::local_lineage;
pub use request::access::is_token;
pub use request::audit::{AuditLog, AuditedTokenFile};
pub use request::client_certificate::ClientCertificate;
pub use request::metrics::HttpMetrics;
pub use request::urgent::OtherCall;

/// The state that all handlers share. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ApiState(Arc<ApiParts>);

impl Deref for ApiState {
    type Target = ApiParts;

    fn deref(&self) -> &ApiParts {
        &self.0
    }
}

/// The content of [`ApiState`].
#[derive(Debug)]
pub(crate) struct ApiParts {
    service: Service,
    admin: Admin,
    jobs: Jobs,
    etcd: Arc<dyn EtcdLoader>,
    metrics: HttpMetrics,
    registry: Metrics,
    permits: ConcurrencyLimits,
    traces: TraceRecorder,
    watch_events: handlers::watch::SharedEvents,
    overview_text: SharedDocument,
    node_urls: NodeUrls,
    /// Whether `/metrics` answers without a token.
    has_open_metrics: bool,
    /// Names by which web pages may reach this node, besides its own.
    host_names: Vec<String>,
    /// Whether it answers no other name while the cluster requires no tokens.
    checks_host_names: bool,
    /// What the certificate of a node allows beyond the requests that nodes make to join.
    node_grant: Option<Arc<Grant>>,
    /// The origins whose web pages may use this node.
    cors: ChosenOrigins,
    /// Whether this node serves no client before the cluster requires authentication.
    must_require_auth: bool,
    audit: Option<AuditLog>,
    candidates: CandidateCheck,
}

/// Options of the HTTP server. The limits by default are those of [`limits`]; tests lower them.
#[derive(Debug)]
pub struct HttpOptions {
    /// Maximum number of requests served at the same time.
    pub requests_max: usize,
    /// Maximum number of watches of one user.
    pub watches_max: usize,
    /// Whether the URLs of nodes in responses begin with `https://`.
    pub is_https: bool,
    /// Whether `/metrics` answers without a token although the cluster requires one.
    pub has_open_metrics: bool,
    /// Names by which web pages may reach this node, besides its own and `localhost`.
    pub host_names: Vec<String>,
    /// Whether it answers no other name while the cluster requires no tokens.
    pub checks_host_names: bool,
    /// Whether the certificate of a node has the role `backup`, for scheduled backups without a token.
    pub admits_backups_by_nodes: bool,
    /// Other origins whose web pages may use this node, such as `https://app.example`.
    pub cors_origins: Vec<String>,
    /// Whether this node serves no client before the cluster requires authentication.
    pub must_require_auth: bool,
    /// The audit log.
    pub audit: Option<AuditLog>,
    /// How nodes that ask to join are checked.
    pub candidates: CandidateCheck,
}

impl Default for HttpOptions {
    fn default() -> Self {
        Self {
            requests_max: HTTP_REQUESTS_MAX,
            watches_max: tetrarch_service::limits::WATCHES_MAX,
            is_https: false,
            has_open_metrics: false,
            host_names: Vec::new(),
            checks_host_names: false,
            admits_backups_by_nodes: false,
            cors_origins: Vec::new(),
            must_require_auth: false,
            audit: None,
            candidates: CandidateCheck::default(),
        }
    }
}

/// Creates the HTTP service with all routes for clients. `internal` has the routes for other nodes.
/// It is mounted outside the limits, since nodes must get through when clients are refused.
pub fn router(
    admin: Admin,
    jobs: Jobs,
    etcd: Arc<dyn EtcdLoader>,
    registry: &Metrics,
    internal: Router,
    options: HttpOptions,
) -> HttpService {
    let service = admin.service().clone();
    NamespaceCollector::register(registry, &admin);
    service.set_watches_max(options.watches_max);
    let state = ApiState(Arc::new(ApiParts {
        service,
        admin,
        jobs,
        etcd,
        metrics: HttpMetrics::new(registry),
        registry: registry.clone(),
        permits: ConcurrencyLimits::new(&options),
        traces: TraceRecorder::default(),
        watch_events: handlers::watch::SharedEvents::default(),
        overview_text: SharedDocument::default(),
        node_urls: NodeUrls::new(options.is_https),
        has_open_metrics: options.has_open_metrics,
        host_names: options.host_names,
        checks_host_names: options.checks_host_names,
        node_grant: options
            .admits_backups_by_nodes
            .then(request::access::node_backups::backup_grant),
        cors: options.cors_origins.into(),
        must_require_auth: options.must_require_auth,
        audit: options.audit,
        candidates: options.candidates,
    }));
    state.permits.report_to(&state.admin);
    let router = connection::routes::router()
        .layer(from_fn_with_state(state.clone(), connection::middleware::gate))
        .with_state(state.clone())
        .merge(
            internal.layer(from_fn_with_state(state.clone(), connection::middleware::guard_lab)),
        );
    HttpService::new(state, router)
}
