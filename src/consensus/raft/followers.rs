//! What a leader knows about the followers of a group besides their match indexes: how far away they are,
//! whether they keep up, and whether a commit needs them.
//!
//! Why it exists: a number of entries does not tell whether a follower keeps up. A distant follower of a
//! busy group always lacks the entries of one round trip, and a few long entries take a slow link seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::limits::ALLOW_REVERT_MAX;
use super::offers::Offers;
use super::types::{LeaderId, Raft, StoredMembership, TypeConfig};
use crate::limits::{CATCH_UP_CHECKPOINTS_MAX, FOLLOWER_DELAY_MAX};
use tetrarch_model::NodeId;
use tetrarch_peer::Transport;

type ServerMetrics = WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>;

/// The followers of one group. Clones share the state.
#[derive(Clone)]
pub struct Followers(Arc<Shared>);

struct Shared {
    node: NodeId,
    transport: Arc<dyn Transport>,
    /// The members of the group, and the bytes appended to its log, once the replica runs.
    replica: OnceLock<(ServerMetrics, Arc<AtomicU64>)>,
    /// Weak, because its tasks have clones of this.
    raft: OnceLock<Weak<Raft>>,
    progress: Mutex<BTreeMap<NodeId, Arc<Progress>>>,
}

/// The progress of one follower.
#[derive(Debug, Default)]
pub(super) struct Progress {
    state: Mutex<ProgressState>,
    pub(super) offers: Offers,
}

#[derive(Debug, Default)]
struct ProgressState {
    /// The follower has all entries that were committed at this time.
    current_at: Option<Instant>,
    /// The checkpoints that it has installed since.
    checkpoints: u32,
    /// When the oldest append without an answer was sent, unless the follower is catching up.
    waits_since: Option<Instant>,
    /// The bytes of the appends that it has answered since they were last asked for.
    answered_bytes: u64,
}

impl Progress {
    /// Records that the follower has all entries that were committed at this time.
    pub(super) fn record_current(&self, at: Instant) {
        let mut state = self.state.lock();
        (state.current_at, state.checkpoints) = (Some(at), 0);
    }

    /// Records the oldest append that waits for its answer, and the bytes of one that has got it.
    pub(super) fn record_appends(&self, waits_since: Option<Instant>, answered_bytes: usize) {
        let mut state = self.state.lock();
        state.waits_since = waits_since;
        state.answered_bytes += answered_bytes as u64;
    }

    pub(super) fn record_checkpoint(&self) {
        self.state.lock().checkpoints += 1;
    }
}

impl fmt::Debug for Followers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Followers").field("progress", &self.0.progress).finish_non_exhaustive()
    }
}

impl Followers {
    pub(super) fn new(node: NodeId, transport: Arc<dyn Transport>) -> Self {
        Self(Arc::new(Shared {
            node,
            transport,
            replica: OnceLock::new(),
            raft: OnceLock::new(),
            progress: Mutex::default(),
        }))
    }

    /// Sets the replica; `appended` counts the bytes of the commands in its log. The caller keeps the returned handle for
    /// as long as the replica runs.
    pub(super) fn attach(&self, raft: Raft, appended: Arc<AtomicU64>) -> Arc<Raft> {
        let raft = Arc::new(raft);
        self.0.replica.get_or_init(|| (raft.server_metrics(), appended));
        self.0.raft.get_or_init(|| Arc::downgrade(&raft));
        raft
    }

    /// Sets whether the next conflict may show that a follower has lost entries that it had acknowledged; returns whether
    /// the leader has taken note.
    pub(super) async fn allow_revert(&self, follower: NodeId, is_allowed: bool) -> bool {
        let Some(raft) = self.0.raft.get().and_then(Weak::upgrade) else { return false };
        let trigger = raft.trigger();
        let noted = timeout(ALLOW_REVERT_MAX, trigger.allow_next_revert(&follower.0, is_allowed));
        matches!(noted.await, Ok(Ok(Ok(()))))
    }

    pub(super) fn progress(&self, follower: NodeId) -> Arc<Progress> {
        Arc::clone(self.0.progress.lock().entry(follower).or_default())
    }

    /// Returns for each follower the age of its oldest append, and the bytes that it has answered since the last call.
    pub(crate) fn take_replication(&self) -> Vec<(NodeId, Duration, u64)> {
        let take = |(node, progress): (&NodeId, &Arc<Progress>)| {
            let mut state = progress.state.lock();
            let waited = state.waits_since.map_or(Duration::ZERO, |since| since.elapsed());
            (*node, waited, std::mem::take(&mut state.answered_bytes))
        };
        self.0.progress.lock().iter().map(take).collect()
    }

