//! Garbage collection of the log: writes checkpoints, so that the log can be purged.
//!
//! A *checkpoint* is a durable copy of a group's rows. To *purge* is to remove the entries that one covers, and the
//! *live* log is what has not been purged yet.
//!
//! The live log of all groups together may grow up to a budget, or up to a few budgets while it is
//! smaller than the rows. Beyond that, the group with the most live log is purged: a budget for the node,
//! not for the group, keeps the log small whether few or many groups write. The entries that stay for late
//! followers are limited in bytes. Each change of the catalog is checkpointed at once, so that a node knows
//! its peers as soon as it starts. The statistics of the state are published at the same rate.
//!
//! The state writes incremental checkpoints itself, so a purge seldom needs one, and takes only the oldest
//! part of a group's log: segments then become free one by one. A node with few writes purges a log that is larger
//! than its rows, and frees the space. So does a busy node whose disk is short, and on a full disk no follower
//! delays that.
//!
//! A slow follower delays the purge of its leader's log, because a checkpoint costs more than the
//! entries that the follower lacks. It may do so until the log exceeds several budgets, and
//! beyond that while the log is smaller than the checkpoint and the disk has space; then it
//! gets a checkpoint. While the checkpoint is being sent, the entries after it are kept by the same
//! rule, so that the follower does not need another one at once. Log that is kept in this way does
//! not count for other groups: purging more of theirs would not shorten it, and their followers
//! that were disconnected for a moment would need checkpoints too.

pub mod behind;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;

use crate::limits::{
    CHECKPOINT_WAIT_MAX, HELD_LOG_BUDGETS, HELD_LOG_BUDGETS_MAX, HELD_LOG_ENTRIES_MAX,
    LOG_BUDGETS_MAX, LOG_KEPT_PART, LOG_PURGED_PART, LOG_QUIET_AFTER, LOG_QUIET_BYTES,
    LOG_SPACE_PURGE_EVERY, PURGE_WAIT_MAX, UPKEEP_TICK,
};
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use crate::raft::stopped::log_stopped;
use tetrarch_model::GroupId;
use tetrarch_placement::{Catalog, Feature};
use tetrarch_runtime::Instant;
use tetrarch_runtime::limits::EVENTUAL_GROUP_BASE;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_storage::StorageError;
use tetrarch_storage::budget::DiskPressure;

