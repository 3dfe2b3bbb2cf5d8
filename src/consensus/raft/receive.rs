//! Receives the checkpoint of another replica: a leader's snapshot, or one that `rebuild` has requested.
//!
//! The first bytes are the manifest, which has the size. So this node decides before it stores anything:
//!
//! | the checkpoint fits | this node |
//! |---|---|
//! | beside the old one | reserves the space, and receives it |
//! | only in place of the old one | first gives up the old rows (`rebuild::give_up_rows`) |
//! | not at all | refuses it, and keeps the old rows. The sender offers it again, and smaller (`offers`) |
//!
//! Promises: rows are given up only for a checkpoint that does not contradict them, and only while no other transfer
//! runs, whose end may free enough. A whole checkpoint, such as that of the system group, has no manifest: its transfer
//! ends if the space does. Relies on: `storage::budget`.

use std::error::Error;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::mpsc;

use super::group::Group;
use super::groups::Groups;
use super::incoming::{Refused, Transfer};
use super::network::SnapshotHeader;
use super::rebuild;
use super::types::{AppendError, AppendRequest, Snapshot, SnapshotMeta, SnapshotResponse};
use crate::divergence::log_check;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::Rejected;
use tetrarch_storage::Checkpoint;
use tetrarch_storage::budget::{CopyFit, CopyReservation};
use tetrarch_storage::checkpoint::CheckpointReceiver;

/// The words by which the sender recognizes a refusal for lack of space.
const NO_SPACE: &str = "the disk has no room for a copy";

/// The further words of one that does not merely wait for another transfer.
const TOO_LARGE: &str = "which needs";

/// The bytes of a checkpoint as they arrive.
pub(crate) type Body = mpsc::Receiver<io::Result<Bytes>>;

/// Returns whether a transfer was refused for lack of space.
pub(crate) fn is_no_space(refusal: &str) -> bool {
    refusal.contains(NO_SPACE)
}

/// Returns whether a smaller checkpoint might have been accepted.
pub(super) fn is_too_large(refusal: &str) -> bool {
    is_no_space(refusal) && refusal.contains(TOO_LARGE)
}

/// Receives and installs the snapshot of a leader.
pub(crate) async fn snapshot(
    groups: &Arc<Groups>,
    from: NodeId,
    header: &SnapshotHeader,
    body: Body,
) -> Result<SnapshotResponse, Rejected> {
    let id = header.group;
    // Not `from`, which may be a relay.
    log_check::check_sender(groups, id, NodeId(header.vote.leader_id.node_id))?;
    let stored_vote = || rebuild::stored_vote(groups, id).map_err(failed);
    if let Some(newer) = stored_vote()?.filter(|vote| *vote > header.vote) {
        return Ok(SnapshotResponse::new(newer));
    }
    let transfer = groups.incoming.supersede(id).await;
    let offer = Offer::read(groups, &transfer, body).await?;
    if let Some(group) = groups.group(id) {
        log_check::check_snapshot(groups, &group, header, &offer.metadata)?;
        if let Some(response) = answer_without_transfer(&group, header).await? {
            return Ok(response);
        }
    }
    let checkpoint = offer.accept(groups, &transfer, from, header).await?;
    if let Some(group) = groups.group(id) {
        log_check::check_snapshot(groups, &group, header, &checkpoint.applied().metadata)?;
        if !has_entries_of_later_leader(&group, header) {
            let last_membership = header.membership.clone();
            let meta = SnapshotMeta { last_log_id: header.last_log_id, last_membership };
            let snapshot = Snapshot { meta, snapshot: checkpoint };
            return group.raft().install_full_snapshot(header.vote, snapshot).await.map_err(failed);
        }
    }
    rebuild::install(groups, header, checkpoint).await.map_err(failed)?;
    Ok(SnapshotResponse::new(stored_vote()?.unwrap_or(header.vote)))
}

/// Receives and installs a checkpoint that this node has requested.
pub(crate) async fn requested(
    groups: &Arc<Groups>,
    from: NodeId,
    header: &SnapshotHeader,
    body: Body,
) -> Result<(), Rejected> {
    let id = header.group;
    let transfer = groups.incoming.try_begin(id).filter(|_| rebuild::is_needed(groups, id));
    let transfer =
        transfer.ok_or_else(|| Rejected::new(format!("group {id} needs no checkpoint")))?;
    let offer = Offer::read(groups, &transfer, body).await?;
    let checkpoint = offer.accept(groups, &transfer, from, header).await?;
    rebuild::install(groups, header, checkpoint).await.map_err(failed)
}

/// Returns the answer to a snapshot whose last entry the replica has, or whose sender no longer leads. Otherwise the log
/// here ends before that entry afterwards.
async fn answer_without_transfer(
    group: &Group,
    header: &SnapshotHeader,
) -> Result<Option<SnapshotResponse>, Rejected> {
    let (vote, prev_log_id) = (header.vote, header.last_log_id);
    let probe = AppendRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
    Ok(match group.raft().append_entries(probe).await.map_err(failed)? {
        Ok(_) => Some(SnapshotResponse::new(vote)),
        Err(AppendError::HigherVote(newer)) => Some(SnapshotResponse::new(newer)),
        Err(AppendError::Conflict { .. }) => None,
    })
}

