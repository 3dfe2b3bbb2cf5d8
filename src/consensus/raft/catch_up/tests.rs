//! Tests groups on distant and slow links, and the copy limit, in virtual time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::EmptyNode;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::limits::{SNAPSHOT_CHUNK_BYTES, STREAM_ANSWER_MAX};
use crate::raft::group::Group;
use crate::raft::groups::{Groups, GroupsConfig};
use crate::testing::{Cluster, poll_until, test_log};
use tetrarch_model::{
    Action, Command, GroupId, KeyExpiry, KeyOp, NamespaceId, NamespaceSpec, NodeId, Precondition,
    Request, ReturnRow, Slot, SlotRange, WriteOp,
};
use tetrarch_placement::{Catalog, PlacementState};
use tetrarch_storage::disk::SimDisk;

const ID: GroupId = GroupId(1);
const LEADER: NodeId = NodeId(1);
const FAR: NodeId = NodeId(3);
const SECOND: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(600);
const VALUE_BYTES: usize = 50_000;

impl Cluster {
    /// Returns three nodes with the default heartbeat; node 1 leads all groups.
    async fn of_three(groups: u64, voters: &[u64], copy_bytes_per_s: Option<u64>) -> Self {
        let mut cluster = Self::new(Duration::from_millis(300));
        let (mut catalog, mut placement) = (Catalog::unfounded(), PlacementState::default());
        placement.settings.copy_bytes_per_s = copy_bytes_per_s;
        catalog.placement = Some(placement);
        let mut catalogs = Vec::new();
        for node in 1..=3 {
            let with_long_entries = async |mut config: GroupsConfig| {
                config.log = test_log(Arc::new(SimDisk::new()), 1 << 20, &config.env);
                catalogs.push(Arc::clone(&config.catalog));
                Arc::new(Groups::new(config).unwrap())
            };
            let opened = cluster.start_with(node, with_long_entries).await;
            for id in 1..=groups {
                opened.open(GroupId(id)).await.unwrap();
            }
        }
        let led = cluster.led();
        let start = async |group: &Arc<Group>| {
            group.raft().initialize(voters.iter().copied().collect::<BTreeSet<_>>()).await.unwrap();
            let wait = group.raft().wait(Some(WAIT_MAX));
            wait.applied_index_at_least(Some(1), "an entry of its own").await.unwrap();
            let (first, last) = (Slot::new(0).unwrap(), Slot::new(9).unwrap());
            let own = Command::SetOwnership { ranges: vec![SlotRange { first, last }], epoch: 1 };
            until(|| group.is_leader()).await;
            assert!(propose(cluster.node(1), group.id(), &own).await);
        };
        futures_util::future::join_all(led.iter().map(start)).await;
        catalogs[0].send_replace(Some(Arc::new(catalog)));
        cluster
    }

    /// Returns the replicas of node 1.
    fn led(&self) -> Vec<Arc<Group>> {
        self.node(1).all()
    }

    /// Writes values to each group; returns their bytes.
    async fn fill(&self, values: u32) -> u64 {
        let fill = async |group: &Arc<Group>| {
            for key in 0..values {
                assert!(propose(self.node(1), group.id(), &put(key, VALUE_BYTES)).await);
            }
        };
        futures_util::future::join_all(self.led().iter().map(fill)).await;
        self.led().len() as u64 * u64::from(values) * VALUE_BYTES as u64
    }

    /// Lets node 3 miss what is written meanwhile.
    async fn fill_without_far_node(&self, values: u32) -> u64 {
        self.network.cut(LEADER, FAR);
        self.network.reset(LEADER, FAR);
        self.fill(values).await
    }

    /// Writes to the first group at node 1 for ever; returns the longest time that a write has taken.
    fn keep_writing(&self, every: Duration, bytes: usize) -> Arc<Mutex<Duration>> {
        let (node, longest) = (Arc::clone(self.node(1)), Arc::new(Mutex::new(Duration::ZERO)));
        let measured = Arc::clone(&longest);
        self.node(1).env().tasks.spawn("test writer", async move {
            loop {
                let (writer, measured) = (Arc::clone(&node), Arc::clone(&measured));
                node.env().tasks.spawn("test write", async move {
                    let began = Instant::now();
                    propose(&writer, ID, &put(0, bytes)).await;
                    let mut longest = measured.lock();
                    *longest = began.elapsed().max(*longest);
                });
                sleep(every).await;
            }
        });
        longest
    }

