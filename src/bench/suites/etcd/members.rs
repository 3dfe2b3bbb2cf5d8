//! A cluster of local etcd members with their default settings.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::application_clients::{self, Called, Clients};
use super::clusters::NodeFault;
use super::clusters::{EtcdApi, KeyPlacement, NODES, POLL_PAUSE, StoreCluster, pause};
use crate::etcd_callers::EtcdConnections;
use crate::fast_load::LoadConnections;
use crate::fast_load::target_adapter::TargetConnections;
use crate::limits::BENCH_PEER_READY_MAX;
use crate::peer_proxy::PeerProxies;
use crate::targets::Target;
use crate::targets::etcd::{Etcd, connect};
use crate::targets::etcd_json::Gateway;
use crate::test_cluster::{advertised, free_addresses};
use tetrarch_local_cluster::processors_of_node;
use tetrarch_runtime::{Env, boxed};

/// The cluster of etcd members.
#[derive(Debug)]
pub(crate) struct EtcdCluster {
    children: Vec<Child>,
    /// The URLs of the members for clients.
    pub(crate) urls: Vec<String>,
    etcd: Arc<Etcd>,
    api: EtcdApi,
    root: PathBuf,
    env: Env,
    /// The version of etcd.
    pub(crate) version: String,
}

impl EtcdCluster {
    /// Starts the members and waits for a leader.
    pub(crate) async fn start(
        program: &Path,
        members: u64,
        root: PathBuf,
        api: EtcdApi,
        env: &Env,
    ) -> Result<Self, String> {
        Self::start_with(program, members, root, api, None, env).await
    }

    /// Does the same. With proxies, the members reach each other through those.
    pub(super) async fn start_with(
        program: &Path,
        members: u64,
        root: PathBuf,
        api: EtcdApi,
        proxies: Option<&PeerProxies>,
        env: &Env,
    ) -> Result<Self, String> {
        std::fs::create_dir_all(&root).map_err(|error| format!("{}: {error}", root.display()))?;
        let no_port = |error| format!("no port is free: {error}");
        let addresses = free_addresses(members * 2).map_err(no_port)?;
        let (clients, peers) = addresses.split_at(addresses.len() / 2);
        let held: Vec<_> = clients.iter().map(TcpListener::bind).collect();
        let advertised = advertised(peers, proxies).map_err(no_port)?;
        drop(held);
        let url = |address: &String| format!("http://{address}");
        let cluster: Vec<_> =
            (1_u64..).zip(&advertised).map(|(n, at)| format!("m{n}={}", url(at))).collect();
        let cluster = cluster.join(",");
        let urls: Vec<String> = clients.iter().map(url).collect();
        let mut children = Vec::new();
        for (number, ((client, peer), advertised)) in
            (1..).zip(urls.iter().zip(peers).zip(&advertised))
        {
            children.push(member(
                program,
                &root,
                number,
                [client, &url(peer), &url(advertised)],
                &cluster,
            )?);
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
                Err(_) => sleep(POLL_PAUSE).await,
            }
        };
        Ok(Self { children, urls, etcd, api, root, env: env.clone(), version })
    }
}

/// Checks that the program is etcd, before Tetrarch is measured.
pub(crate) async fn check_program(program: &Path) -> Result<(), String> {
    let output = Command::new(program).arg("--version").stdin(Stdio::null()).output().await;
    match output.map_err(|error| not_started(program, &error))? {
        output if output.stdout.starts_with(b"etcd Version") => Ok(()),
        output => Err(format!(
            "`{} --version` prints no version of etcd ({}); name another with --etcd",
            program.display(),
            output.status
        )),
    }
}

fn not_started(program: &Path, error: &std::io::Error) -> String {
    format!("{} cannot be started: {error}; name another with --etcd", program.display())
}

#[allow(clippy::disallowed_methods, reason = "a log for people, not a node's data")]
fn member(
    program: &Path,
    root: &Path,
    number: u64,
    [client, peer, advertised]: [&str; 3],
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
    command.env("GOMAXPROCS", processors_of_node(cluster.split(',').count() as u64).to_string());
    command
        .arg("--name")
        .arg(format!("m{number}"))
        .arg("--data-dir")
        .arg(dir)
        .args(["--listen-client-urls", client, "--advertise-client-urls", client])
        .args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", advertised])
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

#[boxed]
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
            EtcdApi::Grpc => Arc::new(EtcdConnections::new(&self.urls, &self.env)?),
            EtcdApi::Json => Arc::new(TargetConnections(self.target())),
        })
    }

    async fn pids(&self) -> Vec<u32> {
        self.children.iter().filter_map(Child::id).collect()
    }

    async fn application_clients(&self, count: usize) -> Called<Clients> {
        application_clients::of_etcd(&self.urls, count, &self.env).await
    }

    async fn victim(&self) -> Result<u64, String> {
        for site in 1..=self.etcd.sites() {
            if self.etcd.status(site).await?.leads {
                return Ok(site);
            }
        }
        Err("etcd has no leader".to_owned())
    }

    async fn site_connections(&self) -> Result<Arc<dyn LoadConnections>, String> {
        // Always gRPC, as etcd's own client: the client of the gateway has a fixed time limit.
        Ok(Arc::new(EtcdConnections::new(&self.urls, &self.env)?))
    }

    async fn placement(&self, victim: u64, _key: &str) -> Result<KeyPlacement, String> {
        // There is only one group.
        Ok(KeyPlacement { leader: Some(victim), replicas: (1..=NODES).collect() })
    }

    async fn fail(&mut self, site: u64, fault: NodeFault) -> Result<(), String> {
        let at = usize::try_from(site.saturating_sub(1)).unwrap_or(usize::MAX);
        let child =
            self.children.get_mut(at).ok_or_else(|| format!("there is no member {site}"))?;
        match (fault, child.id()) {
            (NodeFault::Kill, None) => Ok(()),
            (NodeFault::Kill, Some(_)) => child.kill().await.map_err(|error| error.to_string()),
            (NodeFault::Stop, pid) => pause(pid),
        }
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
