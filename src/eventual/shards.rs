//! The shards of this node: one for each eventual namespace of the catalog.
//!
//! Consensus creates and deletes namespaces, but a node that is cut off follows the catalog that it
//! knows. Promises: each shard is opened once. A namespace's data is deleted when the catalog says
//! that the namespace is deleted, also if the node crashes meanwhile: ids are never reused, so the
//! next start drops the data of each known id without a catalog entry. Relies on the catalog, on
//! log and on state.

mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::{StreamExt, TryStreamExt};
use parking_lot::RwLock;
use tokio::sync::{oneshot, watch};
use xxhash_rust::xxh3::Xxh3;

use super::clock_offsets::{ClockOffsets, ClockReading};
use super::first_sync::{FirstSyncs, state_of_complete};
use super::shard::open::{ShardConfig, open};
use super::shard::replica_state::ReplicaState;
use super::shard::types::ReadError;
use super::shard::write_fence::AccessMode;
use super::shard::{Shard, ShardSettings};
use super::{member_in, short_incarnation, storage_group_id};
use crate::limits::SHARDS_CHANGING_MAX;
use tetrarch_model::eventual::{DataType, Member, Members};
use tetrarch_model::{NamespaceId, NodeId};
use tetrarch_placement::links::{connects_all, holders, readers};
use tetrarch_placement::{Catalog, Feature, Mode, NamespaceEntry, NodeState};
use tetrarch_runtime::limits::EVENTUAL_GROUP_BASE;
use tetrarch_runtime::{CollectBTree, Env, Instant, boxed};
use tetrarch_storage::log::Log;
use tetrarch_storage::{GroupId, State};

/// The components that all shards use.
#[derive(Debug)]
pub struct ShardsConfig {
    /// This node.
    pub node: NodeId,
    /// The short incarnation of its data directory.
    pub short_incarnation: u32,
    /// Clock, random numbers and tasks.
    pub env: Env,
    /// The node's log.
    pub log: Log,
    /// The node's applied state.
    pub state: State,
    /// Set once a node has connected that has been running since before this directory's last stop.
    pub has_older_peer: Arc<AtomicBool>,
    /// The maximum bytes of log that are kept of one shard.
    pub log_bytes: u64,
    /// The catalog as this node knows it.
    pub catalog: watch::Receiver<Option<Arc<Catalog>>>,
}

/// The shards of this node.
#[derive(Debug)]
pub struct Shards {
    config: ShardsConfig,
    clocks: Arc<ClockOffsets>,
    pub(crate) first_syncs: FirstSyncs,
    /// The epoch of the catalog in the system group's checkpoint; 0 until it is known.
    stored_epoch: Arc<AtomicU64>,
    /// The epoch of the first catalog by which this node leaves; `None` if it stays.
    leaving_since: RwLock<Option<u64>>,
    open: RwLock<BTreeMap<NamespaceId, Shard>>,
    changed: watch::Sender<u64>,
    /// Locked while shards are opened and closed; `true` once no more are.
    following: tokio::sync::Mutex<bool>,
}

const fn leaves(state: NodeState) -> bool {
    matches!(state, NodeState::Leaving | NodeState::Replaced { .. })
}

/// Returns the nodes that are neither being removed nor replaced.
pub(crate) fn lasting_nodes(catalog: &Catalog) -> BTreeSet<NodeId> {
    let lasting = catalog.present_nodes().filter(|(_, known)| !leaves(known.state));
    lasting.map(|(node, _)| node).collect_btree()
}

