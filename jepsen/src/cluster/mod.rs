//! The cluster under test: processes, the links between them, and the faults of both.
//!
//! Promises: when the value is dropped, every process has ended and every disk is unmounted; the
//! run reports the backend that it used, and which faults this machine cannot inject, with the
//! reason. The founding members have the numbers 1 to n. A node that joins has a number that no node
//! had before. Each number has a fixed address, even if the node gets a new id because it lost its
//! disk.

mod corrupt_files;
mod heal;
mod inject;
mod membership;
mod network;
mod node;
#[cfg(test)]
mod prerequisites;
mod probe_home;
mod regions;
mod release;
mod resharding;
mod secure_files;
mod shim;
mod start;
mod status;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use tokio::sync::Mutex;

use crate::command_line::CommandLine;
use crate::http_client::Credentials;
use crate::node_urls::NodeUrls;
use network::links::Links;
use network::netns::Namespaces;
use node::{NodeCommand, TestNode};
use status::{StatusClient, View};
use tasks::TaskSet;

pub use corrupt_files::{DAMAGES, Damage};
pub use inject::InjectError;
pub use membership::ReplicaMove;
pub use network::links::{LinkBlock, LinkCounts, LinkShape};
pub use regions::{HOME_REGION, HomeMove};
pub use shim::{ClockFault, DiskFault, ShimCounts, StallFault};
pub use start::log_file;

/// How link faults are injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    /// Through a TCP proxy for each node, on loopback. Needs no privileges.
    Proxy,
    /// Through a user-space switch that connects a network namespace for each node. Needs root.
    Namespaces,
}

/// Why a cluster could not be started, or a fault not injected.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// This machine or this user cannot do it; with the reason.
    #[error("not possible here: {0}")]
    Unavailable(String),
    /// The cluster did not work as it must.
    #[error("{0}")]
    Broken(String),
    /// An operation of the system failed.
    #[error("{what}: {source}")]
    Io {
        /// What was tried.
        what: String,
        /// The cause.
        source: std::io::Error,
    },
}

impl ClusterError {
    fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        let what = what.into();
        |source| Self::Io { what, source }
    }
}

/// The options of a cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// The server's binary.
    pub binary: PathBuf,
    /// The binary of an older release, which half of the nodes run.
    pub older_binary: Option<PathBuf>,
    /// The number of nodes, 1 to 9.
    pub nodes: u32,
    /// The directory for data, logs and control files.
    pub dir: PathBuf,
    /// How link faults are injected.
    pub backend: Backend,
    /// Further flags of `serve` for all nodes, besides those for ids and addresses.
    pub flags: Vec<String>,
    /// Environment variables of the servers, in an environment without any other `TETRARCH_*`.
    pub environment: Vec<(String, String)>,
    /// The constant delay of every link between two nodes.
    pub link_delay: Duration,
    /// Whether each node has its own file system, so that its power can fail. Needs root.
    pub own_disks: bool,
    /// Whether each node runs under the fault shim, with which its disk can fail and its wall clock
    /// can be wrong.
    pub shim: bool,
    /// Whether nodes run under the fault shim where that is possible; it is not reported as
    /// missing.
    pub shim_if_possible: bool,
    /// Whether further nodes may join.
    pub grows: bool,
    /// Whether the cluster requires TLS and tokens.
    pub secure: bool,
    /// The namespace that all nodes serve through etcd's API.
    pub etcd_namespace: Option<String>,
}

/// What is needed to make further nodes.
#[derive(Debug)]
struct Growth {
    options: ClusterOptions,
    node_command: Arc<NodeCommand>,
    /// The next number and id of a node. No id is ever used twice.
    next: AtomicU32,
    /// The highest number for which there are an address and links.
    last: u32,
}

/// The leader and the voters of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// The leader, as the nodes report it that know the newest term.
    pub leader: Option<u32>,
    /// The ids of the voters, as the leader has them; empty if no node reports that it leads.
    pub voters: BTreeSet<u64>,
    /// The newest index that is known to be committed.
    pub committed: u64,
    /// For each voter whose node answers, the index of its last entry; `None` if the node has no
    /// replica.
    pub last: BTreeMap<u64, Option<u64>>,
}

