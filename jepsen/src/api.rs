//! A client of the HTTP API for the harness: one request, one response, no retries.
//!
//! Why it exists: one place decides what a response means for the history, from the server's
//! `outcome` alone. Promises: a request without a complete response is `Unknown`, unless the
//! connection was refused before anything was sent. Relies on: none of the server's code.

mod batch;
mod batch_results;
mod etcd;
mod repeats;
#[cfg(test)]
pub(crate) mod test_node;
mod variations;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use reqwest::Method;
use reqwest::header::{AUTHORIZATION, HeaderName};
use serde_json::Value as Json;

pub use etcd::{ETCD_NAMESPACE, etcd_failure};
pub use repeats::RepeatPolicy;
pub use variations::{Variations, VariationsCount};

use crate::checker::anomalies::etag_position;
use crate::command_line::CommandLine;
use crate::completion::{Completion, OperationOutcome};
use crate::history::LogPosition;
use crate::http_client::{Credentials, HttpClient};
use crate::node_urls::NodeUrls;

/// The time limit for establishing a connection.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// How much longer than the server the client waits for a response.
const GRACE: Duration = Duration::from_secs(1);

/// The header with the time limit of a request at the server.
pub const REQUEST_TIMEOUT: &str = "request-timeout";

/// The outcome of a request, as the history records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request took effect, or a read was answered.
    Applied,
    /// The request certainly had no effect.
    NotApplied,
    /// It is not known whether the request took effect.
    Unknown,
}

/// The error when the cluster could not be used in a phase in which it must work.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {why}")]
pub struct ApiError {
    /// What was tried.
    pub what: String,
    /// What happened.
    pub why: String,
}

/// A request to a node.
#[derive(Clone, Debug)]
pub struct Request {
    /// The method.
    pub method: Method,
    /// The path and the query, from the `/`.
    pub path: String,
    /// Headers.
    pub headers: Vec<(&'static str, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl Request {
    /// Creates a request without headers and body.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), headers: Vec::new(), body: Vec::new() }
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    /// Sets the body.
    #[must_use]
    pub fn body(self, body: impl Into<Vec<u8>>) -> Self {
        Self { body: body.into(), ..self }
    }

    /// Returns its idempotency key.
    fn idempotency_key(&self) -> Option<&str> {
        let mut headers = self.headers.iter();
        headers.find(|(name, _)| *name == "idempotency-key").map(|(_, text)| text.as_str())
    }
}

/// A response, or the reason why there is none.
#[derive(Clone, Debug)]
pub struct Reply {
    /// The node that received the request.
    pub node: u32,
    /// The HTTP status; 0 without a response.
    pub status: u16,
    /// The headers, with names in lower case.
    pub headers: BTreeMap<String, String>,
    /// The body.
    pub body: Vec<u8>,
    /// What the history records of the request.
    pub outcome: Outcome,
    /// The error code, or the transport error.
    pub error: Option<String>,
    /// Whether groups are split or merged in this run.
    pub has_reshardings: bool,
}

impl Reply {
    /// Returns the reply for a request without a response, whose outcome is unknown.
    fn lost(node: u32, why: &str) -> Self {
        Self {
            node,
            status: 0,
            headers: BTreeMap::new(),
            body: Vec::new(),
            outcome: Outcome::Unknown,
            error: Some(why.to_owned()),
            has_reshardings: false,
        }
    }

    /// Returns a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    /// Returns the body as JSON, or null if it is not JSON.
    pub fn json(&self) -> Json {
        serde_json::from_slice(&self.body).unwrap_or(Json::Null)
    }

    /// Returns the body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns the log position that the response reflects.
    pub fn log_position(&self) -> Option<LogPosition> {
        let number = |name| self.header(name)?.parse().ok();
        Some(LogPosition { group: number("kv-group")?, index: number("kv-index")? })
    }

    /// Returns whether it is the stored response of an earlier try.
    pub fn is_replayed(&self) -> bool {
        self.header("kv-replayed") == Some("?1")
    }

