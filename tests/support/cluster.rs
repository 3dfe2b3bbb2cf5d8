//! A cluster of real processes on loopback.
//!
//! Promises: all processes are killed when the value is dropped; a test that did not fail otherwise
//! fails if a node's log mentions a panic. After a failure the logs stay and their last lines are
//! printed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::thread::panicking;

use rustix::process::Signal;
use tempfile::TempDir;
use tetrarch::wire::{ClusterView, Convergence};

use super::api::Api;
use super::node::Node;
use super::ports;
use super::wait::{wait_at_most, wait_until};

/// The number of starts after which a taken port is not considered the cause any more.
const STARTS_MAX: usize = 5;

/// The message of a node whose port was taken.
const PORT_TAKEN: &str = "cannot listen on";

/// The heartbeat of [`Shape::steady`].
const STEADY_HEARTBEAT_MS: &str = "3000";

/// A word that no log of a healthy node contains.
const PANIC: &str = "panicked";

/// The options of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Shape {
    /// The number of data groups; `None` for the default of the server.
    pub(crate) groups: Option<u64>,
    /// Further flags for every node.
    pub(crate) flags: Vec<&'static str>,
    /// The number of founding members.
    pub(crate) founders: u64,
    /// Whether founding member N is in zone `zN`.
    pub(crate) has_zones: bool,
    /// The zones of the founding members, in the order of their ids; instead of `has_zones`.
    pub(crate) zones: Vec<String>,
    /// Data directories of nodes that are not beside the logs.
    pub(crate) data_dirs: BTreeMap<u64, PathBuf>,
    /// Another build of the server; `None` for the one under test.
    pub(crate) program: Option<PathBuf>,
    /// The namespaces that each founding member serves through etcd's API.
    pub(crate) etcd_namespaces: Vec<&'static str>,
    /// Further variables in the environment of each founding member.
    pub(crate) variables: Vec<(&'static str, String)>,
}

impl Default for Shape {
    /// Three nodes with three groups, which fail over as fast as those of users.
    fn default() -> Self {
        Self {
            groups: Some(3),
            flags: Vec::new(),
            founders: 3,
            has_zones: false,
            zones: Vec::new(),
            data_dirs: BTreeMap::new(),
            program: None,
            etcd_namespaces: Vec::new(),
            variables: Vec::new(),
        }
    }
}

impl Shape {
    /// One node, for tests that need no replication.
    pub(crate) fn one_node() -> Self {
        Self { founders: 1, ..Self::default() }
    }

    /// Three nodes whose leaders stay, for tests that stop no node: an election needs a pause of
    /// several heartbeats, and these are longer than any pause of a busy machine.
    pub(crate) fn steady() -> Self {
        Self { flags: vec!["--heartbeat-ms", STEADY_HEARTBEAT_MS], ..Self::default() }
    }

    /// Like [`Self::steady`], with as many groups as users get.
    pub(crate) fn with_default_groups() -> Self {
        Self { groups: None, ..Self::steady() }
    }
}

/// A running cluster: its founding members, and the nodes that joined it.
#[derive(Debug)]
pub(crate) struct Cluster {
    nodes: BTreeMap<u64, Node>,
    /// The client of this test.
    pub(crate) api: Api,
    dir: Option<TempDir>,
    /// The ports of etcd's API, by node and namespace.
    etcd_ports: BTreeMap<u64, BTreeMap<&'static str, u16>>,
}

impl Cluster {
    /// Starts the founding members and waits until all are ready.
    pub(crate) async fn start(shape: &Shape) -> Self {
        let mut tries = 0;
        let founders: Vec<u64> = (1..=shape.founders).collect();
        loop {
            tries += 1;
            let is_new =
                shape.program.is_none() && !shape.data_dirs.values().any(|dir| dir.exists());
            let mut cluster = Self::launch(shape, &founders);
            let lost = cluster.come_up(shape).await;
            match lost {
                None => {
                    if is_new {
                        cluster.wait_newest_format().await;
                    }
                    return cluster;
                }
                Some(node) if tries < STARTS_MAX => {
                    println!("node {node} lost its port; the cluster starts again");
                }
                Some(node) => panic!("node {node} found no port in {tries} tries"),
            }
        }
    }

