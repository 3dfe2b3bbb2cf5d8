//! The read barrier: linearizable reads without a log entry.
//!
//! This is openraft's way (Raft thesis §6.4, ReadIndex): the leader notes its commit index (the
//! barrier), sends a request to a quorum, and waits until the state machine has applied that index.
//! Reads take it while the peers do not confirm the leader in the quicker way of `check_leader`.
//!
//! Promises: this leader has applied an entry of its own term when a read passes the barrier.
//! `raft::group::reads` must then ask the peers once more: openraft may have counted the reply to an earlier heartbeat.
//! Costs: one quorum round trip, shared by all reads that wait together. It uses no leases:
//! they need clocks, and takeovers override them (docs/internals/decisions).

use std::sync::Arc;
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::error::ReadError;
use crate::limits::{BARRIER_QUEUE_MAX, BARRIER_ROUNDS_MAX, BARRIER_WAIT_MAX};
use crate::metrics::ConsensusMetrics;
use crate::quiesce::replica_state::QuiesceState;
use crate::raft::stopped::log_stopped;
use crate::raft::types::Raft;
use crate::sent_commit::SentCommit;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::Env;
use tetrarch_runtime::clock::Instant;

type BarrierReply = oneshot::Sender<Result<(), ReadError>>;

/// The read barrier of one group.
#[derive(Debug)]
pub struct Barrier {
    queue: mpsc::Sender<BarrierReply>,
}

impl Barrier {
    /// Starts the task of the group's barrier.
    pub fn start(
        raft: Raft,
        quiesce_state: Arc<QuiesceState>,
        env: &Env,
        sent_commit: SentCommit,
        metrics: ConsensusMetrics,
    ) -> Self {
        let (queue, waiting) = mpsc::channel(BARRIER_QUEUE_MAX);
        let rounds = BarrierRounds { raft, quiesce_state, sent_commit, env: env.clone(), metrics };
        env.tasks.spawn("barrier", rounds.run(waiting));
        Self { queue }
    }

    /// Waits until openraft takes this node for the leader, after a round of requests to a quorum,
    /// and until everything is applied that was committed when the round began.
    ///
    /// # Errors
    ///
    /// See [`ReadError`].
    pub async fn wait(&self, env: &Env, deadline: Instant) -> Result<(), ReadError> {
        let (answer, answered) = oneshot::channel();
        match self.queue.try_send(answer) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => return Err(ReadError::Overloaded),
            Err(mpsc::error::TrySendError::Closed(_)) => return Err(stopped()),
        }
        let remaining = deadline.since(env.clock.now());
        match tokio::time::timeout(remaining, answered).await {
            Ok(Ok(result)) => result,
            Ok(Err(_dropped)) => Err(stopped()),
            Err(_elapsed) => Err(ReadError::TimedOut),
        }
    }
}

fn stopped() -> ReadError {
    ReadError::Stopped { reason: "the group has stopped".to_owned() }
}

struct BarrierRounds {
    raft: Raft,
    quiesce_state: Arc<QuiesceState>,
    sent_commit: SentCommit,
    env: Env,
    metrics: ConsensusMetrics,
}

impl BarrierRounds {
    async fn run(self, mut waiting: mpsc::Receiver<BarrierReply>) {
        let rounds = Arc::new(Semaphore::new(BARRIER_ROUNDS_MAX));
        loop {
            let Some(first) = waiting.recv().await else { return };
            let Ok(permit) = Arc::clone(&rounds).acquire_owned().await else { return };
            // The other readers are taken only now, so that those that arrived while the rounds
            // were busy share this one. All of them asked before it starts, so its barrier covers
            // each.
            let mut answers = vec![first];
            while let Ok(answer) = waiting.try_recv() {
                answers.push(answer);
            }
            self.metrics.barrier_rounds.inc();
            self.metrics.barrier_reads.inc_by(answers.len() as u64);
            let (quiesce_state, raft) = (Arc::clone(&self.quiesce_state), self.raft.clone());
            let sent_commit = self.sent_commit.index();
            self.env.tasks.spawn("barrier round", async move {
                // Both send a request to the quorum and share its reply.
                let round = round(quiesce_state.group(), &raft, sent_commit);
                let (result, ()) = tokio::join!(round, quiesce_state.ensure_awake());
                for answer in answers {
                    // The reader may have given up at its deadline.
                    drop(answer.send(result.clone()));
                }
                drop(permit);
            });
        }
    }
}

/// Runs one quorum round. `sent_commit` is the highest commit index that was sent to other replicas
/// when the round began.
async fn round(group: GroupId, raft: &Raft, sent_commit: u64) -> Result<(), ReadError> {
    let confirm = raft.get_read_linearizer(ReadPolicy::ReadIndex);
    let confirmed = tokio::time::timeout(BARRIER_WAIT_MAX, confirm).await;
    let confirmed = confirmed.map_err(|_elapsed| ReadError::TimedOut)?;
    let linearizer = confirmed.map_err(|error| match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(to)) => {
            ReadError::NotLeader { leader: to.leader_id.map(NodeId) }
        }
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => ReadError::TimedOut,
        RaftError::Fatal(fatal) => {
            log_stopped(group, &fatal);
            ReadError::Stopped { reason: fatal.to_string() }
        }
    })?;
    match linearizer.try_await_ready(raft, Some(BARRIER_WAIT_MAX)).await {
        Ok(Ok(ready)) => {
            let index = ready.read_log_id().index();
            // A leader sends only commit indexes that it has recorded itself.
            assert!(
                index >= sent_commit,
                "group {group}: the read index {index} is below {sent_commit}, which followers may \
                 have shown"
            );
            Ok(())
        }
        Ok(Err(_behind)) => Err(ReadError::TimedOut),
        Err(fatal) => Err(ReadError::Stopped { reason: fatal.to_string() }),
    }
}

const _: () = assert!(BARRIER_WAIT_MAX.as_millis() > Duration::from_millis(100).as_millis());
