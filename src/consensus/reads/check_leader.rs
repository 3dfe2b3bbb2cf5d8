//! Confirms leadership with a quorum: one small request per pair of nodes, for all groups at once.
//!
//! Why it exists: openraft confirms a leader with an empty append per group and follower, which
//! passes through that group's task at both ends and waits for the follower's disk. A read needs
//! less: the confirmation of a quorum that none of its members has voted for another leader. A node
//! can confirm that for all its groups from memory, in one reply.
//!
//! The argument (Raft thesis §6.4): every voter that answers "my newest vote is for you" has, when
//! it answers, not voted for a later leader. A later leader elected before the request was sent
//! would have had the votes of a quorum by then, and two quorums share a voter. So the requesting
//! leader still led when it sent the request, and everything acknowledged before is among the
//! entries that it has applied: a leader sends a reply only after the command is applied, and its
//! first entry, which it must have applied before it sends the request, follows everything that
//! earlier leaders acknowledged. The argument uses no clock.
//!
//! Promises: `Confirmed` is returned only with such a quorum, in both halves of a joint membership.
//! An unconfirmed claim proves nothing either way. Relies on: `vote_tracker` records a vote before
//! any node receives an answer to it (`raft::log_store`), and the membership that openraft reports
//! is at most one change behind.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};

use crate::error::ReadError;
use crate::limits::{
    BARRIER_QUEUE_MAX, CHECK_LEADER_LINGER_MAX, CHECK_LEADER_ROUNDS_MAX, CHECK_LEADER_WAIT_MAX,
};
use crate::membership::rollback_detector::RollbackDetector;
use crate::metrics::ConsensusMetrics;
use crate::raft::types::{LeaderId, StoredMembership};
use crate::rpc_channels::{CHECK_LEADER, Flushed};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::Transport;
use tetrarch_runtime::Tasks;
use tetrarch_runtime::planted::{self, Bug};

/// A replica's claim that it leads its group.
#[derive(Clone, Debug)]
pub(crate) struct LeadershipClaim {
    pub(crate) group: GroupId,
    pub(crate) leader: LeaderId,
    pub(crate) membership: Arc<StoredMembership>,
    /// Whether a read waits for the check, and not a commit report.
    pub(crate) is_for_read: bool,
}

impl LeadershipClaim {
    fn needs_peers(&self) -> bool {
        self.membership.membership().get_joint_config().iter().any(|voters| voters.len() > 1)
    }
}

/// The result of a leadership check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeadershipCheck {
    /// The replica led when the check began.
    Confirmed,
    /// It is not known whether the replica led.
    Unconfirmed,
}

/// Checks the leadership claims of this node.
#[derive(Debug)]
pub struct LeadershipChecker {
    queue: mpsc::Sender<(LeadershipClaim, oneshot::Sender<LeadershipCheck>)>,
}

impl LeadershipChecker {
    /// Starts the task that sends the requests of a node.
    pub fn start(
        node: NodeId,
        transport: Arc<dyn Transport>,
        rollback_detector: Arc<RollbackDetector>,
        tasks: &Tasks,
        metrics: ConsensusMetrics,
    ) -> Self {
        let (queue, waiting) = mpsc::channel(BARRIER_QUEUE_MAX);
        let task = CheckTask {
            node,
            transport,
            rollback_detector,
            metrics,
            next: 0,
            rounds: BTreeMap::new(),
            calls: FuturesUnordered::new(),
            in_flight: BTreeMap::new(),
        };
        tasks.spawn("check leader", task.run(waiting));
        Self { queue }
    }

    /// Checks one claim. The result proves nothing for a read that begins after the call.
    ///
    /// # Errors
    ///
    /// When too many claims wait, or the node stops.
    pub(crate) async fn check(&self, claim: LeadershipClaim) -> Result<LeadershipCheck, ReadError> {
        let stopped = || ReadError::Stopped { reason: "the node stops".to_owned() };
        let (answer, answered) = oneshot::channel();
        self.queue.try_send((claim, answer)).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ReadError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => stopped(),
        })?;
        answered.await.map_err(|_dropped| stopped())
    }
}