/// Keeps the log within its budget, for ever. `budget` is in bytes of live log. `catalog_stored` gets the
/// epoch of each catalog that is in a checkpoint: the node never restarts with an older one.
pub async fn run(groups: Arc<Groups>, budget: u64, catalog_stored: impl Fn(u64)) {
    let mut tick = tokio::time::interval(UPKEEP_TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut stored_epoch = None;
    let mut writes = Writes { since: groups.env().clock.now(), bytes: 0, live: 0, is_quiet: false };
    let mut next_space_purge = writes.since;
    loop {
        tick.tick().await;
        let state = groups.state();
        let catalog = groups.catalog().borrow().clone();
        let catalog = catalog.as_deref();
        let epoch = catalog.map(|catalog| catalog.epoch);
        // A catalog that was copied from another node is in no checkpoint before the system group brings it.
        let is_due = epoch != stored_epoch && epoch <= Some(groups.applied_epoch());
        if is_due && checkpoint(&groups, GroupId::SYSTEM, u64::MAX).await {
            catalog_stored(epoch.unwrap_or(0));
            // The stored catalog is what keeps an older release from this directory.
            if catalog.is_some_and(Catalog::has_serving_format) {
                state.allow_current_formats();
            }
            if catalog.is_some_and(|catalog| catalog.allows(Feature::LongBlocks)) {
                state.allow_long_blocks();
            }
            if purge_covered(&groups, GroupId::SYSTEM, budget).await {
                stored_epoch = epoch;
            }
        }
        for id in state.checkpoints_due() {
            checkpoint_and_purge(&groups, GroupId(id), budget).await;
        }
        if planted_bug_needs_checkpoints() {
            for group in groups.all() {
                checkpoint_and_purge(&groups, group.id(), budget).await;
            }
        }
        let has_purged = reduce_log(&groups, budget).await;
        let live = groups.log().stats().live_bytes.values().sum();
        if writes.record(groups.env().clock.now(), live, has_purged) {
            purge_quiet_log(&groups, budget).await;
        }
        let needs_space = groups.disk_pressure() >= DiskPressure::Short;
        if needs_space {
            purge_for_space(&groups, &mut next_space_purge, budget).await;
        }
        groups.log().set_shrinking(writes.is_quiet || needs_space);
        if state.compact().is_err() {
            // The state has stopped the node.
            return;
        }
        // Reading the statistics of the state publishes them.
        state.stats();
    }
}

/// Tells from the growth of the log whether the node has few writes.
#[derive(Debug)]
struct Writes {
    /// The beginning of the present period, and the bytes that were appended in it.
    since: Instant,
    bytes: u64,
    live: u64,
    /// Whether the last period has ended with few bytes.
    is_quiet: bool,
}

impl Writes {
    /// Records the size of the live log; returns whether a quiet period has ended just now.
    fn record(&mut self, now: Instant, live: u64, has_purged: bool) -> bool {
        self.bytes += live.saturating_sub(self.live);
        self.live = live;
        let is_busy = has_purged || self.bytes > LOG_QUIET_BYTES;
        if !is_busy && now.since(self.since) < LOG_QUIET_AFTER {
            return false;
        }
        self.since = now;
        self.bytes = 0;
        self.is_quiet = !is_busy;
        self.is_quiet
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
        || planted::active(Bug::IncrementLosesDeletions)
}

/// Reduces the node's live log below its budget, as far as the groups allow; returns whether it has purged.
async fn reduce_log(groups: &Groups, budget: u64) -> bool {
    let mut visited = BTreeSet::new();
    let mut has_purged = false;
    // Writes may be as fast as the purges, and the caller has other work.
    for _ in 0..LOG_PURGED_PART * groups.all().len() as u64 {
        let Some(reducible) = excess(groups, budget) else { break };
        let Some((id, bytes)) = largest_group(groups, &reducible, &visited) else { break };
        let is_partial = id != GroupId::SYSTEM;
        let last = if is_partial { end_of_oldest_part(groups, id, bytes) } else { u64::MAX };
        let before = groups.log().state(id.0).first_index;
        if checkpoint(groups, id, last).await {
            let last = last.min(purgeable(groups, id, budget / LOG_KEPT_PART));
            purge(groups, id, last, budget).await;
        }
        let is_shorter = groups.log().state(id.0).first_index != before;
        has_purged |= is_shorter;
        if !is_partial || !is_shorter {
            visited.insert(id);
        }
    }
    has_purged
}

/// Returns the last entry that a partial purge takes from a group with so many bytes of live log.
fn end_of_oldest_part(groups: &Groups, id: GroupId, live_bytes: u64) -> u64 {
    let kept_bytes = live_bytes - live_bytes / LOG_PURGED_PART;
    let first_kept = groups.log().tail_start(id.0, kept_bytes);
    first_kept.map_or(u64::MAX, |first| first.saturating_sub(1))
}

/// Purges nearly all of the log if it is much larger than the rows, which a late follower gets instead.
async fn purge_quiet_log(groups: &Groups, budget: u64) {
    let all = groups.all();
    let rows: u64 = all.iter().map(|group| groups.state().group_bytes(group.id().0)).sum();
    if live_bytes_by_group(groups).values().sum::<u64>() > 2 * rows.max(LOG_QUIET_BYTES) {
        purge_all(groups, LOG_QUIET_BYTES, budget).await;
    }
}

/// Purges the log of a short disk: at intervals and for whole segments, until work is refused for lack of space.
async fn purge_for_space(groups: &Groups, next: &mut Instant, budget: u64) {
    let is_urgent = groups.disk_pressure() > DiskPressure::Short;
    let kept = if is_urgent {
        groups.state().negligible_bytes()
    } else {
        groups.log().segment_bytes() / 2
    };
    let live = live_bytes_by_group(groups);
    let is_due = is_urgent || groups.env().clock.now() >= *next;
    if is_due && without_held(&live, 2 * kept, |id| is_held(groups, id, budget, &live)).is_some() {
        purge_all(groups, kept, budget).await;
        *next = groups.env().clock.now() + LOG_SPACE_PURGE_EVERY;
    }
}

/// Checkpoints each group for which the disk has space, and purges nearly all log that checkpoints cover.
async fn purge_all(groups: &Groups, kept_bytes: u64, budget: u64) {
    for id in groups.all().iter().map(|group| group.id()) {
        if checkpoint(groups, id, u64::MAX).await {
            purge(groups, id, purgeable(groups, id, kept_bytes), budget).await;
        }
    }
}

/// Returns the last entry of a group that need not stay for late followers. They get a number of entries
/// before the checkpoint, but at most the group's share of `kept_bytes`.
fn purgeable(groups: &Groups, id: GroupId, kept_bytes: u64) -> u64 {
    let covered = groups.state().current_checkpoint(id.0).map_or(0, |c| c.applied().index);
    let share = kept_bytes / groups.all().len().max(1) as u64;
    let first_kept = groups.log().tail_start(id.0, share).unwrap_or(0);
    covered.saturating_sub(groups.timing().keep_entries).max(first_kept.saturating_sub(1))
}

/// Returns whether slow followers may still delay the purge of this group's log.
fn may_wait(groups: &Groups, group: &Group, budget: u64, live: &LiveLog) -> bool {
    let id = group.id();
    let first = groups.log().state(id.0).first_index;
    let held = HeldLog {
        all_bytes: live.values().sum(),
        own_bytes: live.get(&id.0).copied().unwrap_or(0),
        own_entries: first.map_or(0, |first| groups.next_index(id).saturating_sub(first)),
        checkpoint_bytes: groups.state().current_checkpoint(id.0).map_or(0, |c| c.bytes()),
    };
    held.may_stay(budget, groups.disk_pressure())
}

/// The sizes that decide whether a group keeps its log for followers.
#[derive(Clone, Copy, Debug)]
struct HeldLog {
    /// The live log of all groups.
    all_bytes: u64,
    own_bytes: u64,
    own_entries: u64,
    /// What the followers would get instead.
    checkpoint_bytes: u64,
}

impl HeldLog {
    /// Up to [`HELD_LOG_BUDGETS`] budgets the log stays, and beyond them while it is smaller than the checkpoint. A copy
    /// that is faster than the writes therefore ends before its log is purged, whatever its size. Beyond
    /// [`HELD_LOG_BUDGETS_MAX`] budgets that needs spare disk space, and memory for the positions of the entries.
    fn may_stay(self, budget: u64, pressure: DiskPressure) -> bool {
        let is_within = |budgets| self.all_bytes <= budget.saturating_mul(budgets);
        let has_space = pressure < DiskPressure::Tight && self.own_entries <= HELD_LOG_ENTRIES_MAX;
        let is_cheaper = self.own_bytes <= self.checkpoint_bytes;
        pressure < DiskPressure::Full
            && (is_within(HELD_LOG_BUDGETS)
                || (is_cheaper && (is_within(HELD_LOG_BUDGETS_MAX) || has_space)))
    }
}

/// Returns whether the purge of a group's log waits for followers, and will happen without another
/// checkpoint. A group that is not open here cannot be purged either.
fn is_held(groups: &Groups, id: GroupId, budget: u64, live: &LiveLog) -> bool {
    let Some(group) = groups.group(id) else { return true };
    let purged = purged_index(&group);
    let behind = group.behind();
    let waits = behind.pending(purged).is_some() || behind.oldest_sent().is_some();
    let leads = group.leader_term().is_some();
    leads && waits && (behind.is_giving_up(purged) || may_wait(groups, &group, budget, live))
}

/// Returns the last entry that Raft has purged.
fn purged_index(group: &Group) -> Option<u64> {
    group.raft().data_metrics().borrow_watched().purged.map(|id| id.index)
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
    let max = log_bytes_max(budget, groups.state().next_checkpoint_bytes());
    without_held(&live, max, |id| is_held(groups, id, budget, &live))
}

/// Returns the live log without the groups whose purge waits for followers, if it exceeds `max`.
fn without_held(live: &LiveLog, max: u64, is_held: impl Fn(GroupId) -> bool) -> Option<LiveLog> {
    if live.values().sum::<u64>() <= max {
        return None;
    }
    let mut log = live.clone();
    log.retain(|id, _| !is_held(GroupId(*id)));
    let bytes: u64 = log.values().sum();
    (bytes > max).then_some(log)
}

/// Returns the group with the most live log that was not visited yet, and its bytes.
fn largest_group(
    groups: &Groups,
    log: &LiveLog,
    visited: &BTreeSet<GroupId>,
) -> Option<(GroupId, u64)> {
    let open = log.iter().map(|(id, bytes)| (GroupId(*id), *bytes));
    let open = open.filter(|(id, _)| groups.group(*id).is_some() && !visited.contains(id));
    open.max_by_key(|(_, bytes)| *bytes)
}

/// Checkpoints a group at its applied index, and purges its log; returns whether both are done.
async fn checkpoint_and_purge(groups: &Groups, id: GroupId, budget: u64) -> bool {
    checkpoint(groups, id, u64::MAX).await && purge_covered(groups, id, budget).await
}

/// Purges what a group's checkpoint covers, except the entries that stay for late followers.
async fn purge_covered(groups: &Groups, id: GroupId, budget: u64) -> bool {
    let last = purgeable(groups, id, budget / LOG_KEPT_PART);
    purge(groups, id, last, budget).await
}

/// Writes a checkpoint unless the current one covers an index, and tells Raft of the current one; returns
/// whether that is done.
async fn checkpoint(groups: &Groups, id: GroupId, covering: u64) -> bool {
    let Some(group) = groups.group(id) else { return false };
    let Some(applied) = write_checkpoint(groups, id, covering).await else { return false };
    announce_checkpoint(&group, applied).await
}

/// Returns the index of a checkpoint that covers an index, which it writes if needed. On a full disk an older one
/// must do, except for the system group.
async fn write_checkpoint(groups: &Groups, id: GroupId, covering: u64) -> Option<u64> {
    let state = groups.state().clone();
    let written = groups.env().tasks.blocking(move || match state.current_checkpoint(id.0) {
        Some(current) if current.applied().index >= covering => Ok(current.applied().index),
        _ => state.checkpoint_if_space(id.0).map(|new| new.applied().index),
    });
    match written.await {
        Ok(applied) => Some(applied),
        // The disk budget refuses writes meanwhile.
        Err(error @ StorageError::NoSpace { .. }) => {
            tracing::debug!(group = %id, %error, "cannot write a checkpoint");
            let current = groups.state().current_checkpoint(id.0)?;
            (id != GroupId::SYSTEM).then_some(current.applied().index)
        }
        // The group has applied nothing, or the state has stopped the node.
        Err(_) => None,
    }
}

/// Lets Raft take the checkpoint at an index as its snapshot; returns whether it has.
async fn announce_checkpoint(group: &Group, applied: u64) -> bool {
    let id = group.id();
    let mut metrics = group.raft().data_metrics();
    if metrics.borrow_watched().snapshot.map(|log_id| log_id.index) >= Some(applied) {
        return true;
    }
    if let Err(error) = group.raft().trigger().snapshot().await {
        log_stopped(id, &error);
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
    tokio::time::timeout(CHECKPOINT_WAIT_MAX, written).await.unwrap_or_else(|_elapsed| {
        tracing::warn!(group = %id, "the group has not taken its checkpoint yet: checking again later");
        false
    })
}

/// Purges a group's log up to an entry, or up to its checkpoint if that is older; returns when the purge is
/// durable. Followers that are further behind delay it as long as they may, and then get a checkpoint.
async fn purge(groups: &Groups, id: GroupId, last: u64, budget: u64) -> bool {
    let Some(group) = groups.group(id) else { return false };
    let mut metrics = group.raft().data_metrics();
    let (snapshot, purged) = {
        let metrics = metrics.borrow_watched();
        (metrics.snapshot.map(|id| id.index), metrics.purged.map(|id| id.index))
    };
    let behind = group.behind();
    let leads = group.leader_term().is_some();
    let wanted = snapshot.map(|index| index.min(last)).filter(|index| *index > 0);
    let pending = behind.pending(purged);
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
        log_stopped(id, &error);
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
    if purged_index(&group) < Some(up_to)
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
    fn node_is_quiet_after_a_period_with_few_writes() {
        let at = |periods| Instant::default() + LOG_QUIET_AFTER * periods / 2;
        let mut writes = Writes { since: at(0), bytes: 0, live: 0, is_quiet: false };
        assert!(!writes.record(at(2), 2 * LOG_QUIET_BYTES, false));
        assert!(!writes.record(at(3), 2 * LOG_QUIET_BYTES + 9, false));
        assert!(writes.record(at(4), 2 * LOG_QUIET_BYTES + 99, false));
        assert!(!writes.record(at(5), 0, false) && writes.is_quiet);
        assert!(!writes.record(at(6), 0, true) && !writes.is_quiet);
    }

    #[test]
    fn log_stays_for_a_copy_of_any_size_while_there_is_space() {
        let own_bytes = 100 * HELD_LOG_BUDGETS_MAX;
        let held = HeldLog {
            all_bytes: own_bytes,
            own_bytes,
            own_entries: 9,
            checkpoint_bytes: own_bytes,
        };
        assert!(held.may_stay(1, DiskPressure::Short));
        assert!(!held.may_stay(1, DiskPressure::Tight) && held.may_stay(100, DiskPressure::Tight));
        let larger = HeldLog { checkpoint_bytes: own_bytes - 1, ..held };
        let longer = HeldLog { own_entries: HELD_LOG_ENTRIES_MAX + 1, ..held };
        assert!(!larger.may_stay(1, DiskPressure::None) && !longer.may_stay(1, DiskPressure::None));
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
