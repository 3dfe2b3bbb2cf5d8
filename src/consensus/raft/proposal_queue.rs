//! Batches the proposals of one group without delaying a proposal to an idle group.
//!
//! Why it exists: the cost of consensus is per message, so waiting proposals are submitted
//! together. A proposal to an idle group is submitted at once. A proposal that arrives while a
//! batch is in flight waits for that batch, together with those that arrive after it: the busier
//! the machine, the larger the batches. That wait is bounded. If the followers are distant,
//! batches follow each other at a small part of the round trip. While the node is short of CPU,
//! batches also wait for more proposals, see `batch_pace` and `renewal_pace`.
//!
//! Promises: a proposal that was rejected here, or whose deadline passed while it waited here, was
//! certainly not applied. After a proposal was submitted to openraft, only its reply tells whether
//! it was applied. The queue is bounded, and overload is rejected at once.

mod batcher;

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Sleep, sleep};

use super::batch_limit::is_urgent;
use super::batch_pace::BatchPace;
use super::followers::Followers;
use super::types::{CommandBytes, Raft};
use crate::error::ProposeError;
use crate::limits::{self, PROPOSAL_QUEUE_QUEUE_MAX};
use crate::maintenance::lease_deadlines::SharedLeaseDeadlines;
use crate::membership::leader_balancer::known::KnownLeader;
use crate::metrics::ConsensusMetrics;
use crate::quiesce::replica_state::QuiesceState;
use batcher::ProposalBatcher;
use tetrarch_model::Command;
use tetrarch_model::reshard::Reshard;
use tetrarch_runtime::Env;
use tetrarch_runtime::clock::Instant;
use tetrarch_storage::budget::{DiskPressure, Purpose, Refusal};
use tetrarch_storage::log::Log;
use tetrarch_storage::state::State;

/// A committed and applied command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposed {
    /// The reply of the state machine.
    pub reply: Bytes,
    /// The entry's index in the group's log.
    pub index: u64,
    /// The term of the leader that committed it.
    pub term: u64,
}

// The stages of a proposal. The batcher and a proposer that gives up race to leave `WAITING`, and only one succeeds.
const WAITING: u8 = 0;
const SUBMITTED: u8 = 1;
const WITHDRAWN: u8 = 2;

struct QueuedProposal {
    command: CommandBytes,
    deadline: Instant,
    stage: Arc<AtomicU8>,
    reply_to: ProposalReply,
}

/// The channel for a reply, with the permit for the command's bytes. The permit is released only
/// with the reply: the command still uses memory after its proposer has given up.
struct ProposalReply {
    send: oneshot::Sender<Result<Proposed, ProposeError>>,
    _permit: Option<OwnedSemaphorePermit>,
}

/// The proposer's end of a queued proposal.
pub(super) struct PendingProposal {
    stage: Arc<AtomicU8>,
    answered: oneshot::Receiver<Result<Proposed, ProposeError>>,
    _urgent: Option<watch::Receiver<()>>,
}

/// Returns the length of the longest command.
pub(crate) fn command_bytes_max(log: &Log) -> usize {
    limits::COMMAND_BYTES_MAX.min(log.entry_bytes_max() - limits::ENTRY_HEAD_BYTES_MAX)
}

/// Checks that the storage of this node can take a command.
pub(super) fn admit(
    log: &Log,
    state: &State,
    followers: DiskPressure,
    command: &Bytes,
) -> Result<(), ProposeError> {
    let bytes = command.len();
    let max = command_bytes_max(log);
    if bytes > max {
        return Err(ProposeError::TooLarge { bytes, max });
    }
    state.admit(log, followers, bytes, || purpose_of(command)).map_err(|refusal| match refusal {
        Refusal::DiskFull => ProposeError::DiskFull,
        Refusal::Overloaded => ProposeError::Overloaded,
    })
}

/// Returns what a command needs disk space for, which decides how full the disk may be.
fn purpose_of(command: &Bytes) -> Purpose {
    match Command::decode(command) {
        Ok(Command::Reshard(Reshard::Import(_))) => Purpose::Copy,
        Ok(command) if command.frees_space() || command.keeps_leases() => Purpose::Reserved,
        _ => Purpose::Write,
    }
}

/// The proposal queue of one group.
#[derive(Debug)]
pub struct ProposalQueue {
    queue: mpsc::Sender<QueuedProposal>,
    bytes: Arc<Semaphore>,
    /// Whether the leadership of the group is transferred.
    is_paused: watch::Sender<bool>,
    closed: AtomicBool,
    /// The deadlines of the group's leases.
    pub(super) deadlines: SharedLeaseDeadlines,
    pace: Arc<BatchPace>,
    metrics: ConsensusMetrics,
}

