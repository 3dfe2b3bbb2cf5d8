//! Quarantines a replica that has applied an entry which its leader's log lacks.
//!
//! Why it exists: Raft assumes that this cannot happen, and openraft skips all entries up to the committed index
//! unseen. It does happen if a voter has lost acknowledged entries and then helps to elect a leader.
//!
//! Promises: a request is checked before openraft sees it. There is no false alarm: a leader that is at least as new
//! as this replica's vote has all entries that were committed when the replica applied them, and in one log the
//! leaders of the entries never decrease.

use openraft::async_runtime::watch::WatchReceiver;

use super::findings::Divergence;
use super::leader_changes;
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use crate::raft::network::SnapshotHeader;
use crate::raft::state_machine::applied_log_id;
use crate::raft::types::{AppendRequest, LeaderId, LogId};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::Rejected;

/// Checks a request to append entries.
pub(crate) fn check_append(
    groups: &Groups,
    group: &Group,
    request: &AppendRequest,
) -> Result<(), Rejected> {
    let leader = request.vote.leader_id;
    let applied = group.raft().data_metrics().borrow_watched().last_applied;
    if applied.is_some_and(|applied| applied.leader_id == leader) {
        return Ok(());
    }
    let entries = request.entries.iter().map(|entry| entry.log_id);
    let mut ids = entries.chain(request.prev_log_id).chain(request.leader_commit);
    check(groups, group, leader, |applied| ids.any(|id| contradict(id, applied)))
}

/// Refuses the snapshot of a replica whose rows are known to differ from those here, which may be the right ones.
pub(crate) fn check_sender(groups: &Groups, group: GroupId, from: NodeId) -> Result<(), Rejected> {
    if groups.findings.differ(group, groups.node(), from) {
        return Err(Rejected::new(format!(
            "the replicas of group {group} differ, so this one is not overwritten"
        )));
    }
    Ok(())
}

/// Checks a snapshot, whose applied index has this metadata.
pub(crate) fn check_snapshot(
    groups: &Groups,
    group: &Group,
    header: &SnapshotHeader,
    metadata: &[u8],
) -> Result<(), Rejected> {
    let leader = header.vote.leader_id;
    let changes = leader_changes::in_metadata(metadata);
    let mut ids = changes.into_iter().chain(header.last_log_id);
    check(groups, group, leader, |applied| ids.any(|id| contradict(id, applied)))
}

fn check(
    groups: &Groups,
    group: &Group,
    leader: LeaderId,
    contradicts: impl FnOnce(LogId) -> bool,
) -> Result<(), Rejected> {
    let id = group.id();
    let applied = applied_log_id(groups.state(), id);
    let Some(applied) = applied.map_err(|error| Rejected::new(error.to_string()))? else {
        return Ok(());
    };
    // The vote is read after the applied id. Raft rejects a replaced leader, whose log may differ. A replica that
    // is closing may have a successor here, whose state does not belong to this vote.
    let newest = group.vote_tracker().latest_vote().max(Some(applied.leader_id));
    if Some(leader) < newest || !contradicts(applied) || group.is_closing() {
        return Ok(());
    }
    let (leader, applied) = (NodeId(leader.node_id), applied.index);
    tracing::error!(
        group = %id, %leader, applied,
        "this replica contradicts its leader: it is quarantined, and keeps its files; see `tetrarch cluster health`"
    );
    groups.findings.record(id, Divergence::Quarantined { leader, applied });
    groups.close(id);
    Err(Rejected::new(format!("group {id} is quarantined here")))
}

/// Returns whether two entries cannot be in one log.
fn contradict(one: LogId, other: LogId) -> bool {
    one.leader_id != other.leader_id
        && one.leader_id.cmp(&other.leader_id) != one.index.cmp(&other.index)
}
