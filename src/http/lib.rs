//! The HTTP API: routes, headers, status codes, JSON bodies.
//!
//! ```text
//!   server::accept ---> server::middleware ---> a handler ---> the coordinator (`Service`)
//!   (connections)       (request id, deadline, session, limits, span, metrics)
//!
//!   handlers: keys, txn, batch, scan, watch, eventual, namespaces, leases, locks,
//!             admin, limits_endpoint, openapi, probes, ui
//! ```
//!
//! Promises: an invalid request is refused before anything is written to a log; every error has a
//! code and an outcome (`server::error`); the headers of every response show which state it
//! reflects (`server::response_headers`).
//! Does not know: the leaders of groups, the addresses of nodes, what is on disk.
//! Relies on: axum and hyper; [`Service`] for every operation; [`tetrarch_wire`] for header names,
//! paths and JSON bodies.

mod access;
mod admin;
mod audit;
mod auth;
mod batch;
mod cluster_change;
mod cluster_json;
mod cors;
mod etcd_loader;
mod eventual;
mod exact;
mod finish;
mod group_rows;
mod history;
mod idempotency;
mod json_ops;
mod keys;
mod last_backup;
mod leases;
mod limited;
pub mod limits;
mod limits_endpoint;
mod lineage;
mod lists;
mod locks;
mod members;
mod metrics;
mod namespace_metrics;
mod namespaces;
mod openapi;
mod origin;
mod other_api;
mod overview;
mod parameters;
mod parse;
mod placement;
mod probes;
mod resharding;
mod restores;
mod rollback;
mod routes;
mod scan;
mod server;
mod timeline;
mod tolerance;
mod trace;
mod txn;
mod ui;
mod verify;
mod watch;

#[cfg(test)]
mod tests;

use std::ops::Deref;
use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;

use crate::limits::HTTP_REQUESTS_MAX;
use cors::ChosenOrigins;
use namespace_metrics::NamespaceCollector;
use overview::SharedDocument;
use server::concurrency_limits::ConcurrencyLimits;
use server::middleware::RequestContext;
use server::response_headers::NodeUrls;
use tetrarch_admin::Admin;
use tetrarch_jobs::Jobs;
use tetrarch_peer::handshake::candidate::CandidateCheck;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_service::Service;
use trace::TraceRecorder;

pub use audit::{AuditLog, AuditedTokenFile};
pub use auth::is_token;
pub use etcd_loader::EtcdLoader;
pub use limited::Starting;
pub use lineage::local_lineage;
pub use metrics::HttpMetrics;
pub use other_api::{OtherApi, OtherAudit, OtherRequest, Refused};
pub use server::accept::{
    ClientConnections, ServerTls, listen, serve, serve_sharing, serve_with_tls,
};
pub use server::client_certificate::ClientCertificate;
pub use server::dispatch::HttpService;
pub use server::grpc_rules::{CallKind, GrpcRules};
pub use server::urgent::OtherCall;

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
    watch_events: watch::SharedEvents,
    overview_text: SharedDocument,
    node_urls: NodeUrls,
    /// Whether `/metrics` answers without a token.
    has_open_metrics: bool,
    /// Names by which web pages may reach this node, besides its own.
    host_names: Vec<String>,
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
        watch_events: watch::SharedEvents::default(),
        overview_text: SharedDocument::default(),
        node_urls: NodeUrls::new(options.is_https),
        has_open_metrics: options.has_open_metrics,
        host_names: options.host_names,
        cors: options.cors_origins.into(),
        must_require_auth: options.must_require_auth,
        audit: options.audit,
        candidates: options.candidates,
    }));
    state.permits.report_to(&state.admin);
    let router = routes::router()
        .layer(from_fn_with_state(state.clone(), server::middleware::gate))
        .with_state(state.clone())
        .merge(internal);
    HttpService::new(state, router)
}
