//! A client of the HTTP API for tests, which uses none of the servers' code.
//!
//! Why it exists: the typed client retries and uses the known leaders; a test must see every
//! response as it arrived, and must know for every failure whether the request may have had an
//! effect.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{AUTHORIZATION, HeaderMap};
use reqwest::{Method, RequestBuilder};
use tetrarch::wire::{ClusterStatus, ClusterView, KV_GROUP, KV_INDEX, Outcome, Problem, RouteView};
use tokio::time::Instant;

use super::wait::{GIVE_UP_AFTER, POLL_INTERVAL};

/// Longer than any deadline of the servers.
const ANSWER_MAX: Duration = Duration::from_secs(20);

/// Characters that are not escaped in a path.
const PLAIN: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'~').remove(b'/');

/// A client.
#[derive(Clone, Debug)]
pub(crate) struct Api {
    http: reqwest::Client,
}

/// A response, whatever its status.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// A missing response.
#[derive(Clone, Debug)]
pub(crate) enum NoResponse {
    /// The connection was refused: the request certainly had no effect.
    NotSent(String),
    /// The connection broke, or the time ran out: the effect is unknown.
    Lost(String),
}

/// The outcome of a write.
#[derive(Clone, Debug)]
pub(crate) enum WriteOutcome {
    /// Acknowledged.
    Applied(Answer),
    /// It certainly had no effect, according to the server or the connection.
    NotApplied(String),
    /// It may or may not have taken effect.
    Unknown(String),
}

impl Api {
    pub(crate) fn new() -> Self {
        Self::with_headers(HeaderMap::new())
    }

    /// Creates a client that sends a token with each request.
    pub(crate) fn with_token(token: &str) -> Self {
        let mut headers = HeaderMap::new();
        headers.insert(AUTHORIZATION, format!("Bearer {token}").parse().unwrap());
        Self::with_headers(headers)
    }

    fn with_headers(headers: HeaderMap) -> Self {
        let http = reqwest::Client::builder()
            .default_headers(headers)
            .no_proxy()
            .connect_timeout(Duration::from_secs(2))
            .timeout(ANSWER_MAX)
            .build()
            .unwrap();
        Self { http }
    }

    /// Returns the URL of a key of namespace `default`.
    pub(crate) fn key_url(base: &str, key: &[u8]) -> String {
        format!("{base}/v1/ns/default/keys/{}", encode(key))
    }

    pub(crate) async fn put(
        &self,
        base: &str,
        key: &[u8],
        value: Bytes,
    ) -> Result<Answer, NoResponse> {
        self.send(self.request(Method::PUT, &Self::key_url(base, key)).body(value)).await
    }

    pub(crate) async fn get(&self, base: &str, key: &[u8]) -> Result<Answer, NoResponse> {
        self.send(self.request(Method::GET, &Self::key_url(base, key))).await
    }

    pub(crate) async fn get_stale(&self, base: &str, key: &[u8]) -> Result<Answer, NoResponse> {
        let url = format!("{}?read=stale", Self::key_url(base, key));
        self.send(self.request(Method::GET, &url)).await
    }

    pub(crate) async fn delete(&self, base: &str, key: &[u8]) -> Result<Answer, NoResponse> {
        self.send(self.request(Method::DELETE, &Self::key_url(base, key))).await
    }

    /// Returns a request that can still be changed.
    pub(crate) fn request(&self, method: Method, url: &str) -> RequestBuilder {
        self.http.request(method, url)
    }

    /// Sends a GET for any path.
    pub(crate) async fn get_path(&self, base: &str, path: &str) -> Result<Answer, NoResponse> {
        self.send(self.request(Method::GET, &format!("{base}{path}"))).await
    }

    /// Returns the cluster as one node reports it.
    pub(crate) async fn cluster(&self, base: &str) -> Result<ClusterView, String> {
        self.cluster_status(base).await.map(|status| status.view)
    }

    /// Returns the cluster as one node reports it, with what moves.
    pub(crate) async fn cluster_status(&self, base: &str) -> Result<ClusterStatus, String> {
        let answer = self.get_path(base, "/v1/cluster").await.map_err(|s| format!("{s:?}"))?;
        serde_json::from_slice(&answer.body)
            .map_err(|error| format!("status {}: {error}: {}", answer.status, answer.text()))
    }