    /// Starts these of the founding members, and waits for nothing.
    pub(crate) fn launch(shape: &Shape, ids: &[u64]) -> Self {
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            api: Api::new(),
            dir: Some(TempDir::with_prefix("tetrarch-test-").unwrap()),
            etcd_ports: BTreeMap::new(),
        };
        cluster.add_founders(shape);
        for id in ids {
            cluster.node_mut(*id).start();
        }
        cluster
    }

    fn path(&self) -> &Path {
        self.dir.as_ref().expect("the directory is there until the end").path()
    }

    fn add_founders(&mut self, shape: &Shape) {
        let ids: Vec<u64> = (1..=shape.founders).collect();
        let ports = ports::free(ids.len());
        let members: Vec<String> =
            ids.iter().zip(&ports).map(|(id, port)| format!("{id}=127.0.0.1:{port}")).collect();
        let mut flags = vec!["--founders".to_owned(), members.join(",")];
        if let Some(groups) = shape.groups {
            flags.extend(["--groups".to_owned(), groups.to_string()]);
        }
        flags.extend(shape.flags.iter().map(|flag| (*flag).to_owned()));
        let mut zones = shape.zones.iter();
        for (id, port) in ids.into_iter().zip(ports) {
            let beside = self.path().join(format!("data-{id}"));
            let data_dir = shape.data_dirs.get(&id).cloned().unwrap_or(beside);
            let mut flags = flags.clone();
            if shape.has_zones {
                flags.extend(["--zone".to_owned(), format!("z{id}")]);
            } else if let Some(zone) = zones.next() {
                flags.extend(["--zone".to_owned(), zone.clone()]);
            }
            let names = shape.etcd_namespaces.iter().copied();
            self.etcd_ports
                .insert(id, names.zip(ports::free(shape.etcd_namespaces.len())).collect());
            flags.extend(self.etcd_flags(id));
            let mut node = Node::new(id, port, &data_dir, self.path(), &flags);
            node.program.clone_from(&shape.program);
            node.variables.clone_from(&shape.variables);
            self.nodes.insert(id, node);
        }
    }

    fn etcd_flags(&self, id: u64) -> Vec<String> {
        let ports = self.etcd_ports.get(&id).into_iter().flatten();
        ports.map(|(name, port)| format!("--etcd-listen={name}=127.0.0.1:{port}")).collect()
    }

    /// Returns the URL at which a node serves a namespace through etcd's API.
    pub(crate) fn etcd_url(&self, id: u64, namespace: &str) -> String {
        format!("http://127.0.0.1:{}", self.etcd_ports[&id][namespace])
    }

    /// Waits until all are ready; returns a node whose port was taken.
    async fn come_up(&mut self, shape: &Shape) -> Option<u64> {
        // A thousand groups need more time to elect leaders on a small machine.
        let limit = std::time::Duration::from_secs(60 + shape.groups.unwrap_or(0));
        wait_at_most(limit, "the cluster is ready", async || {
            for node in self.nodes.values_mut() {
                if let Some(status) = node.exited() {
                    if node.count_in_log(PORT_TAKEN) > 0 {
                        return Ok(Some(node.id));
                    }
                    panic!("node {} ended with {status} at its start:\n{}", node.id, node.tail());
                }
            }
            for node in self.nodes.values() {
                let answer = self.api.get_path(&node.url(), "/readyz").await;
                match answer {
                    Ok(answer) if answer.status == 200 => {}
                    Ok(answer) => return Err(format!("node {}: {}", node.id, answer.text())),
                    Err(no_response) => return Err(format!("node {}: {no_response:?}", node.id)),
                }
            }
            Ok(None)
        })
        .await
    }

    /// Waits until a new cluster has the newest format, which takes a moment if a founder was late.
    async fn wait_newest_format(&self) {
        wait_until("the cluster has the newest format", async || {
            // Only a cluster in the newest format can require a token.
            let probe = self.api.get_path(&self.url(1), "/v1/cluster").await;
            if probe.is_ok_and(|answer| answer.status == 401) {
                return Ok(());
            }
            let status = self.api.cluster_status(&self.url(1)).await?;
            status.upgrade.map_or(Ok(()), |upgrade| Err(format!("{upgrade:?}")))
        })
        .await;
    }

    /// Kills a node, and no longer counts it as one of the cluster.
    pub(crate) fn forget(&mut self, id: u64) {
        let node = self.nodes.remove(&id).expect("the node exists");
        assert_eq!(node.count_in_log(PANIC), 0, "node {id} panicked:\n{}", node.tail());
    }

    /// Adds a node with an empty directory that joins through a member, and starts it with that member's binary.
    pub(crate) fn join(&mut self, id: u64, through: u64, flags: &[&str]) {
        let port = ports::free(1)[0];
        let mut all = vec!["--join".to_owned(), self.node(through).url()];
        all.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let data_dir = self.path().join(format!("data-{id}"));
        let mut node = Node::new(id, port, &data_dir, self.path(), &all);
        node.program.clone_from(&self.node(through).program);
        node.start();
        self.nodes.insert(id, node);
    }

    /// Forgets all nodes, and starts one on a data directory that belongs to a cluster already.
    pub(crate) fn continue_with(&mut self, id: u64, data_dir: &Path) {
        self.nodes.clear();
        let mut node =
            Node::new(id, ports::free(1)[0], data_dir, self.path(), &self.etcd_flags(id));
        node.start();
        self.nodes.insert(id, node);
    }

    /// Starts all nodes again, each at another port. They find each other by `--founders`.
    pub(crate) fn restart_at_new_addresses(&mut self) {
        let ports = ports::free(self.nodes.len());
        for (node, port) in self.nodes.values_mut().zip(ports) {
            node.port = port;
        }
        let members: Vec<String> = self
            .nodes
            .values()
            .map(|node| format!("{}=127.0.0.1:{}", node.id, node.port))
            .collect();
        for node in self.nodes.values_mut() {
            node.set_flags(vec!["--founders".to_owned(), members.join(",")]);
            node.start();
        }
    }

    pub(crate) fn node(&self, id: u64) -> &Node {
        self.nodes.get(&id).expect("the node exists")
    }

    pub(crate) fn node_mut(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("the node exists")
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    pub(crate) fn url(&self, id: u64) -> String {
        self.node(id).url()
    }

    /// Returns the base URLs of these nodes.
    pub(crate) fn urls(&self, ids: &[u64]) -> Vec<String> {
        ids.iter().map(|id| self.url(*id)).collect()
    }

    /// Returns the base URLs of all nodes.
    pub(crate) fn all_urls(&self) -> Vec<String> {
        self.urls(&self.ids())
    }

    /// Sends SIGKILL to a node.
    pub(crate) fn kill(&mut self, id: u64) {
        self.node_mut(id).kill();
    }

    /// Sends SIGKILL to all nodes before it waits for any.
    pub(crate) fn kill_all(&mut self) {
        for node in self.nodes.values().filter(|node| node.runs()) {
            node.signal(Signal::KILL);
        }
        for node in self.nodes.values_mut() {
            node.kill();
        }
    }

    /// Sends SIGTERM to a node, and waits until it has ended successfully.
    pub(crate) async fn terminate(&mut self, id: u64) {
        let node = self.node_mut(id);
        node.signal(Signal::TERM);
        let status = node.wait_exit().await;
        assert!(status.success(), "node {id} ended with {status}:\n{}", node.tail());
    }

    /// Sends SIGTERM to all nodes, and waits until each has ended successfully.
    pub(crate) async fn terminate_all(&mut self) {
        for node in self.nodes.values().filter(|node| node.runs()) {
            node.signal(Signal::TERM);
        }
        for node in self.nodes.values_mut().filter(|node| node.runs()) {
            let status = node.wait_exit().await;
            assert!(status.success(), "node {} ended with {status}:\n{}", node.id, node.tail());
        }
    }

    /// Sends SIGSTOP to a node: it hangs.
    pub(crate) fn pause(&self, id: u64) {
        self.node(id).signal(Signal::STOP);
    }

    /// Sends SIGCONT to a node.
    pub(crate) fn resume(&self, id: u64) {
        self.node(id).signal(Signal::CONT);
    }

    /// Starts a node again, with its old command line.
    pub(crate) fn restart(&mut self, id: u64) {
        self.node_mut(id).start();
    }

    /// Starts all nodes again.
    pub(crate) fn restart_all(&mut self) {
        for id in self.ids() {
            self.restart(id);
        }
    }

    /// Waits until a node reports that it is ready; a node that ends instead fails the test.
    pub(crate) async fn wait_ready(&mut self, id: u64) {
        let (api, url) = (self.api.clone(), self.url(id));
        wait_until(&format!("node {id} is ready"), async || {
            let node = self.node_mut(id);
            if let Some(status) = node.exited() {
                panic!("node {id} ended with {status}:\n{}", node.tail());
            }
            match api.get_path(&url, "/readyz").await {
                Ok(answer) if answer.status == 200 => Ok(()),
                Ok(answer) => Err(format!("status {}: {}", answer.status, answer.text())),
                Err(no_response) => Err(format!("{no_response:?}")),
            }
        })
        .await;
    }

    pub(crate) async fn wait_all_ready(&mut self) {
        for id in self.ids() {
            self.wait_ready(id).await;
        }
    }

    /// Waits until every group is led by its preferred leader, as node `at` reports it.
    pub(crate) async fn wait_leaders_home(&self, at: u64) -> ClusterView {
        self.wait_view(at, "every group is led by its preferred node", |view| {
            let away: Vec<_> = view
                .groups
                .iter()
                .filter(|group| group.leader != Some(group.preferred))
                .map(|group| (group.id, group.leader, group.preferred))
                .collect();
            if view.groups.is_empty() {
                return Err("there are no groups".to_owned());
            }
            if away.is_empty() {
                Ok(())
            } else {
                Err(format!("(group, leader, preferred): {away:?}"))
            }
        })
        .await
    }

    /// Waits until all nodes have the same data of an eventual namespace.
    pub(crate) async fn wait_converged(&self, namespace: &str) {
        let (url, path) = (self.url(2), format!("/v1/ns/{namespace}/convergence"));
        wait_until(&format!("{namespace} has converged"), async || {
            let answer = self.api.get_path(&url, &path).await;
            let answer = answer.map_err(|no_response| format!("{no_response:?}"))?;
            let view: Convergence =
                serde_json::from_slice(&answer.body).map_err(|_other| answer.text())?;
            assert_ne!(view.state, "diverged", "{}", answer.text());
            let is_whole = view.members.len() == self.nodes.len()
                && view.members.iter().all(|member| member.reachable);
            if is_whole && view.state == "converged" { Ok(()) } else { Err(answer.text()) }
        })
        .await;
    }

    /// Waits until the cluster, as node `at` reports it, fulfils a condition.
    pub(crate) async fn wait_view(
        &self,
        at: u64,
        what: &str,
        check: impl Fn(&ClusterView) -> Result<(), String>,
    ) -> ClusterView {
        let url = self.url(at);
        wait_until(what, async || {
            let view = self.api.cluster(&url).await?;
            check(&view)?;
            Ok(view)
        })
        .await
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in self.nodes.values_mut() {
            node.kill();
        }
        let doubtful: Vec<&Node> =
            self.nodes.values().filter(|node| node.count_in_log(PANIC) > 0).collect();
        if !panicking() && doubtful.is_empty() {
            return;
        }
        for node in self.nodes.values() {
            println!("--- end of the log of node {}:\n{}", node.id, node.tail());
        }
        if let Some(dir) = self.dir.take() {
            println!("--- logs and data stay in {}", dir.keep().display());
        }
        if !panicking() {
            let ids: Vec<u64> = doubtful.iter().map(|node| node.id).collect();
            panic!("nodes {ids:?} panicked; see their logs");
        }
    }
}
