//! A test cluster of shards and streams, without the HTTP API and the consensus module.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant as TokioInstant, sleep};

use crate::shard::Shard;
use crate::shard::types::{ShardWriteResult, WriteError, WriteRequest};
use crate::stream::{EventualRpcServer, StreamMetrics, Streams};
use crate::{Shards, ShardsConfig, storage_group_id};
use tetrarch_model::eventual::{DataType, KeyChange, KeyContent};
use tetrarch_model::{Incarnation, NamespaceId, NodeId};
use tetrarch_peer::memory::AcceptAllPeers;
use tetrarch_peer::{MemoryNetwork, MemoryTransport, PeerPool};
use tetrarch_placement::{
    Catalog, Layout, Mode, NamespaceEntry, NamespaceLimits, NodeEntry, NodeState, Topology,
};
use tetrarch_runtime::limits::EVENTUAL_LOG_BYTES;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{Clock, Env, Instant, Rng, Tasks};
use tetrarch_storage::disk::SimDisk;
use tetrarch_storage::log::{Log, LogMetrics, LogOptions};
use tetrarch_storage::state::{State, StateMetrics, StateOptions};

pub(super) const SPACE: NamespaceId = NamespaceId(5);

/// Longer than any test may take, in virtual time.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// Virtual time, and a wall clock that may be wrong.
#[derive(Debug)]
pub(super) struct TestClock {
    start: TokioInstant,
    ahead_ms: AtomicU64,
}

impl Clock for TestClock {
    fn now(&self) -> Instant {
        Instant(u64::try_from(self.start.elapsed().as_nanos()).unwrap())
    }

    fn wall_ms(&self) -> u64 {
        let since = u64::try_from(self.start.elapsed().as_millis()).unwrap();
        1_780_000_000_000 + since + self.ahead_ms.load(Ordering::Relaxed)
    }
}

/// One run of a node.
pub(super) struct NodeRun {
    pub(super) env: Env,
    pub(super) shards: Arc<Shards>,
    pub(super) streams: Arc<Streams>,
    log: Log,
}

/// A node over all of its runs.
pub(super) struct Node {
    disk: SimDisk,
    clock: Arc<TestClock>,
    pub(super) run: Option<NodeRun>,
}

/// The test cluster.
pub(super) struct World {
    pub(super) network: MemoryNetwork,
    pub(super) rng: Rng,
    catalog: watch::Sender<Option<Arc<Catalog>>>,
    /// The number after which the incarnations of this cluster begin: each cluster has its own.
    homes: u32,
    /// Bytes of a log segment; an entry is at most an eighth of it.
    segment_bytes: u64,
    /// When the clocks of all nodes began.
    began: TokioInstant,
    pub(super) nodes: BTreeMap<u64, Node>,
}

fn node_entry(node: u64, homes: u32, state: NodeState) -> NodeEntry {
    let incarnation = Incarnation(u64::from(homes) + node);
    NodeEntry { address: format!("memory:{node}"), incarnation, state }
}

fn catalog(nodes: u64, homes: u32, data_type: DataType, topology: Topology) -> Catalog {
    let entry = |node: u64| node_entry(node, homes, NodeState::Active);
    let space = NamespaceEntry {
        id: SPACE,
        mode: Mode::Eventual,
        layout: Layout::Spread,
        limits: NamespaceLimits::default(),
        quota: None,
        history_ms: 0,
        epoch: 1,
        recorded_since: 0,
        data_type: Some(data_type),
        topology,
        switch: None,
    };
    Catalog {
        epoch: 1,
        nodes: (1..=nodes).map(|node| (NodeId(node), entry(node))).collect(),
        namespaces: BTreeMap::from([("space".to_owned(), space)]),
        next_namespace: NamespaceId(6),
        ..Catalog::unfounded()
    }
}

impl World {
    /// Creates a cluster with one namespace.
    pub(super) async fn new(
        seed: u64,
        nodes: u64,
        data_type: DataType,
        topology: Topology,
    ) -> Self {
        Self::apart(seed, nodes, 0, data_type, topology).await
    }

