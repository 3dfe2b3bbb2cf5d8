//! Connections to Tetrarch for the fast load: HTTP/1.1 with keep-alive or HTTP/2, directly to the
//! leaders.
//!
//! Promises: requests are those that any HTTP client would send (with an idempotency key only if
//! requested); the table of leaders is read once, and again when a response names another leader;
//! outcomes come from the response's body, and a request without a response has an unknown outcome.
//! Each caller opens a connection when it first needs one: a caller that requests only suitable
//! keys has one. Relies on: `node_connection` for the two protocols.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hyper::Method;
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

use super::messages::{NodeRequest, ResponseHead};
use super::node_connection::{ConnectionSettings, Node, NodeConnection};
use super::{LoadConnection, LoadConnections, OperationTimeout, site_of};
use crate::targets::OperationError;
use tetrarch_client::limits::ROUTES_REFRESH_MS;
use tetrarch_client::{Client, Leaders};
use tetrarch_local_cluster::Credentials;
use tetrarch_runtime::{Env, Instant, boxed};
use tetrarch_wire::{
    BatchEnd, BatchResult, CLUSTER_PATH, ClusterView, NDJSON, NamespaceView, Outcome, Problem,
};

/// Whether comparisons use HTTP/2 unless something else is requested.
pub const HTTP2_BY_DEFAULT: bool = true;

/// How the clients use the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientBehaviour {
    /// Each caller sends all requests to the node of its site, whichever node leads.
    pub pinned: bool,
    /// Writes have an idempotency key.
    pub idempotency_keys: bool,
    /// Callers share connections of HTTP/2, instead of one of HTTP/1.1 for each.
    pub http2: bool,
}

/// Connections for one namespace.
#[derive(Debug)]
pub struct TetrarchConnections {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    env: Env,
    behaviour: ClientBehaviour,
    namespace: NamespaceView,
    /// The path of the namespace.
    path: String,
    /// The base URLs of the nodes.
    endpoints: Vec<String>,
    nodes: Vec<Arc<Node>>,
    leaders: Mutex<Arc<Leaders>>,
    /// The number of the newest table.
    table_version: AtomicU64,
    refreshed_at: Mutex<Instant>,
}

impl TetrarchConnections {
    /// Creates connections to the nodes of this client, which has the same credentials, and requests
    /// the table of leaders from one of them.
    ///
    /// # Errors
    ///
    /// When no node answers, or the credentials cannot be used.
    pub async fn new(
        client: &Client,
        credentials: &Credentials,
        namespace: NamespaceView,
        behaviour: ClientBehaviour,
        env: &Env,
    ) -> Result<Self, String> {
        let uses_tls = client.endpoints().iter().any(|url| url.starts_with("https://"));
        let (endpoints, view): (Vec<String>, _) = if behaviour.pinned {
            (client.endpoints().to_vec(), ClusterView::default())
        } else {
            let view =
                client.cluster_status().await.map_err(|error| error.to_string())?.status.view;
            // All nodes that answer, whether or not the client has their URLs. Behind a tunnel their
            // addresses lead nowhere, or to another cluster.
            let (cluster, mut urls) = (view.cluster.clone().unwrap_or_default(), Vec::new());
            for node in view.nodes.iter().filter(|node| node.reachable) {
                let url = client.advertised_url(&node.address);
                if client.leads_to(&url, &cluster).await {
                    urls.push(url);
                }
            }
            (if urls.is_empty() { client.endpoints().to_vec() } else { urls }, view)
        };
        if endpoints.is_empty() {
            return Err("no node is reachable".to_owned());
        }
        let settings = ConnectionSettings::new(behaviour.http2, uses_tls, credentials)?;
        let nodes = endpoints.iter().map(|url| Node::new(url, &settings, env));
        let shared = Shared {
            env: env.clone(),
            behaviour,
            path: format!("/v1/ns/{}", percent_encode(namespace.name.as_bytes(), NON_ALPHANUMERIC)),
            nodes: nodes.collect::<Result<_, _>>()?,
            leaders: Mutex::new(Arc::new(Leaders::of_namespace(&namespace, &view, &endpoints))),
            namespace,
            endpoints,
            table_version: AtomicU64::new(0),
            refreshed_at: Mutex::new(env.clock.now()),
        };
        Ok(Self { shared: Arc::new(shared) })
    }
}

