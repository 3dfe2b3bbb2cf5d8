//! The connection pools of a client, one for each address.
//!
//! A load balancer or NAT gateway that forgets its connections answers nothing on them. Each retry would draw the next
//! dead one, so an address that was silent gets a new pool. Requests under way finish in the old one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;
use reqwest::Body;
use tokio::time::Instant;

use super::http_client::{ConnectionOptions, TimedConnector};
use super::http2::HttpVersion;
use super::resolver::Resolver;
use crate::limits;

/// The connections to one address.
#[derive(Debug)]
pub(super) struct Pool {
    pub(super) plain: reqwest::Client,
    /// `None` if the client has no files for TLS and no endpoint uses TLS.
    pub(super) tls: Option<Client<TimedConnector, Body>>,
}

#[derive(Debug, Default)]
struct Address {
    /// The pool, and when it was created.
    pool: Option<(Arc<Pool>, Instant)>,
    /// When a request last got no response in time.
    silent_at: Option<Instant>,
}

/// The pools for one version of HTTP.
#[derive(Debug)]
pub(super) struct Pools {
    options: ConnectionOptions,
    version: HttpVersion,
    resolver: Resolver,
    /// By `host:port`.
    addresses: Mutex<HashMap<String, Address>>,
}

impl Pools {
    pub(super) fn new(options: ConnectionOptions, version: HttpVersion) -> Self {
        Self { options, version, resolver: Resolver::default(), addresses: Mutex::default() }
    }

    /// Returns the pool for a URL.
    pub(super) fn get(&self, url: &str) -> Result<Arc<Pool>, reqwest::Error> {
        let mut addresses = self.addresses.lock();
        if let Some((pool, _)) = addresses.get(authority(url)).and_then(|it| it.pool.as_ref()) {
            return Ok(Arc::clone(pool));
        }
        let pool = Arc::new(self.create()?);
        let address = addresses.entry(authority(url).to_owned()).or_default();
        address.pool = Some((Arc::clone(&pool), Instant::now()));
        Ok(pool)
    }

    /// Records that a request got no response in time. HTTP/2 finds a dead connection by its pings.
    pub(super) fn note_silence(&self, url: &str) {
        self.addresses.lock().entry(authority(url).to_owned()).or_default().silent_at =
            Some(Instant::now());
        if self.version == HttpVersion::Http1 {
            self.discard(url);
        }
    }

    /// Makes the next requests to a URL use new connections, unless its pool is new.
    pub(super) fn discard(&self, url: &str) {
        if let Some(address) = self.addresses.lock().get_mut(authority(url)) {
            address.pool.take_if(|(_, created)| created.elapsed() >= limits::CLIENT_POOL_AGE_MIN);
        }
    }

    pub(super) fn was_silent_since(&self, url: &str, since: Instant) -> bool {
        self.addresses.lock().get(authority(url)).is_some_and(|it| it.silent_at > Some(since))
    }

    pub(super) fn create(&self) -> Result<Pool, reqwest::Error> {
        let plain = reqwest::Client::builder()
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .dns_resolver(self.resolver.clone())
            .connect_timeout(Duration::from_millis(limits::CLIENT_CONNECT_MS))
            .pool_max_idle_per_host(limits::CLIENT_IDLE_CONNECTIONS_MAX)
            .tcp_nodelay(true)
            .local_address(self.options.source);
        let mut secure = Client::builder(TokioExecutor::new());
        secure
            .pool_timer(TokioTimer::new())
            .timer(TokioTimer::new())
            .pool_max_idle_per_host(limits::CLIENT_IDLE_CONNECTIONS_MAX);
        let (plain, protocol) = match self.version {
            HttpVersion::Http1 => (plain.http1_only(), "http/1.1"),
            HttpVersion::Http2 => {
                secure
                    .http2_only(true)
                    .http2_initial_stream_window_size(limits::CLIENT_HTTP2_STREAM_BYTES)
                    .http2_initial_connection_window_size(limits::CLIENT_HTTP2_CONNECTION_BYTES)
                    .http2_keep_alive_interval(limits::CLIENT_HTTP2_PING_AFTER)
                    .http2_keep_alive_timeout(limits::CLIENT_HTTP2_PING_MAX);
                let plain = plain
                    .http2_prior_knowledge()
                    .http2_initial_stream_window_size(limits::CLIENT_HTTP2_STREAM_BYTES)
                    .http2_initial_connection_window_size(limits::CLIENT_HTTP2_CONNECTION_BYTES)
                    .http2_keep_alive_interval(limits::CLIENT_HTTP2_PING_AFTER)
                    .http2_keep_alive_timeout(limits::CLIENT_HTTP2_PING_MAX);
                (plain, "h2")
            }
        };
        let tls = self.options.tls.as_ref().map(|tls| {
            secure.build(TimedConnector::new(
                tls,
                protocol,
                self.options.source,
                self.resolver.clone(),
            ))
        });
        Ok(Pool { plain: plain.build()?, tls })
    }
}

/// Returns the `host:port` of a URL, without a port that URL parsers may omit.
fn authority(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split_once('/').map_or(rest, |(authority, _)| authority);
    authority.strip_suffix(":80").or_else(|| authority.strip_suffix(":443")).unwrap_or(authority)
}