/// A cluster into which faults can be injected.
#[derive(Debug)]
pub struct Cluster {
    backend: &'static str,
    /// The nodes that have not left the cluster.
    test_nodes: parking_lot::RwLock<BTreeMap<u32, Arc<Mutex<TestNode>>>>,
    urls: NodeUrls,
    /// The log files, also those of nodes that have left.
    logs: parking_lot::Mutex<Vec<(u32, PathBuf)>>,
    /// Whether nodes copy replicas slowly.
    copies_slowly: AtomicBool,
    /// How further nodes are made; `None` for an attached cluster.
    growth: Option<Growth>,
    links: Links,
    tasks: TaskSet,
    status_client: StatusClient,
    missing: Vec<String>,
    /// It must be dropped after the processes in it.
    namespaces: parking_lot::Mutex<Option<Namespaces>>,
}

impl Cluster {
    /// Starts and bootstraps a cluster, and waits until all nodes are ready and lead their groups.
    ///
    /// # Errors
    ///
    /// When this machine does not support the options, or the cluster does not become ready.
    pub async fn start(options: ClusterOptions) -> Result<Arc<Self>, ClusterError> {
        start::bootstrap(options).await.map(Arc::new)
    }

    /// Connects to a running cluster. No faults can be injected into it.
    ///
    /// # Errors
    ///
    /// When a node does not answer.
    pub async fn attach(urls: &[String]) -> Result<Arc<Self>, ClusterError> {
        let status_client = StatusClient::new(None).map_err(ClusterError::Broken)?;
        let known = NodeUrls::default();
        for (number, url) in (1u32..).zip(urls) {
            let url = url.trim_end_matches('/').to_owned();
            let answered = status_client.cluster(&url).await;
            answered
                .map_err(|why| ClusterError::Broken(format!("{url} does not answer: {why}")))?;
            known.add(number, url);
        }
        Ok(Arc::new(Self {
            backend: "attached",
            test_nodes: parking_lot::RwLock::default(),
            urls: known,
            logs: parking_lot::Mutex::default(),
            copies_slowly: AtomicBool::new(false),
            growth: None,
            links: Links::new(0),
            tasks: TaskSet::default(),
            status_client,
            missing: vec!["faults: the cluster is attached".to_owned()],
            namespaces: parking_lot::Mutex::default(),
        }))
    }

    /// Returns the numbers of the nodes that clients use now.
    pub fn nodes(&self) -> Vec<u32> {
        self.urls.numbers()
    }

    /// Returns the URLs at which clients reach each node, whatever link faults are in force. The
    /// list changes when nodes join and leave.
    pub fn urls(&self) -> NodeUrls {
        self.urls.clone()
    }

    /// Returns the credentials of the administrator, if the cluster is secure.
    pub fn credentials(&self) -> Option<&Credentials> {
        let secure = self.growth.as_ref()?.node_command.secure.as_ref();
        secure.map(|files| files.credentials())
    }

    /// Returns the command line of the server's binary, unless the cluster is attached.
    pub fn command_line(&self) -> Option<CommandLine> {
        let growth = self.growth.as_ref()?;
        let secure = growth.node_command.secure.as_ref();
        Some(CommandLine {
            binary: growth.options.binary.clone(),
            dir: growth.options.dir.clone(),
            urls: self.urls(),
            environment: secure.map(|files| files.client_environment()).unwrap_or_default(),
        })
    }

