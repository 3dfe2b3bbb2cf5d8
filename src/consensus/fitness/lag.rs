//! Finds the replicas on which a group cannot rely for a majority, and the cause of each.
//!
//! A node judges only its own replicas. Its replies with commit reports carry the result to all other nodes, so that
//! each knows it without a request. Release 0.6.0 sends none.
//!
//! Promises: a replica that is not known to be up to date lags. One that is behind for a moment does not, and neither
//! does one of a quiesced group. Relies on: `reads::staleness` for how far a replica is behind its leader.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::limits::{LAG_BEHIND_MAX, LAG_DISK_STALLED, LAG_LASTING};
use crate::AwaitedCopy;
use crate::limits::COMMIT_REPORTS_INTERVAL;
use crate::raft::groups::Groups;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::Instant;
use tetrarch_runtime::clock::ms;
use tetrarch_storage::log::DiskProblem;

/// Why a replica lags.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LagCause {
    /// It has diverged, and is not opened.
    Quarantined,
    /// It needs a copy of its group.
    Copy(AwaitedCopy),
    /// Its disk has no space for writes.
    DiskFull,
    /// Its disk completes no write to the log.
    DiskStalled,
    /// It hears of a leader, and lacks entries that were committed long ago.
    Behind {
        /// How long ago, in milliseconds; 0 if only the number of entries is known.
        ms: u64,
    },
    /// It has not caught up since it was opened a moment ago, or it hears of no leader.
    Unconfirmed,
}

impl LagCause {
    /// Returns whether the replica can store no new entry at all, so that it counts like one that is down.
    pub const fn lacks_rows(self) -> bool {
        matches!(self, Self::Quarantined | Self::Copy(_))
    }

    /// Returns whether the replica lacks entries that it will not have in a moment.
    pub const fn is_far_behind(self) -> bool {
        matches!(self, Self::Copy(_) | Self::Behind { .. })
    }
}

/// The state of a replica that lags.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lag {
    /// Why it lags.
    pub cause: LagCause,
    /// Whether it does not catch up by itself: it lacks space, makes no progress, or is a read replica that stays
    /// behind. A new learner lags too, but is not stuck.
    pub is_stuck: bool,
}

/// The lagging replicas of a node: at most one entry for each of its groups.
pub type Lags = BTreeMap<GroupId, Lag>;

/// The most that a lagging replica has reached.
#[derive(Clone, Copy, Debug)]
struct Progress {
    applied: Option<u64>,
    /// The bytes of a copy. A transfer that starts again is no progress until it gets further.
    received: u64,
    /// When one of the two last grew.
    at: Instant,
}

impl Progress {
    /// Returns the progress after another observation.
    fn advanced(self, seen: Self) -> Self {
        let has_grown = seen.applied > self.applied || seen.received > self.received;
        Self {
            applied: self.applied.max(seen.applied),
            received: self.received.max(seen.received),
            at: if has_grown { seen.at } else { self.at },
        }
    }
}

/// What a node knows of lagging replicas.
#[derive(Debug, Default)]
pub(crate) struct LagTracker {
    progress: Mutex<BTreeMap<GroupId, Progress>>,
    /// What this node has last told other nodes, and when it has found that.
    told: Mutex<Option<(Instant, Lags)>>,
    /// The last report of each other node that has any.
    others: Mutex<BTreeMap<NodeId, Lags>>,
}

impl LagTracker {
    /// Records the report of another node.
    pub(crate) fn record(&self, node: NodeId, lags: Lags) {
        let mut others = self.others.lock();
        if lags.is_empty() {
            others.remove(&node);
        } else {
            others.insert(node, lags);
        }
    }
}

impl Groups {
    /// Returns the lagging replicas of a node: of this one as they are now, of another as it has last reported them.
    pub fn lags(&self, node: NodeId) -> Lags {
        if node == self.node() {
            return own_lags(self);
        }
        self.fitness().lags.others.lock().get(&node).cloned().unwrap_or_default()
    }
}

/// Returns the lagging replicas of this node for a reply. All replies of one interval share the work.
pub(crate) fn lags_to_tell(groups: &Groups) -> Lags {
    let now = groups.env().clock.now();
    let mut told = groups.fitness().lags.told.lock();
    told.take_if(|(at, _)| now.since(*at) >= COMMIT_REPORTS_INTERVAL);
    told.get_or_insert_with(|| (now, own_lags(groups))).1.clone()
}