    /// Returns the position at which the request was executed. In a response that is replayed after a resharding,
    /// `KV-Group` names the new group, while `KV-Index` is the old one's. Only an ETag then tells that group.
    fn executed_position(&self) -> Option<LogPosition> {
        let reported = self.log_position()?;
        if !(self.has_reshardings && self.is_replayed()) {
            return Some(reported);
        }
        let (group, index) = etag_position(self.header("etag")?)?;
        (index == reported.index).then_some(LogPosition { group, index })
    }

    /// Returns the completion for this response, without a value. The caller must handle before
    /// this call a response that it counts as a success despite its status, such as a 404 to a
    /// read.
    pub fn completion(&self) -> Completion {
        let error = self.error.clone().unwrap_or_default();
        let outcome = match self.outcome {
            Outcome::Applied => OperationOutcome::Ok,
            Outcome::NotApplied => OperationOutcome::Fail(error),
            Outcome::Unknown => OperationOutcome::Info(error),
        };
        Completion {
            outcome,
            value: crate::history::Value::Nil,
            node: Some(self.node),
            log_position: self.executed_position(),
            extra: BTreeMap::new(),
        }
    }
}

/// The nodes of the cluster under test.
#[derive(Debug)]
pub struct Api {
    http: HttpClient,
    nodes: NodeUrls,
    timeout: Duration,
    run: String,
    topology: &'static str,
    /// The region in which the workload's namespaces have their home.
    home: Option<&'static str>,
    /// Whether groups are split or merged in this run.
    has_reshardings: bool,
    /// Whether some nodes run an older release.
    pub(crate) has_older_release: bool,
    command_line: Option<CommandLine>,
    variations: Option<Variations>,
    /// The number of responses over HTTP/2.
    http2_responses: AtomicU64,
}

/// Creates an HTTP client; with `http2`, it speaks only HTTP/2.
fn http_client(http2: bool) -> Result<HttpClient, ApiError> {
    let failed =
        |error: reqwest::Error| ApiError { what: "the HTTP client".into(), why: error.to_string() };
    HttpClient::new(CONNECT_WITHIN, http2).map_err(failed)
}

impl Api {
    /// Creates a client for the nodes of a list, which may change; `timeout` is the time limit of
    /// each request at the server.
    ///
    /// # Errors
    ///
    /// When the HTTP client cannot be created.
    pub fn new(nodes: NodeUrls, timeout: Duration) -> Result<Self, ApiError> {
        Ok(Self {
            http: http_client(false)?,
            nodes,
            timeout,
            run: "run".into(),
            topology: "mesh",
            home: None,
            has_older_release: false,
            has_reshardings: false,
            command_line: None,
            variations: None,
            http2_responses: AtomicU64::new(0),
        })
    }

    /// Sends all requests over HTTP/2, through one connection to each node.
    ///
    /// # Errors
    ///
    /// When the HTTP client cannot be created.
    pub fn with_http2(self) -> Result<Self, ApiError> {
        let http = http_client(true)?.with_credentials(self.http.credentials());
        Ok(Self { http, ..self })
    }

    /// Uses these credentials for all requests.
    #[must_use]
    pub fn with_credentials(self, credentials: Option<&Credentials>) -> Self {
        Self { http: self.http.with_credentials(credentials), ..self }
    }

    /// Returns the number of responses that came over HTTP/2.
    pub fn http2_responses(&self) -> u64 {
        self.http2_responses.load(Ordering::Relaxed)
    }

    /// Sets the name of this run, which no other run on the same cluster has.
    #[must_use]
    pub fn named(self, run: impl Into<String>) -> Self {
        Self { run: run.into(), ..self }
    }

    /// Sets the topology of the eventual namespaces that workloads create.
    #[must_use]
    pub(crate) fn with_topology(self, topology: &'static str) -> Self {
        Self { topology, ..self }
    }

    /// Returns the topology for new eventual namespaces.
    pub(crate) const fn topology(&self) -> &'static str {
        self.topology
    }

    /// Gives the namespaces that workloads create a home in this region.
    #[must_use]
    pub(crate) fn with_home(self, home: Option<&'static str>) -> Self {
        Self { home, ..self }
    }