/// One claim and the answers to it.
#[derive(Debug)]
struct PendingCheck {
    claim: LeadershipClaim,
    granted: BTreeSet<u64>,
    denied: BTreeSet<u64>,
    waiting: Vec<oneshot::Sender<LeadershipCheck>>,
}

impl PendingCheck {
    fn new(claim: LeadershipClaim) -> Self {
        let (granted, denied) = (BTreeSet::new(), BTreeSet::new());
        Self { claim, granted, denied, waiting: Vec::new() }
    }

    /// Adds another waiter with the same claim. A claim that waited for long may carry a membership
    /// that is several changes old, whose quorum proves nothing for a later claim; the newest
    /// membership is valid for all of them.
    fn join(&mut self, claim: LeadershipClaim, answer: oneshot::Sender<LeadershipCheck>) {
        if claim.membership.log_id() > self.claim.membership.log_id() {
            self.claim = claim;
        }
        self.waiting.push(answer);
    }

    /// Returns the result so far; `None` while it is open.
    fn outcome(&self) -> Option<LeadershipCheck> {
        let configs = self.claim.membership.membership().get_joint_config();
        let majority = |of: &BTreeSet<u64>| of.len() / 2 + 1;
        let holds = |of: &BTreeSet<u64>| of.intersection(&self.granted).count() >= majority(of);
        let open = |of: &BTreeSet<u64>| of.difference(&self.denied).count() >= majority(of);
        match (configs.iter().all(holds), configs.iter().all(open)) {
            (true, _) if !configs.is_empty() => Some(LeadershipCheck::Confirmed),
            (false, true) => None,
            _ => Some(LeadershipCheck::Unconfirmed),
        }
    }

    /// Sends the result to all waiters, once there is one.
    fn resolve(&mut self) -> bool {
        let Some(result) = self.outcome() else { return false };
        for waiting in self.waiting.drain(..) {
            // The reader may have given up at its deadline.
            waiting.send(result).ok();
        }
        true
    }
}

type ClaimKey = (GroupId, LeaderId);

/// The reply of one node in a round.
struct CheckReply {
    round: u64,
    peer: NodeId,
    keys: Vec<ClaimKey>,
    /// Whether the node confirms each key; `None` if it has not answered.
    votes: Option<Vec<bool>>,
}

struct CheckTask {
    node: NodeId,
    transport: Arc<dyn Transport>,
    rollback_detector: Arc<RollbackDetector>,
    metrics: ConsensusMetrics,
    next: u64,
    rounds: BTreeMap<u64, BTreeMap<ClaimKey, PendingCheck>>,
    calls: FuturesUnordered<BoxFuture<'static, CheckReply>>,
    /// Calls in flight to each node, also those of rounds that other nodes have completed.
    in_flight: BTreeMap<NodeId, usize>,
}

impl CheckTask {
    async fn run(
        mut self,
        mut waiting: mpsc::Receiver<(LeadershipClaim, oneshot::Sender<LeadershipCheck>)>,
    ) {
        let mut first = None;
        let mut linger = Box::pin(tokio::time::sleep(Duration::ZERO));
        loop {
            let full = self.rounds.len() >= CHECK_LEADER_ROUNDS_MAX;
            tokio::select! {
                biased;
                Some(answered) = self.calls.next(), if !self.calls.is_empty() => {
                    self.handle_reply(answered);
                }
                () = linger.as_mut(), if first.is_some() && !full => {
                    self.start_round(first.take(), &mut waiting);
                    linger.as_mut().reset(tokio::time::Instant::now() + CHECK_LEADER_LINGER_MAX);
                }
                claim = waiting.recv(), if first.is_none() => {
                    let Some(claim) = claim else { return };
                    if self.rounds.is_empty() && claim.0.needs_peers() {
                        // The reads whose tasks are ready join this round, and need no second one.
                        tokio::task::yield_now().await;
                    }
                    first = Some(claim);
                }
            }
            if first.is_some() && self.rounds.is_empty() {
                self.start_round(first.take(), &mut waiting);
                linger.as_mut().reset(tokio::time::Instant::now() + CHECK_LEADER_LINGER_MAX);
            }
        }
    }

