//! Builds one node from its storage, peers, groups, service and HTTP server.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::administrator::AdminToken;
use super::backups::Backups;
use super::cluster_probe::FoundingProbe;
use super::error::AppError;
use super::from_config::{
    about, http_options, plan, raft_timing, size_memory_budget, warn_of_other_settings,
};
use super::gated_handler::GatedHandler;
use super::node_storage::{NodeStorage, close_files};
use super::platform::Platform;
use super::{join, machine, security};
use crate::app::limits::{ANNOUNCE_RETRY, PEERS_TICK};
use tetrarch_admin::Admin;
use tetrarch_admin::timeline::Recorder;
use tetrarch_config::{ClusterEntry, Config};
use tetrarch_consensus::limits::CATALOG_PROPOSE_MAX;
use tetrarch_consensus::membership::bootstrap::{Bootstrap, BootstrapPlan};
use tetrarch_consensus::membership::gate;
use tetrarch_consensus::membership::identity::BootstrapRecord;
use tetrarch_consensus::membership::peer_verifier::{PeerVerifier, VerifierInputs};
use tetrarch_consensus::membership::rollback_detector::RollbackDetector;
use tetrarch_consensus::membership::starts::record_start;
use tetrarch_consensus::metrics::ConsensusMetrics;
use tetrarch_consensus::rpc_server::ConsensusRpcServer;
use tetrarch_consensus::{GroupCollector, Groups, GroupsConfig};
use tetrarch_etcd::EtcdStore;
use tetrarch_eventual::metrics::ShardCollector;
use tetrarch_eventual::{self as eventual, EventualRpcServer, Shards, StreamMetrics, Streams};
use tetrarch_http as http;
use tetrarch_jobs::Jobs;
use tetrarch_model::GroupId;
use tetrarch_peer::handshake::hello::FlushedBatch;
use tetrarch_peer::{Dispatcher, PeerMetrics, PeerPool, Transport};
use tetrarch_placement::Catalog;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{DirectoryLock, Env};
use tetrarch_service::{Context, Service, ServiceMetrics, ServiceParts, ServiceRpcServer, Usage};
use tetrarch_storage::{Disk, StorageError};

/// A node that is ready to join its cluster.
#[derive(Debug)]
pub struct Node {
    pub(super) env: Env,
    pub(super) rollback_detector: Arc<RollbackDetector>,
    pub(super) groups: Arc<Groups>,
    pub(super) consensus_rpc: Arc<ConsensusRpcServer>,
    pub(super) router: http::HttpService,
    pub(super) service: Service,
    pub(super) admin: Admin,
    pub(super) jobs: Jobs,
    pub(super) etcd: EtcdStore,
    pub(super) recorder: Arc<Recorder>,
    pub(super) shards: Arc<Shards>,
    pub(super) streams: Arc<Streams>,
    pub(super) bootstrap: Arc<Bootstrap>,
    pub(super) verifier: Arc<PeerVerifier>,
    pub(super) peers: Arc<dyn PeerPool>,
    pub(super) address: String,
    pub(super) admin_token: Option<AdminToken>,
    pub(super) backups: Option<Backups>,
    /// Held until the node is dropped.
    _lock: Option<DirectoryLock>,
}

