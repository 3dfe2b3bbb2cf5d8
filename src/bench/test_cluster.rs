//! A local cluster for measurements: nodes of this binary or another one, with a simulated distance
//! between them.
//!
//! Why it exists: measurements must use what users run: real processes, disks and sockets. A *site*
//! is one node, or a region of three. The nodes go to the sites in turn, and the clients of a site
//! use only its first node.
//!
//! Promises: with a distance of zero and without faults, the nodes run without fault injection, as
//! every user starts them. Nodes are killed when the cluster is dropped; [`TestCluster::stop`]
//! removes their data. Relies on: [`tetrarch_local_cluster`] for the processes, `serve --lab-seed`
//! for the distance.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::sync::Mutex;

use super::fault::{CLOCK_AHEAD_MS, Fault, FaultInjector};
use super::limits::BENCH_DISTANCE_SETTLE;
use super::peer_proxy::PeerProxies;
use super::targets::tetrarch;
use tetrarch_client::Client;
use tetrarch_local_cluster::{
    Credentials, LocalClusterError, NodeCommand, NodeProcess, Protection, Regions, RegionsError,
    SecureFiles, wait_ready,
};
use tetrarch_runtime::{DirectoryLock, Env, boxed};
use tetrarch_wire::LabOrder;

/// The options of a cluster.
#[derive(Clone, Debug)]
pub struct TestClusterOptions {
    /// The server's binary; `None` for this executable.
    pub program: Option<PathBuf>,
    /// The number of nodes.
    pub nodes: u64,
    /// The number of groups of the linearizable namespaces; the server's default if not given.
    pub groups: Option<u64>,
    /// The round trip time between sites.
    pub rtt: Duration,
    /// Whether faults will be injected.
    pub faults: bool,
    /// Whether the cluster uses TLS and requires a token.
    pub protection: Protection,
    /// The directory for all data. Its content is deleted, so it is never one that a user has named.
    pub root: PathBuf,
    /// The seed of all random choices.
    pub seed: u64,
}

/// A running cluster.
#[derive(Debug)]
pub struct TestCluster {
    options: TestClusterOptions,
    sites: u64,
    commands: Vec<NodeCommand>,
    clients: Arc<[Client]>,
    credentials: Credentials,
    children: Mutex<Vec<NodeProcess>>,
    env: Env,
}

/// Returns the name of a site's region.
pub(crate) fn region_of(site: u64) -> String {
    format!("site-{site}")
}

/// Returns a region for each site.
///
/// # Errors
///
/// When a local cluster cannot have so many regions, or such distant ones.
pub fn regions(sites: u64, rtt: Duration) -> Result<Regions, RegionsError> {
    Regions::new((1..=sites).map(region_of).collect(), rtt)
}

impl TestCluster {
    /// Starts nodes without data and waits until they are ready.
    ///
    /// # Errors
    ///
    /// When they do not become ready.
    #[boxed]
    pub async fn start(options: TestClusterOptions, env: &Env) -> Result<Self, LocalClusterError> {
        Self::start_with(options, &[], None, env).await
    }

    /// Starts nodes like [`Self::start`], each with one further flag. With proxies, they reach each other through those.
    pub(crate) async fn start_with(
        options: TestClusterOptions,
        flags: &[String],
        proxies: Option<&PeerProxies>,
        env: &Env,
    ) -> Result<Self, LocalClusterError> {
        let args = flags.iter().map(|flag| vec![flag.clone()]).collect();
        Self::start_nodes(options, args, proxies, env).await
    }

    /// Starts nodes like [`Self::start`]. The regions, not the options, give their number and their distances.
    pub(crate) async fn start_in_regions(
        options: TestClusterOptions,
        regions: &Regions,
        env: &Env,
    ) -> Result<Self, LocalClusterError> {
        let nodes = regions.node_count();
        // The arguments of a region enable the fault injection, and delay only the links to other regions.
        let args = (1..=nodes).map(|node| regions.serve_args(node)).collect();
        let options = TestClusterOptions { nodes, rtt: Duration::ZERO, faults: false, ..options };
        let cluster = Self::start_nodes(options, args, None, env).await?;
        tokio::time::sleep(BENCH_DISTANCE_SETTLE).await;
        let sites = u64::try_from(regions.names().len()).unwrap_or(nodes);
        Ok(Self { sites, ..cluster })
    }

