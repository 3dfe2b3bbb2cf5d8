//! The ways from a backup to the nodes of its cluster: their own addresses, and relays by the endpoint.
//!
//! Promises: all clients are bound to the cluster that has answered first. Removed nodes are never asked,
//! and with a pinned client no advertised address is. An address that has failed is checked again only
//! when a read has no other way.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;

use tetrarch_client::{Client, ClientError, ExpectedCluster};
use tetrarch_runtime::{CollectBTree, Env};
use tetrarch_wire::{ClusterView, Lineage, NodeView, ProcessView, StatusDocument};

use crate::error::{BackupError, failed};
use crate::legacy::members::Members;
use crate::retry::retry_read;

/// A way to read from a node.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) client: Client,
    /// The node; `None` for whichever node is behind an endpoint.
    pub(crate) node: Option<u64>,
    is_direct: bool,
}

/// The nodes of the cluster, and what is known of the ways to them.
#[derive(Debug)]
pub(crate) struct Nodes {
    /// The client of the endpoints.
    pub(crate) client: Client,
    /// The state of the cluster, as it was last read.
    pub(crate) view: ClusterView,
    /// The members when the backup began.
    pub(crate) first: Members,
    /// The processes that the endpoint last knew.
    processes: Vec<ProcessView>,
    /// The lineage with the last mark of this backup.
    pub(crate) lineage: Option<Lineage>,
    /// The clients of the nodes whose advertised address works; `None` while a check is due.
    direct: Option<BTreeMap<u64, Client>>,
    /// The nodes that have failed, which are asked last.
    failed: BTreeSet<u64>,
}

impl Nodes {
    /// Reads the state of the cluster, and binds the client to that cluster.
    pub(crate) async fn open(client: Client, env: &Env) -> Result<Self, BackupError> {
        let failed = failed("cannot read the cluster's state");
        let document = client.cluster_status().await.map_err(failed)?;
        let status = &document.status;
        let Some(id) = status.view.cluster.clone() else {
            let endpoint = client.endpoints().join(", ");
            let reason = "it belongs to no cluster yet".to_owned();
            return Err(failed(ClientError::Unreachable { endpoint, reason }));
        };
        let known = client.expected_cluster().cloned();
        let expected = known.unwrap_or_else(|| ExpectedCluster::new(id));
        let (client, view) = (client.expecting(expected), status.view.clone());
        let mut nodes = Self {
            client,
            view,
            first: Members::of(&document),
            processes: document.processes,
            lineage: None,
            direct: None,
            failed: BTreeSet::new(),
        };
        nodes.mark(env).await?;
        Ok(nodes)
    }

    /// Returns the lineage with a new mark, which stands for all that was read since the first one.
    pub(crate) async fn mark(&mut self, env: &Env) -> Result<Option<Lineage>, BackupError> {
        let what = "cannot read the cluster's lineage";
        let new = retry_read(what, env, || self.client.mark_lineage()).await?;
        self.lineage = Some(match self.lineage.take() {
            Some(old) if !new.is_current => Lineage { is_current: false, ..old },
            Some(old) if !new.continues(&old) => return Err(BackupError::OtherHistory),
            _ => new,
        });
        Ok(self.lineage.clone())
    }

    /// Reads the state of the cluster again, if it answers: nodes stop, and replicas move.
    pub(crate) async fn refresh(&mut self) {
        if let Ok(StatusDocument { status, processes, .. }) = self.client.cluster_status().await {
            (self.view, self.processes) = (status.view, processes);
        }
    }

    /// Forgets all failures, after a read has failed on all its routes.
    pub(crate) async fn start_over(&mut self) {
        self.refresh().await;
        self.direct = None;
        self.failed.clear();
    }

    /// Does the same, and fails with `Gone` if a resharding has replaced the group.
    pub(crate) async fn start_over_for(&mut self, group: u64) -> Result<(), BackupError> {
        self.start_over().await;
        let is_listed = self.view.groups.iter().any(|known| known.id == group);
        if is_listed { Ok(()) } else { Err(BackupError::Gone(vec![group])) }
    }

    /// Records that a route has failed.
    pub(crate) fn note_failure(&mut self, route: &Route, error: Option<&ClientError>) {
        let Some(node) = route.node else { return };
        self.failed.insert(node);
        let is_silent =
            matches!(error, Some(ClientError::Unreachable { .. } | ClientError::NoAnswer { .. }));
        if let Some(direct) = self.direct.as_mut().filter(|_| route.is_direct && is_silent) {
            direct.remove(&node);
        }
    }

    /// Returns the nodes that are not removed.
    pub(crate) fn members(&self) -> impl Iterator<Item = &NodeView> {
        self.view.nodes.iter().filter(|node| node.state != "removed")
    }

    /// Returns the routes to the replicas of a group, in the order in which to try them.
    pub(crate) async fn replicas(&mut self, group: u64) -> Vec<Route> {
        let view = self.view.groups.iter().find(|known| known.id == group);
        let leader = view.and_then(|group| group.leader);
        let mut voters = view.map(|group| group.voters.clone()).unwrap_or_default();
        voters.sort_by_key(|node| (self.failed.contains(node), Some(*node) != leader));
        let mut routes = self.routes(&voters).await;
        // A relay costs a hop, unless the endpoint has a replica itself.
        let endpoint = Some(self.view.answered_by).filter(|node| !self.failed.contains(node));
        routes.sort_by_key(|route| (!route.is_direct, !route.is_direct && route.node != endpoint));
        if routes.is_empty() {
            routes.push(Route { client: self.client.clone(), node: None, is_direct: false });
        }
        routes
    }

    /// Returns the routes to these nodes, in their order.
    pub(crate) async fn routes(&mut self, nodes: &[u64]) -> Vec<Route> {
        if self.direct.is_none() {
            let mut checks = Vec::new();
            for node in self.members() {
                checks.push(self.checked(node));
            }
            self.direct = Some(join_all(checks).await.into_iter().flatten().collect_btree());
        }
        let mut routes = Vec::new();
        for id in nodes {
            let Some(member) = self.members().find(|member| member.id == *id) else { continue };
            let node = Some(*id);
            if let Some(client) = self.direct.as_ref().and_then(|direct| direct.get(id)) {
                routes.push(Route { client: client.clone(), node, is_direct: true });
            }
            if member.reachable {
                let client = self.client.clone().relayed_to(*id);
                routes.push(Route { client, node, is_direct: false });
            }
        }
        routes
    }

    /// Returns a client of a node's address, if the cluster's own node answers there. In a copy of a cluster, the
    /// address may still lead to the original.
    async fn checked(&self, node: &NodeView) -> Option<(u64, Client)> {
        let client = self.client.at_node(node.id, &node.address).await?;
        let StatusDocument { status, processes, .. } = client.cluster_status().await.ok()?;
        let is_same = status.view.answered_by == node.id
            && process_id(&processes, node.id) == process_id(&self.processes, node.id);
        is_same.then_some((node.id, client))
    }
}

fn process_id(processes: &[ProcessView], node: u64) -> Option<&str> {
    let process = processes.iter().find(|process| process.node == node)?;
    Some(&process.process_id)
}