    /// Creates a cluster whose logs accept values of maximum length.
    pub(super) async fn of_long_values(seed: u64, nodes: u64, data_type: DataType) -> Self {
        let mut world = Self::without_nodes(seed, nodes, 0, data_type, Topology::Mesh);
        world.segment_bytes = 16 * 1024 * 1024;
        world.begin(nodes).await;
        world
    }

    /// Creates a cluster whose incarnations begin after `homes`, so that it shares none with
    /// others.
    pub(super) async fn apart(
        seed: u64,
        nodes: u64,
        homes: u32,
        data_type: DataType,
        topology: Topology,
    ) -> Self {
        let mut world = Self::without_nodes(seed, nodes, homes, data_type, topology);
        world.begin(nodes).await;
        world
    }

    fn without_nodes(
        seed: u64,
        nodes: u64,
        homes: u32,
        data_type: DataType,
        topology: Topology,
    ) -> Self {
        let network = MemoryNetwork::new(seed);
        network.set_delay(Duration::from_millis(1), Duration::from_millis(20));
        let catalog = catalog(nodes, homes, data_type, topology);
        let catalog = watch::Sender::new(Some(Arc::new(catalog)));
        let rng = Rng::seeded(seed ^ 0x5eed);
        let segment_bytes = 256 * 1024;
        let (began, nodes) = (TokioInstant::now(), BTreeMap::new());
        Self { network, rng, catalog, homes, segment_bytes, began, nodes }
    }

    async fn begin(&mut self, nodes: u64) {
        for id in 1..=nodes {
            let clock = Arc::new(TestClock { start: self.began, ahead_ms: AtomicU64::new(0) });
            self.nodes.insert(id, Node { disk: SimDisk::new(), clock, run: None });
            self.start(id).await;
        }
    }

    /// Changes the topology of the namespace in the catalog.
    pub(super) fn relink(&self, topology: Topology) {
        self.change(|catalog| catalog.namespaces.get_mut("space").unwrap().topology = topology);
    }

    /// Changes the catalog.
    pub(super) fn change(&self, change: impl FnOnce(&mut Catalog)) {
        self.catalog.send_modify(|known| {
            let mut catalog = (**known.as_ref().unwrap()).clone();
            catalog.epoch += 1;
            change(&mut catalog);
            *known = Some(Arc::new(catalog));
        });
    }

    /// Returns the epoch of the catalog.
    pub(super) fn epoch(&self) -> u64 {
        self.catalog.borrow().as_ref().unwrap().epoch
    }

    /// Changes the state of a node in the catalog.
    pub(super) fn mark(&self, id: u64, state: NodeState) {
        self.change(|catalog| catalog.nodes.get_mut(&NodeId(id)).unwrap().state = state);
    }

    /// Adds a node to the catalog, and starts it.
    pub(super) async fn join(&mut self, id: u64) {
        let entry = node_entry(id, self.homes, NodeState::Joining);
        self.change(|catalog| drop(catalog.nodes.insert(NodeId(id), entry)));
        let clock = Arc::new(TestClock { start: self.began, ahead_ms: AtomicU64::new(0) });
        self.nodes.insert(id, Node { disk: SimDisk::new(), clock, run: None });
        self.start(id).await;
    }

    /// Removes a node from the catalog, and ends its process.
    pub(super) async fn remove(&mut self, id: u64) {
        self.mark(id, NodeState::Removed);
        self.kill(id).await;
        self.nodes.remove(&id);
    }