/// Returns whether the log ends with an entry of a later leader than the snapshot does. openraft 0.10.2 does not truncate
/// such entries if they end before the snapshot, and then asserts that there are none; its commit da57e448 mends that.
fn has_entries_of_later_leader(group: &Group, header: &SnapshotHeader) -> bool {
    let last = group.raft().data_metrics().borrow_watched().last_log;
    last.map(|id| id.leader_id) > header.last_log_id.map(|id| id.leader_id)
}

/// A checkpoint of which only the first bytes have arrived.
struct Offer {
    receiver: CheckpointReceiver,
    head: Bytes,
    rest: Body,
    /// The bytes of its files; 0 if they are not known.
    bytes: u64,
    /// The metadata of its applied index; empty if it is not known.
    metadata: Bytes,
}

impl Offer {
    async fn read(
        groups: &Groups,
        transfer: &Transfer<'_>,
        mut rest: Body,
    ) -> Result<Self, Rejected> {
        let receiver = groups.state().receive(transfer.group.0).map_err(failed)?;
        let mut head = Vec::new();
        while let Some(chunk) = next_chunk(transfer, &mut rest).await? {
            head.extend_from_slice(&chunk);
            if let Some((bytes, metadata)) = receiver.announced(&head).map_err(failed)? {
                return Ok(Self { receiver, head: head.into(), rest, bytes, metadata });
            }
        }
        Err(Rejected::new("the checkpoint is not complete"))
    }

    /// Finds space for the checkpoint, stores its bytes, and checks them.
    async fn accept(
        self,
        groups: &Arc<Groups>,
        transfer: &Transfer<'_>,
        from: NodeId,
        header: &SnapshotHeader,
    ) -> Result<Checkpoint, Rejected> {
        let Self { mut receiver, head, mut rest, bytes, .. } = self;
        let index = header.last_log_id.map_or(0, |last| last.index);
        let mut reservation = reserve(groups, transfer, index, bytes).await?;
        tracing::info!(group = %transfer.group, %from, bytes, "receiving a snapshot");
        let tasks = &groups.env().tasks;
        let (mut next, mut received) = (Some(head), 0);
        while let Some(chunk) = next {
            let (state, len) = (groups.state().clone(), chunk.len() as u64);
            reservation.release(len);
            let written = tasks.blocking(move || {
                state.check_space_for(len)?;
                receiver.write(&chunk).map(|()| receiver)
            });
            receiver = written.await.map_err(failed)?;
            received += len;
            // The manifest is not among the announced bytes.
            transfer.record_progress(if bytes > 0 { received.min(bytes) } else { received }, bytes);
            next = next_chunk(transfer, &mut rest).await?;
        }
        tasks.blocking(move || receiver.finish()).await.map_err(failed)
    }
}

async fn next_chunk(transfer: &Transfer<'_>, body: &mut Body) -> Result<Option<Bytes>, Rejected> {
    let chunk = transfer.superseded.run_until_cancelled(body.recv()).await;
    let chunk = chunk.ok_or_else(|| Rejected::new("the leader sends another checkpoint"))?;
    chunk.transpose().map_err(failed)
}

/// Reserves the space for a checkpoint at an index, and gives up the old rows if only that makes it.
async fn reserve(
    groups: &Arc<Groups>,
    transfer: &Transfer<'_>,
    index: u64,
    bytes: u64,
) -> Result<CopyReservation, Rejected> {
    let id = transfer.group;
    if !rebuild::can_continue_from(groups, id, index) {
        return Err(Rejected::new(format!("group {id} does not need this checkpoint")));
    }
    if bytes == 0 {
        transfer.record_progress(0, 0);
        return Ok(groups.state().reserve_for_copy(0));
    }
    let _one_at_a_time = groups.incoming.admission.lock().await;
    let mut found = fit(groups, id, bytes, rebuild::may_give_up_rows(groups, id)).await?;
    if found == CopyFit::InPlace {
        if groups.incoming.has_reservations() {
            return Err(Rejected::new(format!("{NO_SPACE} until another copy is complete")));
        }
        rebuild::give_up_rows(groups, id, index).await.map_err(failed)?;
        // A reader may still keep the old files.
        found = fit(groups, id, bytes, false).await?;
    }
    if let CopyFit::Lacking { needed, available } = found {
        let advice = "enlarge the disk or delete data; the replica then catches up by itself";
        if transfer.record_refusal(Refused { index, needed, available }) {
            tracing::warn!(group = %id, needed, available, "{NO_SPACE} of the group: {advice}");
        }
        return Err(Rejected::new(format!(
            "{NO_SPACE} of group {id}, {TOO_LARGE} {needed} bytes where {available} are available: {advice}"
        )));
    }
    transfer.record_progress(0, bytes);
    Ok(groups.state().reserve_for_copy(bytes))
}

async fn fit(
    groups: &Groups,
    id: GroupId,
    bytes: u64,
    may_replace: bool,
) -> Result<CopyFit, Rejected> {
    let state = groups.state().clone();
    let measure = move || state.fit_of_copy(id.0, bytes, may_replace);
    groups.env().tasks.blocking(measure).await.map_err(failed)
}

fn failed(error: impl Error) -> Rejected {
    Rejected::new(error.to_string())
}
