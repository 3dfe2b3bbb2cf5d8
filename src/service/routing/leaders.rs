//! Knows who leads each group and which way leads to it, and ends calls to nodes that will not answer.
//!
//! A node with a replica learns the leader from that replica. A node without one remembers the node
//! that last did what only a leader can do. A node is *suspected* while it does not answer, and *unfit* while it
//! answers but is too sick to lead. A *relay* is a third node that carries calls around a broken link.
//!
//! Promises: a wrong leader or a false suspicion costs time, never a wrong answer: a call that is ended
//! here has an unknown outcome. A write that cannot be repeated is ended only when another leader is
//! known. Relies on the transport for suspicions, and on `consensus::fitness` for unfit nodes and relays.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use parking_lot::{MappedRwLockWriteGuard, RwLock, RwLockWriteGuard};
use tokio::sync::watch;
use tokio::time::sleep;

use tetrarch_consensus::Detours;
use tetrarch_consensus::fitness::Assessment;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::{CallChannel, Encoded, PeerError, Suspicion, Transport};
use tetrarch_placement::Catalog;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{Env, Instant};

use super::forward::Forwarded;
use super::retry::wait_until;
use super::skipped_followers::SkippedFollowers;
use crate::limits::{
    DEPOSED_WAIT_MAX, DEPOSED_WRITE_WAIT_MAX, FORWARD_MARGIN, FORWARD_WATCH_AFTER,
    LEADER_SEARCH_EVERY, READ_INDEX_WAIT_MAX,
};
use crate::local_groups::LocalGroups;
use crate::rpc_channels::FORWARD;

/// One call to another node on behalf of a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteAttempt {
    pub(crate) node: NodeId,
    pub(crate) group: GroupId,
    /// The known leader when the node was chosen.
    pub(crate) leader: Option<NodeId>,
    /// Whether the request may be sent again although it may have been executed.
    pub(crate) is_repeatable: bool,
    pub(crate) timeout: Duration,
}

/// What a node knows of the leaders of all groups.
#[derive(Debug)]
pub struct Leaders {
    env: Env,
    groups: Arc<dyn LocalGroups>,
    transport: Arc<dyn Transport>,
    pub detours: Detours,
    assessment: watch::Receiver<Assessment>,
    /// The groups without a replica here. Each new one displaces the dropped ones.
    remembered: RwLock<BTreeMap<GroupId, Remembered>>,
    /// The nodes whose replica was behind the query of a scan or watch. Each further query would wait there first.
    pub(crate) lagging: SkippedFollowers,
}

#[derive(Debug, Default)]
struct Remembered {
    leader: watch::Sender<Option<NodeId>>,
    /// When the replicas were last asked who leads.
    asked_at: Option<Instant>,
}

impl Leaders {
    pub(crate) fn new(
        env: &Env,
        groups: &Arc<dyn LocalGroups>,
        transport: &Arc<dyn Transport>,
    ) -> Arc<Self> {
        let groups = Arc::clone(groups);
        let transport = Arc::clone(transport);
        let assessment = groups.assessment();
        let remembered = RwLock::default();
        let detours = Detours::new(Arc::clone(&transport), assessment.clone());
        let lagging = SkippedFollowers::default();
        Arc::new(Self {
            env: env.clone(),
            groups,
            transport,
            detours,
            assessment,
            remembered,
            lagging,
        })
    }

    /// Returns the leader of a group, as far as this node knows.
    pub fn known(&self, group: GroupId) -> Option<NodeId> {
        if let Some(leader) = self.groups.leader(group) {
            return Some(leader);
        }
        let remembered = self.remembered(group)?;
        if self.groups.hosts(group) { None } else { Some(remembered) }
    }

    /// Returns whether a node seems to have failed: neither this node nor a relay reaches it.
    pub(crate) fn is_suspected(&self, node: NodeId) -> bool {
        self.detours.suspicion(node).is_some()
    }

    /// Returns whether no response is to be expected from another node: it is unfit, or neither this node nor a relay
    /// reaches it.
    pub(crate) fn has_failed(&self, node: NodeId) -> bool {
        let (is_unfit, has_relay) = {
            let assessment = self.assessment.borrow();
            (assessment.is_unfit(node), assessment.relays.contains_key(&node))
        };
        is_unfit || self.is_suspected(node) || !(has_relay || self.transport.is_connected(node))
    }

