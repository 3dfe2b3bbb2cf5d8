//! Stops the heartbeats of a leader without a quorum for a while, repeatedly.
//!
//! Why it exists: followers that receive heartbeats from a leader but cannot answer it never
//! campaign, so a well-connected majority would stay without a leader that can commit. openraft has
//! a setting for this (`quorum_loss_probe_interval`, its issue 2080), but it counts from the last
//! reply of a quorum and so forbids the first heartbeat of a group that was quiesced on purpose.
//! That setting is therefore off, and this module replaces it.
//!
//! Promises: a leader that is not quiesced and has no quorum sends no heartbeats for
//! [`CHECK_QUORUM_SILENT_BEATS`] heartbeat intervals, then sends them for as many, and so on until
//! it has a quorum or no longer leads. Appends are not held back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;

use super::group::Group;
use super::groups::Groups;
use crate::limits::{
    CHECK_QUORUM_GRACE_BEATS, CHECK_QUORUM_GRACE_ROUND_TRIPS, CHECK_QUORUM_LEASE_BEATS,
    CHECK_QUORUM_SILENT_BEATS, CHECK_QUORUM_TICK,
};
use tetrarch_model::GroupId;
use tetrarch_runtime::Instant;

/// Leaders without a quorum, and when the loss was first seen.
#[derive(Debug, Default)]
struct QuorumLoss(BTreeMap<GroupId, Instant>);

impl QuorumLoss {
    /// Returns whether a leader may send heartbeats; `None` when nothing changes.
    fn update(
        &mut self,
        now: Instant,
        group: GroupId,
        lacks_quorum: bool,
        heartbeat: Duration,
        grace: impl FnOnce() -> Duration,
    ) -> Option<bool> {
        if !lacks_quorum {
            return self.0.remove(&group).map(|_| true);
        }
        let since = *self.0.entry(group).or_insert(now);
        Some(heartbeats_allowed(now.since(since), grace(), heartbeat))
    }
}

/// Returns whether a leader that has had no quorum for `overdue` may send heartbeats.
fn heartbeats_allowed(overdue: Duration, grace: Duration, heartbeat: Duration) -> bool {
    let Some(silent) = overdue.checked_sub(grace) else {
        return true;
    };
    let turn = (heartbeat * CHECK_QUORUM_SILENT_BEATS).as_nanos().max(1);
    silent.as_nanos() / turn % 2 == 1
}

/// Returns whether this node leads the group, the group is not quiesced, and no quorum has answered
/// for the length of a lease.
pub(crate) fn has_lost_quorum(group: &Group, heartbeat: Duration) -> bool {
    let Ok(leader) = group.raft().as_leader() else { return false };
    // A leader that has just been elected may not have been answered yet.
    let acked = leader.last_quorum_acked();
    let is_answered =
        acked.is_some_and(|acked| acked.elapsed() < heartbeat * CHECK_QUORUM_LEASE_BEATS);
    !is_answered && group.quiesce_state().is_ticking() && group.status().voters.len() > 1
}

/// Checks the groups that this node leads, for ever.
pub async fn run(groups: Arc<Groups>) {
    let mut tick = tokio::time::interval(CHECK_QUORUM_TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut overdue = QuorumLoss::default();
    loop {
        tick.tick().await;
        let (now, heartbeat) = (groups.env().clock.now(), groups.timing().heartbeat);
        let all = groups.all();
        overdue.0.retain(|id, _| groups.group(*id).is_some());
        groups.stalled_writes.retain(|id| groups.group(id).is_some());
        for group in all {
            let lacks = has_lost_quorum(&group, heartbeat);
            groups.stalled_writes.check(now, &group, lacks);
            let grace = || {
                let near = heartbeat * CHECK_QUORUM_GRACE_BEATS;
                group.followers().time_limit(groups.node(), near, CHECK_QUORUM_GRACE_ROUND_TRIPS)
            };
            if let Some(may) = overdue.update(now, group.id(), lacks, heartbeat, grace) {
                group.raft().runtime_config().heartbeat(may);
            }
        }
    }
}

// Followers do not campaign within a lease, and an election timeout is at most as long as a lease.
// So followers that cannot answer the leader campaign within one silent period.
const _: () = assert!(CHECK_QUORUM_SILENT_BEATS >= 2 * CHECK_QUORUM_LEASE_BEATS);

#[cfg(test)]
mod tests {
    use super::*;

    const BEAT: Duration = Duration::from_millis(100);
    const GROUP: GroupId = GroupId(4);

    #[test]
    fn leader_without_quorum_pauses_heartbeats() {
        let mut overdue = QuorumLoss::default();
        let begin = Instant(1_000_000_000);
        let grace = || BEAT * CHECK_QUORUM_GRACE_BEATS;
        let mut look =
            |beats: u32, lacks| overdue.update(begin + BEAT * beats, GROUP, lacks, BEAT, grace);
        assert_eq!(look(0, false), None, "a leader with a quorum is not changed");
        assert_eq!(look(10, true), Some(true));
        let first = 10 + CHECK_QUORUM_GRACE_BEATS;
        assert_eq!(look(first - 1, true), Some(true), "a quorum may still answer");
        assert_eq!(look(first, true), Some(false));
        assert_eq!(look(first + CHECK_QUORUM_SILENT_BEATS - 1, true), Some(false));
        assert_eq!(look(first + CHECK_QUORUM_SILENT_BEATS, true), Some(true));
        assert_eq!(look(first + 2 * CHECK_QUORUM_SILENT_BEATS - 1, true), Some(true));
        assert_eq!(look(first + 2 * CHECK_QUORUM_SILENT_BEATS, true), Some(false));
        assert_eq!(
            look(first + 2 * CHECK_QUORUM_SILENT_BEATS + 1, false),
            Some(true),
            "it has a quorum, or no longer leads"
        );
        assert_eq!(
            look(first + 2 * CHECK_QUORUM_SILENT_BEATS + 2, true),
            Some(true),
            "the count starts again"
        );
    }
}
