//! The task that turns suspicions into polls, and polls into elections.
//!
//! Promises: while no node is suspected or unfit and no connection is new, it sends nothing and reads the state of no
//! replica. Relies on: `doubts` for the time of each poll, `choice` for every decision.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;

use super::campaign;
use super::choice::{Choice, choose};
use super::doubts::{Doubt, Doubts};
use super::limits::{DOUBT_BEATS, TAKEOVER_TICK};
use super::messages::{Activity, Request};
use super::poll::{self, LocalReplica, PollResult};
use crate::raft::groups::Groups;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::Suspects;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{CollectBTree, Instant};

/// Takes over the groups of lost nodes, for ever.
pub async fn run(groups: Arc<Groups>) {
    let (mut suspects, mut assessment) = (groups.transport().suspects(), groups.assessment());
    let mut driver = Driver {
        groups: Arc::clone(&groups),
        doubts: Doubts::default(),
        suspects: Suspects::new(),
        unfit: BTreeSet::new(),
        connections: BTreeMap::new(),
    };
    loop {
        let current = suspects.borrow_and_update().clone();
        let unfit = assessment.borrow_and_update().overdue_nodes();
        driver.observe(current, unfit);
        driver.poll_due().await;
        groups.takeovers.campaigns.retain(|id| groups.group(id).is_some());
        let now = groups.env().clock.now();
        let pause = driver.doubts.next_due().map_or(TAKEOVER_TICK, |due| due.since(now));
        tokio::select! {
            biased;
            Ok(()) = suspects.changed() => {}
            Ok(()) = assessment.changed() => {}
            () = groups.takeovers.has_prompts.notified() => {}
            () = tokio::time::sleep(pause.min(TAKEOVER_TICK)) => {}
        }
    }
}

struct Driver {
    groups: Arc<Groups>,
    doubts: Doubts,
    suspects: Suspects,
    /// The nodes that are unfit for some groups, which are to be taken over.
    unfit: BTreeSet<NodeId>,
    /// When the last connection to each member was made.
    connections: BTreeMap<NodeId, Instant>,
}

impl Driver {
    /// Raises the doubts that follow from suspicions, unfit nodes, new connections and prompts.
    fn observe(&mut self, suspects: Suspects, unfit: BTreeSet<NodeId>) {
        let groups = Arc::clone(&self.groups);
        let now = groups.env().clock.now();
        let mut doubted = self.reconnected();
        if suspects != self.suspects || unfit != self.unfit || !doubted.is_empty() {
            self.doubts.restart();
        }
        doubted.extend(suspects.keys());
        (self.suspects, self.unfit) = (suspects, unfit);
        let prompted = std::mem::take(&mut *groups.takeovers.prompted.lock());
        if doubted.is_empty() && prompted.is_empty() && self.unfit.is_empty() {
            return;
        }
        let until = now + groups.heartbeat() * DOUBT_BEATS;
        for replica in groups.all().into_iter().map(LocalReplica::of) {
            let id = replica.group.id();
            let leader = replica.voted_for();
            let is_doubted =
                prompted.contains(&id) || doubted.contains(&leader) || self.is_overdue(id, leader);
            if is_doubted && self.takes_part(&replica) {
                self.doubts.raise(id, replica.vote.leader_id, until);
            }
        }
        for id in prompted {
            self.doubts.prompt(id);
        }
    }

    /// Returns whether a group is to be taken over from another node, which is unfit for it.
    fn is_overdue(&self, group: GroupId, node: NodeId) -> bool {
        node != self.groups.node() && self.groups.fitness().assessment().is_overdue(group, node)
    }

    /// Returns the members to which the connection is new. They may have restarted before any
    /// suspicion was seen.
    fn reconnected(&mut self) -> BTreeSet<NodeId> {
        let members = self.groups.peer_verifier().other_members();
        self.connections.retain(|node, _| members.contains(node));
        let is_new = |node: &NodeId| {
            let Some(since) = self.groups.transport().connected_since(*node) else { return false };
            self.connections.insert(*node, since).is_some_and(|known| known != since)
        };
        members.into_iter().filter(is_new).collect_btree()
    }

