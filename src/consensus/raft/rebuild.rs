//! Replaces the damaged or missing checkpoint of a replica by that of another replica.
//!
//! The replica keeps its log and its vote, so it has forgotten nothing that it has promised. It only lacks
//! the rows before its log, and any checkpoint of the group from there on supplies them. Until then the
//! group is not open here. Any replica may send one, since there may be no leader without this one's vote.
//!
//! Promises: the damaged files stay until another checkpoint is durable. No entry is removed before that.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::storage::{RaftLogReader, RaftLogStorage};

use super::groups::Groups;
use super::log_store::LogStore;
use super::network::{SnapshotHeader, chunks, verify_if_refused};
use super::state_machine::{applied_log_id, snapshot_of};
use super::types::Vote;
use super::{codec, wire};
use crate::limits::{REBUILD_RETRY, REBUILD_WAIT_MAX};
use crate::rpc_channels::{REBUILD_CHECKPOINT, REBUILD_REQUEST};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::Rejected;
use tetrarch_placement::Catalog;
use tetrarch_runtime::CollectBTree;
use tetrarch_storage::Checkpoint;
use tetrarch_storage::log::EncodedLogId;

/// Returns whether other nodes can supply the checkpoint of a group that this node has lost.
pub fn is_possible(catalog: &Catalog, group: GroupId, node: NodeId) -> bool {
    let replicas = catalog.hosted_group(group).map(|entry| &entry.replicas);
    group != GroupId::SYSTEM
        && replicas.is_some_and(|replicas| replicas.iter().any(|replica| *replica != node))
}

/// Returns whether a replica cannot be opened without another checkpoint.
pub(crate) fn is_needed(groups: &Groups, id: GroupId) -> bool {
    let applied = || groups.state().applied(id.0).map(|applied| applied.index);
    groups.group(id).is_none()
        && !groups.is_quarantined(id)
        && (groups.state().is_damaged(id.0) || purged(groups, id) > applied())
}

fn purged(groups: &Groups, id: GroupId) -> Option<u64> {
    groups.log().state(id.0).purged.map(|purged| purged.index)
}

/// Requests checkpoints for the replicas that need one since the start, until none does.
pub async fn run(groups: Arc<Groups>) {
    let mut ids = groups.log().groups();
    ids.extend(groups.state().damaged().into_keys());
    let mut ids: std::collections::BTreeSet<GroupId> = ids.into_iter().map(GroupId).collect_btree();
    ids.retain(|id| is_needed(&groups, *id));
    let mut round = 0_u32;
    while !ids.is_empty() {
        round = round.saturating_add(1);
        // The first rounds fail while the connections are made.
        let warns = round >= 8 && round.is_power_of_two();
        let catalog = groups.catalog().borrow().clone();
        if let Some(catalog) = catalog {
            ids.retain(|id| !catalog.is_dropped(*id));
            for id in ids.iter().filter(|id| catalog.assigns_replica(**id, groups.node())) {
                request(&groups, &catalog, *id, warns).await;
            }
        }
        tokio::time::sleep(REBUILD_RETRY).await;
        ids.retain(|id| is_needed(&groups, *id));
    }
}

/// Asks the other replicas in turn, until one has sent its checkpoint.
async fn request(groups: &Groups, catalog: &Catalog, id: GroupId, warns: bool) {
    let replicas = catalog.hosted_group(id).into_iter().flat_map(|entry| &entry.replicas);
    for &node in replicas.filter(|node| **node != groups.node()) {
        let (transport, request) =
            (groups.transport().as_ref(), (id, purged(groups, id).unwrap_or(0)));
        match REBUILD_REQUEST.call(transport, node, &request, REBUILD_WAIT_MAX).await {
            Ok(()) => return,
            Err(error) if warns => {
                tracing::warn!(group = %id, %node, %error, "cannot rebuild the replica from this node: trying again");
            }
            Err(_) => {}
        }
    }
}

