//! Determines whether the other nodes have what this node has accepted, so that it may leave.
//!
//! Promises: asking is cheap, and sends nothing. Nodes report what they have on their streams. Only
//! those that lack something by these reports are asked, in the background.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;

use super::namespace_sync::NamespaceSync;
use super::supervisor::Streams;
use crate::stream::limits::{LAG_TICK, UNLINKED_ASK_EVERY};
use tetrarch_model::eventual::Vector;
use tetrarch_model::{NamespaceId, NodeId};
use tetrarch_placement::links::{holders, links};
use tetrarch_placement::{Catalog, Mode, NamespaceEntry};
use tetrarch_runtime::CollectBTree;

/// Returns the nodes that a node's writes reach, directly or through others.
fn reached_from(catalog: &Catalog, entry: &NamespaceEntry, from: NodeId) -> BTreeSet<NodeId> {
    let links = links(&catalog.topology_of(entry), &holders(&catalog.nodes));
    let (mut reached, mut next) = (BTreeSet::from([from]), vec![from]);
    while let Some(node) = next.pop() {
        let targets = links.iter().filter(|link| link.from == node).map(|link| link.to);
        next.extend(targets.filter(|to| reached.insert(*to)));
    }
    reached
}

impl Streams {
    /// Returns whether this node may leave without taking writes with it.
    ///
    /// It may if every connected node that stays in the cluster and that links lead to, directly or
    /// through others, has on its disk all that this node has accepted from clients. One copy would
    /// be enough for the others to receive the writes, but it would be lost with that node. A node
    /// that is not connected receives them later from those that have them, so it is not waited
    /// for. But if no node that stays is connected, there is no copy, and the result is false.
    ///
    /// A node that leaves accepts no more writes. It must also have passed on all that it had
    /// received from others by then: it may be the only one that has the writes of a node that has
    /// failed, and the only link between two others. Where links lead to no other node, the nodes
    /// that stay must have these writes together. Writes that only this node has, and that no link
    /// takes away, keep it in the cluster until the topology has a link for them.
    ///
    /// Without eventual namespaces, and where nothing was accepted, the result is true at once.
    /// For a node that does not leave, the result concerns the writes up to now. Before a node is
    /// removed, it must therefore know that it leaves: a result of an older catalog does not count.
    /// That catalog must be in a checkpoint, or the node could accept writes again after a crash.
    pub fn has_handed_over(&self) -> bool {
        self.catalog().is_some() && self.not_handed_over().is_empty()
    }

    /// Returns the namespaces that keep this node from leaving, each with the connected nodes that
    /// lack its writes, or with this node alone until it has opened the namespace and refuses writes also
    /// after a crash. See [`Streams::has_handed_over`].
    pub fn not_handed_over(&self) -> Vec<(NamespaceId, BTreeSet<NodeId>)> {
        let Some(catalog) = self.catalog() else { return Vec::new() };
        let staying = self.others().into_iter();
        let staying = staying.filter(|node| !catalog.is_leaving(*node));
        let staying: BTreeSet<NodeId> =
            staying.filter(|node| self.transport().is_connected(*node)).collect_btree();
        let (mut open, mut unknown) = (Vec::new(), BTreeMap::new());
        for entry in catalog.entries().filter(|entry| entry.mode == Mode::Eventual) {
            let Some(sync) = self.namespace_sync(entry.id) else {
                // Its writes of earlier runs are not known yet.
                open.push((entry.id, BTreeSet::from([self.me()])));
                continue;
            };
            let is_leaving = catalog.is_leaving(self.me());
            if is_leaving && !(sync.shard.has_ended_writes() && self.shards().is_leaving_stored()) {
                open.push((entry.id, BTreeSet::from([self.me()])));
                continue;
            }
            let accepted = sync.to_hand_over(is_leaving);
            let mut lacking = staying.clone();
            lacking.retain(|node| !sync.is_known_to_have(*node, &accepted));
            if accepted.0.is_empty() || (lacking.is_empty() && !staying.is_empty()) {
                continue;
            }
            let reached = reached_from(&catalog, entry, self.me());
            let mut together = Vector::default();
            staying.iter().for_each(|node| together.join(&sync.peer_vector(*node)));
            if !lacking.is_disjoint(&reached) || !together.includes(&accepted) {
                open.push((entry.id, lacking.clone()));
            }
            unknown.insert(entry.id, lacking);
        }
        *self.unknown.lock() = unknown;
        open
    }

    /// Asks the nodes that lack writes by their last reports what they have. Never returns.
    pub(super) async fn ask_for_handover(self: Arc<Self>) {
        loop {
            let is_leaving = self.catalog().is_some_and(|catalog| catalog.is_leaving(self.me()));
            tokio::time::sleep(if is_leaving { LAG_TICK } else { UNLINKED_ASK_EVERY }).await;
            let unknown = std::mem::take(&mut *self.unknown.lock());
            let mut by_node: BTreeMap<NodeId, Vec<NamespaceId>> = BTreeMap::new();
            for (namespace, nodes) in unknown {
                nodes.into_iter().for_each(|node| by_node.entry(node).or_default().push(namespace));
            }
            let asked =
                by_node.into_iter().map(|(node, namespaces)| self.ask_node(node, namespaces));
            join_all(asked).await;
        }
    }

    async fn ask_node(&self, node: NodeId, namespaces: Vec<NamespaceId>) {
        for namespace in namespaces {
            let Some(sync) = self.namespace_sync(namespace) else { continue };
            let Some((vector, _)) = self.ask_replica(node, namespace).await else { return };
            sync.record_peer_vector(node, &vector);
        }
    }
}

impl NamespaceSync {
    /// Returns what other nodes must have before this one may leave.
    fn to_hand_over(&self, is_leaving: bool) -> Vector {
        let vector = self.shard.vector();
        let mut accepted = self.shard.accepted();
        // Imports and copies are accepted here, too.
        let imported = vector.0.iter().filter(|(actor, _)| self.is_adopted(**actor));
        accepted.0.extend(imported);
        let mut received = self.received_before_leaving.lock();
        if !is_leaving {
            *received = None;
            return accepted;
        }
        // Of this moment: the others receive the later writes of nodes that stay from those nodes.
        accepted.join(received.get_or_insert_with(|| {
            let mut others = (*vector).clone();
            others.0.retain(|actor, _| !self.is_own(*actor));
            others
        }));
        accepted
    }
}
