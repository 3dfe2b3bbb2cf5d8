//! Tests takeovers with real replicas in virtual time, and pins the behaviour of openraft that they
//! rely on.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::poll::LocalReplica;
use super::*;
use crate::raft::group::{Group, RaftTiming};
use crate::raft::groups::{Groups, GroupsConfig};
use crate::raft::status::Role;
use crate::raft::types::{TransferRequest, Vote};
use crate::rpc_channels::{TAKEOVER, UNKNOWN_CHANNEL};
use crate::rpc_server::ConsensusRpcServer;
use crate::testing::{TIMING, WAIT_MAX, test_env, test_node};
use crate::{ProposeError, Proposed};
use tetrarch_model::Command;
use tetrarch_peer::memory::AcceptAllPeers;
use tetrarch_peer::{Channel, MemoryNetwork, PeerRequestHandler, PeerStream, Rejected};

const ID: GroupId = GroupId(1);
const HEARTBEAT: Duration = Duration::from_millis(300);

/// Time for a takeover with the flushes of the test nodes. openraft's timers need eight heartbeats.
const SOON: Duration = Duration::from_millis(100);

/// The request handler of a node of release 0.2.0, which counts the polls.
#[derive(Debug)]
struct Older(Arc<ConsensusRpcServer>, Arc<AtomicU64>);

#[async_trait]
impl PeerRequestHandler for Older {
    async fn call(&self, from: NodeId, channel: Channel, body: Bytes) -> Result<Bytes, Rejected> {
        if channel == TAKEOVER {
            self.1.fetch_add(1, Ordering::Relaxed);
            return Err(Rejected::new(UNKNOWN_CHANNEL));
        }
        self.0.call(from, channel, body).await
    }

    async fn stream(&self, from: NodeId, channel: Channel, header: Bytes, stream: PeerStream) {
        self.0.stream(from, channel, header, stream).await;
    }

    async fn bulk(
        &self,
        from: NodeId,
        channel: Channel,
        header: Bytes,
        body: mpsc::Receiver<io::Result<Bytes>>,
    ) -> Result<Bytes, Rejected> {
        self.0.bulk(from, channel, header, body).await
    }
}

/// Nodes whose groups are all led by node 1 at first.
struct Cluster {
    network: MemoryNetwork,
    nodes: Vec<Arc<Groups>>,
    refused_polls: Arc<AtomicU64>,
}

impl Cluster {
    async fn new(nodes: u64) -> Self {
        Self::with(nodes, 1, None).await
    }

    async fn with(count: u64, groups: u64, older: Option<u64>) -> Self {
        let network = MemoryNetwork::new(1);
        network.set_delay(Duration::from_millis(1), Duration::from_millis(1));
        let mut cluster = Self { network, nodes: Vec::new(), refused_polls: Arc::default() };
        for node in 1..=count {
            cluster.start(NodeId(node), older == Some(node));
        }
        for id in (1..=groups).map(GroupId) {
            for node in &cluster.nodes {
                node.open(id).await.unwrap();
            }
            let first = cluster.node(1).group(id).unwrap();
            first.raft().initialize((1..=count).collect::<BTreeSet<_>>()).await.unwrap();
        }
        let has_begun = |group: &Arc<Group>| group.status().applied >= Some(1);
        time_until(|| cluster.nodes.iter().all(|node| node.all().iter().all(has_begun))).await;
        cluster
    }

    fn start(&mut self, node: NodeId, is_older: bool) {
        let (mut config, rpc_server) = test_node(&self.network, node, test_env());
        if is_older {
            let handler = Arc::new(Older(Arc::clone(&rpc_server), Arc::clone(&self.refused_polls)));
            let policy = Arc::new(AcceptAllPeers { node });
            config.transport = Arc::new(self.network.attach(config.env.clone(), policy, handler));
        }
        let timing = RaftTiming { heartbeat: HEARTBEAT, ..TIMING };
        let groups = Arc::new(Groups::new(GroupsConfig { timing, ..config }).unwrap());
        rpc_server.open(Arc::clone(&groups));
        if !is_older {
            groups.env().tasks.spawn("takeover", run(Arc::clone(&groups)));
        }
        self.nodes.push(groups);
    }

