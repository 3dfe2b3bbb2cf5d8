//! Serves linearizable reads from a replica that does not lead.
//!
//! Why it exists: forwarding every read to the leader makes one node serve all of them. A follower
//! lacks only the read index of the leader. It requests that index (a few bytes, one request for
//! all reads of the group that wait at this moment), waits until its own replica has applied it,
//! and reads locally. Promises: a request is sent after the reads that share it have arrived, so
//! its response covers each of them. After any failure the read is forwarded to the leader instead.
//! Relies on the leader for the index; the request carries the vote that confirms it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::limits::{
    FOLLOWER_LAG_WAIT_MAX, READ_INDEX_DISTANT_ROUNDS_MAX, READ_INDEX_QUEUE_MAX,
    READ_INDEX_ROUNDS_MAX, READ_INDEX_ROUNDS_PER_ROUND_TRIP, READ_INDEX_WAIT_MAX,
};
use tetrarch_model::GroupId;
use tetrarch_runtime::Instant;
use tetrarch_runtime::planted::{self, Bug};

use super::forward::{Forwarded, GroupRequest, GroupResponse, RowRead};
use super::leaders::RemoteAttempt;
use super::local::LocalExecution;
use crate::{Context, Coordinator};

/// The reads of this node that wait for a read index.
#[derive(Debug, Default)]
pub(crate) struct ReadIndexBatcher {
    groups: Mutex<BTreeMap<GroupId, Waiting>>,
}

/// The waiting reads of one group.
#[derive(Debug, Default)]
struct Waiting {
    senders: Vec<oneshot::Sender<Option<u64>>>,
    rounds: usize,
    /// When the last request was sent.
    sent_at: Option<Instant>,
}

