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

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use openraft::errors::ClientWriteError;
use openraft::raft::WriteOption;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Sleep, sleep};

use super::batch_limit::{is_urgent, take_batch};
use super::batch_pace::BatchPace;
use super::followers::Followers;
use super::renewal_pace::{self, RenewalPace};
use super::stopped::log_stopped;
use super::types::{CommandBytes, Raft};
use crate::error::ProposeError;
use crate::limits;
use crate::limits::{
    PROPOSAL_QUEUE_BATCH_ENTRIES_MAX, PROPOSAL_QUEUE_BATCHES_MAX, PROPOSAL_QUEUE_FULL_BYTES,
    PROPOSAL_QUEUE_LINGER_MAX, PROPOSAL_QUEUE_QUEUE_MAX,
};
use crate::maintenance::lease_deadlines::SharedLeaseDeadlines;
use crate::membership::leader_balancer::known::KnownLeader;
use crate::metrics::ConsensusMetrics;
use crate::quiesce::replica_state::QuiesceState;
use tetrarch_model::reshard::Reshard;
use tetrarch_model::{Command, NodeId};
use tetrarch_placement::Feature;
use tetrarch_runtime::Env;
use tetrarch_runtime::clock::Instant;
use tetrarch_runtime::planted::{self, Bug};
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