    fn node(&self, node: u64) -> &Arc<Groups> {
        self.nodes.iter().find(|groups| groups.node().0 == node).unwrap()
    }

    fn replica(&self, node: u64) -> Arc<Group> {
        self.node(node).group(ID).unwrap()
    }

    fn vote(&self, node: u64) -> Vote {
        LocalReplica::of(self.replica(node)).vote
    }

    fn kill(&self, node: u64) {
        self.node(node).env().tasks.stop();
        self.network.detach(NodeId(node));
    }

    fn cut(&self, a: u64, b: u64) {
        self.network.cut(NodeId(a), NodeId(b));
        self.network.cut(NodeId(b), NodeId(a));
    }

    /// Returns the node other than 1 that has committed an entry as the leader of a group.
    fn successor(&self, id: GroupId) -> Option<u64> {
        let leads = |node: &&Arc<Groups>| node.group(id).unwrap().claim().is_some();
        self.nodes[1..].iter().find(leads).map(|node| node.node().0)
    }

    async fn time_until_replaced(&self) -> Duration {
        time_until(|| self.successor(ID).is_some()).await
    }

    fn takeovers(&self) -> u64 {
        self.nodes.iter().map(|node| node.metrics().takeovers.get()).sum()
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
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < WAIT_MAX, "the condition never holds");
        sleep(Duration::from_millis(1)).await;
    }
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn openraft_elects_at_once_after_a_transfer_to_itself() {
    let cluster = Cluster::new(3).await;
    let (old, replica) = (cluster.vote(2), cluster.replica(2));
    replica.raft().runtime_config().elect(false);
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
        let cluster = Cluster::new(3).await;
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
    let cluster = Cluster::new(3).await;
    // Node 3 is chosen for this group, and has polled in vain for long.
    cluster.cut(1, 3);
    sleep(Duration::from_millis(4400)).await;
    assert_eq!(cluster.takeovers(), 0);
    cluster.kill(1);
    assert!(cluster.time_until_replaced().await < SOON);
    assert_eq!(cluster.successor(ID), Some(3));
}

#[tokio::test(start_paused = true)]
async fn two_dead_nodes_of_five_are_replaced() {
    let cluster = Cluster::new(5).await;
    cluster.kill(1);
    cluster.kill(3);
    assert!(cluster.time_until_replaced().await < SOON);
}

#[tokio::test(start_paused = true)]
async fn candidate_that_dies_is_replaced() {
    let cluster = Cluster::new(5).await;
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
        let cluster = Cluster::new(3).await;
        let replica = cluster.replica(unfit);
        replica.campaign_gate().set_disk_well(replica.raft(), false);
        cluster.kill(1);
        assert!(cluster.time_until_replaced().await < SOON);
        assert_eq!(cluster.successor(ID), Some(fit));
    }
}

#[tokio::test(start_paused = true)]
async fn older_voter_is_polled_once_and_the_timers_elect() {
    let cluster = Cluster::with(3, 1, Some(3)).await;
    cluster.kill(1);
    cluster.time_until_replaced().await;
    assert_eq!((cluster.takeovers(), cluster.refused_polls.load(Ordering::Relaxed)), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn quorum_of_newer_voters_takes_over_beside_an_older_one() {
    let cluster = Cluster::with(5, 1, Some(3)).await;
    cluster.kill(1);
    assert!(cluster.time_until_replaced().await < SOON);
}

async fn all_groups_are_replaced(groups: u64, within: Duration) {
    let cluster = Cluster::with(3, groups, None).await;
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
        let cluster = Cluster::new(3).await;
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
    let cluster = Cluster::new(3).await;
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