    /// Returns whether a replica is a voter that does not lead, in a group that has had an election.
    fn takes_part(&self, replica: &LocalReplica) -> bool {
        let is_forgotten =
            planted::active(Bug::QuietForgotten) && !replica.group.quiesce_state().is_ticking();
        replica.role != ServerState::Leader
            && replica.vote.leader_id.term > 0
            && replica.is_voter(self.groups.node())
            && !is_forgotten
    }

    /// Returns the replica of a doubt, unless the doubt is settled: the replica has a new leader.
    fn unsettled(&self, id: GroupId, doubt: &Doubt) -> Option<LocalReplica> {
        let replica = LocalReplica::of(self.groups.group(id)?);
        let has_new_leader = replica.vote.committed && replica.vote.leader_id != doubt.vote;
        (self.takes_part(&replica) && !has_new_leader).then_some(replica)
    }

    /// Polls the groups that are due, and acts on the answers.
    async fn poll_due(&mut self) {
        let (mut due, mut replicas) = (Vec::new(), Vec::new());
        for (id, doubt) in self.doubts.due(self.groups.env().clock.now()) {
            match self.unsettled(id, &doubt) {
                Some(replica) => {
                    due.push((id, doubt));
                    replicas.push(replica);
                }
                None => self.doubts.remove(id),
            }
        }
        if !due.is_empty() {
            let result = poll::poll(&self.groups, &replicas).await;
            self.act(due, result);
        }
    }

    fn act(&mut self, due: Vec<(GroupId, Doubt)>, result: PollResult) {
        let PollResult { mut answers, round_trips } = result;
        let (node, now) = (self.groups.node(), self.groups.env().clock.now());
        let mut chosen: BTreeMap<NodeId, Vec<GroupId>> = BTreeMap::new();
        for (id, doubt) in due {
            self.doubts.postpone(id, now + round_trips);
            // The own answer is the newest: this node may have been paused since it asked.
            let Some(replica) = self.unsettled(id, &doubt) else { continue };
            let (own, mut answers) =
                (replica.state(&self.groups), answers.remove(&id).unwrap_or_default());
            // That an unfit node still leads is the reason for the poll.
            answers.retain(|from, state| {
                let leads = state.is_some_and(|state| state.activity == Activity::Leads);
                !(leads && self.is_overdue(id, *from))
            });
            answers.insert(node, Some(own));
            let choice = if planted::active(Bug::TakeoverWithoutPoll) && own.suspects {
                Choice::Candidate(node)
            } else {
                choose(id, node, replica.voters(), &answers)
            };
            match choice {
                Choice::LeaderIsWell => self.doubts.remove(id),
                Choice::Candidate(candidate) if candidate == node => {
                    chosen.entry(node).or_default().push(id);
                    let time = doubt.pause() + round_trips;
                    campaign::start(&self.groups, replica.group, replica.vote, time);
                }
                Choice::Candidate(other) if !doubt.is_prompted => {
                    chosen.entry(other).or_default().push(id);
                }
                Choice::Candidate(_) | Choice::Wait => {}
            }
        }
        if let Some(own) = chosen.remove(&node) {
            tracing::info!(groups = own.len(), "a quorum has lost its leader: taking over");
        }
        for (other, ids) in chosen {
            self.prompt(other, ids, round_trips);
        }
    }

    /// Tells a node that its replicas were chosen. It may be waiting for its next poll, or doubt
    /// nothing.
    fn prompt(&self, node: NodeId, ids: Vec<GroupId>, round_trips: Duration) {
        let groups = Arc::clone(&self.groups);
        self.groups.env().tasks.spawn("takeover prompt", async move {
            // The next poll prompts again.
            drop(poll::call(&groups, node, &Request::Prompt(ids), round_trips).await);
        });
    }
}
