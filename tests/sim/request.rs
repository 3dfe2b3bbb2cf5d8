//! Sends requests to a simulated node through the router of its HTTP API.
//!
//! Promises: a response is the one that a client over HTTP would get; a missing one has the same
//! meaning as a connection that was refused or broke. Relies on: `http::router`, which `serve`
//! connects to a socket.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Request};
use bytes::Bytes;
use futures_util::StreamExt;
use tetrarch::model::limits::{ETCD_REQUEST_BYTES_DEFAULT, ETCD_TXN_OPS_DEFAULT};
use tetrarch::wire::{KV_GROUP, KV_INDEX, Outcome, Problem};
use tetrarch_etcd::EtcdOptions;
use tower::ServiceExt;

use super::swarm::features::access;
use super::world::World;

/// The namespace that serves the requests below `/v3`, as a listener for etcd's API does.
pub const ETCD_NAMESPACE: &str = "etcd";

/// The header that names another namespace for such a request, as the port of a second listener would.
pub const ETCD_NAMESPACE_HEADER: &str = "simulated-etcd-namespace";

/// The time limit of a client.
const RESPONSE_MAX: Duration = Duration::from_secs(7);

/// A response, whatever its status.
#[derive(Clone, Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

/// The outcome of a request.
#[derive(Clone, Debug)]
pub enum RequestOutcome {
    /// It was executed.
    Applied(Response),
    /// It certainly had no effect.
    NotApplied(String),
    /// It may or may not have taken effect.
    Unknown(String),
}

impl Response {
    /// Returns a header as text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns group and index that the response reflects.
    pub fn position(&self) -> Option<(u64, u64)> {
        let number = |name: &str| self.header(name)?.parse().ok();
        Some((number(KV_GROUP)?, number(KV_INDEX)?))
    }

    /// Returns the index of the write that the value is from.
    pub fn revision(&self) -> Option<u64> {
        let tag = self.header("etag")?.trim_matches('"');
        tag.split_once('-')?.1.parse().ok()
    }

    /// Returns the body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns the error in the body.
    pub fn problem(&self) -> Option<Problem> {
        serde_json::from_slice(&self.body).ok()
    }
}

impl RequestOutcome {
    /// Returns whether the request was understood and refused: repeating it is useless.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::NotApplied(reason) if reason.starts_with('4'))
    }
}

/// Returns a request that reads.
pub fn get(uri: &str) -> Request<Body> {
    let request = Request::builder().method("GET").uri(uri).header("request-timeout", "3s");
    request.body(Body::empty()).expect("the request is well formed")
}

/// Returns a request with a JSON body.
pub fn post(path: &str, body: &str) -> Request<Body> {
    json("POST", path, body)
}

/// Returns a request that changes settings.
pub fn patch(path: &str, body: &str) -> Request<Body> {
    json("PATCH", path, body)
}

fn json(method: &str, path: &str, body: &str) -> Request<Body> {
    Request::builder()
        .method(method)
        .uri(path)
        .header("content-type", "application/json")
        .header("request-timeout", "3s")
        .body(Body::from(body.to_owned()))
        .expect("the request is well formed")
}

/// Sends a request to a node and returns its outcome.
pub async fn send(world: &World, node: u64, request: Request<Body>) -> RequestOutcome {
    match tokio::time::timeout(RESPONSE_MAX, exchange(world, node, request)).await {
        Ok(Ok(response)) => classify(response),
        Ok(Err(outcome)) => outcome,
        Err(_elapsed) => RequestOutcome::Unknown("no response".to_owned()),
    }
}

/// Sends a request to a node, and waits for the response without a time limit.
///
/// # Errors
///
/// The outcome of a request whose connection is refused or breaks.
pub async fn exchange(
    world: &World,
    node: u64,
    request: Request<Body>,
) -> Result<Response, RequestOutcome> {
    exchange_while(world, node, request, |_| true).await
}

/// Like [`exchange`], but closes the connection after a chunk of the body for which `reads_on` returns false.
pub async fn exchange_while(
    world: &World,
    node: u64,
    mut request: Request<Body>,
    mut reads_on: impl FnMut(&[u8]) -> bool,
) -> Result<Response, RequestOutcome> {
    if world.plan.features.contains(&access::NAME) {
        let admin = format!("Bearer {}", access::token("admin"));
        request.headers_mut().entry("authorization").or_insert(admin.parse().unwrap());
    }
    let node_run = world.node_run(node);
    let Some((node_run, up)) = node_run.and_then(|run| Some((Arc::clone(&run), run.up()?))) else {
        return Err(RequestOutcome::NotApplied("the connection was refused".to_owned()));
    };
    let mut router = up.router().clone();
    if request.uri().path().starts_with("/v3/") {
        let named = request.headers().get(ETCD_NAMESPACE_HEADER);
        let options = EtcdOptions {
            namespace: named.map_or(ETCD_NAMESPACE, |name| name.to_str().unwrap()).into(),
            progress_every: Duration::from_secs(600),
            is_https: false,
            request_bytes_max: ETCD_REQUEST_BYTES_DEFAULT,
            txn_ops_max: ETCD_TXN_OPS_DEFAULT,
        };
        let api = router.other_api().expect("the node is built");
        router = tetrarch_etcd::service(api, up.etcd().clone(), options);
    }
    drop(up);
    let response = async {
        let Ok(response) = router.oneshot(request).await;
        let (parts, body) = response.into_parts();
        let (mut chunks, mut body) = (body.into_data_stream(), Vec::new());
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| RequestOutcome::Unknown(error.to_string()))?;
            body.extend_from_slice(&chunk);
            if !reads_on(&chunk) {
                break;
            }
        }
        Ok(Response { status: parts.status.as_u16(), headers: parts.headers, body: body.into() })
    };
    tokio::select! {
        biased;
        () = node_run.stopping.cancelled() => {
            Err(RequestOutcome::Unknown("the connection broke".to_owned()))
        }
        response = response => response,
    }
}

fn classify(response: Response) -> RequestOutcome {
    let is_missing = |problem: &Problem| problem.code == "key_not_found";
    if response.status < 400 || response.problem().as_ref().is_some_and(is_missing) {
        return RequestOutcome::Applied(response);
    }
    match response.problem() {
        Some(problem) => {
            let text = format!("{} {}: {}", problem.status, problem.code, problem.detail);
            match problem.outcome {
                Outcome::NotApplied => RequestOutcome::NotApplied(text),
                Outcome::Unknown | Outcome::Applied => RequestOutcome::Unknown(text),
            }
        }
        None => RequestOutcome::Unknown(format!("status {}: {}", response.status, response.text())),
    }
}
