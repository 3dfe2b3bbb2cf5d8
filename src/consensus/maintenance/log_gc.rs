//! Garbage collection of the log: writes checkpoints, so that the log can be purged.
//!
//! The live log of all groups together may grow up to a budget. Beyond it, the group with the most
//! live log is checkpointed, and the entries that the durable checkpoint covers are purged except
//! for a few. A budget for the node, not for the group, keeps the log small whether few or many
//! groups write. The statistics of the state are published at the same rate. The state also
//! requests a checkpoint when the changes since the last one are large compared with it. Each
//! change of the catalog is checkpointed at once, so that a node knows its peers as soon as it
//! starts.
//!
//! The log may exceed the budget, up to a few times, while it is smaller than new checkpoints would
//! be. A checkpoint copies all rows and the history of its group, however little log it replaces:
//! with a short log, checkpoints would cost more than the writes themselves. That does not apply
//! while the memtables are filling, since only a checkpoint empties them at low cost.
//!
//! A slow follower delays the purge of its leader's log, because a checkpoint costs more than the
//! entries that the follower lacks. It may do so until the log exceeds several budgets; then it
//! gets a checkpoint. While the checkpoint is being sent, the entries after it are kept by the same
//! rule, so that the follower does not need another one at once. Log that is kept in this way does
//! not count for other groups: purging more of theirs would not shorten it, and their followers
//! that were disconnected for a moment would need checkpoints too.

pub mod behind;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;

use crate::limits::{
    CHECKPOINT_WAIT_MAX, HELD_LOG_BUDGETS, HELD_LOG_BUDGETS_MAX, LOG_BUDGETS_MAX, PURGE_WAIT_MAX,
    UPKEEP_TICK,
};
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use tetrarch_model::GroupId;
use tetrarch_runtime::limits::EVENTUAL_GROUP_BASE;
use tetrarch_runtime::planted::{self, Bug};

