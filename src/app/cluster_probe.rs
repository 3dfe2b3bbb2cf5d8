//! Asks other nodes over HTTP whether they belong to a cluster, for a node that has none yet.
//!
//! The *founders*, the nodes that create a cluster, must not create a second one beside an existing one. So they first
//! wait until each node in the setting `founding-probe` has answered that it has no cluster, or is absent from DNS.
//! Then they look for backups (`backups`).
//!
//! Promises: a node that is still reading its files is not taken for one without a cluster. The requests need no token.
//! A node in `founding-probe` has to answer only once, since one that
//! cannot join may exit and restart meanwhile.

mod backups;

use std::time::Duration;

use axum::http::StatusCode;
use futures_util::future::{BoxFuture, join_all};

use super::error::AppError;
use super::join;
use super::node_names::{NodeNames, Presence};
use super::own_cluster::address_of;
use crate::app::limits::FOUNDING_PROBE_MAX;
use backups::BackupProbe;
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

/// The probe of the nodes that the setting `founding-probe` names, and of the backup location.
pub(super) struct FoundingProbe {
    /// `None` if the setting names no node.
    client: Option<Client>,
    unanswered: Vec<String>,
    /// The `HOST:PORT` of the founders, and of all nodes in the setting.
    known: Vec<String>,
    /// `None` without `backup-to`.
    backups: Option<BackupProbe>,
}

impl FoundingProbe {
    pub(super) fn new(
        config: &Config,
        settings: &BootstrapSettings,
        env: &Env,
    ) -> Result<Self, AppError> {
        let urls = &settings.probe_urls;
        let client = if urls.is_empty() { None } else { Some(join::client(config, urls, env)?) };
        let founders = settings.members.iter().map(|(_, address)| address.clone());
        let known = founders.chain(urls.iter().map(|url| address_of(url).to_owned())).collect();
        let location = config.backup.as_ref().map(|backup| backup.schedule.place.clone());
        let backups = location.map(|location| BackupProbe::new(location, env));
        Ok(Self { client, unanswered: urls.clone(), known, backups })
    }

    async fn ask_all(&mut self) -> ProbeResult {
        let of_nodes = self.ask_nodes().await;
        match &mut self.backups {
            Some(backups) if of_nodes == ProbeResult::NoCluster => backups.run().await,
            _ => of_nodes,
        }
    }

    async fn ask_nodes(&mut self) -> ProbeResult {
        let Some(client) = &self.client else { return ProbeResult::NoCluster };
        let urls = self.unanswered.clone();
        let names = NodeNames::look_up(&self.known).await;
        let answers = join_all(urls.iter().map(|url| ask(client, url, &names))).await;
        let mut result = ProbeResult::NoCluster;
        for (url, answer) in urls.into_iter().zip(answers) {
            match answer {
                Answer::NoSuchNode => {}
                Answer::NoCluster => self.unanswered.retain(|other| *other != url),
                Answer::Member { cluster } => return ProbeResult::Member { url, cluster },
                Answer::Unknown { reason } => {
                    let reason = format!(
                        "it creates no cluster before all nodes in `founding-probe` have answered, since one may \
                         belong to an existing cluster. Start this one, or remove it from the setting: {reason}"
                    );
                    result = ProbeResult::Unanswered { reason };
                }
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

async fn ask(client: &Client, url: &str, names: &NodeNames) -> Answer {
    match names.presence(address_of(url)) {
        Presence::Exists => {}
        Presence::Absent => return Answer::NoSuchNode,
        Presence::Unknown => {
            let reason = format!(
                "the DNS lookup of {url} gets no answer; check the name servers in /etc/resolv.conf"
            );
            return Answer::Unknown { reason };
        }
    }
    match cluster_at(client, url, FOUNDING_PROBE_MAX).await {
        Ok(None) => Answer::NoCluster,
        Ok(Some(cluster)) => Answer::Member { cluster },
        Err(error) => Answer::Unknown { reason: error.to_string() },
    }
}