/// Returns the settings of a namespace's shard.
pub(crate) fn shard_settings(
    catalog: &Catalog,
    entry: &NamespaceEntry,
    me: NodeId,
    replica_state: ReplicaState,
) -> ShardSettings {
    let present = catalog.present_nodes();
    let lasting = lasting_nodes(catalog);
    let topology = catalog.topology_of(entry);
    let readers = readers(&topology, &holders(&catalog.nodes));
    let member = |node: NodeId, incarnation| {
        let directory = Member { node: node.0, short_incarnation: short_incarnation(incarnation) };
        member_in(catalog, entry.id, directory)
    };
    let (mut all, mut read_only) = (BTreeSet::new(), BTreeSet::new());
    for (node, known) in present {
        if !readers.contains(&node) {
            all.insert(member(node, known.incarnation));
        } else if catalog.allows(Feature::SyncedRequests) {
            // If it accepts writes again, it must have the records of what was taken back for it.
            read_only.insert(member(node, known.incarnation));
        }
    }
    let gone = catalog.nodes.iter().filter(|(_, known)| known.state == NodeState::Removed);
    let removed = gone
        .map(|(node, known)| (*node, known.incarnation))
        .chain(catalog.former_directories.iter().copied())
        .map(|(node, incarnation)| member(node, incarnation))
        .filter(|member| !all.contains(member))
        .collect_btree();
    let mut hash = Xxh3::new();
    // Links decide which nodes are read replicas, so an earlier list of members may return. The
    // epoch makes its version a new one.
    hash.update(&entry.epoch.to_le_bytes());
    for member in &all {
        hash.update(&member.node.to_le_bytes());
        hash.update(&member.short_incarnation.to_le_bytes());
    }
    let members = Members { version: hash.digest(), all };
    let nodes = members.all.iter().map(|member| NodeId(member.node));
    ShardSettings {
        nodes: Arc::new(nodes.filter(|node| lasting.contains(node)).collect()),
        lasting: Arc::new(lasting),
        removed: Arc::new(removed),
        readers: Arc::new(read_only),
        connects_all: connects_all(&topology, &holders(&catalog.nodes)),
        members,
        is_reader: readers.contains(&me),
        limits: entry.limits,
        access_mode: match entry.active_switch() {
            None if catalog.restores.is_closed(entry.id) => AccessMode::Closed,
            None => AccessMode::ReadWrite,
            Some(switch) if switch.is_sealed() => AccessMode::Closed,
            Some(_) => AccessMode::ReadOnly,
        },
        replica_state,
        syncs_requests: catalog.allows(Feature::SyncedRequests),
        epoch: catalog.epoch,
    }
}

/// Opens or deletes shards, several at a time: each step mostly waits, for a thread or for the disk.
async fn run_concurrently(
    steps: Vec<impl Future<Output = Result<(), ReadError>>>,
) -> Result<(), ReadError> {
    futures_util::stream::iter(steps).buffer_unordered(SHARDS_CHANGING_MAX).try_collect().await
}

impl Shards {
    /// Creates the collection, without open shards.
    pub fn new(config: ShardsConfig) -> Arc<Self> {
        Arc::new(Self {
            first_syncs: FirstSyncs::new(config.log.clone()),
            config,
            clocks: Arc::default(),
            stored_epoch: Arc::default(),
            leaving_since: RwLock::default(),
            open: RwLock::default(),
            changed: watch::Sender::new(0),
            following: tokio::sync::Mutex::new(false),
        })
    }

    /// Returns this node's id.
    pub fn node(&self) -> NodeId {
        self.config.node
    }

    /// Returns the clock, random numbers and tasks.
    pub fn env(&self) -> &Env {
        &self.config.env
    }

    /// Returns a receiver that follows the catalog.
    pub fn catalog(&self) -> watch::Receiver<Option<Arc<Catalog>>> {
        self.config.catalog.clone()
    }

    /// Returns the names of all namespaces that this node knows.
    pub(crate) fn names(&self) -> BTreeMap<NamespaceId, String> {
        let catalog = self.config.catalog.borrow();
        let all = catalog.iter().flat_map(|catalog| &catalog.namespaces);
        all.map(|(name, entry)| (entry.id, name.clone())).collect_btree()
    }

    /// Returns the shard of a namespace, if it is open here.
    pub fn get(&self, namespace: NamespaceId) -> Option<Shard> {
        self.open.read().get(&namespace).cloned()
    }

    /// Returns all open shards.
    pub fn all(&self) -> Vec<Shard> {
        self.open.read().values().cloned().collect()
    }

