//! The follower's side of quiescing: which followers here are quiesced, which node leads them, and
//! when they unquiesce.
//!
//! Promises: a follower is quiesced only while the node of its leader sends quiesce heartbeats for
//! exactly the same leader term and log, and the last one is no older than [`QUIESCE_LOST_BEATS`]
//! intervals. When that node is lost, its groups unquiesce at once, in turn. When the node lives
//! and only stops naming a group, the followers wait a moment for a Raft heartbeat, because a
//! follower that unquiesced earlier would campaign against a live leader.

use std::collections::BTreeMap;

use super::messages::QuiescedGroup;
use super::{ByGroup, QuiesceAction, QuiesceTiming, QuiesceView, Replicas, wake_order};
use crate::limits::{
    QUIESCE_GRACE_BEATS, QUIESCE_LOST_BEATS, QUIESCE_WAKE_SHARD, QUIESCE_WAKE_STEP,
};
use crate::raft::status::Role;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{CollectBTree, Instant};

#[derive(Debug)]
struct FollowerEntry {
    leader_node: NodeId,
    wake_at: Option<Instant>,
}

#[derive(Debug)]
struct LeaderNode {
    run: u64,
    /// When its last heartbeat came, plus the time for which this process was paused since.
    last_heartbeat: Instant,
    disconnected: Option<Instant>,
}

/// The quiesced followers on this node.
#[derive(Debug)]
pub(super) struct QuiescedFollowers {
    node: NodeId,
    timing: QuiesceTiming,
    quiesced: ByGroup<FollowerEntry>,
    leader_nodes: BTreeMap<NodeId, LeaderNode>,
    last_update: Option<Instant>,
}

impl QuiescedFollowers {
    pub(super) fn new(node: NodeId, timing: QuiesceTiming) -> Self {
        Self {
            node,
            timing,
            quiesced: ByGroup::new(),
            leader_nodes: BTreeMap::new(),
            last_update: None,
        }
    }

    pub(super) fn on_heartbeat(
        &mut self,
        now: Instant,
        from: NodeId,
        run: u64,
        quiesced: &[QuiescedGroup],
        replicas: &dyn Replicas,
    ) -> (Vec<GroupId>, Vec<QuiesceAction>) {
        let leader_node = LeaderNode { run, last_heartbeat: now, disconnected: None };
        let known = self.leader_nodes.insert(from, leader_node);
        let is_new = known.is_some_and(|known| known.run != run);
        let (mut refused, mut actions) = (Vec::new(), Vec::new());
        let mut kept = Vec::with_capacity(quiesced.len());
        for entry in quiesced {
            let view = replicas.view(entry.group);
            let Some(view) = view.filter(|view| matches_leader(view, from, entry)) else {
                refused.push(entry.group);
                continue;
            };
            if view.is_ticking {
                actions.push(QuiesceAction::QuiesceFollower(entry.group));
            }
            self.quiesced.insert(entry.group, FollowerEntry { leader_node: from, wake_at: None });
            kept.push(entry.group);
        }
        kept.sort_unstable();
        let dropped: Vec<GroupId> =
            self.followers_of(from).filter(|group| kept.binary_search(group).is_err()).collect();
        if is_new {
            self.wake_all_of(now, from, &dropped, replicas);
        } else {
            let grace = self.timing.heartbeat * QUIESCE_GRACE_BEATS;
            for group in dropped {
                let position = wake_order(group, self.node, &replicas.voters(group), from);
                self.wake_at(group, now + grace + self.timing.heartbeat * position);
            }
        }
        (refused, actions)
    }