    /// Starts nodes, each with its further arguments.
    async fn start_nodes(
        options: TestClusterOptions,
        args: Vec<Vec<String>>,
        proxies: Option<&PeerProxies>,
        env: &Env,
    ) -> Result<Self, LocalClusterError> {
        let root = options.root.clone();
        let file_error = |source| LocalClusterError::File { path: root.clone(), source };
        std::fs::create_dir_all(&options.root).map_err(file_error)?;
        let addresses = free_addresses(options.nodes).map_err(LocalClusterError::Port)?;
        let advertised = advertised(&addresses, proxies).map_err(LocalClusterError::Port)?;
        let files = options.root.join("secure");
        let files = SecureFiles::prepare(files, options.protection, options.nodes, &*env.clock)?;
        let mut commands: Vec<_> = (1..)
            .zip(&addresses)
            .map(|(node, own)| node_command(&options, node, own, &advertised, &files))
            .collect();
        commands.iter_mut().zip(args).for_each(|(command, args)| command.args.extend(args));
        for command in &commands {
            let file_error = |source| LocalClusterError::File { path: command.dir.clone(), source };
            clear(&command.dir).map_err(file_error)?;
        }
        let mut children: Vec<NodeProcess> =
            commands.iter().map(NodeProcess::start).collect::<Result<_, _>>()?;
        let urls: Vec<_> = addresses.iter().map(|address| files.url(address)).collect();
        let credentials = files.credentials()?;
        let clients = tetrarch::clients(&credentials, &urls, env)?;
        wait_ready(&clients, &mut children, env).await?;
        let cluster = Self {
            sites: options.nodes,
            options,
            commands,
            clients,
            credentials,
            children: Mutex::new(children),
            env: env.clone(),
        };
        if cluster.uses_fault_injection() {
            // The delay is set only now, because it would slow down the bootstrap without being
            // measured.
            cluster.set_round_trip(cluster.options.rtt).await?;
        }
        if !cluster.options.rtt.is_zero() {
            tokio::time::sleep(BENCH_DISTANCE_SETTLE).await;
        }
        Ok(cluster)
    }

    /// Sets the round trip time between all sites.
    pub(crate) async fn set_round_trip(&self, rtt: Duration) -> Result<(), LocalClusterError> {
        let delay_ms = rtt.as_secs_f64() * 1_000.0 / 2.0;
        let order = LabOrder { delay_ms: Some(delay_ms), ..LabOrder::default() };
        let orders = (1..=self.options.nodes).map(|node| self.order(node, order.clone()));
        try_join_all(orders).await.map(drop)
    }

    /// Cuts the link between two sites, and opens their other links.
    pub(crate) async fn cut_link(&self, one: u64, other: u64) -> Result<(), LocalClusterError> {
        let order = |to| LabOrder { cut: Some(vec![to]), ..LabOrder::default() };
        try_join_all([self.order(one, order(other)), self.order(other, order(one))]).await.map(drop)
    }

    /// Opens all links, with the round trip time of the options, and waits until all nodes are ready.
    pub(crate) async fn restore_links(&self) -> Result<(), LocalClusterError> {
        if self.uses_fault_injection() {
            self.cut(Fault::None).await?;
            self.set_round_trip(self.options.rtt).await?;
        }
        self.all_ready().await
    }

    fn uses_fault_injection(&self) -> bool {
        uses_fault_injection(&self.options)
    }

    /// Returns a client for each node.
    pub fn clients(&self) -> Arc<[Client]> {
        Arc::clone(&self.clients)
    }

    /// Returns the credentials of its clients.
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    async fn order(&self, node: u64, order: LabOrder) -> Result<(), LocalClusterError> {
        let at = usize::try_from(node - 1).unwrap_or(usize::MAX);
        let client = self.clients.get(at).expect("there is a client for each node");
        let result = client.order_lab(&order).await;
        result.map_err(|source| LocalClusterError::Disobeyed { node, source })
    }

    /// Stops all nodes and removes their data; their logs stay.
    #[boxed]
    pub async fn stop(self) {
        let mut children = self.children.into_inner();
        join_all(children.iter_mut().map(NodeProcess::stop)).await;
        for command in &self.commands {
            // Remaining files do no harm.
            drop(std::fs::remove_dir_all(&command.dir));
        }
        drop(std::fs::remove_dir_all(self.options.root.join("secure")));
    }

    /// Returns the site that faults affect: the last one.
    fn victim(&self) -> u64 {
        self.sites
    }

    fn site_of(&self, node: u64) -> u64 {
        (node - 1) % self.sites + 1
    }

