//! Changes which nodes belong to the cluster, and on which nodes replicas are.
//!
//! Why it exists: a cluster grows and shrinks while clients use it. Promises: clients use a node from
//! the moment at which it is ready until it has ended. A node that leaves must end by itself, with
//! the message that it was removed. What is not complete when the time limit of a call is over is
//! completed when the cluster heals.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fastrand::Rng;
use serde_json::{Value as Json, json};
use tetrarch_testkit::process::Process;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::node::{ClusterEntry, TestNode};
use super::status::{ChangeError, View};
use super::{Cluster, ClusterError, InjectError, start};

/// How many more nodes than founding members a cluster has at most: each is a busy process.
const GROWTH_MAX: usize = 3;
/// The time limit for a new node to become ready.
const JOINED_WITHIN: Duration = Duration::from_secs(30);
/// The time limit for the cluster to accept or to refuse a change.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(30);
/// The time limit for the first replica to move. A new node gets replicas only some seconds after it
/// has joined.
const MOVING_WITHIN: Duration = Duration::from_secs(30);
/// The time limit for a removed node to end by itself.
const ENDED_WITHIN: Duration = Duration::from_secs(20);
/// How often the nodes are asked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The last message of a node that was removed.
const REMOVED: &str = "removed from the cluster";
/// The rate at which nodes copy replicas slowly, in bytes a second: the lowest that can be set.
const SLOW_COPIES: u64 = 64 * 1024;
/// How many moves are tried until the cluster accepts one.
const MOVE_TRIES: usize = 3;
/// The system group. Every node has a replica of it.
const SYSTEM_GROUP: u64 = 0;

/// A replica that moves, with the ids of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaMove {
    /// The group.
    pub group: u64,
    /// The node that has the replica.
    pub from: u64,
    /// The node that gets it.
    pub to: u64,
}

impl Cluster {
    /// Starts a node with a fresh id and an empty directory, which joins the cluster, and waits until
    /// it is ready. Returns its number.
    ///
    /// # Errors
    ///
    /// When no further node can be started, or it does not become ready in time.
    pub async fn add_node(&self) -> Result<u32, InjectError> {
        let Some(growth) = &self.growth else {
            return InjectError::skipped("no node can join an attached cluster");
        };
        if let Some(why) = self.why_full() {
            return InjectError::skipped(why);
        }
        let members = self.running_urls().await;
        if members.is_empty() {
            return InjectError::skipped("no node runs through which another one could join");
        }
        let number = growth.next.fetch_add(1, Ordering::Relaxed);
        if number > growth.last {
            return InjectError::skipped(format!("the harness has no address for node {number}"));
        }
        let failed = |error: ClusterError| InjectError::Failed(error.to_string());
        let own = self.namespaces.lock().as_ref().map(|own| start::own_namespace(own, number));
        let address = start::node_address(&growth.options, &self.tasks, &self.links, own, number);
        let address = address.await.map_err(failed)?;
        let entry = ClusterEntry::Join(members.join(","));
        let mut test_node = TestNode::new(number, address, entry, &growth.node_command);
        // What this machine does not support was already missing for the founding members.
        drop(start::add_disk_and_shim(&mut test_node, &growth.options).await);
        test_node.joins = true;
        let began = test_node.wipe().and(test_node.start().await);
        began.map_err(|error| InjectError::Failed(format!("node {number}: {error}")))?;
        self.register_node(test_node);
        let joined = async {
            while self.urls.url(number).is_none() {
                self.follow_changes().await;
                sleep(POLL_INTERVAL).await;
            }
        };
        match timeout(JOINED_WITHIN, joined).await {
            Ok(()) => Ok(number),
            Err(_late) => InjectError::failed(format!("node {number} is not ready yet")),
        }
    }

    /// Returns why no node can join, if the cluster has its largest size.
    pub fn why_full(&self) -> Option<String> {
        let founders = usize::try_from(self.growth.as_ref()?.options.nodes).unwrap_or(usize::MAX);
        let size = self.test_nodes().len();
        let is_full = size >= founders.saturating_add(GROWTH_MAX);
        is_full.then(|| format!("the cluster has {size} nodes already"))
    }

    /// Requests the removal of a node that runs. It then leaves by itself.
    ///
    /// # Errors
    ///
    /// When the node cannot leave now, or the cluster refuses to remove it.
    pub async fn remove_node(&self, node: u32) -> Result<(), InjectError> {
        let id = self.begin_leaving(node).await?;
        let asked = timeout(ACCEPTED_WITHIN, self.request("remove", &json!({ "node": id }))).await;
        match asked {
            Ok(Ok(())) => Ok(()),
            Ok(Err(why)) => {
                self.test_node(node).await?.leaves = false;
                InjectError::skipped(format!("refused: {why}"))
            }
            Err(_late) => {
                InjectError::failed(format!("the removal of node {node} was not accepted yet"))
            }
        }
    }

