//! Tests reads while the leader applies entries later than its follower.

use std::collections::BTreeSet;
use std::pin::pin;

use futures_util::poll;

use super::*;
use crate::ReadError;
use crate::error::ProposeError;
use crate::maintenance::lease_table::LeaseTable;
use crate::raft::deletion::delete_replica;
use crate::raft::groups::{Groups, GroupsConfig};
use crate::testing::{TIMING, WAIT_MAX, test_env, test_node};
use tetrarch_model::{
    Action, Command, KeyExpiry, KeyOp, NamespaceId, NamespaceSpec, OWNED_KEY, Ownership,
    Precondition, Request, ReturnRow, Slot, SlotRange, WriteOp, data_key,
};
use tetrarch_peer::MemoryNetwork;
use tetrarch_runtime::Instant;

const ID: GroupId = GroupId(4);

/// A group that node 1 leads, with node 2 as the other voter.
struct Pair {
    leader: Arc<Group>,
    /// While it holds `true`, the leader applies nothing.
    held: watch::Sender<bool>,
    /// The applied states of the nodes.
    states: [State; 2],
    follower: Arc<Groups>,
    /// The components of the leader's node.
    config: GroupsConfig,
}

impl Pair {
    async fn new() -> Self {
        let network = MemoryNetwork::new(1);
        // Without a delay, a read that asks again and again would never reach its deadline.
        network.set_delay(Duration::from_millis(1), Duration::from_millis(1));
        let (config, _rpc_server) = test_node(&network, NodeId(1), test_env());
        let (other, rpc_server) = test_node(&network, NodeId(2), test_env());
        let states = [config.state.clone(), other.state.clone()];
        let follower = Arc::new(Groups::new(other).unwrap());
        rpc_server.open(Arc::clone(&follower));
        follower.open(ID).await.unwrap();

        let (held, is_held) = watch::channel(false);
        let (state, tasks) = (config.state.clone(), config.env.tasks.clone());
        let mut machine =
            StateMachine::open(ID, state, tasks, None, Arc::new(LeaseTable::default())).unwrap();
        machine.held = Some(is_held);
        let leadership_checker = LeadershipChecker::start(
            config.node,
            Arc::clone(&config.transport),
            Arc::clone(&config.rollback_detector),
            &config.env.tasks,
            config.metrics.clone(),
        );
        let parts = GroupParts {
            id: ID,
            node: config.node,
            log: LogStore::new(config.log.clone(), ID),
            machine,
            network: crate::testing::network(ID, &config),
            config: TIMING.config().unwrap(),
            state: config.state.clone(),
            leadership_checker: Arc::new(leadership_checker),
            metrics: config.metrics.clone(),
        };
        let leader = Arc::new(Group::start(parts, &config.env).await.unwrap());
        leader.raft().initialize(BTreeSet::from([1, 2])).await.unwrap();
        let wait = leader.raft().wait(Some(WAIT_MAX));
        wait.applied_index_at_least(Some(1), "an entry of its own").await.unwrap();
        let pair = Self { leader, held, states, follower, config };
        pair.propose(&own(1)).await;
        let last = pair.states[0].applied_index(ID.0);
        pair.follower.wait_applied(ID, last, pair.deadline()).await.unwrap();
        pair
    }

    fn deadline(&self) -> Instant {
        self.leader.env.clock.now() + WAIT_MAX
    }

    /// Proposes a command and waits until the leader has applied it.
    async fn propose(&self, command: &Command) {
        let (proposals, deadline) = (self.leader.proposals(), self.deadline());
        proposals.propose(&self.leader.env, command.encode(), deadline).await.unwrap();
    }

    /// Lets the follower apply a command while the leader applies nothing; returns the index of the
    /// command.
    async fn applied_by_the_follower_alone(&self, command: &Command) -> u64 {
        let [here, there] = &self.states;
        let before = here.applied_index(ID.0);
        self.held.send_replace(true);
        let mut applied = there.applied_watch(ID.0);
        let shown = tokio::select! {
            () = self.propose(command) => panic!("the leader applied it"),
            shown = applied.wait_for(|applied| *applied > before) => *shown.unwrap(),
        };
        assert_eq!(here.applied_index(ID.0), before, "the leader applies nothing");
        shown
    }

    /// Reads at the leader, which applies entries again once the read has begun.
    async fn read_index(&self) -> u64 {
        let mut read = pin!(self.leader.barrier(self.deadline()));
        assert!(poll!(&mut read).is_pending());
        self.held.send_replace(false);
        read.await.unwrap()
    }
}

fn own(epoch: u64) -> Command {
    let (first, last) = (Slot::new(0).unwrap(), Slot::new(9).unwrap());
    Command::SetOwnership { ranges: vec![SlotRange { first, last }], epoch }
}