    /// Starts a run of a node.
    pub(super) async fn start(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        let seed = self.rng.next();
        let env = Env {
            clock: Arc::clone(&node.clock) as Arc<dyn Clock>,
            rng: Arc::new(Rng::seeded(seed)),
            tasks: Tasks::inline(),
        };
        let (metrics, disk) = (Metrics::default(), Arc::new(node.disk.clone()));
        let options = LogOptions {
            segment_bytes: self.segment_bytes,
            cache_bytes: 16 * 1024,
            segments_soft_max: 3,
            inline: true,
            ..LogOptions::default()
        };
        let log_metrics = LogMetrics::new(&metrics);
        let log =
            Log::open(disk.clone(), PathBuf::from("log"), options, &env, log_metrics).unwrap();
        let (options, state_metrics) = (StateOptions::default(), StateMetrics::new(&metrics));
        let state = State::open(disk, None, options, &env, state_metrics, &|_| {}).unwrap();
        let driven = log.clone();
        env.tasks.spawn("driver", async move {
            loop {
                driven.drive();
                // About the time of a flush.
                sleep(Duration::from_millis(1)).await;
            }
        });
        let shards = Shards::new(ShardsConfig {
            has_older_peer: Arc::default(),
            node: NodeId(id),
            short_incarnation: self.homes + u32::try_from(id).unwrap(),
            env: env.clone(),
            log: log.clone(),
            state,
            catalog: self.catalog.subscribe(),
            log_bytes: EVENTUAL_LOG_BYTES,
        });
        // The catalog of a test survives each crash.
        shards.set_stored_epoch(u64::MAX);
        let policy = Arc::new(AcceptAllPeers { node: NodeId(id) });
        let peer_pool = Arc::new(MemoryTransport::new(self.network.clone(), env.clone(), policy));
        let transport = Arc::clone(&peer_pool) as Arc<_>;
        let stream_metrics = StreamMetrics::new(&metrics);
        let streams = Streams::new(Arc::clone(&shards), transport, stream_metrics);
        peer_pool.set_inbox(Arc::new(EventualRpcServer::new(Arc::clone(&streams))));
        env.tasks.spawn("shards", Arc::clone(&shards).run());
        env.tasks.spawn("streams", Arc::clone(&streams).run());
        node.run = Some(NodeRun { env, shards, streams, log });
        until("the shard is open", || self.run(id).shards.get(SPACE).is_some()).await;
    }

    /// Kills the process of a node. The disk keeps a random part of what was not synced.
    pub(super) async fn kill(&mut self, id: u64) {
        self.network.detach(NodeId(id));
        let seed = self.rng.next();
        let node = self.nodes.get_mut(&id).unwrap();
        let run = node.run.take().unwrap();
        run.env.tasks.stop();
        node.disk.die_at_sync(node.disk.syncs() + 1);
        run.log.drive();
        drop(run);
        // Everything that the node was doing ends.
        sleep(Duration::from_millis(50)).await;
        node.disk.power_cut(seed);
    }

    /// Returns the number that identifies the cluster.
    pub(super) fn homes(&self) -> u64 {
        u64::from(self.homes)
    }

    pub(super) fn run(&self, id: u64) -> &NodeRun {
        self.nodes[&id].run.as_ref().unwrap()
    }

    /// Leaves so many bytes free on the disk of a node; `None` removes the limit.
    pub(super) fn leave_free(&self, id: u64, bytes: Option<u64>) {
        let disk = &self.nodes[&id].disk;
        disk.set_capacity(bytes.map(|bytes| disk.used_bytes() + bytes));
    }