    /// Lets a new node replace one that runs. Returns the number of the new node.
    ///
    /// # Errors
    ///
    /// When the old node cannot leave now, no further node can join, or the cluster refuses the
    /// replacement.
    pub async fn replace_living(&self, node: u32) -> Result<u32, InjectError> {
        self.check_complete().await?;
        let new = self.add_node().await?;
        let old_id = self.begin_leaving(node).await?;
        let new_id = {
            let mut test_node = self.test_node(new).await?;
            test_node.replaces = Some(old_id);
            test_node.server
        };
        let body = json!({ "old": old_id, "new": new_id });
        match timeout(ACCEPTED_WITHIN, self.request("replace", &body)).await {
            Ok(Ok(())) => Ok(new),
            Ok(Err(why)) => {
                self.test_node(node).await?.leaves = false;
                self.test_node(new).await?.replaces = None;
                InjectError::skipped(format!("refused: {why}"))
            }
            Err(_late) => {
                InjectError::failed(format!("the replacement of node {node} was not accepted yet"))
            }
        }
    }

    /// Marks a node as leaving; returns its id.
    async fn begin_leaving(&self, node: u32) -> Result<u64, InjectError> {
        self.check_complete().await?;
        let mut test_node = self.test_node(node).await?;
        if !test_node.runs() {
            return InjectError::skipped(format!("node {node} does not run"));
        }
        test_node.leaves = true;
        Ok(test_node.server)
    }

    /// Fails while a node is damaged, or another change of the nodes is not complete.
    async fn check_complete(&self) -> Result<(), InjectError> {
        match self.is_short_of_copies().await {
            true => InjectError::skipped("another node is damaged, or joins or leaves"),
            false => Ok(()),
        }
    }

    /// Lets nodes copy replicas at the lowest rate, until [`Self::copy_normally`].
    ///
    /// # Errors
    ///
    /// When the cluster does not accept the setting.
    pub async fn copy_slowly(&self) -> Result<(), InjectError> {
        let Some(url) = self.running_urls().await.into_iter().next() else {
            return InjectError::skipped("no node runs");
        };
        self.copies_slowly.store(true, Ordering::Relaxed);
        match self.status_client.set_copy_rate(&url, Some(SLOW_COPIES)).await {
            Ok(()) => Ok(()),
            Err(ChangeError::Refused(why)) => InjectError::skipped(format!("refused: {why}")),
            Err(ChangeError::Unknown(why)) => InjectError::failed(why),
        }
    }

    /// Lets nodes copy replicas without a limit, if they copy slowly.
    ///
    /// # Errors
    ///
    /// When no node accepts the setting; the cluster tries again when it heals.
    pub async fn copy_normally(&self) -> Result<(), ClusterError> {
        if !self.copies_slowly.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut reason = "no node runs".to_owned();
        for url in self.running_urls().await {
            match self.status_client.set_copy_rate(&url, None).await {
                Ok(()) => {
                    self.copies_slowly.store(false, Ordering::Relaxed);
                    return Ok(());
                }
                Err(ChangeError::Refused(why) | ChangeError::Unknown(why)) => reason = why,
            }
        }
        Err(ClusterError::Broken(format!("nodes still copy replicas slowly: {reason}")))
    }

    /// Moves a replica of a random group to a random node that has none.
    ///
    /// # Errors
    ///
    /// When every node has a replica of every group, or the cluster refuses the move.
    pub async fn move_replica(&self, rng: &mut Rng) -> Result<ReplicaMove, InjectError> {
        self.check_complete().await?;
        let Some(view) = self.newest_view().await else {
            return InjectError::skipped("no node answers");
        };
        let mut moves = possible_moves(&view);
        rng.shuffle(&mut moves);
        let mut refusal = "each node has a replica of each group".to_owned();
        for candidate in moves.into_iter().take(MOVE_TRIES) {
            let ReplicaMove { group, from, to } = candidate;
            let body = json!({ "group": group, "from": from, "to": to });
            let Some(url) = self.running_urls().await.into_iter().next() else { break };
            match self.status_client.change(&url, "move", &body).await {
                Ok(()) => return Ok(candidate),
                Err(ChangeError::Refused(why)) => refusal = format!("refused: {why}"),
                Err(ChangeError::Unknown(why)) => return InjectError::failed(why),
            }
        }
        InjectError::skipped(refusal)
    }

