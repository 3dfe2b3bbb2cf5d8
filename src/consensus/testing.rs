//! Components for the tests of this package: nodes in one process, with disks in memory and
//! without threads, so that the tests can pause the time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant as TokioInstant, sleep};

use super::fitness::Fitness;
use super::membership::bootstrap::Bootstrap;
use super::membership::identity::Identity;
use super::membership::node_report::SelfDescription;
use super::membership::peer_verifier::{PeerVerifier, VerifierInputs};
use super::membership::rollback_detector::RollbackDetector;
use super::metrics::ConsensusMetrics;
use super::raft::copy_pace::CopyPace;
use super::raft::group::{Group, RaftTiming};
use super::raft::groups::{Groups, GroupsConfig};
use super::raft::network::NetworkFactory;
use super::rpc_server::ConsensusRpcServer;
use tetrarch_model::{GroupId, Incarnation, NodeId};
use tetrarch_peer::MemoryNetwork;
use tetrarch_peer::memory::AcceptAllPeers;
use tetrarch_runtime::clock::TokioClock;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{Clock, Env, Instant, Tasks};
use tetrarch_storage::State;
use tetrarch_storage::disk::SimDisk;
use tetrarch_storage::log::{Log, LogMetrics, LogOptions};
use tetrarch_storage::state::{StateMetrics, StateOptions};

pub(super) const TIMING: RaftTiming =
    RaftTiming { heartbeat: Duration::from_millis(50), keep_entries: 10, quiesce: None };

/// The maximum virtual time that a test waits.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(30);

/// The time that a flush of the log takes.
const FLUSH_TIME: Duration = Duration::from_millis(10);

/// Returns an environment that runs blocking work on the calling thread.
pub(super) fn test_env() -> Env {
    Env { tasks: Tasks::inline(), ..Env::tokio() }
}

/// Creates the components for a node's groups, and its request handler, which rejects messages
/// until it is opened.
pub(super) fn test_node(
    network: &MemoryNetwork,
    node: NodeId,
    env: Env,
) -> (GroupsConfig, Arc<ConsensusRpcServer>) {
    test_node_on(SimDisk::new(), network, node, env)
}

/// As [`test_node`], with a disk that may have data.
pub(super) fn test_node_on(
    disk: SimDisk,
    network: &MemoryNetwork,
    node: NodeId,
    env: Env,
) -> (GroupsConfig, Arc<ConsensusRpcServer>) {
    let (metrics, disk) = (Metrics::default(), Arc::new(disk));
    let log = test_log(Arc::clone(&disk), 64 * 1024, &env);
    let (options, state_metrics) = (StateOptions::default(), StateMetrics::new(&metrics));
    let state = State::open(disk.clone(), None, options, &env, state_metrics, &|_| {}).unwrap();
    let catalog = Arc::new(watch::Sender::new(None));
    let rollback_detector = Arc::new(RollbackDetector::default());
    let inputs = VerifierInputs {
        log: log.clone(),
        rollback_detector: Arc::clone(&rollback_detector),
        catalog: catalog.subscribe(),
        run: node.0,
        starts: Vec::new(),
        clock: Arc::clone(&env.clock),
    };
    let identity = Identity {
        node,
        incarnation: Incarnation(node.0),
        bootstrap_record: None,
        rejection: None,
    };
    let peer_verifier =
        Arc::new(PeerVerifier::new(identity, String::new(), BTreeMap::new(), inputs));
    let bootstrap = Bootstrap::new(disk.clone(), Arc::clone(&peer_verifier), env.clone());
    let rpc_server = Arc::new(ConsensusRpcServer::new(Arc::new(bootstrap)));
    let guard = Arc::new(AcceptAllPeers { node });
    let transport = Arc::new(network.attach(env.clone(), guard, Arc::clone(&rpc_server) as Arc<_>));
    let metrics = ConsensusMetrics::default();
    let timing = TIMING;
    let config = GroupsConfig {
        node,
        env,
        disk,
        log,
        state,
        transport,
        rollback_detector,
        peer_verifier,
        catalog,
        timing,
        metrics,
        about: SelfDescription::default(),
    };
    (config, rpc_server)
}