    /// Returns the route of a key.
    pub(crate) async fn route(&self, base: &str, key: &str) -> Result<RouteView, String> {
        let path = format!("/v1/route?key={}", utf8_percent_encode(key, NON_ALPHANUMERIC));
        let answer = self.get_path(base, &path).await.map_err(|s| format!("{s:?}"))?;
        serde_json::from_slice(&answer.body)
            .map_err(|error| format!("status {}: {error}: {}", answer.status, answer.text()))
    }

    /// Sets a key, and repeats the request until its outcome is known.
    pub(crate) async fn put_surely(&self, base: &str, key: &[u8], value: Bytes) -> Answer {
        self.send_surely(self.request(Method::PUT, &Self::key_url(base, key)).body(value)).await
    }

    /// Sends a write with an idempotency key, and repeats it until a leader has decided it. A busy
    /// machine can cause an election, during which a request may be refused or have an unknown
    /// outcome. Every other response is returned as it is.
    pub(crate) async fn send_surely(&self, request: RequestBuilder) -> Answer {
        static SENT: AtomicU64 = AtomicU64::new(0);
        let key = format!("surely-{}", SENT.fetch_add(1, Ordering::Relaxed));
        self.send_with_key(request, &key).await
    }

    /// Does what [`Self::send_surely`] does, with this idempotency key.
    pub(crate) async fn send_with_key(&self, request: RequestBuilder, key: &str) -> Answer {
        let request = request.header("idempotency-key", key);
        let began = Instant::now();
        loop {
            let again = request.try_clone().expect("the body is in memory");
            let answer = self.send(again).await.expect("the node answers");
            let is_open = |problem: Problem| {
                problem.outcome == Outcome::Unknown || problem.code == "unavailable"
            };
            if !answer.problem().is_some_and(is_open) {
                return answer;
            }
            let unknown = answer.text();
            // A loop of its own: the future of `wait_until` cannot be moved to another task.
            assert!(began.elapsed() < GIVE_UP_AFTER, "the outcome stays unknown: {unknown}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends a request and reads its whole response.
    pub(crate) async fn send(&self, request: RequestBuilder) -> Result<Answer, NoResponse> {
        let response = request.send().await.map_err(|error| no_response(&error))?;
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        let body = response.bytes().await.map_err(|error| NoResponse::Lost(chain(&error)))?;
        Ok(Answer { status, headers, body })
    }
}

fn no_response(error: &reqwest::Error) -> NoResponse {
    if error.is_connect() {
        NoResponse::NotSent(chain(error))
    } else {
        NoResponse::Lost(chain(error))
    }
}

/// Returns an error with its causes, which have the details.
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

fn encode(key: &[u8]) -> String {
    percent_encoding::percent_encode(key, PLAIN).to_string()
}

impl Answer {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.header(name)?.parse().ok()
    }

    pub(crate) fn group(&self) -> Option<u64> {
        self.number(KV_GROUP)
    }

    pub(crate) fn index(&self) -> Option<u64> {
        self.number(KV_INDEX)
    }

    pub(crate) fn etag(&self) -> Option<&str> {
        self.header("etag")
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns the error in the body, if it has the right form.
    pub(crate) fn problem(&self) -> Option<Problem> {
        serde_json::from_slice(&self.body).ok()
    }

    /// Returns whether it says that the key does not exist.
    pub(crate) fn is_missing_key(&self) -> bool {
        self.status == 404 && self.problem().is_some_and(|p| p.code == "key_not_found")
    }
}

/// Returns the outcome of a write from its response.
pub(crate) fn write_outcome(result: Result<Answer, NoResponse>) -> WriteOutcome {
    match result {
        Ok(answer) if matches!(answer.status, 201 | 204) || answer.is_missing_key() => {
            WriteOutcome::Applied(answer)
        }
        Ok(answer) => match answer.problem() {
            Some(p) if p.outcome == Outcome::NotApplied => {
                WriteOutcome::NotApplied(format!("{} {}: {}", p.status, p.code, p.detail))
            }
            Some(p) => WriteOutcome::Unknown(format!("{} {}: {}", p.status, p.code, p.detail)),
            None => WriteOutcome::Unknown(format!("status {} without a problem", answer.status)),
        },
        Err(NoResponse::NotSent(reason)) => WriteOutcome::NotApplied(reason),
        Err(NoResponse::Lost(reason)) => WriteOutcome::Unknown(reason),
    }
}