impl Node {
    /// Opens the storage and builds all components on it. No message is sent to a peer yet.
    ///
    /// # Errors
    ///
    /// When the disk of `platform` cannot be used, or belongs to another node.
    pub async fn build(config: &Config, platform: Platform, env: &Env) -> Result<Self, AppError> {
        // Until the peers are known, nothing may rely on this machine's clock alone.
        env.cluster_clock().compare(&*env.clock, &[], None);
        let metrics = Metrics::default();
        platform.register(&metrics);
        let backups = Backups::load(config, &metrics)?;
        let (root, certificate) = (platform.index_root.clone(), platform.security.tls.clone());
        let (platform, node_storage) = NodeStorage::open(config, platform, env, &metrics).await?;
        let Platform { disk, address, admin_token, security, build_peer_pool, .. } = platform;
        if let Some(tls) = &certificate {
            // The address may be the stored one, which no setting has.
            tls.add_host(security::host_of(&address), &*env.clock)?;
        }
        let rollback_detector = Arc::new(RollbackDetector::open(node_storage.log.clone()));
        let inputs = verifier_inputs(&node_storage, &*disk, &rollback_detector, env)?;
        let shards = shards(config, &node_storage, &rollback_detector, env, &metrics);
        let BootstrapPlan { founders, groups: count, .. } = plan(config);
        let verifier =
            Arc::new(PeerVerifier::new(node_storage.identity, address.clone(), founders, inputs));
        let (peers, internal) =
            build_peer_pool(env.clone(), Arc::clone(&verifier) as _, PeerMetrics::new(&metrics));
        let transport: Arc<dyn Transport> = Arc::clone(&peers) as Arc<_>;
        let streams = Streams::new(shards.clone(), transport.clone(), StreamMetrics::new(&metrics));
        let groups = Arc::new(Groups::new(GroupsConfig {
            node: config.node,
            env: Env { tasks: env.tasks.for_raft(), ..env.clone() },
            disk: Arc::clone(&disk),
            log: node_storage.log.clone(),
            state: node_storage.state,
            transport: Arc::clone(&transport),
            rollback_detector: Arc::clone(&rollback_detector),
            peer_verifier: Arc::clone(&verifier),
            catalog: node_storage.catalog,
            timing: raft_timing(config, count),
            metrics: ConsensusMetrics::register(&metrics),
            about: about(config, &streams),
        })?);
        groups.require_acceptance();
        GroupCollector::register(&metrics, &groups);
        let eventual = (Arc::clone(&shards), Arc::clone(&streams));
        let service = service(config, &groups, eventual, transport, env, &metrics);
        let machine =
            machine::describe(config, root, certificate, backups.as_ref(), &groups, &verifier);
        let admin =
            Admin::new(service.clone(), Box::new(move || node_storage.log.poisoned()), machine);
        let (jobs, etcd) = (Jobs::new(service.clone()), EtcdStore::new(admin.clone()));
        let bootstrap = Arc::new(Bootstrap::new(disk, Arc::clone(&verifier), env.clone()));
        let consensus_rpc = Arc::new(ConsensusRpcServer::new(Arc::clone(&bootstrap)));
        peers.set_inbox(dispatcher(&consensus_rpc, &groups, &streams, &service, &admin, &jobs));
        let (loader, options) = (Arc::new(etcd.clone()), http_options(config, security, env)?);
        Ok(Self {
            env: env.clone(),
            recorder: Recorder::open(admin.clone(), Arc::clone(&groups), platform.timeline).await,
            rollback_detector,
            groups,
            consensus_rpc,
            router: http::router(admin.clone(), jobs.clone(), loader, &metrics, internal, options),
            service,
            admin,
            jobs,
            etcd,
            shards,
            streams,
            bootstrap,
            verifier,
            peers,
            address,
            admin_token,
            backups,
            _lock: node_storage.lock,
        })
    }

    /// Returns the HTTP service for clients.
    pub fn router(&self) -> &http::HttpService {
        &self.router
    }

    /// Returns the namespaces of etcd's API.
    pub fn etcd(&self) -> &EtcdStore {
        &self.etcd
    }

    /// Returns the administration of the cluster.
    pub fn admin(&self) -> &Admin {
        &self.admin
    }

    /// Returns the groups that run here.
    pub fn groups(&self) -> &Arc<Groups> {
        &self.groups
    }

    /// Returns the replicas of eventual namespaces.
    pub fn shards(&self) -> &Shards {
        &self.shards
    }

