//! Asks other nodes over HTTP whether they belong to a cluster, for a node that has none yet.
//!
//! Promises: a node that is still reading its files is not taken for one without a cluster. The requests need no token,
//! and work with nodes of release 0.3.0 and later. A node in `founding-probe` has to answer only once, since one that
//! cannot join may exit and restart meanwhile.

use std::time::Duration;

use axum::http::StatusCode;
use futures_util::future::{BoxFuture, join_all};
use tokio::net::lookup_host;

use super::error::AppError;
use super::join;
use super::own_cluster::address_of;
use crate::app::limits::FOUNDING_PROBE_MAX;
use tetrarch_client::{Client, ClientError};
use tetrarch_config::Config;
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
}

impl FoundingProbe {
    pub(super) fn new(config: &Config, urls: &[String], env: &Env) -> Result<Self, AppError> {
        let client = if urls.is_empty() { None } else { Some(join::client(config, urls, env)?) };
        Ok(Self { client, unanswered: urls.to_vec() })
    }

    async fn ask_all(&mut self) -> ProbeResult {
        let Some(client) = &self.client else { return ProbeResult::NoCluster };
        let urls = self.unanswered.clone();
        let answers = join_all(urls.iter().map(|url| ask(client, url))).await;
        let mut result = ProbeResult::NoCluster;
        for (url, answer) in urls.into_iter().zip(answers) {
            match answer {
                None => {}
                Some(Ok(None)) => self.unanswered.retain(|other| *other != url),
                Some(Ok(Some(cluster))) => return ProbeResult::Member { url, cluster },
                Some(Err(error)) => result = ProbeResult::Unanswered { reason: error.to_string() },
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

/// Asks a node for its cluster; returns `None` if its name does not resolve, as that of a pod that does not exist.
///
/// A failed lookup counts the same, because a resolver without upstream servers fails for every unknown name. The
/// founders have just resolved each other's names.
async fn ask(client: &Client, url: &str) -> Option<Result<Option<String>, ClientError>> {
    let lookup = tokio::time::timeout(FOUNDING_PROBE_MAX, lookup_host(address_of(url)));
    if !matches!(lookup.await, Ok(Ok(_))) {
        return None;
    }
    Some(cluster_at(client, url, FOUNDING_PROBE_MAX).await)
}
