//! Notes which of the groups that this node leads complete no writes, so that health can name them.
//!
//! A group can have a confirmed leader and serve reads while every write fails: the followers confirm their leader from
//! memory, but need their disks and a link that carries entries in order to commit.
//!
//! Promises: a group with a quorum is not stalled while it is idle, or slow but applies entries.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;

use super::group::Group;
use super::groups::Groups;
use tetrarch_model::GroupId;
use tetrarch_runtime::Instant;

/// A leader that has entries to apply, or refuses proposals for lack of a quorum.
#[derive(Clone, Copy, Debug)]
struct Wait {
    applied: Option<u64>,
    /// When that index was first seen.
    since: Instant,
}

/// The leaders on this node that wait.
#[derive(Debug, Default)]
pub(crate) struct StalledWrites(Mutex<BTreeMap<GroupId, Wait>>);

impl StalledWrites {
    /// Checks one replica.
    pub(super) fn check(&self, now: Instant, group: &Group, lacks_quorum: bool) {
        let (last, applied) = {
            let metrics = group.raft().data_metrics();
            let metrics = metrics.borrow_watched();
            (metrics.last_log.map(|id| id.index), metrics.last_applied.map(|id| id.index))
        };
        let is_waiting = group.is_leader() && (lacks_quorum || applied < last);
        let mut waits = self.0.lock();
        if !is_waiting {
            waits.remove(&group.id());
        } else if waits.get(&group.id()).is_none_or(|wait| wait.applied != applied) {
            waits.insert(group.id(), Wait { applied, since: now });
        }
    }

    /// Forgets the groups that have left this node.
    pub(super) fn retain(&self, is_here: impl Fn(GroupId) -> bool) {
        self.0.lock().retain(|group, _| is_here(*group));
    }
}

impl Groups {
    /// Returns the groups led here that wait to complete a write, each with the time since it has completed one.
    pub fn write_waits(&self) -> Vec<(GroupId, Duration)> {
        let now = self.env().clock.now();
        let waits = self.stalled_writes.0.lock();
        waits.iter().map(|(group, wait)| (*group, now.since(wait.since))).collect()
    }
}