    /// Says whether groups are split or merged in this run.
    #[must_use]
    pub(crate) fn with_reshardings(self, has_reshardings: bool) -> Self {
        Self { has_reshardings, ..self }
    }

    /// Returns whether the workload's namespaces have a home.
    pub(crate) const fn has_home(&self) -> bool {
        self.home.is_some()
    }

    /// Returns the settings of a new namespace of the workload, with the home of the run if it has one.
    pub(crate) fn add_home_to(&self, mut settings: Json) -> Json {
        if let Some((home, fields)) = self.home.zip(settings.as_object_mut()) {
            fields.retain(|name, value| name != "layout" || *value != "spread");
            fields.insert("home".to_owned(), home.into());
        }
        settings
    }

    /// Lets workloads run commands of the server's binary, if the run has one.
    #[must_use]
    pub(crate) fn with_command_line(self, command_line: Option<CommandLine>) -> Self {
        Self { command_line, ..self }
    }

    /// Returns the command line of the server's binary; an attached cluster has none.
    pub(crate) const fn command_line(&self) -> Option<&CommandLine> {
        self.command_line.as_ref()
    }

    /// Creates another client for the same nodes and run, with the same credentials, over HTTP/1.1 and
    /// without variations.
    ///
    /// # Errors
    ///
    /// When the HTTP client cannot be created.
    pub fn same(&self) -> Result<Self, ApiError> {
        let mut same = Self::new(self.nodes.clone(), self.timeout)?.named(self.run.clone());
        same.has_older_release = self.has_older_release;
        let same = same.with_command_line(self.command_line.clone()).with_home(self.home);
        Ok(same.with_topology(self.topology).with_credentials(self.http.credentials()))
    }

    /// Adds variations: some writes are repeated, and some keys are used through batches.
    #[must_use]
    pub fn with_variations(self, variations: Variations) -> Self {
        Self { variations: Some(variations), ..self }
    }

    /// Returns what clients do besides plain requests.
    pub fn variations(&self) -> Option<&Variations> {
        self.variations.as_ref()
    }

    /// Returns a name that no other run on this cluster uses, for a namespace or the start of an
    /// idempotency key.
    pub fn unique_name(&self, what: &str) -> String {
        format!("{what}-{}", self.run)
    }

    /// Returns the numbers of the nodes that clients use now.
    pub fn nodes(&self) -> Vec<u32> {
        self.nodes.numbers()
    }

    /// Returns the list of the nodes, which changes when nodes join and leave.
    pub fn node_urls(&self) -> &NodeUrls {
        &self.nodes
    }

    /// Returns the base URL of a node.
    pub fn url(&self, node: u32) -> Option<String> {
        self.nodes.url(node)
    }

    /// Returns the time limit of a request at the server; the client waits a little longer.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns the HTTP client, for streams.
    pub fn http(&self) -> &HttpClient {
        &self.http
    }

    /// Sends a request to a node once: alone, or with variations perhaps in a batch and recorded for
    /// repeats.
    pub async fn send(&self, node: u32, request: Request) -> Reply {
        let reply = match &self.variations {
            Some(variations) => variations.send(self, node, request).await,
            None => self.send_plainly(node, request).await,
        };
        Reply { has_reshardings: self.has_reshardings, ..reply }
    }

    /// Sends a request to a node once, unchanged.
    async fn send_plainly(&self, node: u32, request: Request) -> Reply {
        self.send_to(node, self.url(node), request).await
    }