    /// Returns the bytes of the commands that were appended to the log since the replica started.
    pub(super) fn appended_bytes(&self) -> u64 {
        self.0.replica.get().map_or(0, |(_, appended)| appended.load(Ordering::Relaxed))
    }

    /// Returns the voters; during a joint change there are two sets.
    fn voter_sets(&self) -> Vec<BTreeSet<u64>> {
        let Some((metrics, _)) = self.0.replica.get() else { return Vec::new() };
        metrics.borrow_watched().membership_config.membership().get_joint_config().clone()
    }

    /// Returns the members, if this replica leads in that term. A change may be in the log already.
    pub(crate) fn membership_led_by(&self, leader: LeaderId) -> Option<Arc<StoredMembership>> {
        let metrics = self.0.replica.get()?.0.borrow_watched();
        let leads = metrics.state == ServerState::Leader && metrics.vote.leader_id == leader;
        leads.then(|| Arc::clone(&metrics.membership_config))
    }

    /// Returns the round trip to the nearest quorum that seems to work, if that needs a distant voter.
    pub(crate) fn distance(&self) -> Option<Duration> {
        let members = Arc::clone(&self.0.replica.get()?.0.borrow_watched().membership_config);
        let voters = members.membership().get_joint_config().first()?;
        let others = voters.iter().copied().map(NodeId).filter(|voter| *voter != self.0.node);
        let working = others.filter(|voter| !self.is_suspected(*voter));
        let mut distances: Vec<_> = working.map(|voter| self.0.transport.distance(voter)).collect();
        distances.sort_unstable();
        *distances.get((voters.len() / 2).checked_sub(1)?)?
    }

    pub(super) fn is_voter(&self, follower: NodeId) -> bool {
        self.voter_sets().iter().any(|voters| voters.contains(&follower.0))
    }

    /// Returns whether this node has no connection to one of the other voters.
    pub(super) fn has_unconnected_voter(&self) -> bool {
        let mut voters = self.voter_sets().into_iter().flatten().map(NodeId);
        voters.any(|voter| voter != self.0.node && !self.0.transport.is_connected(voter))
    }

    /// Waits until a follower votes.
    pub(super) async fn promoted(&self, follower: NodeId) {
        let mut metrics = self.0.replica.get().map(|(metrics, _)| metrics.clone());
        while !self.is_voter(follower) {
            let Some(metrics) = &mut metrics else { return std::future::pending().await };
            if metrics.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    pub(super) fn is_suspected(&self, follower: NodeId) -> bool {
        self.0.transport.suspicion(follower).is_some()
    }

    /// Returns whether the other voters that seem to work are no quorum without this follower.
    pub(super) fn is_needed(&self, follower: NodeId) -> bool {
        let helps = |voter: &&u64| **voter != follower.0 && !self.is_suspected(NodeId(**voter));
        self.voter_sets().iter().any(|voters| {
            voters.contains(&follower.0) && voters.iter().filter(helps).count() <= voters.len() / 2
        })
    }

    /// Returns `base` plus some round trips to the most distant of the voters and this follower.
    pub(super) fn time_limit(
        &self,
        follower: NodeId,
        base: Duration,
        round_trips: u32,
    ) -> Duration {
        let voters = self.voter_sets().into_iter().flatten().map(NodeId);
        let nodes: Vec<_> = voters.chain([follower]).filter(|node| *node != self.0.node).collect();
        self.0.transport.time_limit(&nodes, base, round_trips)
    }

    /// Returns whether a follower of a busy group is no further behind than its distance explains.
    pub(crate) fn keeps_up(&self, follower: NodeId) -> bool {
        let limit = self.0.transport.time_limit(&[follower], FOLLOWER_DELAY_MAX, 3);
        self.was_current(follower, limit)
    }

    /// Returns whether a follower has all entries that were committed at some moment within this time.
    pub(crate) fn was_current(&self, follower: NodeId, within: Duration) -> bool {
        self.progress(follower).state.lock().current_at.is_some_and(|at| at.elapsed() <= within)
    }

    /// Returns why a follower does not catch up, if the log is purged faster than it receives it.
    pub(crate) fn obstacle(&self, follower: NodeId) -> Option<String> {
        let checkpoints = self.progress(follower).state.lock().checkpoints;
        (checkpoints >= CATCH_UP_CHECKPOINTS_MAX).then(|| {
            format!(
                "node {follower} cannot catch up: it has received {checkpoints} checkpoints, and the group \
                 is written faster than it is copied; raise `cluster set --copy-mib-per-s`, or write \
                 less if the link to that node is full"
            )
        })
    }
}
