//! The two clusters of a comparison with etcd, behind one trait: local nodes of each store.
//!
//! Promises: both run as child processes on the same disk with their default settings, and sync
//! every acknowledged write; both are killed when they are dropped, and leave no data when they are
//! stopped. Relies on: [`crate::test_cluster`] for Tetrarch, and `members` for etcd.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

pub(crate) use super::application_clients::NAMESPACE;
use super::application_clients::{self, Called, Clients};
use crate::fast_load::LoadConnections;
use crate::fast_load::tetrarch::{ClientBehaviour, TetrarchConnections};
use crate::fault::{Fault, FaultInjector};
use crate::limits::{BENCH_HTTP2_CALLERS_MIN, BENCH_OP_MAX, BENCH_SETTLE_MAX};
use crate::mode::Mode;
use crate::targets::Target;
use crate::targets::tetrarch::TetrarchTarget;
use crate::test_cluster::{self, TestCluster};
use tetrarch_client::{Client, ClientOptions};
use tetrarch_local_cluster::{Protection, pause_process};
use tetrarch_runtime::{Env, Instant, boxed};
use tetrarch_wire::{ClusterView, GroupView};

/// The usual number of nodes of each cluster.
pub(crate) const NODES: u64 = 3;

/// The number of groups of the measured clusters: the server's default, one a node.
pub const GROUPS: u64 = NODES;

/// The behaviour of an ordinary HTTP/1.1 client, which sends to any node.
pub(crate) const PLAIN: ClientBehaviour =
    ClientBehaviour { pinned: true, idempotency_keys: false, http2: false };

/// The pause between two looks at a cluster that is not at rest yet.
pub(super) const POLL_PAUSE: Duration = Duration::from_millis(100);

/// The sites that have a key.
#[derive(Debug)]
pub(crate) struct KeyPlacement {
    pub(super) leader: Option<u64>,
    pub(super) replicas: Vec<u64>,
}

/// A cluster of one store.
#[boxed]
pub(crate) trait StoreCluster: Send + Sync {
    /// Returns the target for the load.
    fn target(&self) -> Arc<dyn Target>;

    /// Returns the running processes.
    async fn pids(&self) -> Vec<u32>;

    /// Creates the connections for one phase of a load with this many callers.
    async fn connections(&self, callers: u64) -> Result<Arc<dyn LoadConnections>, String>;

    /// Creates those of an ordinary HTTP client, if the store has another kind too.
    async fn plain_connections(&self) -> Result<Option<Arc<dyn LoadConnections>>, String> {
        Ok(None)
    }

    /// Creates connections, of which the one with the number `site - 1` uses only that site.
    async fn site_connections(&self) -> Result<Arc<dyn LoadConnections>, String>;

    /// Creates clients for scans, leases, locks and watches.
    async fn application_clients(&self, count: usize) -> Called<Clients>;

    /// Returns the site that fails: one that leads.
    async fn victim(&self) -> Result<u64, String>;

    /// Returns the sites that have a key.
    async fn placement(&self, victim: u64, key: &str) -> Result<KeyPlacement, String>;

    /// Kills or pauses the process of the victim.
    async fn fail(&mut self, victim: u64, fault: NodeFault) -> Result<(), String>;

    /// Stops all nodes and removes their data.
    async fn stop(self: Box<Self>);
}

/// The cluster of Tetrarch nodes.
#[derive(Debug)]
pub(crate) struct TetrarchCluster {
    cluster: TestCluster,
    clients: Arc<[Client]>,
    /// A client that knows all nodes.
    all: Client,
    behaviour: ClientBehaviour,
    env: Env,
}

/// Returns the options of three plain nodes.
pub(crate) fn options(root: PathBuf, groups: u64) -> test_cluster::TestClusterOptions {
    test_cluster::TestClusterOptions {
        program: None,
        nodes: NODES,
        groups: Some(groups),
        rtt: Duration::ZERO,
        faults: false,
        protection: Protection::default(),
        root,
        seed: 1,
    }
}