/// Keeps the log within its budget, for ever. `budget` is in bytes of live log.
pub async fn run(groups: Arc<Groups>, budget: u64) {
    let mut tick = tokio::time::interval(UPKEEP_TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut epoch = None;
    loop {
        tick.tick().await;
        let now = groups.catalog().borrow().as_ref().map(|catalog| catalog.epoch);
        if now != epoch && checkpoint(&groups, GroupId::SYSTEM, budget).await {
            epoch = now;
        }
        for id in groups.state().checkpoints_due() {
            checkpoint(&groups, GroupId(id), budget).await;
        }
        if planted_bug_needs_checkpoints() {
            for group in groups.all() {
                checkpoint(&groups, group.id(), budget).await;
            }
        }
        reduce_log(&groups, budget).await;
        // Reading the statistics of the state publishes them.
        groups.state().stats();
    }
}

/// Returns the size from which on the log is reduced, if new checkpoints would have this size.
fn log_bytes_max(budget: u64, checkpoint_bytes: u64) -> u64 {
    checkpoint_bytes.clamp(budget, budget.saturating_mul(LOG_BUDGETS_MAX))
}

/// Returns whether a planted bug is active that shows only where checkpoints are written.
fn planted_bug_needs_checkpoints() -> bool {
    planted::active(Bug::SnapshotMissesLast)
        || planted::active(Bug::OnceNotInSnapshots)
        || planted::active(Bug::RemovedRowReappears)
}

/// Reduces the node's live log below its budget, as far as one round over the groups can.
async fn reduce_log(groups: &Groups, budget: u64) {
    let (mut visited, mut cut) = (BTreeSet::new(), Vec::new());
    while let Some(id) =
        excess(groups, budget).and_then(|log| largest_group(groups, &log, &visited))
    {
        visited.insert(id);
        checkpoint(groups, id, budget).await;
        cut.push(id);
    }
    // Such a log has few and large entries: keeping the usual number of them for slow followers
    // would keep most of its bytes.
    let few = groups.timing().keep_entries / 16;
    for id in cut {
        let Some(log) = excess(groups, budget) else { return };
        if log.contains_key(&id.0) {
            purge(groups, id, few, budget).await;
        }
    }
}

/// Returns whether slow followers may still delay the purge of this group's log: the whole log is
/// smaller than [`HELD_LOG_BUDGETS`] budgets, or it is smaller than [`HELD_LOG_BUDGETS_MAX`]
/// budgets and the group's part of it is smaller than the checkpoint that the followers would get.
fn may_wait(groups: &Groups, group: &Group, budget: u64, live: &LiveLog) -> bool {
    let (total, own) = (live.values().sum::<u64>(), live.get(&group.id().0).copied().unwrap_or(0));
    let checkpoint = groups.state().current_checkpoint(group.id().0).map_or(0, |c| c.bytes());
    total <= budget.saturating_mul(HELD_LOG_BUDGETS)
        || total <= budget.saturating_mul(HELD_LOG_BUDGETS_MAX) && own <= checkpoint
}

/// Returns whether the purge of a group's log waits for followers, and will happen without another
/// checkpoint.
fn is_held(groups: &Groups, group: &Group, budget: u64, live: &LiveLog) -> bool {
    let purged = group.raft().data_metrics().borrow_watched().purged.map(|id| id.index);
    let behind = group.behind();
    let waits = behind.pending(purged).is_some() || behind.oldest_sent().is_some();
    let leads = group.leader_term().is_some();
    leads && waits && (behind.is_giving_up(purged) || may_wait(groups, group, budget, live))
}

/// Bytes of live log by group.
type LiveLog = BTreeMap<u64, u64>;

/// Returns the live log of this node. Eventual namespaces purge their logs themselves, within their
/// own limits.
fn live_bytes_by_group(groups: &Groups) -> LiveLog {
    let mut live = groups.log().stats().live_bytes;
    live.split_off(&EVENTUAL_GROUP_BASE);
    live
}

/// Returns the live log that checkpoints can reduce, if it is too large.
fn excess(groups: &Groups, budget: u64) -> Option<LiveLog> {
    let live = live_bytes_by_group(groups);
    let state = groups.state();
    let checkpoint_bytes = if state.has_memory_left() { state.next_checkpoint_bytes() } else { 0 };
    let max = log_bytes_max(budget, checkpoint_bytes);
    without_held(&live, max, |id| {
        groups.group(id).is_some_and(|group| is_held(groups, &group, budget, &live))
    })
}

/// Returns the live log without the groups whose purge waits for followers, if it exceeds `max`.
fn without_held(live: &LiveLog, max: u64, is_held: impl Fn(GroupId) -> bool) -> Option<LiveLog> {
    let exceeds = |log: &LiveLog| log.values().sum::<u64>() > max;
    if !exceeds(live) {
        return None;
    }
    let mut log = live.clone();
    log.retain(|id, _| !is_held(GroupId(*id)));
    exceeds(&log).then_some(log)
}

/// Returns the group with the most live log that was not visited yet.
fn largest_group(groups: &Groups, log: &LiveLog, visited: &BTreeSet<GroupId>) -> Option<GroupId> {
    let open = log.iter().map(|(id, bytes)| (GroupId(*id), *bytes));
    let open = open.filter(|(id, _)| groups.group(*id).is_some() && !visited.contains(id));
    open.max_by_key(|(_, bytes)| *bytes).map(|(id, _)| id)
}

/// Checkpoints one group and waits for it; returns whether it is done.
async fn checkpoint(groups: &Groups, id: GroupId, budget: u64) -> bool {
    let Some(group) = groups.group(id) else { return false };
    let mut metrics = group.raft().data_metrics();
    let applied = metrics.borrow_watched().last_applied.map(|log_id| log_id.index);
    let Some(applied) = applied else { return false };
    if let Err(error) = group.raft().trigger().snapshot().await {
        tracing::error!(group = %id, %error, "the group has stopped");
        return false;
    }
    let written = async {
        loop {
            let snapshot = metrics.borrow_watched().snapshot.map(|log_id| log_id.index);
            if snapshot >= Some(applied) {
                return true;
            }
            if metrics.changed().await.is_err() {
                return false;
            }
        }
    };
    match tokio::time::timeout(CHECKPOINT_WAIT_MAX, written).await {
        Ok(true) => {}
        Ok(false) => return false,
        Err(_elapsed) => {
            tracing::warn!(group = %id, "the checkpoint is not complete yet: checking again later");
            return false;
        }
    }
    purge(groups, id, groups.timing().keep_entries, budget).await
}

/// Purges a group's log up to its checkpoint, except for the last `keep` entries, which slow
/// followers may need; returns when the purge is durable. Followers that are further behind still
/// delay it as long as they may, and then get a checkpoint.
async fn purge(groups: &Groups, id: GroupId, keep: u64, budget: u64) -> bool {
    let Some(group) = groups.group(id) else { return false };
    let mut metrics = group.raft().data_metrics();
    let (snapshot, purged) = {
        let metrics = metrics.borrow_watched();
        (metrics.snapshot.map(|id| id.index), metrics.purged.map(|id| id.index))
    };
    let (behind, leads) = (group.behind(), group.leader_term().is_some());
    let (wanted, pending) =
        (snapshot.and_then(|index| index.checked_sub(keep)), behind.pending(purged));
    let up_to = if leads && may_wait(groups, &group, budget, &live_bytes_by_group(groups)) {
        // If the purge index advanced with each checkpoint, a follower that is always a little
        // behind would never reach it.
        let sent = behind.oldest_sent().unwrap_or(u64::MAX);
        pending.or(wanted.map(|up_to| up_to.min(sent)))
    } else {
        wanted.max(pending)
    };
    // openraft forbids a purge index that moves backwards.
    let Some(up_to) = up_to.filter(|up_to| Some(*up_to) > purged) else { return true };
    if let Err(error) = group.raft().trigger().purge_log(up_to).await {
        tracing::error!(group = %id, %error, "the group has stopped");
        return false;
    }
    behind.record_purge_request(up_to);
    let done = async {
        while metrics.borrow_watched().purged.map(|id| id.index) < Some(up_to) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
        groups.flush_log().await;
    };
    let is_cut = tokio::time::timeout(PURGE_WAIT_MAX, done).await.is_ok();
    let purged = group.raft().data_metrics().borrow_watched().purged.map(|id| id.index);
    if purged < Some(up_to)
        && leads
        && !may_wait(groups, &group, budget, &live_bytes_by_group(groups))
    {
        tracing::info!(group = %id, up_to, "sending checkpoints to followers behind this entry");
        behind.give_up(up_to);
    }
    is_cut
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_limit_follows_checkpoint_size() {
        assert_eq!(log_bytes_max(64, 0), 64);
        assert_eq!(log_bytes_max(64, 100), 100);
        assert_eq!(log_bytes_max(64, u64::MAX), 64 * LOG_BUDGETS_MAX);
        assert_eq!(log_bytes_max(u64::MAX, u64::MAX), u64::MAX);
    }

    #[test]
    fn log_held_for_followers_causes_no_checkpoints() {
        let live = LiveLog::from([(1, 900), (2, 60), (3, 40)]);
        let held = |id| id == GroupId(1);
        assert_eq!(without_held(&live, 100, held), None);
        let rest = LiveLog::from([(2, 60), (3, 40)]);
        assert_eq!(without_held(&live, 99, held), Some(rest));
        assert_eq!(without_held(&live, 100, |_| false), Some(live));
    }
}