fn put(key: &'static [u8]) -> Command {
    let id = NamespaceId(9);
    let space =
        NamespaceSpec { id, ordered: false, recorded: true, quota: None, value_bytes_max: 300 };
    let op = WriteOp::Put { value: "v".into(), content_type: None, expiry: KeyExpiry::None };
    let (slot, key) = (Slot::new(5).unwrap(), key.into());
    let op =
        KeyOp { slot, key, precondition: Precondition::None, op, return_row: ReturnRow::Nothing };
    Command::Request(Request {
        epoch: 1,
        at_ms: 3,
        idempotency_key: None,
        action: Action::Key(space, op),
    })
}

#[tokio::test(start_paused = true)]
async fn read_fails_after_follower_votes_for_another() {
    let pair = Pair::new().await;
    pair.leader.barrier(pair.deadline()).await.unwrap();
    let vote = pair.leader.raft().server_metrics().borrow_watched().vote.leader_id;
    let later = LeaderId { term: vote.term + 1, node_id: 2 };
    // openraft's barrier still succeeds here, since only the tracker has the vote.
    pair.follower.group(ID).unwrap().vote_tracker().record_vote(later);
    let env = &pair.leader.env;
    pair.leader.barrier.wait(env, pair.deadline()).await.unwrap();
    let deadline = env.clock.now() + Duration::from_millis(100);
    let read = pair.leader.barrier(deadline).await;
    std::assert_matches!(read, Err(ReadError::TimedOut | ReadError::NotLeader { .. }));
}

#[tokio::test(start_paused = true)]
async fn group_does_not_quiesce_after_leader_transfer() {
    let Pair { leader, .. } = Pair::new().await;
    leader.watch_leader().wait_for(|known| *known == Some(NodeId(1))).await.unwrap();
    let mut metrics = leader.raft().metrics();
    while !leader.quiesce_view().is_replicated {
        metrics.changed().await.unwrap();
    }
    let vote = leader.raft().server_metrics().borrow_watched().vote.leader_id;
    leader.leader.record_transfer(vote, NodeId(2));
    assert!(
        !leader.quiesce_view().is_replicated,
        "its followers would be quiesced, and the group would have no leader"
    );
}

#[tokio::test(start_paused = true)]
async fn cancelled_transfer_releases_proposals() {
    let pair = Pair::new().await;
    let mut leader = pair.leader.watch_leader();
    leader.wait_for(|known| *known == Some(NodeId(1))).await.unwrap();
    {
        let mut transfer = pin!(pair.leader.transfer_leader(NodeId(2)));
        assert!(poll!(&mut transfer).is_pending(), "the transfer takes longer than one poll");
    }
    let command = put(b"after").encode();
    let proposals = pair.leader.proposals();
    let result = proposals.propose(&pair.leader.env, command, pair.deadline()).await;
    // The follower may have taken over already.
    assert!(
        matches!(result, Ok(_) | Err(ProposeError::NotLeader { .. })),
        "the proposal was neither applied nor rejected by its group: {result:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn leader_read_is_not_older_than_follower_read() {
    let pair = Pair::new().await;
    let key = data_key(NamespaceId(9), b"k");
    let shown = pair.applied_by_the_follower_alone(&put(b"k")).await;
    assert!(pair.states[1].get(ID.0, &key).unwrap().value.is_some());
    let index = pair.read_index().await;
    assert!(index >= shown, "a follower has shown entry {shown}, the read index is {index}");
    assert!(pair.states[0].get(ID.0, &key).unwrap().value.is_some());
}

#[tokio::test(start_paused = true)]
async fn lagging_leader_reads_no_outdated_epoch() {
    let pair = Pair::new().await;
    // As after the deletion of a namespace: a node whose replica has the new minimum epoch does not
    // raise it again.
    let raised = pair.applied_by_the_follower_alone(&own(7)).await;
    let index = pair.read_index().await;
    assert!(index >= raised, "the read index is {index}, the epoch was raised at {raised}");
    let floor = pair.states[0].get(ID.0, OWNED_KEY).unwrap().value;
    assert_eq!(floor.map(|row| Ownership::decode(&row).unwrap().epoch), Some(7));
}

#[tokio::test(start_paused = true)]
async fn read_at_lagging_leader_ends_at_deadline() {
    let pair = Pair::new().await;
    let shown = pair.applied_by_the_follower_alone(&own(7)).await;
    // Another replica can read at this index; the leader cannot yet.
    let index = pair.leader.read_index(pair.deadline()).await.unwrap();
    assert!(index.index >= shown && index.applied < shown, "{index:?}");
    assert_eq!(pair.leader.wait_applied(shown, Instant(0)).await, Err(ReadError::TimedOut));
    pair.held.send_replace(false);
    assert_eq!(pair.leader.barrier(pair.deadline()).await, Ok(shown));
}

#[tokio::test(start_paused = true)]
async fn replica_deletion_waits_for_apply() {
    let pair = Pair::new().await;
    pair.applied_by_the_follower_alone(&own(7)).await;
    let mut deletion = pin!(delete_replica(&pair.config, ID, Some(&pair.leader)));
    let early = tokio::time::timeout(TIMING.heartbeat * 4, &mut deletion).await;
    assert!(early.is_err(), "an entry is still to be applied");
    pair.held.send_replace(false);
    deletion.await.unwrap();
    assert!(pair.states[0].applied(ID.0).is_none());
}
