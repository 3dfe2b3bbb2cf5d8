//! Quiesces idle groups: no Raft heartbeats, no tickers, one small message per pair of nodes.
//!
//! Why it exists: every leader sends heartbeats to each follower, whether the group is in use or not.
//! CockroachDB calls the same technique quiescence, TiKV hibernation.
//!
//! ```text
//!   leader's node                                     follower's node
//!   leads: idle for a while, all replicas caught up
//!     -- heartbeat: (group, leader term, last entry), all groups -->   same leader and log?
//!     <-- the groups on which it does not agree --------------------   quiesces: no ticker
//!   all agreed: no Raft heartbeats, no ticker
//!     -- heartbeat, repeated --------------------------------------->  stays quiesced
//! ```
//!
//! Promises: **safety does not depend on anything here.** Votes, terms, commits and read barriers
//! work in openraft as always. A quiesced follower still votes and appends, and a quiesced leader
//! confirms with a quorum that it leads before it answers a read or accepts a write
//! (`replica_state`). The only possible failure is that no replica campaigns when one should.
//! Against that, a follower stays quiesced only while its leader's node goes on to send heartbeats
//! for exactly the leader term and the log that the follower has. When that node falls silent,
//! restarts, or stops naming a group, the group's followers unquiesce within a bounded time, one
//! after the other, so that they do not all campaign at once.
//!
//! Relies on: its caller for time and messages; `leaders` and `followers` have no side effects,
//! `driver` carries out their decisions.

pub mod driver;
mod followers;
mod leaders;
pub mod messages;
pub mod replica_state;
pub mod service;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::raft::status::Role;
use followers::QuiescedFollowers;
use leaders::QuiescedLeaders;
use messages::{EntryId, LeaderTerm, QuiescedGroup};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::Instant;

/// When groups quiesce, and how soon they unquiesce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuiesceTiming {
    /// How long a group must be idle before it quiesces.
    pub idle: Duration,
    /// Interval between two quiesce heartbeats to a node.
    pub heartbeat: Duration,
}

/// The state of a replica on this node, as input of the rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuiesceView {
    /// Its role.
    pub role: Role,
    /// The leader that it follows, or the candidate that it votes for.
    pub vote: LeaderTerm,
    /// Whether a quorum has granted that vote: there is a leader.
    pub has_leader: bool,
    /// The highest vote that this process has begun to store; the replica's task may not have
    /// published it yet.
    pub latest_vote: Option<LeaderTerm>,
    /// The last entry of its log.
    pub last: Option<u64>,
    /// The last entry that it has applied.
    pub applied: Option<EntryId>,
    /// How many requests the replica has received.
    pub activity_count: u64,
    /// Whether its ticker runs.
    pub is_ticking: bool,
    /// At a leader: every other replica holds all entries, no proposal waits, and the membership is
    /// not changing.
    pub is_replicated: bool,
}

impl QuiesceView {
    /// Returns the last entry, if the whole log is applied.
    fn fully_applied(&self) -> Option<EntryId> {
        self.applied.filter(|applied| self.last == Some(applied.index))
    }
}

/// Access of the rules to the replicas.
pub trait Replicas {
    /// Returns the state of a replica; `None` when it is not here.
    fn view(&self, group: GroupId) -> Option<QuiesceView>;
    /// Returns all replicas of a group except the one on this node, voters and learners; `None`
    /// while one of their nodes is not connected.
    fn others(&self, group: GroupId) -> Option<Vec<NodeId>>;
    /// Returns the voters of a group.
    fn voters(&self, group: GroupId) -> Vec<NodeId>;
}

/// An action for a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuiesceAction {
    /// Start the replica's ticker: it may campaign.
    StartTicker(GroupId),
    /// Stop the replica's ticker: it follows a quiesced leader.
    QuiesceFollower(GroupId),
    /// Quiesce the leader, unless it received a request since this activity count.
    QuiesceLeader(GroupId, u64),
    /// Unquiesce the leader: it renews its lease and sends heartbeats again.
    Unquiesce(GroupId),
}

/// The rules of one node: which of its leaders and followers are quiesced.
#[derive(Debug)]
pub struct QuiesceRules {
    leaders: QuiescedLeaders,
    followers: QuiescedFollowers,
}

impl QuiesceRules {
    /// Creates the rules with no group quiesced.
    pub fn new(node: NodeId, timing: QuiesceTiming) -> Self {
        Self {
            leaders: QuiescedLeaders::new(timing),
            followers: QuiescedFollowers::new(node, timing),
        }
    }

