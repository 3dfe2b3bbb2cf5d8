//! The task that quiesces groups: checks the replicas, exchanges quiesce heartbeats and carries out
//! the actions of the rules.
//!
//! Promises: at most one message per node and interval, and none to a node without quiesced
//! replicas; a node that does not answer delays no other node. Relies on: `QuiesceRules` for every
//! decision.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, FuturesUnordered};

use super::messages::{QuiesceHeartbeat, QuiescedGroup};
use super::service::QuiesceService;
use super::{QuiesceAction, QuiesceView, Replicas};
use crate::limits::{QUIESCE_ANSWER_BEATS, QUIESCE_DISTANT_REPLICAS_MAX, QUIESCE_RENEWALS_MAX};
use crate::raft::groups::Groups;
use crate::rpc_channels::QUIESCE;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::{PeerError, Rejected};
use tetrarch_runtime::{Clock, Instant};

/// Answers the quiesce heartbeat of a node for the groups that it leads.
///
/// # Errors
///
/// When quiescing is off on this node.
pub fn answer(
    groups: &Groups,
    from: NodeId,
    heartbeat: &QuiesceHeartbeat,
) -> Result<Vec<GroupId>, Rejected> {
    let Some(quiesce) = groups.quiesce() else {
        return Err(Rejected::new("quiescing is disabled on this node"));
    };
    let now = groups.env().clock.now();
    let refused = {
        let mut rules = quiesce.rules.lock();
        let (refused, actions) =
            rules.on_heartbeat(now, from, heartbeat.run, &heartbeat.groups, &LocalReplicas(groups));
        apply_action(groups, &actions);
        refused
    };
    quiesce.recheck.notify_one();
    Ok(refused)
}

/// Returns whether a quiesced follower refuses the pre-vote of a candidate, because it still hears
/// from the node of its leader. The lease with which openraft would refuse it is long over.
pub fn refuses_pre_vote(groups: &Groups, group: GroupId, candidate: NodeId) -> bool {
    let leader = groups.quiesce().and_then(|quiesce| quiesce.rules.lock().trusted_leader(group));
    leader.is_some_and(|leader| {
        let transport = groups.transport();
        leader != candidate
            && transport.is_connected(leader)
            && transport.suspicion(leader).is_none()
    })
}

/// Quiesces idle groups, for ever.
pub async fn run(groups: Arc<Groups>) {
    let Some(quiesce) = groups.quiesce().cloned() else { return };
    let clock = Arc::clone(&groups.env().clock);
    let mut driver = QuiesceDriver {
        groups,
        quiesce,
        unanswered: BTreeSet::new(),
        notified: BTreeSet::new(),
        calls: FuturesUnordered::new(),
    };
    let mut next_heartbeat = clock.now();
    loop {
        if clock.now() >= next_heartbeat {
            next_heartbeat = clock.now() + driver.quiesce.timing.heartbeat;
            driver.send_heartbeats();
        } else {
            driver.update();
        }
        driver.wait(&*clock, next_heartbeat).await;
    }
}

/// The result of a quiesce heartbeat to one node.
struct HeartbeatReply {
    peer: NodeId,
    sent: Instant,
    quiesced: Vec<QuiescedGroup>,
    answer: Result<Vec<GroupId>, PeerError>,
}

struct QuiesceDriver {
    groups: Arc<Groups>,
    quiesce: Arc<QuiesceService>,
    /// Nodes that have not answered yet.
    unanswered: BTreeSet<NodeId>,
    /// Nodes whose last heartbeat named groups: they must learn that these groups are no longer
    /// quiesced.
    notified: BTreeSet<NodeId>,
    calls: FuturesUnordered<BoxFuture<'static, HeartbeatReply>>,
}

impl QuiesceDriver {
    /// Handles replies until the next interval begins or a quiesced follower must unquiesce.
    async fn wait(&mut self, clock: &dyn Clock, next_heartbeat: Instant) {
        let quiesce = Arc::clone(&self.quiesce);
        loop {
            let due = quiesce.rules.lock().next_due();
            let until = due.map_or(next_heartbeat, |due| due.min(next_heartbeat));
            tokio::select! {
                () = tokio::time::sleep(until.since(clock.now())) => return,
                () = quiesce.recheck.notified() => {}
                Some(reply) = self.calls.next(), if !self.calls.is_empty() => self.on_reply(reply),
            }
        }
    }

    fn send_heartbeats(&mut self) {
        let connected = |peer: &NodeId| self.groups.transport().is_connected(*peer);
        let now = self.groups.env().clock.now();
        {
            let mut rules = self.quiesce.rules.lock();
            for peer in rules.leader_nodes() {
                if !connected(&peer) {
                    rules.on_disconnect(now, peer);
                }
            }
        }
        self.update();
        let mut peers = self.groups.peer_verifier().other_members();
        peers.retain(|peer| !self.unanswered.contains(peer));
        for peer in peers {
            let quiesced = self.quiesce.rules.lock().quiesced_groups_for(peer);
            let must_send = if quiesced.is_empty() { self.notified.remove(&peer) } else { true };
            if must_send {
                self.send_heartbeat(peer, quiesced);
            }
        }
        let count = i64::try_from(self.quiesce.count()).unwrap_or(i64::MAX);
        self.groups.metrics().quiet_groups.set(count);
    }