fn own_lags(groups: &Groups) -> Lags {
    let Some(catalog) = groups.catalog().borrow().clone() else { return Lags::new() };
    let (node, now) = (groups.node(), groups.env().clock.now());
    let (copies, of_disk) = (groups.awaited_copies(), disk_cause(groups, now));
    let is_receiving = copies.values().any(|copy| matches!(copy, AwaitedCopy::Receiving { .. }));
    let mut progress = groups.fitness().lags.progress.lock();
    let mut lags = Lags::new();
    for &id in catalog.groups.keys() {
        if groups.group(id).is_none() && !catalog.assigns_replica(id, node) {
            continue;
        }
        let quarantine = groups.is_quarantined(id).then_some(LagCause::Quarantined);
        let copy = copies.get(&id).copied().map(LagCause::Copy);
        let Some(cause) = quarantine.or(copy).or(of_disk).or_else(|| log_cause(groups, id)) else {
            continue;
        };
        let applied = groups.state().applied(id.0).map(|applied| applied.index);
        let received = match cause {
            LagCause::Copy(AwaitedCopy::Receiving { received, .. }) => received,
            _ => 0,
        };
        let seen = Progress { applied, received, at: now };
        let known = progress.entry(id).or_insert(seen);
        *known = if is_excused(cause, is_receiving) { seen } else { known.advanced(seen) };
        let is_stuck = match cause {
            LagCause::Copy(AwaitedCopy::NoSpace { .. }) => true,
            LagCause::Behind { ms: behind_ms } if applied.is_some() && catalog.is_reader(node) => {
                behind_ms >= ms(LAG_LASTING)
            }
            _ => now.since(known.at) >= LAG_LASTING,
        };
        lags.insert(id, Lag { cause, is_stuck });
    }
    progress.retain(|id, _| lags.contains_key(id));
    lags
}

/// Returns whether a replica need not make progress. While its node receives a copy, it may wait for its turn.
const fn is_excused(cause: LagCause, node_receives_copy: bool) -> bool {
    match cause {
        LagCause::Unconfirmed => true,
        LagCause::Behind { .. } | LagCause::Copy(AwaitedCopy::Requested) => node_receives_copy,
        _ => false,
    }
}

/// Returns why the disk keeps all replicas here from taking writes.
fn disk_cause(groups: &Groups, now: Instant) -> Option<LagCause> {
    match groups.disk_problem()? {
        DiskProblem::Full | DiskProblem::Exhausted => Some(LagCause::DiskFull),
        DiskProblem::Stalled => {
            let since = groups.disk_in_trouble_since()?;
            (now.since(since) >= LAG_DISK_STALLED).then_some(LagCause::DiskStalled)
        }
    }
}

/// Returns why the replica here is not known to have the entries of its leader.
fn log_cause(groups: &Groups, id: GroupId) -> Option<LagCause> {
    let staleness = groups.staleness(id);
    if staleness.is_some_and(|age| age <= LAG_BEHIND_MAX) {
        return None;
    }
    // A replica that has never caught up is behind since the first report that it has got.
    let first_report = || groups.group(id)?.staleness().oldest_unapplied();
    let behind = staleness.or_else(|| Some(groups.env().clock.now().since(first_report()?)));
    let has_leader = groups.confirmation_age(id).is_some_and(|age| age < LAG_BEHIND_MAX / 2);
    Some(cause_by_age(behind, has_leader))
}

fn cause_by_age(behind: Option<Duration>, has_leader: bool) -> LagCause {
    match behind {
        Some(age) if has_leader && age > LAG_BEHIND_MAX => LagCause::Behind { ms: ms(age) },
        _ => LagCause::Unconfirmed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(applied: Option<u64>, received: u64, second: u64) -> Progress {
        Progress { applied, received, at: Instant::default() + Duration::from_secs(second) }
    }

    #[test]
    fn transfer_that_starts_again_is_no_progress() {
        let first = seen(Some(7), 0, 1).advanced(seen(None, 500, 2));
        let again = first.advanced(seen(None, 100, 3)).advanced(seen(None, 500, 4));
        assert_eq!(again.at, seen(None, 0, 2).at);
        for further in [seen(None, 501, 5), seen(Some(8), 0, 5)] {
            assert_eq!(again.advanced(further).at, further.at);
        }
    }

    #[test]
    fn replica_may_wait_for_the_copy_of_another_group_but_not_for_its_own() {
        let behind = LagCause::Behind { ms: 90_000 };
        assert!(is_excused(behind, true) && !is_excused(behind, false));
        let receiving = AwaitedCopy::Receiving { received: 0, total: 9 };
        assert!(!is_excused(LagCause::Copy(receiving), true));
    }

    #[test]
    fn replica_is_behind_only_while_it_hears_of_a_leader() {
        let long = LAG_BEHIND_MAX * 2;
        assert_eq!(cause_by_age(Some(long), true), LagCause::Behind { ms: ms(long) });
        for (behind, has_leader) in
            [(Some(long), false), (Some(Duration::ZERO), true), (None, true)]
        {
            assert_eq!(cause_by_age(behind, has_leader), LagCause::Unconfirmed);
        }
    }
}