    /// Returns a receiver that is notified when a shard was opened or closed, or its settings have
    /// changed.
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Records a node's wall clock, which has just arrived. `asked` is when this node sent the request.
    pub fn clock_heard(&self, node: NodeId, theirs_ms: u64, asked: Instant) {
        let answered = self.config.env.clock.now();
        self.clocks.record(node, ClockReading { asked, theirs_ms, answered });
    }

    /// Brings the cluster time up to date with the recorded clocks of some peers. `None` stands for unknown peers.
    pub(crate) fn update_cluster_time(&self, peers: Option<&BTreeSet<NodeId>>) {
        let env = &self.config.env;
        let now = env.clock.now();
        let known = peers.into_iter().flatten();
        let times: Vec<_> =
            known.filter_map(|node| self.clocks.peer_range_ms(*node, now)).collect();
        env.cluster_clock().compare(&*env.clock, &times, peers.map(|peers| peers.len() + 1));
    }

    /// Returns by how many milliseconds this node's clock is ahead of most clocks.
    pub fn clock_lead_ms(&self) -> u64 {
        self.clocks.lead_ms(&*self.config.env.clock)
    }

    /// Records that this node will never restart with a catalog that is older than this epoch.
    pub fn set_stored_epoch(&self, epoch: u64) {
        self.stored_epoch.store(epoch, Ordering::Release);
    }

    /// Returns whether this node leaves the cluster, and would know that after a crash too.
    pub(crate) fn is_leaving_stored(&self) -> bool {
        let since = *self.leaving_since.read();
        since.is_some_and(|since| since <= self.stored_epoch.load(Ordering::Acquire))
    }

    /// Follows the catalog and runs the periodic tasks. Never returns.
    #[boxed]
    pub async fn run(self: Arc<Self>) {
        tokio::join!(self.follow_catalog(), self.tick(), self.maintain_shards(), self.audits());
    }

    async fn follow_catalog(&self) {
        let mut catalog = self.config.catalog.clone();
        loop {
            let known = catalog.borrow_and_update().clone();
            if let Some(known) = known {
                self.reconcile(&known).await;
            }
            if catalog.changed().await.is_err() {
                return;
            }
        }
    }