    /// Obtains a bootstrap record, and begins to connect to the members.
    pub(super) async fn join_or_bootstrap(
        &self,
        config: &Config,
    ) -> Result<BootstrapRecord, AppError> {
        let record = match self.verifier.identity().bootstrap_record {
            Some(record) => {
                self.peers.set_peers(&self.verifier.other_members());
                warn_of_other_settings(config, &record);
                record
            }
            None => match &config.entry {
                ClusterEntry::Found(settings) => {
                    let mut probe = FoundingProbe::new(config, settings, &self.env)?;
                    self.peers.set_peers(&self.verifier.other_members());
                    self.bootstrap.bootstrap_record(&plan(config), &*self.peers, &mut probe).await?
                }
                ClusterEntry::Join(endpoints) => self.join(endpoints, config).await?,
                ClusterEntry::Recover => return Err(no_cluster_error(config)),
            },
        };
        self.groups.set_heartbeat(config.heartbeat(record.groups))?;
        // A founding member that was stopped while it distributed the bootstrap record continues to
        // distribute it.
        let is_first = record.members.first().is_some_and(|m| m.node == config.node);
        let log = self.groups.log().state(GroupId::SYSTEM.0);
        let is_blank = log.last_index.is_none()
            && log.purged.is_none()
            && self.groups.state().applied(GroupId::SYSTEM.0).is_none();
        if is_first && record.is_founders() && is_blank {
            self.bootstrap.distribute(&record, &*self.peers).await?;
        }
        self.peers.set_peers(&self.verifier.other_members());
        Ok(record)
    }

    /// Asks the members to add this node, with its id and its data directory.
    async fn join(
        &self,
        endpoints: &[String],
        config: &Config,
    ) -> Result<BootstrapRecord, AppError> {
        let request = join::request(config, &self.verifier.identity(), &self.address);
        let client = join::client(config, endpoints, &self.env)?;
        let token = self.admin_token.as_ref();
        let record = join::ask(client, token, &request, config.node_offset, &self.env).await?;
        self.bootstrap.store(record.clone())?;
        Ok(record)
    }

    /// Returns the usage of the namespaces, as the service knows it.
    pub(super) fn usage(&self) -> Usage {
        self.service.usage().clone()
    }

