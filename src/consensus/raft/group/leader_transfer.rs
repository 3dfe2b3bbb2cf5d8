//! Transfers the leadership of a group to another voter.
//!
//! ```text
//!   the target gets the present entries -> hold proposals -> it gets the rest -> it is elected -> release
//! ```
//!
//! Promises: no proposal waits for a target that is slow, far behind or suspected: the first step finds
//! that out, and measures how long the next one may take. All limits grow with the round-trip time.
//! Proposals are released also where the transfer is cancelled.

use std::mem::DropGuard;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use super::Group;
use crate::limits::{
    LEADER_TRANSFER_CATCH_UP_MAX, LEADER_TRANSFER_LAG_MAX, LEADER_TRANSFER_MAX,
    LEADER_TRANSFER_TICK, LEADER_TRANSFER_TRIAL_MAX,
};
use crate::raft::stopped::log_stopped;
use crate::raft::types::LeaderId;
use tetrarch_model::NodeId;

impl Group {
    /// Returns whether `target` holds all entries that this leader holds.
    pub(crate) fn is_caught_up(&self, target: NodeId) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched =
            metrics.replication.as_ref().and_then(|r| r.get(&target.0).copied().flatten());
        matched.is_some() && matched.map(|id| id.index) == metrics.last_log_index
    }

    /// Returns whether `target` is a follower that lacks entries of this leader.
    pub(crate) fn lacks_entries(&self, target: NodeId) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref().and_then(|all| all.get(&target.0));
        matched.is_some_and(|id| id.map(|id| id.index) != metrics.last_log_index)
    }

    /// Returns whether a transfer to `target` is worth an attempt.
    pub(crate) fn is_nearly_caught_up(&self, target: NodeId) -> bool {
        self.is_within(target, LEADER_TRANSFER_LAG_MAX)
    }

    /// Returns whether `target` lacks at most so many entries, or only those that are on their way to it.
    pub(crate) fn is_within(&self, target: NodeId, entries: u64) -> bool {
        let last = self.raft.metrics().borrow_watched().last_log_index.unwrap_or(0);
        self.match_index(target).is_some_and(|matched| {
            last.saturating_sub(matched) <= entries || self.followers.keeps_up(target)
        })
    }

    /// Returns why `target` does not catch up however long it takes.
    pub fn catch_up_obstacle(&self, target: NodeId) -> Option<String> {
        self.followers.obstacle(target)
    }

    /// Transfers leadership to `target`: holds proposals back, waits until the target has all
    /// entries, then lets openraft transfer. Returns whether the target leads now.
    ///
    /// Proposals wait for about four round trips. A transfer to a target that lags would block writes
    /// for a whole election.
    pub async fn transfer_leader(&self, target: NodeId) -> bool {
        let Ok(_one_at_a_time) = self.transfer_lock.try_lock() else { return false };
        // openraft does not check this. A leader that waits for a node without a vote accepts nothing
        // more until it is elected again.
        if target == self.node || !self.status().voters.contains(&target) {
            return false;
        }
        self.quiesce_state.ensure_awake().await;
        let (began, last) = (Instant::now(), self.last_index());
        let limit = self.followers.time_limit(target, LEADER_TRANSFER_TRIAL_MAX, 3);
        self.wait_for_target(target, limit, || self.match_index(target) >= Some(last)).await
            && self.transfer_leader_paused(target, began.elapsed()).await
    }

    /// Returns whether a leadership transfer or a change of the voters is running.
    pub(crate) fn is_transferring(&self) -> bool {
        self.transfer_lock.try_lock().is_err()
    }

    /// Transfers leadership to the fit voter that lacks the fewest entries, for a planned stop.
    pub async fn transfer_leader_to_any(&self, is_fit: impl Fn(NodeId) -> bool) -> bool {
        // A transfer that is running may succeed, and would make this one fail.
        drop(self.transfer_lock.lock().await);
        let voters = self.status().voters;
        let others = voters.into_iter().filter(|voter| {
            *voter != self.node && is_fit(*voter) && !self.followers.is_suspected(*voter)
        });
        let Some(next) = others.max_by_key(|voter| self.match_index(*voter)) else { return false };
        self.is_nearly_caught_up(next) && self.transfer_leader(next).await
    }

    /// Waits until a condition holds; returns `false` if the transfer has failed before.
    async fn wait_for_target(
        &self,
        target: NodeId,
        limit: Duration,
        holds: impl Fn() -> bool,
    ) -> bool {
        let end = Instant::now() + limit;
        while self.leader_term().is_some() && !self.followers.is_suspected(target) {
            if holds() {
                return true;
            }
            if Instant::now() >= end {
                break;
            }
            tokio::time::sleep(LEADER_TRANSFER_TICK).await;
        }
        false
    }

    /// `delay` is the time that entries take to reach the target.
    async fn transfer_leader_paused(&self, target: NodeId, delay: Duration) -> bool {
        // The transfer may be cancelled: the placement driver ends as soon as this node no longer leads the system
        // group. The guard has the vote under which openraft began the transfer.
        self.proposals.pause(true);
        let mut began_under = DropGuard::new(None, |vote: Option<LeaderId>| {
            // openraft accepts no more proposals in this term, whether it knows a new leader or not.
            if let Some(vote) = vote {
                self.leader.record_transfer(vote, target);
            }
            self.proposals.pause(false);
        });
        let limit = self.followers.time_limit(target, LEADER_TRANSFER_CATCH_UP_MAX + delay, 2);
        if !self.wait_for_target(target, limit, || self.is_caught_up(target)).await {
            return false;
        }
        let vote = self.raft.server_metrics().borrow_watched().vote.leader_id;
        if let Err(fatal) = self.raft.trigger().transfer_leader(target.0).await {
            log_stopped(self.id, &fatal);
            return false;
        }
        *began_under = Some(vote);
        let mut leader = self.leader.watch();
        let taken = leader.wait_for(|leader| *leader == Some(target));
        let limit = self.followers.time_limit(target, LEADER_TRANSFER_MAX, 3);
        matches!(tokio::time::timeout(limit, taken).await, Ok(Ok(_)))
    }
}
