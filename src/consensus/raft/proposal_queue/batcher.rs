//! The task that takes the queued proposals of one group, and submits them to Raft in batches.
//!
//! A batch holds a *slot*, a semaphore permit, until its replies are sent, so the slots limit the batches in flight.
//! With followers nearby, a batch first waits a moment for all slots to be free, and gathers more proposals meanwhile.
//! With distant followers that would cost a round trip, so batches take slots from a second pool, and follow each other
//! after a short gap.
//!
//! Promises: a proposal that was withdrawn, or whose deadline has passed, is never submitted. Each submitted proposal
//! gets its own result, or an error that says whether it may have been applied.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use openraft::errors::ClientWriteError;
use openraft::raft::{WriteOption, WriteResult};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};

use super::{ProposalReply, Proposed, QueuedProposal, SUBMITTED, WAITING};
use crate::error::ProposeError;
use crate::limits::{
    PROPOSAL_QUEUE_BATCH_ENTRIES_MAX, PROPOSAL_QUEUE_BATCHES_MAX,
    PROPOSAL_QUEUE_BATCHES_PER_ROUND_TRIP, PROPOSAL_QUEUE_DISTANT_BATCHES_MAX,
    PROPOSAL_QUEUE_DISTANT_GAP_MIN, PROPOSAL_QUEUE_FULL_BYTES, PROPOSAL_QUEUE_LINGER_MAX,
};
use crate::maintenance::lease_deadlines::SharedLeaseDeadlines;
use crate::membership::leader_balancer::known::KnownLeader;
use crate::metrics::ConsensusMetrics;
use crate::quiesce::replica_state::QuiesceState;
use crate::raft::batch_limit::take_batch;
use crate::raft::batch_pace::BatchPace;
use crate::raft::followers::Followers;
use crate::raft::renewal_pace::{self, RenewalPace};
use crate::raft::stopped::log_stopped;
use crate::raft::types::{Fatal, Raft, TypeConfig};
use tetrarch_model::{Command, NodeId};
use tetrarch_runtime::Env;
use tetrarch_runtime::clock::Instant;
use tetrarch_runtime::planted::{self, Bug};

pub(super) struct ProposalBatcher {
    pub(super) raft: Raft,
    pub(super) quiesce_state: Arc<QuiesceState>,
    pub(super) leader: KnownLeader,
    pub(super) followers: Followers,
    pub(super) env: Env,
    pub(super) metrics: ConsensusMetrics,
    pub(super) pace: Arc<BatchPace>,
    pub(super) deadlines: SharedLeaseDeadlines,
}