    /// Returns whether any node is absent or sick, which is cheap to know.
    pub(crate) fn has_sick_nodes(&self) -> bool {
        !self.assessment.borrow().nodes.is_empty()
    }

    /// Returns the round trip to the most distant node that votes; zero if all are near.
    pub(crate) fn longest_distance(&self) -> Duration {
        let Some(catalog) = self.groups.catalog().borrow().clone() else { return Duration::ZERO };
        let voters = catalog.present_nodes().filter(|(node, _)| !catalog.is_reader(*node));
        voters.filter_map(|(node, _)| self.transport.distance(node)).max().unwrap_or_default()
    }

    /// Returns the time limit of an attempt that has `near_limit` between near nodes. It may need the slowest link twice:
    /// to reach the leader, and for the leader's quorum.
    pub(crate) fn attempt_limit(&self, near_limit: Duration) -> Duration {
        near_limit + self.assessment.borrow().longest_round_trip * 2
    }

    /// Returns whether a node should get only the requests that no other can serve: it is unfit, or not reached
    /// directly.
    pub fn is_avoided(&self, node: NodeId) -> bool {
        let is_suspected = self.transport.suspicion(node).is_some();
        let assessment = self.assessment.borrow();
        is_suspected || assessment.is_unfit(node) || assessment.relays.contains_key(&node)
    }

    /// Returns whether to ask a node to hold its writes: it is reached, and is fit or may still lead a group.
    pub(crate) fn is_worth_a_hold(&self, node: NodeId) -> bool {
        let is_unfit = self.assessment.borrow().is_unfit(node);
        !self.is_suspected(node) && (!is_unfit || self.may_lead(node))
    }

    /// Returns whether a node has a replica of a group of which no other leader is known.
    fn may_lead(&self, node: NodeId) -> bool {
        let catalog = self.groups.catalog().borrow().clone();
        let mut groups = catalog.iter().flat_map(|catalog| catalog.groups_on(node));
        groups.any(|group| self.known(group).is_none_or(|leader| leader == node))
    }

    /// Returns whether the replica on this node may lag, because a broken link separates it from its leader.
    pub(crate) fn is_cut_off(&self, here: NodeId, group: GroupId) -> bool {
        let Some(leader) = self.groups.leader(group) else { return false };
        if leader == here {
            return false;
        }
        let is_link_broken = self.transport.suspicion(leader).is_some();
        self.assessment.borrow().is_cut_off(here, leader, is_link_broken)
    }

    /// Returns whether this node has a replica of a group that should serve weak reads.
    pub(crate) fn has_readable_replica(
        &self,
        catalog: &Catalog,
        here: NodeId,
        group: GroupId,
    ) -> bool {
        let voters = catalog.hosted_group(group).map_or(&[][..], |entry| &entry.replicas);
        if voters.contains(&here) {
            return true;
        }
        // The age of a read replica is unknown while it receives its rows, and after a restart without the voters.
        catalog.is_reader_of(group, here)
            && (self.groups.staleness(group).is_some()
                || voters.iter().all(|voter| self.has_failed(*voter)))
    }

    /// Returns whether a node is tried after all others, for a group with this leader.
    pub(crate) fn is_last_resort(&self, node: NodeId, leader: Option<NodeId>) -> bool {
        if leader == Some(node) { self.is_suspected(node) } else { self.is_avoided(node) }
    }

    /// Records that a node has done what only the leader can do.
    pub(crate) fn remember(&self, group: GroupId, leader: NodeId) {
        if !self.groups.hosts(group) && self.remembered(group) != Some(leader) {
            self.entry(group).leader.send_replace(Some(leader));
        }
    }

    /// Records that a node does not lead, or cannot be reached.
    pub(crate) fn forget(&self, group: GroupId, node: NodeId) {
        if let Some(Remembered { leader, .. }) = self.remembered.read().get(&group) {
            leader.send_if_modified(|leader| leader.take_if(|known| *known == node).is_some());
        }
    }

