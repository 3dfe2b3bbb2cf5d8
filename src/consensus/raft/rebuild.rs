//! Gives a replica without rows the checkpoint of another replica. Its own checkpoint is damaged or missing, or it has
//! given that up because its disk has no space for two.
//!
//! The replica keeps its log and its vote, so it has forgotten nothing that it has promised. It only lacks
//! the rows before its log, and any checkpoint of the group from there on supplies them. Until then the
//! group is not open here: it does not vote, lead or serve reads. Any replica may send the checkpoint, since there may be
//! no leader without this one's vote.
//!
//! Promises: damaged files stay until another checkpoint is durable, unless that needs their space. An open replica
//! gives up its rows only for a committed entry that its log lacks. A majority has that entry without this replica, so
//! every majority has a replica that can send a checkpoint.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::storage::RaftLogStorage;

use super::groups::Groups;
use super::limits::NO_SPACE_REBUILD_ROUNDS;
use super::log_store::LogStore;
use super::network::{SnapshotHeader, chunks, verify_if_refused};
use super::state_machine::{applied_log_id, snapshot_of};
use super::types::{LogId, Vote};
use super::{codec, receive, wire};
use crate::limits::{REBUILD_RETRY, REBUILD_WAIT_MAX};
use crate::rpc_channels::{REBUILD_CHECKPOINT, REBUILD_REQUEST};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::{PeerError, Rejected};
use tetrarch_placement::Catalog;
use tetrarch_runtime::planted::{self, Bug};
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
    groups.replica(id).is_none()
        && !groups.is_quarantined(id)
        && (groups.state().is_damaged(id.0) || purged(groups, id) > applied())
}

fn purged(groups: &Groups, id: GroupId) -> Option<u64> {
    groups.log().state(id.0).purged.map(|purged| purged.index)
}

/// Returns the replicas that the catalog places here, and that need a checkpoint.
pub(super) fn needed(groups: &Groups) -> Vec<GroupId> {
    let Some(catalog) = groups.catalog().borrow().clone() else { return Vec::new() };
    let ids = catalog.hosted().map(|(id, _)| id);
    ids.filter(|id| catalog.assigns_replica(*id, groups.node()) && is_needed(groups, *id)).collect()
}

/// Returns whether a replica is here, and its log reaches back to a checkpoint at this index.
pub(super) fn can_continue_from(groups: &Groups, id: GroupId, index: u64) -> bool {
    (groups.group(id).is_some() || is_needed(groups, id)) && Some(index) >= purged(groups, id)
}

/// Returns whether a replica would get a checkpoint after it has given up its files.
pub(super) fn may_give_up_rows(groups: &Groups, id: GroupId) -> bool {
    let catalog = groups.catalog().borrow().clone();
    // Without its damaged files, a replica whose log was never purged would look complete.
    let is_noticed = groups.group(id).is_some() || purged(groups, id).is_some();
    is_noticed && catalog.is_some_and(|catalog| is_possible(&catalog, id, groups.node()))
}

/// Stops a replica and deletes its rows, to make space for a checkpoint at an index. Its log and its vote stay.
pub(super) async fn give_up_rows(
    groups: &Arc<Groups>,
    id: GroupId,
    index: u64,
) -> Result<(), io::Error> {
    let given_up = groups.while_stopped(id, delete_rows(Arc::clone(groups), id, index)).await;
    groups.incoming.rows_given_up.notify_one();
    given_up
}

async fn delete_rows(groups: Arc<Groups>, id: GroupId, index: u64) -> Result<(), io::Error> {
    if !is_needed(&groups, id) && groups.next_index(id) > index {
        return Err(io::Error::other(format!("group {id} has caught up meanwhile")));
    }
    // A purged log shows every later start that rows are missing.
    if purged(&groups, id).is_none()
        && let Some(applied) = applied_log_id(groups.state(), id)?
    {
        purge_up_to(&groups, id, applied).await;
    }
    if let Some(reason) = groups.log().poisoned() {
        return Err(io::Error::other(format!("the log is poisoned: {reason}")));
    }
    if planted::active(Bug::LogGivenUpWithRows) {
        groups.log().drop_group(id.0, Box::new(|_result| {}));
    }
    tracing::warn!(group = %id, "the disk has no space for two copies of the group: deleting the outdated one first");
    groups.metrics().copies_in_place.inc();
    let state = groups.state().clone();
    Ok(groups.env().tasks.blocking(move || state.drop_group(id.0)).await?)
}