impl Shared {
    /// Returns a new idempotency key, if writes have one.
    fn idempotency_key(&self) -> Option<[u64; 2]> {
        let rng = &self.env.rng;
        self.behaviour.idempotency_keys.then(|| [rng.next(), rng.next()])
    }
}

/// The reason why a site has a connection.
const CONNECTED: &str = "each site has a connection";

impl LoadConnections for TetrarchConnections {
    fn sites(&self) -> u64 {
        u64::try_from(self.shared.endpoints.len()).unwrap_or(1)
    }

    fn routed(&self) -> bool {
        !self.shared.behaviour.pinned && self.shared.endpoints.len() > 1
    }

    fn batch_max(&self, _value_bytes: usize) -> u64 {
        // The server reads a batch line by line, whatever its length.
        u64::MAX
    }

    fn connection(&self, number: u64) -> Box<dyn LoadConnection> {
        let shared = Arc::clone(&self.shared);
        let leaders = Arc::clone(&shared.leaders.lock());
        Box::new(TetrarchConnection {
            site: site_of(number, self.sites()),
            connections: shared.nodes.iter().map(|node| node.connection(number)).collect(),
            table_version: shared.table_version.load(Ordering::Acquire),
            leaders,
            outdated: false,
            shared,
            batch: Vec::new(),
            added: 0,
            timeout: OperationTimeout::default(),
        })
    }
}

struct TetrarchConnection {
    shared: Arc<Shared>,
    /// The index of its own node.
    site: usize,
    connections: Vec<NodeConnection>,
    leaders: Arc<Leaders>,
    table_version: u64,
    /// Whether the table is known to be outdated.
    outdated: bool,
    /// The lines of the next batch, and their number.
    batch: Vec<u8>,
    added: usize,
    timeout: OperationTimeout,
}

impl TetrarchConnection {
    fn site_for(&self, key: &str) -> usize {
        if self.shared.behaviour.pinned {
            return self.site;
        }
        self.leaders.of_key(key.as_bytes()).unwrap_or(self.site)
    }

    /// Prepares a request for a key.
    fn prepare(&mut self, site: usize, method: &Method, key: &str, value: Option<&[u8]>) {
        let (shared, key) = (&self.shared, percent_encode(key.as_bytes(), NON_ALPHANUMERIC));
        let request = NodeRequest {
            method,
            path: format_args!("{}/keys/{key}", shared.path),
            idempotency_key: value.and_then(|_| shared.idempotency_key()),
            content_type: None,
            body: value,
        };
        self.connections.get_mut(site).expect(CONNECTED).prepare(&request);
    }

    /// Sends the prepared request, and receives the response.
    async fn exchange(&mut self, site: usize) -> Result<ResponseHead, OperationError> {
        let connection = self.connections.get_mut(site).expect(CONNECTED);
        let response = self.timeout.wait(connection.send()).await;
        let timed_out = || Err(OperationError::unknown("the request timed out"));
        response.unwrap_or_else(timed_out).map_err(|error| {
            let url = self.shared.endpoints.get(site).map_or("", String::as_str);
            match error {
                OperationError::NotApplied(why) => {
                    OperationError::NotApplied(format!("{url}: {why}"))
                }
                OperationError::Unknown(why) => OperationError::Unknown(format!("{url}: {why}")),
                OperationError::ConditionFailed => OperationError::ConditionFailed,
            }
        })
    }

    /// Returns the body of the last response of a site.
    fn body(&self, site: usize) -> &[u8] {
        self.connections.get(site).expect(CONNECTED).body()
    }

    /// Adopts a newer table, and requests one when a response or a failure has shown that the
    /// present one is outdated. Called before an operation, since a response stays in its connection
    /// until the next request.
    async fn update_leaders(&mut self) {
        if std::mem::take(&mut self.outdated)
            && !self.shared.behaviour.pinned
            && self.may_refresh_leaders()
        {
            for site in 0..self.connections.len() {
                self.connections.get_mut(site).expect(CONNECTED).prepare(&NodeRequest {
                    method: &Method::GET,
                    path: format_args!("{CLUSTER_PATH}"),
                    idempotency_key: None,
                    content_type: None,
                    body: None,
                });
                if self.exchange(site).await.is_err() {
                    continue;
                }
                if let Ok(view) = serde_json::from_slice::<ClusterView>(self.body(site)) {
                    let (namespace, endpoints) = (&self.shared.namespace, &self.shared.endpoints);
                    let leaders = Leaders::of_namespace(namespace, &view, endpoints);
                    *self.shared.leaders.lock() = Arc::new(leaders);
                    self.shared.table_version.fetch_add(1, Ordering::AcqRel);
                    break;
                }
            }
        }
        let table_version = self.shared.table_version.load(Ordering::Acquire);
        if table_version != self.table_version {
            self.table_version = table_version;
            self.leaders = Arc::clone(&self.shared.leaders.lock());
        }
    }