    /// Starts one round for all claims that wait now: they were made before the round begins, so it
    /// covers each of them.
    fn start_round(
        &mut self,
        first: Option<(LeadershipClaim, oneshot::Sender<LeadershipCheck>)>,
        waiting: &mut mpsc::Receiver<(LeadershipClaim, oneshot::Sender<LeadershipCheck>)>,
    ) {
        let mut round: BTreeMap<ClaimKey, PendingCheck> = BTreeMap::new();
        let mut reads = 0;
        let others = std::iter::from_fn(|| waiting.try_recv().ok());
        for (claim, answer) in first.into_iter().chain(others) {
            reads += u64::from(claim.is_for_read);
            let key = (claim.group, claim.leader);
            let check = round.entry(key).or_insert_with(|| PendingCheck::new(claim.clone()));
            check.join(claim, answer);
        }
        self.metrics.barrier_rounds.inc_by(reads.min(1));
        self.metrics.barrier_reads.inc_by(reads);
        let mut requests: BTreeMap<NodeId, Vec<ClaimKey>> = BTreeMap::new();
        for (key, check) in &mut round {
            // A replica makes a claim only if its own newest vote is for itself.
            check.granted.insert(self.node.0);
            for voter in check.claim.membership.membership().voter_ids() {
                if voter != self.node.0 {
                    requests.entry(NodeId(voter)).or_default().push(*key);
                }
            }
        }
        self.next += 1;
        for (peer, keys) in requests {
            let in_flight = self.in_flight.entry(peer).or_default();
            // Without this limit, requests to a silent node would accumulate while the other nodes
            // complete round after round.
            if *in_flight >= CHECK_LEADER_ROUNDS_MAX {
                for key in keys {
                    if let Some(check) = round.get_mut(&key) {
                        check.denied.insert(peer.0);
                    }
                }
                continue;
            }
            *in_flight += 1;
            let call = self.call(self.next, peer, keys);
            self.calls.push(call);
        }
        round.retain(|_, check| !check.resolve());
        if !round.is_empty() {
            self.rounds.insert(self.next, round);
        }
    }

    fn call(
        &self,
        round: u64,
        peer: NodeId,
        keys: Vec<ClaimKey>,
    ) -> BoxFuture<'static, CheckReply> {
        let transport = Arc::clone(&self.transport);
        let rollback_detector = Arc::clone(&self.rollback_detector);
        Box::pin(async move {
            let timeout = CHECK_LEADER_WAIT_MAX + transport.round_trip(peer).unwrap_or_default();
            let timeout = if planted::active(Bug::NoStepDown) { timeout / 10 } else { timeout };
            let call = CHECK_LEADER.call(&*transport, peer, &keys, timeout);
            let votes = call.await.ok().and_then(|Flushed { lsn, reply: votes }| {
                rollback_detector.record_flushed(peer, lsn);
                (votes.len() == keys.len()).then_some(votes)
            });
            CheckReply { round, peer, keys, votes }
        })
    }

    fn handle_reply(&mut self, reply: CheckReply) {
        let CheckReply { round: id, peer, keys, votes } = reply;
        if let Some(in_flight) = self.in_flight.get_mut(&peer) {
            *in_flight = in_flight.saturating_sub(1);
        }
        let Some(round) = self.rounds.get_mut(&id) else { return };
        let silent = std::iter::repeat_n(false, keys.len()).collect();
        for (key, granted) in keys.into_iter().zip(votes.unwrap_or(silent)) {
            let Some(check) = round.get_mut(&key) else { continue };
            if granted { &mut check.granted } else { &mut check.denied }.insert(peer.0);
            if check.resolve() {
                round.remove(&key);
            }
        }
        if round.is_empty() {
            self.rounds.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests;
