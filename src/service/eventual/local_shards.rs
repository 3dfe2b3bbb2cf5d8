//! The interface that the service needs of the eventual shards of its node.
//!
//! Why it exists: tests of the service have no shards; a node has those of
//! [`eventual`](tetrarch_eventual). Promises: only [`LocalShards::convergence`] waits for other
//! nodes, which is its purpose.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::ceil_ms;
use tetrarch_eventual::{ConvergenceReport, NamespaceSync, Shard, Shards, Streams};
use tetrarch_model::{NamespaceId, NodeId};
use tetrarch_placement::LinkMode;
use tetrarch_runtime::{Instant, boxed};

/// The shards of this node.
#[boxed]
pub trait LocalShards: Send + Sync {
    /// Returns the shard of a namespace, once it is open on this node.
    fn shard(&self, namespace: NamespaceId) -> Option<Shard>;

    /// Returns a receiver that changes whenever a shard is opened or closed.
    fn changed(&self) -> watch::Receiver<u64>;

    /// Returns the synchronization of a namespace, which imports its operations; `None` when it is
    /// not on this node.
    fn exchange(&self, namespace: NamespaceId) -> Option<Arc<NamespaceSync>>;

    /// Returns why this node does not serve eventual namespaces, since it joins or leaves the
    /// cluster; `None` when it serves them.
    fn obstacle(&self) -> Option<String>;

    /// Returns whether the obstacle is only that delayed or broken links hold back namespaces.
    fn waits_for_links(&self) -> bool;

    /// Returns the state of each namespace on this node.
    fn health(&self) -> Vec<EventualHealth>;

    /// Returns the namespaces that keep this node from leaving, each with the nodes that lack its
    /// writes, or with this node until it has closed the namespace for writes.
    fn not_handed_over(&self) -> Vec<(NamespaceId, BTreeSet<NodeId>)>;

    /// Requests a synchronization pass over the link from a node, if the link runs on request.
    /// Returns the mode of the link; `None` when there is none.
    fn ask_pass(&self, namespace: NamespaceId, from: NodeId) -> Option<LinkMode>;

    /// Requests the vectors of all nodes that hold a namespace; returns `None` when it is not on
    /// this node.
    async fn convergence(
        &self,
        namespace: NamespaceId,
        deadline: Instant,
    ) -> Option<ConvergenceReport>;
}

#[boxed]
impl LocalShards for (Arc<Shards>, Arc<Streams>) {
    fn shard(&self, namespace: NamespaceId) -> Option<Shard> {
        self.0.get(namespace)
    }

    fn changed(&self) -> watch::Receiver<u64> {
        self.0.changed()
    }

    fn exchange(&self, namespace: NamespaceId) -> Option<Arc<NamespaceSync>> {
        self.1.namespace_sync(namespace)
    }

    fn obstacle(&self) -> Option<String> {
        self.1.obstacle()
    }

    fn waits_for_links(&self) -> bool {
        self.1.waits_for_links()
    }

    fn health(&self) -> Vec<EventualHealth> {
        let state = |shard: Shard| {
            let (namespace, stats) = (shard.namespace(), shard.stats());
            let exchange = self.1.namespace_sync(namespace);
            EventualHealth {
                namespace,
                lag_ops: shard.lag_ops(),
                behind_ms: self.1.behind_for(namespace).map(ceil_ms),
                lost: stats.lost,
                open_losses: stats.marks,
                siblings: stats.siblings,
                actors: shard.vector().0.len(),
                missing_sync_bytes: shard.missing_sync_bytes(),
                is_diverged: shard.is_distrusted()
                    || exchange.is_some_and(|exchange| exchange.diverged()),
            }
        };
        self.0.all().into_iter().map(state).collect()
    }

    fn not_handed_over(&self) -> Vec<(NamespaceId, BTreeSet<NodeId>)> {
        self.1.not_handed_over()
    }

    fn ask_pass(&self, namespace: NamespaceId, from: NodeId) -> Option<LinkMode> {
        self.1.ask_pass(namespace, from)
    }

    async fn convergence(
        &self,
        namespace: NamespaceId,
        deadline: Instant,
    ) -> Option<ConvergenceReport> {
        self.1.convergence(namespace, deadline).await
    }
}

/// A node without shards, for tests of linearizable namespaces.
#[cfg(any(test, feature = "testing"))]
#[derive(Debug)]
pub struct NoLocalShards(watch::Sender<u64>);

#[cfg(any(test, feature = "testing"))]
impl Default for NoLocalShards {
    fn default() -> Self {
        Self(watch::Sender::new(0))
    }
}

#[cfg(any(test, feature = "testing"))]
#[boxed]
impl LocalShards for NoLocalShards {
    fn shard(&self, _: NamespaceId) -> Option<Shard> {
        None
    }

    fn changed(&self) -> watch::Receiver<u64> {
        self.0.subscribe()
    }

    fn exchange(&self, _: NamespaceId) -> Option<Arc<NamespaceSync>> {
        None
    }

    fn obstacle(&self) -> Option<String> {
        None
    }

    fn waits_for_links(&self) -> bool {
        false
    }

    fn health(&self) -> Vec<EventualHealth> {
        Vec::new()
    }

    fn not_handed_over(&self) -> Vec<(NamespaceId, BTreeSet<NodeId>)> {
        Vec::new()
    }

    fn ask_pass(&self, _: NamespaceId, _: NodeId) -> Option<LinkMode> {
        None
    }

    async fn convergence(&self, _: NamespaceId, _: Instant) -> Option<ConvergenceReport> {
        None
    }
}

/// The state of an eventual namespace on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventualHealth {
    /// The namespace.
    pub namespace: NamespaceId,
    /// Operations that other nodes have and this one lacks.
    pub lag_ops: u64,
    /// For how many milliseconds another node has lacked operations of this one.
    pub behind_ms: Option<u64>,
    /// Recorded losses.
    pub lost: u64,
    /// Writes that were removed unseen, and whose fate is not final.
    pub open_losses: u64,
    /// Keys with several values beside each other.
    pub siblings: u64,
    /// Whether another node has the same operations but holds different data, or the rows here do not match their digests.
    pub is_diverged: bool,
    /// The actors in its vector. All nodes have the same, so the number is not sent.
    #[serde(skip)]
    pub actors: usize,
    /// The bytes that the disk lacks, if a state sync waits for space. A health report sends them apart.
    #[serde(skip)]
    pub missing_sync_bytes: Option<u64>,
}