    pub(super) fn shard(&self, id: u64) -> Shard {
        self.run(id).shards.get(SPACE).unwrap()
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = &NodeRun> {
        self.nodes.values().filter_map(|node| node.run.as_ref())
    }

    pub(super) fn set_ahead(&self, id: u64, ms: u64) {
        self.nodes[&id].clock.ahead_ms.store(ms, Ordering::Relaxed);
    }

    pub(super) async fn write(
        &self,
        id: u64,
        key: &str,
        change: KeyChange,
    ) -> Result<ShardWriteResult, WriteError> {
        let request = WriteRequest {
            quota: None,
            key: Bytes::copy_from_slice(key.as_bytes()),
            change,
            context: None,
            idempotency_key: None,
            return_view: false,
            deadline: self.run(id).env.clock.now() + Duration::from_secs(60),
        };
        self.shard(id).write(request).await
    }

    pub(super) async fn put(&self, id: u64, key: &str, value: &str) -> ShardWriteResult {
        let value = Bytes::copy_from_slice(value.as_bytes());
        self.write(id, key, KeyChange::Put { value, content_type: None }).await.unwrap()
    }

    pub(super) async fn add(&self, id: u64, key: &str, n: i64) -> ShardWriteResult {
        self.write(id, key, KeyChange::Add(n)).await.unwrap()
    }

    /// Returns the value of a register or a counter.
    pub(super) fn value(&self, id: u64, key: &str) -> Option<String> {
        let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        match self.shard(id).read(key.as_bytes()).unwrap().0.content {
            KeyContent::Missing => None,
            KeyContent::Value(sibling) => Some(text(sibling.value)),
            KeyContent::Text(sum) => Some(sum),
            KeyContent::Json(json) => Some(text(json)),
            KeyContent::Siblings(siblings) => Some(format!("{} siblings", siblings.len())),
        }
    }

    /// Trims a node's log as far as possible.
    pub(super) fn trim(&self, id: u64) {
        let group = storage_group_id(SPACE);
        let bytes = self.run(id).log.stats().live_bytes.get(&group).copied().unwrap_or(0);
        self.shard(id).trim(bytes, 1).unwrap();
    }

    fn is_equal(&self) -> bool {
        let shards: Vec<_> = self.runs().map(|run| run.shards.get(SPACE).unwrap()).collect();
        // The vectors come first, since a digest hashes all buckets.
        shards.iter().all(|shard| shard.vector() == shards[0].vector())
            && shards.iter().all(|shard| shard.digest().settled)
    }

    /// Waits until all nodes have the same operations, and checks that their rows are equal.
    pub(super) async fn converge(&self) {
        let start = TokioInstant::now();
        while !self.is_equal() {
            if start.elapsed() > WAIT_MAX {
                for (id, node) in self.nodes.iter().filter(|(_, node)| node.run.is_some()) {
                    let held =
                        node.run.as_ref().unwrap().streams.namespace_sync(SPACE).unwrap().held();
                    println!("node {id}: {held} held, {:?}", self.shard(*id).digest().vector);
                }
                panic!("timed out: the vectors are not equal");
            }
            sleep(Duration::from_millis(20)).await;
        }
        let digests: Vec<_> =
            self.runs().map(|run| run.shards.get(SPACE).unwrap().digest()).collect();
        for digest in &digests {
            assert_eq!(digest.root, digests[0].root, "equal vectors, unequal rows");
            assert!(digest.losses == digests[0].losses, "equal vectors, unequal losses");
        }
        for run in self.runs() {
            let audit = run.shards.get(SPACE).unwrap().audit().await.unwrap();
            // `None` while stability acks are written.
            assert_eq!(audit.map_or_else(Vec::new, |audit| audit.wrong), Vec::<usize>::new());
            assert!(run.streams.diverged().is_empty(), "a false alarm");
            assert_eq!(run.env.tasks.failure(), None);
        }
    }

    /// Returns two different nodes.
    pub(super) fn pair(&self) -> (u64, u64) {
        let nodes = self.nodes.len() as u64;
        let one = 1 + self.rng.below(nodes);
        let other = 1 + (one + self.rng.below(nodes - 1)) % nodes;
        (one, other)
    }

    pub(super) async fn pass(&self, time: Duration) {
        sleep(time).await;
    }
}

/// Makes nodes 1 and 2 lose writes of which only the records are left, and trims their logs.
pub(super) async fn lose_writes(world: &World) {
    for key in (0..30).map(|n| format!("k{n}")) {
        tokio::join!(world.put(1, &key, "one"), world.put(2, &key, "two"));
    }
    world.converge().await;
    for n in 0..30 {
        world.put(1, &format!("k{n}"), "later").await;
    }
    world.converge().await;
    world.pass(Duration::from_secs(10)).await;
    world.trim(1);
    world.trim(2);
}

/// Cuts the network between two nodes, in both directions.
pub(super) fn cut(world: &World, one: u64, other: u64) {
    world.network.cut(NodeId(one), NodeId(other));
    world.network.cut(NodeId(other), NodeId(one));
}

/// Waits, in virtual time, until a condition holds.
pub(super) async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let start = TokioInstant::now();
    while !is_so() {
        assert!(start.elapsed() < WAIT_MAX, "timed out: {what}");
        sleep(Duration::from_millis(20)).await;
    }
}