    fn nodes_of_victim(&self) -> Vec<u64> {
        (1..=self.options.nodes).filter(|node| self.site_of(*node) == self.victim()).collect()
    }

    /// Cuts the links of a partition; for any other fault, opens all links.
    async fn cut(&self, fault: Fault) -> Result<(), LocalClusterError> {
        let (nodes, victim) = (self.options.nodes, self.victim());
        let orders = (1..=nodes).map(|node| {
            let others = (1..=nodes).filter(|other| self.site_of(*other) != self.site_of(node));
            let cut = others.filter(|other| match fault {
                Fault::Partition => [self.site_of(node), self.site_of(*other)].contains(&victim),
                fault => fault == Fault::FullPartition,
            });
            self.order(node, LabOrder { cut: Some(cut.collect()), ..LabOrder::default() })
        });
        try_join_all(orders).await.map(drop)
    }

    async fn clock(&self, ahead_ms: i64) -> Result<(), LocalClusterError> {
        let order = LabOrder { clock_ms: Some(ahead_ms), ..LabOrder::default() };
        self.order_victim(&order).await
    }

    async fn order_victim(&self, order: &LabOrder) -> Result<(), LocalClusterError> {
        let orders = self.nodes_of_victim().into_iter().map(|node| self.order(node, order.clone()));
        try_join_all(orders).await.map(drop)
    }

    /// Kills the last site's node, starts it again, and waits until all nodes are ready.
    pub(crate) async fn restart_last(&self) -> Result<(), LocalClusterError> {
        self.down(true).await?;
        self.down(false).await
    }

    /// Kills the last site's nodes, or starts them again.
    async fn down(&self, down: bool) -> Result<(), LocalClusterError> {
        let mut children = self.children.lock().await;
        let victims = self.nodes_of_victim();
        let nodes = children.iter_mut().zip(&self.commands);
        for (child, command) in nodes.filter(|(_, command)| victims.contains(&command.node)) {
            if down {
                child.kill().await;
            } else {
                *child = NodeProcess::start(command)?;
            }
        }
        if down {
            return Ok(());
        }
        wait_ready(&self.clients, &mut children, &self.env).await?;
        if !self.uses_fault_injection() {
            return Ok(());
        }
        let delay_ms = Some(self.options.rtt.as_secs_f64() * 1_000.0 / 2.0);
        self.order_victim(&LabOrder { delay_ms, ..LabOrder::default() }).await
    }

    async fn all_ready(&self) -> Result<(), LocalClusterError> {
        let mut children = self.children.lock().await;
        wait_ready(&self.clients, &mut children, &self.env).await
    }
}

fn uses_fault_injection(options: &TestClusterOptions) -> bool {
    options.faults || !options.rtt.is_zero()
}

fn node_command(
    options: &TestClusterOptions,
    node: u64,
    own: &str,
    addresses: &[String],
    files: &SecureFiles,
) -> NodeCommand {
    let dir = options.root.join(format!("node-{node}"));
    let founders: Vec<_> =
        (1..).zip(addresses).map(|(node, address)| format!("{node}={address}")).collect();
    let mut args = vec!["serve".to_owned()];
    let mut add = |flag: &str, value: String| args.extend([format!("--{flag}"), value]);
    add("node", node.to_string());
    add("data-dir", dir.display().to_string());
    add("listen", own.to_owned());
    add("founders", founders.join(","));
    add("log-level", "warn".to_owned());
    if let Some(groups) = options.groups {
        add("groups", groups.to_string());
    }
    if uses_fault_injection(options) {
        add("lab-seed", options.seed.wrapping_add(node).to_string());
    }
    args.extend(files.serve_args(node));
    let unset =
        vec!["JOIN", "ADVERTISE", "CONFIG", "REPLICAS", "GROUPS", "HEARTBEAT_MS", "WORKER_THREADS"];
    let nodes = u64::try_from(addresses.len()).unwrap_or(1);
    let program = options.program.clone();
    NodeCommand { program, node, nodes, args, unset, log: log_file(&options.root, node), dir }
}

/// Removes what an earlier cluster of this benchmark has left: new nodes would continue with it, and
/// look for each other at the old addresses.
fn clear(dir: &Path) -> std::io::Result<()> {
    if !dir.exists() {
        return Ok(());
    }
    // The lock prevents removing the data of a running node.
    let guard = DirectoryLock::take(dir)?;
    std::fs::remove_dir_all(dir)?;
    drop(guard);
    Ok(())
}

