//! The platform of a node: its disk, its working index and its connections to other nodes.
//!
//! Why it exists: the same node runs on a machine and in a simulation. All other code is the same
//! in both; only this file contains the differences.
//!
//! Promises: `real` is the platform of `tetrarch serve`. Relies on: `storage::Disk`,
//! `peer::PeerPool`.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use super::administrator::AdminToken;
use super::error::AppError;
use super::security::TIMELINE_DIR;
use tetrarch_config::Config;
use tetrarch_peer::{
    HandshakePolicy, NetworkFaults, PEER_PATH, PeerMetrics, PeerOptions, PeerPool, PeerSecurity,
    TcpPeerPool,
};
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{DirectoryLock, Env};
use tetrarch_storage::Disk;
use tetrarch_storage::disk::RealDisk;
use tetrarch_storage::engine::{SideStore, SledSideStore};
use tetrarch_storage::state::StateOptions;

/// Builds a node's peer transport from its handshake policy, and returns the HTTP routes that the
/// transport needs.
pub type BuildPeerPool = Box<
    dyn FnOnce(Env, Arc<dyn HandshakePolicy>, PeerMetrics) -> (Arc<dyn PeerPool>, axum::Router)
        + Send,
>;

/// The platform under one node.
pub struct Platform {
    /// The disk for all durable files.
    pub disk: Arc<dyn Disk>,
    /// The directory of the working index. Without it the index is in memory, and the log and the
    /// state start no threads: the owner of the node drives its log (`Log::drive`).
    pub index_root: Option<PathBuf>,
    /// Keeps the events and the load that the node records.
    pub timeline: Arc<dyn SideStore>,
    /// Limits of the state.
    pub state: StateOptions,
    /// Held as long as the node exists.
    pub lock: Option<DirectoryLock>,
    /// The address at which other nodes reach this node.
    pub address: String,
    /// The token of the administrator, if the settings have one.
    pub admin_token: Option<AdminToken>,
    /// The node's certificate and cluster secret, if it has them.
    pub security: PeerSecurity,
    /// Builds the peer transport.
    pub build_peer_pool: BuildPeerPool,
}

impl fmt::Debug for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Platform")
            .field("disk", &self.disk)
            .field("index_root", &self.index_root)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

impl Platform {
    /// Registers the metrics of the platform.
    pub(super) fn register(&self, metrics: &Metrics) {
        if self.index_root.is_some() {
            metrics.register_process();
        }
        if let Some(certificate) = &self.security.tls {
            certificate.register(metrics);
        }
    }

    /// Creates the platform for a data directory on this machine, with peer connections from
    /// `listen`.
    pub(super) fn real(
        config: &Config,
        listen: SocketAddr,
        security: PeerSecurity,
        faults: Option<Arc<NetworkFaults>>,
    ) -> Result<Self, AppError> {
        // Read before anything starts: a wrong file must change nothing.
        let admin_token = AdminToken::load(config)?;
        let root = config.data_dir.clone();
        let directory = |source| AppError::Directory { path: root.display().to_string(), source };
        super::missing_files::check_first_start(&root)?;
        let lock = DirectoryLock::take(&root).map_err(directory)?;
        super::security::restrict_data(&root);
        let disk = Arc::new(RealDisk::new(&root).map_err(directory)?);
        let fault_routes = faults.as_ref().map(NetworkFaults::routes).unwrap_or_default();
        let usual = PeerOptions::default();
        // 700 ms at the default heartbeat of 300 ms: an operator who sets a longer one expects pauses.
        let scaled = config.heartbeat.unwrap_or_default() * 7 / 3;
        let suspicion_silence = usual.suspicion_silence.max(scaled);
        let options = PeerOptions {
            source: config.peer_source,
            security,
            faults,
            suspicion_silence,
            ..usual
        };
        Ok(Self {
            disk,
            timeline: Arc::new(SledSideStore::new(root.join(TIMELINE_DIR))),
            index_root: Some(root),
            state: StateOptions::default(),
            lock: Some(lock),
            address: config.advertised(listen),
            admin_token,
            security: options.security.clone(),
            build_peer_pool: Box::new(move |env, policy, metrics| {
                let peers = TcpPeerPool::with_options(env, policy, metrics, options);
                let pool = peers.clone();
                let answer = move |request| async move { pool.accept(request).await };
                let routes = axum::Router::new().route(PEER_PATH, axum::routing::get(answer));
                (Arc::new(peers), routes.merge(fault_routes))
            }),
        })
    }
}
