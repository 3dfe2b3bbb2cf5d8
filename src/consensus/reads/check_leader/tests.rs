//! Tests what counts as a quorum, how votes confirm a leader, and what happens when a replica is
//! removed or too many reads wait.

use bytes::Bytes;
use futures_util::stream::BoxStream;
use proptest::prelude::*;

use super::*;
use crate::error::ReadError;
use crate::maintenance::lease_table::LeaseTable;
use crate::raft::group::{Group, GroupParts};
use crate::raft::groups::{Groups, GroupsConfig};
use crate::raft::log_store::LogStore;
use crate::raft::state_machine::StateMachine;
use crate::raft::types::{LogId, Membership, Vote, VoteRequest};
use crate::rpc_server::check_leader;
use crate::testing::{TIMING, WAIT_MAX, test_env, test_node};
use tetrarch_peer::{Channel, MemoryNetwork, PeerError, PeerStream, Priority};
use tetrarch_runtime::{Instant, boxed};

fn pending_check(configs: &[&[u64]]) -> PendingCheck {
    let configs: Vec<BTreeSet<u64>> =
        configs.iter().map(|config| config.iter().copied().collect()).collect();
    PendingCheck::new(claim(1, configs))
}

/// Creates a claim of node 1 with the membership that the log has at an index.
fn claim(index: u64, configs: Vec<BTreeSet<u64>>) -> LeadershipClaim {
    let leader = LeaderId { term: 3, node_id: 1 };
    let membership = Membership::new_with_defaults(configs, BTreeSet::from([9]));
    let at = LogId::new(leader, index);
    let membership = Arc::new(StoredMembership::new(Some(at), membership));
    LeadershipClaim { group: GroupId(4), leader, membership, is_for_read: true }
}

/// A transport to nodes that never answer.
#[derive(Debug)]
struct Silent;

#[boxed]
impl Transport for Silent {
    async fn call(
        &self,
        _: NodeId,
        _: Channel,
        _: Priority,
        _: Bytes,
        _: Duration,
    ) -> Result<Bytes, PeerError> {
        std::future::pending().await
    }

    async fn open_stream(
        &self,
        _: NodeId,
        _: Channel,
        _: Priority,
        _: Bytes,
    ) -> Result<PeerStream, PeerError> {
        Err(PeerError::not_sent("no streams here"))
    }