/// Checks that the storage of this node can take a command, and until an upgrade is finalized that of an older release.
pub(super) fn admit(
    log: &Log,
    state: &State,
    followers: DiskPressure,
    command: &Bytes,
    format: u64,
) -> Result<(), ProposeError> {
    let (bytes, mut max) = (command.len(), command_bytes_max(log));
    let released_max = log.released_entry_bytes_max() - limits::ENTRY_HEAD_BYTES_MAX;
    if bytes > released_max && format < Feature::LargeEntries.min_format() {
        max = max.min(released_max);
    }
    if bytes > max {
        return Err(ProposeError::TooLarge { bytes, max });
    }
    let purpose = || match Command::decode(command) {
        Ok(Command::Reshard(Reshard::Import(_))) => Purpose::Copy,
        Ok(command) if command.frees_space() || command.keeps_leases() => Purpose::Reserved,
        _ => Purpose::Write,
    };
    state.admit(log, followers, bytes, purpose).map_err(|refusal| match refusal {
        Refusal::DiskFull => ProposeError::DiskFull,
        Refusal::Overloaded => ProposeError::Overloaded,
    })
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
        let (pace, deadlines) = (Arc::clone(&batcher.pace), Arc::clone(&batcher.deadlines));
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
        let abandoned = |why| Err(abandoned_error(&pending.stage, why));
        let result = tokio::select! {
            biased;
            result = &mut pending.answered => result.unwrap_or_else(|_| abandoned("the group stopped")),
            () = deadline => abandoned("the deadline passed"),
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

fn abandoned_error(stage: &AtomicU8, why: &str) -> ProposeError {
    let withdrawn = stage.compare_exchange(WAITING, WITHDRAWN, Ordering::AcqRel, Ordering::Acquire);
    match withdrawn {
        Ok(_) => ProposeError::TimedOut,
        Err(_) => ProposeError::Unknown { reason: why.to_owned() },
    }
}

struct ProposalBatcher {
    raft: Raft,
    quiesce_state: Arc<QuiesceState>,
    leader: KnownLeader,
    followers: Followers,
    env: Env,
    metrics: ConsensusMetrics,
    pace: Arc<BatchPace>,
    deadlines: SharedLeaseDeadlines,
}

impl ProposalBatcher {
    async fn run(
        self,
        mut waiting: mpsc::Receiver<QueuedProposal>,
        mut is_paused: watch::Receiver<bool>,
    ) {
        let slots = Arc::new(Semaphore::new(PROPOSAL_QUEUE_BATCHES_MAX));
        let distant_slots = Arc::new(Semaphore::new(limits::PROPOSAL_QUEUE_DISTANT_BATCHES_MAX));
        let free_slots = || slots.available_permits() + distant_slots.available_permits();
        let (all_slots, mut renewals) = (free_slots(), RenewalPace::default());
        let mut submitted_at = Instant::default();
        let mut batch = Vec::with_capacity(PROPOSAL_QUEUE_BATCH_ENTRIES_MAX);
        loop {
            if is_paused.wait_for(|paused| !paused).await.is_err() {
                return;
            }
            if batch.is_empty()
                && waiting.recv_many(&mut batch, PROPOSAL_QUEUE_BATCH_ENTRIES_MAX).await == 0
            {
                return;
            }
            let is_short_of_cpu = self.env.is_short_of_cpu();
            if is_short_of_cpu {
                let is_busy = free_slots() < all_slots;
                renewals.gather(&mut waiting, &mut batch, is_busy, |it| self.wait_max(it)).await;
            }
            let distance = self.followers.distance().filter(|_| !is_full(&batch));
            let permit = match distance {
                Some(_) => Arc::clone(&distant_slots).acquire_owned().await.ok(),
                None => acquire_batch_slot(&slots, is_full(&batch)).await,
            };
            let Some(permit) = permit else { return };
            let now = self.env.clock.now();
            let mut pause = if is_short_of_cpu { self.pace.pause(now) } else { Duration::ZERO };
            if let Some(distance) = distance {
                let gap = (distance / limits::PROPOSAL_QUEUE_BATCHES_PER_ROUND_TRIP)
                    .clamp(limits::PROPOSAL_QUEUE_DISTANT_GAP_MIN, PROPOSAL_QUEUE_LINGER_MAX);
                pause = gap.max(pause).saturating_sub(now.since(submitted_at));
            }
            take_waiting(&mut waiting, &mut batch);
            if !pause.is_zero() && !is_full(&batch) {
                self.pace.sleep(pause).await;
                take_waiting(&mut waiting, &mut batch);
            }
            // A pause that began while the queue was empty also applies to proposals that have just
            // arrived.
            if is_paused.wait_for(|paused| !paused).await.is_err() {
                return;
            }
            // While the disk hangs, openraft may not even reject proposals that arrive after a
            // leadership transfer.
            if let Some(leader) = self.leader.successor() {
                for QueuedProposal { reply_to, .. } in batch.drain(..) {
                    let leader = Some(leader);
                    // The proposer may have given up at its deadline.
                    drop(reply_to.send.send(Err(ProposeError::NotLeader { leader })));
                }
                continue;
            }
            // A quiesced leader first confirms that it still leads; openraft would reject the
            // batch.
            self.quiesce_state.ensure_awake().await;
            self.submit(&mut batch, permit).await;
            submitted_at = self.env.clock.now();
        }
    }

    /// Returns how long a proposal may wait for others, if it is a renewal.
    fn wait_max(&self, proposal: &QueuedProposal) -> Option<Duration> {
        let id = Command::renewed_lease(&proposal.command.0)?;
        renewal_pace::wait_max(&self.deadlines, id, proposal.deadline.since(self.env.clock.now()))
    }

    async fn submit(&self, batch: &mut Vec<QueuedProposal>, permit: OwnedSemaphorePermit) {
        let mut commands = Vec::with_capacity(batch.len());
        let mut answers = Vec::with_capacity(batch.len());
        let now = self.env.clock.now();
        for QueuedProposal { command, deadline, stage, reply_to } in
            take_batch(batch, |it| &it.command.0)
        {
            // After a freeze of the process, the proposer may not have seen its deadline yet.
            if now >= deadline {
                drop(reply_to.send.send(Err(ProposeError::TimedOut)));
                continue;
            }
            let submitted =
                stage.compare_exchange(WAITING, SUBMITTED, Ordering::AcqRel, Ordering::Acquire);
            if submitted.is_ok() {
                commands.push(command);
                answers.push(reply_to);
            }
        }
        if commands.is_empty() {
            return;
        }
        #[allow(clippy::cast_precision_loss, reason = "a batch has at most a few hundred entries")]
        self.metrics.batch_entries.observe(commands.len() as f64);
        let results = match self.raft.client_write_many(commands, WriteOption::default()).await {
            Ok(results) => results,
            Err(fatal) => {
                log_stopped(self.quiesce_state.group(), &fatal);
                for reply_to in answers {
                    let reason = fatal.to_string();
                    drop(reply_to.send.send(Err(ProposeError::Unknown { reason })));
                }
                return;
            }
        };
        let (began, env) = (self.env.clock.now(), self.env.clone());
        let pace = Arc::clone(&self.pace);
        let entries = answers.len();
        self.env.tasks.spawn("proposal replies", async move {
            // A batch that another leader must take is rejected at once, which says nothing about
            // the time that a batch takes.
            if send_replies(results, answers).await {
                let now = env.clock.now();
                pace.record_batch(now, entries, now.since(began));
            }
            drop(permit);
        });
    }
}

/// Adds the waiting proposals to a batch, as far as it has space.
fn take_waiting(waiting: &mut mpsc::Receiver<QueuedProposal>, batch: &mut Vec<QueuedProposal>) {
    let free_space = PROPOSAL_QUEUE_BATCH_ENTRIES_MAX - batch.len();
    batch.extend(std::iter::from_fn(|| waiting.try_recv().ok()).take(free_space));
}

/// Returns whether a batch gains nothing by waiting for more proposals.
fn is_full(batch: &[QueuedProposal]) -> bool {
    let bytes: usize = batch.iter().map(|proposal| proposal.command.0.len()).sum();
    batch.len() >= PROPOSAL_QUEUE_BATCH_ENTRIES_MAX || bytes >= PROPOSAL_QUEUE_FULL_BYTES
}

/// Waits for a permit to submit a batch. It waits until no other batch is in flight;
/// if the batches before take long, or this batch is full, one of several permits is enough.
async fn acquire_batch_slot(slots: &Arc<Semaphore>, is_full: bool) -> Option<OwnedSemaphorePermit> {
    if !is_full {
        let count = u32::try_from(PROPOSAL_QUEUE_BATCHES_MAX).expect("a few batches at a time");
        let alone = Arc::clone(slots).acquire_many_owned(count);
        if let Ok(all) = tokio::time::timeout(PROPOSAL_QUEUE_LINGER_MAX, alone).await {
            return all.ok()?.split(1);
        }
    }
    Arc::clone(slots).acquire_owned().await.ok()
}

type WriteResults = futures_util::stream::BoxStream<
    'static,
    Result<openraft::raft::WriteResult<super::types::TypeConfig>, super::types::Fatal>,
>;

/// Sends each proposer its result; returns whether any proposal was applied.
async fn send_replies(results: WriteResults, mut answers: Vec<ProposalReply>) -> bool {
    let mut is_applied = false;
    // A group that stops ends the stream before all replies, and the stream must not be polled after
    // its end.
    let mut results = results.fuse();
    if planted::active(Bug::SwappedAnswers) {
        answers.reverse();
    }
    for reply_to in answers {
        let result = match results.next().await {
            Some(Ok(Ok(written))) => Ok(Proposed {
                reply: written.response.0,
                index: written.log_id.index,
                term: written.log_id.leader_id.term,
            }),
            Some(Ok(Err(ClientWriteError::ForwardToLeader(to)))) => {
                Err(ProposeError::NotLeader { leader: to.leader_id.map(NodeId) })
            }
            // The entry was appended here, then another leader took over: it may still have been
            // committed.
            Some(Ok(Err(error))) => Err(ProposeError::Unknown { reason: error.to_string() }),
            Some(Err(fatal)) => Err(ProposeError::Unknown { reason: fatal.to_string() }),
            None => Err(ProposeError::Unknown { reason: "the group stopped".to_owned() }),
        };
        is_applied |= result.is_ok();
        // The proposer may have given up at its deadline.
        drop(reply_to.send.send(result));
    }
    is_applied
}

#[cfg(test)]
mod tests;