    fn send_heartbeat(&mut self, peer: NodeId, quiesced: Vec<QuiescedGroup>) {
        if !quiesced.is_empty() {
            self.notified.insert(peer);
        }
        self.unanswered.insert(peer);
        let heartbeat = QuiesceHeartbeat { run: self.quiesce.run, groups: quiesced };
        let (groups, timeout) =
            (Arc::clone(&self.groups), self.quiesce.timing.heartbeat * QUIESCE_ANSWER_BEATS);
        self.calls.push(Box::pin(async move {
            let sent = groups.env().clock.now();
            let answer = QUIESCE.call(groups.transport().as_ref(), peer, &heartbeat, timeout).await;
            HeartbeatReply { peer, sent, quiesced: heartbeat.groups, answer }
        }));
    }

    fn on_reply(&mut self, reply: HeartbeatReply) {
        let HeartbeatReply { peer, sent, quiesced, answer } = reply;
        self.unanswered.remove(&peer);
        let now = self.groups.env().clock.now();
        let mut rules = self.quiesce.rules.lock();
        let actions = match answer {
            Ok(refused) => rules.on_heartbeat_reply(now, peer, sent, &quiesced, &refused),
            Err(error) => {
                tracing::debug!(%peer, %error, "quiesce heartbeat failed");
                rules.on_heartbeat_failed(now, peer)
            }
        };
        apply_action(&self.groups, &actions);
    }

    fn update(&self) {
        let now = self.groups.env().clock.now();
        let here: Vec<GroupId> = self.groups.all().iter().map(|group| group.id()).collect();
        let mut rules = self.quiesce.rules.lock();
        let actions = rules.update(now, &here, &LocalReplicas(&self.groups));
        apply_action(&self.groups, &actions);
    }
}

/// Carries out the actions of the rules. It is called under the lock of the rules, because their
/// next decision must see the result.
fn apply_action(groups: &Groups, actions: &[QuiesceAction]) {
    let mut unquiesced = Vec::new();
    for action in actions {
        let (QuiesceAction::StartTicker(id)
        | QuiesceAction::QuiesceFollower(id)
        | QuiesceAction::QuiesceLeader(id, _)
        | QuiesceAction::Unquiesce(id)) = *action;
        let Some(group) = groups.group(id) else { continue };
        match *action {
            QuiesceAction::StartTicker(_) => group.quiesce_state().set_ticker(true),
            QuiesceAction::QuiesceFollower(_) => group.quiesce_state().quiesce_follower(),
            QuiesceAction::QuiesceLeader(_, activity_count) => {
                group.quiesce_state().quiesce_leader(activity_count);
            }
            QuiesceAction::Unquiesce(_) => unquiesced.push(group),
        }
    }
    let is_unquiesced = |action: &&QuiesceAction| {
        matches!(action, QuiesceAction::StartTicker(_) | QuiesceAction::Unquiesce(_))
    };
    let unquiesced_count = actions.iter().filter(is_unquiesced).count();
    groups.metrics().quiet_wakes.inc_by(u64::try_from(unquiesced_count).unwrap_or(u64::MAX));
    if unquiesced.is_empty() {
        return;
    }
    groups.env().tasks.spawn("unquiesce", async move {
        let all = stream::iter(unquiesced);
        all.for_each_concurrent(QUIESCE_RENEWALS_MAX, |group| async move {
            group.quiesce_state().ensure_awake().await;
        })
        .await;
    });
}

/// The replicas of this node, as input of the rules.
struct LocalReplicas<'a>(&'a Groups);

impl Replicas for LocalReplicas<'_> {
    fn view(&self, group: GroupId) -> Option<QuiesceView> {
        let replica = self.0.group(group)?;
        let mut view = replica.quiesce_view();
        let stays_active = view.is_replicated
            && group != GroupId::SYSTEM
            && self.0.count() <= QUIESCE_DISTANT_REPLICAS_MAX
            && replica.has_distant_quorum();
        view.is_replicated &= !stays_active;
        Some(view)
    }

    fn others(&self, group: GroupId) -> Option<Vec<NodeId>> {
        let status = self.0.group(group)?.status();
        let all = status.voters.into_iter().chain(status.learners);
        let others: Vec<NodeId> = all.filter(|node| *node != self.0.node()).collect();
        let reached = |node: &NodeId| self.0.transport().is_connected(*node);
        others.iter().all(reached).then_some(others)
    }

    fn voters(&self, group: GroupId) -> Vec<NodeId> {
        self.0.group(group).map(|group| group.status().voters).unwrap_or_default()
    }
}
