//! Asks the voters of groups for the states of their replicas, and answers such requests.
//!
//! Promises: a poll sends one message per node, whatever the number of groups, and the answer comes from
//! memory. A poll waits for no node that is suspected.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use super::campaign::Campaign;
use super::choice::{Answers, is_quorum};
use super::limits::{POLL_LINGER_MAX, POLL_WAIT_MAX, TAKEOVER_ROUND_TRIPS};
use super::messages::{Activity, Eligibility, ReplicaState, Request};
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use crate::raft::types::{StoredMembership, Vote};
use crate::rpc_channels::TAKEOVER;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::{PeerError, Suspicion};
use tetrarch_runtime::CollectBTree;

/// Answers the request of another node.
pub(crate) fn answer(groups: &Groups, request: Request) -> Vec<Option<ReplicaState>> {
    match request {
        Request::Poll(ids) => {
            let state = |id| Some(LocalReplica::of(groups.group(id)?).state(groups));
            ids.into_iter().map(state).collect()
        }
        Request::Prompt(ids) => {
            let here = ids.into_iter().filter(|id| groups.group(*id).is_some());
            groups.takeovers.prompted.lock().extend(here);
            groups.takeovers.has_prompts.notify_one();
            Vec::new()
        }
    }
}

/// A replica on this node, as openraft has last reported it.
#[derive(Debug)]
pub(super) struct LocalReplica {
    pub(super) group: Arc<Group>,
    /// The vote that is on the disk.
    pub(super) vote: Vote,
    pub(super) role: ServerState,
    membership: Arc<StoredMembership>,
}

impl LocalReplica {
    pub(super) fn of(group: Arc<Group>) -> Self {
        let metrics = group.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = Arc::clone(&metrics.membership_config);
        Self { group, vote: metrics.vote, role: metrics.state, membership }
    }

    /// Returns the voters; two sets during a joint change.
    pub(super) fn voters(&self) -> &[BTreeSet<u64>] {
        self.membership.membership().get_joint_config()
    }

    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        self.voters().iter().any(|set| set.contains(&node.0))
    }

    /// Returns the node of the vote.
    pub(super) const fn voted_for(&self) -> NodeId {
        NodeId(self.vote.leader_id.node_id)
    }

    /// Returns the answer of the replica to a poll.
    pub(super) fn state(&self, groups: &Groups) -> ReplicaState {
        let (node, stored) = (groups.node(), self.vote.leader_id);
        let vote = self.group.vote_tracker().latest_vote().map_or(stored, |vote| vote.max(stored));
        let activity = match (self.role, groups.takeovers.campaigns.of(self.group.id())) {
            (ServerState::Leader, _) => Activity::Leads,
            (_, Some(Campaign::Running)) => Activity::Campaigns,
            _ if vote != stored && vote.node_id == node.0 => Activity::Campaigns,
            (ServerState::Candidate, Some(Campaign::Ended(term))) if term == vote.term => {
                Activity::Overdue
            }
            (ServerState::Candidate, _) => Activity::Campaigns,
            _ => Activity::Follows,
        };
        ReplicaState {
            vote,
            suspects: self.distrusts(groups, NodeId(vote.node_id)),
            last_log: self.group.raft().data_metrics().borrow_watched().last_log,
            activity,
            eligibility: self.eligibility(groups),
        }
    }

    /// Returns whether this replica wants another leader than this one.
    fn distrusts(&self, groups: &Groups, leader: NodeId) -> bool {
        if groups.transport().suspicion(leader).is_some() {
            return true;
        }
        let (group, node) = (self.group.id(), groups.node());
        let assessment = groups.fitness().assessment();
        let Some(of_leader) = assessment.unfitness(group, leader) else { return false };
        let is_fit = assessment.unfitness(group, node).is_none();
        // Unfit nodes that could win would depose each other for ever.
        let could_win = self.group.campaign_gate().may_campaign();
        // A slow leader goes on appending. Its next entry would reach a slow voter before the vote request does, and
        // the candidate would lose.
        let leader_appends = of_leader.symptom.is_slowness();
        let may_judge = is_fit || (!could_win && !leader_appends);
        leader != node && of_leader.is_overdue && may_judge
    }

    fn eligibility(&self, groups: &Groups) -> Eligibility {
        let (node, gate) = (groups.node(), self.group.campaign_gate());
        // openraft lets a leader that has restarted campaign only by its timer.
        let has_led = self.vote.committed && self.voted_for() == node;
        if !gate.counts() {
            return Eligibility::Nothing;
        }
        if has_led || !gate.may_campaign() || !self.is_voter(node) {
            return Eligibility::Vote;
        }
        if groups.is_drained(node) {
            return Eligibility::Drained;
        }
        let catalog = groups.catalog().borrow().clone();
        let preferred = catalog.and_then(|all| Some(all.hosted_group(self.group.id())?.preferred));
        if preferred == Some(node) { Eligibility::Preferred } else { Eligibility::Campaign }
    }
}