    /// Returns whether this caller may request the table: one at a time, and not too often.
    fn may_refresh_leaders(&self) -> bool {
        let now = self.shared.env.clock.now();
        let mut refreshed_at = self.shared.refreshed_at.lock();
        let free = now.since(*refreshed_at) >= Duration::from_millis(ROUTES_REFRESH_MS);
        if free {
            *refreshed_at = now;
        }
        free
    }

    /// Sends the prepared request; refusals become errors with their text.
    async fn request(&mut self, site: usize) -> Result<ResponseHead, OperationError> {
        let received = self.exchange(site).await;
        self.outdated |= received.as_ref().map_or(true, |response| response.other_leader);
        let response = received?;
        if response.status < 400 {
            Ok(response)
        } else {
            Err(refusal(response.status, self.body(site)))
        }
    }
}

#[boxed]
impl LoadConnection for TetrarchConnection {
    fn is_local_key(&self, key: &str) -> bool {
        self.site_for(key) == self.site
    }

    fn set_time_limit(&mut self, limit: Duration) {
        self.timeout = OperationTimeout::new(limit);
    }

    async fn put(&mut self, key: &str, value: &[u8]) -> Result<(), OperationError> {
        self.update_leaders().await;
        let site = self.site_for(key);
        self.prepare(site, &Method::PUT, key, Some(value));
        let response = self.request(site).await?;
        match response.has_etag {
            true => Ok(()),
            false => {
                Err(OperationError::Unknown(format!("HTTP {} without an ETag", response.status)))
            }
        }
    }

    async fn get(&mut self, key: &str) -> Result<Option<&[u8]>, OperationError> {
        self.update_leaders().await;
        let site = self.site_for(key);
        self.prepare(site, &Method::GET, key, None);
        match self.request(site).await {
            Ok(response) if response.has_etag => Ok(Some(self.body(site))),
            Ok(response) => {
                Err(OperationError::NotApplied(format!("HTTP {} without an ETag", response.status)))
            }
            Err(OperationError::ConditionFailed) => Ok(None),
            Err(error) => Err(error.of_read()),
        }
    }

