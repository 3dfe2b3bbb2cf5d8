//! Tests takeovers with real replicas in virtual time, and pins the behaviour of openraft that they
//! rely on.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::poll::LocalReplica;
use super::*;
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use crate::raft::status::Role;
use crate::raft::types::{TransferRequest, Vote};
use crate::testing::{Cluster, WAIT_MAX, poll_until};
use crate::{ProposeError, Proposed};
use tetrarch_model::{Command, NodeId};

const ID: GroupId = GroupId(1);
const HEARTBEAT: Duration = Duration::from_millis(300);

/// Time for a takeover with the flushes of the test nodes. openraft's timers need eight heartbeats.
const SOON: Duration = Duration::from_millis(100);

impl Cluster {
    async fn of(nodes: u64) -> Self {
        Self::with(nodes, 1).await
    }

    /// Returns nodes whose groups are all led by node 1.
    async fn with(count: u64, groups: u64) -> Self {
        let mut cluster = Self::new(HEARTBEAT);
        cluster.network.set_delay(Duration::from_millis(1), Duration::from_millis(1));
        for id in 1..=count {
            let node = cluster.start(id).await;
            node.env().tasks.spawn("takeover", run(Arc::clone(&node)));
        }
        for id in (1..=groups).map(GroupId) {
            for node in cluster.nodes.values() {
                node.open(id).await.unwrap();
            }
            let first = cluster.node(1).group(id).unwrap();
            first.raft().initialize((1..=count).collect::<BTreeSet<_>>()).await.unwrap();
        }
        let has_begun = |group: &Arc<Group>| group.status().applied >= Some(1);
        time_until(|| cluster.nodes.values().all(|node| node.all().iter().all(has_begun))).await;
        cluster
    }

    fn vote(&self, node: u64) -> Vote {
        LocalReplica::of(self.replica(node)).vote
    }

    /// Returns the node other than 1 that has committed an entry as the leader of a group.
    fn successor(&self, id: GroupId) -> Option<u64> {
        let leads = |node: &&Arc<Groups>| node.group(id).unwrap().claim().is_some();
        self.nodes.values().skip(1).find(leads).map(|node| node.node().0)
    }

    async fn time_until_replaced(&self) -> Duration {
        time_until(|| self.successor(ID).is_some()).await
    }

    fn takeovers(&self) -> u64 {
        self.nodes.values().map(|node| node.metrics().takeovers.get()).sum()
    }

    async fn write(&self, node: u64) -> Result<Proposed, ProposeError> {
        let (groups, command) =
            (self.node(node), Command::SetOwnership { ranges: vec![], epoch: 1 });
        groups.propose(ID, command.encode(), groups.env().clock.now() + WAIT_MAX).await
    }

    /// Lets a replica campaign as a takeover does, without a poll.
    async fn transfer_to_itself(&self, node: u64, vote: Vote) {
        let request = TransferRequest::new(vote, node, None);
        drop(self.replica(node).raft().handle_transfer_leader(request).await.unwrap());
    }
}

async fn time_until(condition: impl Fn() -> bool) -> Duration {
    poll_until(Duration::from_millis(1), WAIT_MAX, condition).await
}

#[tokio::test(start_paused = true)]
async fn openraft_elects_at_once_after_a_transfer_to_itself() {
    let cluster = Cluster::of(3).await;
    let (old, replica) = (cluster.vote(2), cluster.replica(2));
    replica.quiesce_state().set_ticker(false);
    // The leader is well and all leases are valid, so a pre-vote would fail.
    cluster.transfer_to_itself(2, old).await;
    assert!(cluster.time_until_replaced().await < SOON);
    assert_eq!(cluster.successor(ID), Some(2));

    let new = cluster.vote(2);
    cluster.transfer_to_itself(3, old).await;
    sleep(HEARTBEAT).await;
    assert_eq!([cluster.vote(2), cluster.vote(3)], [new; 2], "a changed vote cancels the call");
}