    /// Sends a request once to a base URL of a node, which a node that has left lacks.
    /// The future is boxed, so that the compiler does not check it again for each workload.
    fn send_to(&self, node: u32, url: Option<String>, request: Request) -> BoxFuture<'_, Reply> {
        Box::pin(self.exchange_with(node, url, request))
    }

    async fn exchange_with(&self, node: u32, url: Option<String>, request: Request) -> Reply {
        let nothing = |outcome, error: String| Reply { outcome, ..Reply::lost(node, &error) };
        let Some(url) = url else {
            return nothing(Outcome::NotApplied, format!("no node {node}"));
        };
        let mut sending = self
            .http
            .request(request.method.clone(), format!("{url}{}", request.path))
            .timeout(self.timeout + GRACE)
            .header(REQUEST_TIMEOUT, format!("{}ms", self.timeout.as_millis()));
        for (name, value) in &request.headers {
            sending = match value.parse() {
                // The token of another user and a shorter time limit replace those of the client.
                Ok(own) if *name == AUTHORIZATION || *name == REQUEST_TIMEOUT => {
                    sending.headers([(HeaderName::from_static(name), own)].into_iter().collect())
                }
                _ => sending.header(*name, value),
            };
        }
        let response = match self.http.send(sending.body(request.body)).await {
            Ok(response) => response,
            // Without a connection, no byte of the request was sent.
            Err(error) if error.is_connect() => {
                return nothing(Outcome::NotApplied, "no-connection".into());
            }
            Err(error) => return nothing(Outcome::Unknown, broken(error.is_timeout())),
        };
        if response.version() == reqwest::Version::HTTP_2 {
            self.http2_responses.fetch_add(1, Ordering::Relaxed);
        }
        let status = response.status().as_u16();
        let headers = response
            .headers()
            .iter()
            .map(|(name, value)| {
                (name.as_str().to_owned(), String::from_utf8_lossy(value.as_bytes()).into_owned())
            })
            .collect();
        match response.bytes().await {
            Ok(body) => classify(node, status, headers, body.to_vec()),
            Err(error) => nothing(Outcome::Unknown, broken(error.is_timeout())),
        }
    }
}

fn broken(is_timeout: bool) -> String {
    if is_timeout { "timeout".into() } else { "connection-lost".into() }
}

fn classify(node: u32, status: u16, headers: BTreeMap<String, String>, body: Vec<u8>) -> Reply {
    let (outcome, error) = if (200..400).contains(&status) {
        (Outcome::Applied, None)
    } else {
        let problem: Json = serde_json::from_slice(&body).unwrap_or(Json::Null);
        let text = |field: &str| problem.get(field).and_then(Json::as_str).map(str::to_owned);
        // Any other response leaves the outcome unknown, even a 4xx without a body.
        let outcome = match text("outcome").as_deref() {
            Some("not_applied") => Outcome::NotApplied,
            _ => Outcome::Unknown,
        };
        (outcome, Some(text("code").unwrap_or_else(|| format!("status-{status}"))))
    };
    Reply { node, status, headers, body, outcome, error, has_reshardings: false }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replayed_write_keeps_the_group_that_executed_it() {
        let headers =
            [("kv-group", "11"), ("kv-index", "82"), ("etag", "\"1-82\""), ("kv-replayed", "?1")];
        let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut reply =
            Reply { has_reshardings: true, ..classify(1, 204, headers.into(), Vec::new()) };
        assert_eq!(reply.completion().log_position, Some(LogPosition { group: 1, index: 82 }));
        reply.headers.remove("etag");
        assert_eq!(reply.completion().log_position, None);
        reply.has_reshardings = false;
        assert_eq!(reply.completion().log_position, Some(LogPosition { group: 11, index: 82 }));
    }

    #[test]
    fn only_not_applied_makes_a_failure_certain() {
        let reply = |status, body: &str| classify(1, status, BTreeMap::new(), body.into());
        let refused = r#"{"outcome":"not_applied","code":"unavailable"}"#;
        assert_eq!(reply(503, refused).outcome, Outcome::NotApplied);
        assert_eq!(reply(503, refused).error.as_deref(), Some("unavailable"));
        assert_eq!(reply(503, "").outcome, Outcome::Unknown);
        assert_eq!(reply(500, r#"{"outcome":"unknown"}"#).outcome, Outcome::Unknown);
        // The checkers need the result of a write, and treat one without it as possibly applied.
        let committed = r#"{"outcome":"applied","code":"unacknowledged"}"#;
        assert_eq!(reply(504, committed).outcome, Outcome::Unknown);
        assert_eq!(reply(204, "").outcome, Outcome::Applied);
    }
}
