//! Linearizable reads of one group: the index that a read must reflect, and the wait for it.
//!
//! Promises: a read that passed the barrier is at least as new as every write that was
//! acknowledged, and every result that any replica returned to a reader, before the read began. For
//! that, the index covers what this leader has applied and every commit index that it has sent to
//! other replicas (`SentCommit`), and what followers may have committed by themselves (`follower_commit`).
//! The index is committed when it is returned. Entries that earlier leaders committed precede the first entry of
//! this leader, which it must have applied. Relies on: `reads::check_leader` for the confirmation
//! by a quorum, `reads::read_barrier` for openraft's own.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use super::Group;
use crate::error::ReadError;
use crate::raft::types::LeaderId;
use crate::reads::check_leader::{LeadershipCheck, LeadershipClaim};
use tetrarch_runtime::clock::Instant;
use tetrarch_runtime::planted::{self, Bug};

/// The index that a linearizable read must reflect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndex {
    /// The index that the read must reflect.
    pub index: u64,
    /// An index that this replica has applied.
    pub applied: u64,
}

impl Group {
    /// Waits until a read on this replica reflects all writes that were acknowledged, and all
    /// results that any replica returned to a reader, before the call. Returns the minimum index
    /// that the read reflects.
    ///
    /// # Errors
    ///
    /// See [`ReadError`].
    pub async fn barrier(&self, deadline: Instant) -> Result<u64, ReadError> {
        let ReadIndex { index, applied } = self.read_index(deadline).await?;
        if applied < index {
            self.wait_applied(index, deadline).await?;
        }
        Ok(index)
    }

    /// Returns the index that a linearizable read that begins now must reflect, on any replica. A
    /// leader that has applied an entry of its own term asks its peers to confirm its leadership. If
    /// they do not, it waits for openraft's barrier and asks again.
    ///
    /// # Errors
    ///
    /// See [`ReadError`].
    pub async fn read_index(&self, deadline: Instant) -> Result<ReadIndex, ReadError> {
        self.count_read();
        loop {
            if let Some(claim) = self.claim()
                && let Some(confirmed) = self.confirmed_index(claim, deadline).await?
            {
                return Ok(confirmed);
            }
            // Boxed, because every read would be larger by this future.
            Box::pin(self.pass_raft_barrier(deadline)).await?;
        }
    }

    async fn pass_raft_barrier(&self, deadline: Instant) -> Result<(), ReadError> {
        let remaining = deadline.since(self.env.clock.now());
        let elected = self.quiesce_state.wait_for_first_quorum();
        tokio::time::timeout(remaining, elected).await.map_err(|_elapsed| ReadError::TimedOut)?;
        self.barrier.wait(&self.env, deadline).await
    }