    async fn transfer(&mut self, from: &str, to: &str) -> Result<(), OperationError> {
        self.update_leaders().await;
        let leader = self.leaders.of_transaction(&[from.as_bytes(), to.as_bytes()]);
        let site = leader.filter(|_| !self.shared.behaviour.pinned).unwrap_or(self.site);
        let shared = &self.shared;
        // The names of accounts need no escapes.
        let body =
            format!(r#"{{"then":[{{"patch":"{from}","add":-1}},{{"patch":"{to}","add":1}}]}}"#);
        self.connections.get_mut(site).expect(CONNECTED).prepare(&NodeRequest {
            method: &Method::POST,
            path: format_args!("{}/txn", shared.path),
            idempotency_key: shared.idempotency_key(),
            content_type: Some("application/json"),
            body: Some(body.as_bytes()),
        });
        self.request(site).await?;
        // The response names the leader of the home, which may be another node.
        self.outdated = false;
        Ok(())
    }

    fn add(&mut self, key: &str, value: &[u8]) {
        let text =
            std::str::from_utf8(value).expect("loads write text, which JSON carries as it is");
        self.added += 1;
        self.batch.extend_from_slice(b"{\"put\":");
        serde_json::to_writer(&mut self.batch, key).expect("a text is plain JSON");
        self.batch.extend_from_slice(b",\"value\":");
        serde_json::to_writer(&mut self.batch, text).expect("a text is plain JSON");
        self.batch.extend_from_slice(b"}\n");
    }

    async fn send(&mut self) -> Result<Vec<Outcome>, OperationError> {
        let added = std::mem::take(&mut self.added);
        self.update_leaders().await;
        let (site, shared) = (self.site, &self.shared);
        let connection = self.connections.get_mut(site).expect(CONNECTED);
        connection.prepare(&NodeRequest {
            method: &Method::POST,
            path: format_args!("{}/batch", shared.path),
            idempotency_key: shared.idempotency_key(),
            content_type: Some(NDJSON),
            body: Some(&self.batch),
        });
        self.batch.clear();
        self.request(site).await?;
        Ok(outcomes(self.body(site), added))
    }
}

/// Returns the outcome of each line; empty when the last line reports that all succeeded and as
/// many lines precede it.
fn outcomes(body: &[u8], added: usize) -> Vec<Outcome> {
    let mut lines = body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let last = body.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    if let Ok(end) = serde_json::from_slice::<BatchEnd>(last)
        && end.failed == 0
        && end.code.is_none()
        && usize::try_from(end.ops) == Ok(added)
        && lines.clone().count() == added + 1
    {
        return Vec::new();
    }
    // A line without a result has an unknown outcome.
    let mut all = vec![Outcome::Unknown; added];
    lines.by_ref().filter_map(|line| serde_json::from_slice::<BatchResult>(line).ok()).for_each(
        |result| {
            let at = result.n.checked_sub(1).and_then(|at| usize::try_from(at).ok());
            if let Some(outcome_slot) = at.and_then(|at| all.get_mut(at)) {
                *outcome_slot = if result.status < 400 { Outcome::Applied } else { result.outcome };
            }
        },
    );
    all
}

/// Returns the error for a refusal; `ConditionFailed` stands for a missing key.
fn refusal(status: u16, body: &[u8]) -> OperationError {
    let Ok(problem) = serde_json::from_slice::<Problem>(body) else {
        // The response may come from an intermediary; only a refusal of the request itself is
        // certain.
        let text = format!("HTTP {status} without a known body");
        let certain = (400..500).contains(&status);
        return if certain {
            OperationError::NotApplied(text)
        } else {
            OperationError::Unknown(text)
        };
    };
    let text = format!("{} ({}, HTTP {status})", problem.detail, problem.code);
    match problem.outcome {
        _ if problem.code == "key_not_found" => OperationError::ConditionFailed,
        Outcome::NotApplied => OperationError::NotApplied(text),
        Outcome::Applied | Outcome::Unknown => OperationError::Unknown(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_outcomes_are_read_line_by_line() {
        let line = |n: u64, status: u16, outcome: &str| {
            format!("{{\"n\":{n},\"status\":{status},\"outcome\":\"{outcome}\"}}\n")
        };
        let end =
            |ops: u64, error: u64| format!("{{\"end\":true,\"ops\":{ops},\"failed\":{error}}}\n");
        let two = line(1, 201, "applied") + &line(2, 200, "applied");
        assert_eq!(outcomes((two.clone() + &end(2, 0)).as_bytes(), 2), []);
        // Fewer results than the last line claims, and an answer that was cut off:
        let one = line(1, 201, "applied");
        let half = [Outcome::Applied, Outcome::Unknown];
        assert_eq!(outcomes((one.clone() + &end(2, 0)).as_bytes(), 2), half);
        assert_eq!(outcomes(one.as_bytes(), 2), half);
        let refused = one + &line(2, 503, "not_applied") + &end(2, 1);
        assert_eq!(outcomes(refused.as_bytes(), 2), [Outcome::Applied, Outcome::NotApplied]);
        assert_eq!(outcomes(two.as_bytes(), 2), [Outcome::Applied; 2]);
    }

    #[test]
    fn refusal_is_certain_only_if_the_node_says_so() {
        assert!(matches!(refusal(404, b"<html>"), OperationError::NotApplied(_)));
        assert!(matches!(refusal(502, b"<html>"), OperationError::Unknown(_)));
        let problem = |code: &str, outcome: &str| {
            serde_json::json!({ "type": "x", "title": "x", "status": 503, "detail": "x", "code": code,
                "outcome": outcome, "request_id": "x" })
            .to_string()
        };
        let of = |code, outcome| refusal(503, problem(code, outcome).as_bytes());
        assert!(matches!(of("unavailable", "not_applied"), OperationError::NotApplied(_)));
        assert!(matches!(of("undetermined", "unknown"), OperationError::Unknown(_)));
        assert_eq!(of("key_not_found", "not_applied"), OperationError::ConditionFailed);
    }
}