    /// Checks all replicas; called at every interval, and at the time that [`Self::next_due`]
    /// returns.
    pub fn update(
        &mut self,
        now: Instant,
        groups: &[GroupId],
        replicas: &dyn Replicas,
    ) -> Vec<QuiesceAction> {
        let mut actions = self.followers.update(now, replicas);
        self.leaders.retain_groups(groups);
        for group in groups {
            // A quiesced follower was checked above, and does not lead.
            if self.followers.is_quiesced(*group) {
                self.leaders.forget(*group);
                continue;
            }
            let Some(view) = replicas.view(*group) else { continue };
            actions.extend(self.leaders.update(now, *group, &view, replicas));
            // A replica that neither is quiesced nor leads a quiesced group must be able to
            // campaign, whatever happened before.
            let is_quiet = self.leaders.is_quiet(*group);
            let start = QuiesceAction::StartTicker(*group);
            if !view.is_ticking && !is_quiet && !actions.contains(&start) {
                actions.push(start);
            }
        }
        actions
    }

    /// Returns when the next quiesced follower must unquiesce, if that is known.
    pub fn next_due(&self) -> Option<Instant> {
        self.followers.next_due()
    }

    /// Returns the groups that a quiesce heartbeat to another node names.
    pub fn quiesced_groups_for(&self, peer: NodeId) -> Vec<QuiescedGroup> {
        self.leaders.quiesced_groups(peer)
    }

    /// Handles the reply to a heartbeat sent at `sent`: the other node agreed to all groups but the
    /// refused ones.
    pub fn on_heartbeat_reply(
        &mut self,
        now: Instant,
        peer: NodeId,
        sent: Instant,
        quiesced: &[QuiescedGroup],
        refused: &[GroupId],
    ) -> Vec<QuiesceAction> {
        self.leaders.on_heartbeat_reply(now, peer, sent, quiesced, refused)
    }

    /// Handles a heartbeat without a reply: the other node's replicas need Raft heartbeats, or the
    /// node cannot be reached.
    pub fn on_heartbeat_failed(&mut self, now: Instant, peer: NodeId) -> Vec<QuiesceAction> {
        self.leaders.on_heartbeat_failed(now, peer)
    }

    /// Handles the heartbeat of another node; returns the groups on which this node does not agree.
    pub fn on_heartbeat(
        &mut self,
        now: Instant,
        from: NodeId,
        run: u64,
        quiesced: &[QuiescedGroup],
        replicas: &dyn Replicas,
    ) -> (Vec<GroupId>, Vec<QuiesceAction>) {
        self.followers.on_heartbeat(now, from, run, quiesced, replicas)
    }

    /// Handles a broken connection: the other node counts as lost unless it sends a message soon.
    pub fn on_disconnect(&mut self, now: Instant, peer: NodeId) {
        self.followers.on_disconnect(now, peer);
    }

    /// Returns the nodes that lead the quiesced followers on this node.
    pub fn leader_nodes(&self) -> Vec<NodeId> {
        self.followers.leader_nodes()
    }

    /// Returns the leader's node of a quiesced follower, while that node goes on to name the group.
    pub fn trusted_leader(&self, group: GroupId) -> Option<NodeId> {
        self.followers.trusted_leader(group)
    }

    /// Returns when all other replicas of a quiesced group last agreed that this node leads it.
    pub fn confirmed(&self, group: GroupId) -> Option<(LeaderTerm, Instant)> {
        self.leaders.confirmed(group)
    }

    /// Returns how many replicas here are quiesced.
    pub fn count(&self) -> usize {
        self.leaders.count() + self.followers.count()
    }
}

/// Returns the turn in which a voter unquiesces. The first voter differs from group to group, so
/// that the groups of a lost node spread over the other nodes and no two voters campaign for the
/// same group at once.
fn wake_order(group: GroupId, node: NodeId, voters: &[NodeId], lost: NodeId) -> u32 {
    let mut rest: Vec<NodeId> = voters.iter().copied().filter(|voter| *voter != lost).collect();
    rest.sort_unstable();
    let count = rest.len();
    let Some(position) = rest.iter().position(|voter| *voter == node) else {
        // Learners do not campaign, so their ticker may start last.
        return u32::try_from(count).unwrap_or(u32::MAX);
    };
    let shift = usize::try_from(group.0 % (count as u64)).unwrap_or(0);
    u32::try_from((position + count - shift) % count).unwrap_or(0)
}

/// A map by group, in order.
type ByGroup<T> = BTreeMap<GroupId, T>;
