//! The listeners for etcd's API.
//!
//! Promises: a port that cannot be bound stops the start. Clients that connect before the node is built wait.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpListener;

use super::limits::{OPEN_CHECK_EVERY, OPEN_REPORT_EVERY};
use super::{AppError, Node};
use tetrarch_config::Config;
use tetrarch_consensus::membership::gate;
use tetrarch_etcd::EtcdOptions;
use tetrarch_http as http;
use tetrarch_placement::EtcdUrls;
use tetrarch_service::Service;

/// What client certificates at these listeners do not prevent.
pub(super) const OPEN_WARNING: &str = "anybody can read the keys of the etcd listeners without a certificate, through \
    the native API, the web UI or a backup: run `tetrarch auth require`, or set admin-token-file";

/// Returns a warning if the CA of etcd's clients opens several namespaces.
pub(super) fn shared_ca_warning(config: &Config) -> Option<String> {
    let mut names = config.etcd.listeners.iter().map(|(name, _)| name);
    let first = names.next().filter(|_| config.etcd.trusted_ca.is_some())?;
    let other = names.find(|name| *name != first)?;
    Some(format!(
        "etcd-trusted-ca applies to all etcd listeners, so the clients of {first} can also use {other}: to keep them \
         apart, serve the namespaces from different nodes"
    ))
}

/// Logs an error again and again while the cluster requires no authentication.
async fn report_open_cluster(service: Service) {
    loop {
        tokio::time::sleep(OPEN_CHECK_EVERY).await;
        if service.catalog().is_some_and(|catalog| !catalog.access.is_required) {
            tracing::error!("{OPEN_WARNING}");
            tokio::time::sleep(OPEN_REPORT_EVERY).await;
        }
    }
}

/// The bound ports, each with its namespace.
#[derive(Debug)]
pub(super) struct EtcdListeners(Vec<(Arc<str>, SocketAddr, TcpListener)>);

impl EtcdListeners {
    pub(super) fn bind(config: &Config) -> Result<Self, AppError> {
        let bind = |(namespace, address): &(String, SocketAddr)| {
            let (listener, bound) = super::address::listen(*address)?;
            tracing::info!(namespace, listen = %bound, "listening for etcd's API");
            Ok((namespace.as_str().into(), bound, listener))
        };
        config.etcd.listeners.iter().map(bind).collect::<Result<_, _>>().map(Self)
    }

    /// Starts the background work of the namespaces, and returns each listener with its namespace and service.
    pub(super) fn start(
        self,
        config: &Config,
        node: &Node,
    ) -> Vec<(Arc<str>, TcpListener, http::HttpService)> {
        let is_https = config.security.requires_tls();
        let (service, tasks) = (&node.service, &node.env.tasks);
        let url = |bound: &SocketAddr| {
            let scheme =
                if is_https || config.etcd.requires_client_cert { "https" } else { "http" };
            // The certificate has the advertised name.
            let is_like_native = bound.ip().is_unspecified() || bound.ip() == config.listen.ip();
            match node.address.rsplit_once(':').filter(|_| is_like_native) {
                Some((host, _)) => format!("{scheme}://{host}:{}", bound.port()),
                None => format!("{scheme}://{bound}"),
            }
        };
        let given = &config.etcd.advertised_urls;
        let derived = self.0.iter().map(|(name, bound, _)| (name.to_string(), url(bound)));
        let derived = derived.filter(|(name, _)| given.iter().all(|(known, _)| known != name));
        let urls: EtcdUrls = derived.chain(given.iter().cloned()).collect();
        gate::spawn_after(&node.groups, "etcd urls", node.etcd.clone().announce_urls(urls));
        if let Some(warning) = shared_ca_warning(config) {
            tracing::warn!("{warning}");
        }
        // A node with an admin token serves nobody while the cluster is open.
        if config.etcd.requires_client_cert && !config.security.requires_tokens() {
            tasks.spawn("etcd access", report_open_cluster(service.clone()));
        }
        let api = node.router.other_api().expect("the node is built");
        let serve = |(namespace, _, listener): (Arc<str>, _, _)| {
            if let Some(age) = config.etcd.compact_after {
                gate::spawn_after(
                    &node.groups,
                    "etcd compaction",
                    node.etcd.clone().compact_by_age(Arc::clone(&namespace), age),
                );
            }
            let options = EtcdOptions {
                namespace: Arc::clone(&namespace),
                progress_every: config.etcd.progress_every,
                is_https,
                request_bytes_max: config.etcd.request_bytes_max,
                txn_ops_max: config.etcd.txn_ops_max,
            };
            (namespace, listener, tetrarch_etcd::service(api.clone(), node.etcd.clone(), options))
        };
        self.0.into_iter().map(serve).collect()
    }
}