    /// Returns `proxy`, `namespaces` or `attached`.
    pub fn backend(&self) -> &'static str {
        self.backend
    }

    /// Returns the log files of the nodes, also of those that have left.
    pub fn log_files(&self) -> Vec<(u32, PathBuf)> {
        self.logs.lock().clone()
    }

    /// Returns the requested options that this machine does not support, each with the reason.
    pub fn missing(&self) -> &[String] {
        &self.missing
    }

    /// Returns the leader of each group, from the nodes that answer; the newest term counts.
    pub async fn leaders(&self) -> BTreeMap<u64, u32> {
        let groups = self.groups().await.into_iter();
        groups.filter_map(|(group, state)| Some((group, state.leader?))).collect()
    }

    /// Waits until every group is led by its preferred leader.
    ///
    /// # Errors
    ///
    /// When that takes too long.
    pub async fn wait_for_preferred_leaders(&self) -> Result<(), ClusterError> {
        start::wait_for_preferred_leaders(self).await
    }

    /// Returns the state of each group, from the nodes that answer.
    pub async fn groups(&self) -> BTreeMap<u64, GroupState> {
        let views = self.views().await;
        let mut numbers = BTreeMap::new();
        for (number, test_node) in self.test_nodes() {
            numbers.insert(test_node.lock().await.server, number);
        }
        let number_of = |server: u64| match self.growth {
            None => u32::try_from(server).ok(),
            Some(_) => numbers.get(&server).copied(),
        };
        let mut groups: BTreeMap<u64, GroupState> = BTreeMap::new();
        for (group, server) in status::leaders(&views) {
            groups.entry(group).or_default().leader = number_of(server);
        }
        let Some(newest) = views.iter().max_by_key(|view| view.epoch) else { return groups };
        for group in &newest.groups {
            if group.replicas.iter().any(|replica| replica.role == "leader") {
                let state = groups.entry(group.id).or_default();
                state.voters = group.voters.iter().copied().collect();
                state.committed = group.committed;
                state.last = newest.last_entries(group);
            }
        }
        self.ignore_starts_and_stops(&mut groups, number_of).await;
        groups
    }

    /// Removes the missing replicas of nodes that are starting or stopping: these have not opened them
    /// yet, or have closed them.
    async fn ignore_starts_and_stops(
        &self,
        groups: &mut BTreeMap<u64, GroupState>,
        number_of: impl Fn(u64) -> Option<u32>,
    ) {
        let without = groups.values().flat_map(|group| &group.last);
        let without: BTreeSet<u64> =
            without.filter(|(_, last)| last.is_none()).map(|(node, _)| *node).collect();
        let urls = self.urls.all();
        for node in without {
            let is_serving = match number_of(node).and_then(|number| urls.get_key_value(&number)) {
                Some((number, url)) => self.is_serving(*number, url).await,
                None => false,
            };
            if !is_serving {
                for group in groups.values_mut() {
                    group.last.remove(&node);
                }
            }
        }
    }

    /// Returns whether a node has completed its start and is not stopping. Its present readiness does not
    /// tell that: a node that lacks a replica is not ready either.
    async fn is_serving(&self, number: u32, url: &str) -> bool {
        let was_ready = match self.known_node(number) {
            Some(test_node) => test_node.lock().await.was_ready,
            None => false,
        };
        self.status_client.ready(url).await.is_ok()
            || was_ready && self.status_client.serves_eventual(url).await
    }

    /// Returns the metrics of each node that answers.
    pub async fn metrics(&self) -> Vec<(u32, String)> {
        let urls = self.urls.all().into_iter();
        let asked =
            urls.map(
                |(node, url)| async move { Some((node, self.status_client.metrics(&url).await?)) },
            );
        futures_util::future::join_all(asked).await.into_iter().flatten().collect()
    }

    /// Returns the view of each node that answers.
    async fn views(&self) -> Vec<View> {
        let urls = self.urls.all();
        let asked = urls.values().map(|url| self.status_client.cluster(url));
        futures_util::future::join_all(asked).await.into_iter().flatten().collect()
    }

    /// Returns the nodes that have not left the cluster.
    fn test_nodes(&self) -> Vec<(u32, Arc<Mutex<TestNode>>)> {
        let nodes = self.test_nodes.read();
        nodes.iter().map(|(number, test_node)| (*number, Arc::clone(test_node))).collect()
    }

    /// Ends all processes and removes everything that was created for them, except the logs.
    pub async fn stop(&self) {
        for (_, test_node) in self.test_nodes() {
            test_node.lock().await.kill().await;
        }
        self.tasks.stop();
        for (_, test_node) in self.test_nodes() {
            // The data stays in the given directory, for debugging.
            test_node.lock().await.disk = None;
        }
        *self.namespaces.lock() = None;
    }
}

#[cfg(test)]
mod tests;
