//! The newest commit report of every group, also of groups without a replica on this node.
//!
//! Why it exists: a watch must know whether it has all changes of a group. The reports arrive in
//! any case, so this costs no message and leaves quiesced groups alone. Promises: a report of a
//! deposed leader never replaces a later one.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::Groups;
use tetrarch_model::GroupId;
use tetrarch_placement::Catalog;
use tetrarch_runtime::Instant;

/// What a leader and its quorum have confirmed: everything that was committed before `at` is at or
/// below `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfirmedCommit {
    /// The commit index of the leader.
    pub index: u64,
    /// The moment of the confirmation, by the clock of this node.
    pub at: Instant,
}

/// The newest confirmed commit of each group.
#[derive(Debug, Default)]
pub struct NewestCommits(Mutex<BTreeMap<GroupId, ConfirmedCommit>>);

impl NewestCommits {
    /// Records a commit, unless a later one is known.
    pub(crate) fn record(&self, group: GroupId, commit: ConfirmedCommit) {
        let mut commits = self.0.lock();
        let known = commits.entry(group).or_insert(commit);
        if known.at <= commit.at {
            *known = commit;
        }
    }

    /// Forgets the groups that a catalog has dropped. Their ids are never used again.
    pub(super) fn forget_dropped(&self, catalog: &Catalog) {
        self.0.lock().retain(|group, _| !catalog.is_dropped(*group));
    }

    /// Returns the newest commit of a group; `None` before the first report, and once the group is dropped.
    pub fn of(&self, group: GroupId) -> Option<ConfirmedCommit> {
        self.0.lock().get(&group).copied()
    }
}

impl Groups {
    /// Returns the newest commits of all groups.
    pub fn newest_commits(&self) -> &NewestCommits {
        &self.newest_commits
    }

    /// Returns the heartbeat interval, at which a quorum confirms a leader.
    pub fn heartbeat(&self) -> Duration {
        self.timing().heartbeat
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_of_a_deposed_leader_replaces_no_later_one() {
        let commits = NewestCommits::default();
        let later = ConfirmedCommit { index: 9, at: Instant(20) };
        commits.record(GroupId(1), later);
        commits.record(GroupId(1), ConfirmedCommit { index: 7, at: Instant(10) });
        assert_eq!((commits.of(GroupId(1)), commits.of(GroupId(2))), (Some(later), None));
    }
}