    async fn send_bulk(
        &self,
        _: NodeId,
        _: Channel,
        _: Bytes,
        _: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Bytes, PeerError> {
        Err(PeerError::not_sent("no bulk transfers here"))
    }

    fn is_connected(&self, _: NodeId) -> bool {
        true
    }

    fn connected_since(&self, _: NodeId) -> Option<Instant> {
        None
    }
}

fn check_task() -> CheckTask {
    CheckTask {
        node: NodeId(1),
        transport: Arc::new(Silent),
        rollback_detector: Arc::new(RollbackDetector::default()),
        metrics: ConsensusMetrics::default(),
        next: 0,
        rounds: BTreeMap::new(),
        calls: FuturesUnordered::new(),
        in_flight: BTreeMap::new(),
    }
}

#[test]
fn voter_majority_confirms_without_learners() {
    let mut check = pending_check(&[&[1, 2, 3]]);
    check.granted.extend([1, 9]);
    assert_eq!(check.outcome(), None);
    check.granted.insert(3);
    assert_eq!(check.outcome(), Some(LeadershipCheck::Confirmed));
}

#[test]
fn claim_fails_when_no_majority_is_possible() {
    let mut check = pending_check(&[&[1, 2, 3]]);
    check.granted.insert(1);
    check.denied.insert(2);
    assert_eq!(check.outcome(), None);
    check.denied.insert(3);
    assert_eq!(check.outcome(), Some(LeadershipCheck::Unconfirmed));
}

#[test]
fn joint_membership_needs_both_majorities() {
    let mut check = pending_check(&[&[1, 2, 3], &[3, 4, 5]]);
    check.granted.extend([1, 2, 3]);
    assert_eq!(check.outcome(), None);
    check.granted.insert(4);
    assert_eq!(check.outcome(), Some(LeadershipCheck::Confirmed));
}

#[test]
fn claim_without_voters_is_unconfirmed() {
    assert_eq!(pending_check(&[]).outcome(), Some(LeadershipCheck::Unconfirmed));
}

#[test]
fn newest_membership_decides_waiting_claims() {
    let (answer, _waits) = oneshot::channel();
    let mut check = pending_check(&[&[1, 2, 3]]);
    check.join(claim(2, vec![BTreeSet::from([1, 4, 5])]), answer);
    check.granted.extend([1, 2, 3]);
    assert_eq!(check.outcome(), None);
    check.granted.insert(4);
    assert_eq!(check.outcome(), Some(LeadershipCheck::Confirmed));
    let (answer, _waits) = oneshot::channel();
    check.join(claim(1, vec![BTreeSet::from([1])]), answer);
    check.granted.remove(&4);
    assert_eq!(check.outcome(), None, "an older membership that came later changes nothing");
}

#[tokio::test(start_paused = true)]
async fn requests_to_silent_node_are_limited() {
    let mut task = check_task();
    let (_queue, mut waiting) = mpsc::channel(1);
    let voters = || vec![BTreeSet::from([1, 2, 3])];
    for _ in 0..CHECK_LEADER_ROUNDS_MAX {
        let (answer, mut answered) = oneshot::channel();
        task.start_round(Some((claim(1, voters()), answer)), &mut waiting);
        assert!(answered.try_recv().is_err(), "node 3 may still confirm");
        // Node 3 confirms, and node 2 does not answer.
        let key = (GroupId(4), LeaderId { term: 3, node_id: 1 });
        task.handle_reply(CheckReply {
            round: task.next,
            peer: NodeId(3),
            keys: vec![key],
            votes: Some(vec![true]),
        });
        assert_eq!(answered.try_recv(), Ok(LeadershipCheck::Confirmed));
    }
    let open = task.calls.len();
    let (answer, mut answered) = oneshot::channel();
    task.start_round(Some((claim(1, voters()), answer)), &mut waiting);
    assert_eq!(task.calls.len(), open + 1, "only node 3 gets a request");
    assert!(answered.try_recv().is_err());
    let key = (GroupId(4), LeaderId { term: 3, node_id: 1 });
    task.handle_reply(CheckReply {
        round: task.next,
        peer: NodeId(3),
        keys: vec![key],
        votes: Some(vec![false]),
    });
    assert_eq!(answered.try_recv(), Ok(LeadershipCheck::Unconfirmed));
    // A reply of node 2, however late, allows another request.
    task.handle_reply(CheckReply { round: 1, peer: NodeId(2), keys: vec![key], votes: None });
    let (answer, _waits) = oneshot::channel();
    task.start_round(Some((claim(1, voters()), answer)), &mut waiting);
    assert_eq!(task.calls.len(), open + 3);
}

const ID: GroupId = GroupId(4);

/// Creates the components for the replicas of node 1.
fn groups_config() -> GroupsConfig {
    let (config, _rpc_server) = test_node(&MemoryNetwork::new(1), NodeId(1), test_env());
    GroupsConfig { transport: Arc::new(Silent), ..config }
}

/// Starts a replica that uses `leadership_checker` and leads a group of which it is the only voter.
async fn alone(config: &GroupsConfig, leadership_checker: LeadershipChecker) -> Group {
    let (state, tasks) = (config.state.clone(), config.env.tasks.clone());
    let parts = GroupParts {
        id: ID,
        node: config.node,
        log: LogStore::new(config.log.clone(), ID),
        machine: StateMachine::open(ID, state, tasks, None, Arc::new(LeaseTable::default()))
            .unwrap(),
        network: crate::testing::network(ID, config),
        config: TIMING.config().unwrap(),
        state: config.state.clone(),
        leadership_checker: Arc::new(leadership_checker),
        metrics: config.metrics.clone(),
    };
    let group = Group::start(parts, &config.env).await.unwrap();
    lead(&group).await;
    group
}

/// Initializes the group of a replica, and waits until the replica can claim that it leads.
async fn lead(group: &Group) {
    group.raft().initialize(BTreeMap::from([(1, openraft::EmptyNode {})])).await.unwrap();
    let wait = group.raft().wait(Some(WAIT_MAX));
    wait.applied_index_at_least(Some(1), "an entry of its own").await.unwrap();
}

/// Returns whether node 1 confirms this leader.
fn confirms(groups: &Groups, leader: LeaderId) -> bool {
    check_leader(groups, vec![(ID, leader)]).reply == [true]
}

#[tokio::test(start_paused = true)]
async fn replica_keeps_vote_across_removal() {
    let groups = Groups::new(groups_config()).unwrap();
    let (old, new) = (LeaderId { term: 1, node_id: 1 }, LeaderId { term: 5, node_id: 2 });
    assert!(!confirms(&groups, old), "there is no replica yet");
    lead(&groups.open(ID).await.unwrap()).await;
    assert!(confirms(&groups, old));
    groups.remove_replica(ID).await.unwrap();
    assert!(!confirms(&groups, old));
    let back = groups.open(ID).await.unwrap();
    assert!(confirms(&groups, old) && !confirms(&groups, new));
    // A replica that starts with the vote of an elected leader grants no other for one lease.
    tokio::time::sleep(Duration::from_millis(back.raft().config().election_timeout_max + 1)).await;
    let request = VoteRequest::new(Vote { leader_id: new, committed: false }, None);
    assert!(back.raft().vote(request).await.unwrap().vote_granted);
    assert!(confirms(&groups, new) && !confirms(&groups, old));
    groups.remove_replica(ID).await.unwrap();
    groups.open(ID).await.unwrap();
    assert!(confirms(&groups, new) && !confirms(&groups, old), "a later vote is kept as well");
}

#[tokio::test(start_paused = true)]
async fn leader_that_is_being_removed_serves_no_read() {
    let groups = Groups::new(groups_config()).unwrap();
    let group = groups.open(ID).await.unwrap();
    lead(&group).await;
    let deadline = groups.env().clock.now() + WAIT_MAX;
    assert!(group.barrier(deadline).await.is_ok());
    // The replica still believes that it leads, and its only voter would confirm that.
    let mut stopping = Box::pin(group.stop());
    assert!(futures_util::poll!(&mut stopping).is_pending());
    assert_eq!(group.barrier(deadline).await, Err(ReadError::NotHere));
    stopping.await;
    assert!(group.barrier(deadline).await.is_err());
    groups.remove_replica(ID).await.unwrap();
    assert!(group.barrier(deadline).await.is_err());
    groups.open(ID).await.unwrap();
    assert!(group.barrier(deadline).await.is_err(), "the new replica is a different one");
}

#[tokio::test(start_paused = true)]
async fn read_is_refused_when_claim_queue_is_full() {
    let config = groups_config();
    let (queue, waiting) = mpsc::channel(1);
    let (answer, _waits) = oneshot::channel();
    queue.try_send((claim(1, vec![BTreeSet::from([1])]), answer)).unwrap();
    let group = alone(&config, LeadershipChecker { queue }).await;
    let deadline = config.env.clock.now() + WAIT_MAX;
    assert_eq!(group.barrier(deadline).await, Err(ReadError::Overloaded));
    // The task that checks claims has ended.
    drop(waiting);
    assert!(matches!(group.barrier(deadline).await, Err(ReadError::Stopped { .. })));
}

#[tokio::test(start_paused = true)]
async fn read_with_undecided_claim_ends_at_deadline() {
    let config = groups_config();
    let (queue, _waiting) = mpsc::channel(8);
    let group = alone(&config, LeadershipChecker { queue }).await;
    let deadline = config.env.clock.now() + Duration::from_millis(20);
    assert_eq!(group.barrier(deadline).await, Err(ReadError::TimedOut));
}

proptest! {
    #[test]
    fn no_two_claims_are_confirmed_by_the_same_votes(
        voters in proptest::collection::btree_set(1u64..8, 1..6),
        extra in proptest::collection::btree_set(1u64..8, 0..6),
        promises in proptest::collection::vec(any::<bool>(), 8),
    ) {
        let voters: Vec<u64> = voters.into_iter().collect();
        let extra: Vec<u64> = extra.into_iter().collect();
        let mut configs: Vec<&[u64]> = vec![&voters];
        if !extra.is_empty() {
            configs.push(&extra);
        }
        let (mut one, mut other) = (pending_check(&configs), pending_check(&configs));
        for (voter, to_one) in (1u64..).zip(promises) {
            let (yes, no) = if to_one { (&mut one, &mut other) } else { (&mut other, &mut one) };
            yes.granted.insert(voter);
            no.denied.insert(voter);
        }
        let both = (one.outcome(), other.outcome()) == (Some(LeadershipCheck::Confirmed), Some(LeadershipCheck::Confirmed));
        prop_assert!(!both);
        prop_assert!(one.outcome().is_some() && other.outcome().is_some());
    }
}