    /// Returns the pause before the replicas are tried again: a short one if only a request can find
    /// the successor of a failed leader, otherwise the usual one.
    pub(crate) fn pause(&self, group: GroupId, usual: Duration) -> Duration {
        let is_suspected = |node: NodeId| self.is_suspected(node);
        let is_searching = !self.groups.hosts(group)
            && self.remembered(group).is_none_or(is_suspected)
            && self.replicas(group).into_iter().any(is_suspected);
        if is_searching { usual.min(LEADER_SEARCH_EVERY) } else { usual }
    }

    /// Waits until the known leader is not `seen`, or the suspected nodes or the relays change. Cancel-safe.
    pub(crate) async fn changed(&self, group: GroupId, seen: Option<NodeId>) {
        let hosts = self.groups.hosts(group);
        let is_new = |leader: &Option<NodeId>| *leader != seen && (hosts || leader.is_some());
        let mut suspects = self.transport.suspects();
        let mut assessment = self.assessment.clone();
        assessment.mark_unchanged();
        tokio::select! {
            biased;
            () = wait_until(self.watch(group), is_new) => {}
            Ok(()) = suspects.changed() => {}
            Ok(()) = assessment.changed() => {}
        }
    }

    /// Returns the time that the other node gets for an attempt, so that its answer arrives in time.
    pub(super) fn time_at_receiver(&self, attempt: &RemoteAttempt) -> Duration {
        let margin = self.detours.time_limit(&[attempt.node], FORWARD_MARGIN, 1);
        attempt.timeout.saturating_sub(margin.min(attempt.timeout / 4))
    }

    /// Calls another node, through a relay if the link to it is broken, and waits as long as its answer can be
    /// expected. Cancel-safe.
    pub(crate) async fn call<Q, R>(
        &self,
        attempt: RemoteAttempt,
        call: &CallChannel<Q, R>,
        request: Encoded<Q>,
    ) -> Result<Encoded<R>, PeerError> {
        let RemoteAttempt { node, timeout, .. } = attempt;
        let suspicion = self.transport.suspicion(node);
        let relay = self.detours.relay_to(node);
        let transport: &dyn Transport = match (relay, suspicion) {
            (Some(_), _) => &self.detours,
            // A write to this node would only become uncertain. Its first reply ends the suspicion.
            (None, Some(Suspicion::Silent | Suspicion::Unreachable)) => {
                return Err(PeerError::not_sent("the node does not answer"));
            }
            (None, _) => &*self.transport,
        };
        let released = async {
            sleep(FORWARD_WATCH_AFTER).await;
            // Boxed, because every request would be larger by this future, and few get here.
            self.released(attempt, relay.unwrap_or(node)).boxed().await
        };
        tokio::select! {
            biased;
            result = call.call_encoded(transport, node, request, timeout) => result,
            reason = released => Err(PeerError::Unknown { reason: reason.to_owned() }),
        }
    }