/// Requests checkpoints for the replicas that need one, for ever.
pub async fn run(groups: Arc<Groups>) {
    let mut changes = groups.catalog();
    let mut round = 0_u32;
    loop {
        let catalog = changes.borrow_and_update().clone();
        let ids = needed(&groups);
        let Some(catalog) = catalog.filter(|_| !ids.is_empty()) else {
            round = 0;
            tokio::select! {
                biased;
                () = groups.incoming.rows_given_up.notified() => {}
                changed = changes.changed() => if changed.is_err() { return },
            }
            continue;
        };
        round = round.wrapping_add(1);
        // The first rounds fail while the connections are made.
        let warns = round >= 8 && round.is_power_of_two();
        for id in ids {
            let is_due =
                !groups.incoming.has_refused(id) || round.is_multiple_of(NO_SPACE_REBUILD_ROUNDS);
            if is_due {
                request(&groups, &catalog, id, warns).await;
            }
        }
        tokio::time::sleep(REBUILD_RETRY).await;
    }
}

/// Asks the other replicas in turn, until one has sent its checkpoint or sends one.
async fn request(groups: &Groups, catalog: &Catalog, id: GroupId, warns: bool) {
    let replicas = catalog.hosted_group(id).into_iter().flat_map(|entry| &entry.replicas);
    for &node in replicas.filter(|node| **node != groups.node()) {
        if groups.incoming.has_transfer(id) || !is_needed(groups, id) {
            return;
        }
        match request_from(groups, node, id).await {
            Ok(()) => return,
            Err(error) if receive::is_no_space(&error.to_string()) => return,
            Err(error) if warns => {
                tracing::warn!(group = %id, %node, %error, "cannot rebuild the replica from this node: trying again");
            }
            Err(_) => {}
        }
    }
}

/// Asks a node for a checkpoint that reaches the last purged entry, and waits until it is installed.
pub(super) async fn request_from(
    groups: &Groups,
    node: NodeId,
    id: GroupId,
) -> Result<(), PeerError> {
    let purged = groups.log().state(id.0).purged;
    let (least, log_id) = purged.map(|purged| (purged.index, purged.bytes)).unwrap_or_default();
    let request = (id, least, log_id);
    REBUILD_REQUEST.call(groups.transport().as_ref(), node, &request, REBUILD_WAIT_MAX).await
}

/// Applies the log up to an entry that another replica has purged, and which is therefore committed. Without a leader,
/// this replica may have no other way to learn that, and no leader may be elected until the other replica has rows.
async fn apply_up_to(groups: &Arc<Groups>, id: GroupId, log_id: Bytes) -> Result<(), io::Error> {
    let committed: LogId = wire::decode("log id", &log_id).map_err(io::Error::other)?;
    let is_behind = groups.group(id).is_some_and(|group| {
        !group.is_leader() && group.status().committed < Some(committed.index)
    });
    if !is_behind || groups.has_leader(id) || !has_entry(groups, id, committed)? {
        return Ok(());
    }
    let own = Arc::clone(groups);
    let save = async move {
        let saved = own.log().state(id.0).committed.map(|bytes| wire::decode("log id", &bytes));
        if saved.transpose().map_err(io::Error::other)? < Some(committed) {
            own.log().save_committed(id.0, log_id);
        }
        Ok(())
    };
    // openraft applies the committed entries when it starts.
    groups.while_stopped(id, save).await
}