impl ProposalBatcher {
    /// Submits batches until the queue is dropped.
    pub(super) async fn run(
        self,
        mut waiting: mpsc::Receiver<QueuedProposal>,
        mut is_paused: watch::Receiver<bool>,
    ) {
        let slots = BatchSlots::new();
        let mut renewals = RenewalPace::default();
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
                let is_busy = slots.is_any_taken();
                renewals
                    .gather(&mut waiting, &mut batch, is_busy, |proposal| self.wait_max(proposal))
                    .await;
            }
            let distance = self.followers.distance().filter(|_| !is_full(&batch));
            let permit = match distance {
                Some(_) => slots.acquire_distant().await,
                None => slots.acquire_near(is_full(&batch)).await,
            };
            let Some(permit) = permit else { return };
            let pause = self.pause_before_batch(is_short_of_cpu, distance, submitted_at);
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
                redirect(&mut batch, leader);
                continue;
            }
            // The leader of a quiesced group, which was idle and sent no heartbeats, first confirms that it still
            // leads. Otherwise openraft would reject the batch.
            self.quiesce_state.ensure_awake().await;
            self.submit(&mut batch, permit).await;
            submitted_at = self.env.clock.now();
        }
    }

    /// Returns how long a batch waits for more proposals. `distance` is the round trip to a distant quorum.
    fn pause_before_batch(
        &self,
        is_short_of_cpu: bool,
        distance: Option<Duration>,
        last_submitted_at: Instant,
    ) -> Duration {
        let now = self.env.clock.now();
        let for_cpu = if is_short_of_cpu { self.pace.pause(now) } else { Duration::ZERO };
        let Some(distance) = distance else { return for_cpu };
        let gap = distance / PROPOSAL_QUEUE_BATCHES_PER_ROUND_TRIP;
        let gap = gap.clamp(PROPOSAL_QUEUE_DISTANT_GAP_MIN, PROPOSAL_QUEUE_LINGER_MAX);
        gap.max(for_cpu).saturating_sub(now.since(last_submitted_at))
    }

    /// Returns how long a proposal may wait for others, if it renews a lease.
    fn wait_max(&self, proposal: &QueuedProposal) -> Option<Duration> {
        let id = Command::renewed_lease(&proposal.command.0)?;
        renewal_pace::wait_max(&self.deadlines, id, proposal.deadline.since(self.env.clock.now()))
    }

    /// Submits as many proposals as fit into a batch, and leaves the rest for the next one.
    async fn submit(&self, batch: &mut Vec<QueuedProposal>, permit: OwnedSemaphorePermit) {
        let mut commands = Vec::with_capacity(batch.len());
        let mut answers = Vec::with_capacity(batch.len());
        let now = self.env.clock.now();
        for proposal in take_batch(batch, |proposal| &proposal.command.0) {
            let QueuedProposal { command, deadline, stage, reply_to } = proposal;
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
        let began = self.env.clock.now();
        let env = self.env.clone();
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

/// Rejects all proposals of a batch, and names the node that leads instead.
fn redirect(batch: &mut Vec<QueuedProposal>, leader: NodeId) {
    for QueuedProposal { reply_to, .. } in batch.drain(..) {
        // The proposer may have given up at its deadline.
        drop(reply_to.send.send(Err(ProposeError::NotLeader { leader: Some(leader) })));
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

/// Limits the batches in flight.
struct BatchSlots {
    near: Arc<Semaphore>,
    distant: Arc<Semaphore>,
}

impl BatchSlots {
    fn new() -> Self {
        Self {
            near: Arc::new(Semaphore::new(PROPOSAL_QUEUE_BATCHES_MAX)),
            distant: Arc::new(Semaphore::new(PROPOSAL_QUEUE_DISTANT_BATCHES_MAX)),
        }
    }

    fn is_any_taken(&self) -> bool {
        let free = self.near.available_permits() + self.distant.available_permits();
        free < PROPOSAL_QUEUE_BATCHES_MAX + PROPOSAL_QUEUE_DISTANT_BATCHES_MAX
    }

    /// Waits until no other batch is in flight. If those take long, or this batch is full, one free slot is enough.
    async fn acquire_near(&self, is_full: bool) -> Option<OwnedSemaphorePermit> {
        if !is_full {
            let count = u32::try_from(PROPOSAL_QUEUE_BATCHES_MAX).expect("a few batches at a time");
            let alone = Arc::clone(&self.near).acquire_many_owned(count);
            if let Ok(all) = tokio::time::timeout(PROPOSAL_QUEUE_LINGER_MAX, alone).await {
                return all.ok()?.split(1);
            }
        }
        Arc::clone(&self.near).acquire_owned().await.ok()
    }

    async fn acquire_distant(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.distant).acquire_owned().await.ok()
    }
}

type WriteResults = BoxStream<'static, Result<WriteResult<TypeConfig>, Fatal>>;

/// Sends each proposer its result; returns whether any proposal was applied.
async fn send_replies(results: WriteResults, mut answers: Vec<ProposalReply>) -> bool {
    // A group that stops ends the stream before all replies, and the stream must not be polled after
    // its end.
    let mut results = results.fuse();
    if planted::active(Bug::SwappedAnswers) {
        answers.reverse();
    }
    let mut last_index = None;
    for reply_to in answers {
        let result = match results.next().await {
            Some(Ok(written)) => proposal_result(written),
            Some(Err(fatal)) => Err(ProposeError::Unknown { reason: fatal.to_string() }),
            None => Err(ProposeError::Unknown { reason: "the group stopped".to_owned() }),
        };
        if let Ok(Proposed { index, .. }) = result {
            // Only the order tells which proposal a result belongs to.
            assert!(
                last_index < Some(index),
                "the result of entry {index} follows that of {last_index:?}"
            );
            last_index = Some(index);
        }
        // The proposer may have given up at its deadline.
        drop(reply_to.send.send(result));
    }
    last_index.is_some()
}

fn proposal_result(written: WriteResult<TypeConfig>) -> Result<Proposed, ProposeError> {
    match written {
        Ok(written) => Ok(Proposed {
            reply: written.response.0,
            index: written.log_id.index,
            term: written.log_id.leader_id.term,
        }),
        Err(ClientWriteError::ForwardToLeader(to)) => {
            Err(ProposeError::NotLeader { leader: to.leader_id.map(NodeId) })
        }
        // The entry was appended here, then another leader took over: it may still have been
        // committed.
        Err(error) => Err(ProposeError::Unknown { reason: error.to_string() }),
    }
}

#[cfg(test)]
mod tests;
