//! The typed client of the HTTP API, used by the command line, the tests and the load generator.
//!
//! Why it exists: one place decides which requests are safe to retry. Every request ends in one of
//! three outcomes: applied, not applied, unknown. The client retries a request that has no second
//! effect, at other endpoints too, until the timeout. By default a write carries a random
//! `Idempotency-Key`, by which the server recognises a retry. The client may therefore retry a
//! write even after its response was lost, and the outcome is `unknown` only when the timeout has
//! passed. Changes of members, settings and access can be `unknown` earlier, if a node refuses the retry.
//!
//! Promises: a call ends within its timeout. The client skips an unreachable endpoint for a moment
//! and sends an endpoint nothing before its `Retry-After` is over. Requests go straight to the
//! group's leader once the routes are known, and to any endpoint before. A client that lives
//! for longer than a second learns the members, and uses them while all its endpoints fail.
//!
//! Relies on: [`tetrarch_wire`] for the names and types of the API, `placement::slots` for the slot
//! of a key, hyper.
//!
//! # Example
//!
//! ```no_run
//! # mod tetrarch { pub use ::tetrarch_client as client; pub use ::{tetrarch_runtime as runtime, tetrarch_wire as wire}; }
//! use std::time::Duration;
//! use tetrarch::client::{Client, ClientOptions, ReadMode, WriteOptions};
//! use tetrarch::runtime::Env;
//!
//! # async fn tour() -> Result<(), tetrarch::client::ClientError> {
//! let options = ClientOptions {
//!     endpoints: vec!["http://127.0.0.1:7101".into(), "http://127.0.0.1:7102".into()],
//!     timeout: Duration::from_secs(5),
//!     pinned: false,
//! };
//! let client = Client::new(options, &Env::system())?;
//! let wrote = client.put("default", b"users/ada", "v1".into()).await?;
//! let got = client.get("default", b"users/ada", ReadMode::Linearizable).await?;
//! assert_eq!(got.and_then(|got| got.etag), wrote.etag);
//! // Only if nobody wrote it meanwhile:
//! let unchanged = WriteOptions { if_match: wrote.etag, ..WriteOptions::default() };
//! match client.put_with("default", b"users/ada", "v2".into(), &unchanged).await {
//!     Err(error) if error.is_precondition_failed() => { /* read it again */ }
//!     other => drop(other?),
//! }
//! # Ok(()) }
//! ```
//!
//! | to | see |
//! |---|---|
//! | read, write, patch one key | [`Client::get`], [`Client::put_with`], [`Client::patch`] |
//! | change a TTL | [`Client::set_ttl`] |
//! | list and count keys | [`Client::scan`], [`Client::count`] |
//! | change several keys at once, or none | [`Txn`], [`Client::txn`], [`Client::transact`] |
//! | write many keys fast | [`Client::batch`] |
//! | follow changes | [`Client::watch`], [`Client::watch_units`], [`Client::mirror`] |
//! | merge concurrent values | [`Client::resolve`] |
//! | let keys expire when a process exits | [`Client::grant_lease`], [`LeaseKeeper`] |
//! | let one process at a time work | [`Client::lock`], [`LockGuard`] |
//! | record the requests of clients | [`Client::trace`] |
//! | use TLS | [`Client::with_connections`], [`ClientTls`] |
//! | send many requests at the same time | [`Client::with_http_version`] |
//! | send requests to leaders on connections of your own | [`Leaders`] |
//! | authenticate | [`Client::with_token`], [`Client::with_token_file`] |
//! | create and delete namespaces | [`Client::create_namespace`] |
//! | keep a namespace in one region | [`Client::create_home`], [`Client::set_home`], [`Client::keep_lease_in`] |
//!
//! Every error says whether the request took effect: [`ClientError::outcome`].

mod auth;
mod backups;
mod batch;
mod call;
mod ceilings;
mod cluster;
#[doc(hidden)]
pub mod connections;
mod encoding;
mod endpoint;
mod endpoints;
mod error;
mod eventual;
mod expected_cluster;
mod export;
mod failure_log;
mod history;
mod http2;
mod http_client;
mod key_export;
mod keys;
mod leaders;
mod leases;
pub mod limits;
mod lines;
mod lists;
mod locks;
mod members;
mod messages;
mod mirror;
mod mode_switch;
mod namespaces;
mod origin;
mod overload;
mod patch;
mod pool;
mod request;
mod resolver;
mod restores;
mod retry;
mod retry_state;
mod rollback;
mod routes;
mod row;
mod scan;
mod second_write;
mod session;
#[cfg(test)]
mod tests;
mod token;
mod trace;
mod transact;
mod ttl;
pub(crate) mod txn;
mod watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use parking_lot::Mutex;