fn log_file(root: &Path, node: u64) -> PathBuf {
    root.join(format!("node-{node}.log"))
}

/// Returns the addresses at which nodes reach each other: their own, or those of new proxies.
pub(crate) fn advertised(
    addresses: &[String],
    proxies: Option<&PeerProxies>,
) -> std::io::Result<Vec<String>> {
    let Some(proxies) = proxies else { return Ok(addresses.to_vec()) };
    // While these are held, no proxy gets the port of a node.
    let nodes: Vec<_> = addresses.iter().map(TcpListener::bind).collect::<Result<_, _>>()?;
    nodes.iter().map(|node| Ok(proxies.add(node.local_addr()?)?.to_string())).collect()
}

/// Returns free addresses of this machine.
pub(crate) fn free_addresses(nodes: u64) -> std::io::Result<Vec<String>> {
    // All are held until all are known: otherwise the system could return the same one again.
    let listeners: Vec<TcpListener> =
        (0..nodes).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| listener.local_addr().map(|at| at.to_string())).collect()
}

#[boxed]
impl FaultInjector for TestCluster {
    fn sites_of(&self, fault: Fault) -> Vec<u64> {
        match fault {
            Fault::None => Vec::new(),
            Fault::FullPartition => (1..=self.sites).collect(),
            _ => vec![self.victim()],
        }
    }

    async fn inject(&self, fault: Fault) -> Result<(), String> {
        match fault {
            Fault::None => Ok(()),
            Fault::Partition | Fault::FullPartition => self.cut(fault).await,
            Fault::NodeDown => self.down(true).await,
            Fault::ClockSkew => self.clock(CLOCK_AHEAD_MS).await,
        }
        .map_err(|error| error.to_string())
    }

    async fn heal(&self, fault: Fault) -> Result<(), String> {
        let healed = match fault {
            Fault::None => return Ok(()),
            Fault::Partition | Fault::FullPartition => self.cut(Fault::None).await,
            Fault::NodeDown => self.down(false).await,
            Fault::ClockSkew => self.clock(0).await,
        };
        healed.map_err(|error| error.to_string())?;
        self.all_ready().await.map_err(|error| error.to_string())
    }

    async fn pids(&self) -> Vec<u32> {
        let children = self.children.lock().await;
        children.iter().filter(|child| !child.is_over()).map(|child| child.pid).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(rtt_ms: u64, faults: bool) -> TestClusterOptions {
        let rtt = Duration::from_millis(rtt_ms);
        let root = PathBuf::from("x");
        let protection = Protection::default();
        TestClusterOptions {
            program: None,
            nodes: 3,
            groups: Some(6),
            rtt,
            faults,
            protection,
            root,
            seed: 1,
        }
    }

    #[test]
    fn nodes_get_fault_injection_only_if_needed() {
        let addresses = ["a:1", "b:2", "c:3"].map(str::to_owned);
        let files =
            SecureFiles::prepare("x".into(), Protection::default(), 3, &*Env::tokio().clock);
        let args = |options| {
            node_command(&options, 2, &addresses[1], &addresses, files.as_ref().unwrap())
                .args
                .join(" ")
        };
        let plain = args(options(0, false));
        assert!(plain.contains("--listen b:2 --founders 1=a:1,2=b:2,3=c:3"), "{plain}");
        assert!(!plain.contains("lab") && !plain.contains("tls"), "{plain}");
        for (rtt, faults) in [(10, false), (0, true)] {
            assert!(args(options(rtt, faults)).contains("lab-seed"));
        }
    }

    #[test]
    fn node_data_is_cleared_unless_in_use() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("node-1");
        clear(&dir).unwrap();
        let running = DirectoryLock::take(&dir).unwrap();
        clear(&dir).unwrap_err();
        assert!(dir.exists());
        drop(running);
        clear(&dir).unwrap();
        assert!(!dir.exists());
    }

    #[test]
    fn regions_get_their_nodes_in_turn_and_can_hold_a_home() {
        let regions = regions(3, Duration::ZERO).unwrap();
        assert_eq!(regions.node_count(), 3 * crate::mode::Mode::LinearizableHome.nodes_per_site());
        assert_eq!(regions.nodes_in(&region_of(2)), [2, 5, 8]);
    }

    #[test]
    fn addresses_differ() {
        let found: std::collections::BTreeSet<_> = free_addresses(5).unwrap().into_iter().collect();
        assert_eq!(found.len(), 5);
    }
}
