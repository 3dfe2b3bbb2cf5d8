//! The connection pools of a client, one for each address.
//!
//! A load balancer or NAT gateway that forgets its connections answers nothing on them. Each retry would draw the next
//! dead one, so an address that was silent gets a new pool. Requests under way finish in the old one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::connections::{Connections, Settings};
use super::http_client::ConnectionOptions;
use super::http2::HttpVersion;
use super::resolver::Resolver;
use crate::limits;

#[derive(Debug, Default)]
struct Address {
    /// The pool, and when it was created.
    pool: Option<(Arc<Connections>, Instant)>,
    /// When a request last got no response in time.
    silent_at: Option<Instant>,
}

/// The pools for one version of HTTP.
#[derive(Debug)]
pub(super) struct Pools {
    settings: Settings,
    /// By `host:port`.
    addresses: Mutex<HashMap<String, Address>>,
}

impl Pools {
    pub(super) fn new(options: &ConnectionOptions, version: HttpVersion) -> Self {
        let settings = Settings {
            version,
            source: options.source,
            tls: options.tls.clone(),
            resolver: Resolver::default(),
            connect_max: Duration::from_millis(limits::CLIENT_CONNECT_MS),
            connect_tls_max: limits::CLIENT_TLS_CONNECT,
            idle_max: limits::CLIENT_IDLE_CONNECTIONS_MAX,
        };
        Self { settings, addresses: Mutex::default() }
    }

    /// Returns the pool for a URL or an address.
    pub(super) fn get(&self, url: &str) -> Arc<Connections> {
        let mut addresses = self.addresses.lock();
        let known = addresses.get(authority(url));
        if let Some((pool, _)) = known.and_then(|address| address.pool.as_ref()) {
            return Arc::clone(pool);
        }
        let pool = Arc::new(Connections::new(&self.settings));
        let address = addresses.entry(authority(url).to_owned()).or_default();
        address.pool = Some((Arc::clone(&pool), Instant::now()));
        pool
    }

    /// Records that a request got no response in time. HTTP/2 finds a dead connection by its pings.
    pub(super) fn note_silence(&self, url: &str) {
        self.addresses.lock().entry(authority(url).to_owned()).or_default().silent_at =
            Some(Instant::now());
        if self.settings.version == HttpVersion::Http1 {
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
}

/// Returns the `host:port` of a URL, without a port that URL parsers may omit.
fn authority(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split_once('/').map_or(rest, |(authority, _)| authority);
    authority.strip_suffix(":80").or_else(|| authority.strip_suffix(":443")).unwrap_or(authority)
}