    /// Counts a linearizable read for the load of this leader.
    pub(crate) fn count_read(&self) {
        self.reads.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns this node.
    pub(crate) const fn node(&self) -> tetrarch_model::NodeId {
        self.node
    }

    /// Returns the index that a read must reflect if the peers confirm the leadership.
    async fn confirmed_index(
        &self,
        claim: LeadershipClaim,
        deadline: Instant,
    ) -> Result<Option<ReadIndex>, ReadError> {
        // The index is read before the peers are asked.
        let leader = claim.leader;
        let Some(noticed) = self.noticed_index(leader) else { return Ok(None) };
        let index = self.unconfirmed_index()?;
        let trusts_lease = planted::active(Bug::LeaseReadUngated) && self.had_quorum();
        if trusts_lease || planted::active(Bug::ReadIndexWithoutQuorum) {
            return Ok(Some(index));
        }
        let remaining = deadline.since(self.env.clock.now());
        let check = tokio::time::timeout(remaining, self.leadership_checker.check(claim)).await;
        let check = check.map_err(|_elapsed| ReadError::TimedOut)??;
        let leads = check == LeadershipCheck::Confirmed || planted::active(Bug::NoStepDown);
        if !leads || noticed <= index.index {
            return Ok(leads.then_some(index));
        }
        self.follower_commit_reads.inc();
        // Boxed, because every read would be larger by this future.
        let settled = Box::pin(self.settle_notices(leader, noticed));
        let remaining = deadline.since(self.env.clock.now());
        tokio::time::timeout(remaining, settled).await.map_err(|_elapsed| ReadError::TimedOut)?
    }

    /// Returns the highest index that a follower may have committed by itself; `None` if the term is over. Call it
    /// before [`Self::unconfirmed_index`], since notices up to that index are forgotten.
    pub(crate) fn noticed_index(&self, leader: LeaderId) -> Option<u64> {
        self.flush_notices.pending().borrow().bound(leader)
    }

    /// Waits until the flush notices up to an index are committed or withdrawn, and returns the read index that
    /// covers them; `None` if the term ends first.
    async fn settle_notices(
        &self,
        leader: LeaderId,
        noticed: u64,
    ) -> Result<Option<ReadIndex>, ReadError> {
        let mut pending = self.flush_notices.pending().subscribe();
        let mut applied = self.state.applied_watch(self.id.0);
        let mut role = self.raft.server_metrics();
        while self.leader_term() == Some(leader.term)
            && let Some(bound) = self.noticed_index(leader)
        {
            let committed = self.unconfirmed_index()?;
            if noticed.min(bound) <= committed.index {
                return Ok(Some(ReadIndex { index: committed.index.min(noticed), ..committed }));
            }
            let is_open = tokio::select! {
                biased;
                changed = applied.changed() => changed.is_ok(),
                changed = pending.changed() => changed.is_ok(),
                changed = role.changed() => changed.is_ok(),
            };
            if !is_open {
                return Err(ReadError::NotHere);
            }
        }
        Ok(None)
    }

    /// Returns whether a quorum has answered this leader at any time. Used by a planted bug.
    fn had_quorum(&self) -> bool {
        self.raft.as_leader().is_ok_and(|leader| leader.last_quorum_acked().is_some())
    }

    /// Returns the index that a read must reflect if this replica leads: every write that it has
    /// acknowledged is applied, and a follower can have shown only entries whose commit index it has
    /// sent, or those up to [`Self::noticed_index`].
    pub(crate) fn unconfirmed_index(&self) -> Result<ReadIndex, ReadError> {
        let applied = self.state.applied_index(self.id.0);
        let ignores_sent = planted::active(Bug::BarrierIgnoresTold);
        let sent_commit = if ignores_sent { 0 } else { self.sent_commit.index() };
        // The applied state of a replica that is being removed may be deleted already.
        if self.is_closing() {
            return Err(ReadError::NotHere);
        }
        Ok(ReadIndex { index: applied.max(sent_commit), applied })
    }

    /// Asks the peers to confirm the leadership for a commit report.
    pub(crate) async fn check_for_report(
        &self,
        claim: LeadershipClaim,
    ) -> Result<LeadershipCheck, ReadError> {
        self.leadership_checker.check(LeadershipClaim { is_for_read: false, ..claim }).await
    }

    /// Waits until this replica has applied an index that is committed.
    pub(super) async fn wait_applied(
        &self,
        index: u64,
        deadline: Instant,
    ) -> Result<(), ReadError> {
        let remaining = deadline.since(self.env.clock.now());
        let mut applied = self.state.applied_watch(self.id.0);
        let reached = applied.wait_for(|applied| *applied >= index);
        match tokio::time::timeout(remaining, reached).await {
            Ok(Ok(_)) => Ok(()),
            // The replica was removed meanwhile.
            Ok(Err(_closed)) => Err(ReadError::NotHere),
            Err(_elapsed) => Err(ReadError::TimedOut),
        }
    }

    /// Returns a claim to leadership if this replica believes that it leads and has applied an
    /// entry of its own term.
    pub(crate) fn claim(&self) -> Option<LeadershipClaim> {
        let (leader, membership) = {
            let metrics = self.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            if metrics.state != ServerState::Leader {
                return None;
            }
            (metrics.vote.leader_id, Arc::clone(&metrics.membership_config))
        };
        let applied = self.raft.data_metrics().borrow_watched().last_applied;
        let own = applied.is_some_and(|id| id.leader_id == leader);
        let claim = LeadershipClaim { group: self.id, leader, membership, is_for_read: true };
        (own && self.vote_tracker.is_for(leader)).then_some(claim)
    }
}