/// The result of a poll.
#[derive(Debug)]
pub(super) struct PollResult {
    /// The answers of the other nodes, by group.
    pub(super) answers: BTreeMap<GroupId, Answers>,
    /// The time that is added to pauses for the slowest link to the polled nodes that are fit.
    pub(super) round_trips: Duration,
}

/// Polls the other voters and the leaders of these replicas.
pub(super) async fn poll(groups: &Groups, replicas: &[LocalReplica]) -> PollResult {
    let transport = groups.transport();
    let mut requests: BTreeMap<NodeId, Vec<GroupId>> = BTreeMap::new();
    for replica in replicas {
        let voters = replica.voters().iter().flatten().copied().map(NodeId);
        for node in voters.chain([replica.voted_for()]).collect_btree::<BTreeSet<_>>() {
            requests.entry(node).or_default().push(replica.group.id());
        }
    }
    requests.retain(|node, _| may_answer(groups, *node));
    let time = |node| transport.round_trip(node).unwrap_or_default() * TAKEOVER_ROUND_TRIPS;
    let fit = requests.keys().filter(|node| !groups.fitness().assessment().is_unfit(**node));
    let round_trips = fit.map(|node| time(*node)).max().unwrap_or_default();
    let ask = |(node, ids): (NodeId, Vec<GroupId>)| async move {
        let reply = call(groups, node, &Request::Poll(ids.clone()), time(node)).await;
        (node, ids, reply)
    };
    let mut calls: FuturesUnordered<_> = requests.into_iter().map(ask).collect();
    let mut answers: BTreeMap<GroupId, Answers> = BTreeMap::new();
    let mut linger = pin!(tokio::time::sleep(POLL_LINGER_MAX + round_trips));
    loop {
        let has_quorum = |replica: &LocalReplica| {
            let others = answers.get(&replica.group.id());
            is_quorum(replica.voters(), |node| {
                node == groups.node() || others.is_some_and(|all| all.contains_key(&node))
            })
        };
        let has_quorums = replicas.iter().all(has_quorum);
        let next = tokio::select! {
            biased;
            next = calls.next() => next,
            () = &mut linger, if has_quorums => None,
        };
        let Some((node, ids, reply)) = next else { return PollResult { answers, round_trips } };
        let states = reply.unwrap_or_else(|error| {
            tracing::debug!(%node, %error, "a node has not answered a poll");
            Vec::new()
        });
        for (id, state) in ids.into_iter().zip(states) {
            answers.entry(id).or_default().insert(node, state);
        }
    }
}

/// Returns whether another node is worth asking. A new process may answer for one that is dead.
fn may_answer(groups: &Groups, node: NodeId) -> bool {
    node != groups.node()
        && match groups.transport().suspicion(node) {
            None => true,
            Some(Suspicion::Silent | Suspicion::Unreachable) => false,
            Some(_) => groups.transport().is_connected(node),
        }
}

/// Sends a request to another node.
pub(super) async fn call(
    groups: &Groups,
    node: NodeId,
    request: &Request,
    round_trips: Duration,
) -> Result<Vec<Option<ReplicaState>>, PeerError> {
    TAKEOVER.call(groups.transport().as_ref(), node, request, POLL_WAIT_MAX + round_trips).await
}
