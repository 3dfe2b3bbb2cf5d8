//! Endpoints for orchestrators and monitoring: liveness, readiness, metrics.

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;

use super::keys::envelope::json;
use crate::ApiState;
use crate::request::access::{knows_all_namespaces, knows_namespace};
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::header_text::formatted;
use crate::request::parameters::query::{SERVED_NAMESPACE, SERVES};
use crate::request::parse::accept::Accept;
use tetrarch_placement::Mode;
use tetrarch_service::ErrorCode;
use tetrarch_wire::{KV_CLUSTER, Problem, Readiness, Serves};

const JSON: &str = "application/json";
const TEXT: &str = "text/plain";

/// The text format of `prometheus-client`.
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const OPENMETRICS_ESSENCE: &str = "application/openmetrics-text";

/// The classic text format of Prometheus.
const CLASSIC_METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Returns 200 if the process is alive.
///
/// The header `KV-Cluster` has the id of the node's cluster, if the node knows it.
#[cfg_attr(test, utoipa::path(get, path = "/livez", operation_id = "livez", tag = "operations",
    responses((status = 200, description = "Alive", body = String, content_type = "text/plain"))))]
pub(crate) async fn livez(
    state: &ApiState,
    _request_ctx: &RequestContext,
    _request: Request,
) -> Result<Response, HttpError> {
    let mut response = alive();
    // A client finds out by this whether an address leads to its cluster, before it sends its token
    // there.
    name_cluster(state, &mut response);
    Ok(response)
}

/// Adds the id of the node's cluster to a response, if the node knows it.
pub(crate) fn name_cluster(state: &ApiState, response: &mut Response) {
    if let Some(catalog) = state.service.catalog() {
        response.headers_mut().insert(KV_CLUSTER, formatted(format_args!("{}", catalog.cluster)));
    }
}

/// Returns the response of a process that answers at all.
pub(crate) fn alive() -> Response {
    "alive\n".into_response()
}

/// Returns whether this node can serve requests: its catalog, its groups' leaders, its log.
///
/// Query parameters other than `serves` and `ns` are ignored: monitoring tools add parameters of their own.
#[cfg_attr(test, utoipa::path(get, path = "/readyz", operation_id = "readyz", tag = "operations",
    responses((status = 200, description = "It can",
        content((String = "text/plain"), (Readiness = "application/json"))))))]
pub(crate) async fn readyz(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let tetrarch_admin::Readiness { overall, linearizable, stale, eventual, mut obstacles } =
        state.admin.readiness();
    let parameters = request.uri().query().unwrap_or_default().split('&');
    let mode = parameters.clone().filter_map(|pair| SERVES.value_in(pair)).next_back();
    let name = parameters.filter_map(|pair| SERVED_NAMESPACE.value_in(pair)).next_back();
    let mut ready = match mode.map(|raw| SERVES.parse(raw)).transpose()? {
        None => overall || name.is_some(),
        Some(Mode::Linearizable) => linearizable,
        Some(Mode::Eventual) => eventual,
    };
    if let Some(raw) = name {
        let name = SERVED_NAMESPACE.parse(raw)?;
        let may_know = knows_namespace(state, (&request).into(), &name);
        let of_namespace = state.admin.namespace_obstacles(&name, may_know);
        if !of_namespace.is_empty() {
            ready = false;
            obstacles = of_namespace;
        }
    }
    let serves = Serves { linearizable, stale, eventual };
    let readiness = Readiness { ready, serves, reasons: obstacles };
    if !ready {
        let detail = readiness.reasons.join("; ");
        let refused = HttpError::refused(ErrorCode::NotReady, detail);
        let problem = refused.problem(state, request_ctx);
        return Ok(not_ready(refused.response(state, request_ctx), problem, readiness));
    }
    Ok(match Accept::of(request.headers()).best(&[TEXT, JSON]) {
        Ok(JSON) => json(StatusCode::OK, &readiness),
        _ => "ready\n".into_response(),
    })
}

/// The body of a refusal, with what the node can serve nevertheless.
#[derive(Serialize)]
struct NotReady {
    #[serde(flatten)]
    problem: Problem,
    serves: Serves,
    reasons: Vec<String>,
}

/// Adds what the node can serve to the body of a refusal.
pub(crate) fn not_ready(response: Response, problem: Problem, readiness: Readiness) -> Response {
    let Readiness { serves, reasons, .. } = readiness;
    let body = serde_json::to_vec(&NotReady { problem, serves, reasons });
    let body = body.expect("a problem holds only strings and numbers");
    response.map(|_plain| Body::from(body))
}

/// Returns all metrics of this node. Namespace names appear only if the user has a permission in every one.
///
/// The format is OpenMetrics. A client that accepts `text/plain` but not OpenMetrics gets the same samples in
/// the classic text format of Prometheus.
#[cfg_attr(test, utoipa::path(get, path = "/metrics", operation_id = "metrics", tag = "operations",
    responses((status = 200, description = "In the text format of OpenMetrics, or of Prometheus",
        content((String = "application/openmetrics-text"), (String = "text/plain"))))))]
pub(crate) async fn metrics(
    state: &ApiState,
    _request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let has_names = knows_all_namespaces(state, (&request).into());
    // Weights do not count: a scraper that merely prefers `text/plain` has always got OpenMetrics.
    let accept = Accept::of(request.headers());
    let accepts = |essence: &str| accept.best(&[essence]).is_ok();
    let (text, format) = if accepts(TEXT) && !accepts(OPENMETRICS_ESSENCE) {
        (state.registry.classic_text(has_names), CLASSIC_METRICS)
    } else {
        (state.registry.text(has_names), OPENMETRICS)
    };
    let mut response = text.into_response();
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(format));
    Ok(response)
}
