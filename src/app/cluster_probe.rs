//! Asks other nodes over HTTP whether they belong to a cluster, for a node that has none yet.
//!
//! Promises: a node that is still reading its files is not taken for one without a cluster. The requests need no token,
//! and work with nodes of release 0.3.0 and later. A node in `founding-probe` has to answer only once, since one that
//! cannot join may exit and restart meanwhile.

use std::net::SocketAddr;
use std::time::Duration;

use axum::http::StatusCode;
use futures_util::future::{BoxFuture, join_all};
use tokio::net::lookup_host;

use super::error::AppError;
use super::join;
use super::own_cluster::address_of;
use crate::app::limits::{FOUNDING_LOOKUP_MAX, FOUNDING_PROBE_MAX};
use tetrarch_client::{Client, ClientError};
use tetrarch_config::{BootstrapSettings, Config};
use tetrarch_consensus::membership::bootstrap::{ClusterProbe, ProbeResult};
use tetrarch_peer::PEER_PATH;
use tetrarch_runtime::Env;

/// Returns the id of the cluster of the node at a URL; `None` if that node has none.
pub(super) async fn cluster_at(
    client: &Client,
    url: &str,
    timeout: Duration,
) -> Result<Option<String>, ClientError> {
    // A node answers at this path only when it has read its files. Before that, it names no cluster.
    let status = client.probe(url, PEER_PATH, timeout).await?.status;
    if status != StatusCode::UPGRADE_REQUIRED.as_u16() {
        return Err(ClientError::Strange { endpoint: url.to_owned(), status });
    }
    client.read_cluster_at(url, timeout).await
}

/// The probe of the nodes that the setting `founding-probe` names.
pub(super) struct FoundingProbe {
    /// `None` if the setting names no node.
    client: Option<Client>,
    unanswered: Vec<String>,
    /// The `HOST:PORT` of the last founder with a host name. A lookup that fails for it shows that DNS is down.
    founder: Option<String>,
}

impl FoundingProbe {
    pub(super) fn new(
        config: &Config,
        settings: &BootstrapSettings,
        env: &Env,
    ) -> Result<Self, AppError> {
        let urls = &settings.probe_urls;
        let client = if urls.is_empty() { None } else { Some(join::client(config, urls, env)?) };
        let addresses = settings.members.iter().map(|(_, address)| address);
        let founder =
            addresses.rev().find(|address| address.parse::<SocketAddr>().is_err()).cloned();
        Ok(Self { client, unanswered: urls.clone(), founder })
    }

    async fn ask_all(&mut self) -> ProbeResult {
        let Some(client) = &self.client else { return ProbeResult::NoCluster };
        let urls = self.unanswered.clone();
        let founder = self.founder.as_deref();
        let answers = join_all(urls.iter().map(|url| ask(client, url, founder))).await;
        let mut result = ProbeResult::NoCluster;
        for (url, answer) in urls.into_iter().zip(answers) {
            match answer {
                Answer::NoSuchNode => {}
                Answer::NoCluster => self.unanswered.retain(|other| *other != url),
                Answer::Member { cluster } => return ProbeResult::Member { url, cluster },
                Answer::Unknown { reason } => result = ProbeResult::Unanswered { reason },
            }
        }
        result
    }
}

impl ClusterProbe for FoundingProbe {
    fn run(&mut self) -> BoxFuture<'_, ProbeResult> {
        Box::pin(self.ask_all())
    }
}

/// What is known of one node in `founding-probe`.
enum Answer {
    /// Its name does not resolve, as that of a pod that does not exist.
    NoSuchNode,
    NoCluster,
    Member {
        cluster: String,
    },
    Unknown {
        reason: String,
    },
}

async fn ask(client: &Client, url: &str, founder: Option<&str>) -> Answer {
    match exists(address_of(url), founder, resolves).await {
        Ok(true) => {}
        Ok(false) => return Answer::NoSuchNode,
        Err(error) => return Answer::Unknown { reason: format!("{url}: {error}") },
    }
    match cluster_at(client, url, FOUNDING_PROBE_MAX).await {
        Ok(None) => Answer::NoCluster,
        Ok(Some(cluster)) => Answer::Member { cluster },
        Err(error) => Answer::Unknown { reason: error.to_string() },
    }
}

/// DNS has not told whether a name exists.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "its DNS lookup gets no usable answer; check its name, and the name servers in /etc/resolv.conf"
)]
struct DnsDown;

/// Returns whether a node has a name in DNS.
///
/// The error of a lookup does not tell a missing name from an outage: a resolver without upstream servers fails for
/// every name that it does not know. So a failure counts only if the name of a founder resolves before and after it.
async fn exists<F: Future<Output = bool>>(
    address: &str,
    founder: Option<&str>,
    resolves: impl Fn(String) -> F,
) -> Result<bool, DnsDown> {
    let look_up = async |address: &str| {
        let found = tokio::time::timeout(FOUNDING_LOOKUP_MAX, resolves(address.to_owned())).await;
        found.map_err(|_elapsed| DnsDown)
    };
    let is_dns_up = async || match founder {
        Some(founder) => look_up(founder).await,
        None => Ok(false),
    };
    let was_dns_up = is_dns_up().await?;
    if look_up(address).await? {
        return Ok(true);
    }
    if was_dns_up && is_dns_up().await? { Ok(false) } else { Err(DnsDown) }
}

async fn resolves(address: String) -> bool {
    lookup_host(address).await.is_ok()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Asks for a member while the lookups take this long, and have these results in turn.
    async fn exists_with(delay: Duration, results: &[bool]) -> Result<bool, DnsDown> {
        let lookups = AtomicUsize::new(0);
        let resolves = |_| {
            let result = results[lookups.fetch_add(1, Ordering::Relaxed)];
            async move {
                tokio::time::sleep(delay).await;
                result
            }
        };
        exists("member:7101", Some("founder:7101"), resolves).await
    }

    #[tokio::test(start_paused = true)]
    async fn only_working_dns_shows_that_a_node_does_not_exist() {
        let slow = Duration::from_secs(20);
        assert_eq!(exists_with(slow, &[true, true]).await, Ok(true));
        assert_eq!(exists_with(slow, &[true, false, true]).await, Ok(false));
        assert_eq!(exists_with(slow, &[true, false, false]).await, Err(DnsDown));
        assert_eq!(exists_with(slow, &[false, false]).await, Err(DnsDown));
        assert_eq!(exists_with(FOUNDING_LOOKUP_MAX * 2, &[true]).await, Err(DnsDown));
        assert_eq!(exists("member:7101", None, |_| async { false }).await, Err(DnsDown));
    }
}
