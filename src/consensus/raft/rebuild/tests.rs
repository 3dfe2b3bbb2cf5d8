//! Tests replicas that give up their rows, or install a checkpoint while they are stopped. The entries come from a node 1
//! that does not run, so that each log is exactly as the test needs it.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::mpsc;

use super::*;
use crate::raft::codec::log_id;
use crate::raft::types::{AppendRequest, Entry, EntryPayload, Membership, VoteRequest};
use crate::rpc_channels::RAFT_VOTE;
use crate::testing::{Cluster, WAIT_MAX, poll_until};

const ID: GroupId = GroupId(1);
const HEARTBEAT: Duration = Duration::from_millis(300);

fn elected(term: u64) -> Vote {
    Vote { committed: true, ..Vote::new(term, 1) }
}

/// Starts a node whose log has entries of these terms after the first, and waits until it has applied an index.
async fn start_with_log(
    cluster: &mut Cluster,
    node: u64,
    terms: &[u64],
    applied: u64,
) -> Arc<Groups> {
    let groups = cluster.start(node).await;
    let group = groups.open(ID).await.unwrap();
    let voters = BTreeSet::from([1, 2, 3]);
    let members = Membership::new_with_defaults(vec![voters.clone()], voters);
    let mut entries =
        vec![Entry { log_id: log_id(0, 0, 0), payload: EntryPayload::Membership(members) }];
    for (index, term) in (1..).zip(terms) {
        entries.push(Entry { log_id: log_id(*term, 1, index), payload: EntryPayload::Blank });
    }
    let vote = elected(*terms.last().unwrap());
    let leader_commit = Some(log_id(1, 1, applied));
    let request = AppendRequest { vote, prev_log_id: None, entries, leader_commit };
    group.raft().append_entries(request).await.unwrap().unwrap();
    let wait = group.raft().wait(Some(WAIT_MAX));
    wait.applied_index_at_least(Some(applied), "the committed entries").await.unwrap();
    groups
}

#[tokio::test(start_paused = true)]
async fn majority_recovers_although_the_sender_has_not_learnt_the_commit() {
    let mut cluster = Cluster::new(HEARTBEAT);
    let sender = start_with_log(&mut cluster, 2, &[1; 5], 1).await;
    let behind = start_with_log(&mut cluster, 3, &[1; 3], 3).await;
    give_up_rows(&behind, ID, 5).await.unwrap();
    assert!(is_needed(&behind, ID) && behind.state().applied(ID.0).is_none());
    let candidacy = (ID, VoteRequest::new(Vote::new(9, 2), Some(log_id(1, 1, 5))).into());
    RAFT_VOTE.call(sender.transport().as_ref(), NodeId(3), &candidacy, WAIT_MAX).await.unwrap_err();

    request_from(&behind, NodeId(2), ID).await.unwrap();
    let has_new_entry = || cluster.replica(3).status().applied > Some(5);
    poll_until(HEARTBEAT, WAIT_MAX, has_new_entry).await;
    assert!(cluster.replica(2).is_leader());
}

#[tokio::test(start_paused = true)]
async fn rows_stay_if_the_log_has_the_offered_entry() {
    let groups = start_with_log(&mut Cluster::new(HEARTBEAT), 3, &[1; 3], 2).await;
    give_up_rows(&groups, ID, 3).await.unwrap_err();
    assert!(groups.group(ID).is_some());
    assert_eq!(groups.state().applied(ID.0).unwrap().index, 2);
}

#[tokio::test(start_paused = true)]
async fn log_and_vote_survive_a_power_cut_at_any_step() {
    for operation in 1.. {
        let mut cluster = Cluster::new(HEARTBEAT);
        let groups = start_with_log(&mut cluster, 3, &[1; 4], 3).await;
        groups.state().allow_current_formats();
        groups.state().checkpoint(ID.0).unwrap();
        let disk = cluster.disks[&3].clone();
        disk.die_at_operation(disk.operations() + operation);
        let given_up = give_up_rows(&groups, ID, 9).await;
        cluster.kill(3);
        disk.power_cut(operation);

        let groups = cluster.start(3).await;
        assert_eq!(stored_vote(&groups, ID).unwrap(), Some(elected(1)));
        assert_eq!(groups.next_index(ID), 5, "power cut at operation {operation}");
        let has_rows = groups.state().applied(ID.0).is_some();
        assert_eq!(is_needed(&groups, ID), !has_rows, "power cut at operation {operation}");
        assert_eq!(groups.open(ID).await.is_ok(), has_rows);
        if given_up.is_ok() {
            assert!(operation > 2 && !has_rows, "no power cut has interrupted it");
            return;
        }
    }
}

/// A leader of term 2 has appended one entry at node 3 alone. The leader of term 3 has a checkpoint of term 1 beyond it.
#[tokio::test(start_paused = true)]
async fn snapshot_replaces_a_shorter_log_of_a_later_term() {
    let mut cluster = Cluster::new(HEARTBEAT);
    let sender = start_with_log(&mut cluster, 2, &[1; 5], 5).await;
    let follower = start_with_log(&mut cluster, 3, &[1, 2], 1).await;
    sender.state().allow_current_formats();
    let checkpoint = sender.state().checkpoint(ID.0).unwrap();
    let meta = snapshot_of(checkpoint.clone()).unwrap().meta;
    let (vote, last_log_id) = (elected(3), meta.last_log_id);
    let header = SnapshotHeader { group: ID, vote, last_log_id, membership: meta.last_membership };
    // The second time stands for a leader that has lost the reply.
    for _ in 0..2 {
        let (deliver, body) = mpsc::channel(100);
        for chunk in chunks(&checkpoint, &sender.env().tasks).collect::<Vec<_>>().await {
            deliver.send(chunk).await.unwrap();
        }
        drop(deliver);
        let response = receive::snapshot(&follower, NodeId(1), &header, body).await.unwrap();
        assert_eq!(response.vote, vote);
    }

    let next = log_id(3, 1, 6);
    let entries = vec![Entry { log_id: next, payload: EntryPayload::Blank }];
    let request =
        AppendRequest { vote, prev_log_id: last_log_id, entries, leader_commit: Some(next) };
    let group = cluster.replica(3);
    assert_eq!(group.raft().append_entries(request).await.unwrap(), Ok(Some(next)));
    let wait = group.raft().wait(Some(WAIT_MAX));
    wait.applied_index_at_least(Some(6), "the next entry").await.unwrap();
    assert_eq!(follower.log().state(ID.0).first_index, Some(6));
}