impl ProposalQueue {
    /// Starts the group's batcher.
    pub fn start(
        raft: Raft,
        quiesce_state: Arc<QuiesceState>,
        leader: KnownLeader,
        followers: Followers,
        env: &Env,
        metrics: ConsensusMetrics,
    ) -> Self {
        let (queue, waiting) = mpsc::channel(PROPOSAL_QUEUE_QUEUE_MAX);
        let (is_paused, paused) = watch::channel(false);
        let batcher = ProposalBatcher {
            raft,
            quiesce_state,
            leader,
            followers,
            env: env.clone(),
            metrics: metrics.clone(),
            pace: Arc::default(),
            deadlines: Arc::default(),
        };
        let pace = Arc::clone(&batcher.pace);
        let deadlines = Arc::clone(&batcher.deadlines);
        env.tasks.spawn("proposal queue", batcher.run(waiting, paused));
        Self {
            queue,
            bytes: Arc::new(Semaphore::new(limits::PROPOSAL_QUEUE_BYTES_MAX)),
            is_paused,
            closed: AtomicBool::new(false),
            deadlines,
            pace,
            metrics,
        }
    }

    /// Proposes a command and waits for its reply until the deadline.
    ///
    /// # Errors
    ///
    /// See [`ProposeError`]; only `Unknown` may have been applied.
    pub async fn propose(
        &self,
        env: &Env,
        command: impl Into<CommandBytes>,
        deadline: Instant,
    ) -> Result<Proposed, ProposeError> {
        let pending = self.enqueue(command.into(), deadline)?;
        self.result(pending, pin!(sleep(deadline.since(env.clock.now())))).await
    }

    /// Waits for the result of a proposal until a timer expires, which several may share.
    pub(super) async fn result(
        &self,
        mut pending: PendingProposal,
        deadline: Pin<&mut Sleep>,
    ) -> Result<Proposed, ProposeError> {
        let result = tokio::select! {
            biased;
            answer = &mut pending.answered => match answer {
                Ok(result) => result,
                Err(_closed) => Err(abandon(&pending.stage, "the group stopped")),
            },
            () = deadline => Err(abandon(&pending.stage, "the deadline passed")),
        };
        self.metrics.count_proposal(result.as_ref().err());
        result
    }

    /// Queues a command. After an error it is certainly not applied.
    pub(super) fn enqueue(
        &self,
        command: CommandBytes,
        deadline: Instant,
    ) -> Result<PendingProposal, ProposeError> {
        self.push(command, deadline).inspect_err(|error| self.metrics.count_proposal(Some(error)))
    }

    fn push(
        &self,
        command: CommandBytes,
        deadline: Instant,
    ) -> Result<PendingProposal, ProposeError> {
        if self.closed.load(Ordering::Acquire) {
            return Err(ProposeError::NotHere);
        }
        let size = u32::try_from(command.0.len()).unwrap_or(u32::MAX).max(1);
        let permit = self.bytes.clone().try_acquire_many_owned(size).ok();
        if permit.is_none() && !is_urgent(&command.0) {
            return Err(ProposeError::Overloaded);
        }
        let _urgent = Command::holds_locks(&command.0).then(|| self.pace.hurry());
        let (reply_to, answered) = oneshot::channel();
        let stage = Arc::new(AtomicU8::new(WAITING));
        let reply_to = ProposalReply { send: reply_to, _permit: permit };
        let waiting = QueuedProposal { command, deadline, stage: Arc::clone(&stage), reply_to };
        match self.queue.try_send(waiting) {
            Ok(()) => Ok(PendingProposal { stage, answered, _urgent }),
            Err(mpsc::error::TrySendError::Full(_)) => Err(ProposeError::Overloaded),
            Err(mpsc::error::TrySendError::Closed(_)) => {
                Err(ProposeError::Stopped { reason: "the group has stopped".to_owned() })
            }
        }
    }

    /// Holds back proposals from now on, or releases them. Used during a leadership transfer.
    pub fn pause(&self, paused: bool) {
        self.is_paused.send_replace(paused);
    }

    /// Rejects all proposals from now on: this node no longer has the group.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }

    /// Returns how many proposals wait.
    pub fn waiting(&self) -> usize {
        self.queue.max_capacity() - self.queue.capacity()
    }
}

/// Withdraws a proposal unless it was submitted. Returns the error that says whether it may still be applied.
fn abandon(stage: &AtomicU8, why: &str) -> ProposeError {
    let withdrawn = stage.compare_exchange(WAITING, WITHDRAWN, Ordering::AcqRel, Ordering::Acquire);
    match withdrawn {
        Ok(_) => ProposeError::TimedOut,
        Err(_) => ProposeError::Unknown { reason: why.to_owned() },
    }
}

#[cfg(test)]
mod tests;
