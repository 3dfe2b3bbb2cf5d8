//! Responses of a node that cannot serve requests, because it is starting, has no connection to
//! spare, or requires TLS.
//!
//! Why it exists: an orchestrator kills a node that is silent while it reads its files. A node at
//! its connection limit must still be reachable for the other nodes.
//!
//! Promises: `/livez` always answers 200; a refusal is a problem with outcome `not_applied`.
//! Relies on: [`HttpService`], which switches to the node's own service.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, header};
use axum::response::Response;
use tokio::sync::SetOnce;

use crate::connection::dispatch::HttpService;
use crate::handlers::probes::{alive, not_ready};
use crate::handlers::ui;
use crate::request::error::{problem, status};
use crate::request::parse::request_id;
use tetrarch_peer::PEER_PATH;
use tetrarch_runtime::Env;
use tetrarch_service::{ErrorCode, Outcome};
use tetrarch_wire::{self as wire, PROBLEM_JSON, Problem, Readiness, Serves};

/// Returns whether a path is that of a health check, of the native API or of etcd's.
pub(crate) fn is_health_check(path: &str) -> bool {
    matches!(path.split('/').nth(1), Some("livez" | "readyz" | "health"))
}

/// The HTTP service of a node that is starting.
#[derive(Clone, Debug)]
pub struct Starting {
    built: Arc<SetOnce<HttpService>>,
    env: Env,
}

impl Starting {
    /// Creates the service for a node that is not built yet.
    pub fn new(env: &Env) -> Self {
        Self { built: Arc::default(), env: env.clone() }
    }

    /// Returns the service that answers from now on, and switches to the node's own service.
    pub fn service(&self, cors_origins: Vec<String>) -> HttpService {
        let this = self.clone();
        let answer = move |request: Request| {
            let this = this.clone();
            async move { this.answer(request).await }
        };
        HttpService::until(
            Arc::clone(&self.built),
            Router::new().fallback(answer),
            cors_origins.into(),
        )
    }

    /// Switches to the node's own service, also on open connections.
    ///
    /// # Panics
    ///
    /// Panics when called twice.
    pub fn switch_to(&self, service: HttpService) {
        assert!(self.built.set(service).is_ok(), "a node is built once");
    }

    async fn answer(&self, request: Request) -> Response {
        let path = request.uri().path();
        if path == PEER_PATH {
            // The other node waits until its own timeout.
            return self.built.wait().await.handle(request).await;
        }
        if path == "/livez" {
            return alive();
        }
        if path == ui::PAGE_PATH {
            return ui::response();
        }
        let doing = self.env.tasks.progress().text();
        let doing = doing.unwrap_or_else(|| "no progress reported yet".to_owned());
        let detail = format!("the node is starting: {doing}");
        if path != "/readyz" {
            return refusal(&self.env, &request, ErrorCode::Unavailable, detail).0;
        }
        let reasons = vec![detail.clone()];
        let (response, problem) = refusal(&self.env, &request, ErrorCode::NotReady, detail);
        not_ready(response, problem, Readiness { ready: false, serves: Serves::default(), reasons })
    }
}

/// Returns the service for a client without TLS at a node that requires it.
pub(crate) fn without_tls(env: &Env) -> HttpService {
    let env = env.clone();
    let answer = move |request: Request| {
        let detail = "this node requires TLS: use https:// instead of http://";
        let (mut response, _) = refusal(&env, &request, ErrorCode::TlsRequired, detail.to_owned());
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        std::future::ready(response)
    };
    Router::new().fallback(answer).into()
}

/// Returns the service for a connection beyond the limit. It serves other nodes and probes, refuses
/// all other requests, and closes the connection after one request.
pub(crate) fn without_permit(service: &HttpService, env: &Env) -> HttpService {
    let current = service.current();
    let (service, env) = (current.clone(), env.clone());
    let answer = move |request: Request| {
        let (service, env) = (service.clone(), env.clone());
        async move {
            if request.uri().path() == PEER_PATH {
                return service.handle(request).await;
            }
            let is_probe =
                is_health_check(request.uri().path()) || request.uri().path() == "/metrics";
            let mut response = if is_probe {
                service.handle(request).await
            } else {
                service.refused_connection();
                let detail = "this node is at its connection limit: use another node, or \
                    raise its limit of open files";
                refusal(&env, &request, ErrorCode::Overloaded, detail.to_owned()).0
            };
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            response
        }
    };
    current.replaced_by(Router::new().fallback(answer))
}

fn refusal(env: &Env, request: &Request, code: ErrorCode, detail: String) -> (Response, Problem) {
    let id = request_id(request.headers()).map(|(id, _)| id);
    let id = id.unwrap_or_else(|| format!("{:016x}", env.rng.next()));
    let id_value = HeaderValue::try_from(&id);
    let problem = problem(code, detail, Outcome::NotApplied, id);
    let body = serde_json::to_vec(&problem).expect("a problem holds only strings and numbers");
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status(code);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
    if let Some(seconds) = problem.retry_after {
        headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }
    if let Ok(id) = id_value {
        headers.insert(HeaderName::from_static(wire::REQUEST_ID), id);
    }
    (response, problem)
}

#[cfg(test)]
mod tests {
    use axum::body::to_bytes;
    use serde_json::Value;

    use super::*;

    async fn get(service: &HttpService, path: &str) -> (u16, Value) {
        let request = Request::builder().uri(path).body(Body::empty()).unwrap();
        let response = service.current().handle(request).await;
        let status = response.status().as_u16();
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        (status, serde_json::from_slice(&body).unwrap_or_default())
    }

    #[tokio::test(start_paused = true)]
    async fn a_starting_node_is_alive_and_reports_its_progress() {
        let env = Env::tokio();
        let starting = Starting::new(&env);
        let service = starting.service(Vec::new());
        env.tasks.progress().set("reading the log");
        assert_eq!(get(&service, "/livez").await.0, 200);
        assert_eq!(get(&service, "/ui").await.0, 200, "the page says what the node is doing");
        let (status, body) = get(&service, "/readyz").await;
        assert_eq!((status, &body["code"]), (503, &Value::from("not_ready")));
        assert_eq!(body["reasons"][0], "the node is starting: reading the log");
        assert_eq!(body["serves"]["eventual"], false);
        let (status, body) = get(&service, "/v1/ns/default/keys/k").await;
        assert_eq!((status, &body["outcome"]), (503, &Value::from("not_applied")));
        // The other node waits, and is served as soon as this node is built.
        let (peer, ()) = tokio::join!(get(&service, PEER_PATH), async {
            starting.switch_to(Router::new().fallback(|| async { "7" }).into());
        });
        assert_eq!(peer, (200, Value::from(7)));
        assert_eq!(get(&service, "/v1/cluster").await, (200, Value::from(7)));
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_permit_only_probes_and_nodes_are_served() {
        let inner: HttpService = Router::new().fallback(|| async { "7" }).into();
        let service = without_permit(&inner, &Env::tokio());
        for path in [PEER_PATH, "/livez", "/readyz", "/health", "/metrics"] {
            assert_eq!(get(&service, path).await, (200, Value::from(7)), "{path}");
        }
        let (status, body) = get(&service, "/v1/ns/default/watch").await;
        assert_eq!((status, &body["code"]), (503, &Value::from("overloaded")));
        assert_eq!(body["outcome"], "not_applied");
    }
}