#[tokio::test(start_paused = true)]
async fn longest_log_replaces_a_dead_leader_in_one_election() {
    for (behind, ahead) in [(2, 3), (3, 2)] {
        let cluster = Cluster::of(3).await;
        let term = cluster.vote(1).leader_id.term;
        cluster.cut(1, behind);
        cluster.write(1).await.unwrap();
        cluster.kill(1);
        cluster.network.heal_all();
        assert!(cluster.time_until_replaced().await < SOON);
        sleep(HEARTBEAT * 10).await;
        assert_eq!((cluster.successor(ID), cluster.takeovers()), (Some(ahead), 1));
        assert_eq!(cluster.vote(behind).leader_id.term, term + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn voter_that_waits_for_its_next_poll_is_prompted() {
    let cluster = Cluster::of(3).await;
    // Node 3 is chosen for this group, and has polled in vain for long.
    cluster.cut(1, 3);
    sleep(Duration::from_millis(4400)).await;
    assert_eq!(cluster.takeovers(), 0);
    cluster.kill(1);
    assert!(cluster.time_until_replaced().await < SOON);
    assert_eq!(cluster.successor(ID), Some(3));
}

#[tokio::test(start_paused = true)]
async fn campaign_is_forgotten_with_its_replica() {
    let cluster = Cluster::of(3).await;
    cluster.kill(1);
    cluster.time_until_replaced().await;
    let node = cluster.node(cluster.successor(ID).unwrap());
    sleep(limits::TAKEOVER_TICK * 2).await;
    assert!(node.takeovers.campaigns.of(ID).is_some());
    node.remove_replica(ID).await.unwrap();
    time_until(|| node.takeovers.campaigns.of(ID).is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn two_dead_nodes_of_five_are_replaced() {
    let cluster = Cluster::of(5).await;
    cluster.kill(1);
    cluster.kill(3);
    assert!(cluster.time_until_replaced().await < SOON);
}

#[tokio::test(start_paused = true)]
async fn voter_with_the_lease_of_an_earlier_leader_votes() {
    let cluster = Cluster::of(5).await;
    let old = cluster.vote(5);
    cluster.cut(2, 5);
    cluster.transfer_to_itself(2, old).await;
    time_until(|| [3, 4].iter().all(|node| cluster.replica(*node).leader() == Some(NodeId(2))))
        .await;
    assert_eq!(cluster.vote(5), old);
    cluster.kill(1);
    cluster.kill(2);
    cluster.network.heal_all();
    let leads = |node| cluster.replica(node).claim().is_some();
    assert!(time_until(|| leads(3) || leads(4)).await < SOON);
}

#[tokio::test(start_paused = true)]
async fn election_timer_needs_the_ticker_and_an_open_gate() {
    let cluster = Cluster::of(3).await;
    let (old, replica) = (cluster.vote(2), cluster.replica(2));
    for node in 1..=3 {
        cluster.replica(node).quiesce_state().set_ticker(false);
    }
    for is_ticking in [false, true] {
        replica.campaign_gate().set_fit(replica.raft(), !is_ticking);
        replica.quiesce_state().set_ticker(is_ticking);
        sleep(HEARTBEAT * 20).await;
        assert_eq!(cluster.vote(2), old);
    }
    replica.campaign_gate().set_fit(replica.raft(), true);
    assert!(cluster.time_until_replaced().await < SOON);
}

#[tokio::test(start_paused = true)]
async fn candidate_that_dies_is_replaced() {
    let cluster = Cluster::of(5).await;
    cluster.kill(1);
    let has_voted_for_3 = || cluster.replica(2).vote_tracker().latest_vote().unwrap().node_id == 3;
    time_until(has_voted_for_3).await;
    cluster.kill(3);
    assert!(cluster.time_until_replaced().await < SOON * 2);
    assert_ne!(cluster.successor(ID), Some(3));
}

#[tokio::test(start_paused = true)]
async fn replica_with_a_closed_gate_only_votes() {
    for (unfit, fit) in [(2, 3), (3, 2)] {
        let cluster = Cluster::of(3).await;
        let replica = cluster.replica(unfit);
        replica.campaign_gate().set_fit(replica.raft(), false);
        cluster.kill(1);
        assert!(cluster.time_until_replaced().await < SOON);
        assert_eq!(cluster.successor(ID), Some(fit));
    }
}

async fn all_groups_are_replaced(groups: u64, within: Duration) {
    let cluster = Cluster::with(3, groups).await;
    cluster.kill(1);
    let successors = || (1..=groups).filter_map(|id| cluster.successor(GroupId(id)));
    let time = time_until(|| successors().count() as u64 == groups).await;
    assert!(time < within, "{time:?}");
    assert_eq!(cluster.takeovers(), groups, "one election for each group");
    assert_eq!(successors().filter(|node| *node == 2).count() as u64, groups / 2);
}

#[tokio::test(start_paused = true)]
async fn more_groups_than_run_at_once_are_all_replaced() {
    all_groups_are_replaced(2 * limits::CAMPAIGNS_MAX as u64 + 2, SOON * 2).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "long: 3,000 replicas"]
async fn thousand_groups_are_all_replaced() {
    all_groups_are_replaced(1000, SOON * 5).await;
}

#[tokio::test(start_paused = true)]
async fn new_leader_holds_requests_until_its_first_quorum() {
    for role in [Role::Candidate, Role::Leader] {
        let cluster = Cluster::of(3).await;
        let replica = cluster.replica(2);
        cluster.transfer_to_itself(2, cluster.vote(2)).await;
        time_until(|| replica.status().role == role).await;
        assert!(replica.raft().as_leader().ok().and_then(|own| own.last_quorum_acked()).is_none());
        let deadline = cluster.node(2).env().clock.now() + WAIT_MAX;
        let (written, read) = tokio::join!(cluster.write(2), replica.barrier(deadline));
        assert!(written.is_ok() && read.is_ok(), "at a {role:?}: {written:?}, {read:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn candidate_without_votes_holds_requests_once() {
    let cluster = Cluster::of(3).await;
    cluster.cut(2, 1);
    cluster.cut(2, 3);
    cluster.transfer_to_itself(2, cluster.vote(2)).await;
    time_until(|| cluster.replica(2).status().role == Role::Candidate).await;
    let began = Instant::now();
    for _ in 0..2 {
        assert_eq!(cluster.write(2).await, Err(ProposeError::NotLeader { leader: None }));
    }
    assert!((HEARTBEAT * 3..HEARTBEAT * 4).contains(&began.elapsed()), "{:?}", began.elapsed());
}