    /// Opens and closes shards to match a catalog.
    pub async fn reconcile(&self, catalog: &Catalog) {
        let following = self.following.lock().await;
        if *following {
            return;
        }
        let tasks = &self.config.env.tasks;
        if let Err(error) = self.first_syncs.follow(catalog, self.config.node, tasks).await {
            self.fail(&error);
            return;
        }
        let since = self.leaving_since.read().unwrap_or(catalog.epoch);
        *self.leaving_since.write() = catalog.is_leaving(self.config.node).then_some(since);
        let mut wanted = BTreeMap::new();
        for entry in catalog.entries() {
            if let (Mode::Eventual, Some(data_type)) = (entry.mode, entry.data_type) {
                let me = self.config.node;
                let state = self.first_syncs.replica_state(catalog, entry, me);
                let settings = shard_settings(catalog, entry, me, state);
                wanted.insert(entry.id, (data_type, settings));
            }
        }
        if let Err(error) = self.drop_deleted(catalog, &wanted).await {
            self.fail(&error);
            return;
        }
        let mut openings = Vec::new();
        for (namespace, (data_type, settings)) in wanted {
            match self.get(namespace) {
                Some(shard) => shard.set_settings(settings),
                None => openings.push(self.open(catalog, namespace, data_type, settings)),
            }
        }
        if let Err(error) = run_concurrently(openings).await {
            self.fail(&error);
            return;
        }
        self.first_syncs.opened(catalog, self.config.node);
        self.changed.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Opens received namespaces for clients; returns when that is durable.
    pub(crate) async fn finish_first_syncs(&self, received: &BTreeSet<NamespaceId>) {
        // A change of the catalog sets the same settings.
        let _following = self.following.lock().await;
        if let Err(error) = self.first_syncs.finish(received).await {
            self.fail(&error);
            return;
        }
        let catalog = self.config.catalog.borrow().clone();
        let state = catalog.map_or_else(ReplicaState::default, |catalog| {
            state_of_complete(&catalog, self.config.node)
        });
        for shard in received.iter().filter_map(|namespace| self.get(*namespace)) {
            tracing::info!(namespace = %shard.namespace(), "received an eventual namespace");
            shard.set_replica_state(state);
        }
    }

    fn fail(&self, error: &ReadError) {
        let tasks = &self.config.env.tasks;
        if !tasks.is_stopping() {
            tasks.fail(format!("cannot open or delete an eventual namespace: {error}"));
        }
    }

    async fn open(
        &self,
        catalog: &Catalog,
        namespace: NamespaceId,
        data_type: DataType,
        settings: ShardSettings,
    ) -> Result<(), ReadError> {
        let ShardsConfig { node: NodeId(node), short_incarnation, .. } = self.config;
        let shard_config = ShardConfig {
            namespace,
            data_type,
            member: member_in(catalog, namespace, Member { node, short_incarnation }),
            log: self.config.log.clone(),
            state: self.config.state.clone(),
            env: self.config.env.clone(),
            clocks: Arc::clone(&self.clocks),
            stored_epoch: Arc::clone(&self.stored_epoch),
            has_older_peer: Arc::clone(&self.config.has_older_peer),
            settings,
        };
        let (shard, worker) = self.config.env.tasks.blocking(move || open(shard_config)).await?;
        drop(self.config.env.tasks.spawn_to_end("shard", worker.run()));
        tracing::info!(%namespace, actor = %shard.actor(), "opened an eventual namespace");
        let earlier = self.open.write().insert(namespace, shard);
        assert!(earlier.is_none(), "two workers write the log of namespace {namespace}");
        Ok(())
    }

    /// Closes the shards of namespaces that are no longer in the catalog, and deletes their data.
    async fn drop_deleted(
        &self,
        catalog: &Catalog,
        wanted: &BTreeMap<NamespaceId, (DataType, ShardSettings)>,
    ) -> Result<(), ReadError> {
        let ShardsConfig { log, state, .. } = &self.config;
        let mut groups: BTreeSet<GroupId> =
            log.groups().into_iter().chain(state.groups()).collect_btree();
        // A shard is in neither of the two until its first write.
        groups.extend(self.open.read().keys().copied().map(storage_group_id));
        // Group 0 belongs to no namespace: `first_sync` uses it.
        let known = storage_group_id(NamespaceId(1))..storage_group_id(catalog.next_namespace);
        let mut deletions = Vec::new();
        for group in groups.into_iter().filter(|group| known.contains(group)) {
            let namespace = NamespaceId(group - EVENTUAL_GROUP_BASE);
            if !wanted.contains_key(&namespace) {
                deletions.push(self.delete(namespace));
            }
        }
        run_concurrently(deletions).await
    }

    /// Closes the shard of a namespace if it is open, and deletes its log and its rows.
    async fn delete(&self, namespace: NamespaceId) -> Result<(), ReadError> {
        let shard = self.open.write().remove(&namespace);
        if let Some(shard) = shard {
            shard.close(false).await;
        }
        let group = storage_group_id(namespace);
        let (done, dropped) = oneshot::channel();
        self.config.log.drop_group(group, Box::new(move |result| drop(done.send(result))));
        match dropped.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Err(ReadError { reason: error.to_string() }),
            Err(_gone) => return Ok(()),
        }
        let state = self.config.state.clone();
        self.config.env.tasks.blocking(move || state.drop_group(group)).await?;
        tracing::info!(%namespace, "deleted the data of an eventual namespace");
        Ok(())
    }

    /// Closes all shards cleanly; commands that still wait are dropped.
    #[boxed]
    pub async fn close(&self) {
        let mut following = self.following.lock().await;
        *following = true;
        let shards = self.all();
        futures_util::future::join_all(shards.iter().map(|shard| shard.close(true))).await;
    }
}