    /// Waits until the attempt is to be ended; returns the reason. `next` is its node or a relay.
    async fn released(&self, attempt: RemoteAttempt, next: NodeId) -> &'static str {
        if planted::active(Bug::ForwardNeverReleased) {
            return pending().await;
        }
        let may_leave_relay = next != attempt.node && attempt.is_repeatable;
        let has_no_relay = |assessment: &Assessment| !assessment.relays.contains_key(&attempt.node);
        tokio::select! {
            biased;
            () = self.failed(RemoteAttempt { node: next, ..attempt }) => "the node has stopped answering",
            () = wait_until(self.assessment.clone(), has_no_relay), if may_leave_relay => "the relay has lost the node",
            () = self.deposed(attempt) => "the node has not answered, and another one leads the group",
        }
    }

    /// Waits until the node is suspected and, for a request that cannot be repeated, another one leads.
    async fn failed(&self, attempt: RemoteAttempt) {
        let RemoteAttempt { node, group, is_repeatable, .. } = attempt;
        let is_successor = |leader: &Option<NodeId>| {
            leader.is_some_and(|leader| leader != node && !self.is_suspected(leader))
        };
        loop {
            wait_until(self.transport.suspects(), |suspects| suspects.contains_key(&node)).await;
            if is_repeatable {
                return;
            }
            tokio::select! {
                biased;
                () = wait_until(self.transport.suspects(), |all| !all.contains_key(&node)) => {}
                () = wait_until(self.watch(group), is_successor) => return,
                () = self.search_successor(node, group) => {}
            }
        }
    }

    /// Waits until another leader has been known for a while. A node that has handed its leadership
    /// over still answers, and says for certain what became of the request.
    async fn deposed(&self, attempt: RemoteAttempt) {
        let RemoteAttempt { node, group, leader: seen, is_repeatable, .. } = attempt;
        let is_other = |leader: &Option<NodeId>| {
            *leader != seen && leader.is_some_and(|leader| leader != node)
        };
        let wait = if is_repeatable { DEPOSED_WAIT_MAX } else { DEPOSED_WRITE_WAIT_MAX };
        loop {
            tokio::select! {
                biased;
                () = wait_until(self.watch(group), is_other) => {}
                () = self.search_when_unfit(node, group) => {}
            }
            sleep(wait + 2 * self.transport.round_trip(node).unwrap_or_default()).await;
            if is_other(&self.known(group)) {
                return;
            }
        }
    }

    /// Searches the leader once a node is unfit. It then loses its groups, but its replies that say so may all come too
    /// late. Never returns.
    async fn search_when_unfit(&self, node: NodeId, group: GroupId) {
        wait_until(self.assessment.clone(), |assessment| assessment.is_unfit(node)).await;
        self.search_successor(node, group).await;
    }

    /// Asks the other replicas again and again who leads, if there is no replica here. All requests of a group
    /// share the questions. Never returns.
    async fn search_successor(&self, old_leader: NodeId, group: GroupId) {
        loop {
            let pause = sleep(LEADER_SEARCH_EVERY);
            if !self.groups.hosts(group) && self.begins_question(group) {
                let mut replicas = self.replicas(group);
                replicas.retain(|node| *node != old_leader && !self.is_suspected(*node));
                join_all(replicas.into_iter().map(|node| self.ask(group, node))).await;
            }
            pause.await;
        }
    }

    async fn ask(&self, group: GroupId, node: NodeId) {
        let request = Forwarded::read_index(group);
        if let Ok(Ok(_)) =
            FORWARD.call_at_any_distance(&self.detours, node, &request, READ_INDEX_WAIT_MAX).await
        {
            self.remember(group, node);
        }
    }

    fn begins_question(&self, group: GroupId) -> bool {
        let now = self.env.clock.now();
        let mut remembered = self.entry(group);
        let asked_at = &mut remembered.asked_at;
        // Half of the interval, so that a timer that is early by this clock does not skip a question.
        let is_due = asked_at.is_none_or(|at| now.since(at) >= LEADER_SEARCH_EVERY / 2);
        if is_due {
            *asked_at = Some(now);
        }
        is_due
    }

    fn remembered(&self, group: GroupId) -> Option<NodeId> {
        *self.remembered.read().get(&group)?.leader.borrow()
    }

    /// Locks what is remembered of a group, and adds the group if it is new.
    fn entry(&self, group: GroupId) -> MappedRwLockWriteGuard<'_, Remembered> {
        let catalog = self.groups.catalog().borrow().clone();
        let mut remembered = self.remembered.write();
        if let Some(catalog) = catalog
            && !remembered.contains_key(&group)
        {
            remembered.retain(|known, _| !catalog.is_dropped(*known));
        }
        RwLockWriteGuard::map(remembered, |remembered| remembered.entry(group).or_default())
    }

    fn watch(&self, group: GroupId) -> watch::Receiver<Option<NodeId>> {
        match self.groups.watch_leader(group) {
            Some(of_replica) => of_replica,
            None => self.entry(group).leader.subscribe(),
        }
    }

    fn replicas(&self, group: GroupId) -> Vec<NodeId> {
        let Some(catalog) = self.groups.catalog().borrow().clone() else { return Vec::new() };
        catalog.hosted_group(group).map(|entry| entry.replicas.clone()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    #[tokio::test(start_paused = true)]
    async fn leader_of_a_new_group_displaces_those_of_dropped_groups() {
        let world = World::new();
        let leaders = Arc::clone(&world.service(1, false).coordinator.leaders);
        let [live, dropped, new] = [1, 20, 21].map(GroupId);
        leaders.remember(live, NodeId(2));
        leaders.remember(dropped, NodeId(2));
        world.edit_catalog(|catalog| catalog.resharding.highest_group = dropped.0);
        leaders.remember(new, NodeId(2));
        assert!(leaders.remembered.read().keys().eq(&[live, new]));
    }
}
