//! The two clusters of a comparison with etcd, behind one trait: three local nodes of each store.
//!
//! Promises: both run as child processes on the same disk with their default settings, and sync
//! every acknowledged write; both are killed when they are dropped, and leave no data when they are
//! stopped. Relies on: [`crate::test_cluster`] for Tetrarch, and an `etcd` program.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use tokio::process::{Child, Command};
use tokio::time::sleep;

use crate::etcd_client::EtcdClient;
use crate::fast_load::LoadConnections;
use crate::fast_load::target_adapter::TargetConnections;
use crate::fast_load::tetrarch::{ClientBehaviour, TetrarchConnections};
use crate::fault::{Fault, FaultInjector};
use crate::limits::{BENCH_HTTP2_CALLERS_MIN, BENCH_OP_MAX, BENCH_PEER_READY_MAX};
use crate::mode::Mode;
use crate::targets::Target;
use crate::targets::etcd::{Etcd, connect};
use crate::targets::etcd_json::Gateway;
use crate::targets::tetrarch::TetrarchTarget;
use crate::test_cluster::{self, TestCluster};
use tetrarch_client::{Client, ClientOptions};
use tetrarch_local_cluster::{Protection, processors_of_node};
use tetrarch_runtime::Env;

/// The number of nodes of each cluster.
pub(crate) const NODES: u64 = 3;

/// The default number of groups of the measured clusters.
pub const GROUPS: u64 = 6;

/// The namespace of a Tetrarch cluster that gets the load: the one that every cluster has.
const NAMESPACE: &str = "default";

/// A cluster of one store.
#[async_trait]
pub(crate) trait StoreCluster: Send + Sync {
    /// Returns the target for the load.
    fn target(&self) -> Arc<dyn Target>;

    /// Returns the running processes.
    async fn pids(&self) -> Vec<u32>;

    /// Creates the connections for one phase of a load with this many callers.
    async fn connections(&self, callers: u64) -> Result<Arc<dyn LoadConnections>, String>;

    /// Returns the site that is killed: one that leads.
    async fn victim(&self) -> Result<u64, String>;

    /// Returns which of these keys that site leads.
    async fn leads(&self, victim: u64, keys: &[String]) -> Result<Vec<bool>, String>;

    /// Kills a site's process.
    async fn kill(&mut self, site: u64) -> Result<(), String>;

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

impl TetrarchCluster {
    /// Starts the nodes. Pinned clients send all requests to the node of their site, which forwards
    /// them to the leaders; others send them directly to the leaders, as the typed client does.
    pub(crate) async fn start(
        root: PathBuf,
        groups: u64,
        behaviour: ClientBehaviour,
        protection: Protection,
        env: &Env,
    ) -> Result<Self, String> {
        let pinned = behaviour.pinned;
        let rtt = std::time::Duration::ZERO;
        let cluster_options = test_cluster::TestClusterOptions {
            nodes: NODES,
            groups: Some(groups),
            rtt,
            faults: false,
            protection,
            root,
            seed: 1,
        };
        let cluster =
            TestCluster::start(cluster_options, env).await.map_err(|error| error.to_string())?;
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
}

#[async_trait]
impl StoreCluster for TetrarchCluster {
    fn target(&self) -> Arc<dyn Target> {
        Arc::new(TetrarchTarget::new(Arc::clone(&self.clients), NAMESPACE, Mode::Linearizable))
    }

    async fn pids(&self) -> Vec<u32> {
        self.cluster.pids().await
    }

    async fn connections(&self, callers: u64) -> Result<Arc<dyn LoadConnections>, String> {
        let namespace = self.all.namespace(NAMESPACE).await.map_err(|error| error.to_string())?;
        // Few callers gain nothing from shared connections, and pay for the frames.
        let http2 = self.behaviour.http2 && callers >= BENCH_HTTP2_CALLERS_MIN;
        let behaviour = ClientBehaviour { http2, ..self.behaviour };
        let connections = TetrarchConnections::new(
            &self.all,
            self.cluster.credentials(),
            namespace,
            behaviour,
            &self.env,
        );
        Ok(Arc::new(connections.await?))
    }

    async fn victim(&self) -> Result<u64, String> {
        // The last site, which the test cluster can stop; every node leads some of the groups.
        Ok(NODES)
    }

    async fn leads(&self, victim: u64, keys: &[String]) -> Result<Vec<bool>, String> {
        let mut all = Vec::new();
        for key in keys {
            let route = self.first().route(NAMESPACE, key.as_bytes()).await;
            all.push(route.map_err(|error| error.to_string())?.leader == Some(victim));
        }
        Ok(all)
    }

    async fn kill(&mut self, _site: u64) -> Result<(), String> {
        self.cluster.inject(Fault::NodeDown).await
    }