    /// Returns whether a replica has moved.
    pub async fn has_moved(&self, replica: ReplicaMove) -> bool {
        let view = self.newest_view().await;
        let mut groups = view.iter().flat_map(|view| &view.groups);
        groups.any(|group| {
            group.id == replica.group
                && group.voters.contains(&replica.to)
                && !group.voters.contains(&replica.from)
        })
    }

    /// Waits until a replica moves to a node or away from it.
    ///
    /// # Errors
    ///
    /// When none moves within the time limit.
    pub async fn wait_for_move(&self, node: u32) -> Result<(), InjectError> {
        let Some(test_node) = self.known_node(node) else { return Ok(()) };
        let id = test_node.lock().await.server;
        let (mut before, mut reason) = (None, None);
        let moving = async {
            loop {
                if let Some(view) = self.newest_view().await {
                    let held =
                        view.groups.iter().filter(|group| group.voters.contains(&id)).count();
                    let placement = view.placement.as_ref();
                    let mut changes = placement.iter().flat_map(|placement| &placement.changes);
                    let is_planned =
                        changes.any(|change| change.add == Some(id) || change.remove == Some(id));
                    let has_left =
                        view.nodes.iter().any(|known| known.id == id && known.state == "removed");
                    if is_planned || has_left || *before.get_or_insert(held) != held {
                        return;
                    }
                    reason = placement.and_then(|placement| placement.waits_for.clone());
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(MOVING_WITHIN, moving).await.is_ok() {
            return Ok(());
        }
        let reason =
            reason.map_or_else(String::new, |reason| format!("; the cluster waits: {reason}"));
        InjectError::failed(format!(
            "no replica moved to node {node} or away from it within {MOVING_WITHIN:?}{reason}"
        ))
    }

    /// Returns whether a node has left the cluster and has ended.
    pub fn has_left(&self, node: u32) -> bool {
        !self.test_nodes.read().contains_key(&node)
    }

    /// Lets clients use the nodes that have joined, notes which have become ready, and forgets those that have left.
    pub async fn follow_changes(&self) {
        let mut gone = Vec::new();
        for (number, test_node) in self.test_nodes() {
            self.follow_start(number, &test_node).await;
            let mut test_node = test_node.lock().await;
            if test_node.leaves && !test_node.runs() && test_node.was_removed() {
                gone.push((number, test_node.server));
            }
        }
        for (number, _) in &gone {
            self.urls.remove(*number);
            self.test_nodes.write().remove(number);
        }
        if gone.is_empty() {
            return;
        }
        for (_, test_node) in self.test_nodes() {
            let mut test_node = test_node.lock().await;
            if test_node.replaces.is_some_and(|old| gone.iter().any(|(_, id)| *id == old)) {
                test_node.replaces = None;
            }
        }
    }

    /// Notes whether a node has joined, or has become ready. The node is not locked during the request,
    /// which would delay the faults of a node that does not answer.
    async fn follow_start(&self, number: u32, test_node: &Mutex<TestNode>) {
        let process_id = |node: &TestNode| node.process.as_ref().map(Process::id);
        let (url, joins, asked) = {
            let mut test_node = test_node.lock().await;
            if test_node.was_ready || !test_node.runs() {
                return;
            }
            (test_node.url(), test_node.joins, process_id(&test_node))
        };
        if joins && !self.status_client.has_joined(&url).await {
            return;
        }
        let is_ready = self.status_client.ready(&url).await.is_ok();
        let mut test_node = test_node.lock().await;
        // The answers of a process say nothing about its successor.
        if process_id(&test_node) == asked {
            test_node.was_ready |= is_ready;
            if std::mem::take(&mut test_node.joins) {
                self.urls.add(number, url);
            }
        }
    }

    /// Brings the removal of a node one step further, after all faults.
    pub(super) async fn finish_leaving(&self, node: u32) -> Result<(), ClusterError> {
        let Some(test_node) = self.known_node(node) else { return Ok(()) };
        let id = test_node.lock().await.server;
        let view = self.newest_view().await;
        let state = view.and_then(|view| view.nodes.into_iter().find(|known| known.id == id));
        let state = state.map(|known| known.state).unwrap_or_default();
        if state == "removed" {
            return match timeout(ENDED_WITHIN, self.until_ended(node, &test_node)).await {
                Ok(ended) => ended,
                Err(_late) => Err(ClusterError::Broken(format!(
                    "node {node} was removed, but did not end with the message \"{REMOVED}\" within \
                     {ENDED_WITHIN:?}:\n{}",
                    test_node.lock().await.tail()
                ))),
            };
        }
        // The request was lost; the cluster may refuse it now.
        let is_lost = ["active", "joining"].contains(&&*state);
        if is_lost && self.request("remove", &json!({ "node": id })).await.is_err() {
            test_node.lock().await.leaves = false;
        }
        Ok(())
    }

    /// Waits until a removed node has ended. If it was killed before, it must refuse to start.
    async fn until_ended(
        &self,
        node: u32,
        test_node: &Mutex<TestNode>,
    ) -> Result<(), ClusterError> {
        loop {
            self.follow_changes().await;
            if self.has_left(node) {
                return Ok(());
            }
            let mut test_node = test_node.lock().await;
            if !test_node.runs() && !test_node.was_removed() {
                let what = format!("node {node} cannot be started");
                test_node.start().await.map_err(ClusterError::io(what))?;
            }
            drop(test_node);
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Requests a change of the cluster until it is accepted; the error is the reason for which it is
    /// refused. It may be cancelled and repeated at any time.
    pub(super) async fn request(&self, what: &str, body: &Json) -> Result<(), String> {
        loop {
            for url in self.running_urls().await {
                match self.status_client.change(&url, what, body).await {
                    Ok(()) => return Ok(()),
                    Err(ChangeError::Refused(why)) => return Err(why),
                    Err(ChangeError::Unknown(_)) => {}
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the URLs of the nodes that run and stay.
    pub(super) async fn running_urls(&self) -> Vec<String> {
        let mut urls = Vec::new();
        for (_, test_node) in self.test_nodes() {
            let mut test_node = test_node.lock().await;
            let is_awake = test_node.runs()
                && test_node.process.as_ref().is_some_and(|process| !process.is_paused());
            if is_awake && !test_node.joins && !test_node.leaves {
                urls.push(test_node.url());
            }
        }
        urls
    }

    /// Returns the view of the node that knows the newest catalog.
    pub(super) async fn newest_view(&self) -> Option<View> {
        self.views().await.into_iter().max_by_key(|view| view.epoch)
    }

    /// Adds a node to those that belong to the cluster.
    pub(super) fn register_node(&self, test_node: TestNode) {
        let number = test_node.number;
        self.logs.lock().push((number, test_node.log.clone()));
        self.test_nodes.write().insert(number, Arc::new(Mutex::new(test_node)));
    }

    /// Returns a node, unless it has left the cluster.
    pub(super) fn known_node(&self, node: u32) -> Option<Arc<Mutex<TestNode>>> {
        self.test_nodes.read().get(&node).cloned()
    }
}

impl TestNode {
    /// Returns whether its process ended because the node was removed from the cluster.
    fn was_removed(&self) -> bool {
        self.refuses_to_start().is_some_and(|why| why.contains(REMOVED))
    }
}

/// Returns all moves of a voter of a data group to an active node without one.
fn possible_moves(view: &View) -> Vec<ReplicaMove> {
    let active = || view.nodes.iter().filter(|node| node.state == "active").map(|node| node.id);
    let groups = view.groups.iter().filter(|group| group.id != SYSTEM_GROUP);
    let of_group = |group: &super::status::GroupView| {
        let (id, voters) = (group.id, group.voters.clone());
        let free: Vec<u64> = active().filter(|node| !voters.contains(node)).collect();
        let pairs = voters.into_iter().flat_map(move |from| {
            free.clone().into_iter().map(move |to| ReplicaMove { group: id, from, to })
        });
        pairs.collect::<Vec<_>>()
    };
    groups.flat_map(of_group).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_moves_to_an_active_node_without_one() {
        let view: View = serde_json::from_value(json!({
            "moves_left": 0,
            "nodes": [
                { "id": 1, "state": "active" }, { "id": 2, "state": "active" },
                { "id": 3, "state": "active" }, { "id": 4, "state": "leaving" },
            ],
            "groups": [
                { "id": 0, "leader": 1, "preferred": 1, "term": 1, "voters": [1] },
                { "id": 1, "leader": 1, "preferred": 1, "term": 1, "voters": [1, 2] },
                { "id": 2, "leader": 1, "preferred": 1, "term": 1, "voters": [1, 2, 3] },
            ],
        }))
        .unwrap();
        let to_third = |from| ReplicaMove { group: 1, from, to: 3 };
        assert_eq!(possible_moves(&view), [to_third(1), to_third(2)]);
    }
}