impl ReadIndexBatcher {
    /// Queues a read; returns its receiver and whether a new round has to begin for it. `None`: too
    /// many reads wait.
    fn wait(
        &self,
        group: GroupId,
        rounds_max: usize,
    ) -> Option<(oneshot::Receiver<Option<u64>>, bool)> {
        let mut groups = self.groups.lock();
        let waiting = groups.entry(group).or_default();
        if waiting.senders.len() >= READ_INDEX_QUEUE_MAX {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        waiting.senders.push(sender);
        // The round that takes the first waiting read takes the others too.
        let begin = waiting.senders.len() == 1 && waiting.rounds < rounds_max;
        waiting.rounds += usize::from(begin);
        Some((receiver, begin))
    }

    /// Returns when the last request was sent, unless all rounds have ended since.
    fn sent_at(&self, group: GroupId) -> Option<Instant> {
        self.groups.lock().get(&group)?.sent_at
    }

    /// Returns all reads that wait now, for one round; ends the round when there are none.
    fn take(&self, group: GroupId, now: Instant) -> Vec<oneshot::Sender<Option<u64>>> {
        let mut groups = self.groups.lock();
        let Some(waiting) = groups.get_mut(&group) else { return Vec::new() };
        let senders = std::mem::take(&mut waiting.senders);
        if senders.is_empty() {
            waiting.rounds -= 1;
            if waiting.rounds == 0 {
                groups.remove(&group);
            }
        } else {
            waiting.sent_at = Some(now);
        }
        senders
    }
}

/// Executes a linearizable read on the local replica, if there is one that follows and keeps up.
/// `None`: forward the read to the leader. Cancel-safe.
pub(crate) async fn read_as_follower(
    coordinator: &Arc<Coordinator>,
    group: GroupId,
    epoch: u64,
    row_read: &RowRead,
    context: &Context,
) -> Option<GroupResponse> {
    let execution =
        LocalExecution { coordinator, group, epoch, deadline: context.deadline, ticket: None };
    if planted::active(Bug::StaleRead) {
        return execution.row(row_read, None).ok();
    }
    let until =
        catch_up_as_follower(coordinator, group, row_read.min_index, context.deadline).await?;
    // A follower that hears no more of its leader must not wait for a lock until the deadline.
    LocalExecution { deadline: until, ..execution }.committed_row(row_read, None).await.ok()
}

/// Waits until the local replica has the read index and `min_index`, if there is one that follows and keeps up.
/// Returns the end of the time that the read may take.
pub async fn catch_up_as_follower(
    coordinator: &Arc<Coordinator>,
    group: GroupId,
    min_index: u64,
    deadline: Instant,
) -> Option<Instant> {
    let (here, leaders) = (coordinator.node, &coordinator.leaders);
    let leader = coordinator
        .groups
        .leader(group)
        .filter(|it| *it != here && !leaders.is_cut_off(here, group))?;
    let distance = coordinator.transport.distance(leader);
    let index = request_index(coordinator, group, distance, deadline).await?;
    let until = deadline.min(coordinator.env.clock.now() + FOLLOWER_LAG_WAIT_MAX);
    if !planted::active(Bug::FollowerReadUnapplied) {
        coordinator.groups.wait_applied(group, index.max(min_index), until).await.ok()?;
    }
    Some(until)
}

/// Returns the read index of the leader, from a request that all waiting reads of the group share.
async fn request_index(
    coordinator: &Arc<Coordinator>,
    group: GroupId,
    distance: Option<Duration>,
    deadline: Instant,
) -> Option<u64> {
    let rounds_max = distance.map_or(READ_INDEX_ROUNDS_MAX, |_| READ_INDEX_DISTANT_ROUNDS_MAX);
    let (receiver, begin) = coordinator.read_index.wait(group, rounds_max)?;
    if begin {
        // A separate task: the read that began the round may be dropped before the others.
        let coordinator = Arc::clone(coordinator);
        coordinator.env.tasks.clone().spawn("read index", run_rounds(coordinator, group, distance));
    }
    let remaining = deadline.since(coordinator.env.clock.now());
    tokio::time::timeout(remaining, receiver).await.ok()?.ok()?
}

/// Requests read indexes until no read waits. `distance` is the round trip to a distant leader.
async fn run_rounds(coordinator: Arc<Coordinator>, group: GroupId, distance: Option<Duration>) {
    let clock = &coordinator.env.clock;
    // A burst of reads must not take all rounds at once: the next reads would wait for a whole round trip.
    if let Some(distance) = distance
        && let Some(sent_at) = coordinator.read_index.sent_at(group)
        && let Some(pause) =
            (distance / READ_INDEX_ROUNDS_PER_ROUND_TRIP).checked_sub(clock.now().since(sent_at))
    {
        tokio::time::sleep(pause).await;
    }
    // A new task runs before those that are ready: without this, the first read would have a request to itself.
    tokio::task::yield_now().await;
    loop {
        let senders = coordinator.read_index.take(group, clock.now());
        if senders.is_empty() {
            return;
        }
        let index = run_round(&coordinator, group).await;
        for sender in senders {
            if sender.send(index).is_err() {
                tracing::trace!(%group, "a read ended before its read index arrived");
            }
        }
    }
}

async fn run_round(coordinator: &Coordinator, group: GroupId) -> Option<u64> {
    let leader = coordinator.groups.leader(group)?;
    let timeout = coordinator.transport.time_limit(&[leader], READ_INDEX_WAIT_MAX, 2);
    let attempt =
        RemoteAttempt { node: leader, group, leader: Some(leader), is_repeatable: true, timeout };
    // The vote is read after all reads of this round have arrived.
    let vote = coordinator.groups.vote(group);
    let request = vote.map_or(GroupRequest::ReadIndex, GroupRequest::ReadIndexByVote);
    match coordinator
        .forward(attempt, Forwarded { request, ..Forwarded::read_index(group) }.encoded())
        .await
    {
        Ok(GroupResponse::ReadIndex { index }) => Some(index),
        Ok(_) | Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_reads_share_a_round() {
        let reads = ReadIndexBatcher::default();
        let group = GroupId(1);
        let begins = || reads.wait(group, READ_INDEX_ROUNDS_MAX).unwrap().1;
        let take = || reads.take(group, Instant(0));
        assert_eq!((begins(), begins(), begins()), (true, false, false));
        assert_eq!(take().len(), 3);
        // The request is sent: it does not cover reads that arrive now.
        assert_eq!((begins(), begins()), (true, false));
        assert_eq!(take().len(), 2);
        assert!(!begins(), "two rounds at most");
        assert_eq!(take().len(), 1);
        assert_eq!((take().len(), take().len()), (0, 0));
        assert!(reads.groups.lock().is_empty(), "both rounds have ended");
    }

    #[test]
    fn waiting_reads_are_bounded() {
        let reads = ReadIndexBatcher::default();
        let _kept: Vec<_> =
            (0..READ_INDEX_QUEUE_MAX).map(|_| reads.wait(GroupId(1), 1).unwrap()).collect();
        assert!(reads.wait(GroupId(1), 1).is_none());
        assert!(reads.wait(GroupId(2), 1).is_some());
    }
}