pub use batch::{BatchOp, BatchOrder, BatchResult, BatchSequence};
pub use call::Idempotency;
pub use encoding::{from_base64, from_text, to_base64, to_text};
pub use endpoint::is_loopback;
use endpoints::EndpointSelector;
pub use error::{ClientError, InvalidToken};
pub use expected_cluster::ExpectedCluster;
pub use export::{Copy, lacks};
pub use history::At;
use http_client::HttpClient;
pub use http_client::{ConnectionOptions, Transport};
use http2::Http2;
pub use http2::HttpVersion;
pub use key_export::Exported;
pub use keys::{Fetched, GetResponse, ReadMode, WriteOptions, WriteResponse};
pub use leaders::Leaders;
pub use leases::{LeaseKeeper, LeaseState};
pub use locks::{LockGuard, LockOptions};
pub use mirror::{Mirror, Snapshot};
pub use patch::Patch;
pub use retry::Answer;
pub use rollback::*;
pub use row::{Item, Row};
pub use scan::{DeletedKeys, ItemExpiry, MapPage, Page, ScanRequest};
pub use second_write::PossibleDuplicate;
use session::Session;
pub use trace::TraceRequest;
pub use transact::Transaction;
pub use ttl::Expiry;
pub use txn::{Txn, ops};
pub use watch::{
    Change, ChangeKind, Event, Since, StaleView, Unit, Watch, WatchRequest, WatchStatus,
};

pub use tetrarch_runtime::Env;
use tetrarch_runtime::Instant;
pub use tetrarch_tls::{ClientFiles, ClientTls, TlsError};
pub use tetrarch_wire as wire;

/// Compiles the examples of the guide.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guides/rust-client.md")]
struct Guide;

/// The settings of a client.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// Base URLs of nodes, or `HOST:PORT`; at least one. `HOST:PORT` uses TLS if the client has files for it, or if it
    /// has a token and `HOST` is not loopback.
    pub endpoints: Vec<String>,
    /// The timeout of a call, with all its tries.
    pub timeout: Duration,
    /// Sends requests only to the endpoints, in turn, and learns neither leaders nor members: to see
    /// what *this* node answers.
    pub pinned: bool,
}

/// The group and log index that a response reflects, and the node that served it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPosition {
    /// The group.
    pub group: Option<u64>,
    /// The index in its log.
    pub index: Option<u64>,
    /// The node that served the request.
    pub served_by: Option<u64>,
}

/// How a call reports and ends when it takes long. By default it retries until its timeout and
/// reports nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct RetryPolicy {
    /// Ends a call early when every endpoint has refused connections for this long and none has
    /// ever answered this client.
    pub refused_for: Option<Duration>,
    /// Called with the cause when a call takes long, with a minimum interval between two calls.
    pub notify: Option<fn(&ClientError)>,
}

/// A handle to a cluster. Clones share the connections, the session and the known routes.
#[derive(Clone, Debug)]
pub struct Client {
    inner: Arc<Inner>,
    policy: RetryPolicy,
    http_version: HttpVersion,
    authorization: Option<token::Authorization>,
    on_duplicate: Option<second_write::DuplicateCallback>,
    expected: Option<Arc<ExpectedCluster>>,
    /// The node from which the endpoints relay.
    relayed_to: Option<u64>,
    scans_snapshots: bool,
    scans_siblings: bool,
    range_reads: ReadMode,
    has_minimal_patches: bool,
    throttle: Option<Arc<overload::Throttle>>,
    in_sequence: Option<batch::InSequence>,
}

#[derive(Debug)]
struct Inner {
    /// Sends requests over HTTP/1.1.
    http: HttpClient,
    http2: Http2,
    options: ClientOptions,
    /// The base URLs that the endpoints mean for a client with a token.
    token_endpoints: Vec<String>,
    connections: ConnectionOptions,
    selector: EndpointSelector,
    members: members::MemberFollower,
    session: Session,
    budget: overload::RetryBudget,
    env: Env,
    /// Whether an endpoint has ever answered.
    has_answered: AtomicBool,
    /// Longest request of a batch: half of the last one that a proxy has refused as too large.
    batch_bytes_max: AtomicUsize,
    node_clocks: batch::NodeClocks,
    /// When [`RetryPolicy::notify`] was called last.
    notified_at: Mutex<Option<Instant>>,
}

