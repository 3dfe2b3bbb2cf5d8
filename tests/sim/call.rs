//! Describes an HTTP request, so that it can be sent more than once.

use std::fmt;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Method, Request};
use serde_json::Value;

use crate::simulation::request::Response;

/// The time that a node gets for a request, unless the call names another.
const TIMEOUT: Duration = Duration::from_secs(1);

/// How much longer than the node a client waits.
const CLIENT_MARGIN: Duration = Duration::from_millis(100);

/// A request.
#[derive(Clone, Debug)]
pub struct Call {
    method: Method,
    path: String,
    headers: Vec<(&'static str, String)>,
    body: String,
    timeout: Duration,
    wait: Duration,
}

impl Call {
    /// Creates a request without headers.
    pub fn new(method: Method, path: &str, body: &str) -> Self {
        let (path, body) = (path.to_owned(), body.to_owned());
        Self { method, path, headers: Vec::new(), body, timeout: TIMEOUT, wait: Duration::ZERO }
    }

    /// Creates a `GET`.
    pub fn get(path: &str) -> Self {
        Self::new(Method::GET, path, "")
    }

    /// Creates a `PUT`.
    pub fn put(path: &str, value: &str) -> Self {
        Self::new(Method::PUT, path, value)
    }

    /// Creates a `DELETE`.
    pub fn delete(path: &str) -> Self {
        Self::new(Method::DELETE, path, "")
    }

    /// Creates a `POST` with a JSON body.
    pub fn post(path: &str, body: &Value) -> Self {
        Self::new(Method::POST, path, &body.to_string()).header("content-type", "application/json")
    }

    /// Creates a `PATCH` of a key with an operation.
    pub fn patch(path: &str, operation: &Value) -> Self {
        Self::new(Method::PATCH, path, &operation.to_string())
            .header("content-type", "application/kv-op+json")
    }

    /// Adds a header.
    pub fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    /// Sets `Request-Timeout`.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Lets the client wait this much longer, for a request whose body asks the node to wait.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    /// Returns whether this is a write without an idempotency key.
    pub fn lacks_idempotency_key(&self) -> bool {
        let has_key = self.headers.iter().any(|(name, _)| *name == "idempotency-key");
        self.method != Method::GET && !has_key
    }

    /// Returns the time after which the client closes the connection.
    pub fn client_timeout(&self) -> Duration {
        self.timeout + self.wait + CLIENT_MARGIN
    }

    /// Returns the HTTP request.
    pub fn request(&self) -> Request<Body> {
        let mut request = Request::builder().method(&self.method).uri(&self.path);
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let request = request.header("request-timeout", duration_text(self.timeout));
        request.body(Body::from(self.body.clone())).expect("the request is well formed")
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {:.100}", self.method, self.path, self.body)
    }
}

impl Response {
    /// Returns the body as JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Returns the value of a metric in a response of `/metrics`.
    pub fn metric(&self, name: &str) -> Option<u64> {
        let text = self.text();
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
        Some(value.parse().expect("the metric is a whole number"))
    }

    /// Returns the age that a stale read states, if it knows one.
    pub fn age(&self) -> Option<Duration> {
        self.header("kv-read")?.split_once("age-ms=")?.1.parse().ok().map(Duration::from_millis)
    }

    /// Returns the error code in the body; it is empty for a success.
    pub fn code(&self) -> String {
        self.problem().map(|problem| problem.code.to_string()).unwrap_or_default()
    }
}

/// Returns a duration as the API accepts it.
pub fn duration_text(duration: Duration) -> String {
    format!("{}ms", duration.as_millis())
}

/// Returns the path of a key in the namespace `default`.
pub fn key_path(key: &str) -> String {
    format!("/v1/ns/default/keys/{key}")
}

/// A kind of linearizable read of one key that takes no log entry.
#[derive(Clone, Copy, Debug)]
pub enum Read {
    Get,
    Scan,
    Snapshot,
}

impl Read {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::Get, Self::Scan, Self::Snapshot];

    /// Returns the request.
    pub fn call(self, namespace: &str, key: &str) -> Call {
        let base = format!("/v1/ns/{namespace}");
        match self {
            Self::Get => Call::get(&format!("{base}/keys/{key}")),
            Self::Scan => Call::get(&format!("{base}/keys?prefix={key}")),
            Self::Snapshot => Call::get(&format!("{base}/keys?prefix={key}&snapshot=1")),
        }
    }

    /// Returns the value in a response, or else its whole body.
    pub fn value(self, response: &Response) -> String {
        if matches!(self, Self::Get) {
            return response.text();
        }
        response.json()["items"][0]["value"].as_str().map_or_else(|| response.text(), str::to_owned)
    }
}