    /// Purges the log of a group, so that a follower that is behind needs a checkpoint.
    async fn purge(group: &Group) {
        let (last, wait) = (group.last_index(), group.raft().wait(Some(WAIT_MAX)));
        wait.applied_index_at_least(Some(last), "all is applied").await.unwrap();
        group.raft().trigger().snapshot().await.unwrap();
        until(|| group.status().snapshot >= Some(last)).await;
        group.raft().trigger().purge_log(last).await.unwrap();
        until(|| group.status().purged >= Some(last)).await;
    }

    async fn add_far_learner(&self) {
        for group in self.led() {
            group.raft().add_learner(FAR.0, EmptyNode {}, false).await.unwrap();
        }
    }

    /// Returns how long node 3 takes to have all entries so far, and the bytes that it is sent.
    async fn catch_up(&self) -> (Duration, u64) {
        let (began, before) = (Instant::now(), self.network.bytes_sent(LEADER, FAR));
        let wanted: Vec<_> =
            self.led().into_iter().map(|group| (group.last_index(), group)).collect();
        until(|| wanted.iter().all(|(last, group)| group.match_index(FAR) >= Some(*last))).await;
        (began.elapsed(), self.network.bytes_sent(LEADER, FAR) - before)
    }
}

async fn until(holds: impl Fn() -> bool) {
    poll_until(SECOND / 20, WAIT_MAX, holds).await;
}

async fn propose(node: &Groups, id: GroupId, command: &Command) -> bool {
    let (group, deadline) = (node.group(id).unwrap(), node.env().clock.now() + WAIT_MAX);
    group.proposals().propose(node.env(), command.encode(), deadline).await.is_ok()
}

/// Returns a write of a value that does not compress.
fn put(key: u32, bytes: usize) -> Command {
    let (id, value_bytes_max) = (NamespaceId(9), 1 << 20);
    let space = NamespaceSpec { id, ordered: false, recorded: false, quota: None, value_bytes_max };
    let rng = tetrarch_runtime::Rng::seeded(key.into());
    let value: Vec<u8> = (0..bytes / 8).flat_map(|_| rng.below(u64::MAX).to_le_bytes()).collect();
    let op = WriteOp::Put { value: value.into(), content_type: None, expiry: KeyExpiry::None };
    let (slot, key) = (Slot::new(5).unwrap(), key.to_string().into());
    let op =
        KeyOp { slot, key, precondition: Precondition::None, op, return_row: ReturnRow::Nothing };
    let action = Action::Key(space, op);
    Command::Request(Request { epoch: 1, at_ms: 3, idempotency_key: None, action })
}

async fn catch_up_on_slow_link(groups: u64, values: u32, bytes_per_s: u64) {
    let cluster = Cluster::of_three(groups, &[1, 2, 3], None).await;
    let terms = || cluster.led().iter().map(|group| group.leader_term()).collect::<Vec<_>>();
    let (before, bytes) = (terms(), cluster.fill_without_far_node(values).await);
    cluster.network.set_bandwidth(LEADER, FAR, Some(bytes_per_s));
    cluster.network.heal(LEADER, FAR);
    let (took, sent) = cluster.catch_up().await;
    assert!(took > STREAM_ANSWER_MAX * 2, "or it proves nothing: {took:?}");
    assert!(sent < bytes + bytes / 10, "{sent} bytes were sent for {bytes}");
    assert_eq!(terms(), before);
}

#[tokio::test(start_paused = true)]
async fn follower_behind_slow_link_is_sent_each_byte_once() {
    catch_up_on_slow_link(6, 5, 125_000).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "long: a hundred groups with 35 MB"]
async fn follower_of_100_groups_catches_up_at_8_mbit() {
    catch_up_on_slow_link(100, 7, 1_000_000).await;
}

#[tokio::test(start_paused = true)]
async fn new_leader_sends_no_entries_that_a_follower_has() {
    let cluster = Cluster::of_three(1, &[1, 2, 3], None).await;
    cluster.fill(30).await;
    assert!(cluster.replica(1).transfer_leader(NodeId(2)).await);
    let next = cluster.replica(2);
    until(|| next.is_caught_up(FAR)).await;
    let sent = cluster.network.bytes_sent(NodeId(2), FAR);
    assert!(sent < 2 * VALUE_BYTES as u64, "{sent} bytes");
}

#[tokio::test(start_paused = true)]
async fn busy_leader_moves_at_200_ms_round_trip() {
    let cluster = Cluster::of_three(1, &[1, 2, 3], None).await;
    cluster.network.set_delay(SECOND / 10, SECOND / 10);
    let longest = cluster.keep_writing(SECOND / 100, 8);
    sleep(SECOND * 2).await;
    let group = &cluster.replica(1);
    assert!(!group.is_caught_up(FAR) && group.is_within(FAR, 0), "it lacks what is on its way");
    assert!(group.transfer_leader(FAR).await);
    sleep(SECOND).await;
    assert!(cluster.replica(3).is_leader());
    assert!(*longest.lock() < SECOND * 3 / 2, "{longest:?}");
}

