//! Forwards the short writes that arrive together in one call for each group.
//!
//! Why it exists: a call costs a task, several timers and a dozen allocations, whatever is in it.
//!
//! Promises: a write waits only until the tasks that are ready have run, never for a timer or an earlier batch. It
//! is sent at most once, and its result means the same as that of a call of its own. Relies on `leaders` to end a
//! call to a node that has failed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use tetrarch_model::{Action, Command, GroupId, LeaseOp, NodeId};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{Env, Instant};

use super::forward::{ForwardError, answer_of};
use super::forward_batch::{Answer, WriteBatch};
use super::leaders::{Leaders, RemoteAttempt};
use super::limits::{
    FORWARD_BATCH_BYTES_MAX, FORWARD_BATCH_FROM, FORWARD_BATCH_TIME_DIVISOR,
    FORWARD_BATCH_WRITES_MAX,
};
use super::peer_memory::RequestSize;
use crate::ServiceMetrics;
use crate::rpc_channels::FORWARD_BATCH;

/// The writes that a node is about to forward. The limit of running requests bounds them.
#[derive(Debug)]
pub(crate) struct ForwardQueue {
    env: Env,
    leaders: Arc<Leaders>,
    metrics: ServiceMetrics,
    under_way: AtomicUsize,
    /// While there are any, one [`Flush`] exists for them.
    batches: Mutex<Vec<Batch>>,
}

#[derive(Debug)]
struct Batch {
    attempt: RemoteAttempt,
    earliest: Instant,
    latest: Instant,
    bytes: usize,
    load: u64,
    writes: Vec<(Bytes, oneshot::Sender<Answer>)>,
}

impl Batch {
    fn takes(&self, attempt: &RemoteAttempt, deadline: Instant, bytes: usize) -> bool {
        let spread = self.latest.max(deadline).since(self.earliest.min(deadline));
        call_of(&self.attempt) == call_of(attempt)
            && self.writes.len() < FORWARD_BATCH_WRITES_MAX
            && self.bytes + bytes <= FORWARD_BATCH_BYTES_MAX
            && spread <= attempt.timeout / FORWARD_BATCH_TIME_DIVISOR
    }
}

/// Returns what decides where a call goes, and when it is given up before its deadline.
const fn call_of(attempt: &RemoteAttempt) -> (GroupId, NodeId, Option<NodeId>, bool) {
    (attempt.group, attempt.node, attempt.leader, attempt.is_repeatable)
}