    fn followers_of(&self, node: NodeId) -> impl Iterator<Item = GroupId> + '_ {
        self.quiesced.iter().filter(move |(_, p)| p.leader_node == node).map(|(group, _)| *group)
    }

    /// Sets when a replica unquiesces; an earlier time that is already set stays.
    fn wake_at(&mut self, group: GroupId, at: Instant) {
        if let Some(quiesced) = self.quiesced.get_mut(&group) {
            quiesced.wake_at = Some(quiesced.wake_at.map_or(at, |known| known.min(at)));
        }
    }

    /// Unquiesces groups of a lost node: a limited number of them at a time, the voters of each in
    /// turn.
    fn wake_all_of(
        &mut self,
        now: Instant,
        node: NodeId,
        groups: &[GroupId],
        replicas: &dyn Replicas,
    ) {
        let (mut first, mut later) = (0_u32, 0_u32);
        for group in groups {
            let position = wake_order(*group, self.node, &replicas.voters(*group), node);
            let count = if position == 0 { &mut first } else { &mut later };
            let shard = *count / QUIESCE_WAKE_SHARD;
            *count += 1;
            self.wake_at(
                *group,
                now + self.timing.heartbeat * position + QUIESCE_WAKE_STEP * shard,
            );
        }
    }

    pub(super) fn on_disconnect(&mut self, now: Instant, peer: NodeId) {
        if let Some(leader_node) = self.leader_nodes.get_mut(&peer) {
            leader_node.disconnected.get_or_insert(now);
        }
    }

    /// Returns whether a leader's node counts as lost.
    fn is_lost(&self, now: Instant, leader_node: &LeaderNode) -> bool {
        let silent = now.since(leader_node.last_heartbeat);
        let disconnected = leader_node.disconnected.map(|since| now.since(since));
        silent >= self.timing.heartbeat * QUIESCE_LOST_BEATS
            || disconnected.is_some_and(|gone| gone >= self.timing.heartbeat)
    }

    pub(super) fn update(&mut self, now: Instant, replicas: &dyn Replicas) -> Vec<QuiesceAction> {
        // A process that was paused has not read the messages that it received: it reads them
        // first, and then decides whether a node is lost. A pause counts as one interval, so a
        // process that is paused again and again still decides.
        let gap = self.last_update.map(|last| now.since(last));
        if let Some(gap) = gap.filter(|gap| *gap >= self.timing.heartbeat * 3) {
            let paused = gap.saturating_sub(self.timing.heartbeat);
            for leader_node in self.leader_nodes.values_mut() {
                leader_node.last_heartbeat = now.min(leader_node.last_heartbeat + paused);
            }
        }
        self.last_update = Some(now);
        let lost: Vec<NodeId> = self
            .leader_nodes
            .iter()
            .filter(|(_, leader_node)| self.is_lost(now, leader_node))
            .map(|(node, _)| *node)
            .collect();
        for node in lost {
            let groups: Vec<GroupId> = self.followers_of(node).collect();
            if !groups.is_empty() {
                tracing::info!(%node, groups = groups.len(), "lost a node: unquiescing its groups");
            }
            if !planted::active(Bug::QuietForgotten) {
                self.wake_all_of(now, node, &groups, replicas);
            }
            self.leader_nodes.remove(&node);
        }
        self.wake(now, replicas)
    }

    fn wake(&mut self, now: Instant, replicas: &dyn Replicas) -> Vec<QuiesceAction> {
        let mut actions = Vec::new();
        let grace = self.timing.heartbeat * QUIESCE_GRACE_BEATS;
        let node = self.node;
        self.quiesced.retain(|group, quiesced| {
            let Some(view) = replicas.view(*group) else { return false };
            let follows = matches!(view.role, Role::Follower | Role::Learner);
            let is_elsewhere = view.vote.node != quiesced.leader_node;
            // Another leader's heartbeat has arrived already, and a candidate needs its ticker.
            let is_over = !follows || is_elsewhere && view.has_leader;
            if is_elsewhere && quiesced.wake_at.is_none() {
                let voters = replicas.voters(*group);
                let position = wake_order(*group, node, &voters, quiesced.leader_node);
                quiesced.wake_at = Some(now + grace * (position + 1));
            }
            if is_over || quiesced.wake_at.is_some_and(|wakes| wakes <= now) {
                actions.push(QuiesceAction::StartTicker(*group));
                return false;
            }
            true
        });
        actions
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.quiesced.values().filter_map(|quiesced| quiesced.wake_at).min()
    }

    pub(super) fn leader_nodes(&self) -> Vec<NodeId> {
        let under: std::collections::BTreeSet<NodeId> =
            self.quiesced.values().map(|quiesced| quiesced.leader_node).collect_btree();
        under.into_iter().collect()
    }

    pub(super) fn trusted_leader(&self, group: GroupId) -> Option<NodeId> {
        let quiesced = self.quiesced.get(&group)?;
        quiesced.wake_at.is_none().then_some(quiesced.leader_node)
    }

    pub(super) fn is_quiesced(&self, group: GroupId) -> bool {
        self.quiesced.contains_key(&group)
    }

    pub(super) fn count(&self) -> usize {
        self.quiesced.len()
    }
}

/// Returns whether a replica has exactly the leader and the log that the leader's heartbeat names.
fn matches_leader(view: &QuiesceView, from: NodeId, entry: &QuiescedGroup) -> bool {
    let follows = matches!(view.role, Role::Follower | Role::Learner);
    let leader = entry.leader_term;
    let same_leader = view.has_leader && view.vote == leader && leader.node == from;
    let has_no_newer_vote = view.latest_vote.is_none_or(|latest| latest <= leader);
    let same_log = view.fully_applied() == Some(entry.last) || planted::active(Bug::QuietLagging);
    follows && same_leader && has_no_newer_vote && same_log
}
