//! One run of a node: from its start to its end, by command, by a failed disk or by a bug.
//!
//! Promises: a run that has ended has no effect any more: its tasks are stopped, its file
//! operations fail, its messages are dropped. Relies on: `app::Node`, which is built and run as
//! `tetrarch serve` does it.

use std::io;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use tetrarch::app::{self, Node, Platform};
use tetrarch::config::{
    BootstrapSettings, ClusterEntry, Config, EtcdSettings, LogFormat, LogSettings, SecuritySettings,
};
use tetrarch::model::NodeId;
use tetrarch::model::limits::{ETCD_REQUEST_BYTES_DEFAULT, ETCD_TXN_OPS_DEFAULT};
use tetrarch::peer::MemoryTransport;
use tetrarch::runtime::task::panic_text;
use tetrarch::runtime::{Clock, Env, Instant, Rng, Tasks};
use tetrarch::storage::disk::SimDisk;
use tetrarch::storage::state::StateOptions;
use tetrarch::storage::{Disk, DiskFile, OpenMode};
use tokio::time::Instant as TokioInstant;
use tokio_util::sync::CancellationToken;

use super::join::join;
use super::world::World;

/// The wall clock time at the start of every simulation.
const EPOCH_MS: u64 = 1_790_000_000_000;

/// A run of a node.
pub struct NodeRun {
    /// The node.
    pub id: u64,
    /// The number of this run, over all nodes.
    pub number: u64,
    /// Its time, randomness and tasks.
    pub env: Env,
    /// The node, once it is built.
    pub node: OnceLock<Arc<Node>>,
    /// Cancelled when the run ends.
    pub ended: CancellationToken,
    /// Cancelled to stop the node cleanly, and when the run ends.
    pub stopping: CancellationToken,
}

/// Virtual time, and a wall clock that may be wrong.
#[derive(Debug)]
struct SimClock {
    start: TokioInstant,
    wall_offset_ms: Arc<AtomicI64>,
}