impl TetrarchCluster {
    /// Starts the nodes. Pinned clients send all requests to the node of their site, which forwards
    /// them to the leaders; others send them directly to the leaders, as the typed client does.
    pub(crate) async fn with_options(
        options: test_cluster::TestClusterOptions,
        behaviour: ClientBehaviour,
        env: &Env,
    ) -> Result<Self, String> {
        let cluster = TestCluster::start(options, env).await.map_err(|error| error.to_string())?;
        Self::of(cluster, behaviour, env)
    }

    /// Creates the clients of running nodes.
    pub(super) fn of(
        cluster: TestCluster,
        behaviour: ClientBehaviour,
        env: &Env,
    ) -> Result<Self, String> {
        let pinned = behaviour.pinned;
        let urls: Vec<String> =
            cluster.clients().iter().flat_map(|client| client.endpoints().to_vec()).collect();
        let client = |at: usize| {
            let mut endpoints = urls.clone();
            endpoints.rotate_left(at);
            if pinned {
                endpoints.truncate(1);
            }
            let options = ClientOptions { endpoints, timeout: BENCH_OP_MAX, pinned };
            cluster.credentials().client(options, env)
        };
        let clients = (0..urls.len()).map(client).collect::<Result<_, _>>();
        let clients = clients.map_err(|error| error.to_string())?;
        let options = ClientOptions { endpoints: urls, timeout: BENCH_OP_MAX, pinned };
        let all = cluster.credentials().client(options, env).map_err(|error| error.to_string())?;
        Ok(Self { cluster, clients, all, behaviour, env: env.clone() })
    }

    fn first(&self) -> &Client {
        self.clients.first().expect("there are three of them")
    }

    /// Returns a client that knows all nodes.
    pub(crate) const fn client(&self) -> &Client {
        &self.all
    }

    /// Returns the processes and their links.
    pub(crate) const fn nodes(&self) -> &TestCluster {
        &self.cluster
    }

    /// Returns the cluster as each node reports it.
    pub(crate) async fn views(&self) -> Result<Vec<ClusterView>, String> {
        let clients = self.cluster.clients();
        let documents = try_join_all(clients.iter().map(Client::cluster_status)).await;
        let documents = documents.map_err(|error| error.to_string())?;
        Ok(documents.into_iter().map(|document| document.status.view).collect())
    }

    /// Returns the sum of a metric without labels over all nodes.
    pub(crate) async fn metric_sum(&self, name: &str) -> Result<u64, String> {
        let mut sum = 0;
        for url in self.all.endpoints() {
            let text = self.all.metrics(url).await.map_err(|error| error.to_string())?;
            let value = |line: &str| line.strip_prefix(name)?.trim().parse::<u64>().ok();
            sum += text.lines().find_map(value).ok_or_else(|| format!("{url} has no {name}"))?;
        }
        Ok(sum)
    }

    /// Waits until no leadership is about to be transferred.
    pub(crate) async fn wait_for_preferred_leaders(&self) -> Result<(), String> {
        let deadline = self.env.clock.now() + BENCH_SETTLE_MAX;
        let is_home = |group: &GroupView| group.leader == Some(group.preferred);
        while !self.views().await?.iter().flat_map(|view| &view.groups).all(is_home) {
            self.pause_before(deadline, "reach their preferred leaders").await?;
        }
        Ok(())
    }

    /// Waits until all replicas are quiesced.
    pub(crate) async fn wait_until_quiesced(&self) -> Result<(), String> {
        self.wait_for_preferred_leaders().await?;
        let deadline = self.env.clock.now() + BENCH_SETTLE_MAX;
        let view = self.all.cluster_status().await.map_err(|error| error.to_string())?.status.view;
        let replicas: u64 = view.nodes.iter().map(|node| node.replicas).sum();
        while self.metric_sum("tetrarch_quiet_groups").await? < replicas {
            self.pause_before(deadline, "quiesce").await?;
        }
        Ok(())
    }