/// Sends the checkpoint that another replica requests, if it reaches the index `least`. `log_id` is that of the entry
/// there, or empty.
pub(crate) async fn answer(
    groups: &Arc<Groups>,
    from: NodeId,
    id: GroupId,
    least: u64,
    log_id: Bytes,
) -> Result<(), Rejected> {
    if !log_id.is_empty() {
        apply_up_to(groups, id, log_id).await.map_err(rejected)?;
    }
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
    let progress = group.followers().progress(from);
    let checkpoint = progress.offers.next(checkpoint, group.followers());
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
    progress.offers.record(groups.state(), &checkpoint, sent.as_ref().err());
    if let Err(error) = &sent {
        verify_if_refused(&checkpoint, tasks, error.to_string()).await;
    }
    sent.map_err(rejected)
}

/// Makes a received checkpoint the state of a replica without openraft, and opens the replica.
pub(super) async fn install(
    groups: &Arc<Groups>,
    header: &SnapshotHeader,
    checkpoint: Checkpoint,
) -> Result<(), io::Error> {
    let id = header.group;
    let leader = header.last_log_id.map(|last| last.leader_id.max(header.vote.leader_id));
    let least_vote = leader.map(|leader| Vote::new(leader.term, leader.node_id));
    groups.while_stopped(id, replace_rows(Arc::clone(groups), id, least_vote, checkpoint)).await?;
    groups.state().announce(id.0);
    Ok(())
}

async fn replace_rows(
    groups: Arc<Groups>,
    id: GroupId,
    least_vote: Option<Vote>,
    checkpoint: Checkpoint,
) -> Result<(), io::Error> {
    let index = checkpoint.applied().index;
    let applied = groups.state().applied(id.0).map(|applied| applied.index);
    if Some(index) < purged(&groups, id) || Some(index) <= applied {
        return Err(io::Error::other(format!("group {id} does not need this checkpoint")));
    }
    // A replica has no entry of a later term than its vote, and has applied none that a later leader committed.
    if let Some(vote) = least_vote
        && stored_vote(&groups, id)?.is_none_or(|own| own.leader_id < vote.leader_id)
    {
        LogStore::new(groups.log().clone(), id).save_vote(&vote).await?;
    }
    let state = groups.state().clone();
    groups.env().tasks.blocking(move || state.install(id.0, checkpoint)).await?;
    tracing::warn!(group = %id, index, "the replica is rebuilt from the checkpoint of another one");
    Ok(())
}

/// Returns the vote of a replica, also if it is not open.
pub(super) fn stored_vote(groups: &Groups, id: GroupId) -> Result<Option<Vote>, io::Error> {
    let vote = groups.log().state(id.0).vote.map(|bytes| wire::decode("vote", &bytes));
    vote.transpose().map_err(io::Error::other)
}

/// Empties a log that does not have the last applied entry, so that it continues from there. Its entries
/// are either applied, or were never committed.
pub(super) async fn align_log(groups: &Groups, id: GroupId) -> Result<(), io::Error> {
    let Some(applied) = applied_log_id(groups.state(), id)? else { return Ok(()) };
    if has_entry(groups, id, applied)? || purged(groups, id) >= Some(applied.index) {
        return Ok(());
    }
    groups.log().truncate_after(id.0, Some(applied.index));
    purge_up_to(groups, id, applied).await;
    Ok(())
}

fn has_entry(groups: &Groups, id: GroupId, log_id: LogId) -> Result<bool, io::Error> {
    let index = log_id.index;
    let entry = groups.log().read(id.0, index, index.saturating_add(1), usize::MAX)?.pop();
    let Some(entry) = entry.filter(|entry| entry.index == index) else { return Ok(false) };
    Ok(codec::decode_entry_log_id(&entry.bytes).map_err(io::Error::other)? == log_id)
}

async fn purge_up_to(groups: &Groups, id: GroupId, last: LogId) {
    let up_to = EncodedLogId { index: last.index, bytes: wire::encode(&last) };
    groups.log().purge(id.0, up_to, Box::new(|_result| {}));
    groups.flush_log().await;
}

#[allow(clippy::needless_pass_by_value, reason = "map_err passes it by value")]
fn rejected(error: impl std::error::Error) -> Rejected {
    Rejected::new(error.to_string())
}

#[cfg(test)]
mod tests;
