//! Determines when a node that has joined has received its eventual namespaces.
//!
//! The streams bring the content as to any replica. This node asks the others what they have, and
//! serves a namespace once it has everything that one of them had when it answered. Promises: that
//! node had received the namespace itself, and knew this node as a member by then. So its later
//! stability acks confirm losses only together with this node (rule R6). Relies on `crate::first_sync`
//! to keep the list of namespaces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;

use super::supervisor::Streams;
use crate::shard::Shard;
use crate::shard::replica_state::ReplicaState;
use crate::stream::limits::{FIRST_SYNC_TICK, REPLICA_QUERIES_MAX};
use tetrarch_model::eventual::Vector;
use tetrarch_model::{NamespaceId, NodeId};
use tetrarch_placement::LinkMode;
use tetrarch_placement::links::{Link, holders, links};
use tetrarch_runtime::CollectBTree;

/// What another node had of a namespace when it answered.
#[derive(Clone, Debug)]
pub(super) struct Goal {
    vector: Vector,
    cells: u64,
    /// Whether that node had received the namespace itself.
    is_complete: bool,
}

/// The answers of the other nodes, by namespace.
pub(super) type Goals = BTreeMap<NamespaceId, BTreeMap<NodeId, Goal>>;

/// Returns whether a replica has everything that one other node had. If no other node has received
/// the namespace, the replica needs what all of them have.
fn is_received(vector: &Vector, others: &BTreeSet<NodeId>, goals: &BTreeMap<NodeId, Goal>) -> bool {
    let has = |goal: &Goal| vector.includes(&goal.vector);
    goals.values().any(|goal| goal.is_complete && has(goal))
        || others.iter().all(|node| goals.get(node).is_some_and(|g| !g.is_complete && has(g)))
}

impl Streams {
    /// Returns the shards that this node is still receiving.
    fn awaited(&self) -> Vec<Shard> {
        let mut shards = self.shards().all();
        shards.retain(|shard| shard.replica_state() == ReplicaState::Receiving);
        shards
    }

    /// Opens each namespace for clients once it is received. Never returns.
    pub(super) async fn end_first_syncs(self: Arc<Self>) {
        let mut changed = self.shards().changed();
        loop {
            changed.borrow_and_update();
            let awaited = self.awaited();
            let ids: BTreeSet<NamespaceId> = awaited.iter().map(Shard::namespace).collect_btree();
            self.goals.lock().retain(|namespace, _| ids.contains(namespace));
            if awaited.is_empty() {
                if changed.changed().await.is_err() {
                    return;
                }
                continue;
            }
            let others = self.others();
            join_all(others.iter().map(|node| self.ask_goals(*node, &ids))).await;
            let received: BTreeSet<NamespaceId> = {
                let mut goals = self.goals.lock();
                let is_done = |shard: &&Shard| {
                    let goals = goals.entry(shard.namespace()).or_default();
                    goals.retain(|node, _| others.contains(node));
                    is_received(&shard.vector(), &others, goals)
                };
                awaited.iter().filter(is_done).map(Shard::namespace).collect_btree()
            };
            if !received.is_empty() {
                self.shards().finish_first_syncs(&received).await;
            }
            tokio::time::sleep(FIRST_SYNC_TICK).await;
        }
    }

    /// Asks a node what it has of these namespaces, unless its earlier answer suffices.
    async fn ask_goals(&self, node: NodeId, namespaces: &BTreeSet<NamespaceId>) {
        let open: Vec<NamespaceId> = {
            let goals = self.goals.lock();
            let is_known = |namespace: &NamespaceId| {
                let goal = goals.get(namespace).and_then(|goals| goals.get(&node));
                goal.is_some_and(|goal| goal.is_complete)
            };
            namespaces.iter().copied().filter(|namespace| !is_known(namespace)).collect()
        };
        let member_since = self.shards().first_syncs.member_since();
        for part in open.chunks(REPLICA_QUERIES_MAX) {
            if !self.transport().is_connected(node) {
                return;
            }
            let asked = part.iter().map(|namespace| self.ask_replica(node, *namespace));
            let answers = join_all(asked).await;
            let is_silent = answers.iter().all(Option::is_none);
            let mut goals = self.goals.lock();
            for (namespace, answer) in part.iter().zip(answers) {
                let of_namespace = goals.entry(*namespace).or_default();
                match answer.filter(|(_, status)| status.epoch >= Some(member_since)) {
                    Some((vector, status)) => {
                        let (cells, is_complete) = (status.cells, status.is_complete);
                        of_namespace.insert(node, Goal { vector, cells, is_complete });
                    }
                    None => drop(of_namespace.remove(&node)),
                }
            }
            drop(goals);
            if is_silent {
                return;
            }
        }
    }

    /// Returns why clients should use another node for eventual namespaces; `None` if this node
    /// serves them. While it receives them after joining, the text has the progress and what it
    /// waits for. A namespace to which the topology has no link for this node does not count.
    pub fn obstacle(&self) -> Option<String> {
        // Read before the shards: the other way round, one that is opened in between would be missed.
        let first_syncs = &self.shards().first_syncs;
        let is_opening = self.catalog().is_some_and(|it| first_syncs.is_opening(&it, self.me()));
        let awaited = self.awaited();
        let Some(shard) = awaited.first() else {
            let is_leaving = |shard: &Shard| shard.replica_state() == ReplicaState::Leaving;
            let text = if is_opening {
                "this node has joined the cluster and is opening its eventual namespaces"
            } else if self.shards().all().iter().any(is_leaving) {
                "this node is leaving the cluster and accepts no more writes of eventual namespaces"
            } else {
                return None;
            };
            return Some(text.to_owned());
        };
        // Anybody may read this text, so it has no name.
        let (count, first) = (awaited.len(), shard.namespace());
        let mut text = format!(
            "this node has joined the cluster and is receiving its eventual namespaces: {count} \
             left, now the one with the id {first}"
        );
        let goals = self.goals.lock().get(&shard.namespace()).cloned().unwrap_or_default();
        if let Some(cells) = goals.values().map(|goal| goal.cells).max().filter(|cells| *cells > 0)
        {
            let here = shard.stats().cells;
            text.push_str(&format!(" with {here} of about {} entries", cells.max(here)));
        }
        let others = self.others();
        if !others.iter().any(|node| self.transport().is_connected(*node)) {
            let silent: Vec<String> = others.iter().map(ToString::to_string).collect();
            let silent = silent.join(", ");
            text.push_str(&format!(
                "; it waits for one of the nodes {silent}, of which none answers: start one"
            ));
        }
        Some(text)
    }

    /// Returns whether the [obstacle](Streams::obstacle) is only that links hold back namespaces which
    /// this node has not received: the links are delayed, or their senders are not connected.
    pub fn waits_for_links(&self) -> bool {
        let awaited: BTreeSet<NamespaceId> =
            self.awaited().iter().map(Shard::namespace).collect_btree();
        let Some(catalog) = self.catalog() else { return false };
        if awaited.is_empty() || catalog.is_leaving(self.me()) {
            return false;
        }
        let delivers = |link: &Link| {
            link.to == self.me()
                && link.mode == LinkMode::Push
                && link.hours.is_none()
                && self.transport().is_connected(link.from)
        };
        let nodes = holders(&catalog.nodes);
        let mut entries = catalog.entries().filter(|entry| awaited.contains(&entry.id));
        !entries.any(|entry| links(&catalog.topology_of(entry), &nodes).iter().any(delivers))
    }
}