/// Counts a forwarded write until it is dropped.
pub(crate) struct UnderWay<'a>(&'a AtomicUsize);

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ForwardQueue {
    pub(crate) fn new(env: &Env, leaders: &Arc<Leaders>, metrics: &ServiceMetrics) -> Arc<Self> {
        let (env, leaders, metrics) = (env.clone(), Arc::clone(leaders), metrics.clone());
        Arc::new(Self { env, leaders, metrics, under_way: 0.into(), batches: Mutex::default() })
    }

    /// Counts a write that is about to be forwarded, in a batch or not.
    pub(crate) fn begin(&self) -> UnderWay<'_> {
        self.under_way.fetch_add(1, Ordering::Relaxed);
        UnderWay(&self.under_way)
    }

    /// Returns the number of those writes.
    pub(crate) fn under_way(&self) -> usize {
        self.under_way.load(Ordering::Relaxed)
    }

    /// Queues a command; `None` if it is better forwarded by itself. A closed channel leaves the outcome unknown.
    pub(super) fn push(
        self: &Arc<Self>,
        attempt: RemoteAttempt,
        deadline: Instant,
        command: &Bytes,
    ) -> Option<oneshot::Receiver<Answer>> {
        if self.under_way() <= FORWARD_BATCH_FROM {
            return None;
        }
        let RequestSize { bytes, load } = size_in_batch(command)?;
        let (answer, answered) = oneshot::channel();
        let mut batches = self.batches.lock();
        let is_first = batches.is_empty();
        if let Some(batch) = batches.iter_mut().rfind(|it| it.takes(&attempt, deadline, bytes)) {
            (batch.earliest, batch.latest) =
                (batch.earliest.min(deadline), batch.latest.max(deadline));
            batch.bytes += bytes;
            batch.load += load;
            batch.writes.push((command.clone(), answer));
        } else {
            let mut writes = Vec::with_capacity(FORWARD_BATCH_WRITES_MAX / 4);
            writes.push((command.clone(), answer));
            batches.push(Batch {
                attempt,
                earliest: deadline,
                latest: deadline,
                bytes,
                load,
                writes,
            });
        }
        drop(batches);
        if is_first {
            self.env.tasks.spawn("forwarded batches", Flush(Some(Arc::clone(self))).run());
        }
        Some(answered)
    }

    async fn send(&self, Batch { mut attempt, earliest, load, mut writes, .. }: Batch) {
        attempt.timeout = earliest.since(self.env.clock.now());
        writes.retain(|(_, caller)| !caller.is_closed());
        let count = writes.len();
        let answers = if count < 2 || attempt.timeout.is_zero() {
            vec![Answer::Alone; count]
        } else {
            let request = FORWARD_BATCH.encode_request(&WriteBatch {
                group: attempt.group,
                remaining: self.leaders.time_at_receiver(&attempt),
                load,
                commands: writes.iter_mut().map(|(command, _)| std::mem::take(command)).collect(),
            });
            let call = self.leaders.call(attempt, &FORWARD_BATCH, request).await;
            answer_of(&self.metrics, attempt.node, count, call)
                .and_then(|answers| match answers.len() == count {
                    true => Ok(answers),
                    false => Err(ForwardError::Unknown {
                        reason: "not one answer for each write".into(),
                    }),
                })
                .unwrap_or_else(|error| vec![self.failed(error); count])
        };
        for ((_, caller), answer) in writes.into_iter().zip(answers) {
            // Its client may have left.
            drop(caller.send(answer));
        }
    }

    /// Returns the answer for each write of a batch whose call has failed.
    fn failed(&self, error: ForwardError) -> Answer {
        if matches!(error, ForwardError::Unknown { .. }) {
            self.metrics.fast_paths.forward_batch_lost.inc();
            if planted::active(Bug::LostBatchResent) {
                return Answer::Alone;
            }
        }
        Answer::Failed(error)
    }
}

/// Sends the queued batches, or hands their writes back if the node stops before.
struct Flush(Option<Arc<ForwardQueue>>);

impl Flush {
    async fn run(mut self) {
        tokio::task::yield_now().await;
        let Some(queue) = self.0.take() else { return };
        let batches = std::mem::take(&mut *queue.batches.lock());
        join_all(batches.into_iter().map(|batch| queue.send(batch))).await;
    }
}

impl Drop for Flush {
    fn drop(&mut self) {
        let batches = self.0.iter().flat_map(|queue| std::mem::take(&mut *queue.batches.lock()));
        for (_, caller) in batches.flat_map(|batch| batch.writes) {
            drop(caller.send(Answer::Alone));
        }
    }
}

/// Returns the size of a command; `None` if it joins no batch.
fn size_in_batch(encoded: &Bytes) -> Option<RequestSize> {
    let fits = |bytes| bytes <= FORWARD_BATCH_BYTES_MAX / 2;
    let command = fits(encoded.len()).then(|| Command::decode(encoded))?.ok()?;
    let is_plain = matches!(
        command.request()?.action,
        Action::Key(..)
            | Action::Many(..)
            | Action::Txn(..)
            | Action::Etcd(_)
            | Action::Lease(LeaseOp::Renew { .. })
    );
    Some(RequestSize::of(&command, encoded.len())).filter(|size| is_plain && fits(size.bytes))
}