    /// Keeps this node connected to the nodes of the catalog, for ever.
    pub(super) fn track_peers(&self) -> impl Future<Output = ()> + Send + 'static {
        let (verifier, peers) = (Arc::clone(&self.verifier), Arc::clone(&self.peers));
        async move {
            let mut removed = BTreeSet::new();
            loop {
                peers.set_peers(&verifier.other_members());
                // The removed node reconnects, learns of its removal from the rejection, and stops.
                for node in verifier.removed() {
                    if removed.insert(node) {
                        peers.disconnect(node);
                    }
                }
                tokio::time::sleep(PEERS_TICK).await;
            }
        }
    }

    /// Records this node's present address in the catalog, if the address has changed.
    pub(super) async fn announce_address(&self) {
        let mut catalog = self.groups.catalog();
        let node = self.groups.node();
        loop {
            let known = catalog
                .borrow_and_update()
                .as_ref()
                .and_then(|c| c.nodes.get(&node).map(|n| n.address.clone()));
            match known {
                Some(address) if address == self.address => return,
                Some(_) => {
                    if !self.try_to_announce_address().await {
                        // A leader that has joined since cannot reach this node before this node connects to it.
                        let known = self.verifier.other_members();
                        self.bootstrap.ask_for_members(&*self.peers, known).await;
                    }
                    tokio::time::sleep(ANNOUNCE_RETRY).await;
                }
                None => {
                    if catalog.changed().await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Proposes this node's address; returns whether the catalog has taken it. Below the gate the other nodes know the
    /// address only from the handshake.
    async fn try_to_announce_address(&self) -> bool {
        if !gate::is_passed(&self.groups) {
            return false;
        }
        let identity = self.verifier.identity();
        let context = Context::new(self.env.clock.now() + CATALOG_PROPOSE_MAX, "announce");
        let address = self.address.clone();
        let added =
            self.admin.add_node(identity.node, address, identity.incarnation, context).await;
        added
            .inspect_err(
                |error| tracing::info!(%error, "cannot announce the new address, retrying"),
            )
            .is_ok()
    }

    /// Stops the groups and the shards, and flushes the log and the state.
    ///
    /// # Errors
    ///
    /// When the state cannot be written.
    pub async fn close(&self) -> Result<(), AppError> {
        self.groups.stop().await;
        self.shards.close().await;
        self.rollback_detector.store();
        // The log is flushed first: after a clean stop the state must not be ahead of the log.
        self.groups.flush_log().await;
        let (state, log) = (self.groups.state().clone(), self.groups.log().clone());
        if self.env.tasks.failure().is_some() || log.poisoned().is_some() {
            // The rows may be ahead of the log, or contain a part of a batch. Without the marker of a
            // clean stop, the next start makes them anew from the checkpoints and the log.
            log.close().await;
            return Ok(());
        }
        close_files(log, state, &self.env).await?;
        if gate::is_passed(&self.groups) {
            self.recorder.close().await;
        }
        Ok(())
    }
}

/// Records the start of this process, and returns what the check of other nodes relies on.
fn verifier_inputs(
    node_storage: &NodeStorage,
    disk: &dyn Disk,
    rollback_detector: &Arc<RollbackDetector>,
    env: &Env,
) -> Result<VerifierInputs, StorageError> {
    let start = FlushedBatch { process_id: env.rng.next(), lsn: node_storage.log.recovered_lsn() };
    let may_create =
        node_storage.catalog.borrow().as_deref().is_some_and(Catalog::has_serving_format);
    Ok(VerifierInputs {
        log: node_storage.log.clone(),
        rollback_detector: Arc::clone(rollback_detector),
        catalog: node_storage.catalog.subscribe(),
        run: start.process_id,
        starts: record_start(disk, node_storage.identity.incarnation, start, may_create)?,
        clock: Arc::clone(&env.clock),
    })
}

fn service(
    config: &Config,
    groups: &Arc<Groups>,
    eventual: (Arc<Shards>, Arc<Streams>),
    transport: Arc<dyn Transport>,
    env: &Env,
    metrics: &Metrics,
) -> Service {
    let service = Service::new(ServiceParts {
        env: env.clone(),
        node: config.node,
        local_groups: Arc::clone(groups) as Arc<_>,
        eventual: Arc::new(eventual),
        transport,
        metrics: ServiceMetrics::new(metrics),
    });
    size_memory_budget(service.memory(), config);
    service
}

/// Returns the handler for all calls and streams of other nodes.
fn dispatcher(
    consensus: &Arc<ConsensusRpcServer>,
    groups: &Arc<Groups>,
    streams: &Arc<Streams>,
    service: &Service,
    admin: &Admin,
    jobs: &Jobs,
) -> Arc<Dispatcher> {
    let mut dispatcher = Dispatcher::new(Arc::clone(consensus) as _);
    // Below the gate the service finds only the system group, whose reads `cluster finalize` needs.
    dispatcher.register(Arc::new(ServiceRpcServer::new(service.clone())));
    let eventual = EventualRpcServer::new(Arc::clone(streams));
    dispatcher.register(Arc::new(GatedHandler { groups: Arc::clone(groups), handler: eventual }));
    dispatcher.register(Arc::new(admin.clone()));
    dispatcher
        .register(Arc::new(GatedHandler { groups: Arc::clone(groups), handler: jobs.clone() }));
    Arc::new(dispatcher)
}

/// Creates the shards of the eventual namespaces from the stored state.
fn shards(
    config: &Config,
    node_storage: &NodeStorage,
    rollback_detector: &RollbackDetector,
    env: &Env,
    metrics: &Metrics,
) -> Arc<Shards> {
    let shards = Shards::new(eventual::ShardsConfig {
        node: config.node,
        short_incarnation: eventual::short_incarnation(node_storage.identity.incarnation),
        env: env.clone(),
        log: node_storage.log.clone(),
        state: node_storage.state.clone(),
        has_older_peer: rollback_detector.has_older_peer(),
        log_bytes: config.log.eventual_bytes,
        catalog: node_storage.catalog.subscribe(),
    });
    ShardCollector::register(metrics, &shards);
    shards
}

fn no_cluster_error(config: &Config) -> AppError {
    AppError::Directory {
        path: config.data_dir.display().to_string(),
        source: std::io::Error::new(
            std::io::ErrorKind::NotFound,
            "it belongs to no cluster yet: give --founders to create one, or --join to join one",
        ),
    }
}
