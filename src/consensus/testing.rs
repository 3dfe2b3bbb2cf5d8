//! Components for the tests of this package: nodes in one process, with disks in memory and
//! without threads, so that the tests can pause the time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use super::membership::bootstrap::Bootstrap;
use super::membership::identity::Identity;
use super::membership::node_report::SelfDescription;
use super::membership::peer_verifier::{PeerVerifier, VerifierInputs};
use super::membership::rollback_detector::RollbackDetector;
use super::metrics::ConsensusMetrics;
use super::raft::group::RaftTiming;
use super::raft::groups::GroupsConfig;
use super::rpc_server::ConsensusRpcServer;
use tetrarch_model::{Incarnation, NodeId};
use tetrarch_peer::MemoryNetwork;
use tetrarch_peer::memory::AcceptAllPeers;
use tetrarch_runtime::clock::TokioClock;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{Clock, Env, Moment, Tasks};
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
    let options = LogOptions { segment_bytes: 64 * 1024, inline: true, ..LogOptions::default() };
    let log_metrics = LogMetrics::new(&metrics);
    let log = Log::open(disk.clone(), "log".into(), options, &env, log_metrics).unwrap();
    let driven = log.clone();
    env.tasks.spawn("log", async move {
        loop {
            tokio::time::sleep(FLUSH_TIME).await;
            driven.drive();
        }
    });
    let (options, state_metrics) = (StateOptions::default(), StateMetrics::new(&metrics));
    let state = State::open(disk.clone(), None, options, &env, state_metrics, &|_| {}).unwrap();
    let catalog = Arc::new(watch::Sender::new(None));
    let rollback_detector = Arc::new(RollbackDetector::default());
    let inputs = VerifierInputs {
        log: log.clone(),
        rollback_detector: Arc::clone(&rollback_detector),
        catalog: catalog.subscribe(),
        run: node.0,
    };
    let identity = Identity {
        node,
        incarnation: Incarnation(node.0),
        bootstrap_record: None,
        rejection: None,
    };
    let peer_verifier =
        Arc::new(PeerVerifier::new(identity, String::new(), BTreeMap::new(), inputs));
    let bootstrap = Bootstrap::new(disk, Arc::clone(&peer_verifier), env.clone());
    let rpc_server = Arc::new(ConsensusRpcServer::new(Arc::new(bootstrap)));
    let guard = Arc::new(AcceptAllPeers { node });
    let transport = Arc::new(network.attach(env.clone(), guard, Arc::clone(&rpc_server) as Arc<_>));
    let metrics = ConsensusMetrics::default();
    let timing = TIMING;
    let config = GroupsConfig {
        node,
        env,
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
    fn now(&self) -> Moment {
        self.awake.now() + Duration::from_nanos(self.suspended.load(Ordering::SeqCst))
    }

    fn wall_ms(&self) -> u64 {
        self.awake.wall_ms()
    }
}