impl Inner {
    fn new(
        connections: ConnectionOptions,
        options: ClientOptions,
        token_endpoints: Vec<String>,
        env: &Env,
    ) -> Self {
        Self {
            http: HttpClient::new(&connections, HttpVersion::Http1),
            http2: Http2::new(&connections),
            selector: EndpointSelector::new(options.endpoints.clone()),
            options,
            token_endpoints,
            connections,
            members: members::MemberFollower::default(),
            session: Session::default(),
            budget: overload::RetryBudget::default(),
            env: env.clone(),
            has_answered: AtomicBool::new(false),
            batch_bytes_max: AtomicUsize::new(usize::MAX),
            node_clocks: batch::NodeClocks::default(),
            notified_at: Mutex::default(),
        }
    }
}

impl Client {
    /// Creates a client of the cluster that the endpoints belong to. It connects at the first
    /// request.
    ///
    /// # Errors
    ///
    /// When an endpoint is neither `HOST:PORT` nor an `http://` or `https://` URL, or there is none.
    pub fn new(options: ClientOptions, env: &Env) -> Result<Self, ClientError> {
        Self::with_connections(ConnectionOptions::default(), options, env)
    }

    /// Creates a client with options for its connections, such as the files for TLS.
    ///
    /// # Errors
    ///
    /// As for [`Client::new`]; also when an endpoint uses TLS, the options do not say whom to trust,
    /// and the system does not know either.
    ///
    /// # Example
    ///
    /// ```no_run
    /// # mod tetrarch { pub use ::tetrarch_client as client; pub use ::tetrarch_runtime as runtime; }
    /// use tetrarch::client::{Client, ClientFiles, ClientOptions, ClientTls, ConnectionOptions};
    ///
    /// # fn connect(options: ClientOptions) -> Result<Client, Box<dyn std::error::Error>> {
    /// let files = ClientFiles::default().authority("certs/ca.pem");
    /// let files = files.certificate("certs/client-ada.pem", "certs/client-ada-key.pem");
    /// let mut connections = ConnectionOptions::default();
    /// connections.tls = Some(ClientTls::load(&files)?);
    /// let client = Client::with_connections(connections, options, &tetrarch::runtime::Env::system())?;
    /// # Ok(client) }
    /// ```
    pub fn with_connections(
        mut connections: ConnectionOptions,
        mut options: ClientOptions,
        env: &Env,
    ) -> Result<Self, ClientError> {
        let has_tls_files = connections.tls.as_ref().is_some_and(ClientTls::has_files);
        let mut token_endpoints = Vec::new();
        for text in &mut options.endpoints {
            token_endpoints.push(endpoint::read(text, has_tls_files || !is_loopback(text))?);
            *text = endpoint::read(text, has_tls_files)?;
        }
        if options.endpoints.is_empty() {
            return Err(ClientError::Endpoint { endpoint: String::new() });
        }
        if connections.tls.is_none()
            && let Some(url) = options.endpoints.iter().find(|url| url.starts_with(endpoint::TLS))
        {
            connections.tls = Some(endpoint::system_tls(url)?);
        }
        let inner = Inner::new(connections, options, token_endpoints, env);
        Ok(Self {
            inner: Arc::new(inner),
            policy: RetryPolicy::default(),
            http_version: HttpVersion::default(),
            authorization: None,
            on_duplicate: None,
            expected: None,
            relayed_to: None,
            scans_snapshots: false,
            scans_siblings: false,
            range_reads: ReadMode::Usual,
            has_minimal_patches: false,
            throttle: None,
            in_sequence: None,
        })
    }

    /// Returns the client with another retry policy.
    #[must_use]
    pub fn with_retry_policy(self, policy: RetryPolicy) -> Self {
        Self { policy, ..self }
    }

    /// Returns the client with another version of HTTP.
    #[must_use]
    pub fn with_http_version(self, http_version: HttpVersion) -> Self {
        Self { http_version, ..self }
    }

    /// The configured endpoints, each as a base URL.
    pub fn endpoints(&self) -> &[String] {
        &self.inner.options.endpoints
    }

    /// Returns the base URL at which this client reaches an address that a node advertises.
    pub fn advertised_url(&self, address: &str) -> String {
        self.inner.selector.url(address)
    }

    /// The client's session: what it has read and written. Pass it to another client with
    /// [`Client::adopt_session`]; a read there with [`ReadMode::Session`] is then not older.
    pub fn session(&self) -> Option<String> {
        self.inner.session.get()
    }

    /// Merges the session of another client into this client's.
    pub fn adopt_session(&self, session: &str) {
        self.inner.session.take(session);
    }
}
