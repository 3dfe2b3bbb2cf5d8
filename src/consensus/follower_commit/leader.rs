//! The leader's side of follower commits: sends flush notices to distant followers, and withdraws them.
//!
//! A *flush notice* says how far the leader has flushed its log. A follower that has flushed the same entries commits
//! them without waiting for the leader. Linearizable reads at the leader must then wait until it has committed these
//! entries too, which may never happen if the followers' disks hang or are full. So notices whose entries are not
//! committed in time are withdrawn:
//!
//! ```text
//! leader     records and sends "flushed up to 7"       reads wait for entry 7
//! leader     is still at 6 after the time limit        ends its streams of notices
//! followers  each answer "committed at most 6"         reads go on; notices pause until 7 is committed
//! ```
//!
//! Invariants: a notice is recorded before it is sent. It names a flushed entry of this leader's term, and goes only to
//! a follower that is a quorum with the leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::pending::{PendingNotices, SentNotice};
use super::{FlushNotice, NoticeHeader, Ticket};
use crate::detour::Detours;
use crate::limits::{
    NOTICE_PENDING_MAX, NOTICE_PENDING_ROUND_TRIPS, NOTICE_QUEUE_MAX, STREAM_ANSWER_MAX,
};
use crate::raft::codec;
use crate::raft::followers::Followers;
use crate::raft::groups::GroupsConfig;
use crate::raft::types::{Entry, EntryPayload, LeaderId, LogId};
use crate::rpc_channels::FLUSH_NOTICES;
use crate::sent_commit::SentCommit;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::{PeerStream, Transport};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{Env, Instant};
use tetrarch_storage::state::State;

/// The flush notices of one replica; clones share them.
#[derive(Clone, Debug)]
pub(crate) struct FlushNotices {
    shared: Arc<Shared>,
    queue: mpsc::Sender<Batch>,
}

#[derive(Debug)]
struct Shared {
    group: GroupId,
    node: NodeId,
    env: Env,
    state: State,
    transport: Arc<dyn Transport>,
    detours: Detours,
    followers: Followers,
    sent_commit: SentCommit,
    pending: watch::Sender<PendingNotices>,
    /// The last membership entry that this replica has appended as a leader. openraft's metrics show it later.
    membership: Mutex<Option<LogId>>,
}

/// The entries of one append.
#[derive(Debug)]
struct Batch {
    last: LogId,
    tickets: Vec<(u64, Ticket)>,
}

impl FlushNotices {
    /// Starts the task that sends the notices. It ends with the last clone.
    pub(crate) fn start(
        group: GroupId,
        node: &GroupsConfig,
        detours: Detours,
        followers: Followers,
        sent_commit: SentCommit,
    ) -> Self {
        let shared = Arc::new(Shared {
            group,
            node: node.node,
            env: node.env.clone(),
            state: node.state.clone(),
            transport: Arc::clone(&node.transport),
            detours,
            followers,
            sent_commit,
            pending: watch::Sender::default(),
            membership: Mutex::default(),
        });
        let (queue, flushed) = mpsc::channel(NOTICE_QUEUE_MAX);
        let sender = NoticeSender {
            shared: Arc::clone(&shared),
            streams: BTreeMap::new(),
            opened: 0,
            last: None,
            check_at: None,
            is_stalled: false,
        };
        node.env.tasks.spawn("flush notices", sender.run(flushed));
        Self { shared, queue }
    }

    /// The notices that reads must cover.
    pub(crate) fn pending(&self) -> &watch::Sender<PendingNotices> {
        &self.shared.pending
    }

    /// Returns whether the group has notices. The system group has none: nodes act on the catalog that they
    /// have applied, and its leader should not be the last one.
    pub(super) fn are_allowed(&self) -> bool {
        self.shared.group != GroupId::SYSTEM
    }

    /// Must see all entries that are appended, with the replica's vote. Returns what to call after their flush.
    pub(crate) fn on_append(
        &self,
        vote: Option<LeaderId>,
        entries: &[Entry],
    ) -> Option<impl FnOnce() + use<>> {
        let last = entries.last()?.log_id;
        if vote != Some(last.leader_id) || last.leader_id.node_id != self.shared.node.0 {
            return None;
        }
        let mut tickets = Vec::new();
        for Entry { log_id, payload } in entries {
            match payload {
                EntryPayload::Normal(command) => {
                    tickets.extend(command.1.map(|ticket| (log_id.index, ticket)));
                }
                EntryPayload::Membership(_) => *self.shared.membership.lock() = Some(*log_id),
                EntryPayload::Blank => {}
            }
        }
        self.shared.followers.distance().filter(|_| self.are_allowed())?;
        let queue = self.queue.clone();
        // Without a notice, the followers wait for the leader's commit index.
        let notify = move || drop(queue.try_send(Batch { last, tickets }));
        if planted::active(Bug::NoticeBeforeFlush) {
            notify();
            return None;
        }
        Some(notify)
    }
}

impl Shared {
    /// Returns the commit index that every read index covers.
    fn committed(&self) -> u64 {
        self.state.applied_index(self.group.0).max(self.sent_commit.index())
    }