/// Opens a log, and flushes it in a task.
pub(super) fn test_log(disk: Arc<SimDisk>, segment_bytes: u64, env: &Env) -> Log {
    let options = LogOptions { segment_bytes, inline: true, ..LogOptions::default() };
    let metrics = LogMetrics::new(&Metrics::default());
    let log = Log::open(disk, "log".into(), options, env, metrics).unwrap();
    let driven = log.clone();
    env.tasks.spawn("log", async move {
        loop {
            sleep(FLUSH_TIME).await;
            driven.drive();
        }
    });
    log
}

/// Checks a condition at an interval until it holds; returns how long that took.
pub(super) async fn poll_until(
    interval: Duration,
    limit: Duration,
    holds: impl Fn() -> bool,
) -> Duration {
    let began = TokioInstant::now();
    while !holds() {
        assert!(began.elapsed() < limit, "the condition never holds");
        sleep(interval).await;
    }
    began.elapsed()
}

/// Nodes on one network. Each test module adds the methods for its subject.
pub(super) struct Cluster {
    pub(super) network: MemoryNetwork,
    pub(super) nodes: BTreeMap<u64, Arc<Groups>>,
    /// The disks, which outlast their nodes.
    pub(super) disks: BTreeMap<u64, SimDisk>,
    heartbeat: Duration,
}

impl Cluster {
    /// Returns a cluster without nodes.
    pub(super) fn new(heartbeat: Duration) -> Self {
        Self {
            network: MemoryNetwork::new(1),
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
            heartbeat,
        }
    }

    /// Starts a node on its disk.
    pub(super) async fn start(&mut self, id: u64) -> Arc<Groups> {
        self.start_with(id, async |config| Arc::new(Groups::new(config).unwrap())).await
    }

    /// As [`Self::start`], with a function that makes the groups before the node accepts messages.
    pub(super) async fn start_with(
        &mut self,
        id: u64,
        make_groups: impl AsyncFnOnce(GroupsConfig) -> Arc<Groups>,
    ) -> Arc<Groups> {
        let (node, disk) = (NodeId(id), self.disks.entry(id).or_default().clone());
        let (mut config, server) = test_node_on(disk, &self.network, node, test_env());
        config.timing.heartbeat = self.heartbeat;
        let groups = make_groups(config).await;
        server.open(Arc::clone(&groups));
        self.nodes.insert(id, Arc::clone(&groups));
        groups
    }

    pub(super) fn node(&self, id: u64) -> &Arc<Groups> {
        &self.nodes[&id]
    }

    /// Returns a node's replica of group 1.
    pub(super) fn replica(&self, id: u64) -> Arc<Group> {
        self.node(id).group(GroupId(1)).unwrap()
    }

    /// Ends the tasks and connections of a node. Its state stays readable.
    pub(super) fn kill(&self, id: u64) {
        self.node(id).env().tasks.stop();
        self.network.detach(NodeId(id));
    }

    /// Removes a node, if it runs, and cuts the power of its disk.
    pub(super) async fn stop(&mut self, id: u64) {
        let Some(groups) = self.nodes.remove(&id) else { return };
        self.network.detach(NodeId(id));
        groups.stop().await;
        groups.env().tasks.stop();
        self.disks[&id].power_cut(id);
    }

    /// Cuts both directions between two nodes.
    pub(super) fn cut(&self, a: u64, b: u64) {
        self.network.cut(NodeId(a), NodeId(b));
        self.network.cut(NodeId(b), NodeId(a));
    }
}

/// A clock that counts the time during which the machine is suspended; tokio's clock does not.
#[derive(Debug, Default)]
pub(super) struct SuspendedClock {
    awake: TokioClock,
    suspended: AtomicU64,
}

impl SuspendedClock {
    /// Simulates that the machine was suspended for `time`.
    pub(super) fn suspend(&self, time: Duration) {
        let nanos = u64::try_from(time.as_nanos()).unwrap();
        self.suspended.fetch_add(nanos, Ordering::SeqCst);
    }
}

impl Clock for SuspendedClock {
    fn now(&self) -> Instant {
        self.awake.now() + Duration::from_nanos(self.suspended.load(Ordering::SeqCst))
    }

    fn wall_ms(&self) -> u64 {
        self.awake.wall_ms()
    }
}

/// Returns the network of a group, without relays.
pub(crate) fn network(group: GroupId, node: &GroupsConfig) -> NetworkFactory {
    let pace = CopyPace::new(node.env.clone(), node.catalog.subscribe());
    let detours = crate::Detours::new(Arc::clone(&node.transport), Fitness::default().watch());
    NetworkFactory::new(group, node, pace, detours)
}