impl Clock for SimClock {
    fn now(&self) -> Instant {
        Instant(u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    fn wall_ms(&self) -> u64 {
        let elapsed = u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX);
        (EPOCH_MS + elapsed).saturating_add_signed(self.wall_offset_ms.load(Ordering::Relaxed))
    }
}

/// A disk as one run sees it: it fails when the run has ended, so that the remains of a stopped
/// node cannot write into the files of the next run.
#[derive(Clone, Debug)]
struct NodeRunDisk {
    disk: SimDisk,
    ended: CancellationToken,
}

impl NodeRunDisk {
    fn running(&self) -> io::Result<&SimDisk> {
        let has_ended = self.ended.is_cancelled();
        if has_ended { Err(io::Error::other("the process has ended")) } else { Ok(&self.disk) }
    }
}

impl Disk for NodeRunDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.running()?.open(path, mode)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.running()?.rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.running()?.link(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.running()?.remove(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.running()?.create_dir(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.running()?.remove_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.running()?.list(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.running()?.sync_dir(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.running()?.exists(path)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.running()?.free_bytes()
    }
}

/// Returns the address of a node.
pub fn address(node: u64) -> String {
    format!("node-{node}:7000")
}

fn config(World { plan, moved, founding_wait, .. }: &World, node: u64) -> Config {
    let members = (1..=plan.nodes).map(|id| (NodeId(id), moved.listed(node, id))).collect();
    let founders = BootstrapSettings {
        members,
        groups: plan.groups,
        replicas: plan.replicas,
        is_groups_given: plan.has_fixed_groups,
        is_replicas_given: false,
        wait: *founding_wait,
        probe_urls: Vec::new(),
    };
    // A node that joins has the record of its cluster before it is built, and asks no address.
    let is_founder = node <= plan.nodes;
    let joins = || ClusterEntry::Join(Vec::new());
    Config {
        data_dir: PathBuf::new(),
        listen: ([127, 0, 0, 1], 0).into(),
        advertise: Some(moved.address(node)),
        node: NodeId(node),
        node_offset: 0,
        peer_source: None,
        security: SecuritySettings::default(),
        entry: if is_founder { ClusterEntry::Found(founders) } else { joins() },
        heartbeat: Some(plan.heartbeat),
        quiesce: plan.quiesce,
        log: LogSettings {
            segment_bytes: plan.segment_bytes,
            checkpoint_after_bytes: plan.checkpoint_after_bytes,
            keep_entries: plan.keep_entries,
            eventual_bytes: plan.eventual_log_bytes,
        },
        memory_budget_bytes: Some(256 << 20),
        worker_threads: None,
        backup: None,
        etcd: EtcdSettings {
            listeners: Vec::new(),
            compact_after: None,
            progress_every: Duration::from_secs(600),
            advertised_urls: Vec::new(),
            request_bytes_max: ETCD_REQUEST_BYTES_DEFAULT,
            txn_ops_max: ETCD_TXN_OPS_DEFAULT,
            requires_client_cert: false,
            trusted_ca: None,
        },
        watches_max: None,
        zone: plan.zone(node),
        is_reader: plan.is_reader(node),
        finalize_after: None,
        verify_every: Some(Duration::from_secs(3)),
        log_format: LogFormat::Text,
        log_level: "info".to_owned(),
        fault_injection: None,
    }
}

fn platform(world: &Arc<World>, node_run: &NodeRun) -> Platform {
    let network = world.network.clone();
    Platform {
        disk: Arc::new(NodeRunDisk {
            disk: world.disk(node_run.id).clone(),
            ended: node_run.ended.clone(),
        }),
        index_root: None,
        timeline: world.timeline(node_run.id),
        state: StateOptions {
            memtable_bytes: world.plan.memtable_bytes,
            // With small memtables, block indexes have several pages, of which few stay in memory.
            block_index_bytes: world.plan.memtable_bytes / 4,
            history_flush_bytes: world.plan.memtable_bytes / 2,
            ..Default::default()
        },
        lock: None,
        address: world.moved.address(node_run.id),
        admin_token: None,
        security: tetrarch::peer::PeerSecurity::default(),
        build_peer_pool: Box::new(move |env, policy, _metrics| {
            (Arc::new(MemoryTransport::new(network, env, policy)), axum::Router::new())
        }),
    }
}

/// Returns the environment of a process.
pub fn env(world: &World, wall_offset_ms: Arc<AtomicI64>, seed: u64) -> Env {
    let clock = Arc::new(SimClock { start: world.start, wall_offset_ms });
    let tasks = Tasks::inline();
    tasks.cpu_load().set_short(Rng::seeded(seed).next().is_multiple_of(2));
    Env { clock, rng: Arc::new(Rng::seeded(seed)), tasks }
}

impl NodeRun {
    /// Creates a run that has not begun.
    pub fn new(world: &World, id: u64, number: u64) -> Self {
        let env = env(world, world.wall_offset(id), world.plan.seed ^ (number << 32) ^ id);
        let ended = CancellationToken::new();
        Self { id, number, env, node: OnceLock::new(), stopping: ended.child_token(), ended }
    }

    /// Returns the node, if it is built and not stopped.
    pub fn up(&self) -> Option<Arc<Node>> {
        if self.stopping.is_cancelled() { None } else { self.node.get().cloned() }
    }
}

/// Executes a run to its end.
pub async fn execute(world: Arc<World>, node_run: Arc<NodeRun>) {
    tokio::select! {
        biased;
        () = node_run.ended.cancelled() => {}
        () = node_run.stopping.cancelled() => close(&world, &node_run).await,
        ended = AssertUnwindSafe(run_node(&world, &node_run)).catch_unwind() => {
            let reason = ended.unwrap_or_else(|panic| format!("it panicked: {}", panic_text(&*panic)));
            world.ended(&node_run, &reason);
        }
    }
}

/// Hands over the groups of a node and closes its files, as after a stop signal.
async fn close(world: &Arc<World>, node_run: &NodeRun) {
    if let Some(node) = node_run.node.get()
        && node_run.ended.run_until_cancelled(app::hand_over(node)).await.is_none()
    {
        return;
    }
    node_run.env.tasks.stop();
    let Some(node) = node_run.node.get() else { return world.end(node_run.id, false, "stopped") };
    let closed = tokio::select! {
        biased;
        () = node_run.ended.cancelled() => return,
        () = write(world, node_run) => return,
        closed = node.close() => closed,
    };
    match closed.err().map(|error| chain(&error)).or(node_run.env.tasks.failure()) {
        Some(reason) => world.ended(node_run, &reason),
        None => {
            world.driven(node_run, node.groups().log());
            world.end(node_run.id, false, "stopped");
        }
    }
}

async fn run_node(world: &Arc<World>, node_run: &Arc<NodeRun>) -> String {
    let config = config(world, node_run.id);
    let platform = platform(world, node_run);
    if matches!(config.entry, ClusterEntry::Join(_))
        && let Err(error) = join(world, node_run, &platform.disk).await
    {
        return error;
    }
    let built = Node::build(&config, platform, &node_run.env).await;
    let node = match built {
        Ok(node) => Arc::new(node),
        Err(error) => return chain(&error),
    };
    // The groups of a random run are so small that no disk lacks the space for a second copy.
    if !world.plan.faults.is_empty() && (world.plan.seed ^ node_run.id).is_multiple_of(2) {
        node.groups().state().prefer_copies_in_place();
    }
    let log = node.groups().log().clone();
    world.opened(node_run, &log);
    assert!(node_run.node.set(Arc::clone(&node)).is_ok(), "a run builds its node once");
    node_run.env.tasks.spawn("log", {
        let (world, node_run) = (Arc::clone(world), Arc::clone(node_run));
        async move { write(&world, &node_run).await }
    });
    let tasks = node_run.env.tasks.clone();
    let ended = tokio::select! {
        biased;
        () = tasks.stopping() => "it stopped".to_owned(),
        ended = app::run(&config, &node) => match ended {
            Ok(()) => "its part ended".to_owned(),
            Err(error) => chain(&error),
        },
    };
    tasks.failure().unwrap_or(ended)
}

/// Does the work of the log's thread: writes and syncs everything that waits.
async fn write(world: &World, node_run: &NodeRun) {
    let Some(log) = node_run.node.get().map(|node| node.groups().log()) else { return };
    loop {
        tokio::time::sleep(world.sync_time(node_run.id)).await;
        if node_run.ended.is_cancelled() {
            return;
        }
        if log.drive() > 0 && log.poisoned().is_none() {
            world.driven(node_run, log);
        }
    }
}

/// Lets the remaining tasks of a stopped node end.
pub async fn end_tasks(node_run: &NodeRun) {
    let Some(node) = node_run.node.get() else { return };
    // Every write fails now, which ends all tasks that wait for one.
    node.groups().log().drive();
    let stopped = tokio::time::timeout(Duration::from_secs(5), node.groups().stop());
    // Tasks that never end are dropped with the simulation.
    drop(stopped.await);
}

/// Returns an error with its causes.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}