    async fn stop(self: Box<Self>) {
        self.cluster.stop().await;
    }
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

/// The cluster of etcd members.
#[derive(Debug)]
pub(super) struct EtcdCluster {
    children: Vec<Child>,
    urls: Vec<String>,
    etcd: Arc<Etcd>,
    api: EtcdApi,
    root: PathBuf,
    env: Env,
    /// The version of etcd.
    pub(super) version: String,
}

impl EtcdCluster {
    /// Starts the members and waits for a leader.
    pub(super) async fn start(
        program: &Path,
        root: PathBuf,
        api: EtcdApi,
        env: &Env,
    ) -> Result<Self, String> {
        std::fs::create_dir_all(&root).map_err(|error| format!("{}: {error}", root.display()))?;
        let ports = free_ports().map_err(|error| format!("no port is free: {error}"))?;
        let url = |port: &u16| format!("http://127.0.0.1:{port}");
        let (clients, peers) = ports.split_at(ports.len() / 2);
        let cluster: Vec<_> =
            (1..).zip(peers).map(|(n, port): (u64, _)| format!("m{n}={}", url(port))).collect();
        let cluster = cluster.join(",");
        let urls: Vec<String> = clients.iter().map(url).collect();
        let mut children = Vec::new();
        for (number, (client, peer)) in (1_u64..).zip(urls.iter().zip(peers)) {
            children.push(member(program, &root, number, client, &url(peer), &cluster)?);
        }
        let deadline = env.clock.now() + BENCH_PEER_READY_MAX;
        let (etcd, version) = loop {
            match connect(&urls, env).await {
                Ok(reached) => break reached,
                Err(error) if env.clock.now() > deadline => {
                    return Err(format!(
                        "etcd is not ready ({error}); its logs are in {}",
                        root.display()
                    ));
                }
                Err(_) => sleep(std::time::Duration::from_millis(100)).await,
            }
        };
        Ok(Self { children, urls, etcd, api, root, env: env.clone(), version })
    }
}

/// Returns free ports, one for clients and one for peers of each member.
fn free_ports() -> std::io::Result<Vec<u16>> {
    // All are held until all are known: otherwise the system could return the same one again.
    let listeners: Vec<TcpListener> =
        (0..NODES * 2).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| listener.local_addr().map(|at| at.port())).collect()
}

/// Checks that the program exists, before Tetrarch is measured.
pub(super) async fn check_program(program: &Path) -> Result<(), String> {
    let output = Command::new(program).arg("--version").stdin(Stdio::null()).output().await;
    output.map(drop).map_err(|error| not_started(program, &error))
}

fn not_started(program: &Path, error: &std::io::Error) -> String {
    format!("{} cannot be started: {error}; name another with --etcd", program.display())
}

#[allow(clippy::disallowed_methods, reason = "a log for people, not a node's data")]
fn member(
    program: &Path,
    root: &Path,
    number: u64,
    client: &str,
    peer: &str,
    cluster: &str,
) -> Result<Child, String> {
    let log = root.join(format!("m{number}.log"));
    let file =
        std::fs::File::create(&log).map_err(|error| format!("{}: {error}", log.display()))?;
    let errors = file.try_clone().map_err(|error| error.to_string())?;
    let dir = root.join(format!("m{number}"));
    // Removes the data of killed members: a new one would look for the other members at their old
    // addresses.
    match std::fs::remove_dir_all(&dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(format!("{}: {error}", dir.display()));
        }
        _ => {}
    }
    let mut command = Command::new(program);
    // Settings in the user's environment must not reach these members.
    for (name, _) in
        std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD_"))
    {
        command.env_remove(name);
    }
    // The same share of the machine as the nodes of Tetrarch have; Go takes all processors otherwise.
    command.env("GOMAXPROCS", processors_of_node(NODES).to_string());
    command
        .arg("--name")
        .arg(format!("m{number}"))
        .arg("--data-dir")
        .arg(dir)
        .args(["--listen-client-urls", client, "--advertise-client-urls", client])
        .args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer])
        .args(["--initial-cluster", cluster, "--initial-cluster-state", "new"])
        .args(["--logger", "zap", "--log-level", "warn"])
        // Enough for all that a measurement writes: the default of 2 GiB would end a long one.
        .args(["--quota-backend-bytes", "8589934592"])
        .stdin(Stdio::null())
        .stdout(file)
        .stderr(errors)
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| not_started(program, &error))
}

#[async_trait]
impl StoreCluster for EtcdCluster {
    fn target(&self) -> Arc<dyn Target> {
        match self.api {
            EtcdApi::Grpc => Arc::clone(&self.etcd) as Arc<dyn Target>,
            EtcdApi::Json => match Gateway::new(&self.urls) {
                Ok(gateway) => Arc::new(gateway),
                // This program needs an HTTP client anyway.
                Err(_) => Arc::clone(&self.etcd) as Arc<dyn Target>,
            },
        }
    }

    async fn connections(&self, _callers: u64) -> Result<Arc<dyn LoadConnections>, String> {
        Ok(match self.api {
            EtcdApi::Grpc => Arc::new(EtcdClient::new(&self.urls, &self.env)?),
            EtcdApi::Json => Arc::new(TargetConnections(self.target())),
        })
    }

    async fn pids(&self) -> Vec<u32> {
        self.children.iter().filter_map(Child::id).collect()
    }

    async fn victim(&self) -> Result<u64, String> {
        for site in 1..=self.etcd.sites() {
            if self.etcd.status(site).await?.leads {
                return Ok(site);
            }
        }
        Err("no member leads".to_owned())
    }

    async fn leads(&self, _victim: u64, keys: &[String]) -> Result<Vec<bool>, String> {
        // There is only one group.
        Ok(vec![true; keys.len()])
    }

    async fn kill(&mut self, site: u64) -> Result<(), String> {
        let at = usize::try_from(site.saturating_sub(1)).unwrap_or(usize::MAX);
        let child =
            self.children.get_mut(at).ok_or_else(|| format!("there is no member {site}"))?;
        child.kill().await.map_err(|error| error.to_string())
    }

    async fn stop(mut self: Box<Self>) {
        for child in &mut self.children {
            // The process may have ended just now.
            drop(child.kill().await);
        }
        // Remaining files do no harm.
        drop(std::fs::remove_dir_all(&self.root));
    }
}