#[tokio::test(start_paused = true)]
async fn transfer_to_a_slow_follower_holds_no_write_back() {
    let cluster = Cluster::of_three(1, &[1, 2, 3], None).await;
    cluster.network.set_bandwidth(LEADER, FAR, Some(100_000));
    cluster.fill(10).await;
    let longest = cluster.keep_writing(SECOND / 100, 8);
    sleep(SECOND / 2).await;
    assert!(!cluster.replica(1).is_within(FAR, 0));
    assert!(!cluster.replica(1).transfer_leader(FAR).await);
    sleep(SECOND / 5).await;
    assert!((1..60).contains(&longest.lock().as_millis()), "{longest:?}");
}

#[tokio::test(start_paused = true)]
async fn entries_and_checkpoints_share_the_copy_limit() {
    const RATE: u64 = 500_000;
    let cluster = Cluster::of_three(2, &[1], Some(RATE)).await;
    let bytes = cluster.fill(40).await;
    Cluster::purge(&cluster.replica(1)).await;
    cluster.add_far_learner().await;
    let (took, sent) = cluster.catch_up().await;
    assert!(cluster.replica(3).status().snapshot.is_some());
    // The last piece is sent at the beginning of its time.
    let expected = (bytes - 2 * SNAPSHOT_CHUNK_BYTES as u64) / RATE..=bytes / RATE;
    assert!(expected.contains(&took.as_secs()), "{sent} bytes in {took:?}");
}

#[tokio::test(start_paused = true)]
async fn learner_catches_up_under_writes_above_the_copy_limit() {
    let cluster = Cluster::of_three(1, &[1], Some(250_000)).await;
    cluster.fill(30).await;
    cluster.keep_writing(SECOND / 10, VALUE_BYTES);
    cluster.add_far_learner().await;
    let began = Instant::now();
    until(|| cluster.replica(1).is_within(FAR, 1)).await;
    assert!((2..=7).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn learner_that_has_lost_its_replica_gets_a_new_one() {
    let cluster = Cluster::of_three(1, &[1], None).await;
    cluster.fill(1).await;
    cluster.add_far_learner().await;
    cluster.catch_up().await;
    let (leader, term) = (cluster.replica(1), cluster.replica(1).leader_term());
    // First from the log, then from a checkpoint.
    for _ in 0..2 {
        cluster.node(3).remove_replica(ID).await.unwrap();
        let learner = cluster.node(3).open(ID).await.unwrap();
        until(|| learner.status().applied == Some(leader.last_index())).await;
        cluster.fill(1).await;
        cluster.catch_up().await;
        cluster.node(1).state().checkpoint(ID.0).unwrap();
        Cluster::purge(&leader).await;
    }
    assert_eq!(leader.leader_term(), term);
}

#[tokio::test(start_paused = true)]
async fn copy_limit_holds_back_nothing_that_a_commit_needs() {
    let cluster = Cluster::of_three(2, &[1, 2, 3], Some(10_000)).await;
    cluster.fill_without_far_node(25).await;
    Cluster::purge(&cluster.replica(1)).await;
    cluster.network.detach(NodeId(2));
    cluster.network.heal(LEADER, FAR);
    let (took, _) = cluster.catch_up().await;
    assert!(took < SECOND * 5, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn learner_that_needs_one_checkpoint_after_another_is_reported() {
    let cluster = Cluster::of_three(1, &[1], None).await;
    let group = &cluster.replica(1);
    cluster.network.set_bandwidth(LEADER, FAR, Some(20_000));
    cluster.fill(1).await;
    Cluster::purge(group).await;
    cluster.add_far_learner().await;
    assert_eq!(group.catch_up_obstacle(FAR), None);
    for _ in 0..2 {
        let held = group.match_index(FAR);
        until(|| group.behind().oldest_sent().is_some()).await;
        cluster.fill(1).await;
        let last = group.last_index();
        cluster.node(1).state().checkpoint(ID.0).unwrap();
        group.raft().trigger().snapshot().await.unwrap();
        until(|| group.status().snapshot >= Some(last)).await;
        group.raft().trigger().purge_log(last).await.unwrap();
        until(|| group.match_index(FAR) > held).await;
    }
    assert!(group.catch_up_obstacle(FAR).unwrap().contains("--copy-mib-per-s"));
    cluster.catch_up().await;
    cluster.fill(1).await;
    until(|| group.catch_up_obstacle(FAR).is_none()).await;
}
