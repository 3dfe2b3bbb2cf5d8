//! Tests of replicas whose leader was elected with the vote of a disk that had lost entries.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::log_check::check_append;
use super::{Difference, Divergence, Verdict, record_verdict};
use crate::raft::codec::log_id;
use crate::raft::group::Group;
use crate::raft::groups::{Groups, GroupsConfig, OpenError};
use crate::raft::types::{AppendRequest, Vote};
use crate::testing::{Cluster, TIMING, WAIT_MAX, poll_until, test_env, test_node_on};
use tetrarch_model::{ClusterId, Command, GroupId, Incarnation, NodeId};
use tetrarch_placement::{CATALOG_FORMAT, Catalog, CatalogCommand};

const ID: GroupId = GroupId(1);

async fn until(holds: impl Fn() -> bool) {
    poll_until(Duration::from_millis(10), WAIT_MAX, holds).await;
}

async fn start(cluster: &mut Cluster, node: u64) -> Result<(), OpenError> {
    let mut catalog = Catalog::unfounded();
    let nodes = (1..=3).map(|n| (NodeId(n), format!("h:{n}"), Incarnation(n))).collect();
    let (format, groups, replicas) = (CATALOG_FORMAT, 1, 3);
    catalog.apply(&CatalogCommand::FoundInFormat {
        format,
        cluster: ClusterId(1),
        nodes,
        groups,
        replicas,
    });
    let with_catalog = async |config: GroupsConfig| {
        config.catalog.send_replace(Some(Arc::new(catalog)));
        Arc::new(Groups::new(config).unwrap())
    };
    let groups = cluster.start_with(node, with_catalog).await;
    groups.env().tasks.spawn("verification", super::run(Arc::clone(&groups), None));
    groups.open(ID).await.map(drop)
}

/// Commits entries at a leader, and waits until all running replicas have applied them and stored that.
async fn write(cluster: &Cluster, leader: u64, entries: u64) -> u64 {
    until(|| cluster.replica(leader).is_leader()).await;
    let node = cluster.node(leader);
    for epoch in 0..entries {
        let command = Command::SetOwnership { ranges: Vec::new(), epoch }.encode();
        node.propose(ID, command, node.env().clock.now() + WAIT_MAX).await.unwrap();
    }
    let last = cluster.replica(leader).last_index();
    for node in cluster.nodes.values().filter(|node| !node.is_quarantined(ID)) {
        until(|| node.state().applied_index(ID.0) == last).await;
        node.flush_log().await;
        node.checkpoint(ID).unwrap();
    }
    last
}

async fn purge(leader: &Group, last: u64) {
    leader.raft().trigger().snapshot().await.unwrap();
    until(|| leader.status().snapshot >= Some(last)).await;
    leader.raft().trigger().purge_log(last).await.unwrap();
    until(|| leader.status().purged >= Some(last)).await;
}

async fn three_replicas() -> Cluster {
    let mut cluster = Cluster::new(TIMING.heartbeat);
    for node in 1..=3 {
        start(&mut cluster, node).await.unwrap();
    }
    cluster.replica(1).raft().initialize(BTreeSet::from([1, 2, 3])).await.unwrap();
    write(&cluster, 1, 2).await;
    cluster
}

/// Node 2 forgets what it has committed with node 1, and elects node 3, which commits other entries.
async fn check_quarantine(other_entries: u64, is_purged: bool) {
    let mut cluster = three_replicas().await;
    cluster.stop(3).await;
    let applied = write(&cluster, 1, 20).await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    cluster.disks.remove(&2);
    for node in [2, 3] {
        start(&mut cluster, node).await.unwrap();
    }
    let last = write(&cluster, 3, other_entries).await;
    if is_purged {
        purge(&cluster.replica(3), last).await;
    }

    start(&mut cluster, 1).await.unwrap();
    until(|| cluster.node(1).group(ID).is_none()).await;
    let findings = cluster.node(1).findings();
    assert_eq!(findings[&ID].divergence, Divergence::Quarantined { leader: NodeId(3), applied });
    write(&cluster, 3, 2).await;
    assert_eq!(cluster.node(1).env().tasks.failure(), None, "the node goes on");
    until(|| cluster.node(3).findings.differ(ID, NodeId(1), NodeId(3))).await;

    cluster.stop(1).await;
    assert!(matches!(start(&mut cluster, 1).await, Err(OpenError::Quarantined { .. })));
    let node = cluster.node(1);
    node.remove_replica(ID).await.unwrap();
    assert_eq!(node.findings(), findings);
    assert_eq!((node.state().applied_index(ID.0), node.next_index(ID)), (applied, applied + 1));
}

#[tokio::test(start_paused = true)]
async fn replica_ahead_of_its_leader_is_quarantined() {
    check_quarantine(2, false).await;
}

#[tokio::test(start_paused = true)]
async fn replica_takes_no_entries_of_a_longer_contradicting_log() {
    check_quarantine(60, false).await;
}

#[tokio::test(start_paused = true)]
async fn replica_takes_no_snapshot_of_a_contradicting_log() {
    check_quarantine(60, true).await;
}

#[tokio::test(start_paused = true)]
async fn replaced_leader_causes_no_quarantine() {
    let cluster = three_replicas().await;
    let (node, replica) = (cluster.node(2), cluster.replica(2));
    replica.vote_tracker().record_vote(Vote::new(9, 1).leader_id);
    let request = |term| AppendRequest {
        vote: Vote::new_committed(term, 3),
        prev_log_id: Some(log_id(term, 3, 2)),
        entries: Vec::new(),
        leader_commit: None,
    };
    check_append(node, &replica, &request(8)).unwrap();
    assert!(!node.is_quarantined(ID));
    check_append(node, &replica, &request(9)).unwrap_err();
    assert!(node.is_quarantined(ID));
}

#[tokio::test(start_paused = true)]
async fn snapshot_of_a_differing_replica_waits_for_the_repair() {
    let mut cluster = three_replicas().await;
    let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
    let difference = Difference { index: 3, sets: vec![nodes(&[2, 3]), nodes(&[1])] };
    cluster.stop(3).await;
    let last = write(&cluster, 1, 20).await;
    purge(&cluster.replica(1), last).await;
    start(&mut cluster, 3).await.unwrap();
    let node = cluster.node(3);
    record_verdict(node, ID, Verdict::Different(difference));
    assert!(node.wait_applied(ID, last, node.env().clock.now() + WAIT_MAX).await.is_err());

    record_verdict(node, ID, Verdict::Equal { index: 2, nodes: nodes(&[1, 2]) });
    record_verdict(node, ID, Verdict::Equal { index: last, nodes: nodes(&[2, 3]) });
    assert!(node.findings().contains_key(&ID), "neither pass shows a repair");
    record_verdict(node, ID, Verdict::Equal { index: last, nodes: nodes(&[1, 2]) });
    until(|| node.state().applied_index(ID.0) >= last).await;
}

#[tokio::test(start_paused = true)]
async fn quarantined_catalog_stops_the_node_for_good() {
    let mut cluster = three_replicas().await;
    let divergence = Divergence::Quarantined { leader: NodeId(1), applied: 9 };
    cluster.node(3).findings.record(GroupId::SYSTEM, divergence);
    until(|| cluster.node(3).env().tasks.failure().is_some()).await;
    cluster.stop(3).await;
    let (config, _) =
        test_node_on(cluster.disks[&3].clone(), &cluster.network, NodeId(3), test_env());
    assert!(matches!(Groups::new(config), Err(OpenError::Quarantined { .. })));
}