    /// Returns the followers that are each a quorum with this leader, and from which entry on.
    fn quorum_partners(&self, leader: LeaderId) -> Option<(Vec<NodeId>, u64)> {
        let membership = self.followers.membership_led_by(leader)?;
        let since = (*membership.log_id())?;
        let is_outdated =
            self.membership.lock().is_some_and(|id| id.leader_id == leader && id > since);
        let [voters] = membership.membership().get_joint_config().as_slice() else { return None };
        if is_outdated || voters.len() > 3 || !voters.contains(&self.node.0) {
            return None;
        }
        let others = voters.iter().copied().map(NodeId).filter(|voter| *voter != self.node);
        Some((others.collect(), since.index))
    }
}

struct NoticeSender {
    shared: Arc<Shared>,
    /// The open stream to each follower, with its number.
    streams: BTreeMap<NodeId, (u64, PeerStream)>,
    opened: u64,
    /// The entry of the last notice.
    last: Option<LogId>,
    check_at: Option<Instant>,
    /// Whether the notices were withdrawn, and pause until `last` is committed.
    is_stalled: bool,
}

impl NoticeSender {
    async fn run(mut self, mut flushed: mpsc::Receiver<Batch>) {
        loop {
            let next = match self.check_at.map(|at| at.since(self.shared.env.clock.now())) {
                Some(wait) => timeout(wait, flushed.recv()).await,
                None => Ok(flushed.recv().await),
            };
            match next {
                Ok(Some(batch)) => self.send(&batch).await,
                Ok(None) => return,
                Err(_elapsed) => {}
            }
            self.close_if_idle_or_stalled();
        }
    }

    async fn send(&mut self, batch: &Batch) {
        let (shared, leader) = (Arc::clone(&self.shared), batch.last.leader_id);
        assert!(
            self.last < Some(batch.last),
            "group {}: entry {} is reported as flushed after {:?}",
            shared.group,
            batch.last,
            self.last
        );
        let Some((followers, quorum_from)) = shared.quorum_partners(leader) else { return };
        let committed = shared.committed();
        match self.last.filter(|last| last.leader_id == leader) {
            Some(last) if self.is_stalled && committed < last.index => return,
            Some(_) => {}
            None => self.streams.clear(),
        }
        (self.last, self.is_stalled) = (Some(batch.last), false);
        let (index, at) = (batch.last.index, shared.env.clock.now());
        self.check_at.get_or_insert(at);
        for follower in followers {
            let Some((number, stream)) = self.stream_to(follower, leader).await else { continue };
            if !planted::active(Bug::NoticeNotRecorded) {
                // No reader waits for a higher bound, so none is woken.
                shared.pending.send_if_modified(|pending| {
                    pending.record(leader, SentNotice { stream: *number, index, at }, committed);
                    false
                });
            }
            let own = batch.tickets.iter().filter(|(_, ticket)| ticket.follower == follower);
            let tickets = own.map(|(index, ticket)| (*index, ticket.number)).collect();
            let notice = FlushNotice { flushed: index, quorum_from, tickets };
            // A slow follower misses the notice, and delays no other.
            drop(stream.send.try_send(codec::encode(&notice)));
        }
    }

    async fn stream_to(&mut self, to: NodeId, leader: LeaderId) -> Option<&(u64, PeerStream)> {
        let transport = &*self.shared.transport;
        // A notice on a link that is broken or avoided could not be withdrawn.
        let answers = transport.is_connected(to) && transport.suspicion(to).is_none();
        if !answers || self.shared.detours.relay_to(to).is_some() {
            return None;
        }
        if self.streams.get(&to).is_none_or(|(_, stream)| stream.recv.is_closed()) {
            let header = NoticeHeader { group: self.shared.group, leader };
            let stream = FLUSH_NOTICES.open(transport, to, &header).await.ok()?;
            self.opened += 1;
            if let Some(ended) = self.streams.insert(to, (self.opened, stream)) {
                self.withdraw(ended);
            }
        }
        self.streams.get(&to)
    }

    fn close_if_idle_or_stalled(&mut self) {
        let (shared, now) = (&self.shared, self.shared.env.clock.now());
        let is_due = self.check_at.is_some_and(|at| at <= now);
        let Some(last) = self.last.filter(|_| is_due) else { return };
        let committed = shared.committed();
        let followers: Vec<NodeId> = self.streams.keys().copied().collect();
        let limit =
            shared.transport.time_limit(&followers, NOTICE_PENDING_MAX, NOTICE_PENDING_ROUND_TRIPS);
        let oldest = shared.pending.borrow().covered_at(last.leader_id, committed, now);
        let is_pending = committed < last.index && !followers.is_empty();
        self.check_at = oldest.map(|at| at + limit).filter(|due| is_pending && *due > now);
        if self.check_at.is_none() {
            self.is_stalled = is_pending;
            for stream in std::mem::take(&mut self.streams).into_values() {
                self.withdraw(stream);
            }
        }
    }

    /// Ends a stream. The follower answers with the last entry that it has committed because of the stream.
    fn withdraw(&self, (number, PeerStream { mut recv, .. }): (u64, PeerStream)) {
        let pending = self.shared.pending.clone();
        self.shared.env.tasks.spawn("withdraw flush notices", async move {
            // Without an answer, reads wait until the entries are committed.
            if let Ok(Some(answer)) = timeout(STREAM_ANSWER_MAX, recv.recv()).await
                && let Ok(used) = codec::decode("end of flush notices", &answer)
            {
                pending.send_modify(|pending| pending.withdraw(number, used));
            }
        });
    }
}