    async fn pause_before(&self, deadline: Instant, goal: &str) -> Result<(), String> {
        if self.env.clock.now() > deadline {
            return Err(format!("the groups did not {goal} in {} s", BENCH_SETTLE_MAX.as_secs()));
        }
        sleep(POLL_PAUSE).await;
        Ok(())
    }

    async fn connect(
        &self,
        behaviour: ClientBehaviour,
    ) -> Result<Arc<dyn LoadConnections>, String> {
        let namespace =
            self.all.namespace_document(NAMESPACE).await.map_err(|error| error.to_string())?.view;
        let credentials = self.cluster.credentials();
        let connections =
            TetrarchConnections::new(&self.all, credentials, namespace, behaviour, &self.env);
        Ok(Arc::new(connections.await?))
    }
}

#[boxed]
impl StoreCluster for TetrarchCluster {
    fn target(&self) -> Arc<dyn Target> {
        Arc::new(TetrarchTarget::new(Arc::clone(&self.clients), NAMESPACE, Mode::Linearizable))
    }

    async fn pids(&self) -> Vec<u32> {
        self.cluster.pids().await
    }

    async fn connections(&self, callers: u64) -> Result<Arc<dyn LoadConnections>, String> {
        // Few callers gain nothing from shared connections, and pay for the frames.
        let http2 = self.behaviour.http2 && callers >= BENCH_HTTP2_CALLERS_MIN;
        self.connect(ClientBehaviour { http2, ..self.behaviour }).await
    }

    async fn plain_connections(&self) -> Result<Option<Arc<dyn LoadConnections>>, String> {
        self.connect(PLAIN).await.map(Some)
    }

    async fn site_connections(&self) -> Result<Arc<dyn LoadConnections>, String> {
        self.connect(ClientBehaviour { pinned: true, ..self.behaviour }).await
    }

    async fn application_clients(&self, count: usize) -> Called<Clients> {
        application_clients::of_tetrarch(self.all.endpoints(), count)
    }

    async fn victim(&self) -> Result<u64, String> {
        self.wait_for_preferred_leaders().await?;
        // The last site, which the test cluster can stop; every node leads some of the groups.
        Ok(self.target().sites())
    }

    async fn placement(&self, _victim: u64, key: &str) -> Result<KeyPlacement, String> {
        let route = self.first().route(NAMESPACE, key.as_bytes()).await;
        let route = route.map_err(|error| error.to_string())?;
        let replicas = route.replicas.iter().map(|replica| replica.node).collect();
        // A node without a replica may not know the leader, which is the preferred one.
        Ok(KeyPlacement { leader: route.leader.or(Some(route.preferred)), replicas })
    }

    async fn fail(&mut self, _victim: u64, fault: NodeFault) -> Result<(), String> {
        match fault {
            NodeFault::Kill => self.cluster.inject(Fault::NodeDown).await,
            NodeFault::Stop => pause(self.pids().await.last().copied()),
        }
    }

    async fn stop(self: Box<Self>) {
        self.cluster.stop().await;
    }
}

pub(super) fn pause(pid: Option<u32>) -> Result<(), String> {
    let pid = pid.ok_or("the node to be paused has exited")?;
    pause_process(pid).map_err(|error| format!("process {pid} cannot be paused: {error}"))
}

/// The API of etcd that is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EtcdApi {
    /// gRPC.
    #[default]
    Grpc,
    /// The JSON gateway.
    Json,
}

/// How a node fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeFault {
    /// SIGKILL: the system closes its connections.
    Kill,
    /// SIGSTOP: its connections stay open, and are silent.
    Stop,
}

impl NodeFault {
    /// Returns its name in tables.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill -9",
            Self::Stop => "SIGSTOP",
        }
    }
}