/// Sends the checkpoint that another replica requests, if it reaches the index `least`.
pub(crate) async fn answer(
    groups: &Groups,
    from: NodeId,
    id: GroupId,
    least: u64,
) -> Result<(), Rejected> {
    let group = groups.group(id);
    let group = group.ok_or_else(|| Rejected::new(format!("group {id} is not open here")))?;
    let state = groups.state().clone();
    let checkpoint = groups
        .env()
        .tasks
        .blocking(move || state.checkpoint_if_space(id.0))
        .await
        .map_err(rejected)?;
    let vote = group.raft().metrics().borrow_watched().vote;
    if checkpoint.applied().index < least {
        return Err(Rejected::new(format!("this replica of group {id} is too far behind")));
    }
    let (tasks, pace) = (&groups.env().tasks, groups.pace.clone());
    let paced = chunks(&checkpoint, tasks).then(move |chunk| {
        let pace = pace.clone();
        async move {
            pace.wait(chunk.as_ref().map_or(0, Bytes::len)).await;
            chunk
        }
    });
    let meta = snapshot_of(checkpoint.clone()).map_err(rejected)?.meta;
    let header = SnapshotHeader {
        group: id,
        vote,
        last_log_id: meta.last_log_id,
        membership: meta.last_membership,
    };
    let sent =
        REBUILD_CHECKPOINT.send(groups.transport().as_ref(), from, &header, paced.boxed()).await;
    if let Err(error) = &sent {
        verify_if_refused(&checkpoint, tasks, error.to_string()).await;
    }
    sent.map_err(rejected)
}

/// Makes a received checkpoint the state of a replica that needs one.
pub(crate) async fn install(
    groups: &Groups,
    header: &SnapshotHeader,
    checkpoint: Checkpoint,
) -> Result<(), io::Error> {
    let (id, index) = (header.group, checkpoint.applied().index);
    let _not_opened_meanwhile = groups.opening.lock().await;
    if !is_needed(groups, id) || Some(index) < purged(groups, id) {
        return Err(io::Error::other(format!("group {id} does not need this checkpoint")));
    }
    // A replica has no entry of a later term than its vote, and has applied none that a later leader committed.
    let mut log = LogStore::new(groups.log().clone(), id);
    if let Some(leader) = header.last_log_id.map(|last| last.leader_id.max(header.vote.leader_id))
        && log.read_vote().await?.is_none_or(|own| own.leader_id < leader)
    {
        log.save_vote(&Vote::new(leader.term, leader.node_id)).await?;
    }
    let state = groups.state().clone();
    groups.env().tasks.blocking(move || state.install(id.0, checkpoint)).await?;
    tracing::warn!(group = %id, index, "the replica is rebuilt from the checkpoint of another one");
    Ok(())
}

/// Empties a log that does not have the last applied entry, so that it continues from there. Its entries
/// are either applied, or were never committed.
pub(super) async fn align_log(groups: &Groups, id: GroupId) -> Result<(), io::Error> {
    let Some(applied) = applied_log_id(groups.state(), id)? else { return Ok(()) };
    let (log, index) = (groups.log(), applied.index);
    let entry =
        log.read(id.0, index, index + 1, usize::MAX)?.pop().filter(|entry| entry.index == index);
    let logged = entry
        .map(|entry| codec::decode_entry_log_id(&entry.bytes))
        .transpose()
        .map_err(io::Error::other)?;
    if logged == Some(applied) || purged(groups, id) >= Some(index) {
        return Ok(());
    }
    log.truncate_after(id.0, Some(index));
    log.purge(id.0, EncodedLogId { index, bytes: wire::encode(&applied) }, Box::new(|_result| {}));
    groups.flush_log().await;
    Ok(())
}

#[allow(clippy::needless_pass_by_value, reason = "map_err passes it by value")]
fn rejected(error: impl std::error::Error) -> Rejected {
    Rejected::new(error.to_string())
}
